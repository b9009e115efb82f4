//! The summary that `proffer stream try` prints: the rows that each vertex (source, operator or sink) has read,
//! written and dropped.

use std::fmt::Write as _;

use proffer_stream_engine::connect::has_end;
use proffer_stream_engine::dataflow::{DroppedRows, OperatorMetrics};
use proffer_stream_engine::plan::{Kind, Plan};

/// The sources and sinks of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Connectors {
    pub(super) sources: Vec<String>,
    /// The unbounded sources.
    pub(super) unbounded: Vec<String>,
    pub(super) sinks: Vec<String>,
    /// The sinks with a row limit, and their limits.
    pub(super) row_limits: Vec<(String, u64)>,
}

impl Connectors {
    pub(super) fn of(plan: &Plan) -> Connectors {
        let names = |predicate: fn(&Kind) -> bool| {
            let nodes = plan.nodes.iter().filter(|node| predicate(&node.kind));
            nodes.map(|node| node.name.clone()).collect()
        };
        let row_limits = plan.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Sink(spec) => Some((node.name.clone(), spec.rows_wanted()?)),
            _ => None,
        });
        Connectors {
            row_limits: row_limits.collect(),
            sources: names(|kind| matches!(kind, Kind::Source(_))),
            unbounded: names(|kind| matches!(kind, Kind::Source(spec) if !has_end(&spec.options))),
            sinks: names(|kind| matches!(kind, Kind::Sink(_))),
        }
    }
}

/// Returns a line for each source and sink, and one for each reason that a vertex dropped rows.
pub(super) fn summary(
    connectors: &Connectors,
    metrics: &[(String, OperatorMetrics)],
    dropped_rows: &[DroppedRows],
) -> String {
    let mut text = String::new();
    for (vertex, metrics) in metrics {
        if connectors.sources.contains(vertex) {
            let _ = writeln!(text, "{vertex}: read {}", rows(metrics.rows_in));
        } else if connectors.sinks.contains(vertex) {
            let row_limits = connectors.row_limits.iter().find(|(sink, _)| sink == vertex);
            let accepted = metrics.rows_in.saturating_sub(metrics.rejected);
            let written = row_limits.map_or(u64::MAX, |(_, rows)| *rows).min(accepted);
            let _ = writeln!(text, "{vertex}: wrote {}", rows(written));
        }
        for dropped in dropped_rows.iter().filter(|dropped| dropped.vertex == *vertex) {
            let _ = writeln!(text, "{}", describe_dropped(dropped));
        }
    }
    text
}

/// Describes the rows that a vertex has dropped or altered for one reason.
pub(super) fn describe_dropped(dropped: &DroppedRows) -> String {
    let (vertex, count, first) = (&dropped.vertex, rows(dropped.rows), &dropped.first);
    match &*dropped.reason {
        DroppedRows::LATE => format!("{vertex}: {count} too late, the first {first}"),
        DroppedRows::TIMELESS => format!("{vertex}: {count} in no window, without event time, the first {first}"),
        reason @ DroppedRows::FUTURE => {
            format!("{vertex}: {count} {reason}, kept but ignored by the watermark, the first {first}")
        }
        reason @ DroppedRows::SUPERSEDED => format!("{vertex}: {count} skipped, {reason}, the first {first}"),
        reason @ DroppedRows::OVERFLOW => {
            format!("{vertex}: {count} with NULL for a rejected result, {reason}, the first in {first}")
        }
        reason @ DroppedRows::UNMATCHED_RETRACTION => format!("{vertex}: {reason}: {count}, the first {first}"),
        reason @ DroppedRows::UNKNOWN_VALUE => format!("{vertex}: {count} with NULL, {reason}, the first {first}"),
        reason => format!("{vertex}: {count} rejected, {reason}, the first at {first}"),
    }
}

/// Returns a source that rejected all of its records.
pub(super) fn fully_rejected_source<'a>(
    connectors: &Connectors,
    metrics: &'a [(String, OperatorMetrics)],
) -> Option<&'a str> {
    let mut sources = metrics.iter().filter(|(vertex, _)| connectors.sources.contains(vertex));
    let found = sources.find(|(_, metrics)| metrics.rows_in == 0 && metrics.rejected > 0);
    found.map(|(vertex, _)| vertex.as_str())
}

fn rows(count: u64) -> String {
    match count {
        1 => "1 row".to_owned(),
        count => format!("{count} rows"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_rows_follow_their_step_with_the_reason() {
        let connectors = Connectors {
            sources: vec!["orders".to_owned()],
            unbounded: Vec::new(),
            sinks: vec!["out".to_owned()],
            row_limits: vec![("out".to_owned(), 1)],
        };
        let metrics = |rows_in| OperatorMetrics {
            rows_in,
            ..OperatorMetrics::default()
        };
        let vertices = [("orders", 3), ("out.window", 3), ("out", 2)];
        let vertices = vertices.map(|(vertex, rows)| (vertex.to_owned(), metrics(rows)));
        let dropped = |vertex: &str, reason: &str, rows, first: &str| DroppedRows {
            vertex: vertex.to_owned(),
            reason: reason.to_owned(),
            rows,
            first: first.to_owned(),
        };
        let dropped_rows = [
            dropped("out.window", DroppedRows::LATE, 2, "{\"id\":1}"),
            dropped("orders", "not UTF-8", 1, "/t.csv:7"),
        ];
        let expected = "orders: read 3 rows\n\
                        orders: 1 row rejected, not UTF-8, the first at /t.csv:7\n\
                        out.window: 2 rows too late, the first {\"id\":1}\n\
                        out: wrote 1 row\n";
        assert_eq!(summary(&connectors, &vertices, &dropped_rows), expected);
        let rejecting = |rows_in| {
            let mut vertices = [("orders".to_owned(), metrics(rows_in))];
            vertices[0].1.rejected = 2;
            fully_rejected_source(&connectors, &vertices).map(str::to_owned)
        };
        assert_eq!([rejecting(0), rejecting(1)], [Some("orders".to_owned()), None]);
    }
}
