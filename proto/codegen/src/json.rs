//! Generates the schema tables of the JSON mapping (`src/json`).

use std::fmt::Write as _;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use crate::names::rust_path;
use crate::required;

/// The package whose messages have a JSON form.
const PACKAGE: &str = ".mesos.v1.";

/// Adds serde attributes to the enums that prost generates for oneofs.
pub(crate) fn attributes(descriptors: &FileDescriptorSet, config: &mut tonic_prost_build::Config) {
    for (name, message) in json_messages(descriptors) {
        for (index, oneof) in message.oneof_decl.iter().enumerate() {
            let path = format!("{name}.{}", oneof.name());
            config.enum_attribute(&path, "#[derive(serde::Serialize, serde::Deserialize)]");
            for field in &message.field {
                if field.oneof_index == Some(index as i32) {
                    let with = match field.r#type() {
                        Type::Enum => format!(", with = \"crate::json::Enum::<{}>\"", rust_path(field.type_name())),
                        _ => String::new(),
                    };
                    let attribute = format!("#[serde(rename = \"{}\"{with})]", field.name());
                    config.field_attribute(format!("{path}.{}", field.name()), attribute);
                }
            }
        }
    }
}

/// Returns the Rust source of the tables that describe all messages and enums.
pub(crate) fn table(descriptors: &FileDescriptorSet) -> String {
    let messages = json_messages(descriptors);
    let enums = enums(descriptors);
    let mut text = String::from("pub(crate) static MESSAGES: &[Message] = &[\n");
    for (name, message) in &messages {
        assert!(message.field.len() <= 64, "{name} has more than 64 fields");
        writeln!(text, "    Message {{ name: {:?}, fields: &[", &name[1..]).expect("writing to a string");
        let mut fields: Vec<_> = message.field.iter().collect();
        fields.sort_by_key(|field| field.number());
        for field in fields {
            let kind = kind(field, &messages, &enums);
            let label = label(field);
            writeln!(
                text,
                "        field({}, {:?}, {kind}, {label}),",
                field.number(),
                field.name()
            )
            .expect("writing to a string");
        }
        text.push_str("    ] },\n");
    }
    text.push_str("];\n\npub(crate) static ENUMS: &[&[(i32, &str)]] = &[\n");
    let v1 = enums.iter().filter(|(name, _)| name.starts_with(PACKAGE));
    for (_, enumeration) in v1 {
        let values = enumeration.value.iter().map(|value| (value.number(), value.name()));
        writeln!(text, "    &{:?},", values.collect::<Vec<_>>()).expect("writing to a string");
    }
    text.push_str("];\n");
    text
}

/// Returns the macro invocations that bind the Rust types to the tables.
pub(crate) fn types(descriptors: &FileDescriptorSet) -> String {
    let mut text = String::from("messages! {\n");
    for (index, (name, message)) in json_messages(descriptors).iter().enumerate() {
        let is_entry = message.options.as_ref().is_some_and(|options| options.map_entry());
        if !is_entry {
            writeln!(text, "    {}: {index},", rust_path(name)).expect("writing to a string");
        }
    }
    text.push_str("}\n\nenums! {\n");
    for (name, _) in enums(descriptors) {
        writeln!(text, "    {},", rust_path(&name)).expect("writing to a string");
    }
    text.push_str("}\n");
    text
}

fn json_messages(descriptors: &FileDescriptorSet) -> Vec<(String, &DescriptorProto)> {
    let mut messages = required::messages(descriptors);
    messages.retain(|(name, _)| name.starts_with(PACKAGE));
    messages
}

/// All enums with their full names, those of the v1 API first.
fn enums(descriptors: &FileDescriptorSet) -> Vec<(String, &EnumDescriptorProto)> {
    let mut enums = Vec::new();
    for file in &descriptors.file {
        let full_name = |enumeration: &EnumDescriptorProto| format!(".{}.{}", file.package(), enumeration.name());
        enums.extend(
            file.enum_type
                .iter()
                .map(|enumeration| (full_name(enumeration), enumeration)),
        );
    }
    for (name, message) in required::messages(descriptors) {
        let full_name = |enumeration: &EnumDescriptorProto| format!("{name}.{}", enumeration.name());
        enums.extend(
            message
                .enum_type
                .iter()
                .map(|enumeration| (full_name(enumeration), enumeration)),
        );
    }
    enums.retain(|(name, _)| !name.starts_with(".google."));
    enums.sort_by_key(|(name, _)| (!name.starts_with(PACKAGE), name.clone()));
    enums
}

fn kind(
    field: &FieldDescriptorProto,
    messages: &[(String, &DescriptorProto)],
    enums: &[(String, &EnumDescriptorProto)],
) -> String {
    match field.r#type() {
        Type::Message if field.type_name() == ".google.protobuf.Duration" => "Duration".to_owned(),
        Type::Message => {
            let index = messages.iter().position(|(name, _)| name == field.type_name());
            let index = index.unwrap_or_else(|| panic!("{} is not a message of the v1 API", field.type_name()));
            let is_entry = messages[index]
                .1
                .options
                .as_ref()
                .is_some_and(|options| options.map_entry());
            format!("{}({index})", if is_entry { "Map" } else { "Message" })
        }
        Type::Enum => {
            let index = enums.iter().position(|(name, _)| name == field.type_name());
            format!("Enum({})", index.expect("all enums are listed"))
        }
        Type::Bool => "Bool".to_owned(),
        Type::Int32 => "Int32".to_owned(),
        Type::Int64 => "Int64".to_owned(),
        Type::Uint32 => "Uint32".to_owned(),
        Type::Uint64 => "Uint64".to_owned(),
        Type::Double => "Double".to_owned(),
        Type::String => "Text".to_owned(),
        Type::Bytes => "Bytes".to_owned(),
        other => panic!(
            "the JSON mapping does not support the type {other:?} of field {}",
            field.name()
        ),
    }
}

fn label(field: &FieldDescriptorProto) -> String {
    let is_deprecated = field.options.as_ref().is_some_and(|options| options.deprecated());
    match (field.label(), &field.default_value) {
        (Label::Required, _) => "Required".to_owned(),
        (Label::Repeated, _) => "Repeated".to_owned(),
        (Label::Optional, Some(default)) if !is_deprecated => {
            let default = match field.r#type() {
                Type::Enum | Type::String => format!("Value::Text({default:?})"),
                Type::Bool => format!("Value::Bool({default})"),
                Type::Double => format!("Value::Double({default}f64)"),
                Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 => format!("Value::Integer({default})"),
                other => panic!(
                    "the JSON mapping does not support a default of type {other:?} in field {}",
                    field.name()
                ),
            };
            format!("Default({default})")
        }
        (Label::Optional, _) => "Optional".to_owned(),
    }
}
