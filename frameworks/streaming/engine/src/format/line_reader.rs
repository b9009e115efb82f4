//! Decoding of a line-based file or stream into batches. It skips the leading title lines (the option `skip_rows`), and
//! reads the header line.

use super::{Batcher, DecodeError, Decoding, LinePosition, Lines};
use crate::read_result::ReadResult;

/// Decodes lines into rows.
#[derive(Debug)]
pub struct LineReader {
    /// The line buffer and its position.
    pub lines: Lines,
    batcher: Batcher,
    /// The number of leading lines to skip (`skip_rows`).
    lines_to_skip: u64,
    expects_header: bool,
}

impl LineReader {
    /// Creates a reader at the start of a stream.
    pub fn new(decoding: &Decoding) -> LineReader {
        LineReader {
            lines: Lines::new(decoding),
            batcher: Batcher::new(decoding),
            lines_to_skip: decoding.skipped_lines(),
            expects_header: decoding.has_header(),
        }
    }

    /// Returns true if the header has not been read yet.
    pub fn wants_header(&self) -> bool {
        self.expects_header
    }

    /// Decodes up to `lines_max` buffered lines, and returns their number. `location` formats the position of a
    /// rejected line. Rows may stay buffered until [`LineReader::finish`].
    ///
    /// # Errors
    /// If the header is invalid. The next line is then tried as the header.
    #[inline]
    pub fn take(
        &mut self,
        lines_max: usize,
        location: impl Fn(LinePosition) -> String,
        result: &mut ReadResult,
    ) -> Result<usize, DecodeError> {
        let mut count = 0;
        while count < lines_max {
            let start = self.lines.position();
            let Some(piece) = self.lines.next() else { break };
            if self.lines_to_skip > 0 && start.newlines.is_some_and(|before| before < self.lines_to_skip) {
                // Skip a title line.
            } else if self.expects_header {
                self.expects_header = !self.batcher.header(piece)?;
            } else {
                self.batcher.line(piece, || location(start), result);
            }
            count += 1;
        }
        Ok(count)
    }

    /// Flushes the buffered rows into `result` as a batch. A source must call this before its read returns.
    pub fn finish(&mut self, result: &mut ReadResult) {
        self.batcher.finish(result);
    }

    /// Decodes up to `lines_max` buffered lines, and flushes their rows. Returns true if more lines may be buffered.
    ///
    /// # Errors
    /// As for [`LineReader::take`].
    pub fn read(
        &mut self,
        lines_max: usize,
        location: impl Fn(LinePosition) -> String,
        result: &mut ReadResult,
    ) -> Result<bool, DecodeError> {
        let count = self.take(lines_max, location, result);
        self.finish(result);
        Ok(count? == lines_max)
    }

    /// Returns an error if `skip_rows` exceeded the lines of a stream that has ended.
    pub(crate) fn skip_rows_error(&self) -> Option<DecodeError> {
        let lines = self.lines.position().newlines?;
        let is_short =
            lines > 0 && lines < self.lines_to_skip + u64::from(self.lines_to_skip > 0 && self.expects_header);
        is_short.then(|| DecodeError::new(format!("skip_rows = {} skips all lines", self.lines_to_skip)))
    }

    /// Rewinds to the start of the stream.
    pub fn restart(&mut self, decoding: &Decoding) {
        self.lines.seek(LinePosition::BEGINNING);
        self.expects_header = decoding.has_header();
    }
}
