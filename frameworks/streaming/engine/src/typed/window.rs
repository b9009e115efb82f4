//! Windows of the typed API.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use super::aggregate::{Aggregates, Count, Of};
use super::event_time_check::TimeRequirement;
use super::fold::Fold;
use super::keyed::Keyed;
use super::process::Process;
use super::record::schema;
use super::side_output::SideOutputs;
use super::state::OptionalRecord;
use super::timestamp::millis;
use super::{JobError, Key, Record, Side, State, Stream, Timed, Timestamp};
use crate::batch::SchemaRef;
use crate::operators::aggregate::WindowAggregate;
use crate::operators::session::SessionAggregate;
use crate::plan;

/// A window definition. Windows include their start, exclude their end, and are aligned to the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window(pub(super) Kind);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Hop { size_ms: i64, slide_ms: i64 },
    Session { gap_ms: i64 },
}

impl Window {
    /// Non-overlapping windows of a fixed size.
    pub fn tumbling(size: Duration) -> Window {
        Window::hopping(size, size)
    }

    /// Sliding windows of a fixed size, one starting every `slide`.
    pub fn hopping(size: Duration, slide: Duration) -> Window {
        Window(Kind::Hop {
            size_ms: millis(size),
            slide_ms: millis(slide),
        })
    }

    /// Session windows: records of a key that are at most `gap` apart. A session ends one gap after its last record.
    pub fn session(gap: Duration) -> Window {
        Window(Kind::Session { gap_ms: millis(gap) })
    }

    fn is_valid(self) -> bool {
        match self.0 {
            Kind::Hop { size_ms, slide_ms } => size_ms > 0 && slide_ms > 0,
            Kind::Session { gap_ms } => gap_ms > 0,
        }
    }
}

const NO_LATENESS: &str = "lateness is not supported for session windows, fold or reduce";

/// The result for one key and window.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Record)]
pub struct InWindow<K, V> {
    /// The key.
    pub key: K,
    /// The start of the window.
    #[record(name = "window_start")]
    pub start: Timestamp,
    /// The exclusive end of the window.
    #[record(name = "window_end")]
    pub end: Timestamp,
    /// The result.
    pub value: V,
}

/// The event time of a result is the last millisecond of its window, so that the result falls into the same larger
/// windows as its input records.
impl<K: Record, V: Record> Timed for InWindow<K, V> {
    fn time(&self) -> Timestamp {
        Timestamp::from_millis(self.end.millis() - 1)
    }
}

/// A stream that is grouped by key and window, created by [`Keyed::window`].
///
/// When the watermark closes a window, one result is emitted for each key with records in it.
#[must_use = "a stream has no effect unless it is consumed"]
pub struct Windowed<K, T, F> {
    keyed: Keyed<K, T, F>,
    window: Window,
    lateness: Duration,
    late: Option<Side<T>>,
}

impl<K, T, F> fmt::Debug for Windowed<K, T, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Windowed").field(&self.window).finish()
    }
}

