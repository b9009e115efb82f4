//! Windows with a user-defined fold. The open windows of a key are its state, and a timer closes each of them.

use std::marker::PhantomData;
use std::time::Duration;

use super::process::{Context, Process, Timer};
use super::window::{InWindow, Kind, Window};
use super::{Key, Record, Side, State, Timed, Timestamp};
use crate::operators::aggregate::slices::Slices;
use crate::state::codec::{Reader, put_bytes};

struct OpenWindow<A> {
    start: i64,
    end: i64,
    accumulator: A,
}

/// The open windows of a key, ordered by their start.
pub(super) struct Windows<A>(Vec<OpenWindow<A>>);

impl<A> Default for Windows<A> {
    fn default() -> Windows<A> {
        Windows(Vec::new())
    }
}

impl<A: State> State for Windows<A> {
    fn put(&self, bytes: &mut Vec<u8>) -> Result<(), String> {
        for window in &self.0 {
            bytes.extend_from_slice(&window.start.to_le_bytes());
            bytes.extend_from_slice(&window.end.to_le_bytes());
            let mut accumulator = Vec::new();
            window.accumulator.put(&mut accumulator)?;
            put_bytes(bytes, &accumulator);
        }
        Ok(())
    }

    fn get(bytes: &[u8]) -> Result<Windows<A>, String> {
        let (mut reader, mut windows) = (Reader(bytes), Vec::new());
        while !reader.is_empty() {
            let truncated = "the stored window is truncated";
            windows.push(OpenWindow {
                start: reader.i64().ok_or(truncated)?,
                end: reader.i64().ok_or(truncated)?,
                accumulator: A::get(reader.bytes().ok_or(truncated)?)?,
            });
        }
        Ok(Windows(windows))
    }
}

/// A [`Process`] that folds the records of each window into an accumulator.
pub(super) struct Fold<T, A, V, Add, Merge, Finish> {
    window: Window,
    late: Option<Side<T>>,
    add: Add,
    merge: Merge,
    finish: Finish,
    marker: PhantomData<fn() -> (A, V)>,
}

impl<T, A, V, Add, Merge, Finish> Fold<T, A, V, Add, Merge, Finish>
where
    T: Timed,
    A: State,
    Add: FnMut(&mut A, &T),
    Merge: FnMut(&mut A, &A),
    Finish: FnMut(&A) -> Option<V>,
{
    pub(super) fn new(window: Window, late: Option<Side<T>>, add: Add, merge: Merge, finish: Finish) -> Self {
        Fold {
            window,
            late,
            add,
            merge,
            finish,
            marker: PhantomData,
        }
    }

    /// Adds a record to a fixed-size window. Returns true if the window is new.
    fn add_to_window(&mut self, windows: &mut Vec<OpenWindow<A>>, (start, end): (i64, i64), record: &T) -> bool {
        let index = windows.partition_point(|window| window.start < start);
        let is_new = windows.get(index).is_none_or(|window| window.start != start);
        if is_new {
            let window = OpenWindow {
                start,
                end,
                accumulator: A::default(),
            };
            windows.insert(index, window);
        }
        (self.add)(&mut windows[index].accumulator, record);
        is_new
    }

    /// Adds a record to a session. Returns the old ends of the sessions that it extended or merged, and the new end.
    fn add_to_session(
        &mut self,
        windows: &mut Vec<OpenWindow<A>>,
        time: i64,
        gap_ms: i64,
        record: &T,
    ) -> (Vec<i64>, i64) {
        let (mut start, mut end) = (time, time.saturating_add(gap_ms));
        // A session ends `gap_ms` after its last record. Merge all sessions that overlap or touch that of the new
        // record.
        let first = windows.partition_point(|window| window.end < start);
        let last = windows[first..].iter().take_while(|window| window.start <= end).count() + first;
        let mut merged = windows.drain(first..last);
        let (mut accumulator, mut ends) = (A::default(), Vec::new());
        if let Some(window) = merged.next() {
            (start, end) = (start.min(window.start), end.max(window.end));
            (accumulator, ends) = (window.accumulator, vec![window.end]);
        }
        for window in merged {
            (start, end) = (start.min(window.start), end.max(window.end));
            (self.merge)(&mut accumulator, &window.accumulator);
            ends.push(window.end);
        }
        (self.add)(&mut accumulator, record);
        let session = OpenWindow {
            start,
            end,
            accumulator,
        };
        windows.insert(first, session);
        (ends, end)
    }
}

