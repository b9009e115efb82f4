//! Reads JSON text (RFC 8259) from left to right, once, eight bytes at a time where it can.
//!
//! Strings are not looked at for being UTF-8: [`Scanner::is_wide`] says whether somebody has to.

/// How deep arrays and objects may lie in each other: what is deeper is refused, since each takes a piece of the stack.
const DEPTH_MAX: u32 = 127;

/// The text is not JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

/// A string as it stands between its quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Text<'a> {
    /// It means itself.
    Plain(&'a [u8]),
    /// It had escapes: what it means is in the buffer that was given.
    Escaped,
}

/// A place in a text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The bits of all bytes of strings, and of some beside them.
    seen: u64,
}

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGHS: u64 = 0x8080_8080_8080_8080;

/// Marks the first byte of a string that does not mean itself: a quote, a backslash, a control character. Bytes behind that
/// one may be marked wrongly.
#[inline]
fn special(word: u64) -> u64 {
    let zero = |word: u64| word.wrapping_sub(ONES) & !word;
    let control = word.wrapping_sub(ONES * 0x20) & !word;
    (zero(word ^ (ONES * u64::from(b'"'))) | zero(word ^ (ONES * u64::from(b'\\'))) | control) & HIGHS
}

/// Marks the first byte that is no digit. Bytes behind that one may be marked wrongly.
#[inline]
fn other_than_digit(word: u64) -> u64 {
    (word.wrapping_sub(ONES * 0x30) | word.wrapping_add(ONES * 0x46)) & HIGHS
}

/// The number that eight digits mean, each a byte from 0 to 9.
#[inline]
fn eight_digits(digits: u64) -> u64 {
    // Neighbours are added up, then pairs, then fours.
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8);
    let fours = (pairs & 0x0000_00ff_0000_00ff).wrapping_mul(0x000f_4240_0000_0064);
    let others = ((pairs >> 16) & 0x0000_00ff_0000_00ff).wrapping_mul(0x0000_2710_0000_0001);
    fours.wrapping_add(others) >> 32
}

/// What a number grows by when so many digits are put behind it.
const GROWTH: [u64; 8] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000];

/// So many digits fit into 64 bits, whatever they are.
const DIGITS_MAX: usize = 19;

