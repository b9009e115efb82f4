//! The state of one split (a file or partition) of a source: its read position, its event time and its retries.
//!
//! A split is *discovered*, and then *active* once it is opened. It is *idle* while it has had no rows for the source's
//! idle timeout, and *failing* between retries. It *ends* for an [`EndReason`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::alignment::Pace;
use super::outliers::Jump;
use crate::batch::{BEGINNING, EventTime, ROWS_MAX};
use crate::connect::{ConnectError, EndReason, Growth, Progress, ReadResult, Source, Split};
use crate::state::codec::{Reader, put_bytes};

pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The state of a split in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SplitCheckpoint {
    pub(super) position: Vec<u8>,
    pub(super) max_event_time: EventTime,
    pub(super) extent: ReadExtent,
}

/// The read progress of a split. Snapshots store the discriminants, so they must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadExtent {
    Partial = 0,
    /// The split has ended, and was read completely.
    Ended = 1,
    /// Everything that the split contained at the start of the job was read.
    CaughtUp = 2,
}

impl SplitCheckpoint {
    pub(super) fn encode(&self, name: &str, bytes: &mut Vec<u8>) {
        put_bytes(bytes, name.as_bytes());
        put_bytes(bytes, &self.position);
        bytes.extend_from_slice(&self.max_event_time.to_le_bytes());
        bytes.push(self.extent as u8);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<(String, SplitCheckpoint)> {
        let name = std::str::from_utf8(reader.bytes()?).ok()?.to_owned();
        let position = reader.bytes()?.to_vec();
        let max_event_time = reader.i64()?;
        let extent = match reader.u8()? {
            1 => ReadExtent::Ended,
            2 => ReadExtent::CaughtUp,
            _ => ReadExtent::Partial,
        };
        let checkpoint = SplitCheckpoint {
            position,
            max_event_time,
            extent,
        };
        Some((name, checkpoint))
    }
}

/// The reader state of a split that this worker owns.
#[derive(Debug)]
pub(super) struct SplitReader {
    pub(super) name: String,
    pub(super) split: Option<Box<dyn Split>>,
    pub(super) max_event_time: EventTime,
    /// The earliest event time in the split's first batch; `None` if that batch was read before a restart.
    pub(super) start: Option<EventTime>,
    /// True once the split was read to its current end, and had at least one row.
    pub(super) was_read_to_end: bool,
    /// A split that can still grow holds back the watermark.
    pub(super) growth: Growth,
    pub(super) jump: Jump,
    pub(super) end: Option<EndReason>,
    /// The name under which the split was last listed for users.
    pub(super) label: String,
    /// True once everything that the split contained when it was opened has been read.
    pub(super) caught_up: bool,
    /// The time since which the split has had no more data. `None` while it has data or is failing.
    pub(super) idle_since: Option<Instant>,
    pub(super) pace: Pace,
    pub(super) retry_at: Option<Instant>,
    retry_backoff: Duration,
    /// True if the split's state has changed since the last snapshot.
    pub(super) is_dirty: bool,
    /// The restored position, at which the split is opened.
    pub(super) position: Option<Vec<u8>>,
    /// The position in the last snapshot.
    pub(super) stored_position: Vec<u8>,
    /// The positions in uncommitted snapshots, with their epochs.
    pub(super) uncommitted: VecDeque<(u64, Vec<u8>)>,
}

impl SplitReader {
    pub(super) fn new(name: String, restored: Option<SplitCheckpoint>) -> SplitReader {
        let checkpoint = restored.as_ref();
        SplitReader {
            name,
            split: None,
            max_event_time: checkpoint.map_or(BEGINNING, |checkpoint| checkpoint.max_event_time),
            end: checkpoint
                .filter(|checkpoint| checkpoint.extent == ReadExtent::Ended)
                .map(|_| EndReason::Complete),
            start: None,
            was_read_to_end: false,
            growth: Growth::Possible,
            jump: Jump::default(),
            label: String::new(),
            caught_up: checkpoint.is_some_and(|checkpoint| checkpoint.extent != ReadExtent::Partial),
            idle_since: None,
            pace: Pace::NEW,
            retry_at: None,
            retry_backoff: RETRY_BACKOFF,
            is_dirty: false,
            stored_position: Vec::new(),
            position: restored.map(|checkpoint| checkpoint.position),
            uncommitted: VecDeque::new(),
        }
    }

