//! The state of one split of a source: its position, its event time and its retries.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::batch::{BEGINNING, EventTime, ROWS_MAX};
use crate::connect::{ConnectError, Intake, Outlook, Progress, Source, Split};
use crate::state::codec::{Reader, put_bytes};

pub(super) const AGAIN_AFTER: Duration = Duration::from_millis(100);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(5);

/// How far a split has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) position: Vec<u8>,
    pub(super) latest: EventTime,
    pub(super) extent: Extent,
}

/// How much of a split was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Some,
    /// All that it will ever have.
    Ended,
    /// All that it had when the job began.
    Present,
}

impl Place {
    pub(super) fn put(&self, name: &str, bytes: &mut Vec<u8>) {
        put_bytes(bytes, name.as_bytes());
        put_bytes(bytes, &self.position);
        bytes.extend_from_slice(&self.latest.to_le_bytes());
        bytes.push(match self.extent {
            Extent::Some => 0,
            Extent::Ended => 1,
            Extent::Present => 2,
        });
    }

    pub(super) fn get(reader: &mut Reader<'_>) -> Option<(String, Place)> {
        let name = std::str::from_utf8(reader.bytes()?).ok()?.to_owned();
        let position = reader.bytes()?.to_vec();
        let latest = reader.i64()?;
        let extent = match reader.u8()? {
            1 => Extent::Ended,
            2 => Extent::Present,
            _ => Extent::Some,
        };
        Some((
            name,
            Place {
                position,
                latest,
                extent,
            },
        ))
    }
}

/// A split that this worker owns.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) name: String,
    pub(super) split: Option<Box<dyn Split>>,
    pub(super) latest: EventTime,
    /// The earliest event time of its first batch, if this attempt read that.
    pub(super) start: Option<EventTime>,
    /// It was read to its end once, with rows.
    pub(super) has_landed: bool,
    pub(super) outlook: Outlook,
    pub(super) ended: bool,
    /// The job drains, and this had been read to where it ended then.
    pub(super) drained: bool,
    /// Everything was given that was there when it was opened.
    pub(super) caught_up: bool,
    /// Since when there was nothing to read; none while it is in trouble.
    pub(super) idle_since: Option<Instant>,
    pub(super) again_at: Option<Instant>,
    again_after: Duration,
    /// It has moved since it was last written down.
    pub(super) moved: bool,
    /// Where it is to be opened, until it is.
    pub(super) position: Option<Vec<u8>>,
    /// The position that was written down last.
    pub(super) put: Vec<u8>,
    /// The positions that were written down and do not count yet, with their epochs.
    pub(super) written: VecDeque<(u64, Vec<u8>)>,
}

impl Reading {
    pub(super) fn new(name: String, restored: Option<Place>) -> Reading {
        let place = restored.as_ref();
        Reading {
            name,
            split: None,
            latest: place.map_or(BEGINNING, |place| place.latest),
            ended: place.is_some_and(|place| place.extent == Extent::Ended),
            start: None,
            has_landed: false,
            outlook: Outlook::Open,
            drained: false,
            caught_up: place.is_some_and(|place| place.extent != Extent::Some),
            idle_since: None,
            again_at: None,
            again_after: AGAIN_AFTER,
            moved: false,
            put: Vec::new(),
            position: restored.map(|place| place.position),
            written: VecDeque::new(),
        }
    }

    pub(super) fn place(&self) -> Place {
        let opened = self.split.as_ref().map(|split| split.position());
        Place {
            position: opened.or_else(|| self.position.clone()).unwrap_or_default(),
            latest: self.latest,
            extent: match (self.ended, self.caught_up) {
                (true, _) => Extent::Ended,
                (false, true) => Extent::Present,
                (false, false) => Extent::Some,
            },
        }
    }

    /// Whether nothing of it is left to read.
    pub(super) fn is_over(&self) -> bool {
        self.ended || self.drained
    }

    pub(super) fn may_have(&self, now: Instant) -> bool {
        !self.is_over() && self.again_at.is_none_or(|at| now >= at)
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
        Ok(&mut **self.split.as_mut().expect("it is open"))
    }

    pub(super) fn read(
        &mut self,
        source: &mut dyn Source,
        draining: bool,
        intake: &mut Intake,
    ) -> Result<Progress, ConnectError> {
        self.open(source, draining)?.read(ROWS_MAX, intake)
    }

    pub(super) fn learn(&mut self, progress: Progress, intake: &Intake) {
        let some = !intake.batches.is_empty() || !intake.rejected.is_empty();
        self.again_after = AGAIN_AFTER;
        self.moved |= some;
        self.again_at = None;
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

    /// It failed, maybe behind rows that it gave.
    pub(super) fn later(&mut self, intake: &Intake) {
        self.moved |= !intake.batches.is_empty() || !intake.rejected.is_empty();
        self.again_at = Some(Instant::now() + self.again_after);
        self.again_after = (self.again_after * 2).min(AGAIN_AFTER_MAX);
        // Nobody knows what it has.
        self.idle_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_snapshots_without_extents_are_read() {
        let old = |ended: u8| [&b"\x01\0\0\0a\x02\0\0\0xy"[..], &7_i64.to_le_bytes(), &[ended]].concat();
        for (ended, extent) in [(0, Extent::Some), (1, Extent::Ended)] {
            let place = Place {
                position: b"xy".to_vec(),
                latest: 7,
                extent,
            };
            let old = old(ended);
            let (name, read) = Place::get(&mut Reader(&old)).unwrap();
            assert_eq!((&*name, &read), ("a", &place));
            let mut bytes = Vec::new();
            place.put("a", &mut bytes);
            assert_eq!(bytes, old);
        }
    }

    #[test]
    fn a_place_is_read_as_it_was_written() {
        let place = Place {
            position: vec![1, 2],
            latest: -5,
            extent: Extent::Present,
        };
        let mut bytes = Vec::new();
        place.put("a", &mut bytes);
        assert_eq!(Place::get(&mut Reader(&bytes)), Some(("a".to_owned(), place)));
        assert_eq!(Place::get(&mut Reader(&bytes[..bytes.len() - 1])), None);
    }
}
