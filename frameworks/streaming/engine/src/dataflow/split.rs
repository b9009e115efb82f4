//! The state of one split of a source: its position, its event time and its retries.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::batch::{BEGINNING, EventTime, ROWS_MAX};
use crate::connect::{ConnectError, Outlook, Progress, ReadResult, Source, Split};
use crate::state::codec::{Reader, put_bytes};

pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The stored state of a split.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SplitCheckpoint {
    pub(super) position: Vec<u8>,
    pub(super) latest: EventTime,
    pub(super) extent: ReadExtent,
}

/// How much of a split has been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadExtent {
    Some,
    /// All of it, and it has ended.
    Ended,
    /// Everything that it contained at the start of the job.
    Present,
}

impl SplitCheckpoint {
    pub(super) fn put(&self, name: &str, bytes: &mut Vec<u8>) {
        put_bytes(bytes, name.as_bytes());
        put_bytes(bytes, &self.position);
        bytes.extend_from_slice(&self.latest.to_le_bytes());
        bytes.push(match self.extent {
            ReadExtent::Some => 0,
            ReadExtent::Ended => 1,
            ReadExtent::Present => 2,
        });
    }

    pub(super) fn get(reader: &mut Reader<'_>) -> Option<(String, SplitCheckpoint)> {
        let name = std::str::from_utf8(reader.bytes()?).ok()?.to_owned();
        let position = reader.bytes()?.to_vec();
        let latest = reader.i64()?;
        let extent = match reader.u8()? {
            1 => ReadExtent::Ended,
            2 => ReadExtent::Present,
            _ => ReadExtent::Some,
        };
        Some((
            name,
            SplitCheckpoint {
                position,
                latest,
                extent,
            },
        ))
    }
}

/// The reader state of a split that this worker owns.
#[derive(Debug)]
pub(super) struct SplitReader {
    pub(super) name: String,
    pub(super) split: Option<Box<dyn Split>>,
    pub(super) latest: EventTime,
    /// The earliest event time in its first batch, if this attempt read that batch.
    pub(super) start: Option<EventTime>,
    /// True once it was read to its end with at least one row.
    pub(super) has_landed: bool,
    pub(super) outlook: Outlook,
    pub(super) ended: bool,
    /// True if the job is draining, and the split has reached its end for the drain.
    pub(super) drained: bool,
    /// True once everything that it contained when it was opened has been read.
    pub(super) caught_up: bool,
    /// Since when it has been idle; `None` while it is failing.
    pub(super) idle_since: Option<Instant>,
    pub(super) retry_at: Option<Instant>,
    retry_backoff: Duration,
    /// True if it has changed since the last snapshot.
    pub(super) moved: bool,
    /// The position at which to open it.
    pub(super) position: Option<Vec<u8>>,
    /// The position in the last snapshot.
    pub(super) put: Vec<u8>,
    /// The positions in uncommitted snapshots, with their epochs.
    pub(super) written: VecDeque<(u64, Vec<u8>)>,
}

impl SplitReader {
    pub(super) fn new(name: String, restored: Option<SplitCheckpoint>) -> SplitReader {
        let place = restored.as_ref();
        SplitReader {
            name,
            split: None,
            latest: place.map_or(BEGINNING, |place| place.latest),
            ended: place.is_some_and(|place| place.extent == ReadExtent::Ended),
            start: None,
            has_landed: false,
            outlook: Outlook::Open,
            drained: false,
            caught_up: place.is_some_and(|place| place.extent != ReadExtent::Some),
            idle_since: None,
            retry_at: None,
            retry_backoff: RETRY_BACKOFF,
            moved: false,
            put: Vec::new(),
            position: restored.map(|place| place.position),
            written: VecDeque::new(),
        }
    }

