//! Conversion of Parquet columns to SQL types.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, StringArray, StructArray, new_null_array};
use arrow_buffer::OffsetBuffer;
use arrow_cast::cast;
use arrow_schema::{ArrowError, Fields};

use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS, TimeUnit};
use crate::encoding::json_nested::{has_overflow, nested_from_json, nested_to_json};
use crate::encoding::text::is_rounded_decimal;
use crate::timestamp;

/// A Parquet logical type that is decoded as bytes, and converted to text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogicalText {
    Uuid,
    Enum,
    Interval,
}

impl LogicalText {
    const KEY: &str = "proffer.logical_type";

    pub(super) fn annotate_field(self, field: Field) -> Field {
        let pair = (LogicalText::KEY.to_owned(), format!("{self:?}"));
        field.with_metadata(std::collections::HashMap::from([pair]))
    }

    fn from_field(field: &Field) -> Option<LogicalText> {
        let name = field.metadata().get(LogicalText::KEY)?;
        let all = [LogicalText::Uuid, LogicalText::Enum, LogicalText::Interval];
        all.into_iter().find(|logical| format!("{logical:?}") == *name)
    }
}

const INT96_KEY: &str = "proffer.int96";

/// The field as which an INT96 column is decoded. Nanoseconds would cover only 1677 to 2262, but some programs write
/// 9999 for "never".
pub(super) fn int96_field(field: &Field) -> Field {
    timestamp::with_mark(field, INT96_KEY).with_data_type(TIMESTAMP_MICROS)
}

/// Applies [`timestamp::as_legacy`] to the leaves of a file's column.
pub(super) fn as_legacy(field: &Field) -> Field {
    let inner = |field: &Arc<Field>| Arc::new(as_legacy(field));
    field.clone().with_data_type(match field.data_type() {
        DataType::List(item) => DataType::List(inner(item)),
        DataType::Map(entries, sorted) => DataType::Map(inner(entries), *sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        _ => return timestamp::as_legacy(field),
    })
}

/// The rows of a file's column whose values the type `target` would round.
pub(super) fn rounded_rows(array: &ArrayRef, target: &DataType) -> Vec<usize> {
    let nanoseconds = DataType::Timestamp(TimeUnit::Nanosecond, None);
    let array = match array.data_type() {
        from if from == target => return Vec::new(),
        _ if let DataType::Decimal128(_, scale) = *target
            && let Ok(texts) = cast(array, &DataType::Utf8) =>
        {
            let texts = texts.as_string::<i32>();
            let is_rounded =
                |row: &usize| texts.is_valid(*row) && is_rounded_decimal(texts.value(*row).as_bytes(), scale);
            return (0..texts.len()).filter(is_rounded).collect();
        }
        _ if !timestamp::is_timestamp(target) => return Vec::new(),
        DataType::Timestamp(..) => Arc::clone(array),
        text if text.is_string()
            && let Ok(parsed) = cast(array, &nanoseconds) =>
        {
            parsed
        }
        _ => return Vec::new(),
    };
    let (from, to) = (timestamp::unit_nanos(array.data_type()), timestamp::unit_nanos(target));
    let counts = timestamp::counts(&array);
    let is_rounded = |row: &usize| counts.is_valid(*row) && i128::from(counts.value(*row)) * from % to != 0;
    (0..counts.len()).filter(is_rounded).collect()
}

/// The SQL type that can hold all values of a column. The parameter `bytes` is the type to use for byte arrays without
/// an annotation.
pub(super) fn sql_type(field: &Field, bytes: &DataType) -> DataType {
    let inner = |field: &Field, name: &str| Field::new(name, sql_type(field, bytes), true);
    match field.data_type() {
        _ if LogicalText::from_field(field).is_some() => DataType::Utf8,
        DataType::Boolean => DataType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => DataType::Int32,
        DataType::Int64 | DataType::UInt32 => DataType::Int64,
        DataType::UInt64 => DataType::Decimal128(20, 0),
        DataType::Float16 | DataType::Float32 | DataType::Float64 => DataType::Float64,
        DataType::Decimal32(precision, scale @ 0..)
        | DataType::Decimal64(precision, scale @ 0..)
        | DataType::Decimal128(precision, scale @ 0..)
        | DataType::Decimal256(precision @ ..=38, scale @ 0..) => DataType::Decimal128(*precision, *scale),
        DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, _) if !timestamp::is_legacy(field) => {
            TIMESTAMP_MICROS
        }
        DataType::Timestamp(..) => EVENT_TIME,
        DataType::Date32 | DataType::Date64 => DataType::Date32,
        DataType::Time32(_) | DataType::Time64(_) => TIME,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => bytes.clone(),
        DataType::FixedSizeBinary(_) => DataType::Binary,
        DataType::List(item) => DataType::List(Arc::new(inner(item, Field::LIST_FIELD_DEFAULT_NAME))),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(|field| inner(field, field.name())).collect()),
        _ => DataType::Utf8,
    }
}

