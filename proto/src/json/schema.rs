//! JSON Schemas of protobuf messages, for OpenAPI documents.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::table::{self, ENUMS, Field, Kind, Label, MESSAGES, Message};

/// The prefix of schema references in an OpenAPI document.
const COMPONENTS: &str = "#/components/schemas/";

/// Returns the schemas of these messages and all messages that they contain, by full name, for `components.schemas` of
/// an OpenAPI document. Names without a JSON form are skipped.
pub fn schemas(names: &[&str]) -> BTreeMap<&'static str, Value> {
    let mut schemas = BTreeMap::new();
    let mut pending: Vec<&'static Message> = names.iter().filter_map(|name| table::find_message(name)).collect();
    while let Some(message) = pending.pop() {
        if schemas.contains_key(message.name) {
            continue;
        }
        schemas.insert(message.name, schema(message));
        let nested = message.fields.iter().filter_map(|field| match field.kind {
            Kind::Message(index) => Some(&MESSAGES[usize::from(index)]),
            Kind::Map(index) => map_value_field(index).and_then(|value| match value.kind {
                Kind::Message(index) => Some(&MESSAGES[usize::from(index)]),
                _ => None,
            }),
            _ => None,
        });
        pending.extend(nested);
    }
    schemas
}

/// A reference to the schema of a message.
pub fn schema_of(name: &str) -> Value {
    json!({ "$ref": format!("{COMPONENTS}{name}") })
}

/// Returns the value field of a map entry.
fn map_value_field(entry: u16) -> Option<&'static Field> {
    let entry = &MESSAGES[usize::from(entry)];
    entry.fields.iter().find(|field| field.number == 2)
}

fn schema(message: &Message) -> Value {
    let fields = message.fields.iter();
    let properties: BTreeMap<&str, Value> = fields.clone().map(|field| (field.name, property(field))).collect();
    let required = fields.filter(|field| matches!(field.label, Label::Required));
    let required: Vec<&str> = required.map(|field| field.name).collect();
    let mut schema = json!({ "type": "object", "properties": properties });
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    schema
}

fn property(field: &Field) -> Value {
    match field.label {
        Label::Repeated if !matches!(field.kind, Kind::Map(_)) => {
            json!({ "type": "array", "items": kind(field.kind) })
        }
        _ => kind(field.kind),
    }
}

fn kind(kind: Kind) -> Value {
    match kind {
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::Int32 => json!({ "type": "integer", "format": "int32" }),
        Kind::Uint32 => json!({ "type": "integer", "format": "int32", "minimum": 0 }),
        Kind::Int64 => json!({ "type": "integer", "format": "int64" }),
        Kind::Uint64 => json!({ "type": "integer", "format": "int64", "minimum": 0 }),
        Kind::Double => json!({ "type": "number", "format": "double" }),
        Kind::Text => json!({ "type": "string" }),
        Kind::Bytes => json!({ "type": "string", "format": "byte" }),
        Kind::Duration => json!({ "type": "string", "examples": ["3.5s"] }),
        Kind::Enum(index) => {
            let names = ENUMS[usize::from(index)].iter().map(|(_, name)| *name);
            json!({ "type": "string", "enum": names.collect::<Vec<_>>() })
        }
        Kind::Message(index) => schema_of(MESSAGES[usize::from(index)].name),
        Kind::Map(entry) => {
            let value = map_value_field(entry).map_or_else(|| json!({}), |value| self::kind(value.kind));
            json!({ "type": "object", "additionalProperties": value })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_follow_the_messages() {
        let schemas = schemas(&["mesos.v1.master.Call", "no.such.Message"]);
        let call = &schemas["mesos.v1.master.Call"];
        let kinds = call["properties"]["type"]["enum"].as_array().unwrap();
        assert!(kinds.contains(&json!("GET_STATE")), "{call}");
        let agent = json!({ "$ref": "#/components/schemas/mesos.v1.AgentID" });
        let drain = &schemas["mesos.v1.master.Call.DrainAgent"];
        assert_eq!(
            (&drain["properties"]["agent_id"], &drain["required"]),
            (&agent, &json!(["agent_id"]))
        );
        let quota = &schemas["mesos.v1.quota.QuotaConfig"]["properties"]["limits"];
        assert_eq!(
            quota["additionalProperties"]["$ref"],
            "#/components/schemas/mesos.v1.Value.Scalar"
        );
        // Every referenced schema is defined.
        let text = serde_json::to_string(&schemas).unwrap();
        let find_message = text.split(COMPONENTS).skip(1).filter_map(|rest| rest.split('"').next());
        for name in find_message {
            assert!(schemas.contains_key(name), "{name}");
        }
    }
}
