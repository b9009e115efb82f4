//! Finds the lines in a stream of bytes, however they arrive, in bounded memory.
//!
//! Where fields may be in quotes, a newline within a field ends no line. A record of several lines whose quotes are wrong
//! is given line by line, so that a quote that was never closed costs one line and not all that follow it.
//!
//! Lines end with LF or CRLF. In a stream whose beginning has carriage returns alone, they end with CR.

use std::fmt;
use std::io::{self, Read};

use super::{Decoding, Format, csv};

/// How much is read at once.
const CHUNK_BYTES: usize = 128 << 10;

/// What a stream has next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A line without its newline.
    Line(&'a [u8]),
    /// The beginning of a line that is too long.
    TooLong(&'a [u8]),
}

/// A place from which a stream can be read on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// In bytes from the beginning of the stream.
    pub offset: u64,
    /// Within a line that is too long, whose rest is passed over.
    pub skipping: bool,
    /// How many newlines are before it, where that is known.
    pub newlines: Option<u64>,
}

impl Mark {
    /// The first byte.
    pub const BEGINNING: Mark = Mark {
        offset: 0,
        skipping: false,
        newlines: Some(0),
    };
}

/// The offset, and the number of the line, as editors show it.
impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.offset)?;
        self.newlines
            .map_or(Ok(()), |before| write!(f, " (line {})", before + 1))
    }
}

/// What was read of a stream and is in no line yet.
#[derive(Debug, Default)]
pub struct Lines {
    /// How fields are told apart, where they may be in quotes.
    quotes: Option<csv::Settings>,
    /// Whether the beginning of the stream decides `ends_with_cr`.
    detects_cr: bool,
    ends_with_cr: bool,
    line_bytes_max: usize,
    buffer: Vec<u8>,
    /// What is there of the next line is at this place of the buffer, and was looked through so far.
    begin: usize,
    looked: usize,
    end: usize,
    quoted: Quoted,
    /// Within a line that is too long and was given already.
    skipping: bool,
    ended: bool,
    offset: u64,
    /// How many newlines were passed, and whether all were counted from the beginning on.
    newlines: u64,
    counted: bool,
}

/// What is known of the quotes in the present line, as far as it was looked through.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Quoted {
    /// Whether the place that was looked at last is within quotes.
    within: bool,
    /// How far behind the beginning of the line the last field in quotes ended: another quote there stands for one in the
    /// text. Zero before the first, where a quote opens a field, too.
    closed: usize,
    /// How many newlines are within quotes, and how far behind the beginning the first of them is.
    newlines: u64,
    first_newline: usize,
}

impl Lines {
    /// The lines of a stream from its first byte on.
    pub fn new(decoding: &Decoding) -> Lines {
        Lines {
            quotes: decoding.quotes().cloned(),
            line_bytes_max: decoding.record_bytes_max(),
            detects_cr: !matches!(decoding.format, Format::Raw),
            counted: true,
            ..Lines::default()
        }
    }

    /// Where the next line begins; or, within a line that is too long, how far that was read.
    #[inline]
    pub fn mark(&self) -> Mark {
        Mark {
            offset: self.offset,
            skipping: self.skipping,
            newlines: self.counted.then_some(self.newlines),
        }
    }

    /// Goes on elsewhere. What was read and not given is forgotten.
    pub fn seek(&mut self, to: Mark) {
        (self.begin, self.looked, self.end) = (0, 0, 0);
        (self.quoted, self.ended) = (Quoted::default(), false);
        (self.offset, self.skipping) = (to.offset, to.skipping);
        (self.newlines, self.counted) = (to.newlines.unwrap_or(0), to.newlines.is_some());
    }

    /// Where the next byte to be read is in the stream.
    pub fn read_to(&self) -> u64 {
        self.offset + (self.end - self.begin) as u64
    }

    /// What is there of a line that has not ended.
    pub fn partial(&self) -> &[u8] {
        &self.buffer[self.begin..self.end]
    }

    /// Reads more, once all lines that are there were taken. Zero means that there is nothing now.
    ///
    /// # Errors
    /// What `from` says. Nothing is lost by it.
    pub fn fill(&mut self, from: &mut dyn Read) -> io::Result<usize> {
        self.make_room();
        let read = from.read(&mut self.buffer[self.end..])?;
        self.end += read;
        if self.offset == 0 && self.detects_cr {
            let quote = self.quotes.as_ref().and_then(csv::Settings::quote);
            if self.ends_with_cr != Lines::ends_with_cr(self.partial(), quote) {
                (self.ends_with_cr, self.looked, self.quoted) = (!self.ends_with_cr, self.begin, Quoted::default());
            }
        }
        Ok(read)
    }

