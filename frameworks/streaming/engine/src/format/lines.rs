//! Line splitting for byte streams that arrive in arbitrary chunks, in bounded memory.
//!
//! In CSV, a newline inside quotes does not end a record. A multi-line record with invalid quoting is returned line by
//! line, so an unclosed quote loses one line and not the rest of the stream.
//!
//! Lines end with LF or CRLF, or with CR if that is the only line ending at the start of the stream.

use std::fmt;
use std::io::{self, Read};

use super::{Decoding, Format, csv};

const CHUNK_BYTES: usize = 128 << 10;

/// The next line of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A line without its newline.
    Line(&'a [u8]),
    /// The beginning of a line that is too long.
    TooLong(&'a [u8]),
}

/// A position from which a stream can be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinePosition {
    /// The byte offset from the start of the stream.
    pub offset: u64,
    /// True if the position is inside an oversized line, whose rest must be skipped.
    pub skipping: bool,
    /// The number of preceding newlines, if known.
    pub newlines: Option<u64>,
}

impl LinePosition {
    /// The start of the stream.
    pub const BEGINNING: LinePosition = LinePosition {
        offset: 0,
        skipping: false,
        newlines: Some(0),
    };
}

/// Shows the offset and the 1-based line number.
impl fmt::Display for LinePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.offset)?;
        self.newlines
            .map_or(Ok(()), |before| write!(f, " (line {})", before + 1))
    }
}

/// A buffer that splits a stream into lines.
#[derive(Debug, Default)]
pub struct Lines {
    /// The CSV dialect, if fields can be quoted.
    dialect: Option<csv::Dialect>,
    /// True if the line ending is detected from the start of the stream. `ends_with_cr` holds the result.
    detects_cr: bool,
    ends_with_cr: bool,
    line_bytes_max: usize,
    buffer: Vec<u8>,
    /// Offsets in `buffer`: the next line starts at `start`, it has been scanned up to `scanned`, and the data ends at
    /// `end`.
    start: usize,
    scanned: usize,
    end: usize,
    quote_state: QuoteState,
    /// True inside an oversized line that was already reported.
    skipping: bool,
    ended: bool,
    offset: u64,
    /// The number of newlines consumed. It counts from the start of the stream only if `is_line_count_known`.
    newlines: u64,
    is_line_count_known: bool,
}

/// The quoting state of the scanned part of the current line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct QuoteState {
    /// True if the scan position is inside quotes.
    in_quotes: bool,
    /// The offset in the line just after the last closing quote. A quote at this offset is an escaped quote. The
    /// initial value is zero, because a quote at the start of a line opens a field.
    last_quote_end: usize,
    /// The number of newlines inside quotes, and the offset of the first such newline in the line.
    newlines: u64,
    first_newline: usize,
}

impl Lines {
    /// Creates a splitter at the start of a stream.
    pub fn new(decoding: &Decoding) -> Lines {
        Lines {
            dialect: decoding.quoting_dialect().cloned(),
            line_bytes_max: decoding.record_bytes_max(),
            detects_cr: !matches!(decoding.format, Format::Raw),
            is_line_count_known: true,
            ..Lines::default()
        }
    }

    /// The position from which reading can resume: the start of the next line or, inside an oversized line, the current
    /// position.
    #[inline]
    pub fn position(&self) -> LinePosition {
        LinePosition {
            offset: self.offset,
            skipping: self.skipping,
            newlines: self.is_line_count_known.then_some(self.newlines),
        }
    }

    /// Moves to another position, and discards the buffer.
    pub fn seek(&mut self, to: LinePosition) {
        (self.start, self.scanned, self.end) = (0, 0, 0);
        (self.quote_state, self.ended) = (QuoteState::default(), false);
        (self.offset, self.skipping) = (to.offset, to.skipping);
        (self.newlines, self.is_line_count_known) = (to.newlines.unwrap_or(0), to.newlines.is_some());
    }

