//! Kernels for [`Library`] functions: base64 and arrays. The JSON, URL and time zone kernels have their own files.

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, ListArray, UInt32Array, new_null_array};
use arrow_buffer::OffsetBuffer;
use arrow_row::{RowConverter, SortField};
use arrow_schema::ArrowError;
use arrow_select::take::take;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::text::{booleans, texts};
use super::{Operand, json, nested, url, zoned};
use crate::batch::DataType;
use crate::encoding::json_path::{self, Accept};
use crate::encoding::text::parse_base64;
use crate::expr::call::library::Library;
use crate::expr::call::nested::Nested;
use crate::expr::matcher::like_once;
use crate::expr::zone::Zone;

pub(super) fn call(function: &Library, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let text = |index: usize, row: usize| operands[index].texts().get(row);
    match function {
        Library::Scalar(_) => unreachable!("user functions and models are called by `Expr`, not by a kernel"),
        Library::Numeric(function) => super::numeric::call(*function, operands, rows, data_type),
        Library::Assert(_) => operands[0].to_array(rows),
        Library::JsonObject { keeps_nulls } => json::objects(operands, *keeps_nulls, rows),
        Library::JsonArray { keeps_nulls } => json::arrays(operands, *keeps_nulls, rows),
        Library::JsonString => json::serialized(&operands[0].to_array(rows)),
        Library::Json => texts(rows, |row, out| {
            let text = text(0, row)?;
            json_path::json_exists(text, &[]).then(|| out.push_str(text.trim()))
        }),
        Library::JsonExists(steps) => json::exists(operands[0].texts(), steps, rows),
        Library::StrToMap(pairs, keys) => texts(rows, |row, out| json::str_to_map(text(0, row)?, pairs, keys, out)),
        Library::MapKeys => json::map_entries(operands[0].texts(), /* wants_keys */ true, rows),
        Library::MapValues => json::map_entries(operands[0].texts(), /* wants_keys */ false, rows),
        Library::ArrayDistinct => {
            distinct(operands[0].to_array(rows).as_list()).unwrap_or_else(|_| new_null_array(data_type, rows))
        }
        Library::ParseUrl(part) => texts(rows, |row, out| {
            let found = url::part(text(0, row)?, *part)?;
            out.push_str(match operands.len() {
                1 => found,
                _ => url::parameter(found, text(1, row)?)?,
            });
            Some(())
        }),
        Library::UrlEncode => texts(rows, |row, out| text(0, row).map(|text| url::encode(text, out))),
        Library::UrlDecode => texts(rows, |row, out| url::decode(text(0, row)?, out)),
        Library::ToBase64 => {
            let bytes = operands[0].to_array(rows);
            let bytes = bytes.as_binary::<i32>();
            texts(rows, |row, out| {
                bytes
                    .is_valid(row)
                    .then(|| STANDARD.encode_string(bytes.value(row), out))
            })
        }
        Library::FromBase64 => {
            let decoded = (0..rows).map(|row| parse_base64(text(0, row)?.as_bytes()));
            Arc::new(decoded.collect::<BinaryArray>())
        }
        Library::JsonText(steps) => texts(rows, |row, out| {
            json_path::json_value(text(0, row)?, steps, Accept::Any, out)
        }),
        Library::Like { escape, ignore_case } => booleans(rows, |row| {
            like_once(text(0, row)?, text(1, row)?, *escape, *ignore_case)
        }),
        Library::EqualsAny => equals_any(operands, rows),
        Library::ToLocalTime => zoned::map(operands, rows, Zone::to_local),
        Library::FromLocalTime => zoned::map(operands, rows, Zone::to_utc),
        Library::TruncateInZone(unit) => zoned::map(operands, rows, |zone, time| zoned::truncate(zone, *unit, time)),
        Library::WindowStart(unit) => zoned::map(operands, rows, |zone, time| zoned::window_start(zone, *unit, time)),
        Library::WindowEnd(unit) => zoned::map(operands, rows, |zone, time| zoned::window_end(zone, *unit, time)),
    }
}

fn equals_any(operands: &[Operand], rows: usize) -> ArrayRef {
    let (contains, lists) = (
        nested::call(Nested::Contains, operands, rows, &DataType::Boolean),
        operands[0].to_array(rows),
    );
    let (contains, lists) = (contains.as_boolean(), lists.as_list::<i32>());
    booleans(rows, |row| {
        let offsets = lists.is_valid(row).then(|| &lists.value_offsets()[row..])?;
        let mut elements = offsets[0] as usize..offsets[1] as usize;
        match contains.is_valid(row).then(|| contains.value(row)) {
            _ if elements.is_empty() => Some(false),
            Some(false) if elements.any(|index| lists.values().is_null(index)) => None,
            found => found,
        }
    })
}

fn distinct(lists: &ListArray) -> Result<ArrayRef, ArrowError> {
    let (item, offsets, values, nulls) = lists.clone().into_parts();
    let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
    let elements = converter.convert_columns(std::slice::from_ref(&values))?;
    let (mut kept, mut lengths, mut seen) = (Vec::new(), Vec::with_capacity(lists.len()), HashSet::new());
    for range in offsets.windows(2) {
        let indices = range[0] as u32..range[1] as u32;
        kept.extend(indices.filter(|index| seen.insert(elements.row(*index as usize))));
        lengths.push(seen.len());
        seen.clear();
    }
    let values = take(&values, &UInt32Array::from(kept), None)?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(item, offsets, values, nulls)?))
}
