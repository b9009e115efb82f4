//! The reader of one line-based file. It decompresses the file, tails it if the source is unbounded, detects
//! truncation, and encodes its read position for snapshots.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::{Duration, Instant};

use encoding_rs_io::DecodeReaderBytesBuilder;
use proffer_files::platform::FileExt;

use super::compression::Compression;
use super::copytruncate::find_copy;
use super::fingerprint::Fingerprint;
use super::random_access::Cursor;
use super::source_file::{OpenFile, SourceFile};
use crate::batch::ROWS_MAX;
use crate::connect::{ConnectError, EndReason, Progress, ReadResult, Split};
use crate::format::{ArrayLines, DecodeError, Decoding, LinePosition, LineReader};

/// The number of bytes to read before yielding, however few rows they contain.
pub(super) const BYTES_PER_READ: u64 = 4 << 20;
/// A tailed file whose name no longer matches the source's pattern is closed after it has not grown for this long.
pub(super) const CLOSE_AFTER_IDLE: Duration = Duration::from_secs(10);
/// With more open files than this, read-ahead buffers are released after each read.
const READ_AHEAD_FILES_MAX: usize = 16;
/// A read-ahead buffer with this many bytes is never released, because it holds part of a long line.
const RELEASE_BYTES_MAX: usize = 256 << 10;

/// The stored value for an unknown line count.
const UNKNOWN_LINE_COUNT: u64 = u64::MAX;

/// Encodes a read position for a snapshot: the offset in the decompressed text, whether an oversized line is being
/// skipped, the line count, and, for a tailed file, its fingerprint (a hash of samples of its content).
fn encode_position(position: LinePosition, fingerprint: Option<Fingerprint>) -> Vec<u8> {
    let mut bytes = position.offset.to_le_bytes().to_vec();
    bytes.push(u8::from(position.skipping));
    let newlines = position.newlines.or(fingerprint.map(|_| UNKNOWN_LINE_COUNT));
    bytes.extend(newlines.iter().flat_map(|newlines| newlines.to_le_bytes()));
    bytes.extend(fingerprint.into_iter().flat_map(Fingerprint::to_bytes));
    bytes
}

fn decode_position(bytes: &[u8]) -> Option<(LinePosition, Option<Fingerprint>)> {
    let (offset, rest) = bytes.split_first_chunk()?;
    let (skipping, rest) = rest.split_first()?;
    // Positions that older releases stored lack the line count or the fingerprint.
    let (newlines, fingerprint) = match rest {
        [] => (None, None),
        rest => {
            let (newlines, fingerprint) = rest.split_first_chunk()?;
            let fingerprint = match fingerprint {
                [] => None,
                fingerprint => Some(Fingerprint::from_bytes(fingerprint)?),
            };
            (Some(u64::from_le_bytes(*newlines)), fingerprint)
        }
    };
    let position = LinePosition {
        offset: u64::from_le_bytes(*offset),
        skipping: *skipping == 1,
        newlines: newlines.filter(|newlines| *newlines != UNKNOWN_LINE_COUNT),
    };
    Some((position, fingerprint))
}

/// The fingerprint in a stored position, if it has one.
pub(super) fn stored_fingerprint(position: &[u8]) -> Option<Fingerprint> {
    decode_position(position)?.1
}

enum Input {
    Plain(File),
    /// A file that is still empty, so its encoding cannot be detected yet.
    Empty(File),
    /// An S3 object that needs no conversion. It cannot be tailed.
    Object(Cursor),
    /// A compressed or UTF-16 file, converted to UTF-8 while it is read. It cannot be tailed.
    Converted(Box<dyn Read + Send>),
    /// A JSON array, converted to one line per element. Its line numbers differ from those of the file.
    Array(Box<dyn Read + Send>),
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Input::Plain(file) | Input::Empty(file) => f.debug_tuple("Plain").field(file).finish(),
            Input::Object(object) => object.fmt(f),
            Input::Converted(_) | Input::Array(_) => f.write_str("Converted"),
        }
    }
}

