//! Windows with a user-defined fold. The open windows of a key are its state, and a timer closes each of them.

use std::marker::PhantomData;
use std::time::Duration;

use super::process::{Context, Process, Timer};
use super::window::{InWindow, Kind, Window};
use super::{Key, Record, Side, State, Timed, Timestamp};
use crate::operators::aggregate::slices::Slices;
use crate::state::codec::{Reader, put_bytes};

/// An open window of a key.
struct OpenWindow<A> {
    start: i64,
    end: i64,
    folded: A,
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
        for open in &self.0 {
            bytes.extend_from_slice(&open.start.to_le_bytes());
            bytes.extend_from_slice(&open.end.to_le_bytes());
            let mut folded = Vec::new();
            open.folded.put(&mut folded)?;
            put_bytes(bytes, &folded);
        }
        Ok(())
    }

    fn get(bytes: &[u8]) -> Result<Windows<A>, String> {
        let (mut reader, mut windows) = (Reader(bytes), Vec::new());
        while !reader.is_empty() {
            let cut = "the stored window is truncated";
            windows.push(OpenWindow {
                start: reader.i64().ok_or(cut)?,
                end: reader.i64().ok_or(cut)?,
                folded: A::get(reader.bytes().ok_or(cut)?)?,
            });
        }
        Ok(Windows(windows))
    }
}

/// The closures of a fold.
pub(super) struct Fold<T, A, V, Add, Merge, Give> {
    window: Window,
    late: Option<Side<T>>,
    add: Add,
    merge: Merge,
    give: Give,
    of: PhantomData<fn() -> (A, V)>,
}

impl<T, A, V, Add, Merge, Give> Fold<T, A, V, Add, Merge, Give>
where
    T: Timed,
    A: State,
    Add: FnMut(&mut A, &T),
    Merge: FnMut(&mut A, &A),
    Give: FnMut(&A) -> Option<V>,
{
    pub(super) fn new(window: Window, late: Option<Side<T>>, add: Add, merge: Merge, give: Give) -> Self {
        Fold {
            window,
            late,
            add,
            merge,
            give,
            of: PhantomData,
        }
    }

    /// Adds a record to a fixed-size window. Returns true if the window is new.
    fn take(&mut self, windows: &mut Vec<OpenWindow<A>>, (start, end): (i64, i64), record: &T) -> bool {
        let place = windows.partition_point(|open| open.start < start);
        let new = windows.get(place).is_none_or(|open| open.start != start);
        if new {
            let folded = A::default();
            windows.insert(place, OpenWindow { start, end, folded });
        }
        (self.add)(&mut windows[place].folded, record);
        new
    }

    /// Adds a record to a session. Returns the old ends of the sessions that it extended or merged, and the new end.
    fn join(&mut self, windows: &mut Vec<OpenWindow<A>>, time: i64, gap_ms: i64, record: &T) -> (Vec<i64>, i64) {
        let (mut start, mut end) = (time, time.saturating_add(gap_ms));
        // A session lasts until one gap after its last record, and absorbs sessions that start by then.
        let first = windows.partition_point(|open| open.end < start);
        let behind = windows[first..].iter().take_while(|open| open.start <= end).count() + first;
        let mut joined = windows.drain(first..behind);
        let (mut folded, mut ends) = (A::default(), Vec::new());
        if let Some(open) = joined.next() {
            (start, end) = (start.min(open.start), end.max(open.end));
            (folded, ends) = (open.folded, vec![open.end]);
        }
        for open in joined {
            (start, end) = (start.min(open.start), end.max(open.end));
            (self.merge)(&mut folded, &open.folded);
            ends.push(open.end);
        }
        (self.add)(&mut folded, record);
        windows.insert(first, OpenWindow { start, end, folded });
        (ends, end)
    }
}

/// The timer that closes a fixed-size window with this end.
fn over(end: i64) -> Timer {
    Timer::Event(Timestamp::from_millis(end - 1))
}

/// The timer that closes a session with this end. A record at exactly that time would still extend it.
fn session_over(end: i64) -> Timer {
    Timer::Event(Timestamp::from_millis(end))
}

/// A [`Fold`] as a process.
pub(super) struct Reduced<F>(pub(super) F);

impl<K, T, A, V, Add, Merge, Give> Process<K, T> for Reduced<Fold<T, A, V, Add, Merge, Give>>
where
    K: Key,
    T: Timed,
    A: State,
    V: Record,
    Add: FnMut(&mut A, &T) + 'static,
    Merge: FnMut(&mut A, &A) + 'static,
    Give: FnMut(&A) -> Option<V> + 'static,
{
    type State = Windows<A>;
    type Output = InWindow<K, V>;

    fn record(&mut self, record: &T, windows: &mut Windows<A>, context: &mut Context<'_, K, Self::Output>) {
        let time = record.time().millis();
        let watermark = context.watermark().map_or(i64::MIN, Timestamp::millis);
        let mut taken = false;
        match self.0.window.0 {
            Kind::Hop { size_ms, slide_ms } => {
                let slices = if size_ms == slide_ms {
                    Slices::tumble(size_ms, 0)
                } else {
                    Slices::hop(size_ms, slide_ms)
                };
                for start in slices.windows_of(slices.slice_of(time)) {
                    let end = slices.end_of_window(start);
                    if end - 1 > watermark {
                        taken = true;
                        if self.0.take(&mut windows.0, (start, end), record) {
                            context.set(over(end));
                        }
                    }
                }
            }
            Kind::Session { gap_ms } => {
                let alone = time.saturating_add(gap_ms) <= watermark;
                let near = |open: &OpenWindow<A>| open.start <= time.saturating_add(gap_ms) && time <= open.end;
                if !alone || windows.0.iter().any(near) {
                    taken = true;
                    let (ends, end) = self.0.join(&mut windows.0, time, gap_ms, record);
                    ends.into_iter().for_each(|end| context.cancel(session_over(end)));
                    context.set(session_over(end));
                }
            }
        }
        if let (false, Some(late)) = (taken, self.0.late) {
            context.emit_to(late, record);
        }
        if windows.0.is_empty() {
            context.forget();
        }
    }

    /// A session is emitted after its last millisecond.
    fn delay(&self) -> Duration {
        match self.0.window.0 {
            Kind::Hop { .. } => Duration::ZERO,
            Kind::Session { .. } => Duration::from_millis(1),
        }
    }

    fn timer(&mut self, timer: Timer, windows: &mut Windows<A>, context: &mut Context<'_, K, Self::Output>) {
        let is_session = matches!(self.0.window.0, Kind::Session { .. });
        windows.0.retain(|open| {
            // Snapshots of earlier versions have timers for the last millisecond of sessions, too.
            let ends = timer == over(open.end) || (is_session && timer == session_over(open.end));
            let value = if ends { (self.0.give)(&open.folded) } else { None };
            if let Some(value) = value {
                context.emit(&InWindow {
                    key: context.key().clone(),
                    start: Timestamp::from_millis(open.start),
                    end: Timestamp::from_millis(open.end),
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
