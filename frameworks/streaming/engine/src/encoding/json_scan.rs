//! A single-pass JSON scanner (RFC 8259) that examines eight bytes at a time where it can.
//!
//! It does not validate UTF-8. The caller must do that if [`Scanner::has_non_ascii`] returns true.

/// The maximum nesting depth, which bounds the recursion.
const DEPTH_MAX: u32 = 127;

/// The text is not JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

/// The content of a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Text<'a> {
    /// A string without escapes.
    Plain(&'a [u8]),
    /// A string with escapes. Its content is in the caller's buffer.
    Escaped,
}

impl<'a> Text<'a> {
    /// The content, given the buffer that was passed to [`Scanner::string`].
    #[inline]
    pub(crate) fn content(self, unescaped: &'a [u8]) -> &'a [u8] {
        match self {
            Text::Plain(text) => text,
            Text::Escaped => unescaped,
        }
    }
}

/// A cursor in JSON text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scanner<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The bitwise OR of all eight-byte words that were scanned in strings. A set high bit in any byte indicates
    /// non-ASCII text, possibly just outside a string.
    string_bits: u64,
}

const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// In a word of eight bytes, sets the high bit of the first quote, backslash or control character. Later bytes may be
/// marked wrongly.
#[inline]
fn mark_special(word: u64) -> u64 {
    let zero = |word: u64| word.wrapping_sub(LOW_BITS) & !word;
    let control = word.wrapping_sub(LOW_BITS * 0x20) & !word;
    (zero(word ^ (LOW_BITS * u64::from(b'"'))) | zero(word ^ (LOW_BITS * u64::from(b'\\'))) | control) & HIGH_BITS
}

/// In a word of eight bytes, sets the high bit of the first byte that is not a digit. Later bytes may be marked
/// wrongly.
#[inline]
fn mark_non_digit(word: u64) -> u64 {
    (word.wrapping_sub(LOW_BITS * 0x30) | word.wrapping_add(LOW_BITS * 0x46)) & HIGH_BITS
}

/// Converts eight digits, each a byte from 0 to 9, to a number.
#[inline]
fn parse_eight_digits(digits: u64) -> u64 {
    // Combine adjacent digits, then pairs, then groups of four.
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8);
    let fours = (pairs & 0x0000_00ff_0000_00ff).wrapping_mul(0x000f_4240_0000_0064);
    let others = ((pairs >> 16) & 0x0000_00ff_0000_00ff).wrapping_mul(0x0000_2710_0000_0001);
    fours.wrapping_add(others) >> 32
}

const POWERS_OF_TEN: [u64; 8] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000];

/// The number of digits that always fit in 64 bits.
const DIGITS_MAX: usize = 19;

