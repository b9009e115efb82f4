//! Records that are grouped by key and time.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use super::aggregate::{Aggregates, Count, Of};
use super::each::Prepare;
use super::fold::{Fold, Reduced};
use super::keyed::{Keyed, key_columns, stateful};
use super::nodes::OperatorFactory;
use super::process::Process;
use super::record::schema;
use super::side::Sides;
use super::state::Kept;
use super::times::Wants;
use super::timestamp::millis;
use super::{JobError, Key, Record, Side, State, Stream, Timed, Timestamp};
use crate::batch::SchemaRef;
use crate::operators::aggregate::WindowAggregate;
use crate::operators::session::SessionAggregate;
use crate::plan;

/// How records are grouped by time. Windows hold their start and not their end, and begin at multiples since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window(pub(super) Kind);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Hop { size_ms: i64, slide_ms: i64 },
    Session { gap_ms: i64 },
}

impl Window {
    /// One window after the other.
    pub fn tumbling(size: Duration) -> Window {
        Window::hopping(size, size)
    }

    /// Windows of a size, of which one begins every `slide`: a record lies in several.
    pub fn hopping(size: Duration, slide: Duration) -> Window {
        Window(Kind::Hop {
            size_ms: millis(size),
            slide_ms: millis(slide),
        })
    }

    /// Records of a key that are at most `gap` apart. A window ends one gap after its last record.
    pub fn session(gap: Duration) -> Window {
        Window(Kind::Session { gap_ms: millis(gap) })
    }

    fn check(self) -> Result<(), &'static str> {
        let fine = match self.0 {
            Kind::Hop { size_ms, slide_ms } => size_ms > 0 && slide_ms > 0,
            Kind::Session { gap_ms } => gap_ms > 0,
        };
        if fine {
            Ok(())
        } else {
            Err("a window is at least a millisecond long")
        }
    }
}

const NO_LATENESS: &str = "sessions, and windows that closures compute, take no late records: leave lateness out";

/// What came of the records of a key in a window.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Record)]
pub struct InWindow<K, V> {
    /// The key.
    pub key: K,
    /// When the window begins.
    #[record(name = "window_start")]
    pub start: Timestamp,
    /// When it has ended: this moment is not in it.
    #[record(name = "window_end")]
    pub end: Timestamp,
    /// What came of it.
    pub value: V,
}

/// It happened at the last moment of its window, so that it lies in the same larger windows as its records.
impl<K: Record, V: Record> Timed for InWindow<K, V> {
    fn time(&self) -> Timestamp {
        Timestamp::from_millis(self.end.millis() - 1)
    }
}

