//! The growth of each node's state, for input that never ends and whose keys never repeat.
//!
//! A node's state grows if the node stores rows or keys, no watermark or TTL removes them, and its input *accumulates*:
//! the number of its rows that are not retracted or deleted has no bound. A table whose source can delete rows is
//! assumed not to accumulate, and neither does the result of a step with a TTL.

use super::over::{OverSettings, keeps_partitions, stores_all_values};
use super::{Aggregate, ChangelogNode, Function, Kind, Node, OverFunction, OverTrigger, Plan, Step, Window};
use crate::capabilities::{self, ChangelogMode};

/// The growth of a node's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StateGrowth {
    Bounded,
    /// Idle keys are removed, but a key that keeps getting rows keeps all its values.
    WhileActive,
    /// A bound on RANK or DENSE_RANK keeps all rows that tie.
    WithTies,
    Unbounded,
}

impl StateGrowth {
    /// The note in EXPLAIN.
    pub(super) fn note(self) -> Option<&'static str> {
        match self {
            StateGrowth::Bounded => None,
            StateGrowth::WhileActive => Some("keeps all values of an active key"),
            StateGrowth::WithTies => Some("keeps all ties"),
            StateGrowth::Unbounded => Some("unbounded state"),
        }
    }
}

impl Plan {
    /// The growth of each node's state.
    pub(super) fn state_growth(&self) -> Vec<StateGrowth> {
        let (mut accumulates, mut growth) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            let inputs: Vec<bool> = (0..node.inputs.len())
                .map(|port| accumulates.get(node.inputs[port]) == Some(&true))
                .collect();
            let state = self.growth_of(node, &inputs);
            accumulates.push(match &node.kind {
                Kind::Source(spec) => !capabilities::has_end(&spec.options),
                Kind::TableJoin { .. } | Kind::VersionJoin { .. } => inputs.first() == Some(&true),
                Kind::Over { .. } if node.emits_changelog() => state == StateGrowth::Unbounded,
                Kind::Changing(ChangelogNode { step, .. }) => match step {
                    Step::Deletions => false,
                    Step::Group { keys, .. } if keys.is_empty() => false,
                    Step::Group { .. } | Step::Top { .. } | Step::Join { .. } if node.emits_changelog() => {
                        state == StateGrowth::Unbounded
                    }
                    _ => inputs.contains(&true),
                },
                _ => inputs.contains(&true),
            });
            growth.push(state);
        }
        growth
    }

    /// The key of a sink whose inputs must be merged, because one of several INSERTs retracts rows.
    pub(crate) fn merged_key(&self, sink: &Node) -> Option<Vec<usize>> {
        let Kind::Sink(spec) = &sink.kind else { return None };
        let retracts = (0..sink.inputs.len()).any(|port| self.reads_changelog(sink, port));
        match capabilities::accepts(&spec.schema, &spec.options) {
            ChangelogMode::Keys(key) if sink.inputs.len() > 1 && retracts => Some(key),
            _ => None,
        }
    }

    fn reads_changelog(&self, node: &Node, port: usize) -> bool {
        let input = node.inputs.get(port).and_then(|input| self.nodes.get(*input));
        input.is_some_and(Node::emits_changelog)
    }

    /// `accumulates` has a flag for each input.
    fn growth_of(&self, node: &Node, accumulates: &[bool]) -> StateGrowth {
        if !accumulates.contains(&true) {
            return StateGrowth::Bounded;
        }
        let retracts = self.reads_changelog(node, 0);
        let keeps_values = |aggregates: &[Aggregate]| aggregates.iter().any(|one| stores_values(one, retracts));
        let is_unbounded = match &node.kind {
            Kind::Aggregate {
                window,
                keys,
                aggregates,
                ..
            } => match window {
                Window::Global | Window::All => !keys.is_empty() || keeps_values(aggregates),
                Window::Session { .. } if keeps_values(aggregates) => return StateGrowth::WhileActive,
                Window::Session { .. } | Window::Tumble { .. } | Window::Hop { .. } | Window::Processing { .. } => {
                    false
                }
            },
            Kind::Join { .. } | Kind::Latest { .. } => true,
            Kind::TableJoin { .. } | Kind::VersionJoin { .. } => accumulates.get(1) == Some(&true),
            Kind::TopN {
                window, partition, n, ..
            } => window.is_none() && (!partition.is_empty() || *n == usize::MAX),
            Kind::Over {
                partition, due, calls, ..
            } => {
                let OverSettings { ttl_ms, limit } = OverSettings::of(node);
                match due {
                    OverTrigger::Window(_) => false,
                    OverTrigger::End if retracts || ttl_ms.is_none() && (limit.is_none() || !partition.is_empty()) => {
                        true
                    }
                    OverTrigger::End => match limit {
                        Some(limit) if limit.function != OverFunction::Number => return StateGrowth::WithTies,
                        _ => false,
                    },
                    _ if calls.iter().any(|call| stores_all_values(call.function)) => match ttl_ms {
                        Some(_) => return StateGrowth::WhileActive,
                        None => true,
                    },
                    _ => ttl_ms.is_none() && !partition.is_empty() && keeps_partitions(*due, calls),
                }
            }
            Kind::Changing(changing) => match &changing.step {
                Step::Group { keys, aggregates, .. } if keeps_values(aggregates) => {
                    if changing.ttl_ms.is_some() && !keys.is_empty() {
                        return StateGrowth::WhileActive;
                    }
                    true
                }
                Step::Top { n, .. } if retracts || *n == usize::MAX => true,
                // The TTL applies only to an append-only input.
                Step::Join { .. } => (0..accumulates.len())
                    .any(|port| accumulates[port] && (changing.ttl_ms.is_none() || self.reads_changelog(node, port))),
                Step::Pattern(pattern) if changing.ttl_ms.is_some() && pattern.has_endless_matches() => {
                    return StateGrowth::WhileActive;
                }
                Step::Latest { .. } | Step::Settle => true,
                Step::Group { .. }
                | Step::Top { .. }
                | Step::First { .. }
                | Step::Pattern(_)
                | Step::BoundedJoin { .. }
                | Step::Deliver { .. }
                | Step::Deletions => changing.grows(),
            },
            Kind::Sink(_) => self.merged_key(node).is_some(),
            Kind::IntervalJoin { .. }
            | Kind::WindowJoin { .. }
            | Kind::Source(_)
            | Kind::Filter(_)
            | Kind::Project(_)
            | Kind::Assign(_)
            | Kind::Late
            | Kind::Rejected
            | Kind::Unnest { .. }
            | Kind::Union => false,
        };
        match is_unbounded {
            true => StateGrowth::Unbounded,
            false => StateGrowth::Bounded,
        }
    }
}

/// Returns true if an aggregate stores each value, or each distinct one.
fn stores_values(aggregate: &Aggregate, retracts: bool) -> bool {
    match aggregate.function {
        Function::Collect(_) | Function::Percentile(_) => true,
        Function::Min | Function::Max | Function::AnyValue | Function::FirstByTime | Function::LastByTime => retracts,
        _ => aggregate.distinct,
    }
}
