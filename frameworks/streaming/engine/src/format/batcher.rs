//! From single records to the batches of a source's intake.

use std::borrow::Cow;

use super::charset::Charset;
use super::{Decoder, Decoding, Piece, Unfit};
use crate::batch::ROWS_MAX;
use crate::intake::{Intake, Rejected};

/// A batch ends when its records had so many bytes together, and no record may be longer.
pub const BATCH_BYTES_MAX: usize = 64 << 20;

/// The byte order mark of UTF-8, with which many programs begin a file. It is no part of any record.
pub(super) const MARK: &[u8] = b"\xef\xbb\xbf";

/// A record without its byte order mark.
#[inline]
pub(crate) fn unmarked(record: &[u8]) -> &[u8] {
    match record.first() {
        Some(0xef) => record.strip_prefix(MARK).unwrap_or(record),
        _ => record,
    }
}

/// Which lines are no records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blank {
    /// Each is one.
    Never,
    /// Those without any character.
    Empty,
    /// Those without any character but white space.
    Space,
}

impl Blank {
    #[inline]
    fn is(self, line: &[u8]) -> bool {
        match self {
            Blank::Never => false,
            Blank::Empty => line.is_empty(),
            Blank::Space => line.first().is_none_or(u8::is_ascii_whitespace) && line.trim_ascii().is_empty(),
        }
    }
}

/// Makes batches of records, and says which of them are no rows.
#[derive(Debug)]
pub struct Batcher {
    decoder: Box<dyn Decoder>,
    charset: Option<Charset>,
    record_bytes_max: usize,
    blank: Blank,
    is_binary: bool,
    bytes: usize,
}

impl Batcher {
    /// Reads records as the options say.
    pub fn new(decoding: &Decoding) -> Batcher {
        Batcher {
            decoder: decoding.decoder(),
            charset: decoding.charset(),
            record_bytes_max: decoding.record_bytes_max(),
            blank: decoding.blank(),
            is_binary: decoding.is_binary(),
            bytes: 0,
        }
    }

    /// Takes a record. `place` says where it was, should it be no row.
    #[inline]
    pub fn record(&mut self, record: &[u8], place: impl FnOnce() -> String, intake: &mut Intake) {
        if record.len() > self.record_bytes_max {
            return self.too_long(record, place, intake);
        }
        let record = if self.is_binary { record } else { unmarked(record) };
        let taken = match self.charset {
            None => self.decoder.record(record),
            Some(charset) => charset.utf8(record).and_then(|record| self.decoder.record(&record)),
        };
        if let Err(unfit) = taken {
            intake.rejected.push(Rejected::new(&unfit, place(), record));
            return;
        }
        self.count(record.len(), intake);
    }

    /// Takes the key of a record without a value: see [`Decoder::tombstone`].
    pub fn tombstone(&mut self, key: &[u8], intake: &mut Intake) {
        if key.len() <= self.record_bytes_max {
            self.decoder.tombstone(key);
            self.count(key.len(), intake);
        }
    }

    /// Ends the batch if it is full after a record of so many bytes.
    #[inline]
    fn count(&mut self, bytes: usize, intake: &mut Intake) {
        self.bytes += bytes;
        if self.decoder.rows() >= ROWS_MAX || self.bytes >= BATCH_BYTES_MAX {
            self.finish(intake);
        }
    }

    /// Takes a piece of a file or stream; blank lines are no records, unless the format has such.
    #[inline]
    pub fn line(&mut self, piece: Piece<'_>, place: impl FnOnce() -> String, intake: &mut Intake) {
        match piece {
            Piece::Line(line) if self.blank.is(line) => {}
            Piece::Line(line) => self.record(line, place, intake),
            Piece::TooLong(beginning) => self.too_long(beginning, place, intake),
        }
    }

    /// Takes the names of the columns from the first line of a file that is not blank, and says whether this is one.
    ///
    /// # Errors
    /// It has none of them.
    pub fn header(&mut self, piece: Piece<'_>) -> Result<bool, Unfit> {
        match piece {
            Piece::Line(line) if unmarked(line).trim_ascii().is_empty() => Ok(false),
            Piece::Line(line) => {
                let line = match self.charset {
                    None => Cow::Borrowed(unmarked(line)),
                    Some(charset) => charset.utf8(unmarked(line))?,
                };
                self.decoder.header(&line).map(|()| true)
            }
            Piece::TooLong(_) => Err(Unfit::new(format!("longer than {} bytes", self.record_bytes_max))),
        }
    }

    /// Refuses a record of which only the beginning is there, because it is too long.
    #[cold]
    pub fn too_long(&mut self, beginning: &[u8], place: impl FnOnce() -> String, intake: &mut Intake) {
        let unfit = Unfit::new(format!("longer than {} bytes", self.record_bytes_max));
        intake.rejected.push(Rejected::new(&unfit, place(), beginning));
    }

    /// How many rows there are that are in no batch yet.
    pub fn rows(&self) -> usize {
        self.decoder.rows()
    }

    /// Gives the rows that are left: to be called before a read returns.
    pub fn finish(&mut self, intake: &mut Intake) {
        self.bytes = 0;
        if self.decoder.rows() > 0 {
            intake.batches.push(self.decoder.take());
        }
    }
}