    pub(super) fn checkpoint(&self) -> SplitCheckpoint {
        let opened = self.split.as_ref().map(|split| split.position());
        SplitCheckpoint {
            position: opened.or_else(|| self.position.clone()).unwrap_or_default(),
            max_event_time: self.max_event_time,
            extent: match self.end {
                Some(EndReason::Complete) => ReadExtent::Ended,
                _ if self.caught_up => ReadExtent::CaughtUp,
                _ => ReadExtent::Partial,
            },
        }
    }

    /// Returns true if nothing is left to read.
    pub(super) fn is_finished(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn is_readable(&self, now: Instant) -> bool {
        !self.is_finished() && !self.pace.is_paused && self.retry_at.is_none_or(|at| now >= at)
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
        result: &mut ReadResult,
    ) -> Result<Progress, ConnectError> {
        self.open(source, draining)?.read(ROWS_MAX, result)
    }

    pub(super) fn record_progress(&mut self, progress: Progress, result: &ReadResult) {
        let has_records = result.has_records();
        self.retry_backoff = RETRY_BACKOFF;
        self.is_dirty |= has_records;
        self.retry_at = None;
        let split = self.split.as_deref();
        let is_at_end = progress == Progress::Waiting && split.is_some_and(Split::is_at_end);
        if !self.caught_up && (is_at_end || split.is_some_and(Split::has_caught_up)) {
            (self.caught_up, self.is_dirty) = (true, true);
        }
        match progress {
            Progress::Waiting if !is_at_end => self.idle_since = None,
            Progress::More => self.idle_since = None,
            Progress::Waiting if has_records => self.idle_since = Some(Instant::now()),
            Progress::Waiting => {
                self.idle_since.get_or_insert_with(Instant::now);
            }
            Progress::End => {
                self.end = split.map(Split::end_reason);
                self.is_dirty = true;
            }
        }
    }

    /// Schedules a retry after a failed read, which may have returned rows too.
    pub(super) fn schedule_retry(&mut self, result: &ReadResult) {
        self.is_dirty |= result.has_records();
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
    fn checkpoints_without_extents_are_read() {
        let old = |ended: u8| [&b"\x01\0\0\0a\x02\0\0\0xy"[..], &7_i64.to_le_bytes(), &[ended]].concat();
        for (ended, extent) in [(0, ReadExtent::Partial), (1, ReadExtent::Ended)] {
            let checkpoint = SplitCheckpoint {
                position: b"xy".to_vec(),
                max_event_time: 7,
                extent,
            };
            let old = old(ended);
            let (name, read) = SplitCheckpoint::decode(&mut Reader(&old)).unwrap();
            assert_eq!((&*name, &read), ("a", &checkpoint));
            let mut bytes = Vec::new();
            checkpoint.encode("a", &mut bytes);
            assert_eq!(bytes, old);
        }
    }

    #[test]
    fn a_checkpoint_round_trips() {
        let checkpoint = SplitCheckpoint {
            position: vec![1, 2],
            max_event_time: -5,
            extent: ReadExtent::CaughtUp,
        };
        let mut bytes = Vec::new();
        checkpoint.encode("a", &mut bytes);
        assert_eq!(
            SplitCheckpoint::decode(&mut Reader(&bytes)),
            Some(("a".to_owned(), checkpoint))
        );
        assert_eq!(SplitCheckpoint::decode(&mut Reader(&bytes[..bytes.len() - 1])), None);
    }
}
