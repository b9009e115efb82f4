//! The warning about a step that drops most of its rows as late.

use std::collections::{BTreeMap, BTreeSet};

use super::Job;
use crate::report::Vertex;
use crate::scheduler::record::Millis;

/// A step is judged by samples of at least this length, and this many rows.
const SAMPLE_MS: Millis = 10_000;
const SAMPLE_ROWS: u64 = 10;

/// The samples of an attempt, by step.
#[derive(Debug, Default)]
pub(super) struct LateRows(BTreeMap<String, Sample>);

/// The counters of a step at the end of its last sample, and the result of that sample.
#[derive(Debug, Default)]
struct Sample {
    at: Millis,
    rows: u64,
    late: u64,
    late_percent: u64,
}

impl LateRows {
    pub(super) fn record(&mut self, now: Millis, steps: &[Vertex]) {
        for step in steps.iter().filter(|step| step.watermark_ms.is_some() || step.late > 0) {
            let last = self.0.entry(step.name.clone()).or_insert(Sample {
                at: now,
                ..Sample::default()
            });
            if now < last.at + SAMPLE_MS {
                continue;
            }
            // A pre-aggregation passes on all late rows, but few others.
            let combiner = steps
                .iter()
                .find(|other| other.name.strip_suffix("/combined") == Some(step.name.as_str()));
            let rows = combiner.unwrap_or(step).rows_in;
            let received = rows.saturating_sub(last.rows);
            if received >= SAMPLE_ROWS {
                let late_percent = (step.late.saturating_sub(last.late).saturating_mul(100) / received).min(100);
                *last = Sample {
                    at: now,
                    rows,
                    late: step.late,
                    late_percent,
                };
            }
        }
    }

    fn worst(&self) -> Option<(u64, &str)> {
        let steps = self.0.iter().map(|(step, sample)| (sample.late_percent, step.as_str()));
        steps.max().filter(|(percent, _)| *percent > 50)
    }
}

impl Job {
    /// The text has only names and counts.
    pub(in crate::scheduler) fn late_rows_warning(&self) -> Option<String> {
        let (percent, step) = self.active()?.late_rows.worst()?;
        let name = self.record.name();
        let source = leading_source(&self.status()?.vertices, step).unwrap_or("SOURCE");
        Some(format!(
            "{percent} % of the recent rows of step {step} were late; `proffer stream show {name} --partitions` lists \
             the watermarks. Raise the watermark's delay or, if it is ahead of the data, run \
             `proffer stream reset {name} {source} --watermark --allow-state-loss`, which empties its open windows"
        ))
    }
}

/// The source with the highest watermark among those that feed a step. Each step is listed after its inputs.
fn leading_source<'a>(steps: &'a [Vertex], step: &str) -> Option<&'a str> {
    let mut upstream = BTreeSet::from([step.to_owned()]);
    for step in steps.iter().rev() {
        if upstream.contains(&step.name) {
            upstream.extend(step.inputs.iter().cloned());
        }
    }
    let sources = steps
        .iter()
        .filter(|step| step.inputs.is_empty() && upstream.contains(&step.name));
    sources
        .max_by_key(|source| source.watermark_ms)
        .map(|source| source.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_rows_count_and_they_are_counted_before_their_pre_aggregation() {
        let mut late_rows = LateRows::default();
        let mut percent_at = |now, rows, late| {
            let step = |name: &str, rows_in, late| Vertex {
                name: name.to_owned(),
                rows_in,
                late,
                ..Vertex::default()
            };
            late_rows.record(now, &[step("w/combined", rows, 0), step("w", late + 1, late)]);
            late_rows.worst().map(|(percent, _)| percent)
        };
        assert_eq!(percent_at(0, 1, 1), None);
        assert_eq!(percent_at(10_000, 1_000, 100), None);
        assert_eq!(percent_at(20_000, 1_020, 118), Some(90));
        assert_eq!(percent_at(30_000, 1_021, 118), Some(90));
        assert_eq!(percent_at(31_000, 1_030, 118), None);
    }
}
