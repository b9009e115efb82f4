//! Validation of a typed job: an operator that needs event time must have only sources that provide it.
//!
//! A source without event time has no watermark, so such an operator would emit nothing until the end of the input. The
//! table side of a lookup join is exempt, because it does not hold back the watermark.

use std::collections::{BTreeSet, HashSet};

use super::JobError;
use crate::dataflow::{Body, Vertex};

/// The event time requirement of a stateful operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeRequirement {
    /// The operator works without event time. Its event-time timers then fire at the end of the input.
    None,
    /// All inputs need a watermark.
    EventTime,
    /// The operator is a lookup join. It needs no event time, and its second input is the table.
    LookupJoin,
}

/// Checks `requirements`, which pairs each stateful operator's index in `vertices` with its requirement. Returns the
/// sources to exclude from the watermark: those without event time that feed only the table side of lookup joins.
pub(super) fn check_event_times(
    vertices: &[Vertex],
    requirements: &[(usize, TimeRequirement)],
    exempt_sources: &HashSet<String>,
) -> Result<Vec<String>, JobError> {
    let lookup_joins = requirements
        .iter()
        .filter(|(_, kind)| *kind == TimeRequirement::LookupJoin);
    let lookup_joins: HashSet<usize> = lookup_joins.map(|(vertex, _)| *vertex).collect();
    let (mut table_sources, mut stream_sources) = (BTreeSet::new(), BTreeSet::new());
    for (vertex, requirement) in requirements {
        let inputs = vertices[*vertex].inputs.iter().enumerate();
        for (port, input) in inputs {
            let mut sources = BTreeSet::new();
            sources_without_time(vertices, &lookup_joins, input.from, &mut sources);
            sources.retain(|source| !exempt_sources.contains(&vertices[*source].name));
            if let (TimeRequirement::EventTime, Some(source)) = (requirement, sources.first()) {
                return Err(JobError::Time {
                    step: vertices[*vertex].name.clone(),
                    source_name: vertices[*source].name.clone(),
                });
            }
            let is_table = *requirement == TimeRequirement::LookupJoin && port == 1;
            if is_table {
                &mut table_sources
            } else {
                &mut stream_sources
            }
            .extend(sources);
        }
    }
    let names = table_sources
        .difference(&stream_sources)
        .map(|source| vertices[*source].name.clone());
    Ok(names.collect())
}

/// Collects the sources without event time upstream of `vertex`. Skips the table side of lookup joins.
fn sources_without_time(
    vertices: &[Vertex],
    lookup_joins: &HashSet<usize>,
    vertex: usize,
    sources: &mut BTreeSet<usize>,
) {
    let current = &vertices[vertex];
    if matches!(current.body, Body::Source { event_times: None, .. }) {
        sources.insert(vertex);
    }
    let inputs_to_visit = if lookup_joins.contains(&vertex) { 1 } else { usize::MAX };
    for input in current.inputs.iter().take(inputs_to_visit) {
        sources_without_time(vertices, lookup_joins, input.from, sources);
    }
}
