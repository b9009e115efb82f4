//! Debezium's placeholder for a large (TOASTed) value that an update did not change.

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_buffer::BooleanBuffer;

use crate::batch::DataType;

/// The default of the connector's `unavailable.value.placeholder`.
pub(crate) const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// The rows of a column that hold the placeholder. None if no row does.
pub(crate) fn rows(column: &dyn Array) -> Option<BooleanBuffer> {
    let bytes = PLACEHOLDER.as_bytes();
    match column.data_type() {
        DataType::Utf8 => {
            let texts = column.as_string::<i32>();
            matching(column, |row| texts.value(row) == PLACEHOLDER)
        }
        DataType::Binary => {
            let values = column.as_binary::<i32>();
            matching(column, |row| values.value(row) == bytes)
        }
        DataType::List(_) => {
            let lists = column.as_list::<i32>();
            matching(column, |row| match lists.value_length(row) as usize {
                1 => rows(&lists.value(row)).is_some(),
                length => length == bytes.len() && are_its_bytes(&lists.value(row)),
            })
        }
        _ => None,
    }
}

fn matching(column: &dyn Array, is_placeholder: impl Fn(usize) -> bool) -> Option<BooleanBuffer> {
    let found = BooleanBuffer::collect_bool(column.len(), |row| is_placeholder(row) && column.is_valid(row));
    (found.count_set_bits() > 0).then_some(found)
}

/// In an array of integers, each byte of the placeholder is an element.
fn are_its_bytes(elements: &dyn Array) -> bool {
    let bytes = PLACEHOLDER.bytes();
    match elements.data_type() {
        DataType::Int32 => elements
            .as_primitive::<Int32Type>()
            .iter()
            .eq(bytes.map(|byte| Some(byte.into()))),
        DataType::Int64 => elements
            .as_primitive::<Int64Type>()
            .iter()
            .eq(bytes.map(|byte| Some(byte.into()))),
        _ => false,
    }
}
