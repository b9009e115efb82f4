//! Transcoding of JSON to encoded protobuf.

use std::fmt;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::Message as _;
use prost::encoding::encode_varint;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};

use super::table::{ENUMS, Field, Kind, Label, MESSAGES, Message};

/// Accepts base64 with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Deserializes a JSON object into the protobuf encoding of the given message type.
#[derive(Clone, Copy)]
pub(super) struct Reader(pub(super) &'static Message);

impl<'de> DeserializeSeed<'de> for Reader {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        let mut out = Vec::new();
        deserializer.deserialize_map(Fields {
            message: self.0,
            out: &mut out,
        })?;
        Ok(out)
    }
}

/// Deserializes a JSON object, and appends its fields to `out` in protobuf encoding.
struct Fields<'a> {
    message: &'static Message,
    out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Fields<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object: {}", self.message.name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let fields = self.message.fields;
        let mut seen = 0_u64;
        let mut seen_by_legacy_name = 0_u64;
        let mut search_start = 0;
        while let Some(found) = object.next_key_seed(FieldLookup { fields, search_start })? {
            let Some(FieldMatch { index, is_legacy_name }) = found else {
                object.next_value::<IgnoredAny>()?;
                continue;
            };
            let (field, bit) = (&fields[index], 1 << index);
            if seen & bit != 0 {
                // Clients that support old and new masters send the field under both names.
                if is_legacy_name || seen_by_legacy_name & bit != 0 {
                    object.next_value::<IgnoredAny>()?;
                    continue;
                }
                return Err(A::Error::duplicate_field(field.name));
            }
            if object.next_value_seed(FieldValue { field, out: self.out })? {
                seen |= bit;
                seen_by_legacy_name |= if is_legacy_name { bit } else { 0 };
            }
            search_start = index + 1;
        }
        let missing =
            |(index, field): &(usize, &Field)| matches!(field.label, Label::Required) && seen & (1 << index) == 0;
        match fields.iter().enumerate().find(missing) {
            Some((_, field)) => Err(A::Error::missing_field(field.name)),
            None => Ok(()),
        }
    }
}

/// Looks up a field by its JSON key. The search starts after the previous match, and wraps around.
struct FieldLookup {
    fields: &'static [Field],
    search_start: usize,
}

struct FieldMatch {
    index: usize,
    is_legacy_name: bool,
}

impl<'de> DeserializeSeed<'de> for FieldLookup {
    type Value = Option<FieldMatch>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<FieldMatch>, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for FieldLookup {
    type Value = Option<FieldMatch>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Option<FieldMatch>, E> {
        let (before, after_start) = self.fields.split_at(self.search_start);
        let find = |fields: &[Field]| fields.iter().position(|field| field.name == name);
        let index = find(after_start)
            .map(|index| index + self.search_start)
            .or_else(|| find(before));
        let is_legacy_name = index.is_none();
        let index = index.or_else(|| {
            // The Mesos 0.x name for agents.
            let rest = name.strip_prefix("slave")?;
            let is_successor = |field: &Field| field.name.strip_prefix("agent") == Some(rest);
            self.fields.iter().position(is_successor)
        });
        Ok(index.map(|index| FieldMatch { index, is_legacy_name }))
    }
}

/// Deserializes a field's value, and returns false if it is `null`.
struct FieldValue<'a> {
    field: &'static Field,
    out: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for FieldValue<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        match self.field.label {
            Label::Required => SingleValue(self).deserialize(deserializer).map(|()| true),
            _ => deserializer.deserialize_option(self),
        }
    }
}

impl<'de> Visitor<'de> for FieldValue<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.field.kind, &self.field.label) {
            (Kind::Map(_), _) => f.write_str("an object"),
            (_, Label::Repeated) => f.write_str("a list"),
            _ => describe_expected(self.field.kind, f),
        }
    }

    fn visit_none<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        match (self.field.kind, &self.field.label) {
            (Kind::Map(_), _) => deserializer.deserialize_map(self),
            (_, Label::Repeated) => deserializer.deserialize_seq(self),
            _ => SingleValue(self).deserialize(deserializer).map(|()| true),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<bool, A::Error> {
        let FieldValue { field, out } = self;
        while list
            .next_element_seed(SingleValue(FieldValue { field, out }))?
            .is_some()
        {}
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<bool, A::Error> {
        let FieldValue { field, out } = self;
        let Kind::Map(entry) = field.kind else {
            return Err(A::Error::invalid_type(Unexpected::Map, &FieldValue { field, out }));
        };
        let value = &MESSAGES[usize::from(entry)].fields[1];
        while let Some(key) = object.next_key::<String>()? {
            let start = begin_field(field.number, out);
            put_bytes(1, key.as_bytes(), out);
            object.next_value_seed(SingleValue(FieldValue { field: value, out }))?;
            end_field(start, out);
        }
        Ok(true)
    }
}

/// Deserializes one value, or one element of a list.
struct SingleValue<'a>(FieldValue<'a>);

impl<'de> DeserializeSeed<'de> for SingleValue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let SingleValue(FieldValue { field, out }) = self;
        match field.kind {
            Kind::Message(message) => {
                let message = &MESSAGES[usize::from(message)];
                let start = begin_field(field.number, out);
                deserializer.deserialize_map(Fields { message, out })?;
                end_field(start, out);
                Ok(())
            }
            Kind::Text | Kind::Bytes | Kind::Duration => {
                deserializer.deserialize_str(SingleValue(FieldValue { field, out }))
            }
            _ => deserializer.deserialize_any(SingleValue(FieldValue { field, out })),
        }
    }
}

