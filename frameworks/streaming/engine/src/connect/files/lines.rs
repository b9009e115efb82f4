//! One file of lines, from a position on.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use super::copies::find_copy;
use super::fingerprint::Fingerprint;
use super::located::Located;
use super::packed::is_packed;
use crate::batch::ROWS_MAX;
use crate::connect::{ConnectError, Intake, Progress, Rejected, Split};
use crate::format::{ArrayLines, Decoding, LineReader, Mark, Unfit};

/// So many bytes are read before others have their turn, even if they have few rows.
const TURN_BYTES: u64 = 4 << 20;
/// How long a file whose name no longer matches must not have grown before it is let go.
const LINGER: Duration = Duration::from_secs(10);
/// With more files than that, none keeps what it has read ahead.
const AHEAD_MAX: usize = 16;
/// More than that is kept all the same: it is part of a long line.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// How many lines were before a place where that is not known.
const UNCOUNTED: u64 = u64::MAX;

/// Writes down how far a file was read: the offset, whether a line is being passed over, and how many lines were before, each
/// of what is packed in it, where a file is compressed; and what it had, where it is followed.
fn write_position(mark: Mark, had: Option<Fingerprint>) -> Vec<u8> {
    let mut bytes = mark.offset.to_le_bytes().to_vec();
    bytes.push(u8::from(mark.skipping));
    let newlines = mark.newlines.or(had.map(|_| UNCOUNTED));
    bytes.extend(newlines.iter().flat_map(|newlines| newlines.to_le_bytes()));
    bytes.extend(had.into_iter().flat_map(Fingerprint::to_bytes));
    bytes
}

fn read_position(bytes: &[u8]) -> Option<(Mark, Option<Fingerprint>)> {
    let (offset, rest) = bytes.split_first_chunk()?;
    let (skipping, rest) = rest.split_first()?;
    // Lines were not always counted, nor was it written down what a file had.
    let (newlines, had) = match rest {
        [] => (None, None),
        rest => {
            let (newlines, had) = rest.split_first_chunk()?;
            let had = match had {
                [] => None,
                had => Some(Fingerprint::from_bytes(had)?),
            };
            (Some(u64::from_le_bytes(*newlines)), had)
        }
    };
    let mark = Mark {
        offset: u64::from_le_bytes(*offset),
        skipping: *skipping == 1,
        newlines: newlines.filter(|newlines| *newlines != UNCOUNTED),
    };
    Some((mark, had))
}

/// What a file had as far as it was read, if its position says that.
pub(super) fn fingerprint_of(position: &[u8]) -> Option<Fingerprint> {
    read_position(position)?.1
}

enum Input {
    Plain(File),
    /// Nothing is in it: what will be, nobody knows yet.
    Empty(File),
    /// Compressed, or not in UTF-8: it is read once, from its beginning to its end.
    Converted(Box<dyn Read + Send>),
    /// The same for an array, whose lines are not those of the file.
    Array(Box<dyn Read + Send>),
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Input::Plain(file) | Input::Empty(file) => f.debug_tuple("Plain").field(file).finish(),
            Input::Converted(_) | Input::Array(_) => f.write_str("Converted"),
        }
    }
}

/// How much of a file says what it is.
const HEAD_BYTES: usize = 256;

impl Input {
    fn new(file: File, path: &Path, decoding: &Decoding) -> io::Result<Input> {
        let mut head = [0; HEAD_BYTES];
        let length = file.read_at(&mut head, 0)?;
        let head = &head[..length];
        let packed = is_packed(path);
        let utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
        if !packed && !utf16 && !decoding.is_array(head) {
            return Ok(match head.is_empty() {
                true => Input::Empty(file),
                false => Input::Plain(file),
            });
        }
        let bytes: Box<dyn Read + Send> = match packed {
            true => Box::new(MultiGzDecoder::new(file)),
            false => Box::new(file),
        };
        // Without the byte order mark of UTF-16 everything stays as it is.
        let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(bytes);
        let mut text = BufReader::new(text);
        Ok(match decoding.is_array(text.fill_buf()?) {
            true => Input::Array(Box::new(ArrayLines::new(text))),
            false => Input::Converted(Box::new(text)),
        })
    }

