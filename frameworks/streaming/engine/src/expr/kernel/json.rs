//! Functions that build and inspect JSON. A MAP is a JSON object.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, ListArray};
use arrow_buffer::OffsetBuffer;

use super::text::{BYTES_MAX, texts};
use super::{Operand, StringOperand};
use crate::batch::Field;
use crate::encoding::{json_nested, json_path};
use crate::expr::{Matcher, Step};

/// Builds objects from alternating keys and JSON values. An object with a NULL key is NULL.
pub(super) fn objects(operands: &[Operand], keeps_nulls: bool, rows: usize) -> ArrayRef {
    texts(rows, |row, out| {
        out.push('{');
        for member in operands.chunks_exact(2) {
            let key = member[0].texts().get(row)?;
            if let Some(value) = member[1].texts().get(row).or(keeps_nulls.then_some("null")) {
                push_key(key, out)?;
                out.push_str(value);
            }
        }
        out.push('}');
        Some(())
    })
}

/// Builds JSON arrays from operands that are already serialized as JSON.
pub(super) fn arrays(operands: &[Operand], keeps_nulls: bool, rows: usize) -> ArrayRef {
    texts(rows, |row, out| {
        out.push('[');
        for element in operands {
            if let Some(value) = element.texts().get(row).or(keeps_nulls.then_some("null")) {
                push_comma(out)?;
                out.push_str(value);
            }
        }
        out.push(']');
        Some(())
    })
}

/// Starts the next entry of an object or array. Returns `None` once the text is too long.
fn push_comma(out: &mut String) -> Option<()> {
    if out.len() > 1 {
        out.push(',');
    }
    (out.len() <= BYTES_MAX).then_some(())
}

fn push_key(key: &str, out: &mut String) -> Option<()> {
    push_comma(out)?;
    out.push_str(&serde_json::to_string(key).ok()?);
    out.push(':');
    Some(())
}

/// Serializes values as JSON: wraps each in an array of one element, serializes that, and strips the brackets.
pub(super) fn serialized(values: &ArrayRef) -> ArrayRef {
    let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(1, values.len()));
    let arrays = json_nested::nested_to_json(&ListArray::new(item, offsets, Arc::clone(values), None));
    let arrays = arrays.as_string::<i32>();
    texts(values.len(), |row, out| {
        let element = arrays.value(row).strip_prefix('[')?.strip_suffix(']')?;
        values.is_valid(row).then(|| out.push_str(element))
    })
}

pub(super) fn exists(json: StringOperand<'_>, steps: &[Step], rows: usize) -> ArrayRef {
    let found = (0..rows).map(|row| Some(json_path::json_exists(json.get(row)?, steps)));
    Arc::new(found.collect::<BooleanArray>())
}

/// Evaluates STR_TO_MAP: appends the JSON object for a text like `a=1,b=2`. `pairs` matches the separator between
/// pairs, and `keys` the separator between a key and its value. A key without a separator has the value NULL, and empty
/// pairs are skipped.
pub(super) fn str_to_map(text: &str, pairs: &Matcher, keys: &Matcher, out: &mut String) -> Option<()> {
    let (pairs, keys) = (pairs.as_regex()?, keys.as_regex()?);
    let entries = pairs.split(text).filter(|pair| !pair.is_empty()).map(|pair| {
        let mut parts = keys.splitn(pair, 2);
        (parts.next().unwrap_or_default(), parts.next())
    });
    out.push('{');
    for (key, value) in deduplicate_keys(entries) {
        push_key(key, out)?;
        out.push_str(&serde_json::to_string(&value).ok()?);
    }
    out.push('}');
    Some(())
}

/// Returns the keys or the values of maps. A text that is not a JSON object yields NULL.
pub(super) fn map_entries(maps: StringOperand<'_>, wants_keys: bool, rows: usize) -> ArrayRef {
    let mut builder = ListBuilder::new(StringBuilder::new());
    for row in 0..rows {
        let entries = maps.get(row).and_then(json_path::json_members).map(deduplicate_keys);
        let part = |(key, value)| if wants_keys { Some(key) } else { value };
        builder.append_option(entries.map(|entries| entries.into_iter().map(part)));
    }
    Arc::new(builder.finish())
}

/// Deduplicates entries: each key keeps its first position and its last value.
fn deduplicate_keys<K: Clone + Eq + Hash, V>(entries: impl IntoIterator<Item = (K, V)>) -> Vec<(K, V)> {
    let (mut unique, mut indices) = (Vec::<(K, V)>::new(), HashMap::new());
    for (key, value) in entries {
        let index = *indices.entry(key.clone()).or_insert(unique.len());
        match unique.get_mut(index) {
            Some(entry) => entry.1 = value,
            None => unique.push((key, value)),
        }
    }
    unique
}