/// The number of bytes inspected to detect the kind of file.
const HEAD_BYTES: usize = 256;

impl Input {
    fn new(file: OpenFile, path: &Path, decoding: &Decoding) -> io::Result<Input> {
        let mut head = [0; HEAD_BYTES];
        let length = match &file {
            OpenFile::Local(file) => file.read_at(&mut head, 0)?,
            OpenFile::Object(object) => object.at(0).read(&mut head)?,
        };
        let head = &head[..length];
        let compression = Compression::detect(path, head);
        let utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
        if compression.is_none() && !utf16 && !decoding.is_array(head) {
            return Ok(match file {
                OpenFile::Local(file) if head.is_empty() => Input::Empty(file),
                OpenFile::Local(file) => Input::Plain(file),
                OpenFile::Object(object) => Input::Object(object),
            });
        }
        let mut bytes: Box<dyn Read + Send> = match file {
            OpenFile::Local(file) => Box::new(file),
            OpenFile::Object(object) => Box::new(object),
        };
        if let Some(compression) = compression {
            bytes = compression.decompress(bytes)?;
        }
        // This transcodes only if there is a UTF-16 byte order mark.
        let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(bytes);
        let mut text = BufReader::new(text);
        Ok(match decoding.is_array(text.fill_buf()?) {
            true => Input::Array(Box::new(ArrayLines::new(text))),
            false => Input::Converted(Box::new(text)),
        })
    }

    /// Seeks or skips from the start to offset `to`.
    fn skip_to(&mut self, to: u64) -> io::Result<()> {
        match self {
            Input::Plain(file) | Input::Empty(file) => file.seek(SeekFrom::Start(to)).map(drop),
            Input::Object(object) => {
                *object = object.at(to);
                Ok(())
            }
            Input::Converted(input) | Input::Array(input) => {
                match io::copy(&mut input.by_ref().take(to), &mut io::sink())? == to {
                    true => Ok(()),
                    false => Err(io::ErrorKind::UnexpectedEof.into()),
                }
            }
        }
    }

    fn reader(&mut self) -> &mut dyn Read {
        match self {
            Input::Plain(file) | Input::Empty(file) => file,
            Input::Object(object) => object,
            Input::Converted(input) | Input::Array(input) => input,
        }
    }
}

/// Reads one line-based file.
#[derive(Debug)]
pub(super) struct FileLines {
    source_file: SourceFile,
    decoding: Decoding,
    /// True if the job is draining, so the file ends at its current size.
    is_draining: bool,
    /// The size of a tailed file when the drain reached it.
    drain_size: Option<u64>,
    /// `None` after the end, or if it must be reopened.
    input: Option<Input>,
    reader: LineReader,
    ended: bool,
    /// The time since which the file has not grown.
    idle_since: Option<Instant>,
    /// The fingerprint at the last read or open. Only used for tailed files.
    fingerprint: Option<Fingerprint>,
    /// True if log rotation has copied and truncated the file, and `input` is the copy.
    is_reading_copy: bool,
    /// True if the file may have been truncated and rewritten since the last check.
    needs_truncation_check: bool,
}

impl FileLines {
    pub(super) fn open(
        source_file: SourceFile,
        decoding: &Decoding,
        position: Option<&[u8]>,
    ) -> Result<FileLines, ConnectError> {
        let (start, fingerprint) = match position {
            None => (LinePosition::BEGINNING, None),
            Some(position) => decode_position(position).ok_or_else(|| {
                ConnectError::permanent_msg("failed to restore a file source: its stored position is truncated")
            })?,
        };
        let mut file = FileLines {
            source_file,
            decoding: decoding.clone(),
            is_draining: false,
            drain_size: None,
            input: None,
            reader: LineReader::new(decoding),
            ended: false,
            idle_since: None,
            fingerprint,
            is_reading_copy: false,
            needs_truncation_check: false,
        };
        file.reader.lines.seek(start);
        file.reopen()?;
        Ok(file)
    }

