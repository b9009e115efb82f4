//! The plan node of MATCH_RECOGNIZE, and the matching rules that it shares with the Rust API.

use std::fmt;

use super::automaton::{Automaton, Variables};
use super::explain::{NodeDescription, duration, list};
use super::{Aggregate, ChangelogNode, Descending, Kind, Step};
use crate::batch::Field;
use crate::expr::Expr;

/// A search for a pattern in the rows of each partition. Output: the partition's columns, then the values that MEASURES
/// reads from the match, then the event time of the match's last row.
#[derive(Debug, Clone, PartialEq)]
pub struct Pattern {
    pub(crate) partition: Vec<usize>,
    /// The event time column.
    pub(crate) time: usize,
    /// The sort keys of rows with equal event times.
    pub(crate) order: Vec<(usize, Descending)>,
    /// The input columns that [`Term`]s read. They are stored for each row.
    pub(crate) arguments: Vec<usize>,
    pub(crate) variables: Vec<Variable>,
    pub(crate) measures: Vec<Term>,
    pub(crate) rules: Rules,
    /// The PATTERN and SKIP clauses, for EXPLAIN.
    pub(crate) text: String,
}

/// A pattern variable. A row matches the variable if it satisfies both conditions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    /// The condition that reads only the row and its predecessors in the partition.
    pub(crate) row_condition: Option<Condition>,
    /// The condition that depends on the partial match, that is, on which earlier rows matched which variables.
    pub(crate) match_condition: Option<Condition>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Condition {
    /// An expression with one input column for each term.
    pub(crate) expr: Expr,
    pub(crate) terms: Vec<Term>,
}

/// A value that is read from the rows of a partial or complete match.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Term {
    /// The variables whose rows are read.
    pub(crate) variables: Variables,
    pub(crate) access: Access,
    /// An index into [`Pattern::arguments`], or `None` for a count of rows.
    pub(crate) argument: Option<usize>,
    pub(crate) field: Field,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Access {
    /// The row at this offset from the first one.
    First(usize),
    /// The row at this offset from the last one.
    Last(usize),
    /// The row that lies this many rows before the last one in the partition, whether or not it is part of the match.
    Previous(usize),
    Aggregate(Aggregate),
}

/// The `AFTER MATCH SKIP` strategy. If the target row is missing or is the first row of the match, the search resumes
/// at the second row of the match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skip {
    PastLastRow,
    ToNextRow,
    ToFirst(Variables),
    ToLast(Variables),
}

/// The matcher's configuration for one pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) automaton: Automaton,
    pub(crate) skip: Skip,
    /// The maximum time from the first row of a match to its last.
    pub(crate) within_ms: Option<i64>,
    /// The variables with a *row condition*, which reads only the row and its predecessors in the partition.
    pub(crate) row_conditions: Variables,
    /// The variables with a *match condition*, which depends on the partial match.
    pub(crate) match_conditions: Variables,
    /// The number of rows before the start of a match that can be read.
    pub(crate) lookback: usize,
}

impl Rules {
    /// Creates rules without conditions. Fails if the skip leads back to the start of the match.
    pub(crate) fn new(automaton: Automaton, skip: Skip, within_ms: Option<i64>) -> Result<Rules, String> {
        let is_endless = match skip {
            Skip::PastLastRow | Skip::ToNextRow => false,
            Skip::ToFirst(variables) => automaton.first_variables() & variables != 0,
            Skip::ToLast(variables) => automaton.later_variables() & variables == 0,
        };
        if is_endless {
            let message = "cannot skip to the first row of a match, which would find the same match forever; skip \
                           to the next row or to a later variable";
            return Err(message.to_owned());
        }
        Ok(Rules {
            automaton,
            skip,
            within_ms,
            row_conditions: 0,
            match_conditions: 0,
            lookback: 0,
        })
    }

    /// The maximum lag of the rows of a match behind the watermark at which it is emitted.
    pub(crate) fn watermark_delay_ms(&self) -> i64 {
        self.within_ms.unwrap_or(i64::MAX)
    }

    /// Records that the row `offset` rows before a row of `variables` is read.
    pub(crate) fn extend_lookback(&mut self, variables: Variables, offset: usize) {
        let before_start = offset - self.automaton.rows_before(variables, offset);
        self.lookback = self.lookback.max(before_start);
    }
}

impl Kind {
    pub(crate) fn pattern(&self) -> Option<&Pattern> {
        match self {
            Kind::Changing(ChangelogNode {
                step: Step::Pattern(pattern),
                ..
            }) => Some(pattern),
            _ => None,
        }
    }
}

impl Pattern {
    /// Returns true if rows or keys can stay in the state forever.
    pub(super) fn grows(&self) -> bool {
        let (rules, has_keys) = (&self.rules, !self.partition.is_empty());
        let has_partial_matches = rules.automaton.later_variables() != 0;
        let never_expires =
            rules.within_ms.is_none() && (rules.automaton.has_loop() || has_keys && has_partial_matches);
        never_expires || has_keys && rules.lookback > 0
    }
}

impl NodeDescription<'_> {
    pub(super) fn pattern(&self, f: &mut fmt::Formatter<'_>, pattern: &Pattern) -> fmt::Result {
        write!(f, "match {}", pattern.text)?;
        if let Some(within_ms) = pattern.rules.within_ms {
            write!(f, " within {}", duration(within_ms))?;
        }
        self.clause(f, "per", &pattern.partition)?;
        let ties = pattern.order.iter().map(|(column, _)| *column);
        let order: Vec<usize> = std::iter::once(pattern.time).chain(ties).collect();
        write!(f, " by {}", self.columns(0, &order))?;
        let definitions = pattern.variables.iter().filter_map(|variable| {
            let parts = variable.row_condition.iter().chain(&variable.match_condition);
            let condition = parts.map(|part| part.expr.clone());
            let condition = condition.reduce(|left, right| Expr::and(left.clone(), right).unwrap_or(left))?;
            Some(format!("{} AS {condition}", variable.name))
        });
        match list(definitions) {
            definitions if definitions.is_empty() => Ok(()),
            definitions => write!(f, ": {definitions}"),
        }
    }
}
