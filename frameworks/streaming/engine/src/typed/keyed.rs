//! Keyed streams and their stateful operations.

use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;

use super::aggregate::{Aggregates, Count, Of};
use super::event_time_check::TimeRequirement;
use super::process::{Context, Process};
use super::processor::Processor;
use super::record::schema;
use super::side_output::SideOutputs;
use super::state::OptionalRecord;
use super::window::{Window, Windowed};
use super::{Record, State, Stream, Timed};
use crate::operators::aggregate::WindowAggregate;
use crate::plan;

/// A record that can be a key. `f64` cannot, because rounding makes equality of floats unreliable.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a key",
    note = "a key must be a record that is Eq and Clone: i32, i64, bool, String, Timestamp, tuples of these, or \
     structs that derive Record, Eq and Clone"
)]
pub trait Key: Record + Eq + Clone {}

impl<K: Record + Eq + Clone> Key for K {}

/// A stream that is partitioned by a key, created by [`Stream::key_by`].
#[must_use = "a stream has no effect unless it is consumed"]
pub struct Keyed<K, T, F> {
    pub(super) stream: Stream<T>,
    pub(super) key: F,
    marker: PhantomData<fn() -> K>,
}

impl<K, T, F> fmt::Debug for Keyed<K, T, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyed").field(&self.stream).finish()
    }
}

impl<K: Record, T: Record, F: FnMut(&T) -> K + 'static> Keyed<K, T, F> {
    pub(super) fn new(stream: Stream<T>, key: F) -> Keyed<K, T, F> {
        Keyed {
            stream,
            key,
            marker: PhantomData,
        }
    }

    /// Groups the records of each key into windows.
    pub fn window(self, window: Window) -> Windowed<K, T, F>
    where
        T: Timed,
    {
        Windowed::new(self, window)
    }

    /// Counts the records of each key, and emits the counts at the end of the input: see [`Keyed::aggregate`].
    pub fn count(self) -> Stream<(K, i64)> {
        self.add_aggregate("count", Count)
    }

    /// Computes built-in aggregates over all records of each key, and emits them at the end of the input. For unbounded
    /// input, use [windows](Keyed::window).
    ///
    /// ```
    /// use proffer_stream_engine::typed::{Collected, Destination, Job, Origin};
    ///
    /// let prices = Collected::new();
    /// let into = prices.clone();
    /// let job = Job::new("prices", move |flow| {
    ///     flow.source("sales", Origin::rows([(1, 20), (2, 7), (1, 30)]))
    ///         .key_by(|(item, _)| *item)
    ///         .aggregate(|of| (of.count(), of.max(|(_, price)| *price)))
    ///         .sink("prices", Destination::collect(&into));
    /// });
    /// job.run(1)?;
    /// assert_eq!(prices.sorted(), [(1, (2, 30)), (2, (1, 7))]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn aggregate<A: Aggregates<T>>(self, aggregates: impl FnOnce(&Of<T>) -> A) -> Stream<(K, A::Results)> {
        self.add_aggregate("aggregate", aggregates(&Of::new()))
    }

    fn add_aggregate<A: Aggregates<T>>(self, kind: &'static str, mut aggregates: A) -> Stream<(K, A::Results)> {
        let Keyed { stream, mut key, .. } = self;
        let mut calls = Vec::new();
        aggregates.plan(K::WIDTH, &mut calls);
        let (input, output) = (schema::<(K, A::Arguments)>(), schema::<(K, A::Results)>());
        let keyed = stream.prepare(input.clone(), move |row| (key(row), aggregates.arguments(row)));
        let keys: Vec<usize> = (0..K::WIDTH).collect();
        keyed.stateful::<K, _>(kind, Rc::new(SideOutputs::None), TimeRequirement::None, move |_| {
            Box::new(WindowAggregate::new(
                &input,
                output,
                plan::Window::Global,
                &keys,
                &calls,
                0,
            ))
        })
    }

    /// Prefixes each record with its key.
    pub(super) fn with_key(self) -> Stream<(K,)> {
        let Keyed { stream, mut key, .. } = self;
        stream.prepare(schema::<(K, T)>(), move |row| (key(row),))
    }

    /// Runs a [`Process`] for each key, with state, timers and side outputs.
    pub fn process<P: Process<K, T>>(self, process: P) -> Stream<P::Output>
    where
        K: Key,
    {
        self.add_process("process", TimeRequirement::None, process)
    }

    pub(super) fn add_process<P: Process<K, T>>(
        self,
        kind: &'static str,
        time_requirement: TimeRequirement,
        process: P,
    ) -> Stream<P::Output>
    where
        K: Key,
    {
        let keyed = self.with_key();
        let side_outputs = Rc::new(SideOutputs::named());
        keyed.stateful::<K, _>(kind, Rc::clone(&side_outputs), time_requirement, move |step| {
            Box::new(Processor::<K, T, P>::new(process, step, side_outputs))
        })
    }

    /// Maps each record to any number of records, with mutable state per key.
    pub fn scan<S: State, U: Record, I: IntoIterator<Item = U> + 'static>(
        self,
        make: impl FnMut(&mut S, &T) -> I + 'static,
    ) -> Stream<U>
    where
        K: Key,
    {
        let scan = Scan {
            make,
            marker: PhantomData::<fn() -> (S, U, I)>,
        };
        self.add_process("scan", TimeRequirement::None, scan)
    }

    /// Combines the records of each key, and emits the running result after each record.
    pub fn reduce(self, combine: impl FnMut(&T, &T) -> T + 'static) -> Stream<T>
    where
        K: Key,
        T: Clone,
    {
        self.add_process("reduce", TimeRequirement::None, Reduce { combine })
    }
}

struct Scan<F, O> {
    make: F,
    marker: PhantomData<O>,
}

impl<K, T, S, U, I, F> Process<K, T> for Scan<F, fn() -> (S, U, I)>
where
    T: 'static,
    S: State,
    U: Record,
    I: IntoIterator<Item = U> + 'static,
    F: FnMut(&mut S, &T) -> I + 'static,
{
    type State = S;
    type Output = U;

    fn record(&mut self, record: &T, state: &mut S, context: &mut Context<'_, K, U>) {
        for output in (self.make)(state, record) {
            context.emit(&output);
        }
    }
}

struct Reduce<F> {
    combine: F,
}

impl<K, T: Record + Clone, F: FnMut(&T, &T) -> T + 'static> Process<K, T> for Reduce<F> {
    type State = OptionalRecord<T>;
    type Output = T;

    fn record(&mut self, record: &T, state: &mut OptionalRecord<T>, context: &mut Context<'_, K, T>) {
        let combined = match &state.0 {
            Some(previous) => (self.combine)(previous, record),
            None => record.clone(),
        };
        context.emit(&combined);
        state.0 = Some(combined);
    }
}
