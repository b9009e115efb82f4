//! Conversion of Avro records to the output of Kafka Connect's JSON converter, `{"schema": ..., "payload": ...}`.
//! Debezium's Avro records are decoded in that form.

use std::sync::Arc;

use serde_json::{Value, json};

use super::datum::{DatumReader, LogicalTypes};
use super::schema::{Schema, Temporal, Type, TypeId};
use crate::format::DecodeError;
use crate::format::binary::{JsonWriter, TypeBudget};

/// Converts the records of one writer schema.
#[derive(Debug)]
pub(in crate::format) struct ConnectJsonConverter {
    schema: Arc<Schema>,
    /// The text before the payload.
    prefix: String,
}

impl ConnectJsonConverter {
    pub(in crate::format) fn new(schema: &Arc<Schema>) -> ConnectJsonConverter {
        let connect_schema = schema.connect_type(schema.root, 0, &mut TypeBudget::default());
        ConnectJsonConverter {
            schema: Arc::clone(schema),
            prefix: format!(r#"{{"schema":{connect_schema},"payload":"#),
        }
    }

    /// Replaces `output` by the JSON form of a record.
    pub(in crate::format) fn convert(
        &self,
        record: &[u8],
        json: &mut JsonWriter,
        output: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let mut datum = DatumReader::new(&self.schema, record);
        let root = datum.branch(self.schema.root)?;
        json.begin_record(record.len());
        let payload = json.build(|json| datum.json(root, LogicalTypes::Ignore, json))?;
        datum.finish()?;
        output.clear();
        output.extend_from_slice(self.prefix.as_bytes());
        output.extend_from_slice(payload);
        output.push(b'}');
        Ok(())
    }
}

impl Schema {
    fn connect_type(&self, id: TypeId, depth: usize, budget: &mut TypeBudget) -> Value {
        let Some(id) = self.non_null(id) else { return json!({}) };
        let mut connect_type = match &self.types[id] {
            Type::Boolean => json!({"type": "boolean"}),
            Type::Int(unit) => json!({"type": "int32", "name": unit.map(temporal_name)}),
            Type::Long(unit) => json!({"type": "int64", "name": unit.map(temporal_name)}),
            Type::Float | Type::Double => json!({"type": "double"}),
            Type::String | Type::Enum(_) => json!({"type": "string"}),
            Type::Bytes { decimal: None, .. } => json!({"type": "bytes"}),
            Type::Bytes {
                decimal: Some(decimal), ..
            } => json!({
                "type": "bytes",
                "name": "org.apache.kafka.connect.data.Decimal",
                "parameters": {"scale": decimal.scale, "connect.decimal.precision": decimal.precision},
            }),
            Type::Array(item) if budget.try_reserve(1, depth) => {
                json!({"type": "array", "items": self.connect_type(*item, depth + 1, budget)})
            }
            Type::Record(fields) if budget.try_reserve(fields.len(), depth) => {
                let fields = fields.iter().map(|field| {
                    let mut field_type = self.connect_type(field.type_id, depth + 1, budget);
                    field_type["field"] = field.name.as_str().into();
                    field_type
                });
                json!({"type": "struct", "fields": fields.collect::<Vec<_>>()})
            }
            _ => json!({}),
        };
        if let Some((name, parameters)) = self.connect_types.get(&id) {
            connect_type["name"] = name.as_str().into();
            for key in ["scale", "connect.decimal.precision", "length"] {
                if let Some(number) = parameters[key].as_str().and_then(|text| text.parse::<i32>().ok()) {
                    connect_type["parameters"][key] = number.into();
                }
            }
        }
        connect_type
    }
}

fn temporal_name(unit: Temporal) -> &'static str {
    match unit {
        Temporal::Date => "io.debezium.time.Date",
        Temporal::Time(1) => "io.debezium.time.Time",
        Temporal::Time(1_000) => "io.debezium.time.MicroTime",
        Temporal::Time(_) => "io.debezium.time.NanoTime",
        Temporal::Timestamp(1) => "io.debezium.time.Timestamp",
        Temporal::Timestamp(1_000) => "io.debezium.time.MicroTimestamp",
        Temporal::Timestamp(_) => "io.debezium.time.NanoTimestamp",
    }
}
