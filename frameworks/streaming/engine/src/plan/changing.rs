//! Plan nodes that produce or consume changelogs.

use std::fmt;

use super::explain::{NodeDescription, duration, list};
use super::{Aggregate, Descending, JoinKind, Node, Pattern, Window};
use crate::changes;
use crate::expr::Expr;

/// A node that produces or consumes a changelog. If its output rows can be retracted, their last column is
/// [`changes::OPERATION`], which marks each row as an insertion or a retraction.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangelogNode {
    /// The operation.
    pub step: Step,
    /// The time to live of idle state, in milliseconds.
    pub ttl_ms: Option<i64>,
}

/// The operation of a changelog node. Changes are emitted at the end of each epoch, the interval between two snapshots.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Groups rows by keys. Output: the keys, then the aggregates. Without aggregates, this is DISTINCT.
    Group {
        /// The columns of the key.
        keys: Vec<usize>,
        /// The aggregates of each group.
        aggregates: Vec<Aggregate>,
        /// True if all rows form one group, which exists even for empty input.
        all: bool,
    },
    /// Keeps the top N rows of each partition.
    Top {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The sort keys.
        order: Vec<(usize, Descending)>,
        /// The number of rows to keep.
        n: usize,
        /// True if the row number is appended as a column.
        number: bool,
    },
    /// Keeps the latest row of each key.
    Latest {
        /// The columns of the key.
        keys: Vec<usize>,
    },
    /// Deduplicates: emits the first row of each key immediately, and never retracts it.
    First {
        /// The columns of the key.
        keys: Vec<usize>,
        /// The output columns.
        columns: Vec<usize>,
        /// True if the row number, always 1, is appended as a column.
        number: bool,
    },
    /// An equi-join. Output: the left columns, then the right ones.
    Join {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The join type.
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// Emits the net changes of each epoch to a sink, each row once.
    Deliver {
        /// The unique key, or `None` if rows may repeat.
        keys: Option<Vec<usize>>,
        /// True if the retraction and the new row of each key arrive next to each other.
        in_order: bool,
    },
    /// Reduces a changelog to its final rows, which are emitted at the end of the input.
    Settle,
    /// Turns the deletes of a table source into changelog rows.
    Deletions,
    /// Like [`Step::Join`], for two append-only inputs of which at least one is bounded. The rows of an input are
    /// stored only until the opposite input has ended. An unmatched row is emitted only after that end, so nothing is
    /// retracted. Rows keep their event time.
    BoundedJoin {
        /// The columns of the left and of the right key.
        keys: [Vec<usize>; 2],
        /// For the left and the right input: true if it is bounded, so that the join waits for its end.
        bounded: [bool; 2],
        /// The join type.
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// MATCH_RECOGNIZE. Its input and its output are append-only.
    Pattern(Box<Pattern>),
}

impl Node {
    /// Returns true if the node's output is a changelog.
    pub fn emits_changelog(&self) -> bool {
        changes::has_operation_column(&self.schema)
    }
}

impl JoinKind {
    /// Returns true if unmatched rows of this input, 0 or 1, are emitted.
    pub(crate) fn is_outer(self, side: usize) -> bool {
        match self {
            JoinKind::Inner => false,
            JoinKind::Left => side == 0,
            JoinKind::Right => side == 1,
            JoinKind::Full => true,
        }
    }
}

impl ChangelogNode {
    /// Returns true if the step stores each new key, and has no TTL. [`Plan::explain`](super::Plan::explain) also
    /// considers whether its input is bounded, and which values it stores.
    pub fn grows(&self) -> bool {
        let accumulates = match &self.step {
            Step::Group { all, .. } => !all,
            Step::Top { partition, .. } => !partition.is_empty(),
            Step::First { .. } | Step::Join { .. } => true,
            Step::Pattern(pattern) => pattern.grows(),
            Step::Latest { .. } | Step::BoundedJoin { .. } | Step::Deliver { .. } | Step::Settle | Step::Deletions => {
                false
            }
        };
        accumulates && self.ttl_ms.is_none()
    }
}

impl NodeDescription<'_> {
    pub(super) fn changelog_node(&self, f: &mut fmt::Formatter<'_>, changing: &ChangelogNode) -> fmt::Result {
        match &changing.step {
            Step::Group { keys, aggregates, .. } => {
                f.write_str(if aggregates.is_empty() { "distinct" } else { "group" })?;
                self.grouping(f, keys, &Window::Global, aggregates)?;
            }
            Step::Top {
                partition, order, n, ..
            } => self.first_rows(f, partition, order, *n)?,
            Step::Latest { keys } => write!(f, "latest row per {}", self.columns(0, keys))?,
            Step::First { keys, .. } => {
                f.write_str("first row")?;
                self.clause(f, "per", keys)?;
            }
            Step::Join {
                left_keys,
                right_keys,
                outer,
                condition,
            } => {
                write!(f, "{}join", outer.prefix())?;
                self.join_condition(f, [left_keys, right_keys], condition.as_ref())?;
            }
            Step::BoundedJoin {
                keys: [left_keys, right_keys],
                bounded,
                outer,
                condition,
            } => {
                write!(f, "{}join", outer.prefix())?;
                self.join_condition(f, [left_keys, right_keys], condition.as_ref())?;
                f.write_str(match bounded {
                    [true, true] => " (each side is kept until the other ends)",
                    [true, false] => " (the right side is kept until the left one ends)",
                    [false, _] => " (the left side is kept until the right one ends)",
                })?;
            }
            Step::Deliver { keys, .. } => {
                f.write_str("changes of each epoch")?;
                self.clause(f, "by", keys.as_deref().unwrap_or_default())?;
            }
            Step::Pattern(pattern) => self.pattern(f, pattern)?,
            Step::Settle => f.write_str("final rows (emitted at the end of the input)")?,
            Step::Deletions => f.write_str("rows and deletes")?,
        }
        let mut notes: Vec<String> = Vec::new();
        let is_adapter = matches!(changing.step, Step::Deliver { .. } | Step::Settle | Step::Deletions);
        if self.node.emits_changelog() && !is_adapter {
            notes.push("emits updates".to_owned());
        }
        notes.extend(self.growth.note().map(str::to_owned));
        notes.extend(changing.ttl_ms.map(|ttl| format!("state TTL {}", duration(ttl))));
        match notes.is_empty() {
            true => Ok(()),
            false => write!(f, " ({})", list(notes.iter())),
        }
    }
}
