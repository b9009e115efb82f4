//! Collects the parts of this worker's snapshots. A snapshot is taken at the end of each *epoch*. Each *participant* (a
//! stateful operator, source or sink) contributes a *part*: either a *base* with its whole state, or a *delta* with its
//! changes.
//!
//! Each participant delivers its parts in epoch order, at its own pace. An epoch is complete when every participant has
//! delivered it.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::state::{LAST, Writer, WrittenEpoch, WrittenPart};

/// The maximum number of deltas between two bases.
const DELTAS_MAX: u32 = 100;

#[derive(Debug, Default)]
struct Participant {
    name: String,
    /// The last epoch that the participant has delivered.
    through_epoch: u64,
    base_bytes: usize,
    delta_bytes: usize,
    delta_count: u32,
    has_base: bool,
}

#[derive(Debug)]
pub(super) struct SnapshotTracker {
    participants: Vec<Participant>,
    /// The parts of incomplete epochs.
    parts: BTreeMap<u64, Vec<WrittenPart>>,
    restored_epoch: u64,
    key_groups: Range<usize>,
    reported_epoch: u64,
}

impl SnapshotTracker {
    /// Creates a tracker for a worker that owns `key_groups`, and resumes after `restored_epoch`.
    pub(super) fn new(restored_epoch: u64, key_groups: Range<usize>) -> SnapshotTracker {
        SnapshotTracker {
            participants: Vec::new(),
            parts: BTreeMap::new(),
            restored_epoch,
            key_groups,
            reported_epoch: restored_epoch,
        }
    }

    /// Registers a participant. All must be registered before the first delivery.
    pub(super) fn add(&mut self, name: &str) -> usize {
        self.participants.push(Participant {
            name: name.to_owned(),
            through_epoch: self.restored_epoch,
            ..Participant::default()
        });
        self.participants.len() - 1
    }

    /// Starts a participant's next part, and decides whether it is a base or a delta.
    pub(super) fn writer(&self, participant: usize, epoch: u64) -> Writer {
        let participant = &self.participants[participant];
        let base = !participant.has_base
            || participant.delta_count >= DELTAS_MAX
            || participant.delta_bytes * 2 > participant.base_bytes;
        Writer::new(base, epoch, self.key_groups.clone())
    }

    /// Records a participant's part for the epoch of `writer`, and acknowledges all later epochs up to and including
    /// `through_epoch`. The caller guarantees that the participant's state does not change in them.
    pub(super) fn deliver(&mut self, participant: usize, through_epoch: u64, writer: Writer) {
        let participant = &mut self.participants[participant];
        participant.through_epoch = through_epoch;
        let epoch = writer.epoch();
        let base = writer.is_base();
        if !base && writer.is_empty() {
            return;
        }
        let (bytes, groups) = writer.finish();
        participant.has_base = true;
        if base {
            (participant.base_bytes, participant.delta_bytes, participant.delta_count) = (bytes.len(), 0, 0);
        } else {
            participant.delta_bytes += bytes.len();
            participant.delta_count += 1;
        }
        let part = WrittenPart {
            participant: participant.name.clone(),
            base,
            groups,
            bytes: bytes.into(),
        };
        self.parts.entry(epoch).or_default().push(part);
    }

    /// Returns the next complete epoch with its new parts. Skips epochs without changes, except for the newest.
    ///
    /// Epochs with changes are returned one by one: other workers may lag, so any of them can be the next to be
    /// committed.
    pub(super) fn complete(&mut self) -> Option<WrittenEpoch> {
        let newest = self
            .participants
            .iter()
            .map(|participant| participant.through_epoch)
            .min()
            .unwrap_or(LAST);
        if newest <= self.reported_epoch {
            return None;
        }
        let epoch = self.parts.keys().next().map_or(newest, |epoch| newest.min(*epoch));
        self.reported_epoch = epoch;
        Some(WrittenEpoch {
            epoch,
            parts: self.parts.remove(&epoch).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliver(tracker: &mut SnapshotTracker, participant: usize, epoch: u64, byte: u8) {
        let mut writer = tracker.writer(participant, if epoch == LAST { 7 } else { epoch });
        writer.common(|bytes| bytes.extend(vec![byte; if writer_is_base(byte) { 1_000 } else { 1 }]));
        tracker.deliver(participant, epoch, writer);
    }

    fn writer_is_base(byte: u8) -> bool {
        byte == 0
    }

    #[test]
    fn an_epoch_is_complete_when_the_slowest_participant_has_delivered() {
        let mut tracker = SnapshotTracker::new(4, 0..1);
        let (one, two) = (tracker.add("one"), tracker.add("two"));
        assert_eq!(tracker.complete(), None);
        deliver(&mut tracker, one, 5, 0);
        deliver(&mut tracker, one, 6, 1);
        assert_eq!(tracker.complete(), None);
        deliver(&mut tracker, two, 5, 0);
        let complete = tracker.complete().unwrap();
        let parts: Vec<_> = complete
            .parts
            .iter()
            .map(|part| (&*part.participant, part.base))
            .collect();
        assert_eq!((complete.epoch, parts), (5, vec![("one", true), ("two", true)]));
        assert_eq!(tracker.complete(), None);
        deliver(&mut tracker, two, LAST, 1);
        let complete = tracker.complete().unwrap();
        let parts: Vec<_> = complete
            .parts
            .iter()
            .map(|part| (&*part.participant, part.base))
            .collect();
        assert_eq!((complete.epoch, parts), (6, vec![("one", false)]));
        deliver(&mut tracker, one, LAST, 1);
        assert_eq!(tracker.complete().map(|complete| complete.epoch), Some(7));
        let last = WrittenEpoch {
            epoch: LAST,
            parts: vec![],
        };
        assert_eq!(tracker.complete(), Some(last));
    }

    #[test]
    fn epochs_that_complete_together_are_reported_one_by_one() {
        let mut tracker = SnapshotTracker::new(0, 0..1);
        let one = tracker.add("one");
        for epoch in [1, 2, 5] {
            deliver(&mut tracker, one, epoch, 0);
        }
        tracker.deliver(one, 6, Writer::new(false, 6, 0..1));
        let reported_epoch = std::iter::from_fn(|| tracker.complete());
        let reported_epoch: Vec<_> = reported_epoch
            .map(|reported_epoch| (reported_epoch.epoch, reported_epoch.parts.len()))
            .collect();
        assert_eq!(reported_epoch, [(1, 1), (2, 1), (5, 1), (6, 0)]);
    }

    #[test]
    fn changes_are_written_until_they_are_half_as_large_as_the_base() {
        let mut tracker = SnapshotTracker::new(0, 0..1);
        let one = tracker.add("one");
        deliver(&mut tracker, one, 1, 0);
        assert!(!tracker.writer(one, 2).is_base());
        let mut writer = tracker.writer(one, 2);
        writer.block(3, |bytes| bytes.extend([7; 600]));
        tracker.deliver(one, 2, writer);
        assert!(tracker.writer(one, 3).is_base());
    }

    #[test]
    fn an_empty_delta_is_not_written() {
        let mut tracker = SnapshotTracker::new(0, 0..1);
        let one = tracker.add("one");
        deliver(&mut tracker, one, 1, 0);
        tracker.complete();
        tracker.deliver(one, 2, Writer::new(false, 2, 0..1));
        assert_eq!(
            tracker.complete(),
            Some(WrittenEpoch {
                epoch: 2,
                parts: vec![]
            })
        );
    }
}
