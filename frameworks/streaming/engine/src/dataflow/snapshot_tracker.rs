//! Collects the parts of this worker's snapshots. A snapshot is taken at the end of each *epoch*. Each *participant* (a
//! stateful operator, source or sink) contributes a *part*: either a *base* with its whole state, or a *delta* with its
//! changes.
//!
//! Each participant delivers its parts in epoch order, at its own pace. An epoch is complete when every participant has
//! delivered it, and its [pieces](crate::state::pieces) are durable.
//!
//! A base is written once the deltas are half as large as the last one, so its cost is proportional to the changes.
//! Until then, small deltas are merged into [bundles](chain) of growing size, as in a log-structured merge tree.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::state::manifest::PartLocation;
use crate::state::pieces::{Pieces, Uploads};
use crate::state::{LAST, Writer, WrittenEpoch, WrittenPart, chain};

/// The maximum number of stored deltas and bundles after a base.
const PARTS_MAX: usize = 100;
/// A base may be followed by one delta for this many of its bytes, which bounds the time of a restore.
const BASE_BYTES_PER_DELTA: usize = 4_096;
/// The number of parts of one level that are merged into a bundle of the next.
const FAN_IN: usize = 8;
/// The deltas that are kept in memory for bundles are at most this fraction of the base. The bundle that reaches it is
/// not merged again.
const TAIL_DIVISOR: usize = 64;

#[derive(Debug, Default)]
struct Participant {
    name: String,
    /// The last epoch that the participant has delivered.
    through_epoch: u64,
    base_bytes: usize,
    delta_bytes: usize,
    delta_count: usize,
    has_base: bool,
    /// The restored chain, until the first delivery.
    inheritance: Option<WrittenPart>,
    /// The number of stored parts between the base and the tail.
    sealed_parts: usize,
    tail: Tail,
}

/// The latest deltas, which may still be merged.
#[derive(Debug, Default)]
struct Tail {
    deltas: Vec<WrittenPart>,
    bytes: usize,
    /// The stored parts that have these deltas, oldest first.
    runs: Vec<Run>,
    /// True if a bundle must keep the deltas apart.
    has_unmergeable: bool,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    /// The number of times that its deltas were merged.
    level: u32,
    /// The index and the epoch of its first delta.
    start: usize,
    first_epoch: u64,
}

impl Participant {
    fn deltas_max(&self) -> usize {
        PARTS_MAX.max(self.base_bytes / BASE_BYTES_PER_DELTA)
    }

    /// Adds a delta to the tail, and returns the part to store: the delta, or a bundle that ends with it.
    fn merge(&mut self, epoch: u64, delta: WrittenPart) -> WrittenPart {
        let Tail {
            deltas,
            bytes,
            runs,
            has_unmergeable,
        } = &mut self.tail;
        let mut run = Run {
            level: 0,
            start: deltas.len(),
            first_epoch: epoch,
        };
        *bytes += delta.bytes.len();
        deltas.push(delta);
        while let Some(first) = runs.len().checked_sub(FAN_IN - 1)
            && runs[first].level == run.level
        {
            run = runs[first];
            run.level += 1;
            runs.truncate(first);
        }
        runs.push(run);
        let is_full = *bytes * TAIL_DIVISOR >= self.base_bytes;
        let run = if is_full { runs[0] } else { run };
        let part = match &deltas[run.start..] {
            [delta] => delta.clone(),
            deltas if *has_unmergeable => chain::bundle(&self.name, run.first_epoch, deltas),
            deltas => chain::bundle(&self.name, run.first_epoch, &[chain::merge(&self.name, deltas)]),
        };
        if is_full {
            self.tail = Tail::default();
            self.sealed_parts += 1;
        }
        part
    }
}

#[derive(Debug)]
pub(super) struct SnapshotTracker {
    participants: Vec<Participant>,
    /// The parts of incomplete epochs.
    parts: BTreeMap<u64, Vec<WrittenPart>>,
    restored_epoch: u64,
    key_groups: Range<usize>,
    reported_epoch: u64,
    may_bundle: bool,
    uploads: Option<Arc<Uploads>>,
}

impl SnapshotTracker {
    /// Creates a tracker for a worker that owns `key_groups`, and resumes after `restored_epoch`.
    pub(super) fn new(restored_epoch: u64, key_groups: Range<usize>, may_bundle: bool) -> SnapshotTracker {
        SnapshotTracker {
            participants: Vec::new(),
            parts: BTreeMap::new(),
            restored_epoch,
            key_groups,
            reported_epoch: restored_epoch,
            may_bundle,
            uploads: None,
        }
    }

    /// Makes operators write large state in pieces.
    pub(super) fn upload_with(&mut self, uploads: Uploads) {
        self.uploads = Some(Arc::new(uploads));
    }

