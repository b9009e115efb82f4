//! Checks that event time reaches every step (operator) of a typed job that needs it.
//!
//! A source without event time has no watermark, so a step that waits for the watermark would wait until the end of the
//! input. The table of a lookup join is exempt: it does not hold back the watermark.

use std::collections::{BTreeSet, HashSet};

use super::JobError;
use crate::dataflow::{Body, Vertex};

/// The event time requirement of a stateful step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeRequirement {
    /// The step works without event time. Its event-time timers then fire at the end of the input.
    None,
    /// All inputs need a watermark.
    EventTime,
    /// The step is a lookup join. It needs no event time, and its second input is the table.
    LookupJoin,
}

/// Checks the event time requirements of all steps. Returns the sources without event time that only feed lookup
/// tables, and so must not hold back the watermark. The check ignores the sources named in `exempt_sources`, and the
/// flag that accompanies each vertex.
pub(super) fn check_event_times(
    vertices: &[(Vertex, bool)],
    requirements: &[(usize, TimeRequirement)],
    exempt_sources: &HashSet<String>,
) -> Result<Vec<String>, JobError> {
    let lookups = requirements
        .iter()
        .filter(|(_, kind)| *kind == TimeRequirement::LookupJoin);
    let lookups: HashSet<usize> = lookups.map(|(vertex, _)| *vertex).collect();
    let (mut looked_up, mut waited_for) = (BTreeSet::new(), BTreeSet::new());
    for (vertex, requirement) in requirements {
        let inputs = vertices[*vertex].0.inputs.iter().enumerate();
        for (port, input) in inputs {
            let mut sources = BTreeSet::new();
            sources_without_time(vertices, &lookups, input.from, &mut sources);
            sources.retain(|source| !exempt_sources.contains(&vertices[*source].0.name));
            if let (TimeRequirement::EventTime, Some(source)) = (requirement, sources.first()) {
                return Err(JobError::Time {
                    step: vertices[*vertex].0.name.clone(),
                    source_name: vertices[*source].0.name.clone(),
                });
            }
            let is_table = *requirement == TimeRequirement::LookupJoin && port == 1;
            if is_table { &mut looked_up } else { &mut waited_for }.extend(sources);
        }
    }
    let names = looked_up
        .difference(&waited_for)
        .map(|source| vertices[*source].0.name.clone());
    Ok(names.collect())
}

/// Collects the sources without event time upstream of `vertex`. `lookups` are the lookup joins, whose table input is
/// skipped.
fn sources_without_time(
    vertices: &[(Vertex, bool)],
    lookups: &HashSet<usize>,
    vertex: usize,
    sources: &mut BTreeSet<usize>,
) {
    let (current, _) = &vertices[vertex];
    if matches!(current.body, Body::Source { event_times: None, .. }) {
        sources.insert(vertex);
    }
    let followed = if lookups.contains(&vertex) { 1 } else { usize::MAX };
    for input in current.inputs.iter().take(followed) {
        sources_without_time(vertices, lookups, input.from, sources);
    }
}
