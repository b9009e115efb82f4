//! Window operations whose input is an unbounded changelog. Rows of such an input can be retracted at any time, so no
//! watermark can close a window. The window's start and end become ordinary keys of a node that accepts retractions.

use super::ChangelogPlanner;
use crate::batch::EVENT_TIME;
use crate::expr::{Comparison, Expr, Function, Value};
use crate::plan::{Kind, Node, Window};
use crate::planner::builder::conjunction;
use crate::planner::relation::{append_fields, window_fields};

impl ChangelogPlanner<'_> {
    /// Returns an equivalent node that has the window bounds as keys, and the indexes of its inputs in the changelog
    /// plan. Returns `None` if the node has no such equivalent.
    pub(super) fn without_window(&mut self, node: &Node) -> Option<(Node, Vec<usize>)> {
        let width = self.plan.nodes[node.inputs[0]].schema.fields().len();
        let with_bounds = |keys: &[usize], (start, end): (usize, usize)| [keys, &[start, end]].concat();
        let mut inputs = self.inputs(node);
        let kind = match node.kind.clone() {
            Kind::Aggregate {
                window: window @ (Window::Tumble { .. } | Window::Hop { .. }),
                keys,
                aggregates,
                lateness_ms: _,
                late: false,
            } => {
                inputs = vec![self.add_window_assignment(node, window)];
                Kind::Aggregate {
                    window: Window::Global,
                    keys: with_bounds(&keys, (width, width + 1)),
                    aggregates,
                    lateness_ms: 0,
                    late: false,
                }
            }
            Kind::TopN {
                partition,
                order,
                n,
                window: Some(bounds),
                number,
            } => Kind::TopN {
                partition: with_bounds(&partition, bounds),
                order,
                n,
                window: None,
                number,
            },
            Kind::WindowJoin {
                left_keys,
                right_keys,
                left_window,
                right_window,
                outer,
                condition,
            } => Kind::Join {
                left_keys: with_bounds(&left_keys, left_window),
                right_keys: with_bounds(&right_keys, right_window),
                outer,
                condition,
            },
            Kind::IntervalJoin {
                left_keys,
                right_keys,
                left_time,
                right_time,
                lower_ms,
                upper_ms,
                outer,
                condition,
            } if !left_keys.is_empty() => {
                let bound = |comparison: Comparison, ms: i64| {
                    let [left, right] = [left_time, width + right_time]
                        .map(|column| Expr::column(&node.schema, column).cast_to(&EVENT_TIME));
                    let offset = Expr::literal(Value::Interval(ms));
                    let bound = Expr::arithmetic(Function::Add, left, offset).ok()?;
                    Expr::compare(comparison, right, bound).ok()
                };
                let bounds = [
                    bound(Comparison::GreaterEqual, lower_ms)?,
                    bound(Comparison::LessEqual, upper_ms)?,
                ];
                Kind::Join {
                    left_keys,
                    right_keys,
                    outer,
                    condition: conjunction(bounds.into_iter().chain(condition).collect()),
                }
            }
            _ => return None,
        };
        Some((Node { kind, ..node.clone() }, inputs))
    }

    fn add_window_assignment(&mut self, aggregate: &Node, window: Window) -> usize {
        self.add_appending_columns(&Node {
            name: format!("{}.windows", aggregate.name),
            inputs: aggregate.inputs.clone(),
            schema: append_fields(&self.plan.nodes[aggregate.inputs[0]].schema, window_fields()),
            event_time: None,
            kind: Kind::Assign(window),
        })
    }
}
