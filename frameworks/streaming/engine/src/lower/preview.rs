//! The preview of a plan: the same queries, with connectors that change nothing in other systems.

use std::sync::Arc;

use super::deletions;
use crate::capabilities::has_option;
use crate::connect;
use crate::dataflow::{Body, Graph, OpenSource};
use crate::plan::{Kind, LowerError, Node, Plan, SourceSpec};

/// Builds a graph whose sinks print their rows, and whose sources use no replication slot and no consumer group. It must
/// run without state.
pub fn preview(plan: &Plan) -> Result<Graph, LowerError> {
    let mut plan = plan.clone();
    for node in &mut plan.nodes {
        if let Kind::Source(spec) = &mut node.kind {
            spec.options.remove("group");
        }
    }

    // The other connectors are replaced after lowering, because their options determine the steps around them.
    let mut graph = plan.graph()?;
    for node in &plan.nodes {
        let Some(vertex) = graph.find(&node.name) else { continue };
        match (&node.kind, &mut graph.vertices[vertex].body) {
            (Kind::Source(spec), Body::Source { open, .. })
                if spec.options.contains_key("slot") && spec.may_delete(&node.schema) =>
            {
                *open = read_once(node, spec);
            }
            (Kind::Sink(spec), Body::Sink { open }) if !has_option(&spec.options, "connector", "print") => {
                let schema = Arc::clone(&spec.schema);
                *open = Box::new(move |context| connect::open_preview(&schema, &context.sink));
            }
            _ => {}
        }
    }
    Ok(graph)
}

/// Reads the current rows of a captured table. Following it would need a slot and a publication.
fn read_once(node: &Node, spec: &SourceSpec) -> OpenSource {
    let mut options = spec.options.clone();
    options.retain(|key, _| !["slot", "publication", "on_truncate", "idle_ms"].contains(&key.as_str()));
    options.insert("bounded".to_owned(), "true".to_owned());
    let (columns, ..) = deletions::records(spec, &node.schema);
    Box::new(move |context| connect::open_source(&columns, &options, context))
}
