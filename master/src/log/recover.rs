//! Crash recovery of the write-ahead log.
//!
//! The log is a series of segment files. A frame is the checksummed unit of one write, and is "torn" if a crash
//! interrupted that write.
//!
//! 1. The log consists of the segments with the highest consecutive sequence numbers. Older ones are left over from an
//!    interrupted compaction.
//! 2. Every frame is replayed. A torn frame is allowed only at the end of the last segment, with no valid frame after
//!    it. Only the last segment may be blank. Anything else is corruption, and recovery fails.
//! 3. The entries must follow the snapshot without a gap.
//! 4. Only then is the disk modified: the torn tail is truncated, the last segment is rewritten, and leftovers are
//!    removed.
//!
//! The last segment is rewritten because its data may exist only in the page cache: after a failed write, the kernel
//! marks the pages clean and reports the error once (fsync(2)). A master that exited on that error must not treat them
//! as durable after a restart. Earlier segments were synced before the last one was created.

use std::collections::VecDeque;

use proffer_replication::eraftpb::{Entry, HardState};

use super::disk::Disk;
use super::frame::{self, FrameBuilder, Read, Record};
use super::wal::{ActiveSegment, ClosedSegment, Options, Wal, io_error};
use super::{Error, Position, Recovered, segment};

/// The limit on log indexes and segment numbers. No log reaches it, and arithmetic below it cannot overflow.
const NUMBER_MAX: u64 = 1 << 63;

struct SegmentFile {
    name: String,
    sequence: u64,
    bytes: Vec<u8>,
}

pub(super) fn open<D: Disk>(disk: D, options: Options) -> Result<(Wal<D>, Recovered), Error> {
    let mut names: Vec<(u64, String)> = disk
        .list()
        .map_err(io_error("list", "the directory"))?
        .into_iter()
        .filter_map(|name| Some((segment::sequence_of(&name)?, name)))
        .collect();
    names.sort();
    let mut leftovers = Vec::new();
    if let Some((_, name)) = names.last() {
        let bytes = read(&disk, name)?;
        if segment::is_blank(&bytes) && names.len() > 1 {
            leftovers.extend(names.pop().map(|(_, name)| name));
        }
    }
    let chain_start = (1..names.len())
        .rev()
        .find(|index| names[*index].0 - names[*index - 1].0 != 1)
        .unwrap_or(0);
    leftovers.extend(names.drain(..chain_start).map(|(_, name)| name));

    let mut replay: Option<ReplayState> = None;
    let mut closed: VecDeque<ClosedSegment> = VecDeque::new();
    let mut tail = None;
    let count = names.len();
    for (index, (sequence, name)) in names.into_iter().enumerate() {
        let bytes = read(&disk, &name)?;
        let segment_file = SegmentFile { name, sequence, bytes };
        let offset = replay_segment(&segment_file, index + 1 == count, &mut replay)?;
        if index + 1 == count {
            tail = Some((segment_file, offset));
        } else {
            let last_index = replay.as_ref().map_or(0, ReplayState::last_index);
            closed.push_back(ClosedSegment {
                name: segment_file.name,
                last_index,
            });
        }
    }
    let (Some(mut replay), Some((segment_file, offset))) = (replay, tail) else {
        return Err(Error::Incomplete {
            problem: "the log directory has no segment file".to_owned(),
        });
    };
    replay.finish()?;

    let active = reopen(&disk, &segment_file, offset)?;
    for name in &leftovers {
        disk.remove(name).map_err(io_error("remove", name))?;
    }
    if !leftovers.is_empty() {
        disk.sync_directory().map_err(io_error("sync", "the directory"))?;
    }
    let wal = Wal {
        disk,
        options,
        segment_capacity: options.segment_bytes_min,
        closed,
        active,
        hard_state: replay.hard_state.clone(),
        snapshot: replay.snapshot,
        last_index: replay.last_index(),
        builder: FrameBuilder::default(),
        is_poisoned: false,
    };
    let recovered = Recovered {
        hard_state: replay.hard_state,
        snapshot: replay.snapshot,
        entries: replay.entries.into(),
    };
    Ok((wal, recovered))
}

fn read<D: Disk>(disk: &D, name: &str) -> Result<Vec<u8>, Error> {
    disk.read(name).map_err(io_error("read", name))
}

/// Replays one segment, and returns the end offset of its last valid frame.
fn replay_segment(segment_file: &SegmentFile, is_last: bool, replay: &mut Option<ReplayState>) -> Result<usize, Error> {
    let Some(id) = segment::id_of(&segment_file.bytes) else {
        return Err(damaged(segment_file, 0, "invalid segment header"));
    };
    let mut offset = segment::HEADER_LENGTH;
    loop {
        match frame::read(&id, &segment_file.bytes, offset) {
            Read::Frame { records, next } => {
                let is_start = offset == segment::HEADER_LENGTH;
                replay_frame(segment_file, is_start, records, replay)
                    .map_err(|problem| damaged(segment_file, offset as u64, problem))?;
                offset = next;
            }
            Read::Damaged(problem) => return Err(damaged(segment_file, offset as u64, problem)),
            Read::Torn if !is_last => return Err(damaged(segment_file, offset as u64, "incomplete frame")),
            Read::Empty | Read::Torn => break,
        }
    }
    if offset == segment::HEADER_LENGTH {
        return Err(damaged(
            segment_file,
            offset as u64,
            "the segment's first frame is missing",
        ));
    }
    if let Some(later) = frame::find_valid(&id, &segment_file.bytes, offset) {
        let problem = format!("a frame is missing before the valid frame at byte {later}");
        return Err(damaged(segment_file, offset as u64, problem));
    }
    Ok(offset)
}

