//! The well-known messages that hold JSON: `Struct`, `Value` and `ListValue`.

use std::borrow::Cow;
use std::collections::HashMap;

use prost_reflect::{DynamicMessage, FieldDescriptor, MapKey, MessageDescriptor, ReflectMessage as _, Value};

use crate::encoding::json_nested::{Kind, Node};

/// The field numbers of `google.protobuf.Value`.
const NULL_VALUE: u32 = 1;
const NUMBER_VALUE: u32 = 2;
const STRING_VALUE: u32 = 3;
const BOOL_VALUE: u32 = 4;
const STRUCT_VALUE: u32 = 5;
const LIST_VALUE: u32 = 6;

/// Returns true for one of the three messages.
pub(super) fn holds_json(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf" && matches!(message.name(), "Struct" | "Value" | "ListValue")
}

/// The field that holds the content of one of the three messages, with its value. Returns `None` for JSON's `null`.
pub(super) fn content(message: &DynamicMessage) -> Option<(FieldDescriptor, Cow<'_, Value>)> {
    let descriptor = message.descriptor();
    if descriptor.name() != "Value" {
        let field = descriptor.get_field(1)?;
        let value = message.get_field(&field);
        return Some((field, value));
    }
    let (field, value) = message.fields().find(|(field, _)| field.number() != NULL_VALUE)?;
    let value = match *value {
        // Protobuf's JSON mapping writes a whole number without a fraction.
        Value::F64(number) if number.fract() == 0.0 && number.abs() <= (1_u64 << f64::MANTISSA_DIGITS) as f64 => {
            Cow::Owned(Value::I64(number as i64))
        }
        _ => Cow::Borrowed(value),
    };
    Some((field, value))
}

/// Converts JSON to one of the three messages. Returns `None` if that cannot hold it.
pub(super) fn from_json(descriptor: &MessageDescriptor, node: &Node<'_>) -> Option<DynamicMessage> {
    let message_of = |parent: &MessageDescriptor, number| parent.get_field(number)?.kind().as_message().cloned();
    let nested = |descriptor: &MessageDescriptor, node: &Node<'_>| from_json(descriptor, node).map(Value::Message);
    let (number, value) = match (descriptor.name(), &node.kind) {
        ("Struct", Kind::Object(members)) => {
            let value = message_of(&message_of(descriptor, 1)?, 2)?;
            let entries = members.iter();
            let entries = entries.map(|(name, node)| Some((MapKey::String(name.to_string()), nested(&value, node)?)));
            (1, Value::Map(entries.collect::<Option<HashMap<_, _>>>()?))
        }
        ("ListValue", Kind::List(elements)) => {
            let value = message_of(descriptor, 1)?;
            (
                1,
                Value::List(
                    elements
                        .iter()
                        .map(|node| nested(&value, node))
                        .collect::<Option<_>>()?,
                ),
            )
        }
        ("Value", Kind::Null) => (NULL_VALUE, Value::EnumNumber(0)),
        ("Value", Kind::Text(text)) => (STRING_VALUE, Value::String(text.to_string())),
        ("Value", Kind::Literal) => match node.text.parse() {
            Ok(boolean) => (BOOL_VALUE, Value::Bool(boolean)),
            Err(_) => (NUMBER_VALUE, Value::F64(node.text.parse().ok()?)),
        },
        ("Value", Kind::Object(_)) => (STRUCT_VALUE, nested(&message_of(descriptor, STRUCT_VALUE)?, node)?),
        ("Value", Kind::List(_)) => (LIST_VALUE, nested(&message_of(descriptor, LIST_VALUE)?, node)?),
        _ => return None,
    };
    let mut message = DynamicMessage::new(descriptor.clone());
    message.try_set_field_by_number(number, value).ok()?;
    Some(message)
}
