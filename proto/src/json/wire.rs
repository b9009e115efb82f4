//! A field-by-field reader of encoded protobuf, for the JSON writers.

use super::table::{Field, Kind, Label, Message, Value};

/// The content of one field in an encoded message.
pub(super) enum FieldContent<'a> {
    /// The field is unset, and is written with its default.
    Default(&'static Value),
    Singular(Part<'a>),
    /// All values of a repeated field or of a map.
    Repeated(Cursor<'a>),
}

/// Iterates over the fields to write as JSON. The fields in `bytes` must be ordered by number, as prost encodes them.
pub(super) fn fields<'a>(
    message: &'static Message,
    bytes: &'a [u8],
) -> impl Iterator<Item = (&'static Field, FieldContent<'a>)> {
    let mut rest = Cursor(bytes);
    let mut next = rest.peek();
    message.fields.iter().filter_map(move |field| {
        if next != Some(field.number) {
            let content = match &field.label {
                Label::Default(value) => FieldContent::Default(value),
                // A required field is absent only inside a map value whose fields are all zero, which prost omits.
                Label::Required => FieldContent::Singular(Part::Number(0)),
                Label::Optional | Label::Repeated => return None,
            };
            return Some((field, content));
        }
        let all = rest;
        let mut value = rest.take();
        next = rest.peek();
        while next == Some(field.number) {
            value = rest.take();
            next = rest.peek();
        }
        let content = match (&field.label, field.kind) {
            (Label::Repeated, _) | (_, Kind::Map(_)) => {
                FieldContent::Repeated(Cursor(&all.0[..all.0.len() - rest.0.len()]))
            }
            _ => FieldContent::Singular(value),
        };
        Some((field, content))
    })
}

/// A cursor over bytes that prost has just encoded, which are therefore well-formed.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a>(&'a [u8]);

/// The value of a field.
#[derive(Debug, Clone, Copy)]
#[deprecated(note = "decode the message, and use `json::encode` or `json::append`")]
pub enum Part<'a> {
    /// An integer, an enum, or the bits of a double.
    Number(u64),
    /// Text, bytes or a message.
    Bytes(&'a [u8]),
}

impl Default for Part<'_> {
    /// Zero, which also reads as empty bytes.
    fn default() -> Self {
        Part::Number(0)
    }
}

/// Iterates over the field numbers and values of a v1 message that prost has encoded, for custom JSON formats.
///
/// # Panics
/// If the bytes are not such a message.
#[deprecated(note = "decode the message, and use `json::encode` or `json::append`")]
pub fn parts(encoded: &[u8]) -> impl Iterator<Item = (u32, Part<'_>)> {
    let mut rest = Cursor(encoded);
    std::iter::from_fn(move || Some((rest.peek()?, rest.take())))
}

impl<'a> Part<'a> {
    /// Returns the number, or 0 for bytes.
    pub fn number(self) -> u64 {
        match self {
            Part::Number(number) => number,
            Part::Bytes(_) => 0,
        }
    }

    /// Returns the bytes, which are empty for a number.
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Part::Number(_) => &[],
            Part::Bytes(bytes) => bytes,
        }
    }

    /// Returns the text, which is empty for anything but UTF-8.
    pub fn text(self) -> &'a str {
        std::str::from_utf8(self.bytes()).unwrap_or_default()
    }

    /// The key and the value of a map's entry.
    pub(super) fn entry(self) -> (Part<'a>, Part<'a>) {
        let (mut key, mut value) = (Part::Bytes(&[]), Part::Bytes(&[]));
        let mut entry = Cursor(self.bytes());
        while let Some(number) = entry.peek() {
            match (number, entry.take()) {
                (1, part) => key = part,
                (_, part) => value = part,
            }
        }
        (key, value)
    }
}

impl<'a> Cursor<'a> {
    pub(super) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Iterates over the consecutive values of `field` at the cursor.
    pub(super) fn values_of(mut self, field: &'static Field) -> impl Iterator<Item = Part<'a>> {
        std::iter::from_fn(move || (self.peek() == Some(field.number)).then(|| self.take()))
    }

    /// The field number of the next field.
    #[inline]
    fn peek(self) -> Option<u32> {
        let mut rest = self;
        (!self.0.is_empty()).then(|| (rest.varint() >> 3) as u32)
    }

    #[inline]
    fn take(&mut self) -> Part<'a> {
        match self.varint() & 7 {
            0 => Part::Number(self.varint()),
            1 => {
                let (bytes, rest) = self.0.split_first_chunk().expect("prost writes complete fields");
                self.0 = rest;
                Part::Number(u64::from_le_bytes(*bytes))
            }
            _ => {
                let length = self.varint() as usize;
                let (bytes, rest) = self.0.split_at(length);
                self.0 = rest;
                Part::Bytes(bytes)
            }
        }
    }

    #[inline]
    fn varint(&mut self) -> u64 {
        let mut value = 0;
        for shift in (0..).step_by(7) {
            let (byte, rest) = self.0.split_first().expect("prost writes complete fields");
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                break;
            }
        }
        value
    }
}