/// Converts a column from its type in the file (`source`) to the SQL type `target`. Appends the indices of rows whose
/// value does not fit to `failed_rows`.
///
/// # Errors
/// If the types are incompatible, regardless of the values.
pub(super) fn convert(
    array: &ArrayRef,
    source: &Field,
    target: &DataType,
    failed_rows: &mut Vec<usize>,
) -> Result<ArrayRef, ArrowError> {
    match (source.data_type(), target) {
        (DataType::Null, _) => Ok(new_null_array(target, array.len())),
        (DataType::List(item), DataType::List(target)) => {
            let list = array.as_list::<i32>();
            let values = convert_elements(list.offsets(), failed_rows, |failed_rows| {
                convert(list.values(), item, target.data_type(), failed_rows)
            })?;
            let list = ListArray::try_new(
                Arc::clone(target),
                list.offsets().clone(),
                values,
                list.nulls().cloned(),
            );
            Ok(Arc::new(list?))
        }
        (DataType::Struct(source), DataType::Struct(target)) => row(array.as_struct(), source, target, failed_rows),
        (DataType::List(_) | DataType::Struct(_) | DataType::Map(..), DataType::Utf8) => {
            Ok(Arc::new(json(array, source, failed_rows)?))
        }
        _ => {
            let converted = convert_scalar(array, source, target)?;
            if converted.null_count() > array.null_count() {
                failed_rows.extend((0..array.len()).filter(|row| converted.is_null(*row) && array.is_valid(*row)));
            }
            Ok(converted)
        }
    }
}

/// Converts the elements of lists or maps, and appends the rows of those that fail to `failed_rows`.
fn convert_elements<T>(
    offsets: &OffsetBuffer<i32>,
    failed_rows: &mut Vec<usize>,
    convert: impl FnOnce(&mut Vec<usize>) -> T,
) -> T {
    let mut elements = Vec::new();
    let converted = convert(&mut elements);
    let row = |element: usize| {
        offsets
            .partition_point(|offset| *offset as usize <= element)
            .checked_sub(1)
    };
    failed_rows.extend(elements.into_iter().filter_map(row));
    converted
}

/// Converts a struct. Fields are matched by name or, if no name matches and their numbers are equal, by position.
fn row(
    array: &StructArray,
    source: &Fields,
    target: &Fields,
    failed_rows: &mut Vec<usize>,
) -> Result<ArrayRef, ArrowError> {
    let position = |name: &str| {
        let exact = source.iter().position(|field| field.name() == name);
        exact.or_else(|| source.iter().position(|field| field.name().eq_ignore_ascii_case(name)))
    };
    let mut positions: Vec<_> = target.iter().map(|field| position(field.name())).collect();
    if positions.iter().all(Option::is_none) {
        if source.len() != target.len() {
            return Err(ArrowError::CastError(
                "the Parquet struct and the declared ROW have no field name in common".to_owned(),
            ));
        }
        positions = (0..source.len()).map(Some).collect();
    }
    let columns = target.iter().zip(positions).map(|(field, position)| match position {
        Some(position) => convert(
            array.column(position),
            &source[position],
            field.data_type(),
            failed_rows,
        ),
        None => Ok(new_null_array(field.data_type(), array.len())),
    });
    let columns = columns.collect::<Result<_, _>>()?;
    let row = StructArray::try_new_with_length(target.clone(), columns, array.nulls().cloned(), array.len());
    Ok(Arc::new(row?))
}

/// Converts scalars. Values that do not fit become NULL.
fn convert_scalar(array: &ArrayRef, source: &Field, target: &DataType) -> Result<ArrayRef, ArrowError> {
    let texts = |text: fn(&[u8]) -> Option<String>| {
        let values = array.as_fixed_size_binary_opt().into_iter().flatten();
        Arc::new(values.map(|value| text(value?)).collect::<StringArray>()) as ArrayRef
    };
    let is_int96 = source.metadata().contains_key(INT96_KEY);
    match (array.data_type(), LogicalText::from_field(source), target) {
        (source, _, target) if source == target => Ok(Arc::clone(array)),
        (DataType::FixedSizeBinary(_), Some(LogicalText::Uuid), DataType::Utf8) => Ok(texts(uuid)),
        (DataType::FixedSizeBinary(_), Some(LogicalText::Interval), DataType::Utf8) => Ok(texts(interval)),
        (DataType::FixedSizeBinary(_), _, DataType::Utf8) => cast(&cast(array, &DataType::Binary)?, target),
        // A cast would round times before 1970 up.
        (DataType::Timestamp(..), _, &EVENT_TIME | &TIMESTAMP_MICROS) => Ok(timestamp::convert(array, target)),
        // An INT96 has no unit of its own. As a number, it is milliseconds.
        _ if is_int96 && (*target != DataType::Utf8 || timestamp::is_legacy(source)) => {
            cast(&timestamp::convert(array, &EVENT_TIME), target)
        }
        (number, _, &TIMESTAMP_MICROS) if number.is_numeric() => {
            Ok(timestamp::convert(&cast(array, &EVENT_TIME)?, target))
        }
        // The values are UTC, regardless of the zone annotation.
        (DataType::Timestamp(unit, Some(_)), ..) => cast(&cast(array, &DataType::Timestamp(*unit, None))?, target),
        (DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View, _, DataType::List(_) | DataType::Struct(_)) => {
            let json = cast(array, &DataType::Utf8)?;
            let values = json.as_string::<i32>().iter();
            let fitting = values.map(|text| text.filter(|text| !has_overflow(text.as_bytes(), target)));
            Ok(nested_from_json(fitting, target))
        }
        _ => cast(array, target),
    }
}

