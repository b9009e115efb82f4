//! The plan node of MATCH_RECOGNIZE, and the matching rules that it shares with the Rust API.

use std::fmt;

use super::automaton::{Automaton, Variables};
use super::explain::{NodeDescription, duration, list};
use super::{Aggregate, ChangelogNode, Descending, Kind, Step};
use crate::batch::Field;
use crate::expr::Expr;

/// A search for a pattern in the rows of each partition. Output: the partition's columns, then the values that the
/// result reads from the match, then the event time of the current row: the last one of the match or, with ALL ROWS PER
/// MATCH, the one that is emitted.
#[derive(Debug, Clone, PartialEq)]
pub struct Pattern {
    pub(crate) partition: Vec<usize>,
    /// The time column: the event time or, in bounded input, the first sort key if WITHIN needs it.
    pub(crate) time: Option<usize>,
    /// The sort keys of rows with equal times.
    pub(crate) order: Vec<(usize, Descending)>,
    /// The input columns that [`Term`]s read. They are stored for each row.
    pub(crate) arguments: Vec<usize>,
    pub(crate) variables: Vec<Variable>,
    pub(crate) measures: Vec<Term>,
    pub(crate) rules: Rules,
    /// The PATTERN, PER MATCH and SKIP clauses, for EXPLAIN.
    pub(crate) text: String,
}

/// A pattern variable. A row matches the variable if it satisfies both conditions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    /// The value of CLASSIFIER.
    pub(crate) classifier: String,
    /// The condition that reads only the row and its neighbours in the partition.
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
    /// True for FINAL, which also reads the rows of the match after the current one.
    pub(crate) is_final: bool,
    /// `None` for a count of rows, and for [`Access::IsMatched`].
    pub(crate) argument: Option<Operand>,
    /// The FILTER of an aggregate.
    pub(crate) filter: Option<Operand>,
    pub(crate) field: Field,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Access {
    /// One row of the variables. PREV and NEXT then move by `shift` rows of the partition, also out of the match.
    Row {
        index: Index,
        shift: Option<isize>,
    },
    /// The current row. In an empty match, it is the row at which the match was found.
    Current,
    /// False for an unmatched row.
    IsMatched,
    Aggregate(Aggregate),
}

/// An offset from the first or the last row of some variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Index {
    First(usize),
    Last(usize),
}

/// A value that each row of a match has.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Operand {
    /// An index into [`Pattern::arguments`].
    Stored(usize),
    Classifier,
    MatchNumber,
    /// An expression with one input column for each operand.
    Computed(Box<Expr>, Vec<Operand>),
}

impl Operand {
    /// Returns true if this is `part`, or is computed from it.
    pub(crate) fn contains(&self, part: &Operand) -> bool {
        self == part || matches!(self, Operand::Computed(_, operands) if operands.contains(part))
    }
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

/// The rows that the search emits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowsPerMatch {
    One,
    AllShowEmpty,
    AllOmitEmpty,
    AllWithUnmatched,
}

/// The progress that makes the order of rows final, so that they can be searched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Watermark,
    ProcessingTime,
    EndOfInput,
}

/// The matcher's configuration for one pattern.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Rules {
    pub(crate) automaton: Automaton,
    pub(crate) skip: Skip,
    pub(crate) rows_per_match: RowsPerMatch,
    pub(crate) progress: Progress,
    /// The maximum time from the first row of a match to its last.
    pub(crate) within_ms: Option<i64>,
    /// The variables with a *row condition*, which reads only the row and its neighbours in the partition.
    pub(crate) row_conditions: Variables,
    /// The variables with a *match condition*, which depends on the partial match.
    pub(crate) match_conditions: Variables,
    /// The number of rows before the start of a match that can be read.
    pub(crate) lookback: usize,
    /// The number of rows after the current one that can be read.
    pub(crate) lookahead: usize,
    /// True if MATCH_NUMBER is read, so that each partition counts its matches.
    pub(crate) numbers_matches: bool,
    /// True if the output watermark stays before the earliest row that may still be the current row of a result.
    pub(crate) holds_watermark: bool,
}