impl<'a> Scanner<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Scanner<'a> {
        Scanner {
            bytes,
            offset: 0,
            string_bits: 0,
        }
    }

    /// Returns true if a string may have contained a non-ASCII byte.
    #[inline]
    pub(crate) fn has_non_ascii(&self) -> bool {
        self.string_bits & HIGH_BITS != 0
    }

    #[inline]
    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// The bytes from `start` to the cursor.
    pub(crate) fn slice_from(&self, start: usize) -> &'a [u8] {
        &self.bytes[start..self.offset]
    }

    /// Consumes `text` if it comes next.
    #[inline]
    pub(crate) fn consume(&mut self, text: &[u8]) -> bool {
        let Some(next) = self.bytes.get(self.offset..self.offset + text.len()) else {
            return false;
        };
        let same = match (text.first_chunk::<8>(), text.last_chunk::<8>()) {
            // Compare two words that may overlap.
            (Some(first), Some(last)) if text.len() <= 16 => {
                next.first_chunk() == Some(first) && next.last_chunk() == Some(last)
            }
            _ => next == text,
        };
        self.offset += if same { text.len() } else { 0 };
        same
    }

    /// The next byte, or zero at the end. Valid JSON contains no zero byte.
    #[inline]
    pub(crate) fn peek(&self) -> u8 {
        self.bytes.get(self.offset).copied().unwrap_or(0)
    }

    /// Skips whitespace, and returns the next byte.
    #[inline]
    pub(crate) fn skip_whitespace(&mut self) -> u8 {
        let mut next = self.peek();
        while matches!(next, b' ' | b'\n' | b'\r' | b'\t') {
            self.offset += 1;
            next = self.peek();
        }
        next
    }

    /// Skips whitespace, and consumes `byte`.
    #[inline]
    pub(crate) fn expect(&mut self, byte: u8) -> Result<(), Malformed> {
        (self.skip_whitespace() == byte)
            .then(|| self.advance())
            .ok_or(Malformed)
    }

    /// Skips one byte.
    #[inline]
    pub(crate) fn advance(&mut self) {
        self.offset += 1;
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.offset >= self.bytes.len()
    }

    /// The eight bytes at `offset`, padded with zeros.
    #[inline]
    fn word(&self, offset: usize) -> u64 {
        match self.bytes.get(offset..).and_then(<[u8]>::first_chunk) {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => self.last_word(offset),
        }
    }

    #[inline]
    fn last_word(&self, offset: usize) -> u64 {
        let remaining = self.bytes.len().saturating_sub(offset);
        match self.bytes.last_chunk() {
            Some(bytes) if remaining > 0 => u64::from_le_bytes(*bytes) >> (64 - 8 * remaining),
            _ => padded_word(self.bytes.get(offset..).unwrap_or_default()),
        }
    }

    /// Finds the next quote, backslash or control character.
    #[inline]
    fn find_special(&mut self, mut offset: usize) -> usize {
        loop {
            let word = self.word(offset);
            self.string_bits |= word;
            let found = mark_special(word);
            if found != 0 {
                return offset + found.trailing_zeros() as usize / 8;
            }
            offset += 8;
        }
    }

    /// Reads a string whose opening quote is next.
    #[inline(always)]
    pub(crate) fn string(&mut self, unescaped: &mut Vec<u8>) -> Result<Text<'a>, Malformed> {
        let start = self.offset + 1;
        let end = self.find_special(start);
        if self.bytes.get(end) == Some(&b'"') {
            self.offset = end + 1;
            return Ok(Text::Plain(&self.bytes[start..end]));
        }
        unescaped.clear();
        self.unescape_string(start, end, unescaped)?;
        Ok(Text::Escaped)
    }

    #[cold]
    fn unescape_string(&mut self, mut start: usize, mut end: usize, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        loop {
            unescaped.extend_from_slice(&self.bytes[start..end]);
            match self.bytes.get(end) {
                Some(b'"') => {
                    self.offset = end + 1;
                    return Ok(());
                }
                Some(b'\\') => {
                    self.offset = end + 1;
                    self.read_escape(unescaped)?;
                }
                _ => return Err(Malformed),
            }
            start = self.offset;
            end = self.find_special(start);
        }
    }

    /// Reads what follows a backslash.
    fn read_escape(&mut self, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        let kind = self.peek();
        self.offset += 1;
        unescaped.push(match kind {
            b'"' | b'\\' | b'/' => kind,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let mut code = self.code_unit()?;
                if (0xd800..0xdc00).contains(&code) && self.bytes[self.offset..].starts_with(b"\\u") {
                    self.offset += 2;
                    let low = self.code_unit()?.checked_sub(0xdc00).filter(|low| *low < 0x400);
                    code = 0x1_0000 + ((code - 0xd800) << 10) + low.ok_or(Malformed)?;
                }
                // A lone surrogate is not a character.
                let character = char::from_u32(code).ok_or(Malformed)?;
                unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(Malformed),
        });
        Ok(())
    }

    fn code_unit(&mut self) -> Result<u32, Malformed> {
        let digits = self.bytes[self.offset..].first_chunk::<4>().ok_or(Malformed)?;
        self.offset += 4;
        digits.iter().try_fold(0, |code, digit| {
            let digit = char::from(*digit).to_digit(16).ok_or(Malformed)?;
            Ok(code << 4 | digit)
        })
    }

    /// Consumes the literal `true`, `false` or `null`.
    #[inline]
    pub(crate) fn expect_literal(&mut self, word: &[u8]) -> Result<(), Malformed> {
        if !self.bytes[self.offset..].starts_with(word) {
            return Err(Malformed);
        }
        self.offset += word.len();
        Ok(())
    }

    /// Appends digits to `mantissa`, and returns their count. It may overflow after [`DIGITS_MAX`] digits.
    #[inline(always)]
    fn digits(&mut self, mantissa: &mut u64) -> usize {
        let start = self.offset;
        loop {
            let word = self.word(self.offset);
            let others = mark_non_digit(word);
            let digits = word & (LOW_BITS * 0x0f);
            if others == 0 {
                *mantissa = mantissa
                    .wrapping_mul(100_000_000)
                    .wrapping_add(parse_eight_digits(digits));
                self.offset += 8;
                continue;
            }
            let count = others.trailing_zeros() as usize / 8;
            if count > 0 {
                let digits = parse_eight_digits(digits << (64 - 8 * count));
                *mantissa = mantissa.wrapping_mul(POWERS_OF_TEN[count]).wrapping_add(digits);
                self.offset += count;
            }
            return self.offset - start;
        }
    }

    /// The fast path for short integers. Consumes nothing if it returns `None`.
    #[inline(always)]
    pub(crate) fn integer(&mut self) -> Option<i64> {
        let start = self.offset;
        let negative = self.peek() == b'-';
        self.offset += usize::from(negative);
        let (first, mut mantissa) = (self.peek(), 0);
        let count = self.digits(&mut mantissa);
        let is_simple = (1..DIGITS_MAX).contains(&count) && (first != b'0' || count == 1);
        if !is_simple || matches!(self.peek(), b'.' | b'e' | b'E') {
            self.offset = start;
            return None;
        }
        let mantissa = mantissa as i64;
        Some(if negative { -mantissa } else { mantissa })
    }

    /// Reads a number.
    #[inline]
    pub(crate) fn number(&mut self) -> Result<Number<'a>, Malformed> {
        let start = self.offset;
        let negative = self.peek() == b'-';
        self.offset += usize::from(negative);
        let (first, mut mantissa) = (self.peek(), 0);
        let mut count = self.digits(&mut mantissa);
        if count == 0 || count > 1 && first == b'0' {
            return Err(Malformed);
        }
        let (mut scale, mut is_integer) = (0, true);
        if self.peek() == b'.' {
            is_integer = false;
            self.offset += 1;
            scale = self.digits(&mut mantissa);
            count += scale;
            if scale == 0 {
                return Err(Malformed);
            }
        }
        let mut is_exact = count <= DIGITS_MAX;
        if matches!(self.peek(), b'e' | b'E') {
            (is_integer, is_exact) = (false, false);
            self.offset += 1;
            self.offset += usize::from(matches!(self.peek(), b'+' | b'-'));
            if self.digits(&mut 0) == 0 {
                return Err(Malformed);
            }
        }
        Ok(Number {
            text: &self.bytes[start..self.offset],
            negative,
            mantissa,
            scale,
            is_integer,
            is_exact,
        })
    }

    /// Consumes any value, and returns its text.
    #[inline]
    pub(crate) fn value(&mut self, unescaped: &mut Vec<u8>) -> Result<&'a [u8], Malformed> {
        let start = self.offset;
        // Fast path: most values are strings or integers.
        let is_consumed = match self.peek() {
            b'"' => self.string(unescaped).is_ok(),
            _ => self.integer().is_some(),
        };
        if !is_consumed {
            self.offset = start;
            self.skip_value(DEPTH_MAX - 1, unescaped)?;
        }
        Ok(&self.bytes[start..self.offset])
    }

    fn skip_value(&mut self, depth: u32, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        match self.peek() {
            b'"' => self.string(unescaped).map(drop),
            b'-' | b'0'..=b'9' => self.number().map(drop),
            b't' => self.expect_literal(b"true"),
            b'f' => self.expect_literal(b"false"),
            b'n' => self.expect_literal(b"null"),
            open @ (b'{' | b'[') => self.skip_container(depth.checked_sub(1).ok_or(Malformed)?, open, unescaped),
            _ => Err(Malformed),
        }
    }

    /// Skips an array or object, starting at its opening bracket.
    fn skip_container(&mut self, depth: u32, open: u8, unescaped: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut items = Items::open(self, open)?;
        while items.next(self)? {
            if open == b'{' {
                self.string(unescaped)?;
                self.expect(b':')?;
                self.skip_whitespace();
            }
            self.skip_value(depth, unescaped)?;
        }
        Ok(())
    }
}