/// The timer that closes a fixed-size window with this end.
fn close_timer(end: i64) -> Timer {
    Timer::Event(Timestamp::from_millis(end - 1))
}

/// The timer that closes a session with this end. A record at exactly that time would still extend it.
fn session_close_timer(end: i64) -> Timer {
    Timer::Event(Timestamp::from_millis(end))
}

impl<K, T, A, V, Add, Merge, Finish> Process<K, T> for Fold<T, A, V, Add, Merge, Finish>
where
    K: Key,
    T: Timed,
    A: State,
    V: Record,
    Add: FnMut(&mut A, &T) + 'static,
    Merge: FnMut(&mut A, &A) + 'static,
    Finish: FnMut(&A) -> Option<V> + 'static,
{
    type State = Windows<A>;
    type Output = InWindow<K, V>;

    fn record(&mut self, record: &T, windows: &mut Windows<A>, context: &mut Context<'_, K, Self::Output>) {
        let time = record.time().millis();
        let watermark = context.watermark().map_or(i64::MIN, Timestamp::millis);
        let mut is_accepted = false;
        match self.window.0 {
            Kind::Hop { size_ms, slide_ms } => {
                let slices = if size_ms == slide_ms {
                    Slices::tumble(size_ms, 0)
                } else {
                    Slices::hop(size_ms, slide_ms)
                };
                for start in slices.windows_of(slices.slice_of(time)) {
                    let end = slices.end_of_window(start);
                    if end - 1 > watermark {
                        is_accepted = true;
                        if self.add_to_window(&mut windows.0, (start, end), record) {
                            context.set(close_timer(end));
                        }
                    }
                }
            }
            Kind::Session { gap_ms } => {
                let is_late_alone = time.saturating_add(gap_ms) <= watermark;
                let touches =
                    |window: &OpenWindow<A>| window.start <= time.saturating_add(gap_ms) && time <= window.end;
                if !is_late_alone || windows.0.iter().any(touches) {
                    is_accepted = true;
                    let (ends, end) = self.add_to_session(&mut windows.0, time, gap_ms, record);
                    ends.into_iter()
                        .for_each(|end| context.cancel(session_close_timer(end)));
                    context.set(session_close_timer(end));
                }
            }
        }
        context.effects.is_late = !is_accepted;
        if let (false, Some(late)) = (is_accepted, self.late) {
            context.emit_to(late, record);
        }
        if windows.0.is_empty() {
            context.forget();
        }
    }

    /// A session is emitted after its last millisecond.
    fn delay(&self) -> Duration {
        match self.window.0 {
            Kind::Hop { .. } => Duration::ZERO,
            Kind::Session { .. } => Duration::from_millis(1),
        }
    }

    fn timer(&mut self, timer: Timer, windows: &mut Windows<A>, context: &mut Context<'_, K, Self::Output>) {
        let is_session = matches!(self.window.0, Kind::Session { .. });
        windows.0.retain(|window| {
            // Snapshots of earlier versions have timers for the last millisecond of sessions, too.
            let ends = timer == close_timer(window.end) || (is_session && timer == session_close_timer(window.end));
            if ends && let Some(value) = (self.finish)(&window.accumulator) {
                context.emit(&InWindow {
                    key: context.key().clone(),
                    start: Timestamp::from_millis(window.start),
                    end: Timestamp::from_millis(window.end),
                    value,
                });
            }
            !ends
        });
        if windows.0.is_empty() {
            context.forget();
        }
    }
}
