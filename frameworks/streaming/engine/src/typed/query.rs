//! SQL queries as sources of typed streams.

use arrow_array::{Array, BooleanArray, RecordBatch};
use arrow_buffer::BooleanBuffer;
use arrow_select::filter::filter_record_batch;

use super::dead_letters::DeadLetters;
use super::record::{assembled, schema};
use super::{JobError, Record};
use crate::batch::{Schema, SchemaRef, row_text};
use crate::dataflow::{Edge, Graph, Vertex};
use crate::expr::type_name;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::{Kind, Node, SinkSpec};
use crate::sql;

/// The vertices of a query, and the edge that carries its result.
pub(super) struct PlannedQuery {
    pub(super) vertices: Vec<Vertex>,
    pub(super) rows: Edge,
    /// The sources that do not hold back the watermark.
    pub(super) timeless: Vec<String>,
    /// The lookup joins.
    pub(super) look_ups: Vec<String>,
}

/// Plans a query whose rows are `T`s. Its steps are prefixed with `name`.
pub(super) fn plan<T: Record>(name: &str, script: &str) -> Result<(PlannedQuery, ColumnMapping), JobError> {
    let wrong = |what: String| JobError::Query {
        name: name.to_owned(),
        what,
    };
    let (mut plan, node) = sql::query(script).map_err(|error| wrong(error.to_string()))?;
    let gives = plan.nodes[node].schema.clone();
    let fit = ColumnMapping::new(&gives, schema::<T>()).map_err(wrong)?;
    // A placeholder sink marks the query's output. It is removed below.
    let end = "the program";
    plan.nodes.push(Node {
        name: end.to_owned(),
        inputs: vec![node],
        schema: gives.clone(),
        event_time: None,
        kind: Kind::Sink(SinkSpec {
            name: end.to_owned(),
            options: [("connector".to_owned(), "blackhole".to_owned())].into(),
            schema: gives,
        }),
    });
    let Graph {
        mut vertices,
        timeless,
        look_ups,
        triggers: _,
    } = plan.graph().map_err(|error| wrong(error.to_string()))?;
    let mut last = vertices.pop().expect("the placeholder sink is the last vertex");
    let rows = last.inputs.remove(0);
    let within = |step: &str| format!("{name}/{step}");
    vertices
        .iter_mut()
        .for_each(|vertex| vertex.name = within(&vertex.name));
    let timeless = timeless.iter().map(|source| within(source)).collect();
    let look_ups = look_ups.iter().map(|step| within(step)).collect();
    Ok((
        PlannedQuery {
            vertices,
            rows,
            timeless,
            look_ups,
        },
        fit,
    ))
}

/// Maps a query's columns to a record's by name. Rows with NULL in a required field are rejected.
#[derive(Debug, Clone)]
pub(super) struct ColumnMapping {
    columns: Vec<usize>,
    /// The nullable columns whose fields are required.
    needed: Vec<usize>,
    schema: SchemaRef,
}

impl ColumnMapping {
    fn new(gives: &Schema, schema: SchemaRef) -> Result<ColumnMapping, String> {
        let (mut columns, mut needed) = (Vec::new(), Vec::new());
        for field in schema.fields() {
            let (name, expected) = (field.name(), type_name(field.data_type()));
            let Some((column, given)) = gives.column_with_name(name) else {
                let given: Vec<_> = gives.fields().iter().map(|field| field.name().as_str()).collect();
                let given = given.join(", ");
                return Err(format!(
                    "the query has no column `{name}` of type {expected}; its columns are: {given}"
                ));
            };
            if given.data_type() != field.data_type() {
                let given = type_name(given.data_type());
                return Err(format!(
                    "column `{name}` has type {given}, but the record expects {expected}; use CAST"
                ));
            }
            if given.is_nullable() && !field.is_nullable() {
                needed.push(column);
            }
            columns.push(column);
        }
        Ok(ColumnMapping {
            columns,
            needed,
            schema,
        })
    }

    pub(super) fn operator(self, step: &str) -> Box<dyn Operator> {
        Box::new(MapColumns {
            fit: self,
            letters: DeadLetters::new(step),
        })
    }
}

struct MapColumns {
    fit: ColumnMapping,
    letters: DeadLetters,
}

impl std::fmt::Debug for MapColumns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.fit.fmt(f)
    }
}

impl MapColumns {
    fn reject(&mut self, batch: &RecordBatch) -> Result<RecordBatch, OperatorError> {
        let mut good = BooleanBuffer::new_set(batch.num_rows());
        for &column in &self.fit.needed {
            let Some(valid) = batch.column(column).nulls() else {
                continue;
            };
            for row in (&good & &!valid.inner()).set_indices() {
                let name = batch.schema_ref().field(column).name();
                let columns = 0..batch.num_columns();
                self.letters
                    .reject(format!("{name} is NULL"), row_text(batch, columns, row));
            }
            good = &good & valid.inner();
        }
        filter_record_batch(batch, &BooleanArray::new(good, None)).map_err(|error| OperatorError(error.to_string()))
    }
}

impl Operator for MapColumns {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if self
            .fit
            .needed
            .iter()
            .any(|&column| batch.column(column).null_count() > 0)
        {
            batch = self.reject(&batch)?;
            self.letters.flush(output);
        }
        let columns = self.fit.columns.iter().map(|&column| batch.column(column).clone());
        output.emit(assembled(&self.fit.schema, columns.collect(), batch.num_rows()));
        Ok(())
    }
}
