//! Detection of nodes that never emit, because they wait for the end of an unbounded input.

use std::fmt;

use super::{Kind, OverTrigger, Plan, Window};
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
        let mut sources: Vec<Option<&str>> = Vec::with_capacity(self.nodes.len());
        let mut found = Vec::new();
        for node in &self.nodes {
            let source = match &node.kind {
                Kind::Source(spec) if !capabilities::has_end(&spec.options) => Some(spec.name.as_str()),
                _ => node.inputs.iter().find_map(|input| *sources.get(*input)?),
            };
            sources.push(source);
            if let (Some(source), true) = (source, node.kind.emits_at_end()) {
                found.push(BlockingNode {
                    step: node.name.clone(),
                    source: source.to_owned(),
                    remedy: match node.kind {
                        Kind::Over { .. } => "order by the event time, or partition by the window",
                        Kind::TopN { .. } => {
                            "rank within windows, as in ROW_NUMBER() OVER (PARTITION BY window_start, window_end ...)"
                        }
                        _ => "also group by a window, such as TUMBLE(ts, INTERVAL '1' MINUTE)",
                    },
                });
            }
        }
        found
    }
}
