//! Values within others, ARRAY and ROW: they stand in records as JSON, and in batches as lists and structures of Arrow.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, StringArray, StructArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{FieldRef, Fields};

use super::cells::Cells;
use super::json_scan::{Malformed, Scanner, Text};
use super::json_write::put;
use super::rows::column_of;
use super::text::Timestamps;
use crate::batch::{DataType, Field};

/// Whether values of a type have others within.
pub(crate) fn is_nested(data_type: &DataType) -> bool {
    matches!(data_type, DataType::List(_) | DataType::Struct(_))
}

/// How deep values may lie in each other.
const DEPTH_MAX: usize = 127;

/// A value of JSON, with the text that it was written as.
#[derive(Debug)]
pub(crate) struct Node<'a> {
    pub(crate) text: &'a str,
    pub(crate) kind: Kind<'a>,
}

#[derive(Debug)]
pub(crate) enum Kind<'a> {
    Null,
    /// A number, or TRUE or FALSE: its text says it.
    Plain,
    Text(Cow<'a, str>),
    List(Vec<Node<'a>>),
    Object(Vec<(Cow<'a, str>, Node<'a>)>),
}

impl<'a> Node<'a> {
    pub(crate) fn read(text: &'a str) -> Option<Node<'a>> {
        let mut scanner = Scanner::new(text.as_bytes());
        let mut unescaped = Vec::new();
        scanner.space();
        let node = Node::next(text, &mut scanner, DEPTH_MAX, &mut unescaped).ok()?;
        scanner.space();
        scanner.is_at_end().then_some(node)
    }

    fn next(
        all: &'a str,
        scanner: &mut Scanner<'a>,
        depth: usize,
        unescaped: &mut Vec<u8>,
    ) -> Result<Node<'a>, Malformed> {
        let begin = scanner.at();
        let kind = match scanner.peek() {
            b'"' => Kind::Text(string(scanner, unescaped)?),
            open @ (b'[' | b'{') => {
                let depth = depth.checked_sub(1).ok_or(Malformed)?;
                let end = if open == b'[' { b']' } else { b'}' };
                let (mut list, mut object) = (Vec::new(), Vec::new());
                scanner.step();
                let mut next = scanner.space();
                while next != end {
                    if open == b'{' {
                        if scanner.peek() != b'"' {
                            return Err(Malformed);
                        }
                        let name = string(scanner, unescaped)?;
                        if scanner.space() != b':' {
                            return Err(Malformed);
                        }
                        scanner.step();
                        scanner.space();
                        object.push((name, Node::next(all, scanner, depth, unescaped)?));
                    } else {
                        list.push(Node::next(all, scanner, depth, unescaped)?);
                    }
                    next = scanner.space();
                    if next == b',' {
                        scanner.step();
                        next = scanner.space();
                        if next == end {
                            return Err(Malformed);
                        }
                    } else if next != end {
                        return Err(Malformed);
                    }
                }
                scanner.step();
                if open == b'[' {
                    Kind::List(list)
                } else {
                    Kind::Object(object)
                }
            }
            b'n' => {
                scanner.word_is(b"null")?;
                Kind::Null
            }
            _ => {
                scanner.value(unescaped)?;
                Kind::Plain
            }
        };
        let text = all.get(begin..scanner.at()).ok_or(Malformed)?;
        Ok(Node { text, kind })
    }

    /// The member of a name: the exact one, or else one that differs in the case of its letters.
    pub(crate) fn member(&self, name: &str) -> Option<&Node<'a>> {
        let Kind::Object(members) = &self.kind else { return None };
        let find = |is: &dyn Fn(&str) -> bool| members.iter().rev().find(|(known, _)| is(known)).map(|(_, node)| node);
        find(&|known| known == name).or_else(|| find(&|known| known.eq_ignore_ascii_case(name)))
    }

    /// The content of a string, or the text of a number or a boolean.
    pub(crate) fn scalar(&self) -> Option<&str> {
        match &self.kind {
            Kind::Text(text) => Some(text),
            Kind::Plain => Some(self.text),
            _ => None,
        }
    }

    fn is(&self, data_type: &DataType) -> bool {
        match data_type {
            DataType::List(_) => matches!(self.kind, Kind::List(_)),
            _ => matches!(self.kind, Kind::Object(_)),
        }
    }
}

fn string<'a>(scanner: &mut Scanner<'a>, unescaped: &mut Vec<u8>) -> Result<Cow<'a, str>, Malformed> {
    match scanner.string(unescaped)? {
        Text::Plain(text) => std::str::from_utf8(text).map(Cow::Borrowed).map_err(|_| Malformed),
        Text::Escaped => String::from_utf8(unescaped.clone())
            .map(Cow::Owned)
            .map_err(|_| Malformed),
    }
}

/// Whether a text is JSON for a value of the type.
pub(crate) fn fits(text: &[u8], data_type: &DataType) -> bool {
    let node = std::str::from_utf8(text).ok().and_then(Node::read);
    node.is_some_and(|node| node.is(data_type))
}

/// Makes a column of texts that are JSON. What is of another type is NULL.
pub(crate) fn nested_of<'a>(texts: impl Iterator<Item = Option<&'a str>>, data_type: &DataType) -> ArrayRef {
    let nodes: Vec<Option<Node<'_>>> = texts.map(|text| Node::read(text?)).collect();
    let nodes: Vec<Option<&Node<'_>>> = nodes.iter().map(Option::as_ref).collect();
    column(&nodes, data_type)
}

