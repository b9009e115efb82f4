//! Generates the table of how much memory each protobuf field allocates when it is decoded. `proto/src/expansion.rs`
//! uses the table to reject oversized requests before decoding them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use crate::names::rust_path;
use crate::{BOXED, required};

type Messages<'a> = [(String, &'a DescriptorProto)];

/// Returns the Rust source of the table. It has an entry for every message that a request can contain, listing the
/// fields that allocate memory.
pub(crate) fn table(descriptors: &FileDescriptorSet) -> String {
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    let requests: BTreeSet<&str> = methods.map(|method| method.input_type()).collect();
    let mut messages = required::messages(descriptors);
    let reachable = reachable(&messages, &requests);
    messages.retain(|(name, _)| reachable.contains(name));
    let mut text = String::from("pub(super) static LAYOUTS: &[Layout] = &[\n");
    for (name, message) in &messages {
        assert!(message.field.len() <= 64, "{name} has more than 64 fields");
        let is_request = requests.contains(name.as_str());
        writeln!(text, "    layout({:?}, {is_request}, &[", &name[1..]).expect("writing to a string");
        let mut fields: Vec<_> = message.field.iter().collect();
        fields.sort_by_key(|field| field.number());
        for line in fields.into_iter().filter_map(|field| field_row(name, field, &messages)) {
            writeln!(text, "        {line},").expect("writing to a string");
        }
        text.push_str("    ]),\n");
    }
    text.push_str("];\n");
    text
}

fn reachable(messages: &Messages<'_>, roots: &BTreeSet<&str>) -> BTreeSet<String> {
    let mut visited = BTreeSet::new();
    let mut pending: Vec<&str> = roots.iter().copied().collect();
    while let Some(name) = pending.pop() {
        if visited.insert(name.to_owned()) {
            let fields = messages[index_of(messages, name)].1.field.iter();
            let nested = fields.filter(|field| field.r#type() == Type::Message);
            pending.extend(nested.map(|field| field.type_name()));
        }
    }
    visited
}

fn index_of(messages: &Messages<'_>, name: &str) -> usize {
    let index = messages.iter().position(|(other, _)| other == name);
    index.unwrap_or_else(|| panic!("{name} is not a message"))
}

/// Returns the table row of a field, or `None` for a singular number, which allocates nothing.
fn field_row(owner: &str, field: &FieldDescriptorProto, messages: &Messages<'_>) -> Option<String> {
    let is_repeated = field.label() == Label::Repeated;
    let kind = match field.r#type() {
        Type::Message => format!("Message({})", index_of(messages, field.type_name())),
        Type::String | Type::Bytes => "Text".to_owned(),
        _ if is_repeated => "Numbers".to_owned(),
        _ => return None,
    };
    let is_boxed = field.type_name() == owner || BOXED.contains(&format!("{owner}.{}", field.name()).as_str());
    let storage = match (is_repeated, is_boxed) {
        (true, _) => format!("List({})", size_expression(field, messages)),
        (false, true) => format!("Boxed({})", size_expression(field, messages)),
        (false, false) => "Inline".to_owned(),
    };
    Some(format!(
        "field({}, {:?}, {kind}, {storage})",
        field.number(),
        field.name()
    ))
}

/// Returns a Rust expression for the size in memory of one value of the field.
fn size_expression(field: &FieldDescriptorProto, messages: &Messages<'_>) -> String {
    match field.r#type() {
        Type::Message => {
            let message = messages[index_of(messages, field.type_name())].1;
            match message.options.as_ref().is_some_and(|options| options.map_entry()) {
                true => format!("map_entry({})", size_expression(&message.field[1], messages)),
                false => format!("size_of::<{}>()", rust_path(field.type_name())),
            }
        }
        Type::String => "size_of::<String>()".to_owned(),
        Type::Bytes => "size_of::<bytes::Bytes>()".to_owned(),
        _ => "size_of::<u64>()".to_owned(),
    }
}