impl<K: Record, T: Timed, F: FnMut(&T) -> K + 'static> Windowed<K, T, F> {
    pub(super) fn new(keyed: Keyed<K, T, F>, window: Window) -> Windowed<K, T, F> {
        if !window.is_valid() {
            let message = "a window's size, slide and gap must be at least one millisecond";
            keyed.stream.nodes.borrow_mut().fail(JobError::Window(message));
        }
        Windowed {
            keyed,
            window,
            lateness: Duration::ZERO,
            late: None,
        }
    }

    /// Sets the allowed lateness: how long after its end a window accepts late records. Each late record makes the
    /// window emit an updated result. Not supported for sessions, [`Windowed::fold`] and [`Windowed::reduce`].
    pub fn lateness(self, lateness: Duration) -> Windowed<K, T, F> {
        Windowed { lateness, ..self }
    }

    /// Sends records that are too late for their window to a side output, instead of dropping them.
    pub fn late(self, side: Side<T>) -> Windowed<K, T, F> {
        Windowed {
            late: Some(side),
            ..self
        }
    }

    /// Counts the records.
    pub fn count(self) -> Stream<InWindow<K, i64>> {
        self.add_aggregate("count", Count)
    }

    /// Computes one or more built-in aggregates, which is the fastest way to aggregate.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use proffer_stream_engine::typed::{InWindow, Record, Stream, Timestamp, Window};
    /// # #[derive(Record)]
    /// # struct Bid { auction: i64, price: i64, #[record(event_time)] at: Timestamp }
    /// fn prices(bids: Stream<Bid>) -> Stream<InWindow<i64, (i64, f64)>> {
    ///     bids.key_by(|bid| bid.auction)
    ///         .window(Window::tumbling(Duration::from_secs(10)))
    ///         .aggregate(|of| (of.max(|bid| bid.price), of.mean(|bid| bid.price)))
    /// }
    /// ```
    pub fn aggregate<A: Aggregates<T>>(self, aggregates: impl FnOnce(&Of<T>) -> A) -> Stream<InWindow<K, A::Results>> {
        self.add_aggregate("aggregate", aggregates(&Of::new()))
    }

    fn add_aggregate<A: Aggregates<T>>(self, kind: &'static str, mut aggregates: A) -> Stream<InWindow<K, A::Results>> {
        let Keyed { stream, mut key, .. } = self.keyed;
        let (window, late, lateness_ms) = (self.window, self.late, millis(self.lateness));
        if self.lateness > Duration::ZERO && matches!(window.0, Kind::Session { .. }) {
            stream.nodes.borrow_mut().fail(JobError::Window(NO_LATENESS));
        }
        let mut calls = Vec::new();
        aggregates.plan(K::WIDTH + 1, &mut calls);
        let input = match late {
            Some(_) => schema::<(K, Timestamp, A::Arguments, T)>(),
            None => schema::<(K, Timestamp, A::Arguments)>(),
        };
        let output = schema::<InWindow<K, A::Results>>();
        let prepare = move |row: &T| (key(row), row.time(), aggregates.arguments(row));
        let keyed = stream.prepare(input.clone(), prepare);
        let side_outputs = Rc::new(SideOutputs::late(late, input.clone()));
        keyed.stateful::<K, _>(kind, side_outputs, TimeRequirement::EventTime, move |_| {
            operator::<K>(window, &input, output, calls, lateness_ms)
        })
    }

    /// Combines the records, two at a time.
    pub fn reduce(self, combine: impl FnMut(&T, &T) -> T + Clone + 'static) -> Stream<InWindow<K, T>>
    where
        K: Key,
        T: Clone,
    {
        let (mut add, mut merge) = (combine.clone(), combine);
        let accumulate = move |state: &mut OptionalRecord<T>, record: &T| {
            state.0 = Some(match &state.0 {
                Some(previous) => add(previous, record),
                None => record.clone(),
            });
        };
        let merge = move |state: &mut OptionalRecord<T>, other: &OptionalRecord<T>| {
            state.0 = match (&state.0, &other.0) {
                (Some(left), Some(other)) => Some(merge(left, other)),
                (left, other) => left.as_ref().or(other.as_ref()).cloned(),
            };
        };
        let finish = |state: &OptionalRecord<T>| state.0.clone();
        let fold = Fold::new(self.window, self.late, accumulate, merge, finish);
        self.add_fold("reduce", fold)
    }

    fn add_fold<P: Process<K, T>>(self, kind: &'static str, fold: P) -> Stream<P::Output>
    where
        K: Key,
    {
        if self.lateness > Duration::ZERO {
            self.keyed.stream.nodes.borrow_mut().fail(JobError::Window(NO_LATENESS));
        }
        self.keyed.add_process(kind, TimeRequirement::EventTime, fold)
    }

    /// Computes a custom aggregate. `add` adds a record to an accumulator, which starts as the default. `merge`
    /// combines accumulators when sessions merge. `finish` computes the result.
    ///
    /// [`Windowed::aggregate`] is several times cheaper where it suffices.
    pub fn fold<A: State, V: Record>(
        self,
        add: impl FnMut(&mut A, &T) + 'static,
        merge: impl FnMut(&mut A, &A) + 'static,
        mut finish: impl FnMut(&A) -> V + 'static,
    ) -> Stream<InWindow<K, V>>
    where
        K: Key,
    {
        let fold = Fold::new(self.window, self.late, add, merge, move |accumulator: &A| {
            Some(finish(accumulator))
        });
        self.add_fold("fold", fold)
    }
}

/// Creates the engine's window operator for rows that start with the key, the time and the arguments.
fn operator<K: Record>(
    window: Window,
    input: &SchemaRef,
    output: SchemaRef,
    aggregates: Vec<plan::Aggregate>,
    lateness_ms: i64,
) -> Box<dyn crate::operators::Operator> {
    let (keys, time) = ((0..K::WIDTH).collect::<Vec<_>>(), K::WIDTH);
    let window = match window.0 {
        Kind::Session { gap_ms } => {
            let session = SessionAggregate::new(input, output, time, gap_ms, &keys, &aggregates);
            return Box::new(session);
        }
        Kind::Hop { size_ms, slide_ms } if size_ms == slide_ms => plan::Window::Tumble {
            time,
            size_ms,
            offset_ms: 0,
        },
        Kind::Hop { size_ms, slide_ms } => plan::Window::Hop {
            time,
            size_ms,
            slide_ms,
        },
    };
    Box::new(WindowAggregate::new(
        input,
        output,
        window,
        &keys,
        &aggregates,
        lateness_ms,
    ))
}
