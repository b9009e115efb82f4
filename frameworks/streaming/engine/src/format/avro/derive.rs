//! The Avro schema for the columns of a sink.

use arrow_schema::Fields;
use serde_json::{Value, json};

use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::format::binary::check_identifier;
use crate::options::OptionError;

/// Derives a schema. Every field is nullable and has a default, so that adding a column is a compatible change.
pub(in crate::format) fn derive_schema(columns: &Fields) -> Result<String, OptionError> {
    Ok(record(columns, "proffer")?.to_string())
}

/// The namespace is the path of the field, which keeps the names of nested records unique and stable.
fn record(fields: &Fields, namespace: &str) -> Result<Value, OptionError> {
    let mut converted = Vec::new();
    for field in fields {
        let name = check_identifier(field.name())?;
        let field_type = nullable(field.data_type(), &format!("{namespace}.{name}"))?;
        converted.push(json!({"name": name, "type": field_type, "default": null}));
    }
    Ok(json!({"type": "record", "name": "Row", "namespace": namespace, "fields": converted}))
}

fn nullable(data_type: &DataType, namespace: &str) -> Result<Value, OptionError> {
    let avro_type = match data_type {
        DataType::Boolean => json!("boolean"),
        DataType::Int32 => json!("int"),
        DataType::Int64 => json!("long"),
        DataType::Float64 => json!("double"),
        DataType::Binary => json!("bytes"),
        DataType::Decimal128(precision, scale) => {
            json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        &EVENT_TIME => json!({"type": "long", "logicalType": "timestamp-millis"}),
        &TIMESTAMP_MICROS => json!({"type": "long", "logicalType": "timestamp-micros"}),
        DataType::Date32 => json!({"type": "int", "logicalType": "date"}),
        &TIME => json!({"type": "long", "logicalType": "time-micros"}),
        DataType::List(item) => json!({"type": "array", "items": nullable(item.data_type(), namespace)?}),
        DataType::Struct(fields) => record(fields, namespace)?,
        _ => json!("string"),
    };
    Ok(json!(["null", avro_type]))
}
