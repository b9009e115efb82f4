//! Generates the table of required fields (`src/required.rs`).

use std::collections::BTreeMap;
use std::fmt::Write as _;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

/// Returns the Rust source of the table. It has a rule for every message, which lists the required fields and the
/// fields whose messages contain required fields.
pub(crate) fn table(descriptors: &FileDescriptorSet) -> String {
    let messages = messages(descriptors);
    let has_required = has_required(&messages);
    let mut text = String::from("pub(crate) static MESSAGES: &[MessageRule] = &[\n");
    for (name, message) in &messages {
        let mut fields = String::new();
        let mut count = 0;
        for field in &message.field {
            let required = field.label() == Label::Required;
            let nested = messages
                .iter()
                .position(|(other, _)| field.r#type() == Type::Message && other == field.type_name())
                .filter(|index| has_required[*index]);
            if required || nested.is_some() {
                count += 1;
                write!(
                    fields,
                    "FieldRule {{ number: {}, name: {:?}, required: {required}, repeated: {}, message: {nested:?} }}, ",
                    field.number(),
                    field.name(),
                    field.label() == Label::Repeated,
                )
                .expect("writing to a string");
            }
        }
        assert!(count <= 64, "{name} has more than 64 fields to check");
        let name = &name[1..];
        writeln!(text, "    MessageRule::new({name:?}, &[{fields}]),").expect("writing to a string");
    }
    text.push_str("];\n");
    text
}

/// Returns all messages, sorted by their full names.
pub(crate) fn messages(descriptors: &FileDescriptorSet) -> Vec<(String, &DescriptorProto)> {
    let mut messages = Vec::new();
    for file in &descriptors.file {
        for message in &file.message_type {
            flatten(&format!(".{}", file.package()), message, &mut messages);
        }
    }
    messages.sort_by(|a, b| a.0.cmp(&b.0));
    messages
}

fn flatten<'a>(prefix: &str, message: &'a DescriptorProto, messages: &mut Vec<(String, &'a DescriptorProto)>) {
    let name = format!("{prefix}.{}", message.name());
    for nested in &message.nested_type {
        flatten(&name, nested, messages);
    }
    messages.push((name, message));
}

/// Returns for each message whether it has a required field at any depth.
fn has_required(messages: &[(String, &DescriptorProto)]) -> Vec<bool> {
    let index_of: BTreeMap<&str, usize> = messages.iter().map(|(name, _)| name.as_str()).zip(0..).collect();
    let mut has_required = vec![false; messages.len()];
    loop {
        let previous = has_required.clone();
        for (index, (_, message)) in messages.iter().enumerate() {
            has_required[index] = message.field.iter().any(|field| {
                let nested = index_of.get(field.type_name());
                field.label() == Label::Required || nested.is_some_and(|&nested| previous[nested])
            });
        }
        if has_required == previous {
            return has_required;
        }
    }
}