    /// Goes to a place, from the beginning.
    fn pass(&mut self, to: u64) -> io::Result<()> {
        match self {
            Input::Plain(file) | Input::Empty(file) => file.seek(SeekFrom::Start(to)).map(drop),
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
            Input::Converted(input) | Input::Array(input) => input,
        }
    }
}

/// One file of lines.
#[derive(Debug)]
pub(super) struct FileLines {
    located: Located,
    decoding: Decoding,
    bounded: bool,
    /// The job ends, and with it what is read.
    drains: bool,
    /// None when it has ended, or is to be opened again.
    input: Option<Input>,
    reader: LineReader,
    ended: bool,
    /// Since when it has not grown.
    quiet_since: Option<Instant>,
    /// What it had when it was read last, or opened. Only that of a followed file is of use.
    had: Option<Fingerprint>,
    /// It was cut back, and the input is a copy of what it had.
    in_copy: bool,
    /// It may have been cut back, and written anew, since that was looked at last.
    unchecked: bool,
}

impl FileLines {
    pub(super) fn open(
        located: Located,
        decoding: &Decoding,
        bounded: bool,
        position: Option<&[u8]>,
    ) -> Result<FileLines, ConnectError> {
        let (begin, had) = match position {
            None => (Mark::BEGINNING, None),
            Some(position) => {
                read_position(position).ok_or_else(|| ConnectError::gone("the position in a file is cut off"))?
            }
        };
        let mut file = FileLines {
            located,
            decoding: decoding.clone(),
            bounded,
            drains: false,
            input: None,
            reader: LineReader::new(decoding),
            ended: false,
            quiet_since: None,
            had,
            in_copy: false,
            unchecked: false,
        };
        file.reader.lines.seek(begin);
        file.reopen()?;
        Ok(file)
    }

    /// The names of the columns cannot be used. The file is read again, should somebody mend it.
    fn wrong_header(&mut self, unfit: Unfit) -> ConnectError {
        self.input = None;
        self.reader.lines.seek(Mark::BEGINNING);
        self.located.misfit("its header is wrong", unfit, self.bounded)
    }

    fn unreadable(&self, error: io::Error) -> ConnectError {
        self.located.unreadable(error, self.bounded)
    }

    fn find(&mut self) -> Result<Option<Input>, ConnectError> {
        let Some(file) = self.located.open()? else {
            return Ok(None);
        };
        let input = Input::new(file, &self.located.path, &self.decoding);
        input.map(Some).map_err(|error| self.unreadable(error))
    }

    /// Opens the file and goes to where its next line begins.
    fn reopen(&mut self) -> Result<(), ConnectError> {
        let mut mark = self.reader.lines.mark();
        let Some(mut input) = self.find()? else {
            return self.gone();
        };
        if matches!(input, Input::Array(_)) {
            mark.newlines = None;
        }
        if self.is_cut_back(&input) {
            (self.input, self.unchecked) = (Some(input), true);
            return Ok(());
        }
        if mark.offset > 0 {
            self.read_head(&mut input, mark)?;
            match self.find()? {
                Some(again) => input = again,
                None => return self.gone(),
            }
        }
        input.pass(mark.offset).map_err(|error| self.unreadable(error))?;
        self.reader.lines.seek(mark);
        self.input = Some(input);
        self.unchecked = true;
        if self.had.is_none() {
            let length = || {
                self.plain()
                    .and_then(|file| file.metadata().ok())
                    .map_or(0, |metadata| metadata.len())
            };
            self.remember(if mark.offset > 0 { mark.offset } else { length() });
        }
        Ok(())
    }

    fn plain(&self) -> Option<&File> {
        match &self.input {
            Some(Input::Plain(file)) => Some(file),
            _ => None,
        }
    }

    /// Whether a file lacks what it had, though it may be longer by now.
    fn is_cut_back(&self, input: &Input) -> bool {
        let (Input::Plain(file) | Input::Empty(file)) = input else {
            return false;
        };
        // What cannot be read is found out by reading.
        let has = |had: Fingerprint| had.is_of(file).unwrap_or(true);
        !self.in_copy && self.had.is_some_and(|had| !has(had))
    }

