//! Decoding of Protobuf messages into the declared columns.

use std::borrow::Cow;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};

use super::json_value::{content, holds_json};
use super::well_known::WellKnown;
use crate::batch::DataType;
use crate::encoding::cells::Cell;
use crate::format::binary::{InvalidValue, JsonWriter, RowBuilder, find_field};
use crate::format::{Columns, DecodeError, JsonMapping};

/// The mapping of one message type to the columns.
#[derive(Debug)]
pub(in crate::format) struct MessageReader {
    message: MessageDescriptor,
    fields: Vec<FieldPlan>,
    /// The ROW column that is named after the message, and gets all of it.
    whole: Option<usize>,
    mapping: JsonMapping,
}

/// A field that is read.
#[derive(Debug)]
struct FieldPlan {
    field: FieldDescriptor,
    column: usize,
    /// True if the field holds JSON, and the column takes the value instead of its JSON text.
    unwraps_json: bool,
}

impl MessageReader {
    /// Fails if the message has none of the declared columns.
    pub(in crate::format) fn new(message: &MessageDescriptor, columns: &Columns) -> Result<MessageReader, DecodeError> {
        let fields: Vec<_> = message.fields().collect();
        let names = fields.iter().map(FieldDescriptor::name);
        let own_column = columns.declared().field_with_name(message.name()).ok();
        let is_whole = own_column.is_some_and(|column| matches!(column.data_type(), DataType::Struct(_)))
            && find_field(names.clone(), message.name()).is_none();
        let indices = match columns.field_indices(names) {
            Err(_) if is_whole => Vec::new(),
            indices => indices?,
        };
        let plan = |(index, column): (Option<usize>, usize)| {
            let field = fields[index?].clone();
            let unwraps_json = columns.json_mapping == JsonMapping::Standard
                && field.kind().as_message().is_some_and(holds_json)
                && *columns.wanted().field(column).data_type() != DataType::Utf8;
            Some(FieldPlan {
                field,
                column,
                unwraps_json,
            })
        };
        Ok(MessageReader {
            message: message.clone(),
            fields: indices.into_iter().zip(0..).filter_map(plan).collect(),
            whole: columns.wanted().index_of(message.name()).ok().filter(|_| is_whole),
            mapping: columns.json_mapping,
        })
    }

    /// Writes the fields of a message to the current row.
    pub(in crate::format) fn read(&self, record: &[u8], rows: &mut RowBuilder) -> Result<(), DecodeError> {
        let message = DynamicMessage::decode(self.message.clone(), record);
        let message = message.map_err(|_| DecodeError::new("not a Protobuf message of its schema"))?;
        if let Some(column) = self.whole {
            rows.put_json(column, |json| write_message(&message, self.mapping, json))?;
        }
        for plan in &self.fields {
            let value = value_or_default(&message, &plan.field, self.mapping);
            match value.as_deref() {
                Some(Value::Message(json)) if plan.unwraps_json => match content(json) {
                    Some((field, value)) => self.put(plan.column, &field, &value, rows)?,
                    None => rows.put(plan.column, Cell::Null)?,
                },
                Some(value) => self.put(plan.column, &plan.field, value, rows)?,
                None => rows.put(plan.column, Cell::Null)?,
            }
        }
        Ok(())
    }

    fn put(
        &self,
        column: usize,
        field: &FieldDescriptor,
        value: &Value,
        rows: &mut RowBuilder,
    ) -> Result<(), DecodeError> {
        let kind = field.kind();
        with_scalar(value, &kind, &mut |cell| rows.put(column, cell))
            .unwrap_or_else(|| rows.put_json(column, |json| write_json(value, &kind, self.mapping, json)))
    }
}

/// The value of a field. An absent field has its default value if it lacks presence tracking or declares a default.
/// Otherwise it is NULL. So is an absent member of a `oneof`, which would look like the member that is set.
fn value_or_default<'a>(
    message: &'a DynamicMessage,
    field: &FieldDescriptor,
    mapping: JsonMapping,
) -> Option<Cow<'a, Value>> {
    let declares_default = || {
        field.field_descriptor_proto().default_value.is_some()
            && (field.containing_oneof().is_none() || mapping == JsonMapping::Legacy)
    };
    (message.has_field(field) || !field.supports_presence() || declares_default()).then(|| message.get_field(field))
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

fn write_json(value: &Value, kind: &Kind, mapping: JsonMapping, json: &mut JsonWriter) -> Result<(), InvalidValue> {
    match value {
        Value::F32(number) => json.float(*number),
        Value::List(elements) => json.nested(*b"[]", |json| {
            elements
                .iter()
                .try_for_each(|element| write_json(element, kind, mapping, json))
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
                    write_json(value, value_kind.as_ref().unwrap_or(kind), mapping, json)
                })
            })
        }
        _ => with_scalar(value, kind, &mut |cell| json.scalar(cell)).unwrap_or_else(|| match value.as_message() {
            Some(message) => write_message(message, mapping, json),
            None => json.scalar(Cell::Null),
        }),
    }
}

fn write_message(message: &DynamicMessage, mapping: JsonMapping, json: &mut JsonWriter) -> Result<(), InvalidValue> {
    if mapping == JsonMapping::Standard && holds_json(&message.descriptor()) {
        return match content(message) {
            Some((field, value)) => write_json(&value, &field.kind(), mapping, json),
            None => json.scalar(Cell::Null),
        };
    }
    json.nested(*b"{}", |json| {
        message.descriptor().fields().try_for_each(|field| {
            json.name(field.name());
            match value_or_default(message, &field, mapping) {
                Some(value) => write_json(&value, &field.kind(), mapping, json),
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