    /// The error of a failed upload, after which no epoch completes.
    pub(super) fn upload_error(&self) -> Option<String> {
        self.uploads.as_ref()?.error()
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

    /// Lets a participant continue a restored chain, which starts with a base and was restored as `count` parts.
    pub(super) fn inherit(&mut self, participant: usize, chain: Vec<PartLocation>, count: usize) {
        let participant = &mut self.participants[participant];
        let lengths: Vec<usize> = chain
            .chunk_by(|one, other| one.epoch == other.epoch)
            .map(bytes_of)
            .collect();
        participant.has_base = true;
        participant.base_bytes = lengths[0];
        participant.sealed_parts = lengths.len() - 1;
        participant.delta_bytes = lengths[1..].iter().sum();
        participant.delta_count = participant.sealed_parts + count.saturating_sub(chain.len());
        participant.inheritance = Some(chain::inheritance(&participant.name, &chain));
    }

    /// Starts a participant's next part, and decides whether it is a base or a delta.
    pub(super) fn writer(&self, participant: usize, epoch: u64) -> Writer {
        let participant = &self.participants[participant];
        let base = !participant.has_base
            || participant.sealed_parts + participant.tail.runs.len() >= PARTS_MAX
            || participant.delta_count >= participant.deltas_max()
            || participant.delta_bytes * 2 > participant.base_bytes;
        let pieces = self
            .uploads
            .clone()
            .map(|uploads| Pieces::new(uploads, &participant.name, epoch));
        Writer::new(base, epoch, self.key_groups.clone()).uploading(pieces)
    }

    /// Records a participant's part for the epoch of `writer`, and acknowledges all later epochs up to and including
    /// `through_epoch`. The caller guarantees that the participant's state does not change in them.
    pub(super) fn deliver(&mut self, participant: usize, through_epoch: u64, writer: Writer) {
        let participant = &mut self.participants[participant];
        participant.through_epoch = through_epoch;
        let epoch = writer.epoch();
        let base = writer.is_base();
        if let Some(inheritance) = participant.inheritance.take().filter(|_| !base) {
            self.parts.entry(epoch).or_default().push(inheritance);
        }
        if !base && writer.is_empty() {
            return;
        }

        participant.tail.has_unmergeable |= !writer.is_mergeable();
        let (uploaded, mut part) = writer.finish_pieces(&participant.name);
        let length = bytes_of(&uploaded) + part.bytes.len();
        if base {
            *participant = Participant {
                name: std::mem::take(&mut participant.name),
                through_epoch,
                base_bytes: length,
                has_base: true,
                ..Participant::default()
            };
        } else {
            participant.delta_bytes += length;
            participant.delta_count += 1;
            if self.may_bundle && participant.deltas_max() > PARTS_MAX && uploaded.is_empty() {
                part = participant.merge(epoch, part);
            } else {
                // No bundle may replace a delta that it does not contain.
                participant.sealed_parts += std::mem::take(&mut participant.tail).runs.len() + 1;
            }
        }

        let parts = self.parts.entry(epoch).or_default();
        if !uploaded.is_empty() {
            parts.push(chain::inheritance(&participant.name, &uploaded));
        }
        parts.push(part);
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
        if self.uploads.as_ref().is_some_and(|uploads| !uploads.are_durable(epoch)) {
            return None;
        }
        self.reported_epoch = epoch;
        Some(WrittenEpoch {
            epoch,
            parts: self.parts.remove(&epoch).unwrap_or_default(),
        })
    }
}

fn bytes_of(parts: &[PartLocation]) -> usize {
    parts.iter().map(|part| part.length as usize).sum()
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};
    use std::time::Duration;

    use proffer_skip::wait::Wait;

    use super::*;
    use crate::state::pieces::{JobStore, PieceStore};
    use crate::state::store::StoreError;
    use crate::state::{Download, Restore};

    /// A store whose writes wait for their result.
    #[derive(Debug)]
    struct SlowStore(Mutex<mpsc::Receiver<Result<(), StoreError>>>);

    impl PieceStore for SlowStore {
        fn write_piece(&self, _: &str, _: bytes::Bytes) -> Result<(), StoreError> {
            self.0.lock().unwrap().recv().unwrap()
        }

        fn read_piece(&self, _: &mut Download) -> Result<Restore, String> {
            unreachable!("the tracker only writes")
        }
    }

    #[test]
    fn an_epoch_is_complete_only_when_its_pieces_are_durable() {
        for result in [Ok(()), Err(StoreError::Runtime(std::io::ErrorKind::Other.into()))] {
            let (results, receiver) = mpsc::channel();
            let mut tracker = SnapshotTracker::new(0, 0..2, true);
            let store = JobStore {
                pieces: Arc::new(SlowStore(receiver.into())),
                job: "job".to_owned(),
            };
            tracker.upload_with(Uploads::new(store, 1, 0));
            let one = tracker.add("one");
            let mut writer = tracker.writer(one, 1);
            writer.allow_division();
            writer.block(0, |bytes| bytes.extend_from_slice(&vec![0; 2 << 20]));
            writer.block(1, |bytes| bytes.push(0));
            tracker.deliver(one, 1, writer);
            assert_eq!(tracker.complete(), None);

            let is_durable = result.is_ok();
            results.send(result).unwrap();
            let outcome = Wait::up_to(Duration::from_secs(60)).blocking("the upload", || {
                let outcome = tracker.complete().map(|_| Ok(())).or(tracker.upload_error().map(Err));
                outcome.ok_or_else(String::new)
            });
            assert_eq!(outcome.is_ok(), is_durable);
        }
    }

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
        let mut tracker = SnapshotTracker::new(4, 0..1, true);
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
        let mut tracker = SnapshotTracker::new(0, 0..1, true);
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
        let mut tracker = SnapshotTracker::new(0, 0..1, true);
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
        let mut tracker = SnapshotTracker::new(0, 0..1, true);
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
