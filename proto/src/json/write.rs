//! Implements serde's `Serialize` for encoded protobuf messages, so that they can be fields of other types that are
//! written as JSON. A protobuf message on its own is written by the faster [`text`](super::text) module.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use super::table::{Field, Kind, MESSAGES, Message, Value, enum_name};
use super::wire::{Cursor, FieldContent, Part, fields};

/// A protobuf message and its schema. `bytes` must come from prost, which encodes fields in the order of their numbers.
pub(super) struct Encoded<'a> {
    pub(super) message: &'static Message,
    pub(super) bytes: &'a [u8],
}

impl Serialize for Encoded<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (field, content) in fields(self.message, self.bytes) {
            let kind = field.kind;
            match (content, kind) {
                (FieldContent::Default(value), _) => object.serialize_entry(field.name, value)?,
                (FieldContent::Singular(value), _) => {
                    object.serialize_entry(field.name, &SingleValue { kind, value })?
                }
                (FieldContent::Repeated(values), Kind::Map(entry)) => {
                    object.serialize_entry(field.name, &Entries { field, entry, values })?;
                }
                (FieldContent::Repeated(values), _) => object.serialize_entry(field.name, &List { field, values })?,
            }
        }
        object.end()
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Bool(value) => serializer.serialize_bool(*value),
            Value::Integer(value) => serializer.serialize_i64(*value),
            Value::Double(value) => serializer.serialize_f64(*value),
            Value::Text(value) => serializer.serialize_str(value),
        }
    }
}

/// A repeated field, serialized as a JSON array.
struct List<'a> {
    field: &'static Field,
    values: Cursor<'a>,
}

impl Serialize for List<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.values.values_of(self.field).map(|value| SingleValue {
            kind: self.field.kind,
            value,
        }))
    }
}

/// A map field, serialized as a JSON object. `entry` is the index of its entry type in [`MESSAGES`].
struct Entries<'a> {
    field: &'static Field,
    entry: u16,
    values: Cursor<'a>,
}

impl Serialize for Entries<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let kind = MESSAGES[usize::from(self.entry)].fields[1].kind;
        serializer.collect_map(self.values.values_of(self.field).map(|entry| {
            let (key, value) = entry.entry();
            (key.text(), SingleValue { kind, value })
        }))
    }
}

/// A singular field, or one element of a repeated field or map.
struct SingleValue<'a> {
    kind: Kind,
    value: Part<'a>,
}

impl Serialize for SingleValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let number = self.value.number();
        match self.kind {
            Kind::Bool => serializer.serialize_bool(number != 0),
            Kind::Int32 | Kind::Int64 => serializer.serialize_i64(number as i64),
            Kind::Uint32 | Kind::Uint64 => serializer.serialize_u64(number),
            Kind::Double => match f64::from_bits(number) {
                value if value.is_finite() => serializer.serialize_f64(value),
                value => serializer.serialize_str(non_finite_name(value)),
            },
            Kind::Text => serializer.serialize_str(self.value.text()),
            Kind::Bytes => serializer.serialize_str(&STANDARD.encode(self.value.bytes())),
            Kind::Duration => {
                let duration = prost_types::Duration::decode(self.value.bytes());
                serializer.collect_str(&duration.map_err(serde::ser::Error::custom)?)
            }
            Kind::Enum(names) => match enum_name(names, number as i32) {
                Some(name) => serializer.serialize_str(name),
                None => serializer.serialize_i32(number as i32),
            },
            Kind::Message(message) | Kind::Map(message) => Encoded {
                message: &MESSAGES[usize::from(message)],
                bytes: self.value.bytes(),
            }
            .serialize(serializer),
        }
    }
}

/// Returns the string for an infinity or NaN, which JSON numbers cannot express.
pub(super) fn non_finite_name(value: f64) -> &'static str {
    match value {
        value if value.is_nan() => "NaN",
        value if value > 0.0 => "Infinity",
        _ => "-Infinity",
    }
}
