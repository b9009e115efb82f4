//! Streams that SQL begins and a program goes on with.

use arrow_array::{Array, BooleanArray, RecordBatch};
use arrow_buffer::BooleanBuffer;
use arrow_select::filter::filter_record_batch;

use super::record::{assembled, schema};
use super::reject::Letters;
use super::{JobError, Record};
use crate::batch::{Schema, SchemaRef, row_text};
use crate::dataflow::{Edge, Graph, Vertex};
use crate::expr::type_name;
use crate::operator::{Fault, Operator, Output};
use crate::plan::{Kind, Node, SinkSpec};
use crate::sql;

/// The steps of a query, and which of them gives its rows.
pub(super) struct Planned {
    pub(super) vertices: Vec<Vertex>,
    pub(super) rows: Edge,
    /// Sources that hold up nothing.
    pub(super) timeless: Vec<String>,
    /// Steps that look up in tables.
    pub(super) look_ups: Vec<String>,
}

/// Plans a query whose rows are `T`s. Each of its steps is called after `name`.
pub(super) fn plan<T: Record>(name: &str, script: &str) -> Result<(Planned, Fit), JobError> {
    let wrong = |what: String| JobError::Query {
        name: name.to_owned(),
        what,
    };
    let (mut plan, node) = sql::query(script).map_err(|error| wrong(error.to_string()))?;
    let gives = plan.nodes[node].schema.clone();
    let fit = Fit::new(&gives, schema::<T>()).map_err(wrong)?;
    // A sink shows where the rows come out; it is not built.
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
    let mut last = vertices.pop().expect("there is a sink");
    let rows = last.inputs.remove(0);
    let within = |step: &str| format!("{name}/{step}");
    vertices
        .iter_mut()
        .for_each(|vertex| vertex.name = within(&vertex.name));
    let timeless = timeless.iter().map(|source| within(source)).collect();
    let look_ups = look_ups.iter().map(|step| within(step)).collect();
    Ok((
        Planned {
            vertices,
            rows,
            timeless,
            look_ups,
        },
        fit,
    ))
}

/// Takes the columns of a record out of others, by their names. Rows where one is NULL that must not be are rejected.
#[derive(Debug, Clone)]
pub(super) struct Fit {
    columns: Vec<usize>,
    /// Those of them that must not be NULL, and may be.
    needed: Vec<usize>,
    schema: SchemaRef,
}

impl Fit {
    fn new(gives: &Schema, schema: SchemaRef) -> Result<Fit, String> {
        let (mut columns, mut needed) = (Vec::new(), Vec::new());
        for field in schema.fields() {
            let (name, expected) = (field.name(), type_name(field.data_type()));
            let Some((column, given)) = gives.column_with_name(name) else {
                let given: Vec<_> = gives.fields().iter().map(|field| field.name().as_str()).collect();
                let given = given.join(", ");
                return Err(format!(
                    "the query has no column {name}, a {expected}: its columns are {given}"
                ));
            };
            if given.data_type() != field.data_type() {
                let given = type_name(given.data_type());
                return Err(format!("{name} is {given}, and the record wants {expected}: CAST it"));
            }
            if given.is_nullable() && !field.is_nullable() {
                needed.push(column);
            }
            columns.push(column);
        }
        Ok(Fit {
            columns,
            needed,
            schema,
        })
    }

    pub(super) fn operator(self, step: &str) -> Box<dyn Operator> {
        Box::new(Fitting {
            fit: self,
            letters: Letters::new(step),
        })
    }
}

struct Fitting {
    fit: Fit,
    letters: Letters,
}

impl std::fmt::Debug for Fitting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.fit.fmt(f)
    }
}

impl Fitting {
    fn reject(&mut self, batch: &RecordBatch) -> Result<RecordBatch, Fault> {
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
        filter_record_batch(batch, &BooleanArray::new(good, None)).map_err(|error| Fault(error.to_string()))
    }
}

impl Operator for Fitting {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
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
        output.give(assembled(&self.fit.schema, columns.collect(), batch.num_rows()));
        Ok(())
    }
}