    /// Whether the lines of a text end with CR alone: it has a CR and no LF, outside quotes and before its last byte.
    pub(crate) fn ends_with_cr(text: &[u8], quote: Option<u8>) -> bool {
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        // A last CR may be half of a CRLF.
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let (mut is_quoted, mut has_cr) = (false, false);
        for at in memchr::memchr3_iter(b'\n', b'\r', quote.unwrap_or(b'\n'), text) {
            match text[at] {
                b'\n' if !is_quoted => return false,
                b'\r' => has_cr |= !is_quoted && !matches!(text.get(at + 1), None | Some(b'\r' | b'\n')),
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

    /// Puts bytes that came by another way behind what is there.
    pub fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let _ = self.fill(&mut bytes);
        }
    }

    fn make_room(&mut self) {
        if self.begin > 0 {
            self.buffer.copy_within(self.begin..self.end, 0);
            self.looked -= self.begin;
            self.end -= self.begin;
            self.begin = 0;
        }
        if self.buffer.len() < self.end + CHUNK_BYTES / 2 {
            self.buffer.resize((self.end * 2).max(CHUNK_BYTES), 0);
        }
    }

    /// Gives back the memory that is not needed while nothing comes.
    pub fn rest(&mut self) {
        if self.buffer.len() > self.end - self.begin {
            self.buffer = self.partial().to_vec();
            self.looked -= self.begin;
            self.end -= self.begin;
            self.begin = 0;
        }
    }

    /// Nothing more will come: what is behind the last newline is a line, too.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// The next line, if all of it is there.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "what it returns is borrowed from this")]
    pub fn next(&mut self) -> Option<Piece<'_>> {
        if self.skipping && !self.skip() {
            return None;
        }
        let (mut end, mut next) = match self.find() {
            Some(newline) => (newline, newline + 1),
            None if self.ended && self.begin < self.end => (self.end, self.end),
            None => return self.check_length(),
        };
        if self.quoted.newlines > 0 {
            (end, next) = self.check_quotes(end, next);
        }
        let begin = self.begin;
        (self.begin, self.looked) = (next, next);
        self.offset += (next - begin) as u64;
        self.newlines += 1;
        Some(self.piece(begin, end))
    }

    #[inline]
    fn piece(&self, begin: usize, end: usize) -> Piece<'_> {
        let line = &self.buffer[begin..end];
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

    /// Passes over the rest of a line, and says whether its end is there.
    #[cold]
    fn skip(&mut self) -> bool {
        let newline = memchr::memchr(self.newline(), self.partial());
        let end = newline.map_or(self.end, |newline| self.begin + newline + 1);
        self.offset += (end - self.begin) as u64;
        self.newlines += u64::from(newline.is_some());
        (self.begin, self.looked) = (end, end);
        self.skipping = newline.is_none();
        !self.skipping
    }

    /// Where the present line ends.
    #[inline]
    fn find(&mut self) -> Option<usize> {
        let (rest, newline) = (&self.buffer[self.looked..self.end], self.newline());
        let Some(settings) = &self.quotes else {
            let found = memchr::memchr(newline, rest);
            self.looked = found.map_or(self.end, |found| self.looked + found);
            return found.map(|_| self.looked);
        };
        let quote = settings.quote().unwrap_or(newline);
        for found in memchr::memchr2_iter(newline, quote, rest) {
            let at = self.looked + found;
            let behind = at - self.begin;
            if rest[found] == quote {
                if self.quoted.within {
                    (self.quoted.within, self.quoted.closed) = (false, behind + 1);
                } else {
                    self.quoted.within = behind == self.quoted.closed || settings.opens(&self.buffer[self.begin..at]);
                }
            } else if !self.quoted.within {
                self.quoted.closed = 0;
                return Some(at);
            } else {
                if self.quoted.newlines == 0 {
                    self.quoted.first_newline = behind;
                }
                self.quoted.newlines += 1;
            }
        }
        self.looked = self.end;
        None
    }

    /// Where a record of several lines ends, and where the next one begins: behind its first line, if its quotes are wrong.
    #[cold]
    fn check_quotes(&mut self, end: usize, next: usize) -> (usize, usize) {
        let quoted = std::mem::take(&mut self.quoted);
        let record = &self.buffer[self.begin..end];
        let record = record.strip_suffix(b"\r").unwrap_or(record);
        let fits = record.len() <= self.line_bytes_max;
        if fits && self.quotes.as_ref().is_some_and(|settings| settings.is_record(record)) {
            self.newlines += quoted.newlines;
            return (end, next);
        }
        let newline = self.begin + quoted.first_newline;
        (newline, newline + 1)
    }

    #[cold]
    fn check_length(&mut self) -> Option<Piece<'_>> {
        let (begin, end) = (self.begin, self.end);
        // One byte more may be the carriage return before the newline.
        if end - begin <= self.line_bytes_max + 1 {
            return None;
        }
        let quoted = std::mem::take(&mut self.quoted);
        if quoted.newlines > 0 {
            // A quote that was never closed, most likely.
            let newline = begin + quoted.first_newline;
            (self.begin, self.looked) = (newline + 1, newline + 1);
            self.offset += (newline + 1 - begin) as u64;
            self.newlines += 1;
            return Some(self.piece(begin, newline));
        }
        (self.begin, self.looked) = (end, end);
        self.offset += (end - begin) as u64;
        self.skipping = true;
        Some(Piece::TooLong(&self.buffer[begin..end]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::options::Options;

    fn lines(quotes: bool) -> Lines {
        let settings = csv::Settings::parse(&mut Options::default()).unwrap();
        Lines {
            quotes: quotes.then_some(settings),
            line_bytes_max: 10,
            counted: true,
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
            prop_assert_eq!(pieces.mark().offset, bytes.len() as u64);
            let newlines = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
            // What is behind the last one counts as a line, too, where it is not too long.
            prop_assert!(pieces.mark().newlines.is_some_and(|passed| (newlines..=newlines + 1).contains(&passed)));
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
        fn a_stream_goes_on_where_it_was_left(stream in "[ab\n]{0,80}", at in 0_usize..20) {
            let mut whole = lines(false);
            let expected = all(&mut whole, &[stream.as_bytes()]);
            let mut first = lines(false);
            let mut found = Vec::new();
            first.put(stream.as_bytes());
            while found.len() < at && let Some(piece) = first.next() {
                found.push(text(piece));
            }
            let mut second = lines(false);
            second.seek(first.mark());
            found.extend(all(&mut second, &[&stream.as_bytes()[first.mark().offset as usize..]]));
            prop_assert_eq!(found, expected);
            prop_assert_eq!(second.mark(), whole.mark());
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
            // What looks like a field of two lines has text behind its end.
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
        lines.rest();
        assert_eq!(lines.buffer.capacity(), 0);
    }
}