fn replay_frame(
    segment_file: &SegmentFile,
    is_start: bool,
    records: Vec<Record>,
    replay: &mut Option<ReplayState>,
) -> Result<(), String> {
    records.iter().try_for_each(check_range)?;
    if is_start {
        return replay_first_frame(segment_file.sequence, &records, replay);
    }
    let Some(replay) = replay else {
        return Err("the first frame is missing".to_owned());
    };
    records.into_iter().try_for_each(|record| replay.record(record))
}

/// Checks the numbers that set the log's position. The index of an entry must follow from that position.
fn check_range(record: &Record) -> Result<(), String> {
    let is_valid = match record {
        Record::Start { sequence, first } => *sequence <= NUMBER_MAX && (1..=NUMBER_MAX).contains(first),
        Record::Snapshot(position) => position.index < NUMBER_MAX,
        Record::Entry(_) | Record::HardState(_) | Record::Truncate(_) => true,
    };
    match is_valid {
        true => Ok(()),
        false => Err("a log index or segment number is out of range".to_owned()),
    }
}

/// Handles a segment's first frame, which starts the replay or must match its state.
fn replay_first_frame(name_sequence: u64, records: &[Record], replay: &mut Option<ReplayState>) -> Result<(), String> {
    let [
        Record::Start { sequence, first },
        Record::Snapshot(snapshot),
        Record::HardState(state),
    ] = records
    else {
        return Err("the segment does not start with a state frame".to_owned());
    };
    if *sequence != name_sequence {
        return Err(format!(
            "the segment's sequence number {sequence} does not match its file name"
        ));
    }
    let initial = ReplayState {
        first: *first,
        entries: VecDeque::new(),
        snapshot: *snapshot,
        hard_state: state.clone(),
    };
    match replay {
        None => *replay = Some(initial),
        Some(replay) => {
            let is_continuous =
                replay.last_index() + 1 == *first && replay.snapshot == *snapshot && replay.hard_state == *state;
            if !is_continuous {
                return Err("the segment does not continue the previous one".to_owned());
            }
        }
    }
    Ok(())
}

/// Truncates a torn tail, makes the replayed data durable, and opens the segment for appending.
fn reopen<D: Disk>(disk: &D, segment_file: &SegmentFile, offset: usize) -> Result<ActiveSegment<D::File>, Error> {
    let file = disk
        .open(&segment_file.name)
        .map_err(io_error("open", &segment_file.name))?;
    let (valid, rest) = segment_file.bytes.split_at(offset.min(segment_file.bytes.len()));
    if !segment::is_blank(rest) {
        tracing::info!(
            segment = segment_file.name,
            offset,
            "truncating an interrupted write at the end of the raft log"
        );
        disk.set_length(&file, offset as u64)
            .map_err(io_error("truncate", &segment_file.name))?;
    }
    disk.write_at(&file, 0, valid)
        .map_err(io_error("write", &segment_file.name))?;
    disk.sync(&file).map_err(io_error("sync", &segment_file.name))?;
    Ok(ActiveSegment {
        name: segment_file.name.clone(),
        id: segment::id_of(&segment_file.bytes).unwrap_or_default(),
        sequence: segment_file.sequence,
        file,
        offset: offset as u64,
    })
}

fn damaged(segment_file: &SegmentFile, offset: u64, problem: impl Into<String>) -> Error {
    Error::Damaged {
        name: segment_file.name.clone(),
        offset,
        problem: problem.into(),
    }
}

/// The log state during replay.
struct ReplayState {
    /// The index of the first of `entries`, or of the next entry if there is none.
    first: u64,
    entries: VecDeque<Entry>,
    snapshot: Position,
    hard_state: HardState,
}

impl ReplayState {
    fn last_index(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }

    fn record(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Entry(entry) if entry.index == self.last_index() + 1 => self.entries.push_back(entry),
            Record::Entry(entry) => {
                return Err(format!(
                    "entry {} follows entry {}, but log indexes must be consecutive",
                    entry.index,
                    self.last_index()
                ));
            }
            Record::HardState(state) => self.hard_state = state,
            Record::Truncate(0) => return Err("invalid truncation at entry 0".to_owned()),
            Record::Truncate(index) if index <= self.first => {
                self.entries.clear();
                self.first = index;
            }
            Record::Truncate(index) => self.entries.truncate((index - self.first) as usize),
            Record::Snapshot(position) => {
                self.snapshot = position;
                if position.index > self.last_index() {
                    self.entries.clear();
                    self.first = position.index + 1;
                }
            }
            Record::Start { .. } => return Err("unexpected start record inside a segment".to_owned()),
        }
        Ok(())
    }

    /// Drops the entries that the snapshot covers, and checks for gaps.
    fn finish(&mut self) -> Result<(), Error> {
        let next_index = self.snapshot.index + 1;
        if self.first > next_index {
            return Err(Error::Incomplete {
                problem: format!("entries {next_index} to {} are missing", self.first - 1),
            });
        }
        while self.first < next_index && self.entries.pop_front().is_some() {
            self.first += 1;
        }
        if self.last_index() < self.snapshot.index || self.last_index() < self.hard_state.commit {
            return Err(Error::Incomplete {
                problem: format!(
                    "the log ends at entry {}, but the snapshot index is {} and the commit index is {}",
                    self.last_index(),
                    self.snapshot.index,
                    self.hard_state.commit
                ),
            });
        }
        Ok(())
    }
}
