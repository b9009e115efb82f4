//! The journal: a write-ahead log in one append-only file of checksummed records, synced by group commit.
//!
//! ```text
//! file    = magic (8 bytes), initial_len u64, crc32c u32, frame*, zeros to the end of the preallocated space
//! frame   = length u32, crc32c u32, durable u64, record (length bytes)      little endian
//! ```
//! `initial_len` is the length of the journal when the file was created and renamed into place. Each frame stores in
//! `durable` the journal length that was known to be on disk when the frame was written; the frame's checksum covers
//! `durable` and the record.
//!
//! These two lengths distinguish a torn tail (an append that a crash interrupted) from corruption, because a crash can
//! damage only data that was not durable yet. The journal is normally truncated at the first damaged frame. But if that
//! frame lies before `initial_len`, or before the `durable` of a later valid frame, then synced data was destroyed, and
//! opening the journal fails.
//!
//! A full disk is not fatal: the failed append can be retried when there is space. A journal that cannot be compacted
//! for lack of space is used as it is.
//!
//! The records of finished tasks are copied to the [`HistoryLog`], which is synced before a compaction drops them.
//!
//! Space is preallocated, so that a sync need not write file metadata. With preallocation, a sync on ext4 takes 0.2 ms
//! instead of 3.5 ms.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_proto::internal::tasks;
use prost::Message as _;
use rustix::fs::FallocateFlags;

use super::history_log::HistoryLog;
use super::identity;
use super::layout::Layout;
use super::record::{Record, RecordBody};
use super::state::SavedState;
use crate::faults;

const MAGIC: &[u8; 8] = b"PROFFERk";
/// The size of the file header: the magic, `initial_len` and its checksum.
const FILE_HEADER_BYTES: usize = 20;
const FRAME_HEADER_BYTES: usize = 16;
/// The size limit of a record. A record holds part of one message from a master or an executor, so the message limit
/// applies.
const RECORD_BYTES_MAX: usize = proffer_proto::limits::LINK_MESSAGE_BYTES_MAX;
/// The preallocation step.
const CHUNK_BYTES: u64 = 1 << 20;
/// Shorter journals are not compacted.
const COMPACT_BYTES_MIN: u64 = 4 << 20;

const REMEDY: &str =
    "move the file away and start the agent, which kills the tasks that run here, and keeps the persistent volumes";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{} is not a journal of this version: it does not start with {:?}; {REMEDY}", path.display(), String::from_utf8_lossy(MAGIC))]
    Magic { path: PathBuf },
    #[error("{} is corrupt: synced data at byte {offset} is damaged; {REMEDY}", path.display())]
    Corrupt {
        path: PathBuf,
        /// The offset of the damaged header or record.
        offset: u64,
    },
}

