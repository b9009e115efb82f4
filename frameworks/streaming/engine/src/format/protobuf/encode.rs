//! Encoding of rows as Protobuf messages.

use arrow_array::cast::AsArray;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value};

use super::json_value::{from_json, holds_json};
use super::well_known::WellKnown;
use crate::batch::SchemaRef;
use crate::encoding::cells::{Cell, Cells};
use crate::encoding::json_nested::{Kind as JsonKind, Node};
use crate::encoding::text::Timestamps;
use crate::encoding::{json_write, text};
use crate::format::EncodeError;
use crate::format::binary::{exact_double, field_of_each_column, find_field, rescale};

/// The mapping of the columns to one message type.
#[derive(Debug)]
pub(in crate::format) struct MessageWriter {
    message: MessageDescriptor,
    /// The field of each column.
    fields: Vec<FieldDescriptor>,
}

impl MessageWriter {
    /// Fails if a column has no field, or a required field has no column.
    pub(in crate::format) fn new(message: &MessageDescriptor, columns: &SchemaRef) -> Result<MessageWriter, String> {
        let all: Vec<_> = message.fields().collect();
        let positions = field_of_each_column(columns, &all.iter().map(FieldDescriptor::name).collect::<Vec<_>>())?;
        let fields: Vec<_> = positions.into_iter().map(|position| all[position].clone()).collect();
        if let Some(field) = all.iter().find(|field| field.is_required() && !fields.contains(field)) {
            return Err(format!(
                "no column matches the required protobuf field {}",
                field.name()
            ));
        }
        Ok(MessageWriter {
            message: message.clone(),
            fields,
        })
    }