fn uuid(bytes: &[u8]) -> Option<String> {
    Some(uuid::Uuid::from_slice(bytes).ok()?.to_string())
}

/// Formats months, days and milliseconds as an ISO 8601 duration.
fn interval(bytes: &[u8]) -> Option<String> {
    let ([months, days, ms], []) = bytes.as_chunks() else {
        return None;
    };
    let [months, days, ms] = [months, days, ms].map(|part| u32::from_le_bytes(*part));
    Some(format!("P{months}M{days}DT{}S", f64::from(ms) / 1e3))
}

/// Formats values as JSON. A map becomes an object.
fn json(array: &ArrayRef, source: &Field, failed_rows: &mut Vec<usize>) -> Result<StringArray, ArrowError> {
    let value = |values: &StringArray, index| {
        if values.is_valid(index) {
            values.value(index)
        } else {
            "null"
        }
        .to_owned()
    };
    let member = |name: &str, value: String| format!("{}:{value}", serde_json::Value::from(name));
    let texts = |text: &dyn Fn(usize) -> String| {
        (0..array.len())
            .map(|row| array.is_valid(row).then(|| text(row)))
            .collect()
    };
    let joined = |offsets: &OffsetBuffer<i32>, row: usize, element: &dyn Fn(usize) -> String| {
        let elements = offsets[row] as usize..offsets[row + 1] as usize;
        elements.map(element).collect::<Vec<_>>().join(",")
    };
    Ok(match source.data_type() {
        DataType::List(item) => {
            let list = array.as_list::<i32>();
            let values = convert_elements(list.offsets(), failed_rows, |failed_rows| {
                json(list.values(), item, failed_rows)
            })?;
            texts(&|row| format!("[{}]", joined(list.offsets(), row, &|index| value(&values, index))))
        }
        DataType::Struct(fields) => {
            let columns = fields.iter().zip(array.as_struct().columns());
            let columns = columns.map(|(field, column)| Ok((field.name(), json(column, field, failed_rows)?)));
            let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
            texts(&|row| {
                let members = columns.iter().map(|(name, values)| member(name, value(values, row)));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            })
        }
        DataType::Map(entries, _) => {
            let (map, DataType::Struct(fields)) = (array.as_map(), entries.data_type()) else {
                return Err(ArrowError::CastError(
                    "the Parquet map has no key and value fields".to_owned(),
                ));
            };
            let keys = convert_elements(map.offsets(), failed_rows, |failed_rows| {
                convert(map.keys(), &fields[0], &DataType::Utf8, failed_rows)
            })?;
            let values = convert_elements(map.offsets(), failed_rows, |failed_rows| {
                json(map.values(), &fields[1], failed_rows)
            })?;
            let entry = |index| member(keys.as_string::<i32>().value(index), value(&values, index));
            texts(&|row| format!("{{{}}}", joined(map.offsets(), row, &entry)))
        }
        _ => {
            // Each value is written as the only element of an array.
            let values = convert(array, source, &sql_type(source, &DataType::Binary), failed_rows)?;
            let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
            let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(1, values.len()));
            let lists = nested_to_json(&ListArray::try_new(item, offsets, values, None)?);
            let lists = lists.as_string::<i32>().iter();
            lists.map(|list| list?.strip_prefix('[')?.strip_suffix(']')).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overflow_in_json_text_fails_its_row() {
        let texts: ArrayRef = Arc::new(StringArray::from(vec![Some("[1]"), Some("[1, 3000000000]"), None]));
        let source = Field::new("a", DataType::Utf8, true);
        let target = DataType::new_list(DataType::Int32, true);
        let mut failed_rows = Vec::new();
        convert(&texts, &source, &target, &mut failed_rows).unwrap();
        assert_eq!(failed_rows, [1]);
    }
}
