//! Lowering of the step that [orders the records of a Kafka table](crate::operators::partition_order).

use std::sync::Arc;

use super::Lowering;
use crate::batch::{DataType, Field, Schema, SchemaRef};
use crate::changes::{RECORD_PARTITION, RECORD_TIME};
use crate::dataflow::{Body, Edge, Vertex};
use crate::format::Columns;
use crate::operators::partition_order::PartitionOrder;
use crate::plan::SourceSpec;

pub(crate) fn vertex_name(source: &str) -> String {
    format!("{source}/order")
}

/// A table with a watermark needs its older versions. A Debezium record can yield several rows, or a truncation.
pub(super) fn applies_to(spec: &SourceSpec) -> bool {
    spec.has_option("connector", "kafka") && !spec.primary_key.is_empty() && spec.watermark.is_none() && !spec.is_cdc()
}

/// Adds the partition and the timestamp to a source's decoded columns, and to its schema before the computed columns.
pub(super) fn with_origin(columns: &Columns, schema: &SchemaRef) -> (Columns, SchemaRef) {
    let origin = [RECORD_PARTITION, RECORD_TIME].map(|name| Arc::new(Field::new(name, DataType::Int64, false)));
    let declared = Arc::new(Schema::new([&columns.declared().fields()[..], &origin[..]].concat()));
    let wanted = columns.wanted().fields();
    let used = Vec::from_iter(
        wanted
            .iter()
            .chain(&origin)
            .filter_map(|field| declared.index_of(field.name()).ok()),
    );
    let (decoded, computed) = schema.fields().split_at(wanted.len());
    (
        Columns::new(&declared, &used),
        Arc::new(Schema::new([decoded, &origin[..], computed].concat())),
    )
}

impl Lowering<'_> {
    /// Adds the step after the vertex of the source node `index`. `schema` lacks the origin.
    pub(super) fn order_partitions(
        &mut self,
        index: usize,
        keys: Vec<usize>,
        origin_column: usize,
        schema: &SchemaRef,
    ) {
        let vertex = Vertex {
            name: vertex_name(&self.plan.nodes[index].name),
            inputs: vec![Edge::by_key(self.outputs_by_node[&index].vertex, keys.clone())],
            outputs: vec![Arc::clone(schema)],
            body: Body::Operator {
                operators: vec![Box::new(PartitionOrder::new(keys, origin_column))],
            },
        };
        self.add(index, vertex);
    }
}
