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
    Nothing,
    /// All inputs need a watermark.
    Time,
    /// The step is a lookup join. It needs no event time, and its second input is the table.
    Table,
}

/// Checks the event time requirements of all steps. Returns the sources without event time that only feed lookup
/// tables, and so must not hold back the watermark.
pub(super) fn check_event_times(
    vertices: &[(Vertex, bool)],
    time_requirement: &[(usize, TimeRequirement)],
    exempt_sources: &HashSet<String>,
) -> Result<Vec<String>, JobError> {
    let tables: HashSet<usize> = time_requirement
        .iter()
        .filter_map(|(vertex, time_requirement)| (*time_requirement == TimeRequirement::Table).then_some(*vertex))
        .collect();
    let (mut looked_up, mut waited_for) = (BTreeSet::new(), BTreeSet::new());
    for (vertex, time_requirement) in time_requirement {
        let inputs = vertices[*vertex].0.inputs.iter().enumerate();
        for (port, input) in inputs {
            let mut sources = BTreeSet::new();
            sources_without_time(vertices, &tables, input.from, &mut sources);
            sources.retain(|source| !exempt_sources.contains(&vertices[*source].0.name));
            if let (TimeRequirement::Time, Some(source)) = (time_requirement, sources.first()) {
                return Err(JobError::Time {
                    step: vertices[*vertex].0.name.clone(),
                    source_name: vertices[*source].0.name.clone(),
                });
            }
            let is_table = *time_requirement == TimeRequirement::Table && port == 1;
            if is_table { &mut looked_up } else { &mut waited_for }.extend(sources);
        }
    }
    let names = looked_up
        .difference(&waited_for)
        .map(|source| vertices[*source].0.name.clone());
    Ok(names.collect())
}

/// Collects the sources without event time upstream of `vertex`. `tables` are the lookup joins, whose table input is
/// skipped.
fn sources_without_time(
    vertices: &[(Vertex, bool)],
    tables: &HashSet<usize>,
    vertex: usize,
    sources: &mut BTreeSet<usize>,
) {
    let (current, _) = &vertices[vertex];
    if matches!(current.body, Body::Source { event_times: None, .. }) {
        sources.insert(vertex);
    }
    let inputs = if tables.contains(&vertex) {
        &current.inputs[..1]
    } else {
        &current.inputs
    };
    inputs
        .iter()
        .for_each(|input| sources_without_time(vertices, tables, input.from, sources));
}