    /// Whether there is more in place of what the file had. Looks only where there is more, and once.
    fn is_written_anew(&mut self) -> bool {
        let read_to = self.reader.lines.read_to();
        let has_more = |file: &File| file.metadata().is_ok_and(|metadata| metadata.len() > read_to);
        if !self.unchecked || !self.plain().is_some_and(has_more) {
            return false;
        }
        self.unchecked = false;
        self.input.as_ref().is_some_and(|input| self.is_cut_back(input))
    }

    /// Remembers what a followed file has before a place.
    fn remember(&mut self, offset: u64) {
        if let Some(file) = self.plain()
            && !self.bounded
            && self.had.is_none_or(|had| had.offset != offset)
            && let Ok(Some(had)) = Fingerprint::of(file, offset)
        {
            self.had = Some(had);
        }
    }

    fn gone(&mut self) -> Result<(), ConnectError> {
        let error = self.located.gone(&format!("{} bytes", self.reader.lines.mark().offset));
        if self.bounded {
            return Err(error);
        }
        // A log that was rotated and removed while nobody read it.
        tracing::warn!(error = %error, "does not follow a file");
        self.ended = true;
        Ok(())
    }

    /// Reads the header and the kind of line end from a file that is continued at `mark`.
    fn read_head(&mut self, input: &mut Input, mark: Mark) -> Result<(), ConnectError> {
        self.reader.lines.seek(Mark::BEGINNING);
        let read = self.read_first_lines(input);
        self.reader.lines.seek(mark);
        read
    }

