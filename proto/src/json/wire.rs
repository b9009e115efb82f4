//! Reads encoded messages field by field, as JSON has them.

use super::table::{Field, Kind, Label, Message, Value};

/// What a message says of one of its fields.
pub(super) enum Given<'a> {
    /// Nothing, and the field is written with its default.
    Default(&'static Value),
    /// One value.
    One(Part<'a>),
    /// All values of a repeated field or of a map.
    All(Wire<'a>),
}

/// The fields that are written of an encoded message, in the order of their numbers, which is prost's too.
pub(super) fn fields<'a>(
    message: &'static Message,
    bytes: &'a [u8],
) -> impl Iterator<Item = (&'static Field, Given<'a>)> {
    let mut rest = Wire(bytes);
    let mut next = rest.peek();
    message.fields.iter().filter_map(move |field| {
        if next != Some(field.number) {
            let given = match &field.label {
                Label::Default(value) => Given::Default(value),
                // prost writes them all, but leaves out the whole message where it is a map's value and has only zeros.
                Label::Required => Given::One(Part::Number(0)),
                Label::Optional | Label::Repeated => return None,
            };
            return Some((field, given));
        }
        let all = rest;
        let mut value = rest.take();
        next = rest.peek();
        while next == Some(field.number) {
            value = rest.take();
            next = rest.peek();
        }
        let given = match (&field.label, field.kind) {
            (Label::Repeated, _) | (_, Kind::Map(_)) => Given::All(Wire(&all.0[..all.0.len() - rest.0.len()])),
            _ => Given::One(value),
        };
        Some((field, given))
    })
}

/// The fields of a message that prost has encoded just now, so that nothing in it can be wrong.
#[derive(Clone, Copy)]
pub(super) struct Wire<'a>(&'a [u8]);

/// The value of a field.
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    /// An integer, an enum, or the bits of a double.
    Number(u64),
    /// Text, bytes or a message.
    Bytes(&'a [u8]),
}

impl Default for Part<'_> {
    /// Zero, or nothing.
    fn default() -> Self {
        Part::Number(0)
    }
}

/// The numbers and values of a message's fields, for JSON of another form. `encoded` is a v1 message as prost encodes it.
///
/// # Panics
/// The bytes are no such message.
pub fn parts(encoded: &[u8]) -> impl Iterator<Item = (u32, Part<'_>)> {
    let mut rest = Wire(encoded);
    std::iter::from_fn(move || Some((rest.peek()?, rest.take())))
}

impl<'a> Part<'a> {
    /// 0 for bytes.
    pub fn number(self) -> u64 {
        match self {
            Part::Number(number) => number,
            Part::Bytes(_) => 0,
        }
    }

    /// Empty for a number.
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Part::Number(_) => &[],
            Part::Bytes(bytes) => bytes,
        }
    }

    /// Empty for what is no text.
    pub fn text(self) -> &'a str {
        std::str::from_utf8(self.bytes()).unwrap_or_default()
    }

    /// The key and the value of a map's entry.
    pub(super) fn entry(self) -> (Part<'a>, Part<'a>) {
        let (mut key, mut value) = (Part::Bytes(&[]), Part::Bytes(&[]));
        let mut entry = Wire(self.bytes());
        while let Some(number) = entry.peek() {
            match (number, entry.take()) {
                (1, part) => key = part,
                (_, part) => value = part,
            }
        }
        (key, value)
    }
}

impl<'a> Wire<'a> {
    pub(super) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// The values of a field that stands here.
    pub(super) fn of(mut self, field: &'static Field) -> impl Iterator<Item = Part<'a>> {
        std::iter::from_fn(move || (self.peek() == Some(field.number)).then(|| self.take()))
    }

    /// The number of the next field.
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
                let (bytes, rest) = self.0.split_first_chunk().expect("prost writes whole numbers");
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
            let (byte, rest) = self.0.split_first().expect("prost writes whole numbers");
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                break;
            }
        }
        value
    }
}