/// Steps through the elements of an array or the members of an object. The caller reads each of them.
pub(crate) struct Items {
    close: u8,
    is_first: bool,
}

impl Items {
    /// Consumes the opening `bracket`, which is `[` or `{`.
    #[inline]
    pub(crate) fn open(scanner: &mut Scanner<'_>, bracket: u8) -> Result<Items, Malformed> {
        scanner.expect(bracket)?;
        let close = if bracket == b'[' { b']' } else { b'}' };
        Ok(Items { close, is_first: true })
    }

    /// Moves to the next element, or to the name of the next member. Returns false after the closing bracket.
    #[inline]
    pub(crate) fn next(&mut self, scanner: &mut Scanner<'_>) -> Result<bool, Malformed> {
        if scanner.expect(self.close).is_ok() {
            return Ok(false);
        }
        if !std::mem::take(&mut self.is_first) {
            scanner.expect(b',')?;
        }
        let is_valid = scanner.skip_whitespace() == b'"' || self.close == b']';
        is_valid.then_some(true).ok_or(Malformed)
    }
}

/// The first eight bytes as a word, padded with zeros.
pub(crate) fn padded_word(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    let length = bytes.len().min(8);
    word[..length].copy_from_slice(&bytes[..length]);
    u64::from_le_bytes(word)
}

