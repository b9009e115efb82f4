//! Decoding of Protobuf messages into the declared columns.

use std::borrow::Cow;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};

use super::well_known::WellKnown;
use crate::encoding::cells::Cell;
use crate::format::binary::{InvalidValue, JsonWriter, RowBuilder};
use crate::format::{Columns, DecodeError};

/// The mapping of one message type to the columns.
#[derive(Debug)]
pub(in crate::format) struct MessageReader {
    message: MessageDescriptor,
    /// The fields that are read, with the indexes of their columns.
    fields: Vec<(FieldDescriptor, usize)>,
}

impl MessageReader {
    /// Fails if the message has none of the declared columns.
    pub(in crate::format) fn new(message: &MessageDescriptor, columns: &Columns) -> Result<MessageReader, DecodeError> {
        let fields: Vec<_> = message.fields().collect();
        let indices = columns.field_indices(fields.iter().map(FieldDescriptor::name))?;
        let field = |(index, column): (Option<usize>, usize)| Some((fields[index?].clone(), column));
        Ok(MessageReader {
            message: message.clone(),
            fields: indices.into_iter().zip(0..).filter_map(field).collect(),
        })
    }

    /// Writes the fields of a message to the current row.
    pub(in crate::format) fn read(&self, record: &[u8], rows: &mut RowBuilder) -> Result<(), DecodeError> {
        let message = DynamicMessage::decode(self.message.clone(), record);
        let message = message.map_err(|_| DecodeError::new("not a Protobuf message of its schema"))?;
        for (field, column) in &self.fields {
            let Some(value) = value_or_default(&message, field) else {
                continue;
            };
            let kind = field.kind();
            match with_scalar(&value, &kind, &mut |cell| rows.put(*column, cell)) {
                Some(put) => put?,
                None => rows.put_json(*column, |json| write_json(&value, &kind, json))?,
            }
        }
        Ok(())
    }
}

/// The value of a field. An absent field has its default value if it lacks presence tracking or declares a default.
/// Otherwise it is NULL.
fn value_or_default<'a>(message: &'a DynamicMessage, field: &FieldDescriptor) -> Option<Cow<'a, Value>> {
    let has_default = || !field.supports_presence() || field.field_descriptor_proto().default_value.is_some();
    (message.has_field(field) || has_default()).then(|| message.get_field(field))
}

/// Passes a value to `accept` if it is a scalar.
fn with_scalar<T>(value: &Value, kind: &Kind, accept: &mut impl FnMut(Cell<'_>) -> T) -> Option<T> {
    let cell = match value {
        Value::Bool(value) => Cell::Boolean(*value),
        Value::I32(number) => Cell::Integer((*number).into()),
        Value::I64(number) => Cell::Integer(*number),
        Value::U32(number) => Cell::Integer((*number).into()),
        Value::U64(number) => i64::try_from(*number).map_or(Cell::Decimal((*number).into(), 0), Cell::Integer),
        Value::F32(number) => Cell::Double((*number).into()),
        Value::F64(number) => Cell::Double(*number),
        Value::String(text) => Cell::Text(text),
        Value::Bytes(bytes) => Cell::Bytes(bytes),
        Value::EnumNumber(number) => match kind.as_enum()?.get_value(*number) {
            Some(symbol) => return Some(accept(Cell::Text(symbol.name()))),
            None => Cell::Integer((*number).into()),
        },
        Value::Message(message) => match WellKnown::of(kind.as_message()?)? {
            WellKnown::Wrapper => return with_scalar(&*message.get_field_by_number(1)?, kind, accept),
            well_known => well_known.read(message)?,
        },
        Value::List(_) | Value::Map(_) => return None,
    };
    Some(accept(cell))
}

fn write_json(value: &Value, kind: &Kind, json: &mut JsonWriter) -> Result<(), InvalidValue> {
    match value {
        Value::F32(number) => json.float(*number),
        Value::List(elements) => json.nested(*b"[]", |json| {
            elements.iter().try_for_each(|element| write_json(element, kind, json))
        }),
        Value::Map(entries) => {
            let value_kind = kind
                .as_message()
                .and_then(|entry| entry.get_field(2))
                .map(|field| field.kind());
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            json.nested(*b"{}", |json| {
                entries.into_iter().try_for_each(|(key, value)| {
                    json.name(&key_text(key));
                    write_json(value, value_kind.as_ref().unwrap_or(kind), json)
                })
            })
        }
        _ => with_scalar(value, kind, &mut |cell| json.scalar(cell)).unwrap_or_else(|| match value.as_message() {
            Some(message) => write_message(message, json),
            None => json.scalar(Cell::Null),
        }),
    }
}

fn write_message(message: &DynamicMessage, json: &mut JsonWriter) -> Result<(), InvalidValue> {
    json.nested(*b"{}", |json| {
        message.descriptor().fields().try_for_each(|field| {
            json.name(field.name());
            match value_or_default(message, &field) {
                Some(value) => write_json(&value, &field.kind(), json),
                None => json.scalar(Cell::Null),
            }
        })
    })
}

fn key_text(key: &MapKey) -> Cow<'_, str> {
    match key {
        MapKey::String(text) => text.into(),
        MapKey::Bool(value) => value.to_string().into(),
        MapKey::I32(number) => number.to_string().into(),
        MapKey::I64(number) => number.to_string().into(),
        MapKey::U32(number) => number.to_string().into(),
        MapKey::U64(number) => number.to_string().into(),
    }
}
