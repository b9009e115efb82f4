//! The checks of a [`SourceReset`], and its effect on the other steps.

use super::analysis::{Analysis, Class};
use super::{SourceReset, Update};
use crate::plan::{Kind, Plan};

/// Returns the effect of a reset on each step.
///
/// # Errors
/// The plan has no such source, or the source does not support the reset.
pub fn review_reset(plan: &Plan, reset: &SourceReset) -> Result<Update, String> {
    let name = &reset.source;
    let sources = plan.nodes.iter().filter_map(|node| match &node.kind {
        Kind::Source(spec) => Some((node.name.as_str(), spec)),
        _ => None,
    });
    let Some((_, spec)) = sources.clone().find(|(source, _)| *source == name.as_str()) else {
        let names = Vec::from_iter(sources.map(|(source, _)| source)).join(", ");
        return Err(format!("the job has no source `{name}`; it reads {names}"));
    };
    if reset.watermark && spec.watermark.is_none() {
        return Err(format!("`{name}` has no watermark"));
    }

    match reset.to.as_deref() {
        None if reset.watermark && reset.partition.is_none() => {}
        None => return Err("the new position is missing".to_owned()),
        Some(_) if !spec.primary_key.is_empty() => return Err(format!("`{name}` is a TABLE; reload it instead")),
        Some(to) if spec.has_option("connector", "kafka") => check_kafka_position(to, reset)?,
        Some("earliest") if spec.has_option("connector", "files") => {}
        Some(_) => return Err("only Kafka partitions can be moved, and files only to `earliest`".to_owned()),
    }
    let analysis = Analysis::new(Some(plan), plan, &[]);
    let mut update = analysis.with_resets(plan, std::slice::from_ref(reset)).report();
    if let Some(step) = update.steps.iter_mut().find(|step| step.name == *name)
        && let Some(to) = &reset.to
    {
        step.reason = format!("its position moves to {to}");
    }
    Ok(update)
}

fn check_kafka_position(to: &str, reset: &SourceReset) -> Result<(), String> {
    let is_offset = to.parse::<i64>().is_ok_and(|offset| offset >= 0);
    let is_time = to.parse::<jiff::Timestamp>().is_ok();
    if is_offset && reset.partition.is_none() {
        return Err("an offset applies to one partition; name it with --partition".to_owned());
    }
    if !is_offset && !is_time && !matches!(to, "earliest" | "latest") {
        return Err(format!(
            "`{to}` is not earliest, latest, an offset, or a time such as 2026-03-01T12:00:00Z"
        ));
    }
    Ok(())
}

impl Analysis<'_> {
    /// Restarts the steps that wait for a watermark that is reset. Their state is valid only for the old watermark.
    pub(super) fn with_resets(mut self, plan: &Plan, resets: &[SourceReset]) -> Self {
        let untimed = plan.nodes_without_trigger();
        let mut is_downstream = vec![false; plan.nodes.len()];
        for (index, node) in plan.nodes.iter().enumerate() {
            let is_reset = resets.iter().any(|reset| reset.watermark && reset.source == node.name);
            is_downstream[index] = is_reset || node.inputs.iter().any(|input| is_downstream[*input]);
            if is_downstream[index] && self.new.classes[index] == Class::Stateful && !untimed.contains(&node.name) {
                self.restart(index, || "its watermark is reset".to_owned());
            }
        }
        self.propagate_restarts();
        self
    }

    /// Returns true if the stored event times of a source are those of another column or expression.
    pub(super) fn changes_event_time(&self, source: usize) -> bool {
        let Some(old) = self.fates[source].old else {
            return false;
        };
        let [before, after] = [(&self.old, old), (&self.new, source)].map(|(side, index)| {
            let watermark = side.source(index)?.watermark?;
            Some(side.meanings[index].columns[watermark.column])
        });
        before != after
    }
}