/// A stream whose records are grouped by key and time: made by [`Keyed::window`].
///
/// Results come out when the watermark says that a window is over, one for each key that has records in it.
#[must_use = "a stream that nobody reads has no effect"]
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
        if let Err(what) = window.check() {
            keyed.stream.nodes.borrow_mut().wrong(JobError::Window(what));
        }
        Windowed {
            keyed,
            window,
            lateness: Duration::ZERO,
            late: None,
        }
    }

    /// For how long after its end a window still takes late records; each of them gives its result out again. Windows of
    /// sessions, [`Windowed::fold`] and [`Windowed::reduce`] have none.
    pub fn lateness(self, lateness: Duration) -> Windowed<K, T, F> {
        Windowed { lateness, ..self }
    }

    /// Gives records out that came too late for their window, at a further output of the results; else they are dropped.
    pub fn late(self, side: Side<T>) -> Windowed<K, T, F> {
        Windowed {
            late: Some(side),
            ..self
        }
    }

    /// How many records there are.
    pub fn count(self) -> Stream<InWindow<K, i64>> {
        self.computed("count", Count)
    }

    /// Computes one thing or several, by the engine's own means, which cost least.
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
        self.computed("aggregate", aggregates(&Of::new()))
    }

    fn computed<A: Aggregates<T>>(self, kind: &'static str, mut aggregates: A) -> Stream<InWindow<K, A::Results>> {
        let Windowed {
            keyed: Keyed { stream, mut key, .. },
            window,
            lateness,
            late,
        } = self;
        if lateness > Duration::ZERO && matches!(window.0, Kind::Session { .. }) {
            stream.nodes.borrow_mut().wrong(JobError::Window(NO_LATENESS));
        }
        let lateness_ms = millis(lateness);
        let mut planned = Vec::new();
        aggregates.plan(K::WIDTH + 1, &mut planned);
        let input = match late {
            Some(_) => schema::<(K, Timestamp, A::Arguments, T)>(),
            None => schema::<(K, Timestamp, A::Arguments)>(),
        };
        let (prepared, output) = (input.clone(), schema::<InWindow<K, A::Results>>());
        let keyed = stream.stateless::<(K, Timestamp, A::Arguments)>("key", false, move |_| {
            let prepare = move |row: &T| (key(row), row.time(), aggregates.arguments(row));
            Box::new(Prepare::new(prepare, prepared))
        });
        keyed.nodes.borrow_mut().widen(keyed.place.node, input.clone());
        let sides = Rc::new(Sides::late(late, input.clone()));
        let result = output.clone();
        let make: OperatorFactory = Box::new(move |_| operator::<K>(window, &input, result, planned, lateness_ms));
        let inputs = vec![(keyed.place, key_columns::<K>())];
        stateful(&keyed.nodes, kind, inputs, output, sides, Wants::Time, make)
    }

    /// Combines the records, two at a time.
    pub fn reduce(self, combine: impl FnMut(&T, &T) -> T + Clone + 'static) -> Stream<InWindow<K, T>>
    where
        K: Key,
        T: Clone,
    {
        let (mut add, mut merge) = (combine.clone(), combine);
        let put = move |kept: &mut Kept<T>, record: &T| {
            kept.0 = Some(match &kept.0 {
                Some(before) => add(before, record),
                None => record.clone(),
            });
        };
        let merge = move |kept: &mut Kept<T>, other: &Kept<T>| {
            kept.0 = match (&kept.0, &other.0) {
                (Some(one), Some(other)) => Some(merge(one, other)),
                (one, other) => one.as_ref().or(other.as_ref()).cloned(),
            };
        };
        let give = |kept: &Kept<T>| kept.0.clone();
        let fold = Fold::new(self.window, self.late, put, merge, give);
        self.folded("reduce", Reduced(fold))
    }

    fn folded<P: Process<K, T>>(self, kind: &'static str, fold: P) -> Stream<P::Output>
    where
        K: Key,
    {
        if self.lateness > Duration::ZERO {
            self.keyed
                .stream
                .nodes
                .borrow_mut()
                .wrong(JobError::Window(NO_LATENESS));
        }
        self.keyed.processed(kind, Wants::Time, fold)
    }

    /// Computes something of your own: `add` takes a record into an accumulator, which begins as the default; `merge` adds what
    /// another accumulator has, where sessions become one; `give` makes the result.
    ///
    /// Where [`Windowed::aggregate`] serves, it costs a fraction.
    pub fn fold<A: State, V: Record>(
        self,
        add: impl FnMut(&mut A, &T) + 'static,
        merge: impl FnMut(&mut A, &A) + 'static,
        mut give: impl FnMut(&A) -> V + 'static,
    ) -> Stream<InWindow<K, V>>
    where
        K: Key,
    {
        let fold = Fold::new(self.window, self.late, add, merge, move |folded: &A| Some(give(folded)));
        self.folded("fold", Reduced(fold))
    }
}

/// The engine's operator for rows whose first columns are the key, the time and the arguments.
fn operator<K: Record>(
    window: Window,
    input: &SchemaRef,
    output: SchemaRef,
    aggregates: Vec<plan::Aggregate>,
    lateness_ms: i64,
) -> Box<dyn crate::operator::Operator> {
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
