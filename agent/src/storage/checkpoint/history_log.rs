//! The files with the records of finished tasks.
//!
//! ```text
//! history/<number>  = frame*
//! frame             = marker (4 bytes), crc32c u32, length u32, ended_us i64, record (length bytes)      little endian
//! ```
//! The checksum covers everything after it. The record is a `proffer.tasks.v1.Record`.
//!
//! Frames are appended to the newest file, a *segment*, without a sync, because the journal has their records too. The
//! segment is *sealed* before each compaction of the journal: it is synced, and gets no further frames. So only the newest
//! segment can lack records after a crash, and the journal supplies them. A record may be stored twice.
//!
//! Readers skip damaged bytes up to the next marker. It is not valid UTF-8, so no text in a record can imitate a frame.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proffer_files::modes::{PRIVATE_DIRECTORY, PRIVATE_FILE};
use proffer_proto::internal::tasks::Record;
use prost::Message as _;

const MARKER: &[u8; 4] = b"\xffPH1";
const HEADER_BYTES: usize = 20;

/// The history's files.
#[derive(Debug)]
pub struct HistoryLog {
    directory: PathBuf,
    active: Mutex<ActiveSegment>,
}

#[derive(Debug, Default)]
struct ActiveSegment {
    number: u64,
    /// Opened at the first write.
    file: Option<File>,
    length: u64,
    /// The frames that could not be written yet.
    unwritten: Vec<u8>,
}

/// An encoded record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame<'a> {
    pub(crate) ended_us: i64,
    pub(crate) encoded: &'a [u8],
}

impl Frame<'_> {
    pub(crate) fn decode(self) -> Option<Record> {
        Record::decode(self.encoded).ok()
    }

    pub(crate) fn stored_bytes(self) -> u64 {
        (HEADER_BYTES + self.encoded.len()) as u64
    }

    pub(crate) fn write(self, bytes: &mut Vec<u8>) {
        let mut checked = (self.encoded.len() as u32).to_le_bytes().to_vec();
        checked.extend(self.ended_us.to_le_bytes());
        checked.extend(self.encoded);
        bytes.extend(MARKER);
        bytes.extend(crc32c::crc32c(&checked).to_le_bytes());
        bytes.extend(checked);
    }
}

impl HistoryLog {
    /// Continues the newest segment with those of the journal's records that it lacks.
    pub(super) fn open(directory: PathBuf, journaled: Vec<Record>) -> Self {
        let number = numbers(&directory).unwrap_or_default().pop().unwrap_or_default();
        let path = segment_path(&directory, number);
        let bytes = fs::read(&path).unwrap_or_default();
        let stored = BTreeSet::from_iter(frames(&bytes).map(|frame| frame.encoded));
        let active = Mutex::new(ActiveSegment {
            number,
            length: path.metadata().map_or(0, |file| file.len()),
            ..ActiveSegment::default()
        });
        let log = Self { directory, active };
        let is_missing = |record: &Record| !stored.contains(&*record.encode_to_vec());
        log.append(journaled.into_iter().filter(is_missing));
        log
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Appends records. If the disk is full, they stay in memory until a later append or seal.
    pub(crate) fn append(&self, records: impl IntoIterator<Item = Record>) {
        let mut active = self.active.lock();
        for record in records {
            let (ended_us, encoded) = (record.ended_us(), &record.encode_to_vec());
            Frame { ended_us, encoded }.write(&mut active.unwritten);
        }
        if let Err(error) = active.write(&self.directory) {
            tracing::debug!(%error, "failed to write the records of finished tasks");
        }
    }

    /// Makes all records durable, and starts a new segment.
    pub(crate) fn seal(&self) -> io::Result<()> {
        let mut active = self.active.lock();
        active.write(&self.directory)?;
        if active.length > 0 {
            File::open(segment_path(&self.directory, active.number))?.sync_data()?;
            for directory in self.directory.ancestors().take(2) {
                File::open(directory)?.sync_all()?;
            }
            active.advance();
        }
        Ok(())
    }

    /// Starts a new segment after a failure, and drops the unwritten records.
    pub(super) fn abandon_segment(&self) {
        self.active.lock().advance();
    }

    /// Visits frames from the last to the first, and skips the segments that are not wanted.
    pub(crate) fn visit(
        &self,
        is_wanted: impl Fn(&Path) -> bool,
        mut visitor: impl FnMut(Frame<'_>),
    ) -> io::Result<()> {
        self.scan(is_wanted, |frame| {
            visitor(frame);
            true
        })
    }

    /// Visits frames from the last to the first, until `visitor` returns false.
    pub(crate) fn visit_while(&self, visitor: impl FnMut(Frame<'_>) -> bool) -> io::Result<()> {
        self.scan(|_| true, visitor)
    }

    fn scan(&self, is_wanted: impl Fn(&Path) -> bool, mut visitor: impl FnMut(Frame<'_>) -> bool) -> io::Result<()> {
        let mut visit = |bytes: &[u8]| Vec::from_iter(frames(bytes)).into_iter().rev().all(&mut visitor);
        // These go first, because they may move to a file meanwhile.
        let unwritten = self.active.lock().unwritten.clone();
        if !visit(&unwritten) {
            return Ok(());
        }
        for number in numbers(&self.directory)?.into_iter().rev() {
            let path = segment_path(&self.directory, number);
            if !is_wanted(&path) {
                continue;
            }
            let bytes = match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                bytes => bytes?,
            };
            if !visit(&bytes) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the paths of the sealed segments, newest first.
    pub(crate) fn sealed_segments(&self) -> io::Result<Vec<PathBuf>> {
        let active = self.active.lock().number;
        let sealed = numbers(&self.directory)?.into_iter().filter(|number| *number < active);
        Ok(sealed
            .rev()
            .map(|number| segment_path(&self.directory, number))
            .collect())
    }
}

impl ActiveSegment {
    fn write(&mut self, directory: &Path) -> io::Result<()> {
        if self.unwritten.is_empty() {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let mut builder = fs::DirBuilder::new();
                builder.recursive(true).mode(PRIVATE_DIRECTORY).create(directory)?;
                let mut options = File::options();
                options.write(true).create(true).truncate(false).mode(PRIVATE_FILE);
                self.file.insert(options.open(segment_path(directory, self.number))?)
            }
        };
        file.write_all_at(&self.unwritten, self.length)?;
        self.length += std::mem::take(&mut self.unwritten).len() as u64;
        Ok(())
    }

    fn advance(&mut self) {
        *self = Self {
            number: self.number + 1,
            ..Self::default()
        };
    }
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}"))
}

/// Returns the numbers of the segments in ascending order.
fn numbers(directory: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.flatten(),
    };
    let mut numbers = Vec::from_iter(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()));
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the intact frames of a segment.
pub(crate) fn frames(mut rest: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            if let Some(frame) = parse(rest) {
                rest = &rest[HEADER_BYTES + frame.encoded.len()..];
                return Some(frame);
            }
            rest = &rest[1..];
        }
        None
    })
}

fn parse(bytes: &[u8]) -> Option<Frame<'_>> {
    let (crc, checked) = bytes.strip_prefix(MARKER)?.split_first_chunk()?;
    let (length, rest) = checked.split_first_chunk()?;
    let (ended_us, rest) = rest.split_first_chunk()?;
    let encoded = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let checked = &checked[..length.len() + ended_us.len() + encoded.len()];
    (crc32c::crc32c(checked) == u32::from_le_bytes(*crc)).then_some(Frame {
        ended_us: i64::from_le_bytes(*ended_us),
        encoded,
    })
}