impl Error {
    /// Returns true if the disk is full, so the operation can be retried.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}

/// A journal that is open for appending.
#[derive(Debug)]
pub struct Journal {
    file: File,
    path: PathBuf,
    temporary_path: PathBuf,
    /// The length of the valid frames.
    len: u64,
    /// The length that is known to be on disk.
    durable: u64,
    /// The preallocated size of the file.
    allocated: u64,
    /// The length at which the journal is compacted.
    compact_at: u64,
    saved: SavedState,
    history: Arc<HistoryLog>,
    /// The finished tasks that enter the history at the next sync.
    finished: Vec<tasks::Record>,
}

impl Journal {
    /// Opens or creates the journal, and truncates a torn tail.
    pub fn open(layout: &Layout) -> Result<Self, Error> {
        let (path, temporary_path) = (layout.journal(), layout.journal_new());
        match std::fs::remove_file(&temporary_path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("remove", &temporary_path)(error));
            }
            _ => {}
        }
        let mut saved = SavedState::default();
        let (mut existing, mut finished) = (None, Vec::new());
        match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(mut file) => {
                let mut bytes = Vec::new();
                file.read_to_end(&mut bytes).map_err(io_error("read", &path))?;
                let offsets = read(&bytes, &path, |record| apply(record, &mut saved, &mut finished))?;
                existing = Some((file, offsets, bytes.len() as u64));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let agent = identity::read(layout).map_err(io_error("read", &layout.identity()))?;
                saved.agent = agent.unwrap_or_default();
            }
            Err(error) => return Err(io_error("open", &path)(error)),
        }
        let history = Arc::new(HistoryLog::open(layout.history(), finished));
        // Compaction drops the torn tail, and bounds the time that the next startup needs to replay the journal.
        let (file, len, allocated) = match (write_compacted(&saved, &history, &path, &temporary_path), existing) {
            (Err(error), Some(existing)) if error.is_full() => {
                tracing::error!(%error, "the disk is full: using the journal without compaction");
                reuse_journal(existing).map_err(io_error("truncate the torn tail of", &path))?
            }
            (written, _) => written?,
        };
        Ok(Self {
            file,
            path,
            temporary_path,
            len,
            durable: len,
            allocated,
            compact_at: compact_at(len),
            saved,
            history,
            finished: Vec::new(),
        })
    }

    /// Returns the state that the records add up to.
    pub fn saved(&self) -> &SavedState {
        &self.saved
    }

    pub fn history(&self) -> &Arc<HistoryLog> {
        &self.history
    }

    /// Appends and drains `records`. They are not durable until a sync.
    ///
    /// # Errors
    /// A file operation failed, and `records` is unchanged. If the disk is full, the append can be retried. Otherwise
    /// the journal must not be used again.
    pub fn append(&mut self, records: &mut Vec<Record>) -> Result<(), Error> {
        let mut bytes = Vec::new();
        for record in records.iter() {
            frame(record, self.durable, &mut bytes);
        }
        let end = self.len + bytes.len() as u64;
        if end > self.allocated {
            self.allocated = allocate(&self.file, end).map_err(io_error("extend", &self.path))?;
        }
        let failpoint = faults::JOURNAL_BEFORE_WRITE.reach();
        failpoint
            .and_then(|()| self.file.write_all_at(&bytes, self.len))
            .map_err(io_error("write", &self.path))?;
        self.len = end;
        for record in records.drain(..) {
            apply(record, &mut self.saved, &mut self.finished);
        }
        Ok(())
    }

    /// Makes the appended records durable, and compacts the journal if it has grown far beyond its state.
    ///
    /// # Errors
    /// A file operation failed. The journal must not be used again.
    pub fn sync(&mut self) -> Result<(), Error> {
        if self.durable == self.len {
            return Ok(());
        }
        let failpoint = faults::JOURNAL_WRITTEN.reach();
        failpoint
            .and_then(|()| self.file.sync_data())
            .map_err(io_error("sync", &self.path))?;
        self.durable = self.len;
        faults::JOURNAL_SYNCED.pass();
        if !self.finished.is_empty() {
            self.history.append(self.finished.drain(..));
        }
        if self.len <= self.compact_at {
            return Ok(());
        }
        match write_compacted(&self.saved, &self.history, &self.path, &self.temporary_path) {
            Ok((file, len, allocated)) => {
                (self.file, self.len, self.durable, self.allocated) = (file, len, len, allocated);
                self.compact_at = compact_at(len);
            }
            Err(error) if error.is_full() => {
                tracing::error!(%error, "skipping the journal's compaction, because the disk is full");
                self.compact_at = self.len + CHUNK_BYTES;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn apply(record: Record, saved: &mut SavedState, finished: &mut Vec<tasks::Record>) {
    match record.body {
        Some(RecordBody::Finished(task)) => finished.push(task),
        _ => saved.apply(record),
    }
}

fn compact_at(len: u64) -> u64 {
    (len * 4).max(COMPACT_BYTES_MIN)
}

/// Prepares an existing journal for appending by zeroing its torn tail. Needs no additional space.
fn reuse_journal((file, offsets, allocated): (File, Offsets, u64)) -> io::Result<(File, u64, u64)> {
    file.write_all_at(&vec![0; offsets.torn_end - offsets.valid_end], offsets.valid_end as u64)?;
    file.sync_all()?;
    Ok((file, offsets.valid_end as u64, allocated))
}

/// Atomically replaces the journal with a compacted one. Removes the temporary file on failure.
fn write_compacted(
    saved: &SavedState,
    history: &HistoryLog,
    path: &Path,
    temporary_path: &Path,
) -> Result<(File, u64, u64), Error> {
    match history.seal().map_err(io_error("sync", history.directory())) {
        Err(error) if error.is_full() => return Err(error),
        // A broken history must not stop the agent.
        Err(error) => {
            let error = proffer_errors::with_causes(&error);
            tracing::error!(error, "the records of the latest finished tasks may be lost");
            history.abandon_segment();
        }
        Ok(()) => {}
    }
    write_and_rename(saved, path, temporary_path).inspect_err(|_| drop(std::fs::remove_file(temporary_path)))
}

fn write_and_rename(saved: &SavedState, path: &Path, temporary_path: &Path) -> Result<(File, u64, u64), Error> {
    let bytes = compact(saved.records());
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        // The journal holds task secrets and executor tokens.
        .mode(0o600)
        .open(temporary_path)
        .map_err(io_error("create", temporary_path))?;
    let allocated = allocate(&file, bytes.len() as u64).map_err(io_error("extend", temporary_path))?;
    file.write_all_at(&bytes, 0)
        .map_err(io_error("write", temporary_path))?;
    file.sync_all().map_err(io_error("sync", temporary_path))?;
    let failpoint = faults::JOURNAL_BEFORE_RENAME.reach();
    failpoint.map_err(io_error("rename", temporary_path))?;
    std::fs::rename(temporary_path, path).map_err(io_error("rename", temporary_path))?;
    faults::JOURNAL_RENAMED.pass();
    let parent = path.parent().unwrap_or(Path::new("."));
    let synced = File::open(parent).and_then(|directory| directory.sync_all());
    synced.map_err(io_error("sync", parent))?;
    Ok((file, bytes.len() as u64, allocated))
}

/// Encodes a complete journal.
fn compact(records: impl IntoIterator<Item = Record>) -> Vec<u8> {
    let mut bytes = vec![0; FILE_HEADER_BYTES];
    for record in records {
        frame(&record, 0, &mut bytes);
    }
    let initial_len = (bytes.len() as u64).to_le_bytes();
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..16].copy_from_slice(&initial_len);
    bytes[16..FILE_HEADER_BYTES].copy_from_slice(&crc32c::crc32c(&initial_len).to_le_bytes());
    bytes
}

/// Reads `initial_len` from the file header.
fn read_initial_len(bytes: &[u8]) -> Option<usize> {
    let (initial_len, crc) = bytes.get(8..FILE_HEADER_BYTES)?.split_at(8);
    let is_valid = crc32c::crc32c(initial_len).to_le_bytes() == crc;
    usize::try_from(u64::from_le_bytes(initial_len.try_into().ok()?))
        .ok()
        .filter(|_| is_valid)
}

/// Preallocates zeroed space beyond `len`, and returns the new size.
fn allocate(file: &File, len: u64) -> io::Result<u64> {
    let allocated = (len / CHUNK_BYTES + 1) * CHUNK_BYTES;
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, allocated) {
        Ok(()) => {}
        // Without preallocation, syncs are slower but still correct.
        Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(allocated)?,
        Err(error) => return Err(error.into()),
    }
    file.sync_all()?;
    Ok(allocated)
}

fn frame(record: &Record, durable: u64, bytes: &mut Vec<u8>) {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; FRAME_HEADER_BYTES - 8]);
    bytes.extend_from_slice(&durable.to_le_bytes());
    record.encode(bytes).expect("encoding into a Vec cannot fail");
    let length = (bytes.len() - start - FRAME_HEADER_BYTES) as u32;
    let crc = crc32c::crc32c(&bytes[start + 8..]);
    bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
    bytes[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

/// Parses a valid frame into its `durable`, its record and its end offset.
fn parse(bytes: &[u8], offset: usize) -> Option<(u64, Record, usize)> {
    let header = bytes.get(offset..offset + FRAME_HEADER_BYTES)?;
    let length = u32::from_le_bytes(header[0..4].try_into().ok()?) as usize;
    let crc = u32::from_le_bytes(header[4..8].try_into().ok()?);
    if length == 0 || length > RECORD_BYTES_MAX {
        return None;
    }
    let end = offset + FRAME_HEADER_BYTES + length;
    let checksummed = bytes.get(offset + 8..end)?;
    if crc32c::crc32c(checksummed) != crc {
        return None;
    }
    let durable = u64::from_le_bytes(checksummed[..8].try_into().ok()?);
    Some((durable, Record::decode(&checksummed[8..]).ok()?, end))
}

/// The end offsets of a journal's parts.
struct Offsets {
    /// The end of the valid frames.
    valid_end: usize,
    /// The end of the torn tail. Zeros follow.
    torn_end: usize,
}

/// Passes the valid records to `on_record` in order, and skips a torn tail.
fn read(bytes: &[u8], path: &Path, mut on_record: impl FnMut(Record)) -> Result<Offsets, Error> {
    if !bytes.starts_with(MAGIC) {
        return Err(Error::Magic { path: path.to_owned() });
    }
    let corrupt = |offset: usize| Error::Corrupt {
        path: path.to_owned(),
        offset: offset as u64,
    };
    let initial_len = read_initial_len(bytes).ok_or_else(|| corrupt(MAGIC.len()))?;
    let mut offset = FILE_HEADER_BYTES;
    while let Some((_, record, end)) = parse(bytes, offset) {
        on_record(record);
        offset = end;
    }
    if offset < initial_len {
        return Err(corrupt(offset));
    }
    let damage_end = bytes.len() - bytes.iter().rev().take_while(|byte| **byte == 0).count();
    for later in offset..damage_end {
        if parse(bytes, later).is_some_and(|(durable, _, _)| durable > offset as u64) {
            return Err(corrupt(offset));
        }
    }
    if offset < damage_end {
        tracing::warn!(
            offset,
            bytes = damage_end - offset,
            "truncating the journal's torn tail"
        );
    }
    Ok(Offsets {
        valid_end: offset,
        torn_end: damage_end.max(offset),
    })
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::checkpoint::record::Boot;

    fn boot(id: usize) -> Record {
        RecordBody::Boot(Boot {
            id: format!("boot-{id}-{}", "x".repeat(id)),
        })
        .into()
    }

    fn boots(bytes: &[u8]) -> Result<Vec<Record>, Error> {
        let mut records = Vec::new();
        read(bytes, Path::new("journal"), |record| records.push(record))?;
        Ok(records)
    }

    #[test]
    fn a_record_as_large_as_a_call_is_read_again() {
        let mut bytes = grouped(&[]).0;
        frame(&boot(16 << 20), 0, &mut bytes);
        assert!(boots(&bytes).unwrap().last() == Some(&boot(16 << 20)));
    }

    /// Writes groups of records, syncing each. Returns the bytes and the end offset of every group.
    fn grouped(groups: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let mut bytes = compact([]);
        let (mut offsets, mut next) = (vec![bytes.len()], 0);
        for count in groups {
            let durable = bytes.len() as u64;
            for _ in 0..*count {
                frame(&boot(next), durable, &mut bytes);
                next += 1;
            }
            offsets.push(bytes.len());
        }
        (bytes, offsets)
    }

    #[test]
    fn a_journal_cut_at_any_byte_yields_the_records_before_the_cut() {
        let (bytes, _) = grouped(&[2, 3, 1]);
        let all = boots(&bytes).unwrap();
        assert_eq!(all.len(), 6);
        for cut in FILE_HEADER_BYTES..bytes.len() {
            for padding in [0, 64] {
                let mut torn = bytes[..cut].to_vec();
                torn.resize(cut + padding, 0);
                let records = boots(&torn).unwrap();
                assert_eq!(records, all[..records.len()], "cut at {cut}");
                assert!(records.len() < 6);
            }
        }
    }

    #[test]
    fn damage_in_the_last_group_is_a_torn_tail_and_before_it_corruption() {
        let (bytes, offsets) = grouped(&[2, 3, 2]);
        let last = offsets[2];
        for at in FILE_HEADER_BYTES..bytes.len() {
            let mut torn_end = bytes.clone();
            torn_end[at] ^= 0x5a;
            match boots(&torn_end) {
                Ok(records) => assert!(at >= last && records.len() >= 5, "byte {at}"),
                Err(Error::Corrupt { offset, .. }) => assert!(at < last && offset <= at as u64, "byte {at}"),
                Err(error) => panic!("byte {at}: {error}"),
            }
        }
    }

    #[test]
    fn a_compacted_journal_is_refused_wherever_it_is_damaged_or_cut() {
        let bytes = compact((0..4).map(boot));
        assert_eq!(boots(&bytes).unwrap().len(), 4);
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut torn_end = bytes.clone();
                torn_end[at] ^= 1 << bit;
                assert!(boots(&torn_end).is_err(), "bit {bit} of byte {at}");
            }
            for padding in [0, 64] {
                let mut cut = bytes[..at].to_vec();
                cut.resize(at + padding, 0);
                assert!(boots(&cut).is_err(), "cut at {at}");
            }
        }
    }

    #[test]
    fn damage_after_a_start_is_refused_before_anything_else_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let mut journal = Journal::open(&layout).unwrap();
        journal.append(&mut vec![boot(3)]).unwrap();
        journal.sync().unwrap();
        drop(journal);
        let len = Journal::open(&layout).unwrap().len as usize;
        let bytes = std::fs::read(layout.journal()).unwrap();
        for at in 0..len {
            let mut torn_end = bytes.clone();
            torn_end[at] ^= 1;
            std::fs::write(layout.journal(), &torn_end).unwrap();
            assert!(Journal::open(&layout).is_err(), "byte {at}");
            assert_eq!(std::fs::read(layout.journal()).unwrap(), torn_end, "byte {at}");
        }
        std::fs::write(layout.journal(), "").unwrap();
        assert!(matches!(Journal::open(&layout), Err(Error::Magic { .. })));
    }

    #[test]
    fn what_was_synced_is_there_after_reopening_and_compaction() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let mut journal = Journal::open(&layout).unwrap();
        for _ in 0..200 {
            journal.append(&mut (0..20).map(|id| boot(id * 100)).collect()).unwrap();
            journal.sync().unwrap();
        }
        journal.append(&mut vec![boot(3)]).unwrap();
        journal.sync().unwrap();
        assert!(journal.len < COMPACT_BYTES_MIN);
        drop(journal);
        let journal = Journal::open(&layout).unwrap();
        assert_eq!(journal.saved().boot.as_deref(), Some("boot-3-xxx"));
    }

    #[test]
    fn a_foreign_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        std::fs::write(layout.journal(), "something else").unwrap();
        assert!(matches!(Journal::open(&layout), Err(Error::Magic { .. })));
    }
}
