//! Lowering (translation to dataflow operators) of sources whose records can delete rows: change data capture (CDC),
//! and Kafka topics with tombstones.

use std::sync::Arc;

use super::{Lowering, operator_vertex};
use crate::batch::{DataType, Field, Schema, SchemaRef};
use crate::changes::{BEFORE, DELETES};
use crate::dataflow::Edge;
use crate::expr::{Comparison, Expr, Value};
use crate::format::Columns;
use crate::operators::Operator;
use crate::operators::stateless::{Deletions, Filter, Project};
use crate::operators::upsert::KeyChanges;
use crate::plan::{DEBEZIUM, Kind, Node, SourceSpec, Step};

/// Prepares reading from a source that can delete rows. Returns the columns to decode, the source's output schema, and
/// the operators that convert decoded records to that schema. In the output, the Boolean column [`DELETES`] follows the
/// record's columns.
pub(super) fn records(spec: &SourceSpec, schema: &SchemaRef) -> (Columns, SchemaRef, Vec<Box<dyn Operator>>) {
    let deletes = Arc::new(Field::new(DELETES, DataType::Boolean, false));
    let mut declared = spec.schema.fields().to_vec();
    declared.push(Arc::clone(&deletes));
    let mut head: Vec<Box<dyn Operator>> = Vec::new();
    let mut added = spec.schema.fields().len()..declared.len();
    // The `BEFORE` columns hold a row's primary key before an update. Only Debezium fills them: the PostgreSQL source
    // emits the delete of an old key itself, and uses their names only to learn the primary key.
    if spec.is_cdc() && spec.primary_key.iter().all(|key| *key < spec.used.len()) {
        let before = |key: &Field| Field::new(format!("{BEFORE}{}", key.name()), key.data_type().clone(), true);
        declared.extend(spec.primary_key.iter().map(|key| Arc::new(before(schema.field(*key)))));
        if spec.has_option("format", DEBEZIUM) {
            added.end = declared.len();
            let keys = spec.primary_key.clone();
            head.push(Box::new(KeyChanges { keys }));
        }
    }
    let used: Vec<usize> = spec.used.iter().copied().chain(added).collect();
    let mut fields = schema.fields().to_vec();
    fields.insert(spec.used.len(), deletes);
    let columns = Columns::new(&Arc::new(Schema::new(declared)), &used);
    (columns, Arc::new(Schema::new(fields)), head)
}

/// Returns the operators that drop the deletes of the source `node`, and their column in `schema`.
pub(super) fn without_deletes(node: &Node, schema: &SchemaRef, deletes: usize) -> Vec<Box<dyn Operator>> {
    let is_deletion = Expr::column(schema, deletes);
    let is_row = Expr::compare(Comparison::Equal, is_deletion, Expr::literal(Value::Boolean(false)));
    let columns = (0..schema.fields().len()).filter(|column| *column != deletes);
    let columns = columns.map(|column| Expr::column(schema, column)).collect();
    let filter = Box::new(Filter(is_row.expect("the deletion flag is comparable with FALSE")));
    let project = Box::new(Project::new(columns, Arc::clone(&node.schema)));
    vec![filter, project]
}

impl Lowering<'_> {
    /// Adds a vertex that drops the deletes, for consumers that read the table as an append-only stream.
    pub(super) fn drop_deletes(&mut self, index: usize, node: &Node, schema: &SchemaRef, deletes: usize) {
        let inputs = vec![Edge::forward(self.outputs_by_node[&index].vertex)];
        let mut vertex = operator_vertex(node, inputs, without_deletes(node, schema, deletes));
        vertex.name.push_str("/rows");
        self.add(index, vertex);
    }

    /// Counts the nodes that read the deletes of a source.
    pub(super) fn deletion_consumer_count(&self, index: usize) -> usize {
        let reads = |node: &&Node| match &node.kind {
            Kind::Changing(changing) => changing.step == Step::Deletions && node.inputs[0] == index,
            _ => false,
        };
        self.plan.nodes.iter().filter(reads).count()
    }

    pub(super) fn deletions(&mut self, index: usize, node: &Node) {
        let (table, column) = self.tables[&node.inputs[0]];
        let operator = Box::new(Deletions::new(column, Arc::clone(&node.schema)));
        if self.consumer_count(node.inputs[0]) == 1 {
            return self.stateless(index, node, operator);
        }
        self.add(index, operator_vertex(node, vec![Edge::forward(table)], vec![operator]));
    }
}