impl Visitor<'_> for SingleValue<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe_expected(self.0.field.kind, f)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        match self.0.field.kind {
            Kind::Bool => self.put(u64::from(value)),
            _ => return Err(E::invalid_type(Unexpected::Bool(value), &self)),
        }
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        match self.0.field.kind {
            Kind::Double => self.put_double(value as f64),
            Kind::Int32 | Kind::Enum(_) if i32::try_from(value).is_ok() => self.put(value as u64),
            Kind::Int64 => self.put(value as u64),
            Kind::Uint32 if u32::try_from(value).is_ok() => self.put(value as u64),
            Kind::Uint64 if value >= 0 => self.put(value as u64),
            _ => return Err(E::invalid_value(Unexpected::Signed(value), &self)),
        }
        Ok(())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        match (self.0.field.kind, i64::try_from(value)) {
            (Kind::Double, _) => self.put_double(value as f64),
            (Kind::Uint64, _) => self.put(value),
            (_, Ok(value)) => return self.visit_i64(value),
            _ => return Err(E::invalid_value(Unexpected::Unsigned(value), &self)),
        }
        Ok(())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        match self.0.field.kind {
            Kind::Double => self.put_double(value),
            // Languages whose only number type is a double write 5.0 for 5.
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64
                if value.fract() == 0.0 && value.abs() < 9_007_199_254_740_992.0 =>
            {
                return self.visit_i64(value as i64);
            }
            _ => return Err(E::invalid_value(Unexpected::Float(value), &self)),
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        let invalid = |this: &Self| E::invalid_value(Unexpected::Str(value), this);
        match self.0.field.kind {
            Kind::Text => put_bytes(self.0.field.number, value.as_bytes(), self.0.out),
            Kind::Bytes => {
                let bytes = BASE64.decode(value).map_err(|_| invalid(&self))?;
                put_bytes(self.0.field.number, &bytes, self.0.out);
            }
            Kind::Duration => {
                let duration: prost_types::Duration = value.parse().map_err(|_| invalid(&self))?;
                put_bytes(self.0.field.number, &duration.encode_to_vec(), self.0.out);
            }
            Kind::Double => match value.parse() {
                Ok(value) => self.put_double(value),
                Err(_) => return Err(invalid(&self)),
            },
            Kind::Enum(names) => {
                let variant = ENUMS[usize::from(names)].iter().find(|(_, name)| *name == value);
                match (variant, &self.0.field.label) {
                    (Some((number, _)), _) => self.put(i64::from(*number) as u64),
                    (None, Label::Required) => return Err(E::custom(format!("unknown enum value {value:?}"))),
                    (None, _) => {}
                }
            }
            Kind::Int32 | Kind::Int64 => match value.parse::<i64>() {
                Ok(value) => return self.visit_i64(value),
                Err(_) => return Err(invalid(&self)),
            },
            Kind::Uint32 | Kind::Uint64 => match value.parse::<u64>() {
                Ok(value) => return self.visit_u64(value),
                Err(_) => return Err(invalid(&self)),
            },
            // Mesos accepts a boolean as a string, and some of its clients send one.
            Kind::Bool => match value.parse() {
                Ok(value) => return self.visit_bool(value),
                Err(_) => return Err(invalid(&self)),
            },
            Kind::Message(_) | Kind::Map(_) => {
                return Err(E::invalid_type(Unexpected::Str(value), &self));
            }
        }
        Ok(())
    }
}

impl SingleValue<'_> {
    fn put(self, value: u64) {
        encode_varint(u64::from(self.0.field.number) << 3, self.0.out);
        encode_varint(value, self.0.out);
    }

    fn put_double(self, value: f64) {
        encode_varint(u64::from(self.0.field.number) << 3 | 1, self.0.out);
        self.0.out.extend_from_slice(&value.to_le_bytes());
    }
}

fn describe_expected(kind: Kind, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let text = match kind {
        Kind::Bool => "true or false",
        Kind::Int32 => "a 32-bit integer, as a number or a string",
        Kind::Int64 => "a 64-bit integer, as a number or a string",
        Kind::Uint32 => "an unsigned 32-bit integer, as a number or a string",
        Kind::Uint64 => "an unsigned 64-bit integer, as a number or a string",
        Kind::Double => "a number, \"Infinity\", \"-Infinity\" or \"NaN\"",
        Kind::Text => "a string",
        Kind::Bytes => "base64 text",
        Kind::Duration => "a duration such as \"3.5s\"",
        Kind::Enum(_) => "the name or number of an enum value",
        Kind::Message(_) | Kind::Map(_) => "an object",
    };
    f.write_str(text)
}

fn put_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_varint(u64::from(number) << 3 | 2, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Starts a length-delimited field whose length is not known yet, and returns the payload's offset.
fn begin_field(number: u32, out: &mut Vec<u8>) -> usize {
    encode_varint(u64::from(number) << 3 | 2, out);
    out.push(0);
    out.len()
}

/// Finishes a field from [`begin_field`] by inserting its length.
fn end_field(start: usize, out: &mut Vec<u8>) {
    let length = out.len() - start;
    if length < 0x80 {
        out[start - 1] = length as u8;
        return;
    }
    let mut varint = Vec::with_capacity(10);
    encode_varint(length as u64, &mut varint);
    out.splice(start - 1..start, varint);
}