impl<'a> Scanner<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Scanner<'a> {
        Scanner { bytes, at: 0, seen: 0 }
    }

    /// Whether there may have been something else than ASCII in a string.
    #[inline]
    pub(crate) fn is_wide(&self) -> bool {
        self.seen & HIGHS != 0
    }

    /// Where it is.
    #[inline]
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// What was read since a place.
    pub(crate) fn since(&self, begin: usize) -> &'a [u8] {
        &self.bytes[begin..self.at]
    }

    /// Passes over some text, if that is what comes next.
    #[inline]
    pub(crate) fn pass_over(&mut self, text: &[u8]) -> bool {
        let Some(next) = self.bytes.get(self.at..self.at + text.len()) else {
            return false;
        };
        let same = match (text.first_chunk::<8>(), text.last_chunk::<8>()) {
            // Two words that may overlap have all of it.
            (Some(first), Some(last)) if text.len() <= 16 => {
                next.first_chunk() == Some(first) && next.last_chunk() == Some(last)
            }
            _ => next == text,
        };
        self.at += if same { text.len() } else { 0 };
        same
    }

    /// The next byte; zero, which JSON has nowhere, at the end.
    #[inline]
    pub(crate) fn peek(&self) -> u8 {
        self.bytes.get(self.at).copied().unwrap_or(0)
    }

    /// Passes over white space, and returns the next byte.
    #[inline]
    pub(crate) fn space(&mut self) -> u8 {
        let mut next = self.peek();
        while matches!(next, b' ' | b'\n' | b'\r' | b'\t') {
            self.at += 1;
            next = self.peek();
        }
        next
    }

    /// Passes over the next byte, whatever it is.
    #[inline]
    pub(crate) fn step(&mut self) {
        self.at += 1;
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.at >= self.bytes.len()
    }

    /// The next eight bytes from a place on, with zeros behind the end.
    #[inline]
    fn word(&self, at: usize) -> u64 {
        match self.bytes.get(at..).and_then(<[u8]>::first_chunk) {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => self.last_word(at),
        }
    }

    #[inline]
    fn last_word(&self, at: usize) -> u64 {
        let left = self.bytes.len().saturating_sub(at);
        match self.bytes.last_chunk() {
            Some(bytes) if left > 0 => u64::from_le_bytes(*bytes) >> (64 - 8 * left),
            _ => head(self.bytes.get(at..).unwrap_or_default()),
        }
    }

    /// The first byte from a place on that does not mean itself in a string.
    #[inline]
    fn plain_end(&mut self, mut at: usize) -> usize {
        loop {
            let word = self.word(at);
            self.seen |= word;
            let found = special(word);
            if found != 0 {
                return at + found.trailing_zeros() as usize / 8;
            }
            at += 8;
        }
    }

    /// Reads a string whose opening quote is next.
    #[inline(always)]
    pub(crate) fn string(&mut self, unescaped: &mut Vec<u8>) -> Result<Text<'a>, Malformed> {
        let begin = self.at + 1;
        let end = self.plain_end(begin);
        if self.bytes.get(end) == Some(&b'"') {
            self.at = end + 1;
            return Ok(Text::Plain(&self.bytes[begin..end]));
        }
        unescaped.clear();
        self.escaped(begin, end, unescaped)?;
        Ok(Text::Escaped)
    }

    #[cold]
    fn escaped(&mut self, mut begin: usize, mut end: usize, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        loop {
            unescaped.extend_from_slice(&self.bytes[begin..end]);
            match self.bytes.get(end) {
                Some(b'"') => {
                    self.at = end + 1;
                    return Ok(());
                }
                Some(b'\\') => {
                    self.at = end + 1;
                    self.escape(unescaped)?;
                }
                _ => return Err(Malformed),
            }
            begin = self.at;
            end = self.plain_end(begin);
        }
    }

    /// Reads what follows a backslash.
    fn escape(&mut self, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        let kind = self.peek();
        self.at += 1;
        unescaped.push(match kind {
            b'"' | b'\\' | b'/' => kind,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let mut code = self.code_unit()?;
                if (0xd800..0xdc00).contains(&code) && self.bytes[self.at..].starts_with(b"\\u") {
                    self.at += 2;
                    let low = self.code_unit()?.checked_sub(0xdc00).filter(|low| *low < 0x400);
                    code = 0x1_0000 + ((code - 0xd800) << 10) + low.ok_or(Malformed)?;
                }
                // Half of a pair is no character.
                let character = char::from_u32(code).ok_or(Malformed)?;
                unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(Malformed),
        });
        Ok(())
    }

    fn code_unit(&mut self) -> Result<u32, Malformed> {
        let digits = self.bytes[self.at..].first_chunk::<4>().ok_or(Malformed)?;
        self.at += 4;
        digits.iter().try_fold(0, |code, digit| {
            let digit = char::from(*digit).to_digit(16).ok_or(Malformed)?;
            Ok(code << 4 | digit)
        })
    }

    /// Reads one of the words `true`, `false` and `null`.
    #[inline]
    pub(crate) fn word_is(&mut self, word: &[u8]) -> Result<(), Malformed> {
        if !self.bytes[self.at..].starts_with(word) {
            return Err(Malformed);
        }
        self.at += word.len();
        Ok(())
    }

    /// Reads digits behind those of `amount`, and returns how many. With more than [`DIGITS_MAX`] it means nothing.
    #[inline(always)]
    fn digits(&mut self, amount: &mut u64) -> usize {
        let begin = self.at;
        loop {
            let word = self.word(self.at);
            let others = other_than_digit(word);
            let digits = word & (ONES * 0x0f);
            if others == 0 {
                *amount = amount.wrapping_mul(100_000_000).wrapping_add(eight_digits(digits));
                self.at += 8;
                continue;
            }
            let count = others.trailing_zeros() as usize / 8;
            if count > 0 {
                let digits = eight_digits(digits << (64 - 8 * count));
                *amount = amount.wrapping_mul(GROWTH[count]).wrapping_add(digits);
                self.at += count;
            }
            return self.at - begin;
        }
    }

    /// Reads a whole number, if it is one without anything unusual. Else nothing was read.
    #[inline(always)]
    pub(crate) fn integer(&mut self) -> Option<i64> {
        let begin = self.at;
        let negative = self.peek() == b'-';
        self.at += usize::from(negative);
        let (first, mut amount) = (self.peek(), 0);
        let count = self.digits(&mut amount);
        let usual = (1..DIGITS_MAX).contains(&count) && (first != b'0' || count == 1);
        if !usual || matches!(self.peek(), b'.' | b'e' | b'E') {
            self.at = begin;
            return None;
        }
        let amount = amount as i64;
        Some(if negative { -amount } else { amount })
    }

    /// Reads a number.
    #[inline]
    pub(crate) fn number(&mut self) -> Result<Number<'a>, Malformed> {
        let begin = self.at;
        let negative = self.peek() == b'-';
        self.at += usize::from(negative);
        let (first, mut amount) = (self.peek(), 0);
        let mut count = self.digits(&mut amount);
        if count == 0 || count > 1 && first == b'0' {
            return Err(Malformed);
        }
        let (mut places, mut is_whole) = (0, true);
        if self.peek() == b'.' {
            is_whole = false;
            self.at += 1;
            places = self.digits(&mut amount);
            count += places;
            if places == 0 {
                return Err(Malformed);
            }
        }
        let mut fits = count <= DIGITS_MAX;
        if matches!(self.peek(), b'e' | b'E') {
            (is_whole, fits) = (false, false);
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), b'+' | b'-'));
            if self.digits(&mut 0) == 0 {
                return Err(Malformed);
            }
        }
        Ok(Number {
            text: &self.bytes[begin..self.at],
            negative,
            amount,
            places,
            is_whole,
            fits,
        })
    }

    /// Passes over any value, and returns its text.
    #[inline]
    pub(crate) fn value(&mut self, unescaped: &mut Vec<u8>) -> Result<&'a [u8], Malformed> {
        let begin = self.at;
        // What most values are.
        let passed = match self.peek() {
            b'"' => self.string(unescaped).is_ok(),
            _ => self.integer().is_some(),
        };
        if !passed {
            self.at = begin;
            self.pass(DEPTH_MAX - 1, unescaped)?;
        }
        Ok(&self.bytes[begin..self.at])
    }

    fn pass(&mut self, depth: u32, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        match self.peek() {
            b'"' => self.string(unescaped).map(drop),
            b'-' | b'0'..=b'9' => self.number().map(drop),
            b't' => self.word_is(b"true"),
            b'f' => self.word_is(b"false"),
            b'n' => self.word_is(b"null"),
            b'{' => self.members(depth.checked_sub(1).ok_or(Malformed)?, b'}', unescaped),
            b'[' => self.members(depth.checked_sub(1).ok_or(Malformed)?, b']', unescaped),
            _ => Err(Malformed),
        }
    }

    /// Passes over an array or an object whose opening bracket is next.
    fn members(&mut self, depth: u32, end: u8, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        self.at += 1;
        if self.space() == end {
            self.at += 1;
            return Ok(());
        }
        loop {
            if end == b'}' {
                if self.space() != b'"' {
                    return Err(Malformed);
                }
                self.string(unescaped)?;
                if self.space() != b':' {
                    return Err(Malformed);
                }
                self.at += 1;
            }
            self.space();
            self.pass(depth, unescaped)?;
            let next = self.space();
            self.at += 1;
            if next == end {
                return Ok(());
            }
            if next != b',' {
                return Err(Malformed);
            }
        }
    }
}