impl Rules {
    /// Creates rules without conditions. Fails if the skip leads back to the start of the match.
    pub(crate) fn new(automaton: Automaton, skip: Skip, within_ms: Option<i64>) -> Result<Rules, String> {
        let is_endless = match skip {
            Skip::PastLastRow | Skip::ToNextRow => false,
            Skip::ToFirst(variables) => automaton.shape.first & variables != 0,
            Skip::ToLast(variables) => automaton.shape.later & variables == 0,
        };
        if is_endless {
            let message = "cannot skip to the first row of a match, which would find the same match forever; skip \
                           to the next row or to a later variable";
            return Err(message.to_owned());
        }
        Ok(Rules {
            // The first row of a partition is the only one without a predecessor.
            lookback: usize::from(automaton.has_start_anchor()),
            automaton,
            skip,
            rows_per_match: RowsPerMatch::One,
            progress: Progress::Watermark,
            within_ms,
            row_conditions: 0,
            match_conditions: 0,
            lookahead: 0,
            numbers_matches: false,
            holds_watermark: false,
        })
    }

    /// Returns true if a match can wait for rows after its last one, however late they come.
    fn awaits_later_rows(&self) -> bool {
        self.lookahead > 0 || self.automaton.has_end_anchor()
    }

    /// The maximum lag of the rows of a match behind the watermark at which it is emitted, if there is one.
    pub(crate) fn lag_ms(&self) -> Option<i64> {
        let is_bounded = self.progress == Progress::Watermark && !self.awaits_later_rows();
        self.within_ms.filter(|_| is_bounded)
    }

    pub(crate) fn watermark_delay_ms(&self) -> i64 {
        match self.holds_watermark {
            true => 0,
            false => self.lag_ms().unwrap_or(i64::MAX),
        }
    }

    /// Records that the row `offset` rows before a row of `variables` is read.
    pub(crate) fn extend_lookback(&mut self, variables: Variables, offset: usize) {
        let before_start = offset.saturating_sub(self.automaton.rows_before(variables));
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
        self.has_endless_matches() || self.keeps_idle_keys()
    }

    /// Returns true if a partial match can keep any number of rows of an unbounded input.
    pub(super) fn has_endless_matches(&self) -> bool {
        let rules = &self.rules;
        rules.progress != Progress::EndOfInput && rules.within_ms.is_none() && rules.automaton.shape.has_loop
    }

    /// Returns true if a key can keep state after its last row, so that a state TTL applies.
    pub(crate) fn keeps_idle_keys(&self) -> bool {
        let rules = &self.rules;
        let has_partial_matches = rules.within_ms.is_none() && rules.automaton.shape.later != 0;
        let has_history = rules.lookback > 0 || rules.numbers_matches;
        !self.partition.is_empty()
            && rules.progress != Progress::EndOfInput
            && (has_partial_matches || has_history || rules.awaits_later_rows())
    }

    /// Returns the remedy if no row is emitted before a partition ends.
    pub(super) fn remedy_for_end(&self) -> Option<&'static str> {
        let (rules, automaton) = (&self.rules, &self.rules.automaton);
        let defined = rules.row_conditions | rules.match_conditions;
        if rules.rows_per_match == RowsPerMatch::AllWithUnmatched {
            None
        } else if automaton.shape.requires_end {
            Some("remove the anchor $, or end the partitions of idle keys with PARTITION BY and state_ttl")
        } else if rules.within_ms.is_none() && automaton.always_prefers_more_rows(defined) {
            Some("a greedy loop without a condition takes every row; make it reluctant as in X*?, or add WITHIN")
        } else {
            None
        }
    }
}

impl NodeDescription<'_> {
    pub(super) fn pattern(&self, f: &mut fmt::Formatter<'_>, pattern: &Pattern) -> fmt::Result {
        write!(f, "match {}", pattern.text)?;
        if let Some(within_ms) = pattern.rules.within_ms {
            write!(f, " within {}", duration(within_ms))?;
        }
        self.clause(f, "per", &pattern.partition)?;
        let time = pattern.time.filter(|_| pattern.rules.progress == Progress::Watermark);
        let ties = pattern.order.iter().map(|(column, _)| *column);
        let order: Vec<usize> = time.into_iter().chain(ties).collect();
        match pattern.rules.progress {
            Progress::Watermark => {}
            Progress::ProcessingTime => f.write_str(" in processing time")?,
            Progress::EndOfInput => f.write_str(" at the end of the input")?,
        }
        self.clause(f, "by", &order)?;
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
