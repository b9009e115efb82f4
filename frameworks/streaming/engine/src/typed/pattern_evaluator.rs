//! The evaluator for event patterns of the typed Rust API. As in MATCH_RECOGNIZE, a pattern consists of named
//! *variables*, each with a condition. The conditions are closures, which the evaluator calls with decoded records.

use std::any::type_name;
use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use arrow_array::ArrayRef;
use arrow_buffer::BooleanBuffer;

use super::Record;
use super::record::{Rows, type_fingerprint};
use crate::batch::RecordBatch;
use crate::operators::pattern::{ConditionKind, Evaluator, MatchView};
use crate::operators::{OperatorError, Output};
use crate::plan::Variables;
use crate::state::codec::Reader;

/// The records of a partial or complete match of a [`Pattern`](super::Pattern).
///
/// A method that takes the name of a variable panics if the pattern has no such variable.
pub struct Match<'a, T> {
    view: MatchView<'a>,
    variables: &'a [Variable<T>],
}

impl<T: Record> Match<'_, T> {
    /// The first record of a variable, if it has any.
    pub fn first(&self, variable: &str) -> Option<T> {
        Some(decode(&self.view, self.view.first(self.named(variable), 0)?))
    }

    /// The last record of a variable, if it has any.
    pub fn last(&self, variable: &str) -> Option<T> {
        Some(decode(&self.view, self.view.last(self.named(variable), 0)?))
    }

    /// The number of records of a variable.
    pub fn count(&self, variable: &str) -> usize {
        self.view.count(self.named(variable))
    }

    /// The records of a variable, in order.
    pub fn records(&self, variable: &str) -> impl DoubleEndedIterator<Item = T> {
        self.records_of(self.named(variable))
    }

    /// All records, in order.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = T> {
        self.records_of(Variables::MAX)
    }

    fn records_of(&self, variables: Variables) -> impl DoubleEndedIterator<Item = T> {
        let ranges: Vec<_> = self.view.ranges(variables).collect();
        ranges
            .into_iter()
            .rev()
            .flatten()
            .map(|position| decode(&self.view, position))
    }

    fn named(&self, name: &str) -> Variables {
        variables_named(self.variables, name).unwrap_or_else(|message| panic!("{message}"))
    }
}

impl<T> fmt::Debug for Match<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Match({} records)", self.view.count(Variables::MAX))
    }
}

pub(super) struct Variable<T> {
    pub(super) name: &'static str,
    pub(super) condition: Condition<T>,
}

type PreviousCondition<T> = dyn Fn(&T, Option<&T>) -> bool;
type MatchCondition<T> = dyn Fn(&T, &Match<'_, T>) -> bool;

pub(super) enum Condition<T> {
    Any,
    Record(Box<dyn Fn(&T) -> bool>),
    Previous(Box<PreviousCondition<T>>),
    Match(Box<MatchCondition<T>>),
}

pub(super) fn variables_named<T>(variables: &[Variable<T>], name: &str) -> Result<Variables, String> {
    let named = variables
        .iter()
        .enumerate()
        .filter(|(_, variable)| variable.name == name);
    match named.fold(0, |set, (index, _)| set | 1 << index) {
        0 => Err(format!("the pattern has no variable `{name}`")),
        set => Ok(set),
    }
}

fn decode<T: Record>(view: &MatchView<'_>, position: usize) -> T {
    T::get(&mut Reader(view.record(position))).expect("a stored pattern record has the fingerprinted type")
}

/// Evaluates a pattern over rows that have the columns of a key, an event time and a `T`.
pub(super) struct Closures<K, T, U: Record, S> {
    variables: Vec<Variable<T>>,
    select: S,
    rows: Rows<U>,
    marker: PhantomData<fn() -> K>,
}

impl<K: Record, T: Record, U: Record, S: FnMut(&K, &Match<'_, T>) -> U> Closures<K, T, U, S> {
    pub(super) fn new(variables: Vec<Variable<T>>, select: S) -> Closures<K, T, U, S> {
        Closures {
            variables,
            select,
            rows: Rows::new(),
            marker: PhantomData,
        }
    }
}

impl<K: Record, T: Record, U: Record, S: FnMut(&K, &Match<'_, T>) -> U> Evaluator for Closures<K, T, U, S> {
    fn fingerprint(&self) -> u32 {
        type_fingerprint::<K>().rotate_left(1) ^ type_fingerprint::<T>()
    }

    fn encoder(&self, batch: &RecordBatch) -> impl FnMut(usize, &mut Vec<u8>) {
        let reader = T::reader(&batch.columns()[K::WIDTH + 1..]);
        move |row, bytes| T::read(&reader, row).put(bytes)
    }

    fn compare_ties(&self, _: &[u8], _: &[u8]) -> Ordering {
        Ordering::Equal
    }

    fn test(
        &mut self,
        variable: usize,
        _: ConditionKind,
        views: &[MatchView<'_>],
    ) -> Result<BooleanBuffer, OperatorError> {
        let variables = &self.variables[..];
        let holds = |view: &MatchView<'_>| {
            let record = decode(view, view.end());
            match &variables[variable].condition {
                Condition::Any => true,
                Condition::Record(condition) => condition(&record),
                Condition::Previous(condition) => {
                    let previous = view.end().checked_sub(1).map(|position| decode(view, position));
                    condition(&record, previous.as_ref())
                }
                Condition::Match(condition) => {
                    let view = view.without_candidate();
                    condition(&record, &Match { view, variables })
                }
            }
        };
        Ok(views.iter().map(holds).collect())
    }

    fn emit(
        &mut self,
        keys: Vec<ArrayRef>,
        matches: &[MatchView<'_>],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let (keys, variables) = (K::reader(&keys), &self.variables[..]);
        for (row, &view) in matches.iter().enumerate() {
            let record = (self.select)(&K::read(&keys, row), &Match { view, variables });
            self.rows.emit(&record, 0, output);
        }
        self.rows.flush(0, output);
        Ok(())
    }
}

impl<K, T, U: Record, S> fmt::Debug for Closures<K, T, U, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Closures({} -> {})", type_name::<T>(), type_name::<U>())
    }
}