    /// The stream offset of the next byte to read.
    pub fn read_offset(&self) -> u64 {
        self.offset + (self.end - self.start) as u64
    }

    /// The buffered part of an unterminated line.
    pub fn partial(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Reads more data, after all complete lines were consumed. Returns zero if none is available now.
    ///
    /// # Errors
    /// If `from` fails. No buffered data is lost.
    pub fn fill(&mut self, from: &mut dyn Read) -> io::Result<usize> {
        self.reserve();
        let read = from.read(&mut self.buffer[self.end..])?;
        self.end += read;
        if self.offset == 0 && self.detects_cr {
            let quote = self.dialect.as_ref().and_then(csv::Dialect::quote);
            if self.ends_with_cr != Lines::ends_with_cr(self.partial(), quote) {
                (self.ends_with_cr, self.scanned, self.quote_state) =
                    (!self.ends_with_cr, self.start, QuoteState::default());
            }
        }
        Ok(read)
    }

    /// Returns true if a text has CR line endings: it contains a CR and no LF, outside quotes and before its last byte.
    pub(crate) fn ends_with_cr(text: &[u8], quote: Option<u8>) -> bool {
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        // A last CR may be half of a CRLF.
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let (mut is_quoted, mut has_cr) = (false, false);
        for index in memchr::memchr3_iter(b'\n', b'\r', quote.unwrap_or(b'\n'), text) {
            match text[index] {
                b'\n' if !is_quoted => return false,
                b'\r' => has_cr |= !is_quoted && !matches!(text.get(index + 1), None | Some(b'\r' | b'\n')),
                b'\n' => {}
                _ => is_quoted = !is_quoted,
            }
        }
        has_cr
    }

    #[inline]
    fn newline(&self) -> u8 {
        if self.ends_with_cr { b'\r' } else { b'\n' }
    }

    /// Appends bytes to the buffer.
    pub fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let _ = self.fill(&mut bytes);
        }
    }

    fn reserve(&mut self) {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.scanned -= self.start;
            self.end -= self.start;
            self.start = 0;
        }
        if self.buffer.len() < self.end + CHUNK_BYTES / 2 {
            self.buffer.resize((self.end * 2).max(CHUNK_BYTES), 0);
        }
    }

    /// Shrinks the buffer while the stream is idle.
    pub fn shrink_buffer(&mut self) {
        if self.buffer.len() > self.end - self.start {
            self.buffer = self.partial().to_vec();
            self.scanned -= self.start;
            self.end -= self.start;
            self.start = 0;
        }
    }

    /// Marks the end of the stream, so that an unterminated last line is returned too.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// Returns the next complete line.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "the result borrows from the buffer")]
    pub fn next(&mut self) -> Option<Piece<'_>> {
        if self.skipping && !self.skip() {
            return None;
        }
        let (mut end, mut next) = match self.find() {
            Some(newline) => (newline, newline + 1),
            None if self.ended && self.start < self.end => (self.end, self.end),
            None => return self.check_length(),
        };
        if self.quote_state.newlines > 0 {
            (end, next) = self.check_quotes(end, next);
        }
        let start = self.start;
        (self.start, self.scanned) = (next, next);
        self.offset += (next - start) as u64;
        self.newlines += 1;
        Some(self.piece(start, end))
    }

    #[inline]
    fn piece(&self, start: usize, end: usize) -> Piece<'_> {
        let line = &self.buffer[start..end];
        // Editors add a line feed to the last line, whatever the others end with.
        let line = line
            .strip_suffix(if self.ends_with_cr { b"\n" } else { b"\r" })
            .unwrap_or(line);
        if line.len() > self.line_bytes_max {
            Piece::TooLong(line)
        } else {
            Piece::Line(line)
        }
    }

    /// Skips the rest of an oversized line. Returns true if its end was found.
    #[cold]
    fn skip(&mut self) -> bool {
        let newline = memchr::memchr(self.newline(), self.partial());
        let end = newline.map_or(self.end, |newline| self.start + newline + 1);
        self.offset += (end - self.start) as u64;
        self.newlines += u64::from(newline.is_some());
        (self.start, self.scanned) = (end, end);
        self.skipping = newline.is_none();
        !self.skipping
    }

    /// Finds the end of the current line.
    #[inline]
    fn find(&mut self) -> Option<usize> {
        let (rest, newline) = (&self.buffer[self.scanned..self.end], self.newline());
        let Some(dialect) = &self.dialect else {
            let found = memchr::memchr(newline, rest);
            self.scanned = found.map_or(self.end, |found| self.scanned + found);
            return found.map(|_| self.scanned);
        };
        let quote = dialect.quote().unwrap_or(newline);
        for found in memchr::memchr2_iter(newline, quote, rest) {
            let index = self.scanned + found;
            let line_offset = index - self.start;
            if rest[found] == quote {
                if self.quote_state.in_quotes {
                    (self.quote_state.in_quotes, self.quote_state.last_quote_end) = (false, line_offset + 1);
                } else {
                    self.quote_state.in_quotes = line_offset == self.quote_state.last_quote_end
                        || dialect.is_field_start(&self.buffer[self.start..index]);
                }
            } else if !self.quote_state.in_quotes {
                self.quote_state.last_quote_end = 0;
                return Some(index);
            } else {
                if self.quote_state.newlines == 0 {
                    self.quote_state.first_newline = line_offset;
                }
                self.quote_state.newlines += 1;
            }
        }
        self.scanned = self.end;
        None
    }

    /// Validates a multi-line record. Returns its end and the start of the next one. If its quoting is invalid, it ends
    /// after its first line.
    #[cold]
    fn check_quotes(&mut self, end: usize, next: usize) -> (usize, usize) {
        let quote_state = std::mem::take(&mut self.quote_state);
        let record = &self.buffer[self.start..end];
        let record = record.strip_suffix(b"\r").unwrap_or(record);
        let fits = record.len() <= self.line_bytes_max;
        if fits
            && self
                .dialect
                .as_ref()
                .is_some_and(|dialect| dialect.has_valid_quoting(record))
        {
            self.newlines += quote_state.newlines;
            return (end, next);
        }
        let newline = self.start + quote_state.first_newline;
        (newline, newline + 1)
    }

    #[cold]
    fn check_length(&mut self) -> Option<Piece<'_>> {
        let (start, end) = (self.start, self.end);
        // One byte more may be the carriage return before the newline.
        if end - start <= self.line_bytes_max + 1 {
            return None;
        }
        let quote_state = std::mem::take(&mut self.quote_state);
        if quote_state.newlines > 0 {
            // This is most likely an unclosed quote.
            let newline = start + quote_state.first_newline;
            (self.start, self.scanned) = (newline + 1, newline + 1);
            self.offset += (newline + 1 - start) as u64;
            self.newlines += 1;
            return Some(self.piece(start, newline));
        }
        (self.start, self.scanned) = (end, end);
        self.offset += (end - start) as u64;
        self.skipping = true;
        Some(Piece::TooLong(&self.buffer[start..end]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::options::Options;

    fn lines(quotes: bool) -> Lines {
        let dialect = csv::Dialect::parse(&mut Options::default()).unwrap();
        Lines {
            dialect: quotes.then_some(dialect),
            line_bytes_max: 10,
            is_line_count_known: true,
            ..Lines::default()
        }
    }

    fn text(piece: Piece<'_>) -> String {
        match piece {
            Piece::Line(line) => String::from_utf8_lossy(line).into_owned(),
            Piece::TooLong(_) => "<long>".to_owned(),
        }
    }

    fn all(lines: &mut Lines, chunks: &[&[u8]]) -> Vec<String> {
        let mut found = Vec::new();
        for chunk in chunks {
            lines.put(chunk);
            while let Some(piece) = lines.next() {
                found.push(text(piece));
            }
        }
        lines.end();
        while let Some(piece) = lines.next() {
            found.push(text(piece));
        }
        found
    }

    proptest! {
        #[test]
        fn lines_are_the_same_however_they_arrive(stream in "[ab,\r\n\"]{0,80}", cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..6), quotes: bool) {
            let bytes = stream.as_bytes();
            let mut cuts: Vec<_> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let chunks: Vec<_> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
            let mut pieces = lines(quotes);
            let found = all(&mut pieces, &chunks);
            prop_assert_eq!(pieces.position().offset, bytes.len() as u64);
            let newlines = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
            // An unterminated last line counts too, unless it is too long.
            prop_assert!(pieces.position().newlines.is_some_and(|passed| (newlines..=newlines + 1).contains(&passed)));
            prop_assert_eq!(&found, &all(&mut lines(quotes), &[bytes]));
            if !quotes {
                let expected: Vec<_> = bytes.split_inclusive(|byte| *byte == b'\n').map(|line| {
                    let line = line.strip_suffix(b"\n").unwrap_or(line);
                    let line = line.strip_suffix(b"\r").unwrap_or(line);
                    if line.len() > 10 { "<long>".to_owned() } else { String::from_utf8_lossy(line).into_owned() }
                }).collect();
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn a_stream_resumes_at_its_position(stream in "[ab\n]{0,80}", index in 0_usize..20) {
            let mut whole = lines(false);
            let expected = all(&mut whole, &[stream.as_bytes()]);
            let mut first = lines(false);
            let mut found = Vec::new();
            first.put(stream.as_bytes());
            while found.len() < index && let Some(piece) = first.next() {
                found.push(text(piece));
            }
            let mut second = lines(false);
            second.seek(first.position());
            found.extend(all(&mut second, &[&stream.as_bytes()[first.position().offset as usize..]]));
            prop_assert_eq!(found, expected);
            prop_assert_eq!(second.position(), whole.position());
        }
    }

    #[test]
    fn a_newline_in_quotes_ends_no_line() {
        let found = all(&mut lines(true), &[b"a,\"b\n", b"\"\"c\"\nd\n"]);
        assert_eq!(found, ["a,\"b\n\"\"c\"", "d"]);
    }

    #[test]
    fn a_quote_that_opens_no_field_or_is_never_closed_swallows_no_line() {
        for (stream, expected) in [
            ("1,5\" x\n2,a\n3,6\" y\n", &["1,5\" x", "2,a", "3,6\" y"][..]),
            ("1,5\"\"\n2,\"\"\n", &["1,5\"\"", "2,\"\""]),
            ("\u{feff}\"a\nb\"\nc", &["\u{feff}\"a\nb\"", "c"]),
            // This looks like a two-line field, but has text after its closing quote.
            ("1,\"a\n2,b\"c\n3,d\n", &["1,\"a", "2,b\"c", "3,d"]),
            ("1,\"a\n2,b\n3,c\n", &["1,\"a", "2,b", "3,c"]),
            ("1,\"a\n2,b\n3,c\n4,d\n5,\"\n", &["1,\"a", "2,b", "3,c", "4,d", "5,\""]),
        ] {
            assert_eq!(all(&mut lines(true), &[stream.as_bytes()]), expected, "{stream}");
        }
    }

    #[test]
    fn a_line_without_end_costs_bounded_memory() {
        let mut lines = lines(false);
        let mut found = Vec::new();
        for _ in 0..100 {
            lines.put(&vec![b'x'; CHUNK_BYTES]);
            found.extend(lines.next().map(text));
        }
        lines.put(b"\nnext\n");
        found.extend(lines.next().map(text));
        assert_eq!(found, ["<long>", "next"]);
        assert!(lines.buffer.capacity() <= 4 * CHUNK_BYTES);
        lines.shrink_buffer();
        assert_eq!(lines.buffer.capacity(), 0);
    }
}
