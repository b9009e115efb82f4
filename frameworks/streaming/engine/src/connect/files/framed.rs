//! The reader of one file of binary records. A [`Framing`] finds the records in the file's *frames*: the blocks of an
//! Avro container, or length-delimited Protobuf messages. An unbounded source follows (tails) a growing file frame by
//! frame.

use std::time::Instant;
use std::{fmt, io};

use super::lines::{BYTES_PER_READ, CLOSE_AFTER_IDLE};
use super::random_access::Cursor;
use super::source_file::SourceFile;
use crate::connect::{ConnectError, EndReason, Progress, ReadResult, Split};
use crate::format::{DecodeError, EXPANDED_BYTES_PER_READ};
use crate::state::codec::Reader;

const READ_AHEAD_BYTES: usize = 128 << 10;
const POSITION_VERSION: u8 = 1;

/// The position of the next record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The offset of the frame in the file.
    pub(super) offset: u64,
    /// The number of the frame's records that were read.
    pub(super) records: u64,
    /// True while the reader skips damaged data that it has already reported as a dead letter (a rejected record).
    pub(super) skipping: bool,
}

impl Position {
    /// The start of the frame at `offset`.
    pub(super) fn frame(offset: u64) -> Position {
        Position {
            offset,
            ..Position::default()
        }
    }

    fn encode(self) -> Vec<u8> {
        let (offset, records) = (self.offset.to_le_bytes(), self.records.to_le_bytes());
        [&[POSITION_VERSION][..], &offset, &records, &[u8::from(self.skipping)]].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Position> {
        let mut reader = Reader(bytes.strip_prefix(&[POSITION_VERSION])?);
        let position = Position {
            offset: reader.u64()?,
            records: reader.u64()?,
            skipping: reader.u8()? == 1,
        };
        reader.is_empty().then_some(position)
    }
}

/// A file with a read-ahead buffer.
#[derive(Debug)]
pub(super) struct BufferedFile {
    file: Cursor,
    pub(super) size: u64,
    /// True if no data after `size` will be read.
    pub(super) is_final: bool,
    start: u64,
    buffer: Vec<u8>,
}

impl BufferedFile {
    pub(super) fn new(file: Cursor) -> io::Result<BufferedFile> {
        Ok(BufferedFile {
            size: file.size()?,
            file,
            is_final: true,
            start: 0,
            buffer: Vec::new(),
        })
    }

    /// Returns the `length` bytes at `offset`, or fewer at the end of the file.
    pub(super) fn get(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let available = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = length.min(available);
        if offset < self.start || offset + length as u64 > self.start + self.buffer.len() as u64 {
            let read_ahead = length.max(READ_AHEAD_BYTES).min(available);
            self.buffer = self.file.read_range(offset, read_ahead)?;
            self.start = offset;
        }
        Ok(&self.buffer[(offset - self.start) as usize..][..length])
    }
}

/// The outcome of [`Framing::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// This many records were decoded or rejected.
    Records(usize),
    /// The file has no further complete frame.
    EndOfData,
    /// No later frame can be found, even if the file grows.
    EndOfFile,
}

/// An error that makes a whole file, or a frame, unreadable.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file ends inside its header")]
    #[cfg_attr(not(feature = "avro"), expect(dead_code, reason = "only Avro has a header"))]
    Truncated,
    #[error(transparent)]
    Invalid(#[from] DecodeError),
}

/// The layout of records in a file.
pub(super) trait Framing: fmt::Debug + Send {
    /// Decodes up to `rows_max` records of one frame, and advances `position`. A damaged frame becomes a dead letter,
    /// whose location starts with `name`.
    fn step(
        &mut self,
        name: &str,
        input: &mut BufferedFile,
        position: &mut Position,
        rows_max: usize,
        result: &mut ReadResult,
    ) -> Result<Step, FrameError>;

    /// See [`crate::format::Batcher::expanded_bytes`].
    fn expanded_bytes(&self) -> u64;

    /// Flushes the buffered rows into `result`.
    fn finish(&mut self, result: &mut ReadResult);
}

/// Reads one file of binary records.
#[derive(Debug)]
pub(super) struct FramedRecords {
    source_file: SourceFile,
    is_draining: bool,
    /// The size of a followed file when the drain reached it.
    drain_size: Option<u64>,
    /// `None` after the end.
    framing: Option<Box<dyn Framing>>,
    /// `None` after the end, and after an error.
    input: Option<BufferedFile>,
    position: Position,
    /// The size at which a followed file had no further frame, and since when.
    idle: Option<(u64, Instant)>,
}