    /// Reports an unusable header, and rewinds, so that the file is read again if it is repaired.
    fn header_error(&mut self, decode_error: DecodeError) -> ConnectError {
        self.input = None;
        self.reader.lines.seek(LinePosition::BEGINNING);
        self.source_file.mismatch_error("invalid header", decode_error)
    }

    /// Opens the file under its current name. Returns `None` if it no longer exists.
    fn open_input(&mut self) -> Result<Option<Input>, ConnectError> {
        let Some(file) = self.source_file.open()? else {
            return Ok(None);
        };
        let input = Input::new(file, &self.source_file.path, &self.decoding);
        input.map(Some).map_err(|error| self.source_file.read_error(error))
    }

    /// Opens the file, and seeks to the next line.
    fn reopen(&mut self) -> Result<(), ConnectError> {
        let mut position = self.reader.lines.position();
        let Some(mut input) = self.open_input()? else {
            return self.handle_vanished();
        };
        // Only a plain file has a fingerprint, so the position is not one in the converted text.
        if matches!(input, Input::Converted(_) | Input::Array(_)) && self.fingerprint.take().is_some() {
            self.reader.restart(&self.decoding);
            position = LinePosition::BEGINNING;
        }
        if matches!(input, Input::Array(_)) {
            position.newlines = None;
        }
        if self.is_truncated(&input) {
            (self.input, self.needs_truncation_check) = (Some(input), true);
            return Ok(());
        }
        if position.offset > 0 {
            self.read_header(&mut input, position)?;
            match self.open_input()? {
                Some(reopened) => input = reopened,
                None => return self.handle_vanished(),
            }
        }
        input
            .skip_to(position.offset)
            .map_err(|error| self.source_file.read_error(error))?;
        self.reader.lines.seek(position);
        self.input = Some(input);
        self.needs_truncation_check = true;
        if self.fingerprint.is_none() {
            let length = || Some(self.plain()?.metadata().ok()?.len());
            let offset = Some(position.offset).filter(|offset| *offset > 0);
            self.update_fingerprint(offset.or_else(length).unwrap_or(0));
        }
        Ok(())
    }

    fn plain(&self) -> Option<&File> {
        match &self.input {
            Some(Input::Plain(file)) => Some(file),
            _ => None,
        }
    }

    /// Returns true if the file no longer matches its fingerprint, even if it has grown again.
    fn is_truncated(&self, input: &Input) -> bool {
        let (Input::Plain(file) | Input::Empty(file)) = input else {
            return false;
        };
        // Ignore I/O errors here: the next read reports them.
        let is_match = |fingerprint: Fingerprint| fingerprint.matches_file(file).unwrap_or(true);
        !self.is_reading_copy && self.fingerprint.is_some_and(|fingerprint| !is_match(fingerprint))
    }

    /// Returns true if the file was truncated and rewritten. Checks once, and only if there is new data.
    fn is_rewritten(&mut self) -> bool {
        let read_offset = self.reader.lines.read_offset();
        let has_more = |file: &File| file.metadata().is_ok_and(|metadata| metadata.len() > read_offset);
        if !self.needs_truncation_check || !self.plain().is_some_and(has_more) {
            return false;
        }
        self.needs_truncation_check = false;
        self.input.as_ref().is_some_and(|input| self.is_truncated(input))
    }

    /// Records the fingerprint of a tailed file at `offset`.
    fn update_fingerprint(&mut self, offset: u64) {
        if let Some(file) = self.plain()
            && !self.source_file.bounded
            && self.fingerprint.is_none_or(|fingerprint| fingerprint.offset != offset)
            && let Ok(Some(fingerprint)) = Fingerprint::compute(file, offset)
        {
            self.fingerprint = Some(fingerprint);
        }
    }

    fn handle_vanished(&mut self) -> Result<(), ConnectError> {
        self.source_file.report_vanished(self.reader.lines.position().offset)?;
        self.ended = true;
        Ok(())
    }

