//! Steps that wait for the end of an input that has none: they take rows for ever, and give none.

use std::fmt;

use super::{Due, Kind, Plan, Window};
use crate::capabilities;

/// A step whose rows come at the end of its input, which a source below it does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endless {
    /// The name of the step.
    pub step: String,
    /// The name of a source without an end.
    pub source: String,
    /// What would give rows as time goes on.
    remedy: &'static str,
}

impl fmt::Display for Endless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endless { step, source, remedy } = self;
        write!(
            f,
            "{step} gives its rows at the end of the input, and {source} has no end: {remedy}"
        )
    }
}

impl Kind {
    /// Whether all rows come at the end of the input.
    pub(crate) fn waits_for_the_end(&self) -> bool {
        match self {
            Kind::Aggregate { window, aggregates, .. } => {
                matches!(window, Window::Global | Window::All) && !aggregates.is_empty()
            }
            Kind::TopN { window, .. } => window.is_none(),
            Kind::Over { due, .. } => *due == Due::End,
            _ => false,
        }
    }

    /// How many of its inputs it puts together by windows of event time.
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
    /// The steps that never give a row, as long as nobody ends the job, because they wait for the end of an endless source.
    pub fn endless(&self) -> Vec<Endless> {
        let mut sources: Vec<Option<&str>> = Vec::with_capacity(self.nodes.len());
        let mut found = Vec::new();
        for node in &self.nodes {
            let source = match &node.kind {
                Kind::Source(spec) if !capabilities::has_end(&spec.options) => Some(spec.name.as_str()),
                _ => node.inputs.iter().find_map(|input| *sources.get(*input)?),
            };
            sources.push(source);
            if let (Some(source), true) = (source, node.kind.waits_for_the_end()) {
                found.push(Endless {
                    step: node.name.clone(),
                    source: source.to_owned(),
                    remedy: match node.kind {
                        Kind::Over { .. } => "ORDER BY the event time, or PARTITION BY the window",
                        Kind::TopN { .. } => "the first rows of each window come with ROW_NUMBER() OVER (PARTITION BY window_start, window_end ...)",
                        _ => "GROUP BY a window as well, such as TUMBLE(ts, INTERVAL '1' MINUTE)",
                    },
                });
            }
        }
        found
    }
}
