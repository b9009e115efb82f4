//! Detection of nodes that never emit, because they wait for the end of an unbounded input, or for a watermark that
//! does not advance before that end.

use std::fmt;

use super::{Bound, ChangelogNode, JoinKind, Kind, Node, OverTrigger, Plan, Progress, Step, Window};
use crate::capabilities;

/// A node that emits only at the end of its input, but has an unbounded source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockingNode {
    /// The name of the node.
    pub step: String,
    /// The name of the unbounded source.
    pub source: String,
    /// A hint on how to rewrite the query for continuous results.
    remedy: &'static str,
}

impl fmt::Display for BlockingNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BlockingNode { step, source, remedy } = self;
        write!(
            f,
            "{step} emits its rows only at the end of the input, but source {source} is unbounded; {remedy}"
        )
    }
}

impl Kind {
    pub(crate) fn emits_at_end(&self) -> bool {
        match self {
            Kind::Aggregate { window, aggregates, .. } => {
                matches!(window, Window::Global | Window::All) && !aggregates.is_empty()
            }
            Kind::TopN { window, .. } => window.is_none(),
            Kind::Over { due, .. } => *due == OverTrigger::End,
            _ => false,
        }
    }

    /// The number of inputs that the node groups by event-time windows.
    pub(crate) fn windowed_inputs(&self) -> usize {
        match self {
            Kind::Aggregate { window, .. } => usize::from(window.time().is_some()),
            Kind::TopN { window, .. } => usize::from(window.is_some()),
            Kind::WindowJoin { .. } => 2,
            _ => 0,
        }
    }
}

impl Plan {
    /// Returns the nodes that wait for the end of an unbounded source. They emit nothing unless the user drains the
    /// job, which ends its sources.
    pub fn endless(&self) -> Vec<BlockingNode> {
        // For each node: an unbounded source upstream, and why its output watermark does not advance.
        let mut sources: Vec<Option<&str>> = Vec::with_capacity(self.nodes.len());
        let mut stalls: Vec<Option<Stall<'_>>> = Vec::with_capacity(self.nodes.len());
        let mut found = Vec::new();
        for node in &self.nodes {
            let input_source = |port: usize| *sources.get(*node.inputs.get(port)?)?;
            let source = match &node.kind {
                Kind::Source(spec) if !capabilities::has_end(&spec.options) => Some(spec.name.as_str()),
                _ => (0..node.inputs.len()).find_map(input_source),
            };
            let stall = node.inputs.iter().find_map(|input| *stalls.get(*input)?);
            let blocked = match &node.kind {
                Kind::Changing(changing) if let Step::BoundedJoin { bounded, .. } = &changing.step => {
                    let source = (0..2).filter(|port| bounded[*port]).find_map(input_source);
                    source.zip(Some("make the side that the join waits for bounded"))
                }
                _ => source.zip(remedy_for_end(node)),
            };
            let blocked = blocked.or(stall.filter(|_| waits_for_watermark(node)));
            found.extend(blocked.map(|(source, remedy)| BlockingNode {
                step: node.name.clone(),
                source: source.to_owned(),
                remedy,
            }));
            // A stall is reported only at the first node that it blocks.
            stalls.push(
                stall
                    .or(source.zip(remedy_for_stall(node)))
                    .filter(|_| blocked.is_none()),
            );
            sources.push(source);
        }
        found
    }
}

/// Returns true if a node emits some of its rows only when the watermark advances.
fn waits_for_watermark(node: &Node) -> bool {
    match &node.kind {
        Kind::Over { due, .. } => matches!(due, OverTrigger::Time(_) | OverTrigger::Window(_)),
        Kind::IntervalJoin { outer, .. } => *outer != JoinKind::Inner,
        Kind::VersionJoin { .. } => true,
        kind if let Some(pattern) = kind.pattern() => pattern.rules.progress == Progress::Watermark,
        kind => kind.windowed_inputs() > 0,
    }
}

/// The unbounded source of a watermark that does not advance, and the remedy.
type Stall<'a> = (&'a str, &'static str);

/// Returns the remedy if a node emits only at the end of its input.
fn remedy_for_end(node: &Node) -> Option<&'static str> {
    Some(match &node.kind {
        Kind::Latest { .. } => "declare the table as a SOURCE, or make it bounded",
        Kind::Changing(changing) if changing.step == Step::Settle => "write the changes to a sink that accepts updates",
        Kind::Changing(ChangelogNode {
            step: Step::Pattern(pattern),
            ttl_ms: None,
        }) => return pattern.remedy_for_end(),
        Kind::Over { .. } if node.emits_changelog() => return None,
        kind if !kind.emits_at_end() => return None,
        Kind::Over { .. } => "order by the event time, or partition by the window",
        Kind::TopN { .. } => "rank within windows, as in ROW_NUMBER() OVER (PARTITION BY window_start, window_end ...)",
        _ => "also group by a window, such as TUMBLE(ts, INTERVAL '1' MINUTE)",
    })
}

/// Returns the remedy if the output watermark of a node does not advance before its input ends.
fn remedy_for_stall(node: &Node) -> Option<&'static str> {
    match &node.kind {
        // A table without a watermark does not hold back the others.
        Kind::Source(spec) if spec.watermark.is_none() && spec.primary_key.is_empty() => {
            Some("declare the event time of the source with WATERMARK FOR")
        }
        Kind::Over {
            due: OverTrigger::Time(_) | OverTrigger::Arrival,
            calls,
            ..
        } => {
            let mut ends = calls.iter().filter_map(|call| call.function.lookahead());
            let reads_ahead = ends.any(|end| end != Bound::Unbounded);
            reads_ahead.then_some("rows have no event time after LEAD or FOLLOWING, so compute these last")
        }
        _ if node.watermark_delay_ms() == i64::MAX => Some("limit the duration of a match with WITHIN"),
        _ => None,
    }
}