    pub(super) fn place(&self) -> SplitCheckpoint {
        let opened = self.split.as_ref().map(|split| split.position());
        SplitCheckpoint {
            position: opened.or_else(|| self.position.clone()).unwrap_or_default(),
            latest: self.latest,
            extent: match (self.ended, self.caught_up) {
                (true, _) => ReadExtent::Ended,
                (false, true) => ReadExtent::Present,
                (false, false) => ReadExtent::Some,
            },
        }
    }

    /// Returns true if nothing is left to read.
    pub(super) fn is_finished(&self) -> bool {
        self.ended || self.drained
    }

    pub(super) fn is_readable(&self, now: Instant) -> bool {
        !self.is_finished() && self.retry_at.is_none_or(|at| now >= at)
    }

    pub(super) fn open(&mut self, source: &mut dyn Source, draining: bool) -> Result<&mut dyn Split, ConnectError> {
        if self.split.is_none() {
            let position = self.position.as_deref().filter(|position| !position.is_empty());
            let mut split = source.open(&self.name, position)?;
            if draining {
                split.drain();
            }
            self.split = Some(split);
        }
        Ok(&mut **self.split.as_mut().expect("the split was just opened"))
    }

    pub(super) fn read(
        &mut self,
        source: &mut dyn Source,
        draining: bool,
        intake: &mut ReadResult,
    ) -> Result<Progress, ConnectError> {
        self.open(source, draining)?.read(ROWS_MAX, intake)
    }

    pub(super) fn record_progress(&mut self, progress: Progress, intake: &ReadResult) {
        let some = !intake.batches.is_empty() || !intake.rejected.is_empty();
        self.retry_backoff = RETRY_BACKOFF;
        self.moved |= some;
        self.retry_at = None;
        let split = self.split.as_deref();
        let is_at_end = progress == Progress::Waiting && split.is_some_and(Split::is_at_end);
        if !self.caught_up && (is_at_end || split.is_some_and(Split::has_caught_up)) {
            (self.caught_up, self.moved) = (true, true);
        }
        match progress {
            Progress::Waiting if !is_at_end => self.idle_since = None,
            Progress::More => self.idle_since = None,
            Progress::Waiting if some => self.idle_since = Some(Instant::now()),
            Progress::Waiting => {
                self.idle_since.get_or_insert_with(Instant::now);
            }
            Progress::End => {
                self.ended = true;
                self.moved = true;
            }
        }
    }

    /// Schedules a retry after a failed read, which may have returned rows too.
    pub(super) fn schedule_retry(&mut self, intake: &ReadResult) {
        self.moved |= !intake.batches.is_empty() || !intake.rejected.is_empty();
        self.retry_at = Some(Instant::now() + self.retry_backoff);
        self.retry_backoff = (self.retry_backoff * 2).min(RETRY_BACKOFF_MAX);
        // A failing split is not idle: it may have unread records.
        self.idle_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_snapshots_without_extents_are_read() {
        let old = |ended: u8| [&b"\x01\0\0\0a\x02\0\0\0xy"[..], &7_i64.to_le_bytes(), &[ended]].concat();
        for (ended, extent) in [(0, ReadExtent::Some), (1, ReadExtent::Ended)] {
            let place = SplitCheckpoint {
                position: b"xy".to_vec(),
                latest: 7,
                extent,
            };
            let old = old(ended);
            let (name, read) = SplitCheckpoint::get(&mut Reader(&old)).unwrap();
            assert_eq!((&*name, &read), ("a", &place));
            let mut bytes = Vec::new();
            place.put("a", &mut bytes);
            assert_eq!(bytes, old);
        }
    }

    #[test]
    fn a_place_is_read_as_it_was_written() {
        let place = SplitCheckpoint {
            position: vec![1, 2],
            latest: -5,
            extent: ReadExtent::Present,
        };
        let mut bytes = Vec::new();
        place.put("a", &mut bytes);
        assert_eq!(SplitCheckpoint::get(&mut Reader(&bytes)), Some(("a".to_owned(), place)));
        assert_eq!(SplitCheckpoint::get(&mut Reader(&bytes[..bytes.len() - 1])), None);
    }
}
