//! SQL queries as sources of typed streams.

use arrow_array::{Array, BooleanArray, RecordBatch};
use arrow_buffer::BooleanBuffer;
use arrow_select::filter::filter_record_batch;

use super::dead_letters::DeadLetters;
use super::record::{build_batch, schema};
use super::{JobError, Record};
use crate::batch::{EVENT_TIME, Schema, SchemaRef, TIMESTAMP_MICROS, row_text};
use crate::dataflow::{Edge, Graph, Layouts, Vertex};
use crate::expr::type_name;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::{Kind, Node, SinkSpec};
use crate::sql;
use crate::timestamp;

/// The vertices of a query, and the edge that carries its result.
pub(super) struct PlannedQuery {
    pub(super) vertices: Vec<Vertex>,
    pub(super) result_edge: Edge,
    /// The names of the query's sources that do not hold back the watermark, such as lookup tables.
    pub(super) without_watermark: Vec<String>,
    /// The names of the query's lookup joins.
    pub(super) lookup_joins: Vec<String>,
    pub(super) layouts: Layouts,
}

/// Plans a query whose rows are records of type `T`. The names of its vertices get the prefix `name`.
pub(super) fn plan<T: Record>(name: &str, script: &str) -> Result<(PlannedQuery, ColumnMapping), JobError> {
    let query_error = |what: String| JobError::Query {
        name: name.to_owned(),
        what,
    };
    let (mut plan, node) = sql::query(script).map_err(|error| query_error(error.to_string()))?;
    let query_schema = plan.nodes[node].schema.clone();
    let mapping = ColumnMapping::new(&query_schema, schema::<T>()).map_err(query_error)?;
    // A placeholder sink marks the query's output. It is removed below.
    let sink_name = "the program";
    plan.nodes.push(Node {
        name: sink_name.to_owned(),
        inputs: vec![node],
        schema: query_schema.clone(),
        event_time: None,
        kind: Kind::Sink(SinkSpec {
            name: sink_name.to_owned(),
            options: [("connector".to_owned(), "blackhole".to_owned())].into(),
            schema: query_schema,
        }),
    });
    let Graph {
        mut vertices,
        without_watermark,
        lookup_joins,
        layouts,
        ..
    } = plan.graph().map_err(|error| query_error(error.to_string()))?;
    let mut last = vertices.pop().expect("the placeholder sink is the last vertex");
    let result_edge = last.inputs.remove(0);
    let prefixed = |step: &str| format!("{name}/{step}");
    for vertex in &mut vertices {
        vertex.name = prefixed(&vertex.name);
    }
    let query = PlannedQuery {
        vertices,
        result_edge,
        without_watermark: without_watermark.iter().map(|source| prefixed(source)).collect(),
        lookup_joins: lookup_joins.iter().map(|step| prefixed(step)).collect(),
        layouts: layouts
            .into_iter()
            .map(|(step, columns)| (prefixed(&step), columns))
            .collect(),
    };
    Ok((query, mapping))
}

/// Maps a query's columns to a record's by name. Rows with NULL in a required field are rejected.
#[derive(Debug, Clone)]
pub(super) struct ColumnMapping {
    columns: Vec<usize>,
    /// The nullable query columns that map to record fields that are not an `Option`.
    required: Vec<usize>,
    schema: SchemaRef,
}

impl ColumnMapping {
    fn new(query_schema: &Schema, schema: SchemaRef) -> Result<ColumnMapping, String> {
        let (mut columns, mut required) = (Vec::new(), Vec::new());
        for field in schema.fields() {
            let (name, expected) = (field.name(), type_name(field.data_type()));
            let Some((column, found)) = query_schema.column_with_name(name) else {
                let found = query_schema.fields().iter().map(|field| field.name().as_str());
                let found = found.collect::<Vec<_>>().join(", ");
                return Err(format!(
                    "the query has no column `{name}` of type {expected}; its columns are: {found}"
                ));
            };
            let is_rounded = *found.data_type() == TIMESTAMP_MICROS && *field.data_type() == EVENT_TIME;
            if found.data_type() != field.data_type() && !is_rounded {
                let found = type_name(found.data_type());
                return Err(format!(
                    "column `{name}` has type {found}, but the record expects {expected}; use CAST"
                ));
            }
            if found.is_nullable() && !field.is_nullable() {
                required.push(column);
            }
            columns.push(column);
        }
        Ok(ColumnMapping {
            columns,
            required,
            schema,
        })
    }

    pub(super) fn operator(self, step: &str) -> Box<dyn Operator> {
        Box::new(MapColumns {
            mapping: self,
            dead_letters: DeadLetters::new(step),
        })
    }
}

struct MapColumns {
    mapping: ColumnMapping,
    dead_letters: DeadLetters,
}

impl std::fmt::Debug for MapColumns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.mapping.fmt(f)
    }
}

impl MapColumns {
    fn reject(&mut self, batch: &RecordBatch) -> Result<RecordBatch, OperatorError> {
        let mut keep = BooleanBuffer::new_set(batch.num_rows());
        for &column in &self.mapping.required {
            let Some(valid) = batch.column(column).nulls() else {
                continue;
            };
            for row in (&keep & &!valid.inner()).set_indices() {
                let name = batch.schema_ref().field(column).name();
                let columns = 0..batch.num_columns();
                self.dead_letters
                    .reject(format!("{name} is NULL"), row_text(batch, columns, row));
            }
            keep = &keep & valid.inner();
        }
        filter_record_batch(batch, &BooleanArray::new(keep, None)).map_err(|error| OperatorError(error.to_string()))
    }
}

impl Operator for MapColumns {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let has_nulls = |column: &usize| batch.column(*column).null_count() > 0;
        if self.mapping.required.iter().any(has_nulls) {
            batch = self.reject(&batch)?;
            self.dead_letters.flush(output);
        }
        let columns = self.mapping.columns.iter().map(|&column| batch.column(column));
        let columns = columns.map(|column| match *column.data_type() {
            TIMESTAMP_MICROS => timestamp::convert(column, &EVENT_TIME),
            _ => column.clone(),
        });
        output.emit(build_batch(&self.mapping.schema, columns.collect(), batch.num_rows()));
        Ok(())
    }
}
