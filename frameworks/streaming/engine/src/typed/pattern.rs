//! Patterns over the records of a key: the Rust form of MATCH_RECOGNIZE.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;
use std::time::Duration;

use super::event_time_check::TimeRequirement;
use super::pattern_evaluator::{Closures, Condition, Match, Variable, variables_named};
use super::record::schema;
use super::side_output::SideOutputs;
use super::timestamp::millis;
use super::{JobError, Key, Keyed, Record, Side, Stream, Timed, Timestamp};
use crate::operators::pattern::PatternMatcher;
use crate::plan::{self, Automaton, Quantifier, Regex, Rules};

/// A regular expression over consecutive records of a key. Its symbols are named *variables*, each with a condition.
///
/// Several variables can have the same name. A [`Match`] then treats their records as those of one variable.
///
/// ```
/// use std::time::Duration;
/// use proffer_stream_engine::typed::{Collected, Destination, Job, Origin, Pattern, Record, Timestamp};
///
/// #[derive(Record, Clone)]
/// struct Login {
///     user: String,
///     ok: bool,
///     #[record(event_time)]
///     at: Timestamp,
/// }
///
/// let alerts = Collected::new();
/// let into = alerts.clone();
/// let job = Job::new("guessing", move |flow| {
///     let login = |ok, second| Login { user: "ada".to_owned(), ok, at: Timestamp::from_secs(second) };
///     let failures = Pattern::when("failure", |login: &Login| !login.ok).repeat(3..);
///     flow.source("logins", Origin::rows([login(false, 0), login(false, 5), login(false, 9), login(true, 20)]))
///         .key_by(|login| login.user.clone())
///         .matches(failures.then(Pattern::when("success", |login: &Login| login.ok)))
///         .within(Duration::from_secs(60))
///         .select(|user, found| (user.clone(), found.count("failure") as i64))
///         .sink("alerts", Destination::collect(&into));
/// });
/// job.run(1)?;
/// assert_eq!(alerts.sorted(), [("ada".to_owned(), 3)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a pattern has no effect unless it is passed to Keyed::matches"]
pub struct Pattern<T> {
    regex: Regex,
    variables: Vec<Variable<T>>,
}

/// The skip strategy after a match. If the named variable has no record in the match, or the chosen record is the
/// match's first, the search resumes at the match's second record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Skip {
    /// After the last record, so matches do not overlap.
    #[default]
    PastLast,
    /// At the second record.
    ToNext,
    /// At the first record of a variable.
    ToFirst(&'static str),
    /// At the last record of a variable.
    ToLast(&'static str),
}

impl<T> Pattern<T> {
    fn variable(name: &'static str, condition: Condition<T>) -> Pattern<T> {
        Pattern {
            regex: Regex::Variable(0),
            variables: vec![Variable { name, condition }],
        }
    }

    /// Matches any one record.
    pub fn any(name: &'static str) -> Pattern<T> {
        Pattern::variable(name, Condition::Any)
    }

    /// Matches one record for which `condition` returns true.
    pub fn when(name: &'static str, condition: impl Fn(&T) -> bool + 'static) -> Pattern<T> {
        Pattern::variable(name, Condition::Record(Box::new(condition)))
    }

    /// Like [`Pattern::when`]. The condition also gets the key's previous record, whether it is in the match or not.
    pub fn with_previous(name: &'static str, condition: impl Fn(&T, Option<&T>) -> bool + 'static) -> Pattern<T> {
        Pattern::variable(name, Condition::Previous(Box::new(condition)))
    }

    /// Like [`Pattern::when`]. The condition also gets the partial match before the record, and is called once for each
    /// such partial match.
    pub fn with_match(name: &'static str, condition: impl Fn(&T, &Match<'_, T>) -> bool + 'static) -> Pattern<T> {
        Pattern::variable(name, Condition::Match(Box::new(condition)))
    }

    /// Matches this pattern, directly followed by `next`.
    pub fn then(self, next: Pattern<T>) -> Pattern<T> {
        self.combine(next, Regex::Sequence)
    }

    /// Matches this pattern or, with lower preference, `other`.
    pub fn or(self, other: Pattern<T>) -> Pattern<T> {
        self.combine(other, Regex::Alternatives)
    }

    /// Repeats this pattern, preferably as often as possible. For example, `1..` is SQL's `+`, and `..=1` is `?`.
    pub fn repeat(self, counts: impl RangeBounds<u32>) -> Pattern<T> {
        self.quantify(counts, true)
    }

    /// Repeats this pattern, preferably as seldom as possible.
    pub fn repeat_reluctantly(self, counts: impl RangeBounds<u32>) -> Pattern<T> {
        self.quantify(counts, false)
    }

    fn combine(mut self, mut other: Pattern<T>, combine: fn(Vec<Regex>) -> Regex) -> Pattern<T> {
        renumber(&mut other.regex, self.variables.len());
        self.variables.extend(other.variables);
        self.regex = combine(vec![self.regex, other.regex]);
        self
    }

    fn quantify(mut self, counts: impl RangeBounds<u32>, is_greedy: bool) -> Pattern<T> {
        let min = match counts.start_bound() {
            Bound::Included(min) => *min,
            Bound::Excluded(min) => min.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let max = match counts.end_bound() {
            Bound::Included(max) => Some(*max),
            Bound::Excluded(max) => Some(max.saturating_sub(1)),
            Bound::Unbounded => None,
        };
        self.regex = Regex::Repeat(Box::new(self.regex), Quantifier { min, max, is_greedy });
        self
    }

    fn rules(&self, skip: Skip, within: Option<Duration>) -> Result<Rules, String> {
        let automaton = Automaton::new(&self.regex)?;
        if automaton.shape.rows_min == 0 {
            return Err("pattern can match without any row; make at least one variable mandatory".to_owned());
        }
        let named = |name| variables_named(&self.variables, name);
        let skip = match skip {
            Skip::PastLast => plan::Skip::PastLastRow,
            Skip::ToNext => plan::Skip::ToNextRow,
            Skip::ToFirst(name) => plan::Skip::ToFirst(named(name)?),
            Skip::ToLast(name) => plan::Skip::ToLast(named(name)?),
        };
        let mut rules = Rules::new(automaton, skip, within.map(millis))?;
        for (index, variable) in self.variables.iter().enumerate() {
            match variable.condition {
                Condition::Any => {}
                Condition::Record(_) => rules.row_conditions |= 1 << index,
                Condition::Previous(_) => {
                    rules.row_conditions |= 1 << index;
                    rules.extend_lookback(1 << index, 1);
                }
                Condition::Match(_) => rules.match_conditions |= 1 << index,
            }
        }
        Ok(rules)
    }
}

fn renumber(regex: &mut Regex, first: usize) {
    match regex {
        Regex::Variable(variable) => *variable += first,
        Regex::PartitionStart | Regex::PartitionEnd => {}
        Regex::Sequence(parts) | Regex::Alternatives(parts) | Regex::Permutation(parts) => {
            parts.iter_mut().for_each(|part| renumber(part, first));
        }
        Regex::Exclusion(operand) | Regex::Repeat(operand, _) => renumber(operand, first),
    }
}

impl<T> fmt::Debug for Pattern<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pattern").field(&self.regex).finish()
    }
}

