//! The mapping between SQL types and Protobuf types: the schema for a sink's columns, and the columns for a message.

use arrow_schema::Fields;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::json_value::holds_json;
use super::well_known::WellKnown;
use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS};
use crate::format::binary::{TypeBudget, check_identifier};
use crate::options::OptionError;

const TIMESTAMP: &str = ".google.protobuf.Timestamp";

/// Derives a schema whose field numbers are the positions of the columns.
pub(in crate::format) fn derive_schema(columns: &Fields) -> Result<String, OptionError> {
    let message = message("Row", columns, "")?;
    let import = match message.contains(TIMESTAMP) {
        true => "import \"google/protobuf/timestamp.proto\";\n",
        false => "",
    };
    Ok(format!("syntax = \"proto3\";\npackage proffer;\n{import}{message}"))
}

fn message(name: &str, fields: &Fields, indent: &str) -> Result<String, OptionError> {
    let mut text = format!("{indent}message {name} {{\n");
    for (number, field) in (1..).zip(fields) {
        let name = check_identifier(field.name())?;
        let (label, data_type) = match field.data_type() {
            DataType::List(item) => ("repeated", item.data_type()),
            other => ("optional", other),
        };
        let nested = format!("Row_{name}");
        let field_type = match data_type {
            DataType::Boolean => "bool",
            DataType::Int32 => "int32",
            DataType::Int64 => "int64",
            DataType::Float64 => "double",
            DataType::Binary => "bytes",
            &EVENT_TIME | &TIMESTAMP_MICROS => TIMESTAMP,
            DataType::List(_) => {
                let expected = format!("another format for {name}: Protobuf has no arrays of arrays");
                return Err(OptionError::new("format", expected));
            }
            DataType::Struct(fields) => {
                text += &message(&nested, fields, &format!("{indent}  "))?;
                &nested
            }
            _ => "string",
        };
        text += &format!("{indent}  {label} {field_type} {name} = {number};\n");
    }
    Ok(format!("{text}{indent}}}\n"))
}

/// The columns that hold the fields of a message.
pub(in crate::format) fn columns(message: &MessageDescriptor) -> Vec<Field> {
    fields(message, &[], &mut TypeBudget::default())
}

/// The columns for a message. `parents` are the enclosing messages, which are used to detect recursion.
fn fields(message: &MessageDescriptor, parents: &[&str], budget: &mut TypeBudget) -> Vec<Field> {
    let parents = [parents, &[message.full_name()]].concat();
    let column = |field: FieldDescriptor| {
        let data_type = match (field.is_map(), field.is_list()) {
            (true, _) => DataType::Utf8,
            _ if field.kind().as_message().is_some_and(holds_json) => DataType::Utf8,
            (_, true) => DataType::new_list(sql_type(&field.kind(), &parents, budget), true),
            _ => sql_type(&field.kind(), &parents, budget),
        };
        Field::new(field.name(), data_type, true)
    };
    message.fields().map(column).collect()
}

fn sql_type(kind: &Kind, parents: &[&str], budget: &mut TypeBudget) -> DataType {
    match kind {
        Kind::Bool => DataType::Boolean,
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => DataType::Int32,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => DataType::Int64,
        Kind::Uint64 | Kind::Fixed64 => DataType::Decimal128(20, 0),
        Kind::Float | Kind::Double => DataType::Float64,
        Kind::String | Kind::Enum(_) => DataType::Utf8,
        Kind::Bytes => DataType::Binary,
        Kind::Message(message) => match (WellKnown::of(message), message.get_field(1)) {
            (Some(WellKnown::Timestamp), _) => TIMESTAMP_MICROS,
            (Some(WellKnown::Date), _) => DataType::Date32,
            (Some(WellKnown::TimeOfDay), _) => TIME,
            (Some(WellKnown::Wrapper), Some(field)) => sql_type(&field.kind(), parents, budget),
            (None, _)
                if !parents.contains(&message.full_name())
                    && budget.try_reserve(message.fields().len(), parents.len()) =>
            {
                DataType::Struct(fields(message, parents, budget).into())
            }
            // Recursive and oversized messages become text. So do decimals, whose scale varies from value to value.
            _ => DataType::Utf8,
        },
    }
}