    pub(in crate::format) fn write(
        &self,
        cells: &[Cells<'_>],
        row: usize,
        output: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        let mut message = DynamicMessage::new(self.message.clone());
        for (field, cells) in self.fields.iter().zip(cells) {
            let cell = cells.at(row);
            set_field(&mut message, field, cell).ok_or_else(|| EncodeError::mismatch(field.name(), cell))?;
        }
        message.encode(output).expect("a vector has unlimited capacity");
        Ok(())
    }
}

/// Returns `None` if the field cannot hold the value. NULL leaves the field absent.
fn set_field(message: &mut DynamicMessage, field: &FieldDescriptor, cell: Cell<'_>) -> Option<()> {
    let value = match cell {
        Cell::Null => return (!field.is_required()).then_some(()),
        Cell::Nested(array, row) if field.is_list() => {
            let elements = array.as_list_opt::<i32>()?.value(row);
            let (cells, kind) = (Cells::new(elements.as_ref()), field.kind());
            let elements = (0..elements.len()).map(|index| value(&kind, cells.at(index)));
            Value::List(elements.collect::<Option<_>>()?)
        }
        // A repeated `Value` is read as one JSON array.
        Cell::Text(text) if field.is_list() => {
            let (
                kind,
                Node {
                    kind: JsonKind::List(elements),
                    ..
                },
            ) = (field.kind(), Node::parse(text)?)
            else {
                return None;
            };
            let descriptor = kind.as_message().filter(|message| holds_json(message))?;
            let elements = elements
                .iter()
                .map(|node| from_json(descriptor, node).map(Value::Message));
            Value::List(elements.collect::<Option<_>>()?)
        }
        _ => value(&field.kind(), cell)?,
    };
    // A second member of a `oneof` would replace the first.
    let oneof = field.containing_oneof();
    if oneof.is_some_and(|oneof| oneof.fields().any(|member| message.has_field(&member))) {
        return None;
    }
    message.try_set_field(field, value).ok()
}

fn value(kind: &Kind, cell: Cell<'_>) -> Option<Value> {
    let integer = || match cell {
        Cell::Timestamp(ms) => Some(ms.into()),
        Cell::TimestampMicros(micros) => (micros % 1_000 == 0).then_some((micros / 1_000).into()),
        Cell::Date(days) => Some(days.into()),
        _ => rescale(cell, 0),
    };
    Some(match (kind, cell) {
        (Kind::Bool, Cell::Boolean(value)) => Value::Bool(value),
        (Kind::Int32 | Kind::Sint32 | Kind::Sfixed32, _) => Value::I32(integer()?.try_into().ok()?),
        (Kind::Int64 | Kind::Sint64 | Kind::Sfixed64, _) => Value::I64(integer()?.try_into().ok()?),
        (Kind::Uint32 | Kind::Fixed32, _) => Value::U32(integer()?.try_into().ok()?),
        (Kind::Uint64 | Kind::Fixed64, _) => Value::U64(integer()?.try_into().ok()?),
        (Kind::Float, _) => Value::F32(exact_double(cell)? as f32),
        (Kind::Double, _) => Value::F64(exact_double(cell)?),
        (Kind::String, _) => Value::String(string(cell)?),
        (Kind::Bytes, Cell::Bytes(bytes)) => Value::Bytes(bytes.to_vec().into()),
        (Kind::Enum(symbols), Cell::Text(name)) => Value::EnumNumber(symbols.get_value_by_name(name)?.number()),
        (Kind::Enum(_), Cell::Integer(number)) => Value::EnumNumber(number.try_into().ok()?),
        (Kind::Message(message), _) => Value::Message(nested(message, cell).or_else(|| json(message, cell))?),
        _ => return None,
    })
}

fn string(cell: Cell<'_>) -> Option<String> {
    let mut bytes = Vec::new();
    match cell {
        Cell::Text(text) => return Some(text.to_owned()),
        Cell::Decimal(units, scale) => text::write_decimal(units, scale, &mut bytes),
        Cell::Timestamp(ms) => text::write_timestamp(ms, &mut bytes),
        Cell::TimestampMicros(micros) => text::Timestamps::Iso.write_micros(micros, &mut bytes),
        Cell::Date(days) => text::write_date(days.into(), &mut bytes),
        Cell::Time(micros) => text::write_time(micros, &mut bytes),
        _ => return None,
    }
    String::from_utf8(bytes).ok()
}

/// Converts a value to a message that holds JSON. A VARCHAR is JSON text, or else a string.
fn json(descriptor: &MessageDescriptor, cell: Cell<'_>) -> Option<DynamicMessage> {
    if !holds_json(descriptor) {
        return None;
    }
    if let Cell::Text(text) = cell
        && let Some(node) = Node::parse(text)
    {
        return from_json(descriptor, &node);
    }
    let mut text = Vec::new();
    json_write::put(Timestamps::Iso, cell, &mut text);
    from_json(descriptor, &Node::parse(std::str::from_utf8(&text).ok()?)?)
}

fn nested(descriptor: &MessageDescriptor, cell: Cell<'_>) -> Option<DynamicMessage> {
    let mut message = DynamicMessage::new(descriptor.clone());
    match (cell, WellKnown::of(descriptor)) {
        (Cell::Null, _) => return None,
        // A ROW cannot be empty, so this is how an empty message is read.
        (Cell::Text("{}"), _) if descriptor.fields().len() == 0 => {}
        (Cell::Nested(array, row), _) => {
            let (array, fields) = (array.as_struct_opt()?, descriptor.fields().collect::<Vec<_>>());
            for (name, column) in array.column_names().into_iter().zip(array.columns()) {
                let field = &fields[find_field(fields.iter().map(FieldDescriptor::name), name)?];
                set_field(&mut message, field, Cells::new(column.as_ref()).at(row))?;
            }
        }
        (_, Some(WellKnown::Wrapper)) => set_field(&mut message, &descriptor.get_field(1)?, cell)?,
        (_, well_known) => {
            for (number, value) in (1..).zip(well_known?.fields(cell)?) {
                message.try_set_field_by_number(number, value).ok()?;
            }
        }
    }
    let is_missing = |field: FieldDescriptor| field.is_required() && !message.has_field(&field);
    let is_complete = !message.descriptor().fields().any(is_missing);
    is_complete.then_some(message)
}
