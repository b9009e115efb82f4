//! Dependencies between the sources of a job. A stream starts only after the tables of its lookup joins are loaded. An
//! idle stream adopts the watermark of its *co-inputs*, the streams that feed the same stateful operator. Sources that
//! feed an operator that waits for the watermark are [aligned](super::alignment).

use std::collections::BTreeSet;

use super::graph::{Body, Graph};
use super::watermark::Trigger;

/// The dependencies of one source. Sources are numbered in graph order, which is the same on every worker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SourceDependencies {
    pub(super) name: String,
    /// The indexes of the sources of lookup tables that must be loaded before this source starts.
    pub(super) tables: BTreeSet<usize>,
    /// True if this source is a lookup table that another source waits for.
    pub(super) is_awaited: bool,
    /// The indexes of the other sources with event time that feed a stateful operator together with this one.
    pub(super) co_inputs: BTreeSet<usize>,
    /// The names of the stateful vertices that wait for this source's watermark.
    pub(super) waiting_vertices: BTreeSet<String>,
    /// The indexes of all sources with event time that feed those vertices, including this one.
    pub(super) aligned_with: BTreeSet<usize>,
    /// The watermark advances at which downstream operators emit results. They are used to diagnose a stalled
    /// watermark.
    pub(super) triggers: Vec<Trigger>,
}

pub(super) fn dependencies(graph: &Graph) -> Vec<SourceDependencies> {
    let source_vertices: Vec<usize> = (0..graph.vertices.len())
        .filter(|&vertex| matches!(graph.vertices[vertex].body, Body::Source { .. }))
        .collect();
    let sources_of = |vertex: usize| -> BTreeSet<usize> {
        let sources = upstream_sources(graph, vertex).into_iter();
        sources
            .filter_map(|source| source_vertices.binary_search(&source).ok())
            .collect()
    };
    let name = |&vertex: &usize| {
        let name = graph.vertices[vertex].name.clone();
        SourceDependencies {
            triggers: graph.triggers.get(&name).map_or(vec![Trigger::ANY], Clone::clone),
            name,
            ..SourceDependencies::default()
        }
    };
    let mut dependencies: Vec<SourceDependencies> = source_vertices.iter().map(name).collect();
    let has_event_time = |source: &usize| match &graph.vertices[source_vertices[*source]].body {
        Body::Source { event_times, .. } => event_times.is_some(),
        _ => false,
    };
    for (number, vertex) in graph.vertices.iter().enumerate() {
        if let ([stream, table], true) = (&vertex.inputs[..], graph.lookup_joins.contains(&vertex.name)) {
            for table in sources_of(table.from) {
                for stream in sources_of(stream.from) {
                    add_dependency(&mut dependencies, stream, table);
                }
            }
        }
        if matches!(&vertex.body, Body::Operator { operators } if operators.iter().any(|operator| operator.is_stateful()))
        {
            let timed_sources: BTreeSet<usize> = sources_of(number).into_iter().filter(has_event_time).collect();
            for &source in &timed_sources {
                let others = timed_sources.iter().filter(|other| **other != source);
                dependencies[source].co_inputs.extend(others);
            }
            if !graph.ignoring_watermark.contains(&vertex.name) {
                // Unlike the co-inputs, these include the table of a temporal join.
                let inputs = vertex.inputs.iter().flat_map(|edge| sources_of(edge.from));
                let aligned: BTreeSet<usize> = inputs.filter(has_event_time).collect();
                for &source in &aligned {
                    dependencies[source].waiting_vertices.insert(vertex.name.clone());
                    dependencies[source].aligned_with.extend(&aligned);
                }
            }
        }
    }
    dependencies
}

/// Makes a stream wait for a table, unless that would create a cycle.
fn add_dependency(dependencies: &mut [SourceDependencies], stream: usize, table: usize) {
    let mut waits_for = BTreeSet::from([table]);
    let mut next = vec![table];
    while let Some(source) = next.pop() {
        let tables = dependencies[source].tables.iter().copied();
        next.extend(tables.filter(|source| waits_for.insert(*source)));
    }
    if !waits_for.contains(&stream) {
        dependencies[stream].tables.insert(table);
        dependencies[table].is_awaited = true;
    }
}

/// The sources upstream of a vertex, without lookup tables.
fn upstream_sources(graph: &Graph, vertex: usize) -> BTreeSet<usize> {
    let (mut seen, mut next) = (BTreeSet::from([vertex]), vec![vertex]);
    while let Some(vertex) = next.pop() {
        let vertex = &graph.vertices[vertex];
        let inputs = match graph.lookup_joins.contains(&vertex.name) {
            true => &vertex.inputs[..1],
            false => &vertex.inputs,
        };
        next.extend(inputs.iter().map(|edge| edge.from).filter(|from| seen.insert(*from)));
    }
    seen.retain(|&vertex| matches!(graph.vertices[vertex].body, Body::Source { .. }));
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::ConnectError;
    use crate::dataflow::{Edge, EventTimes, Vertex};
    use crate::operators::stateless::Union;

    fn source(graph: &mut Graph, name: &str, timed_sources: bool) -> usize {
        let event_times = timed_sources.then_some(EventTimes {
            column: 0,
            delay_ms: 0,
            idle: None,
        });
        graph.add(Vertex {
            name: name.to_owned(),
            inputs: vec![],
            outputs: vec![super::super::rejected_schema()],
            body: Body::Source {
                open: Box::new(|_| Err(ConnectError::Busy)),
                head: vec![],
                event_times,
                tail: vec![],
            },
        })
    }

    fn look_up(graph: &mut Graph, name: &str, stream: usize, table: usize) -> usize {
        let vertex = graph.add(Vertex {
            name: name.to_owned(),
            inputs: vec![Edge::forward(stream), Edge::forward(table)],
            outputs: vec![super::super::rejected_schema()],
            body: Body::Operator {
                operators: vec![Box::new(Union(super::super::rejected_schema()))],
            },
        });
        graph.mark_lookup_join(name);
        vertex
    }

    fn tables(graph: &Graph) -> Vec<Vec<usize>> {
        let dependencies = dependencies(graph).into_iter();
        dependencies
            .map(|dependencies| dependencies.tables.into_iter().collect())
            .collect()
    }

    #[test]
    fn a_stream_waits_for_its_tables_and_tables_do_not_wait() {
        let mut graph = Graph::new();
        let (orders, users) = (source(&mut graph, "orders", true), source(&mut graph, "users", false));
        let first = look_up(&mut graph, "with users", orders, users);
        let shops = source(&mut graph, "shops", false);
        look_up(&mut graph, "with shops", first, shops);
        assert_eq!(tables(&graph), [vec![1, 2], vec![], vec![]]);
        assert!(
            dependencies(&graph)
                .iter()
                .all(|dependencies| dependencies.co_inputs.is_empty())
        );
    }

    #[test]
    fn dependencies_have_no_cycles() {
        let mut graph = Graph::new();
        let (one, other) = (source(&mut graph, "one", false), source(&mut graph, "other", false));
        look_up(&mut graph, "itself", one, one);
        look_up(&mut graph, "there", one, other);
        look_up(&mut graph, "and back", other, one);
        assert_eq!(tables(&graph), [vec![1], vec![]]);
    }
}