    /// Reads the header and detects the line ending, for a file that is resumed at `position`.
    fn read_header(&mut self, input: &mut Input, position: LinePosition) -> Result<(), ConnectError> {
        self.reader.lines.seek(LinePosition::BEGINNING);
        let read = self.read_first_lines(input);
        self.reader.lines.seek(position);
        read
    }

    fn read_first_lines(&mut self, input: &mut Input) -> Result<(), ConnectError> {
        while self.reader.wants_header() || self.reader.lines.position().offset == 0 {
            let read = match self.reader.wants_header() {
                true => self.reader.read(1, |_| String::new(), &mut ReadResult::default()),
                false => Ok(self.reader.lines.next().is_some()),
            };
            if !read.map_err(|error| self.source_file.mismatch_error("invalid header", error))? {
                let filled = self.reader.lines.fill(input.reader());
                if filled.map_err(|error| self.source_file.read_error(error))? == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    fn read_rows(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if let Some(Input::Empty(file)) = &self.input
            && file.metadata().is_ok_and(|metadata| metadata.len() > 0)
        {
            self.reopen()?;
        }
        let mut remaining = rows_max;
        loop {
            let path = &self.source_file.path;
            let location = |position| format!("{}:{position}", path.display());
            let decoded = match self.reader.take(remaining, location, result) {
                Ok(decoded) => decoded,
                Err(decode_error) => return Err(self.header_error(decode_error)),
            };
            remaining -= decoded;
            if remaining == 0 || result.bytes >= BYTES_PER_READ {
                return Ok(Progress::More);
            }
            if self.is_rewritten() {
                self.restart(result)?;
                return Ok(Progress::More);
            }
            match self.fill() {
                Ok(0) => return self.handle_eof(result),
                Ok(read) => result.bytes += read as u64,
                Err(error) => {
                    // A decompressor cannot continue after an error.
                    self.input = None;
                    return Err(self.source_file.read_error(error));
                }
            }
        }
    }

    fn fill(&mut self) -> io::Result<usize> {
        let read = match &mut self.input {
            Some(Input::Empty(_)) | None => 0,
            // Checking the size is cheaper than allocating a buffer for an empty read.
            Some(Input::Plain(file)) if file.metadata()?.len() <= self.reader.lines.read_offset() => 0,
            Some(input) => self.reader.lines.fill(input.reader())?,
        };
        if read > 0 {
            self.idle_since = None;
        }
        Ok(read)
    }

    fn handle_eof(&mut self, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        let Some(Input::Plain(file) | Input::Empty(file)) = &mut self.input else {
            return self.end(result);
        };
        let size = file.metadata().map(|metadata| metadata.len());
        let known_size = self.fingerprint.map_or(0, |fingerprint| fingerprint.offset);
        let known_size = known_size.max(self.reader.lines.read_offset());
        if self.is_reading_copy || size.map_err(|error| self.source_file.read_error(error))? < known_size {
            self.restart(result)?;
            return Ok(Progress::More);
        }
        if self.source_file.bounded || self.is_draining {
            return self.end(result);
        }
        self.needs_truncation_check = true;
        self.reader.lines.shrink_buffer();
        let idle = self.idle_since.get_or_insert_with(Instant::now).elapsed();
        match idle < CLOSE_AFTER_IDLE || self.source_file.is_matched() {
            true => Ok(Progress::Waiting),
            false => self.end(result),
        }
    }

    /// Handles a truncation: finishes reading in the copy if there is one, and then restarts the file. Unread data
    /// without a copy is lost.
    fn restart(&mut self, result: &mut ReadResult) -> Result<(), ConnectError> {
        let copy = self.fingerprint.filter(|_| !self.is_reading_copy);
        if let Some((path, file)) = copy.and_then(|fingerprint| find_copy(&self.source_file.path, fingerprint)) {
            tracing::info!(path = %path.display(), "log was copied and truncated; reading the rest from the copy");
            return self.switch_to_copy(file);
        }
        let lines = &self.reader.lines;
        if !self.is_reading_copy {
            tracing::warn!(path = %self.source_file.path.display(), offset = lines.read_offset(), "file was truncated; reading it from the start");
        }
        if !lines.partial().is_empty() {
            let location = format!("{}:{}", self.source_file.path.display(), lines.position());
            let decode_error = DecodeError::new("incomplete line: the file was truncated");
            result.reject(&decode_error, location, lines.partial());
        }
        self.reader.restart(&self.decoding);
        (self.input, self.fingerprint, self.is_reading_copy) = (None, None, false);
        Ok(())
    }

    fn switch_to_copy(&mut self, file: File) -> Result<(), ConnectError> {
        let (mut input, position) = (Input::Plain(file), self.reader.lines.position());
        if position.offset > 0 {
            self.read_header(&mut input, position)?;
        }
        input
            .skip_to(position.offset)
            .map_err(|error| self.source_file.read_error(error))?;
        self.reader.lines.seek(position);
        (self.input, self.is_reading_copy) = (Some(input), true);
        Ok(())
    }

    fn end(&mut self, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        self.reader.lines.end();
        let path = &self.source_file.path;
        let location = |position| format!("{}:{position}", path.display());
        // The buffered rest may be several lines; see [`Lines`](crate::format::Lines).
        loop {
            match self.reader.read(ROWS_MAX, location, result) {
                Ok(true) => {}
                Ok(false) => break,
                Err(decode_error) => return Err(self.header_error(decode_error)),
            }
        }
        if let Some(decode_error) = self.reader.skip_rows_error() {
            result.reject(&decode_error, path.display().to_string(), b"");
        }
        self.reader.lines.shrink_buffer();
        self.input = None;
        self.ended = true;
        Ok(Progress::End)
    }

    /// Releases the read-ahead buffer. The data is still in the page cache.
    fn release_read_ahead(&mut self) -> io::Result<()> {
        if let Some(Input::Plain(file)) = &mut self.input
            && (1..RELEASE_BYTES_MAX).contains(&self.reader.lines.partial().len())
        {
            let position = self.reader.lines.position();
            file.seek(SeekFrom::Start(position.offset))?;
            self.reader.lines.seek(position);
            self.reader.lines.shrink_buffer();
        }
        Ok(())
    }
}

impl Split for FileLines {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if !self.ended && self.input.is_none() {
            self.reopen()?;
        }
        if self.ended {
            return Ok(Progress::End);
        }
        if self.is_draining
            && self.drain_size.is_none()
            && !self.source_file.bounded
            && let Some(Input::Plain(file) | Input::Empty(file)) = &self.input
            && !self.is_reading_copy
        {
            self.drain_size = file.metadata().ok().map(|metadata| metadata.len());
        }
        let progress = self.read_rows(rows_max, result);
        self.reader.finish(result);
        match self.reader.lines.position().offset {
            0 => {}
            offset => self.update_fingerprint(offset),
        }
        if matches!(progress, Ok(Progress::More)) && self.source_file.open_files() > READ_AHEAD_FILES_MAX {
            self.release_read_ahead()
                .map_err(|error| self.source_file.read_error(error))?;
        }
        // A writer that is faster than the job must not keep the drain from ending.
        let is_drained = self
            .drain_size
            .is_some_and(|size| self.reader.lines.position().offset > size);
        if is_drained && self.plain().is_some() && !self.is_reading_copy {
            return progress.map(|_| Progress::End);
        }
        progress
    }

    fn offset(&self) -> Option<u64> {
        Some(self.reader.lines.position().offset)
    }

    fn end_reason(&self) -> EndReason {
        EndReason::drained_if(self.drain_size.is_some())
    }

    /// A last line without a newline is read too.
    fn drain(&mut self) {
        self.is_draining = true;
    }

    fn position(&self) -> Vec<u8> {
        encode_position(self.reader.lines.position(), self.fingerprint)
    }
}