/// A search for a pattern in a keyed stream, created by [`Keyed::matches`].
#[must_use = "a stream has no effect unless it is consumed"]
pub struct Matches<K, T, F> {
    keyed: Keyed<K, T, F>,
    pattern: Pattern<T>,
    skip: Skip,
    within: Option<Duration>,
    late: Option<Side<T>>,
}

impl<K, T, F> fmt::Debug for Matches<K, T, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Matches").field(&self.pattern).finish()
    }
}

impl<K: Key, T: Timed, F: FnMut(&T) -> K + 'static> Keyed<K, T, F> {
    /// Searches the records of each key, in order of event time, for a [`Pattern`].
    pub fn matches(self, pattern: Pattern<T>) -> Matches<K, T, F> {
        Matches {
            keyed: self,
            pattern,
            skip: Skip::default(),
            within: None,
            late: None,
        }
    }
}

impl<K: Key, T: Timed, F: FnMut(&T) -> K + 'static> Matches<K, T, F> {
    /// Limits the time from the first record of a match to its last. This bounds the state. Without it, partial matches
    /// never expire, and the output has no watermark until the end of the input.
    pub fn within(self, within: Duration) -> Matches<K, T, F> {
        let within = Some(within);
        Matches { within, ..self }
    }

    /// Sets where the search resumes after a match.
    pub fn skip(self, skip: Skip) -> Matches<K, T, F> {
        Matches { skip, ..self }
    }

    /// Sends late records to a side output, instead of dropping them.
    pub fn late(self, side: Side<T>) -> Matches<K, T, F> {
        let late = Some(side);
        Matches { late, ..self }
    }

    /// Computes a record from each match and its key. Any time in the match can be the event time of that record.
    pub fn select<U: Record>(self, select: impl FnMut(&K, &Match<'_, T>) -> U + 'static) -> Stream<U> {
        let Keyed { stream, mut key, .. } = self.keyed;
        let rules = match self.pattern.rules(self.skip, self.within) {
            Ok(rules) => rules,
            Err(what) => {
                let name = "pattern".to_owned();
                stream.nodes.borrow_mut().fail(JobError::Query { name, what });
                return stream.flat_map(|_| None);
            }
        };
        let input = schema::<(K, Timestamp, T)>();
        let keyed = stream.prepare(input.clone(), move |row| (key(row), row.time()));
        let side_outputs = Rc::new(SideOutputs::late(self.late, input.clone()));
        let closures = Closures::new(self.pattern.variables, select);
        keyed.stateful::<K, _>("pattern", side_outputs, TimeRequirement::EventTime, move |_| {
            let keys: Vec<usize> = (0..K::WIDTH).collect();
            Box::new(PatternMatcher::new(
                &input,
                &keys,
                Some(K::WIDTH),
                rules,
                closures,
                None,
            ))
        })
    }
}