/// A scanned number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) negative: bool,
    /// The digits without the decimal point.
    mantissa: u64,
    /// The number of fractional digits.
    scale: usize,
    /// True if it has neither fraction nor exponent.
    is_integer: bool,
    /// True if `mantissa` and `scale` represent it exactly.
    is_exact: bool,
}

/// The powers of ten that a DOUBLE holds exactly.
const EXACT_POWERS_OF_TEN: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];

impl Number<'_> {
    /// The value, if it is an integer in range.
    #[inline]
    pub(crate) fn integer(&self) -> Option<i64> {
        if self.is_integer && self.is_exact {
            super::text::signed(self.mantissa, self.negative)
        } else {
            None
        }
    }

    /// The nearest DOUBLE, or `None` on overflow.
    #[inline]
    pub(crate) fn double(&self) -> Option<f64> {
        // Both operands are exact, so the quotient is rounded only once.
        if self.is_exact && self.mantissa < 1 << 53 && self.scale < EXACT_POWERS_OF_TEN.len() {
            let number = self.mantissa as f64 / EXACT_POWERS_OF_TEN[self.scale];
            return Some(if self.negative { -number } else { number });
        }
        super::text::parse_double(self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_digits_are_read_at_once_and_nothing_else_is() {
        for digits in ["12345678", "90000009", "00000000", "7", "1234567890123456789", "0012"] {
            let mut scanner = Scanner::new(digits.as_bytes());
            let mut mantissa = 0;
            assert_eq!(scanner.digits(&mut mantissa), digits.len());
            assert_eq!(mantissa, digits.parse::<u64>().unwrap());
        }
        for place in 0..8 {
            for byte in (0..=255).filter(|byte: &u8| !byte.is_ascii_digit()) {
                let mut digits = *b"47110815";
                digits[place] = byte;
                let mut mantissa = 0;
                assert_eq!(Scanner::new(&digits).digits(&mut mantissa), place, "{digits:?}");
                assert_eq!(mantissa, "47110815"[..place].parse().unwrap_or(0), "{digits:?}");
            }
        }
    }

    #[test]
    fn the_first_byte_that_ends_a_plain_text_is_found_wherever_it_is() {
        for place in 0..8 {
            for byte in 0..=255_u8 {
                let mut text = *b"a\xffb~ !#c";
                text[place] = byte;
                let found = mark_special(u64::from_le_bytes(text));
                let ends = byte < 0x20 || byte == b'"' || byte == b'\\';
                assert_eq!(found != 0, ends, "{text:?}");
                if ends {
                    assert_eq!(found.trailing_zeros() as usize / 8, place, "{text:?}");
                }
            }
        }
    }
}
