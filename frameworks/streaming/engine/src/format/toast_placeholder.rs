//! Debezium's placeholder for a large (TOASTed) PostgreSQL value. If an update did not change such a value, Debezium
//! and the engine's PostgreSQL source send the placeholder instead.
//!
//! The placeholder has a different form for each database type. The decoder recognizes any form ([`is_in_json`]), and
//! writes the form of the column's declared type ([`write_json`]). Operators later find it in the decoded columns
//! ([`find_rows`]), and substitute the previous value.

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_buffer::BooleanBuffer;

use crate::batch::DataType;
use crate::encoding::text;

/// The default of Debezium's setting `unavailable.value.placeholder`.
pub(crate) const PLACEHOLDER: &str = "__debezium_unavailable_value";

const AS_NUMBERS: &str =
    "[95,95,100,101,98,101,122,105,117,109,95,117,110,97,118,97,105,108,97,98,108,101,95,118,97,108,117,101]";

/// The placeholder for `text`, `bytea`, `hstore` as JSON and as a map, `text[]`, `bytea[]`, `uuid[]` and `int[]`.
pub(super) const JSON_FORMS: [&str; 8] = [
    r#""__debezium_unavailable_value""#,
    r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#,
    r#""{\"__debezium_unavailable_value\":\"__debezium_unavailable_value\"}""#,
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
    r#"["__debezium_unavailable_value"]"#,
    r#"["X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="]"#,
    r#"["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]"#,
    AS_NUMBERS,
];

/// Returns true if a JSON value is the placeholder.
pub(super) fn is_in_json(value: &[u8]) -> bool {
    let compact = || value.iter().copied().filter(|byte| !byte.is_ascii_whitespace());
    value.len() > PLACEHOLDER.len() && JSON_FORMS.iter().any(|form| form.bytes().eq(compact()))
}

/// Appends the placeholder as the JSON of a type. Returns `None` if the type cannot hold it.
pub(super) fn write_json(data_type: &DataType, json: &mut Vec<u8>) -> Option<()> {
    json.extend_from_slice(as_json(data_type)?.as_bytes());
    Some(())
}

fn as_json(data_type: &DataType) -> Option<String> {
    match data_type {
        DataType::Utf8 => Some(JSON_FORMS[0].to_owned()),
        DataType::Binary => Some(JSON_FORMS[1].to_owned()),
        DataType::List(item) if *item.data_type() == DataType::Date32 => {
            let days: Vec<String> = PLACEHOLDER.bytes().map(|day| text::date_text(day.into())).collect();
            serde_json::to_string(&days).ok()
        }
        DataType::List(item) if is_byte_element(item.data_type()) => Some(AS_NUMBERS.to_owned()),
        DataType::List(item) => Some(format!("[{}]", as_json(item.data_type())?)),
        DataType::Struct(fields) => fields.iter().find_map(|field| {
            let name = serde_json::to_string(field.name()).ok()?;
            Some(format!("{{{name}:{}}}", as_json(field.data_type())?))
        }),
        _ => None,
    }
}

/// Returns true if, in an array with this element type, each byte of the placeholder becomes one element.
fn is_byte_element(element: &DataType) -> bool {
    matches!(
        element,
        DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Date32
    )
}

/// The rows of a column that hold the placeholder, or `None` if no row does.
pub(crate) fn find_rows(column: &dyn Array) -> Option<BooleanBuffer> {
    match column.data_type() {
        DataType::Utf8 => {
            let texts = column.as_string::<i32>();
            matching(column, |row| texts.value(row) == PLACEHOLDER)
        }
        DataType::Binary => {
            let values = column.as_binary::<i32>();
            matching(column, |row| values.value(row) == PLACEHOLDER.as_bytes())
        }
        DataType::List(item) if is_byte_element(item.data_type()) => {
            let lists = column.as_list::<i32>();
            matching(column, |row| {
                lists.value_length(row) as usize == PLACEHOLDER.len() && equals_placeholder_bytes(&lists.value(row))
            })
        }
        DataType::List(_) => {
            let lists = column.as_list::<i32>();
            let elements = find_rows(lists.values())?;
            matching(column, |row| {
                lists.value_length(row) == 1 && elements.value(lists.value_offsets()[row] as usize)
            })
        }
        DataType::Struct(_) => {
            let fields = column.as_struct().columns().iter().filter_map(|field| find_rows(field));
            let any = fields.reduce(|left, other| &left | &other)?;
            matching(column, |row| any.value(row))
        }
        _ => None,
    }
}

fn matching(column: &dyn Array, is_placeholder: impl Fn(usize) -> bool) -> Option<BooleanBuffer> {
    let found = BooleanBuffer::collect_bool(column.len(), |row| is_placeholder(row) && column.is_valid(row));
    (found.count_set_bits() > 0).then_some(found)
}

fn equals_placeholder_bytes(elements: &dyn Array) -> bool {
    let bytes = PLACEHOLDER.bytes().map(|byte| Some(i64::from(byte)));
    arrow_cast::cast(elements, &DataType::Int64)
        .is_ok_and(|numbers| numbers.as_primitive::<Int64Type>().iter().eq(bytes))
}