impl FramedRecords {
    pub(super) fn open(
        source_file: SourceFile,
        framing: Box<dyn Framing>,
        position: Option<&[u8]>,
    ) -> Result<FramedRecords, ConnectError> {
        let position = position.map_or(Some(Position::default()), Position::decode);
        Ok(FramedRecords {
            position: position.ok_or_else(|| {
                ConnectError::permanent_msg("failed to restore a file source: its stored position has another format")
            })?,
            source_file,
            is_draining: false,
            drain_size: None,
            framing: Some(framing),
            input: None,
            idle: None,
        })
    }

    /// Opens the file. Returns `None` if a followed file no longer exists.
    fn open_input(&mut self) -> Result<Option<BufferedFile>, ConnectError> {
        let Some(file) = self.source_file.open_cursor()? else {
            let vanished = self.source_file.report_vanished(self.position.offset);
            return vanished.map(|()| None);
        };
        self.source_file.check_uncompressed(&file)?;
        let input = BufferedFile::new(file);
        input.map(Some).map_err(|error| self.source_file.io_error(error))
    }

    fn read_frames(
        &mut self,
        input: &mut BufferedFile,
        rows_max: usize,
        result: &mut ReadResult,
    ) -> Result<Step, FrameError> {
        let Some(framing) = &mut self.framing else {
            return Ok(Step::EndOfFile);
        };
        (input.size, input.is_final) = (input.file.size()?, self.source_file.bounded || self.is_draining);
        if input.size < self.position.offset {
            return Err(DecodeError::new("the file is shorter than the part that was already read").into());
        }
        // A writer that is faster than the job must not keep the drain from ending.
        if self.is_draining
            && !self.source_file.bounded
            && self.position.offset > *self.drain_size.get_or_insert(input.size)
        {
            return Ok(Step::EndOfData);
        }
        if !input.is_final && self.idle.is_some_and(|(size, _)| size == input.size) {
            return Ok(Step::EndOfData);
        }
        self.idle = None;
        let name = self.source_file.path.to_string_lossy();
        let (start, mut rows) = (self.position.offset, 0);
        let expanded_bytes_max = framing.expanded_bytes() + EXPANDED_BYTES_PER_READ;
        let step = loop {
            match framing.step(&name, input, &mut self.position, rows_max - rows, result) {
                Ok(Step::Records(count)) => rows += count,
                other => break other,
            }
            if rows >= rows_max
                || self.position.offset - start >= BYTES_PER_READ
                || framing.expanded_bytes() >= expanded_bytes_max
            {
                break Ok(Step::Records(rows));
            }
        };
        framing.finish(result);
        result.bytes += self.position.offset - start;
        step
    }

    /// Returns true if more frames may be appended to a file that was read to its end.
    fn is_followed(&mut self, input: &mut BufferedFile) -> bool {
        input.buffer = Vec::new();
        let (_, since) = *self.idle.get_or_insert((input.size, Instant::now()));
        !input.is_final && (since.elapsed() < CLOSE_AFTER_IDLE || self.source_file.is_matched())
    }
}

impl Split for FramedRecords {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if self.input.is_none() && self.framing.is_some() {
            self.input = self.open_input()?;
        }
        let Some(mut input) = self.input.take() else {
            self.framing = None;
            return Ok(Progress::End);
        };
        let progress = match self.read_frames(&mut input, rows_max, result) {
            Ok(Step::Records(_)) => Progress::More,
            Ok(Step::EndOfData) if self.is_followed(&mut input) => Progress::Waiting,
            Ok(Step::EndOfData | Step::EndOfFile) => {
                self.framing = None;
                return Ok(Progress::End);
            }
            Err(FrameError::Io(error)) => return Err(self.source_file.io_error(error)),
            Err(error @ FrameError::Truncated) => return Err(self.source_file.incomplete_error(error)),
            Err(FrameError::Invalid(error)) => {
                return Err(self.source_file.mismatch_error("unreadable", error));
            }
        };
        self.input = Some(input);
        Ok(progress)
    }

    fn drain(&mut self) {
        self.is_draining = true;
    }

    fn offset(&self) -> Option<u64> {
        Some(self.position.offset)
    }

    fn end_reason(&self) -> EndReason {
        EndReason::drained_if(self.is_draining && !self.source_file.bounded)
    }

    fn position(&self) -> Vec<u8> {
        self.position.encode()
    }
}
