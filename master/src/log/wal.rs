//! The write-ahead log (WAL) of raft, stored as a series of segment files.
//!
//! Appends use group commit: the changes of several raft steps (one [`Batch`] each) are written as one checksummed
//! frame, with one sync. Compaction deletes the segments that a snapshot covers.
//!
//! The active segment has a *reserve*: allocated space beyond its capacity, in which the log continues while the disk
//! is full. A ballast file would not do, because the process that has filled the disk would take its space as soon as
//! it is deleted.

use std::collections::VecDeque;
use std::io;

use proffer_replication::eraftpb::HardState;

use super::disk::{Disk, FreeSpace, is_full};
use super::frame::{FrameBuilder, LENGTH_MAX, SegmentId};
use super::{Batch, Directory, Error, LogStore, Position, Recovered, recover, segment};
use crate::faults;

/// The bounds of the segment capacity: the size at which the log rotates to a new segment file.
///
/// Disk space is allocated and freed in whole segments, so the capacity scales with the size of the latest snapshot.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub segment_bytes_min: u64,
    pub segment_bytes_max: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes_min: 1 << 20,
            segment_bytes_max: 8 << 20,
        }
    }
}

/// The segment capacity is the latest snapshot's size divided by this.
const SNAPSHOT_TO_SEGMENT_RATIO: u64 = 8;
const RESERVE_BYTES: u64 = 16 << 20;

/// A segment that is no longer appended to.
#[derive(Debug)]
pub(super) struct ClosedSegment {
    pub(super) name: String,
    /// The index of the log's last entry at the time when this segment was closed.
    pub(super) last_index: u64,
}

/// The segment being appended to.
#[derive(Debug)]
pub(super) struct ActiveSegment<F> {
    pub(super) name: String,
    pub(super) id: SegmentId,
    pub(super) sequence: u64,
    pub(super) file: F,
    /// The offset of the next frame.
    pub(super) offset: u64,
}

/// The raft log in segments of checksummed frames.
#[derive(Debug)]
pub struct Wal<D: Disk = Directory> {
    pub(super) disk: D,
    pub(super) options: Options,
    /// The size in bytes at which the active segment is rotated.
    pub(super) segment_capacity: u64,
    pub(super) closed: VecDeque<ClosedSegment>,
    pub(super) active: ActiveSegment<D::File>,
    pub(super) hard_state: HardState,
    pub(super) snapshot: Position,
    /// The index of the last entry, or of the snapshot if there is none.
    pub(super) last_index: u64,
    pub(super) builder: FrameBuilder,
    /// True once a write has failed. All later writes are then rejected.
    pub(super) is_poisoned: bool,
}

impl<D: Disk> Wal<D> {
    /// Creates an empty log that follows a durable snapshot.
    ///
    /// # Errors
    /// The disk failed, or a log already exists.
    pub fn create(disk: D, options: Options, snapshot: Position, hard_state: HardState) -> Result<Self, Error> {
        let segment_capacity = options.segment_bytes_min;
        let active = create_segment(&disk, segment_capacity, 1, snapshot.index, snapshot, &hard_state)?;
        Ok(Self {
            disk,
            options,
            segment_capacity,
            closed: VecDeque::new(),
            active,
            hard_state,
            snapshot,
            last_index: snapshot.index,
            builder: FrameBuilder::default(),
            is_poisoned: false,
        })
    }

    /// Opens a log and returns its contents. A write interrupted by a crash was never acknowledged, and is truncated.
    ///
    /// # Errors
    /// The disk failed, or the log is corrupt or incomplete. A corrupt or incomplete log is left unmodified.
    pub fn open(disk: D, options: Options) -> Result<(Self, Recovered), Error> {
        let (wal, recovered) = recover::open(disk, options)?;
        // Without room for a reserve, the next rotation tries again.
        let _ = wal.disk.allocate(
            &wal.active.file,
            wal.segment_capacity.max(wal.active.offset) + RESERVE_BYTES,
        );
        Ok((wal, recovered))
    }