/// The first eight bytes of a name; zeros behind a shorter one.
pub(crate) fn head(name: &[u8]) -> u64 {
    let mut head = [0; 8];
    let length = name.len().min(8);
    head[..length].copy_from_slice(&name[..length]);
    u64::from_le_bytes(head)
}

/// A number, and what its digits mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) negative: bool,
    /// Its digits without the point.
    amount: u64,
    /// How many of them are behind the point.
    places: usize,
    /// Whether it has neither fraction nor exponent.
    is_whole: bool,
    /// Whether `amount` and `places` are all there is to it.
    fits: bool,
}

/// The powers of ten that a DOUBLE holds exactly.
const TENS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];

impl Number<'_> {
    /// The whole number that it is.
    #[inline]
    pub(crate) fn integer(&self) -> Option<i64> {
        if self.is_whole && self.fits {
            super::text::signed(self.amount, self.negative)
        } else {
            None
        }
    }

    /// The nearest DOUBLE; none where it is too great for one.
    #[inline]
    pub(crate) fn double(&self) -> Option<f64> {
        // Both are exact, so that the quotient is rounded once.
        if self.fits && self.amount < 1 << 53 && self.places < TENS.len() {
            let number = self.amount as f64 / TENS[self.places];
            return Some(if self.negative { -number } else { number });
        }
        super::text::double(self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_digits_are_read_at_once_and_nothing_else_is() {
        for digits in ["12345678", "90000009", "00000000", "7", "1234567890123456789", "0012"] {
            let mut scanner = Scanner::new(digits.as_bytes());
            let mut amount = 0;
            assert_eq!(scanner.digits(&mut amount), digits.len());
            assert_eq!(amount, digits.parse::<u64>().unwrap());
        }
        for place in 0..8 {
            for byte in (0..=255).filter(|byte: &u8| !byte.is_ascii_digit()) {
                let mut digits = *b"47110815";
                digits[place] = byte;
                let mut amount = 0;
                assert_eq!(Scanner::new(&digits).digits(&mut amount), place, "{digits:?}");
                assert_eq!(amount, "47110815"[..place].parse().unwrap_or(0), "{digits:?}");
            }
        }
    }

    #[test]
    fn the_first_byte_that_ends_a_plain_text_is_found_wherever_it_is() {
        for place in 0..8 {
            for byte in 0..=255_u8 {
                let mut text = *b"a\xffb~ !#c";
                text[place] = byte;
                let found = special(u64::from_le_bytes(text));
                let ends = byte < 0x20 || byte == b'"' || byte == b'\\';
                assert_eq!(found != 0, ends, "{text:?}");
                if ends {
                    assert_eq!(found.trailing_zeros() as usize / 8, place, "{text:?}");
                }
            }
        }
    }
}