fn column(nodes: &[Option<&Node<'_>>], data_type: &DataType) -> ArrayRef {
    match data_type {
        DataType::List(item) => list(nodes, data_type, item),
        DataType::Struct(fields) => structure(nodes, data_type, fields),
        _ => column_of(&Field::new("", data_type.clone(), true), nodes.len(), |row, column| {
            let Some(node) = nodes[row] else { return false };
            match &node.kind {
                Kind::Null => false,
                Kind::Text(text) => column.put_text(text.as_bytes(), Timestamps::Milliseconds),
                _ if *data_type == DataType::Binary => false,
                _ => column.put_text(node.text.as_bytes(), Timestamps::Milliseconds),
            }
        }),
    }
}

fn list(nodes: &[Option<&Node<'_>>], data_type: &DataType, item: &FieldRef) -> ArrayRef {
    let (mut elements, mut lengths) = (Vec::new(), Vec::with_capacity(nodes.len()));
    for node in nodes {
        let before = elements.len();
        if let Some(Kind::List(list)) = node.map(|node| &node.kind) {
            elements.extend(list.iter().map(Some));
        }
        lengths.push(elements.len() - before);
    }
    let values = column(&elements, item.data_type());
    let offsets = OffsetBuffer::from_lengths(lengths);
    Arc::new(ListArray::new(
        Arc::clone(item),
        offsets,
        values,
        there(nodes, data_type),
    ))
}

fn structure(nodes: &[Option<&Node<'_>>], data_type: &DataType, fields: &Fields) -> ArrayRef {
    let member = |field: &FieldRef| {
        let members: Vec<_> = nodes
            .iter()
            .map(|node| node.and_then(|node| node.member(field.name())))
            .collect();
        column(&members, field.data_type())
    };
    let columns = fields.iter().map(member).collect();
    let nulls = there(nodes, data_type);
    match StructArray::try_new_with_length(fields.clone(), columns, nulls, nodes.len()) {
        Ok(array) => Arc::new(array),
        Err(_) => arrow_array::new_null_array(data_type, nodes.len()),
    }
}

/// Which values are of the type.
fn there(nodes: &[Option<&Node<'_>>], data_type: &DataType) -> Option<NullBuffer> {
    let there = nodes.iter().map(|node| node.is_some_and(|node| node.is(data_type)));
    let there: NullBuffer = there.collect::<Vec<bool>>().into();
    (there.null_count() > 0).then_some(there)
}

/// Appends the value of a row as JSON.
pub(crate) fn write(array: &dyn Array, row: usize, timestamps: Timestamps, bytes: &mut Vec<u8>) {
    if let Some(list) = array.as_list_opt::<i32>() {
        let elements = list.value(row);
        let cells = Cells::new(elements.as_ref());
        bytes.push(b'[');
        for place in 0..elements.len() {
            if place > 0 {
                bytes.push(b',');
            }
            put(timestamps, cells.at(place), bytes);
        }
        bytes.push(b']');
    } else if let Some(structure) = array.as_struct_opt() {
        bytes.push(b'{');
        for (place, (field, column)) in structure.fields().iter().zip(structure.columns()).enumerate() {
            if place > 0 {
                bytes.push(b',');
            }
            super::json_write::put_text(field.name(), bytes);
            bytes.push(b':');
            put(timestamps, Cells::new(column.as_ref()).at(row), bytes);
        }
        bytes.push(b'}');
    }
}

/// Values as texts that are JSON.
pub(crate) fn nested_texts(array: &dyn Array) -> ArrayRef {
    let mut bytes = Vec::new();
    let text = |row: usize| {
        bytes.clear();
        write(array, row, Timestamps::Iso, &mut bytes);
        array
            .is_valid(row)
            .then(|| String::from_utf8_lossy(&bytes).into_owned())
    };
    Arc::new((0..array.len()).map(text).collect::<StringArray>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_within_others_are_read_and_written() {
        let item = |data_type| DataType::List(Arc::new(Field::new_list_field(data_type, true)));
        let fields = vec![
            Field::new("a", DataType::Int64, true),
            Field::new("b c", item(DataType::Utf8), true),
            Field::new("d", DataType::Decimal128(5, 2), true),
        ];
        let data_type = item(DataType::Struct(fields.into()));
        let texts = [
            Some(r#"[{"a": 1, "b c": ["x", "\"y\"", null, 2.50, {"z":[]}], "D": 1.1}, null]"#),
            None,
            Some("[]"),
            Some("{}"),
            Some("[1, {\"a\": \"7\"}]"),
            Some("[1,]"),
        ];
        let array = nested_of(texts.into_iter(), &data_type);
        let found = nested_texts(array.as_ref());
        let found: Vec<_> = found.as_string::<i32>().iter().collect();
        let expected = [
            Some(r#"[{"a":1,"b c":["x","\"y\"",null,"2.50","{\"z\":[]}"],"d":1.10},null]"#),
            None,
            Some("[]"),
            None,
            Some(r#"[null,{"a":7,"b c":null,"d":null}]"#),
            None,
        ];
        assert_eq!(found, expected);
    }
}