    /// Returns true if the disk has a log, even a corrupt one.
    pub fn exists(disk: &D) -> Result<bool, Error> {
        let names = disk.list().map_err(io_error("list", "the directory"))?;
        Ok(names.iter().any(|name| segment::sequence_of(name).is_some()))
    }

    /// Sizes future segments in proportion to a snapshot.
    pub fn update_segment_capacity(&mut self, snapshot_bytes: u64) {
        let (min, max) = (self.options.segment_bytes_min, self.options.segment_bytes_max);
        self.segment_capacity = (snapshot_bytes / SNAPSHOT_TO_SEGMENT_RATIO).clamp(min, max);
    }

    /// Starts a new segment. On a full disk the active one stays, if its reserve has room for `frame_bytes` more.
    fn rotate(&mut self, frame_bytes: u64) -> Result<(), Error> {
        let can_stay = self.active.offset + frame_bytes <= self.disk.allocated(&self.active.file);
        let needed = self.segment_capacity + RESERVE_BYTES;
        if can_stay && self.disk.free_space().is_some_and(|free| free.bytes < needed) {
            return Ok(());
        }

        let sequence = self.active.sequence + 1;
        let created = create_segment(
            &self.disk,
            self.segment_capacity,
            sequence,
            self.last_index,
            self.snapshot,
            &self.hard_state,
        );
        let next = match created {
            Err(Error::Io { source, .. }) if can_stay && is_full(&source) => return self.cancel_rotation(),
            created => created?,
        };
        let reserved = self.disk.allocate(&next.file, needed);
        if can_stay && reserved.is_err_and(|error| is_full(&error)) {
            return self.cancel_rotation();
        }

        let old = std::mem::replace(&mut self.active, next);
        // Releases the old reserve. If that fails, compaction does it.
        let _ = self.disk.set_length(&old.file, old.offset);
        self.closed.push_back(ClosedSegment {
            name: old.name,
            last_index: self.last_index,
        });
        Ok(())
    }

    /// Removes the next segment. That must be durable before the active one grows, or recovery would find two segments
    /// that do not fit together.
    fn cancel_rotation(&self) -> Result<(), Error> {
        let name = segment::name(self.active.sequence + 1, self.last_index + 1);
        match self.disk.remove(&name) {
            Ok(()) => self.disk.sync_directory().map_err(io_error("sync", "the directory")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io_error("remove", &name)(error)),
        }
    }

    fn write(&mut self, batches: &[Batch<'_>], keep_entries: bool) -> Result<(), Error> {
        let (mut last_index, mut snapshot) = (self.last_index, self.snapshot);
        self.builder.clear();
        for batch in batches {
            if let Some(position) = batch.snapshot {
                if position.index < last_index && !keep_entries {
                    self.builder.truncate(position.index + 1);
                    last_index = position.index;
                }
                self.builder.snapshot(position);
                last_index = last_index.max(position.index);
                snapshot = position;
            }
            if let (Some(first), Some(newest)) = (batch.entries.first(), batch.entries.last()) {
                if first.index <= last_index {
                    self.builder.truncate(first.index);
                }
                last_index = newest.index;
            }
            for entry in batch.entries {
                self.builder.entry(entry);
            }
        }
        // The last hard state wins.
        let hard_state = batches.iter().rev().find_map(|batch| batch.hard_state);
        if let Some(state) = hard_state {
            self.builder.hard_state(state);
            if (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote) {
                check_failpoint(faults::VOTE_BEFORE_WRITE, &self.active.name)?;
            }
        }
        self.write_frame()?;
        (self.last_index, self.snapshot) = (last_index, snapshot);
        if let Some(state) = hard_state {
            self.hard_state = state.clone();
        }
        Ok(())
    }

    /// Writes and syncs the built frame, in a new segment if the current one is full.
    fn write_frame(&mut self) -> Result<(), Error> {
        let length = self.builder.frame_length();
        if length > LENGTH_MAX {
            let source = io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("a write of {length} bytes exceeds the frame size limit"),
            );
            return Err(io_error("write", &self.active.name)(source));
        }
        if self.active.offset + length as u64 > self.segment_capacity {
            self.rotate(length as u64)?;
        }
        let active = &mut self.active;
        let frame = self.builder.seal(&active.id, active.offset);
        check_failpoint(faults::LOG_BEFORE_WRITE, &active.name)?;
        self.disk
            .write_at(&active.file, active.offset, frame)
            .map_err(io_error("write", &active.name))?;
        check_failpoint(faults::LOG_WRITTEN, &active.name)?;
        self.disk.sync(&active.file).map_err(io_error("sync", &active.name))?;
        check_failpoint(faults::LOG_SYNCED, &active.name)?;
        active.offset += length as u64;
        Ok(())
    }

