//! Tables that describe the fields of each protobuf message with a JSON form. They are generated from the .proto files.

pub(super) struct Message {
    /// The full name, including the package.
    pub(super) name: &'static str,
    /// Sorted by number.
    pub(super) fields: &'static [Field],
}

pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) label: Label,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Double,
    Text,
    Bytes,
    /// `google.protobuf.Duration`, as text: `"3.5s"`.
    Duration,
    /// An index into [`ENUMS`].
    Enum(u16),
    /// An index into [`MESSAGES`].
    Message(u16),
    /// A map with string keys: the index of its entry type in [`MESSAGES`].
    Map(u16),
}

/// The cardinality of a field.
pub(super) enum Label {
    Required,
    Optional,
    /// Optional, and written with this default if unset.
    Default(Value),
    Repeated,
}

pub(super) enum Value {
    Bool(bool),
    Integer(i64),
    Double(f64),
    Text(&'static str),
}

const fn field(number: u32, name: &'static str, kind: Kind, label: Label) -> Field {
    Field {
        number,
        name,
        kind,
        label,
    }
}

/// Looks up a message by its full name.
pub(super) fn find_message(name: &str) -> Option<&'static Message> {
    let index = MESSAGES.binary_search_by(|message| message.name.cmp(name)).ok()?;
    Some(&MESSAGES[index])
}

/// Returns the name of an enum value, or `None` for an unknown number. `names` is the enum's index in [`ENUMS`].
pub(super) fn enum_name(names: u16, number: i32) -> Option<&'static str> {
    let names = ENUMS[usize::from(names)];
    // Most enums number their values consecutively from 0, so try the number as an index first.
    let candidate = usize::try_from(number).ok().and_then(|index| names.get(index));
    let found = candidate.filter(|(value, _)| *value == number);
    let found = found.or_else(|| names.iter().find(|(value, _)| *value == number))?;
    Some(found.1)
}

mod generated {
    use super::Kind::*;
    use super::Label::*;
    use super::{Message, Value, field};

    include!("../generated/json_table.rs");
}

pub(super) use generated::{ENUMS, MESSAGES};
