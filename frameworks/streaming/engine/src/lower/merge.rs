//! Lowering of the inputs of a sink. The changelogs of several INSERTs into a keyed sink are merged, or else a delete
//! from one of them would remove the row of another.

use super::Lowering;
use crate::capabilities;
use crate::changes;
use crate::dataflow::{Body, Edge, Route, Vertex};
use crate::operators::merge::InputMerger;
use crate::plan::{Node, SinkSpec};

/// The name of the vertex that merges the inputs of a sink.
pub(crate) fn merged_name(sink: &str) -> String {
    format!("{sink}.merged")
}

impl Lowering<'_> {
    /// Returns the edges into a sink's vertex, and adds the vertex that merges them if the sink needs one.
    pub(super) fn sink_inputs(&mut self, node: &Node, spec: &SinkSpec) -> Vec<Edge> {
        let route = capabilities::routing_key(&spec.schema, &spec.options).map_or(Route::Here, Route::ByKey);
        let edges = |route: Route| {
            node.inputs
                .iter()
                .map(|input| self.edge(*input, route.clone()))
                .collect()
        };
        let Some(key) = self.plan.merged_key(node) else {
            return edges(route);
        };
        let merger = InputMerger::new(&spec.schema, &key);
        let vertex = Vertex {
            name: merged_name(&node.name),
            inputs: edges(Route::ByKey(merger.routing_columns().to_vec())),
            outputs: vec![changes::with(&spec.schema)],
            body: Body::Operator {
                operators: vec![Box::new(merger)],
            },
        };
        self.vertices.push(vertex);
        let from = self.vertices.len() - 1;
        vec![Edge { from, port: 0, route }]
    }
}