    fn read_first_lines(&mut self, input: &mut Input) -> Result<(), ConnectError> {
        while self.reader.wants_header() || self.reader.lines.mark().offset == 0 {
            let read = match self.reader.wants_header() {
                true => self.reader.read(1, |_| String::new(), &mut Intake::default()),
                false => Ok(self.reader.lines.next().is_some()),
            };
            if !read.map_err(|unfit| self.located.misfit("its header is wrong", unfit, self.bounded))? {
                let filled = self.reader.lines.fill(input.reader());
                if filled.map_err(|error| self.unreadable(error))? == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    fn read_rows(&mut self, rows_max: usize, intake: &mut Intake) -> Result<Progress, ConnectError> {
        if let Some(Input::Empty(file)) = &self.input
            && file.metadata().is_ok_and(|metadata| metadata.len() > 0)
        {
            self.reopen()?;
        }
        let mut left = rows_max;
        loop {
            let path = &self.located.path;
            let place = |mark| format!("{}:{mark}", path.display());
            let taken = match self.reader.take(left, place, intake) {
                Ok(taken) => taken,
                Err(unfit) => return Err(self.wrong_header(unfit)),
            };
            left -= taken;
            if left == 0 || intake.bytes >= TURN_BYTES {
                return Ok(Progress::More);
            }
            if self.is_written_anew() {
                self.restart(intake)?;
                return Ok(Progress::More);
            }
            match self.fill() {
                Ok(0) => return self.at_end(intake),
                Ok(read) => intake.bytes += read as u64,
                Err(error) => {
                    // A decompressor does not go on behind an error.
                    self.input = None;
                    return Err(self.unreadable(error));
                }
            }
        }
    }

    fn fill(&mut self) -> io::Result<usize> {
        let read = match &mut self.input {
            Some(Input::Empty(_)) | None => 0,
            // Asking is cheaper than making room for nothing.
            Some(Input::Plain(file)) if file.metadata()?.len() <= self.reader.lines.read_to() => 0,
            Some(input) => self.reader.lines.fill(input.reader())?,
        };
        if read > 0 {
            self.quiet_since = None;
        }
        Ok(read)
    }

    fn at_end(&mut self, intake: &mut Intake) -> Result<Progress, ConnectError> {
        let Some(Input::Plain(file) | Input::Empty(file)) = &mut self.input else {
            return self.end(intake);
        };
        let size = file.metadata().map(|metadata| metadata.len());
        let had = self.had.map_or(0, |had| had.offset).max(self.reader.lines.read_to());
        if self.in_copy || size.map_err(|error| self.unreadable(error))? < had {
            self.restart(intake)?;
            return Ok(Progress::More);
        }
        if self.bounded || self.drains {
            return self.end(intake);
        }
        self.unchecked = true;
        self.reader.lines.rest();
        let quiet = self.quiet_since.get_or_insert_with(Instant::now).elapsed();
        if quiet < LINGER {
            return Ok(Progress::Waiting);
        }
        match self.located.is_matched() {
            true => Ok(Progress::Waiting),
            false => self.end(intake),
        }
    }

    /// The file was cut back: reads on in the copy that was made before, if there is one, and then the file from its start. What was cut off
    /// and is in no copy is lost.
    fn restart(&mut self, intake: &mut Intake) -> Result<(), ConnectError> {
        let copy = self.had.filter(|_| !self.in_copy);
        if let Some((path, file)) = copy.and_then(|had| find_copy(&self.located.path, had)) {
            tracing::info!(path = %path.display(), "a log was copied and truncated: reads the rest of the copy");
            return self.enter_copy(file);
        }
        let lines = &self.reader.lines;
        if !self.in_copy {
            tracing::warn!(path = %self.located.path.display(), offset = lines.read_to(), "file was truncated: reads it from its start");
        }
        if !lines.partial().is_empty() {
            let place = format!("{}:{}", self.located.path.display(), lines.mark());
            let unfit = Unfit::new("cut off: the file was truncated");
            intake.rejected.push(Rejected::new(&unfit, place, lines.partial()));
        }
        self.reader.restart(&self.decoding);
        (self.input, self.had, self.in_copy) = (None, None, false);
        Ok(())
    }

    fn enter_copy(&mut self, file: File) -> Result<(), ConnectError> {
        let (mut input, mark) = (Input::Plain(file), self.reader.lines.mark());
        if mark.offset > 0 {
            self.read_head(&mut input, mark)?;
        }
        input.pass(mark.offset).map_err(|error| self.unreadable(error))?;
        self.reader.lines.seek(mark);
        (self.input, self.in_copy) = (Some(input), true);
        Ok(())
    }

    fn end(&mut self, intake: &mut Intake) -> Result<Progress, ConnectError> {
        self.reader.lines.end();
        let path = &self.located.path;
        let place = |mark| format!("{}:{mark}", path.display());
        // What looked like one line may be several: see [`Lines`](crate::format::Lines).
        loop {
            match self.reader.read(ROWS_MAX, place, intake) {
                Ok(true) => {}
                Ok(false) => break,
                Err(unfit) => return Err(self.wrong_header(unfit)),
            }
        }
        if let Some(unfit) = self.reader.skipped_everything() {
            intake
                .rejected
                .push(Rejected::new(&unfit, path.display().to_string(), b""));
        }
        self.reader.lines.rest();
        self.input = None;
        self.ended = true;
        Ok(Progress::End)
    }

    /// Gives back what was read ahead: it is still in the memory of the system.
    fn forget(&mut self) -> io::Result<()> {
        if let Some(Input::Plain(file)) = &mut self.input
            && (1..AHEAD_BYTES_MAX).contains(&self.reader.lines.partial().len())
        {
            let mark = self.reader.lines.mark();
            file.seek(SeekFrom::Start(mark.offset))?;
            self.reader.lines.seek(mark);
            self.reader.lines.rest();
        }
        Ok(())
    }
}

impl Split for FileLines {
    fn read(&mut self, rows_max: usize, intake: &mut Intake) -> Result<Progress, ConnectError> {
        if self.ended {
            return Ok(Progress::End);
        }
        if self.input.is_none() {
            self.reopen()?;
            if self.ended {
                return Ok(Progress::End);
            }
        }
        let progress = self.read_rows(rows_max, intake);
        self.reader.finish(intake);
        match self.reader.lines.mark().offset {
            0 => {}
            offset => self.remember(offset),
        }
        if matches!(progress, Ok(Progress::More)) && self.located.open_files() > AHEAD_MAX {
            self.forget().map_err(|error| self.unreadable(error))?;
        }
        progress
    }

    /// A last line without a newline counts, too.
    fn drain(&mut self) {
        self.drains = true;
    }

    fn position(&self) -> Vec<u8> {
        write_position(self.reader.lines.mark(), self.had)
    }
}