    fn remove_compacted_segments(&mut self) -> Result<(), Error> {
        let mut removed = false;
        while let Some(oldest) = self.closed.front()
            && oldest.last_index <= self.snapshot.index
        {
            self.disk
                .remove(&oldest.name)
                .map_err(io_error("remove", &oldest.name))?;
            self.closed.pop_front();
            removed = true;
        }
        if removed {
            self.disk.sync_directory().map_err(io_error("sync", "the directory"))?;
        }
        Ok(())
    }

    /// Runs a write, unless the log is poisoned. A failed write poisons the log.
    fn poison_on_error(&mut self, change: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        if self.is_poisoned {
            return Err(Error::Failed);
        }
        let result = change(self);
        self.is_poisoned = result.is_err();
        result
    }
}

impl<D: Disk> LogStore for Wal<D> {
    fn append(&mut self, batches: &[Batch<'_>]) -> Result<(), Error> {
        self.poison_on_error(|wal| wal.write(batches, false))
    }

    fn compact(&mut self, snapshot: Position, snapshot_bytes: u64) -> Result<(), Error> {
        self.update_segment_capacity(snapshot_bytes);
        if snapshot.index <= self.snapshot.index {
            return Ok(());
        }
        self.poison_on_error(|wal| {
            let marker = Batch {
                snapshot: Some(snapshot),
                ..Batch::default()
            };
            wal.write(&[marker], true)?;
            if wal.active.offset > wal.segment_capacity / 2 {
                wal.rotate(0)?;
            }
            wal.remove_compacted_segments()
        })
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.disk.free_space()
    }
}

fn create_segment<D: Disk>(
    disk: &D,
    segment_capacity: u64,
    sequence: u64,
    last_index: u64,
    snapshot: Position,
    hard_state: &HardState,
) -> Result<ActiveSegment<D::File>, Error> {
    let id = *uuid::Uuid::new_v4().as_bytes();
    let name = segment::name(sequence, last_index + 1);
    let first_sector = segment::first_sector(&id, sequence, last_index + 1, snapshot, hard_state);
    let file = disk
        .create(&name, segment_capacity)
        .map_err(io_error("create", &name))?;
    disk.write_at(&file, 0, &first_sector)
        .map_err(io_error("write", &name))?;
    disk.sync(&file).map_err(io_error("sync", &name))?;
    disk.sync_directory().map_err(io_error("sync", "the directory"))?;
    Ok(ActiveSegment {
        name,
        id,
        sequence,
        file,
        offset: first_sector.len() as u64,
    })
}

fn check_failpoint(failpoint: proffer_faults::Failpoint, name: &str) -> Result<(), Error> {
    failpoint.reach().map_err(io_error("write", name))
}

pub(super) fn io_error(action: &'static str, name: &str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io {
        action,
        name: name.to_owned(),
        source,
    }
}
