//! Conversion of ARRAY and ROW values between JSON text and Arrow lists and structs.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, StringArray, StructArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{FieldRef, Fields};

use super::cells::Cells;
use super::json_scan::{Items, Malformed, Scanner, Text};
use super::json_write::put;
use super::rows::{Column, build_column};
use super::text::{Timestamps, parse_decimal};
use crate::batch::{DataType, Field};

pub(crate) fn is_nested(data_type: &DataType) -> bool {
    matches!(data_type, DataType::List(_) | DataType::Struct(_))
}

/// The maximum nesting depth.
const DEPTH_MAX: usize = 127;

/// A parsed JSON value with its source text.
#[derive(Debug)]
pub(crate) struct Node<'a> {
    pub(crate) text: &'a str,
    pub(crate) kind: Kind<'a>,
}

#[derive(Debug)]
pub(crate) enum Kind<'a> {
    Null,
    /// A number or boolean, whose value is its source text.
    Literal,
    Text(Cow<'a, str>),
    List(Vec<Node<'a>>),
    Object(Vec<(Cow<'a, str>, Node<'a>)>),
}

impl<'a> Node<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Node<'a>> {
        let mut scanner = Scanner::new(text.as_bytes());
        let mut unescaped = Vec::new();
        scanner.skip_whitespace();
        let node = Node::parse_value(text, &mut scanner, DEPTH_MAX, &mut unescaped).ok()?;
        scanner.skip_whitespace();
        scanner.is_at_end().then_some(node)
    }

    fn parse_value(
        source: &'a str,
        scanner: &mut Scanner<'a>,
        depth: usize,
        unescaped: &mut Vec<u8>,
    ) -> Result<Node<'a>, Malformed> {
        let start = scanner.offset();
        let kind = match scanner.peek() {
            b'"' => Kind::Text(string(scanner, unescaped)?),
            b'[' => {
                let depth = depth.checked_sub(1).ok_or(Malformed)?;
                let (mut items, mut elements) = (Items::open(scanner, b'[')?, Vec::new());
                while items.next(scanner)? {
                    elements.push(Node::parse_value(source, scanner, depth, unescaped)?);
                }
                Kind::List(elements)
            }
            b'{' => {
                let depth = depth.checked_sub(1).ok_or(Malformed)?;
                let (mut items, mut members) = (Items::open(scanner, b'{')?, Vec::new());
                while items.next(scanner)? {
                    let name = string(scanner, unescaped)?;
                    scanner.expect(b':')?;
                    scanner.skip_whitespace();
                    members.push((name, Node::parse_value(source, scanner, depth, unescaped)?));
                }
                Kind::Object(members)
            }
            b'n' => {
                scanner.expect_literal(b"null")?;
                Kind::Null
            }
            _ => {
                scanner.value(unescaped)?;
                Kind::Literal
            }
        };
        let text = source.get(start..scanner.offset()).ok_or(Malformed)?;
        Ok(Node { text, kind })
    }

    /// Finds a member by exact name, or else case-insensitively.
    pub(crate) fn member(&self, name: &str) -> Option<&Node<'a>> {
        let Kind::Object(members) = &self.kind else { return None };
        let find = |is_match: &dyn Fn(&str) -> bool| {
            members
                .iter()
                .rev()
                .find(|(key, _)| is_match(key))
                .map(|(_, node)| node)
        };
        find(&|key| key == name).or_else(|| find(&|key| key.eq_ignore_ascii_case(name)))
    }

    /// The content of a string, or the text of a number or a boolean.
    pub(crate) fn scalar(&self) -> Option<&str> {
        match &self.kind {
            Kind::Text(text) => Some(text),
            Kind::Literal => Some(self.text),
            _ => None,
        }
    }

    /// Returns true if `test` holds for a declared part of this value: a scalar, or a value that is not the ARRAY or ROW
    /// of its type. Missing and null parts are skipped.
    fn any_part(&self, data_type: &DataType, test: &mut impl FnMut(&Node<'a>, &DataType) -> bool) -> bool {
        match (data_type, &self.kind) {
            (_, Kind::Null) => false,
            (DataType::List(item), Kind::List(elements)) => {
                elements.iter().any(|node| node.any_part(item.data_type(), test))
            }
            (DataType::Struct(fields), Kind::Object(_)) => fields.iter().any(|field| {
                self.member(field.name())
                    .is_some_and(|node| node.any_part(field.data_type(), test))
            }),
            _ => test(self, data_type),
        }
    }

    /// Writes this value to a scalar column. Returns false if it is null or does not fit.
    fn put(&self, column: &mut Column, data_type: &DataType, timestamps: Timestamps) -> bool {
        match &self.kind {
            Kind::Null => false,
            Kind::Text(text) => column.put_text(text.as_bytes(), timestamps),
            _ if *data_type == DataType::Binary => false,
            _ => column.put_text(self.text.as_bytes(), timestamps),
        }
    }

    /// Returns true if this value is a number beyond the range of its type.
    fn overflows(&self, data_type: &DataType) -> bool {
        let text = self.scalar().unwrap_or_default();
        let digits = text.strip_prefix('-').unwrap_or(text);
        let is_integer = || !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        match data_type {
            DataType::Int32 => text.parse::<i32>().is_err() && is_integer(),
            DataType::Int64 => text.parse::<i64>().is_err() && is_integer(),
            DataType::Decimal128(precision, scale) => {
                parse_decimal(text.as_bytes(), *precision, *scale).is_none()
                    && text.parse::<f64>().is_ok_and(f64::is_finite)
            }
            _ => false,
        }
    }

    fn has_type(&self, data_type: &DataType) -> bool {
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

/// Returns true if `text` is a JSON array for an ARRAY type, or a JSON object for a ROW type.
pub(crate) fn matches_type(text: &[u8], data_type: &DataType) -> bool {
    let node = std::str::from_utf8(text).ok().and_then(Node::parse);
    node.is_some_and(|node| node.has_type(data_type))
}

/// Returns true if a JSON text has a number beyond the range of its element or field.
pub(crate) fn has_overflow(text: &[u8], data_type: &DataType) -> bool {
    // Only a text with a long number or an exponent needs parsing.
    let Some(digits_min) = digits_of_overflow(data_type) else {
        return false;
    };
    let mut digits = 0;
    let is_suspect = text.iter().any(|byte| {
        let is_exponent = digits > 0 && byte.eq_ignore_ascii_case(&b'e');
        digits = if byte.is_ascii_digit() { digits + 1 } else { 0 };
        is_exponent || digits >= digits_min
    });
    let node = is_suspect.then(|| Node::parse(std::str::from_utf8(text).ok()?));
    node.flatten()
        .is_some_and(|node| node.any_part(data_type, &mut Node::overflows))
}

/// Returns true if every declared part of a JSON text is missing, null, or of its type. [`nested_from_json`] turns any
/// other part into NULL.
#[cfg(feature = "postgres")]
pub(crate) fn fits_exactly(text: &[u8], data_type: &DataType) -> bool {
    let Some(node) = std::str::from_utf8(text).ok().and_then(Node::parse) else {
        return false;
    };
    !node.any_part(data_type, &mut |part, data_type| {
        let column = Column::scratch(data_type).filter(|_| !is_nested(data_type));
        !column.is_some_and(|mut column| part.put(&mut column, data_type, Timestamps::Milliseconds))
    })
}

/// The least number of digits with which a number can be out of range somewhere in this type.
fn digits_of_overflow(data_type: &DataType) -> Option<i32> {
    match data_type {
        DataType::List(item) => digits_of_overflow(item.data_type()),
        DataType::Struct(fields) => fields
            .iter()
            .filter_map(|field| digits_of_overflow(field.data_type()))
            .min(),
        DataType::Int32 => Some(10),
        DataType::Int64 => Some(19),
        DataType::Decimal128(precision, scale) => Some(i32::from(*precision) - i32::from(*scale)),
        _ => None,
    }
}

/// Parses JSON texts into a column. Values of another type become NULL.
pub(crate) fn nested_from_json<'a>(texts: impl Iterator<Item = Option<&'a str>>, data_type: &DataType) -> ArrayRef {
    nested_from_json_in(Timestamps::Milliseconds, texts, data_type)
}

/// Like [`nested_from_json`], with the unit of numeric timestamps.
pub(super) fn nested_from_json_in<'a>(
    timestamps: Timestamps,
    texts: impl Iterator<Item = Option<&'a str>>,
    data_type: &DataType,
) -> ArrayRef {
    let nodes: Vec<Option<Node<'_>>> = texts.map(|text| Node::parse(text?)).collect();
    let nodes: Vec<Option<&Node<'_>>> = nodes.iter().map(Option::as_ref).collect();
    column(&nodes, data_type, timestamps)
}

