//! Steps whose rows may be taken back while the input goes on, and those that deal with such rows.

use std::fmt;

use super::explain::{Line, duration, list, on};
use super::{Aggregate, Descending, JoinKind, Node, Window};
use crate::changes;
use crate::expr::Expr;

/// A step that gives changes, or takes them. Where its rows may be taken back, the last column of its schema is
/// [`changes::OPERATION`].
#[derive(Debug, Clone, PartialEq)]
pub struct Changing {
    /// What it does.
    pub step: Step,
    /// After how long it forgets what nothing happens to, in milliseconds.
    pub ttl_ms: Option<i64>,
}

/// What such a step does. What changes is given at the end of each epoch.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Groups rows by keys. Output: the keys, the aggregates. Without aggregates these are the different rows.
    Group {
        /// The columns of the key.
        keys: Vec<usize>,
        /// What is computed for each group.
        aggregates: Vec<Aggregate>,
        /// Whether all rows are one group, which is there though none comes.
        all: bool,
    },
    /// Keeps the first rows of each partition.
    Top {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The columns that say which row comes first.
        order: Vec<(usize, Descending)>,
        /// How many rows are kept.
        n: usize,
        /// Whether the number of the row is a last column.
        number: bool,
    },
    /// Keeps the last row that came of each key.
    Latest {
        /// The columns of the key.
        keys: Vec<usize>,
    },
    /// Gives the first row that comes of each key at once. Its rows are never taken back.
    First {
        /// The columns of the key.
        keys: Vec<usize>,
        /// The columns that are given.
        columns: Vec<usize>,
        /// Whether the number of the row, 1, is a last column.
        number: bool,
    },
    /// Pairs rows of two inputs whose keys are equal. Output: the left columns, the right ones.
    Join {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// What happens to rows without a partner.
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Like [`Step::Join`], for inputs without retractions of which at least one is bounded. The rows of the other input are kept only
    /// until a bounded one has ended, and keep their event time. The input opposite an outer side is bounded, so nothing is retracted.
    BoundedJoin {
        /// The columns of the left and of the right key.
        keys: [Vec<usize>; 2],
        /// Whether the step waits for the end of the left and of the right input.
        bounded: [bool; 2],
        /// What happens to rows without a partner.
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Tells a sink what has changed in each epoch, each row once.
    Deliver {
        /// The columns that tell rows apart; none where several may be the same.
        keys: Option<Vec<usize>>,
        /// Whether changes of one key come one behind the other.
        in_order: bool,
    },
    /// Gives the rows that are left at the end of the input. They are not taken back then.
    Settle,
    /// Says which rows of a table, a Source, delete others.
    Deletions,
}

impl Node {
    /// Whether its rows may be taken back.
    pub fn gives_changes(&self) -> bool {
        changes::are_in(&self.schema)
    }
}

impl JoinKind {
    /// Whether the rows of an input, 0 or 1, are emitted if they have no partner.
    pub(crate) fn is_outer(self, side: usize) -> bool {
        match self {
            JoinKind::Inner => false,
            JoinKind::Left => side == 0,
            JoinKind::Right => side == 1,
            JoinKind::Full => true,
        }
    }
}

impl Changing {
    /// Whether its state grows as long as other keys or rows come.
    pub fn grows(&self) -> bool {
        let keeps = match &self.step {
            Step::Group { all, .. } => !all,
            Step::Top { partition, .. } => !partition.is_empty(),
            Step::First { .. } | Step::Join { .. } => true,
            Step::Latest { .. } | Step::BoundedJoin { .. } | Step::Deliver { .. } | Step::Settle | Step::Deletions => {
                false
            }
        };
        keeps && self.ttl_ms.is_none()
    }
}

impl Line<'_> {
    /// What a step does that deals with changes.
    pub(super) fn changing(&self, f: &mut fmt::Formatter<'_>, changing: &Changing) -> fmt::Result {
        match &changing.step {
            Step::Group { keys, aggregates, .. } => {
                f.write_str(if aggregates.is_empty() {
                    "different rows"
                } else {
                    "group"
                })?;
                if !keys.is_empty() {
                    write!(f, " by {}", self.columns(0, keys))?;
                }
                if !aggregates.is_empty() {
                    write!(f, ": {}", self.aggregates(keys.len(), &Window::Global, aggregates))?;
                }
            }
            Step::Top {
                partition, order, n, ..
            } => self.first_rows(f, partition, order, *n)?,
            Step::Latest { keys } => write!(f, "last row of each {}", self.columns(0, keys))?,
            Step::First { keys, .. } => {
                f.write_str("first row that comes")?;
                if !keys.is_empty() {
                    write!(f, " of each {}", self.columns(0, keys))?;
                }
            }
            Step::Join {
                left_keys,
                right_keys,
                outer,
                condition,
            } => {
                write!(f, "{}join", outer.prefix())?;
                on(f, &self.equal(left_keys, right_keys), condition.as_ref())?;
            }
            Step::BoundedJoin {
                keys: [left_keys, right_keys],
                bounded,
                outer,
                condition,
            } => {
                write!(f, "{}join", outer.prefix())?;
                on(f, &self.equal(left_keys, right_keys), condition.as_ref())?;
                f.write_str(match bounded {
                    [true, true] => " (each side is kept until the other ends)",
                    [true, false] => " (the right side is kept until the left one ends)",
                    [false, _] => " (the left side is kept until the right one ends)",
                })?;
            }
            Step::Deliver { keys: Some(keys), .. } if !keys.is_empty() => {
                write!(f, "changes of each epoch by {}", self.columns(0, keys))?;
            }
            Step::Deliver { .. } => f.write_str("changes of each epoch")?,
            Step::Settle => f.write_str("rows that are left (they come at the end of the input)")?,
            Step::Deletions => f.write_str("rows, and which of them delete")?,
        }
        let mut notes: Vec<String> = Vec::new();
        let is_plain = matches!(changing.step, Step::Deliver { .. } | Step::Settle | Step::Deletions);
        if self.node.gives_changes() && !is_plain {
            notes.push("gives changes".to_owned());
        }
        if changing.grows() {
            notes.push("grows without limit".to_owned());
        }
        notes.extend(changing.ttl_ms.map(|ttl| format!("forgets after {}", duration(ttl))));
        match notes.is_empty() {
            true => Ok(()),
            false => write!(f, " ({})", list(notes.iter())),
        }
    }
}
