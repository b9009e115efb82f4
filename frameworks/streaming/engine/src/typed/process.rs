//! Keyed process functions: user code with state and timers per key.

use std::rc::Rc;
use std::time::Duration;

use super::dead_letters::DeadLetters;
use super::record::Rows;
use super::side_output::SideOutputs;
use super::{Record, Side, State, Timestamp};
use crate::batch::{END, EventTime};
use crate::operators::Output;

/// A keyed process function, for logic that no built-in step covers.
///
/// All records of a key go to one worker, in source order, together with the key's state. State and timers are part of
/// the job's snapshots, so they survive restarts and rescaling.
///
/// ```
/// use std::time::Duration;
/// use proffer_stream_engine::typed::{Collected, Context, Destination, Job, Origin, Process, Record, Timer, Timestamp};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Record, Clone)]
/// struct Login {
///     user: String,
///     #[record(event_time)]
///     at: Timestamp,
/// }
///
/// /// Reports users who have been absent for an hour.
/// struct Absent;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Seen {
///     last: Timestamp,
/// }
///
/// impl Process<String, Login> for Absent {
///     type State = Seen;
///     type Output = (String, Timestamp);
///
///     fn record(&mut self, login: &Login, seen: &mut Seen, context: &mut Context<'_, String, Self::Output>) {
///         context.cancel(Timer::Event(seen.last + Duration::from_secs(3_600)));
///         seen.last = login.at;
///         context.set(Timer::Event(seen.last + Duration::from_secs(3_600)));
///     }
///
///     fn timer(&mut self, _: Timer, seen: &mut Seen, context: &mut Context<'_, String, Self::Output>) {
///         context.emit(&(context.key().clone(), seen.last));
///         context.forget();
///     }
/// }
///
/// let absent = Collected::new();
/// let into = absent.clone();
/// let job = Job::new("absent", move |flow| {
///     let login = |user: &str, second| Login { user: user.to_owned(), at: Timestamp::from_secs(second) };
///     flow.source("logins", Origin::rows([login("ada", 0), login("bob", 60), login("ada", 3_000)]))
///         .key_by(|login| login.user.clone())
///         .process(Absent)
///         .sink("absent", Destination::collect(&into));
/// });
/// job.run(1)?;
/// let last = |user: &str, second| (user.to_owned(), Timestamp::from_secs(second));
/// assert_eq!(absent.sorted(), [last("ada", 3_000), last("bob", 60)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Process<K, T>: 'static {
    /// The state of each key. It starts as the default at the key's first record.
    type State: State;
    /// The output record.
    type Output: Record;

    /// Processes a record.
    fn record(&mut self, record: &T, state: &mut Self::State, context: &mut Context<'_, K, Self::Output>);

    /// The maximum time by which output records lag behind the watermark. Downstream windows wait this long for them.
    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Handles a timer that has fired.
    fn timer(&mut self, timer: Timer, state: &mut Self::State, context: &mut Context<'_, K, Self::Output>) {
        let _ = (timer, state, context);
    }
}

/// A timer of a key. A key can have any number of timers, but setting the same timer twice has no further effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Fires when the watermark reaches this event time. All such timers fire at the end of the input.
    Event(Timestamp),
    /// Fires at this processing time. The job does not wait for such timers at the end of the input.
    Clock(Timestamp),
}

/// The context of a call of a [`Process`]: outputs, timers and clocks.
#[derive(Debug)]
pub struct Context<'call, K, O: Record> {
    pub(super) key: &'call K,
    pub(super) watermark: EventTime,
    pub(super) now_ms: i64,
    pub(super) effects: &'call mut Effects<O>,
    pub(super) output: &'call mut Output,
}

/// The buffered effects of a call.
pub(super) struct Effects<O: Record> {
    pub(super) rows: Rows<O>,
    pub(super) side_outputs: Rc<SideOutputs>,
    pub(super) dead_letters: DeadLetters,
    /// Timers to set (true) or cancel (false).
    pub(super) timers: Vec<(Timer, bool)>,
    pub(super) rejected: Option<String>,
    pub(super) forget: bool,
    /// True if the record was too late for its window.
    pub(super) is_late: bool,
}

impl<O: Record> std::fmt::Debug for Effects<O> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Effects")
            .field("timers", &self.timers)
            .finish_non_exhaustive()
    }
}

impl<K, O: Record> Context<'_, K, O> {
    /// The current key.
    pub fn key(&self) -> &K {
        self.key
    }

    /// Emits a record.
    pub fn emit(&mut self, record: &O) {
        self.effects.rows.emit(record, 0, self.output);
    }

    /// Emits a record to a side output, which [`Stream::side`](super::Stream::side) reads. It is dropped if there is no
    /// reader.
    pub fn emit_to<S: Record>(&mut self, side: Side<S>, record: &S) {
        self.effects.side_outputs.emit(side, record, self.output);
    }

    /// Sends the record, or in a timer the key, to the job's [dead letters](super::Flow::dead_letters). The last reason
    /// wins.
    pub fn reject(&mut self, reason: impl Into<String>) {
        self.effects.rejected = Some(reason.into());
    }

    /// Sets a timer for this key.
    pub fn set(&mut self, timer: Timer) {
        self.effects.timers.push((timer, true));
    }

    /// Cancels a timer of this key, if it is set.
    pub fn cancel(&mut self, timer: Timer) {
        self.effects.timers.push((timer, false));
    }

    /// Deletes the state of this key after this call. Its timers stay set.
    pub fn forget(&mut self) {
        self.effects.forget = true;
    }

    /// The current watermark: all records up to this time have been seen, except late ones. `None` before the first
    /// watermark.
    pub fn watermark(&self) -> Option<Timestamp> {
        (self.watermark > EventTime::MIN).then(|| Timestamp::from_millis(self.watermark))
    }

    /// Returns true once the input has ended. Timers that keep setting new timers must stop then.
    pub fn is_end(&self) -> bool {
        self.watermark == END
    }

    /// The current processing time.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.now_ms)
    }
}