fn column(nodes: &[Option<&Node<'_>>], data_type: &DataType, timestamps: Timestamps) -> ArrayRef {
    match data_type {
        DataType::List(item) => list(nodes, data_type, item, timestamps),
        DataType::Struct(fields) => structure(nodes, data_type, fields, timestamps),
        _ => build_column(&Field::new("", data_type.clone(), true), nodes.len(), |row, column| {
            nodes[row].is_some_and(|node| node.put(column, data_type, timestamps))
        }),
    }
}

fn list(nodes: &[Option<&Node<'_>>], data_type: &DataType, item: &FieldRef, timestamps: Timestamps) -> ArrayRef {
    let (mut elements, mut lengths) = (Vec::new(), Vec::with_capacity(nodes.len()));
    for node in nodes {
        let previous_length = elements.len();
        if let Some(Kind::List(list)) = node.map(|node| &node.kind) {
            elements.extend(list.iter().map(Some));
        }
        lengths.push(elements.len() - previous_length);
    }
    let values = column(&elements, item.data_type(), timestamps);
    let offsets = OffsetBuffer::from_lengths(lengths);
    Arc::new(ListArray::new(
        Arc::clone(item),
        offsets,
        values,
        validity(nodes, data_type),
    ))
}

fn structure(nodes: &[Option<&Node<'_>>], data_type: &DataType, fields: &Fields, timestamps: Timestamps) -> ArrayRef {
    let member = |field: &FieldRef| {
        let members: Vec<_> = nodes
            .iter()
            .map(|node| node.and_then(|node| node.member(field.name())))
            .collect();
        column(&members, field.data_type(), timestamps)
    };
    let columns = fields.iter().map(member).collect();
    let nulls = validity(nodes, data_type);
    match StructArray::try_new_with_length(fields.clone(), columns, nulls, nodes.len()) {
        Ok(array) => Arc::new(array),
        Err(_) => arrow_array::new_null_array(data_type, nodes.len()),
    }
}

/// The null buffer in which the nodes of `data_type` are valid.
fn validity(nodes: &[Option<&Node<'_>>], data_type: &DataType) -> Option<NullBuffer> {
    let validity = nodes
        .iter()
        .map(|node| node.is_some_and(|node| node.has_type(data_type)));
    let validity: NullBuffer = validity.collect::<Vec<bool>>().into();
    (validity.null_count() > 0).then_some(validity)
}

/// Appends the value of a row as JSON.
pub(crate) fn write(array: &dyn Array, row: usize, timestamps: Timestamps, bytes: &mut Vec<u8>) {
    if let Some(list) = array.as_list_opt::<i32>() {
        let elements = list.value(row);
        let cells = Cells::new(elements.as_ref());
        bytes.push(b'[');
        for index in 0..elements.len() {
            if index > 0 {
                bytes.push(b',');
            }
            put(timestamps, cells.at(index), bytes);
        }
        bytes.push(b']');
    } else if let Some(structure) = array.as_struct_opt() {
        bytes.push(b'{');
        for (index, (field, column)) in structure.fields().iter().zip(structure.columns()).enumerate() {
            if index > 0 {
                bytes.push(b',');
            }
            super::json_write::put_text(field.name(), bytes);
            bytes.push(b':');
            put(timestamps, Cells::new(column.as_ref()).at(row), bytes);
        }
        bytes.push(b'}');
    }
}

/// Formats each value of a column as JSON.
pub(crate) fn nested_to_json(array: &dyn Array) -> ArrayRef {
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
    fn nested_values_round_trip() {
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
        let array = nested_from_json(texts.into_iter(), &data_type);
        let found = nested_to_json(array.as_ref());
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
