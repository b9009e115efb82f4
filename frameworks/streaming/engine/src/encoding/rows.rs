//! Column builders for decoders. A row is appended completely or rolled back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow_array::{
    ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int32Array, Int64Array,
    StringArray, Time64MicrosecondArray, TimestampMillisecondArray,
};
use arrow_buffer::{BooleanBufferBuilder, NullBuffer, OffsetBuffer};

use super::json_nested;
use super::patterns::Patterns;
use super::text::{self, Timestamps};
use crate::batch::{
    DataType, EVENT_TIME, Field, RecordBatch, SchemaRef, TIME, TIMESTAMP_MICROS, batch_with_rows, type_name,
};
use crate::calendar::{DAY, TimePattern};
use crate::options::OptionError;
use crate::read_result::DecodeError;
use crate::timestamp;

/// The values of a column.
#[derive(Debug)]
pub(crate) enum Values {
    Booleans(Vec<bool>),
    Ints(Vec<i32>),
    BigInts(Vec<i64>),
    Doubles(Vec<f64>),
    Decimals {
        values: Vec<i128>,
        precision: u8,
        scale: i8,
        is_key: bool,
    },
    Texts(StringColumnBuilder),
    /// Milliseconds, to which any finer value is rounded down.
    Timestamps(Vec<i64>),
    /// A TIMESTAMP(6), or a key of either precision. Filled only by [`Column::put_timestamp`].
    PreciseTimestamps {
        values: Vec<i64>,
        pattern: Option<TimePattern>,
        is_key: bool,
    },
    Dates(Vec<i32>),
    Times(Vec<i64>),
    Bytes(StringColumnBuilder),
    /// Timestamps parsed with a pattern. For a DATE or TIME column, they are converted when the batch is built.
    Patterned {
        values: Vec<i64>,
        pattern: TimePattern,
    },
    /// An ARRAY or a ROW, as JSON.
    Nested {
        texts: StringColumnBuilder,
        is_list: bool,
    },
}

/// A builder for VARCHAR or BYTES values.
#[derive(Debug)]
pub(crate) struct StringColumnBuilder {
    bytes: Vec<u8>,
    /// The start offset of each value, followed by the end offset of the last.
    offsets: Vec<i32>,
}

#[derive(Debug)]
pub(crate) struct Column {
    pub(crate) values: Values,
    /// The rows that are NULL, in order.
    nulls: Vec<u32>,
    nullable: bool,
    length: usize,
    data_type: DataType,
    /// The unit of numeric timestamps in an ARRAY or ROW.
    nested_timestamps: Timestamps,
    /// True from the rejection of a key that would be rounded until it is reported.
    has_rounded_key: AtomicBool,
}

/// A batch that is being built row by row.
#[derive(Debug)]
pub(crate) struct BatchBuilder {
    schema: SchemaRef,
    columns: Vec<Column>,
    rows: usize,
    /// The number of columns that have a value in the current row.
    filled: usize,
    /// For each column, the text of its value in a row that sets none. It may be empty.
    defaults: Vec<Option<Vec<u8>>>,
}

impl BatchBuilder {
    /// Creates an empty builder. Fails for a column of an unsupported type.
    pub(crate) fn new(schema: &SchemaRef, patterns: &Patterns) -> Result<BatchBuilder, OptionError> {
        let column = |field: &Arc<Field>| {
            let mut column = Column::new(field)?;
            match (patterns.get(field.name()).cloned(), &mut column.values) {
                (declared, Values::PreciseTimestamps { pattern, .. }) => *pattern = declared,
                (Some(pattern), values) => {
                    *values = Values::Patterned {
                        values: Vec::new(),
                        pattern,
                    }
                }
                (None, _) => {}
            }
            Ok(column)
        };
        let columns = schema.fields().iter().map(column);
        Ok(BatchBuilder {
            columns: columns.collect::<Result<_, _>>()?,
            schema: Arc::clone(schema),
            rows: 0,
            filled: 0,
            defaults: Vec::new(),
        })
    }

    /// Sets the values that replace NULL for the columns that a row does not set.
    pub(crate) fn with_defaults(self, defaults: Vec<Option<Vec<u8>>>) -> BatchBuilder {
        BatchBuilder { defaults, ..self }
    }

    /// Sets the unit of numeric timestamps in ARRAY and ROW columns. With ISO 8601 it stays milliseconds.
    pub(crate) fn with_nested_timestamps(mut self, unit: Timestamps) -> BatchBuilder {
        for (column, field) in self.columns.iter_mut().zip(self.schema.fields()) {
            if unit != Timestamps::Iso && !timestamp::is_legacy(field) {
                column.nested_timestamps = unit;
            }
        }
        self
    }

    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    pub(crate) fn len(&self) -> usize {
        self.rows
    }

    /// Returns the builder of a column, to which the caller must append exactly one value. That value replaces any
    /// earlier value of the column in the current row.
    #[inline]
    pub(crate) fn column(&mut self, column: usize) -> &mut Column {
        let column = &mut self.columns[column];
        if column.length > self.rows {
            column.truncate(self.rows);
        } else {
            self.filled += 1;
        }
        column.length = self.rows + 1;
        column
    }

    /// Returns true if a column has a value in the current row.
    pub(crate) fn has(&self, column: usize) -> bool {
        self.columns[column].length > self.rows
    }

    /// Finishes the current row. Nullable columns without a value become NULL.
    #[inline]
    pub(crate) fn end(&mut self) -> Result<(), DecodeError> {
        if self.filled < self.columns.len() {
            self.fill_nulls()?;
        }
        self.filled = 0;
        self.rows += 1;
        Ok(())
    }

    #[cold]
    fn fill_nulls(&mut self) -> Result<(), DecodeError> {
        for index in 0..self.columns.len() {
            if self.has(index) {
                continue;
            }
            self.column(index);
            match (self.defaults.get(index), &mut self.columns[index]) {
                (Some(Some(text)), column) => column
                    .put_default(text)
                    .then_some(())
                    .ok_or_else(|| self.mistyped(index))?,
                (_, column) => column.null().then_some(()).ok_or_else(|| self.missing(index))?,
            }
        }
        Ok(())
    }

    /// Rolls back the current row.
    #[cold]
    pub(crate) fn roll_back(&mut self) {
        self.filled = 0;
        for column in &mut self.columns {
            column.truncate(self.rows);
        }
    }

    /// The error for a missing value in a NOT NULL column.
    pub(crate) fn missing(&self, column: usize) -> DecodeError {
        let name = self.schema.field(column).name();
        DecodeError::new(format!("{name}: no value, but the column is NOT NULL"))
    }

    /// The error for a value of the wrong type.
    pub(crate) fn mistyped(&self, column: usize) -> DecodeError {
        let field = self.schema.field(column);
        match self.columns[column].has_rounded_key.swap(false, Ordering::Relaxed) {
            true => DecodeError::new(timestamp::rounded_key_reason(field)),
            false => DecodeError::mistyped(field.name(), type_name(field.data_type())),
        }
    }

    /// Takes the finished rows as a batch.
    pub(crate) fn take(&mut self) -> RecordBatch {
        let rows = std::mem::take(&mut self.rows);
        let columns = self.columns.iter_mut().map(|column| column.take(rows)).collect();
        batch_with_rows(&self.schema, columns, rows)
            .expect("each column has the type of its field, and a value in every row")
    }
}

impl Column {
    fn new(field: &Field) -> Result<Column, OptionError> {
        let values = match field.data_type() {
            DataType::Boolean => Values::Booleans(Vec::new()),
            DataType::Int32 => Values::Ints(Vec::new()),
            DataType::Int64 => Values::BigInts(Vec::new()),
            DataType::Float64 => Values::Doubles(Vec::new()),
            DataType::Decimal128(precision, scale) => Values::Decimals {
                values: Vec::new(),
                precision: *precision,
                scale: *scale,
                is_key: timestamp::is_exact_key(field),
            },
            DataType::Utf8 => Values::Texts(StringColumnBuilder::new()),
            &EVENT_TIME if !timestamp::is_exact_key(field) => Values::Timestamps(Vec::new()),
            &EVENT_TIME | &TIMESTAMP_MICROS => Values::PreciseTimestamps {
                values: Vec::new(),
                pattern: None,
                is_key: timestamp::is_exact_key(field),
            },
            DataType::Date32 => Values::Dates(Vec::new()),
            &TIME => Values::Times(Vec::new()),
            DataType::Binary => Values::Bytes(StringColumnBuilder::new()),
            DataType::List(item) => {
                Column::new(item)?;
                Values::Nested {
                    texts: StringColumnBuilder::new(),
                    is_list: true,
                }
            }
            DataType::Struct(fields) => {
                fields.iter().try_for_each(|field| Column::new(field).map(drop))?;
                Values::Nested {
                    texts: StringColumnBuilder::new(),
                    is_list: false,
                }
            }
            other => return Err(unsupported_type(field, other)),
        };
        Ok(Column {
            values,
            nulls: Vec::new(),
            nullable: field.is_nullable(),
            length: 0,
            data_type: field.data_type().clone(),
            nested_timestamps: Timestamps::Milliseconds,
            has_rounded_key: false.into(),
        })
    }

    /// Returns true if the column is numeric.
    pub(crate) fn is_number(&self) -> bool {
        matches!(
            self.values,
            Values::Ints(_) | Values::BigInts(_) | Values::Doubles(_) | Values::Decimals { .. }
        )
    }

    /// Appends NULL. Returns false if the column is NOT NULL.
    pub(crate) fn null(&mut self) -> bool {
        match &mut self.values {
            Values::Booleans(values) => values.push(false),
            Values::Ints(values) | Values::Dates(values) => values.push(0),
            Values::BigInts(values) | Values::Timestamps(values) | Values::Times(values) => values.push(0),
            Values::Doubles(values) => values.push(0.0),
            Values::Decimals { values, .. } => values.push(0),
            Values::Texts(texts) | Values::Bytes(texts) | Values::Nested { texts, .. } => drop(texts.put(&[])),
            Values::Patterned { values, .. } | Values::PreciseTimestamps { values, .. } => values.push(0),
        }
        self.nulls.push((self.length - 1) as u32);
        self.nullable
    }

    /// Appends a timestamp, rounded down to the column's precision. Returns false if it is out of range, if it is a key
    /// that would be rounded, or if the column has another type.
    pub(crate) fn put_timestamp(&mut self, nanos: i128) -> bool {
        match &mut self.values {
            Values::PreciseTimestamps { is_key: true, .. } if nanos % timestamp::unit_nanos(&self.data_type) != 0 => {
                *self.has_rounded_key.get_mut() = true;
                false
            }
            Values::Timestamps(values) | Values::PreciseTimestamps { values, .. } => {
                put(values, timestamp::count_of(nanos, &self.data_type))
            }
            _ => false,
        }
    }

    /// A column for one value, to find out if the value fits its type.
    #[cfg(feature = "postgres")]
    pub(super) fn scratch(data_type: &DataType) -> Option<Column> {
        let mut column = Column::new(&Field::new("", data_type.clone(), true)).ok()?;
        column.length = 1;
        Some(column)
    }

    /// Like [`Column::put_text`], but a number that is out of range in an ARRAY or ROW becomes NULL.
    #[cfg(feature = "postgres")]
    pub(crate) fn put_text_or_null_parts(&mut self, text: &[u8], timestamps: Timestamps) -> bool {
        match &mut self.values {
            Values::Nested { texts, .. } => json_nested::matches_type(text, &self.data_type) && texts.put(text),
            _ => self.put_text(text, timestamps),
        }
    }

    /// Appends a valid JSON array or object. Returns false if it does not fit the column's type.
    pub(crate) fn put_json(&mut self, text: &[u8]) -> bool {
        match &mut self.values {
            Values::Texts(texts) => texts.put(text),
            Values::Nested { texts, is_list } if *is_list == text.trim_ascii_start().starts_with(b"[") => {
                !json_nested::has_overflow(text, &self.data_type) && texts.put(text)
            }
            _ => false,
        }
    }

    /// Parses and appends UTF-8 text. Returns false if it is not a valid value of the column's type.
    #[inline]
    pub(crate) fn put_text(&mut self, text: &[u8], timestamps: Timestamps) -> bool {
        self.put_strict(text, timestamps) || self.put_lenient(text, timestamps)
    }

    /// Appends the value of a partition directory. Unlike in a text format, BYTES are not base64.
    pub(crate) fn put_default(&mut self, text: &[u8]) -> bool {
        match &mut self.values {
            Values::Bytes(values) => values.put(text),
            _ => std::str::from_utf8(text).is_ok() && self.put_text(text, Timestamps::Iso),
        }
    }

    /// The slow path, which tolerates surrounding whitespace, a plus sign, and a fraction of zeros.
    #[cold]
    fn put_lenient(&mut self, text: &[u8], timestamps: Timestamps) -> bool {
        let stripped = text::strip_decoration(text);
        stripped.len() < text.len() && self.put_strict(stripped, timestamps)
    }

    #[inline]
    fn put_strict(&mut self, text: &[u8], timestamps: Timestamps) -> bool {
        let int32 = || text::parse_integer(text).and_then(|number| i32::try_from(number).ok());
        match &mut self.values {
            Values::Texts(texts) => texts.put(text),
            Values::Booleans(values) => put(values, text::parse_boolean(text)),
            Values::Ints(values) => put(values, int32()),
            Values::BigInts(values) => put(values, text::parse_integer(text)),
            Values::Doubles(values) => put(values, text::parse_double(text)),
            Values::Decimals {
                scale, is_key: true, ..
            } if text::is_rounded_decimal(text, *scale) => {
                *self.has_rounded_key.get_mut() = true;
                false
            }
            Values::Decimals {
                values,
                precision,
                scale,
                ..
            } => put(values, text::parse_decimal(text, *precision, *scale)),
            Values::Timestamps(values) => put(values, timestamps.parse_text(text)),
            Values::PreciseTimestamps { pattern, .. } => {
                let nanos = match pattern {
                    Some(pattern) => std::str::from_utf8(text).ok().and_then(|text| pattern.read_nanos(text)),
                    None => timestamps.parse_nanos(text),
                };
                nanos.is_some_and(|nanos| self.put_timestamp(nanos))
            }
            Values::Dates(values) => put(values, text::parse_date(text)),
            Values::Times(values) => put(values, text::parse_time(text)),
            Values::Bytes(values) => text::parse_base64(text).is_some_and(|bytes| values.put(&bytes)),
            Values::Patterned { values, pattern } => put(
                values,
                std::str::from_utf8(text).ok().and_then(|text| pattern.read(text)),
            ),
            Values::Nested { .. } => json_nested::matches_type(text, &self.data_type) && self.put_json(text),
        }
    }

    fn truncate(&mut self, rows: usize) {
        match &mut self.values {
            Values::Booleans(values) => values.truncate(rows),
            Values::Ints(values) | Values::Dates(values) => values.truncate(rows),
            Values::BigInts(values) | Values::Timestamps(values) | Values::Times(values) => values.truncate(rows),
            Values::Doubles(values) => values.truncate(rows),
            Values::Decimals { values, .. } => values.truncate(rows),
            Values::Patterned { values, .. } | Values::PreciseTimestamps { values, .. } => values.truncate(rows),
            Values::Texts(texts) | Values::Bytes(texts) | Values::Nested { texts, .. } => {
                texts.offsets.truncate(rows + 1);
                texts.bytes.truncate(texts.offsets[rows] as usize);
            }
        }
        while self.nulls.pop_if(|null| *null as usize >= rows).is_some() {}
        self.length = rows;
    }

    fn take(&mut self, rows: usize) -> ArrayRef {
        let nulls = self.take_nulls(rows);
        self.length = 0;
        match &mut self.values {
            Values::Booleans(values) => {
                let array = BooleanArray::new(values.as_slice().into(), nulls);
                values.clear();
                Arc::new(array)
            }
            Values::Ints(values) => Arc::new(Int32Array::new(take_values(values).into(), nulls)),
            Values::BigInts(values) => Arc::new(Int64Array::new(take_values(values).into(), nulls)),
            Values::Doubles(values) => Arc::new(Float64Array::new(take_values(values).into(), nulls)),
            Values::Timestamps(values) => Arc::new(TimestampMillisecondArray::new(take_values(values).into(), nulls)),
            Values::PreciseTimestamps { values, .. } => {
                timestamp::from_counts(&Int64Array::new(take_values(values).into(), nulls), &self.data_type)
            }
            Values::Dates(values) => Arc::new(Date32Array::new(take_values(values).into(), nulls)),
            Values::Decimals {
                values,
                precision,
                scale,
                ..
            } => {
                let array = Decimal128Array::new(take_values(values).into(), nulls);
                let array = array.with_precision_and_scale(*precision, *scale);
                Arc::new(array.expect("values were read for this precision"))
            }
            Values::Times(values) => Arc::new(Time64MicrosecondArray::new(take_values(values).into(), nulls)),
            Values::Bytes(values) => Arc::new(values.take_bytes(nulls)),
            Values::Patterned { values, .. } if self.data_type == TIME => {
                let times = values.drain(..).map(|ms| ms.rem_euclid(DAY) * 1_000);
                Arc::new(Time64MicrosecondArray::new(times.collect(), nulls))
            }
            Values::Patterned { values, .. } if self.data_type == DataType::Date32 => {
                let days = values.drain(..).map(|ms| ms.div_euclid(DAY) as i32);
                Arc::new(Date32Array::new(days.collect::<Vec<_>>().into(), nulls))
            }
            Values::Patterned { values, .. } => {
                Arc::new(TimestampMillisecondArray::new(take_values(values).into(), nulls))
            }
            Values::Texts(texts) => Arc::new(texts.take(nulls)),
            Values::Nested { texts, .. } => {
                json_nested::nested_from_json_in(self.nested_timestamps, texts.take(nulls).iter(), &self.data_type)
            }
        }
    }

    fn take_nulls(&mut self, rows: usize) -> Option<NullBuffer> {
        if self.nulls.is_empty() {
            return None;
        }
        let mut valid = BooleanBufferBuilder::new(rows);
        valid.append_n(rows, true);
        for null in self.nulls.drain(..) {
            valid.set_bit(null as usize, false);
        }
        Some(NullBuffer::new(valid.finish()))
    }
}

/// Takes the values, and leaves an empty vector with capacity for as many.
fn take_values<T>(values: &mut Vec<T>) -> Vec<T> {
    let empty = Vec::with_capacity(values.len());
    std::mem::replace(values, empty)
}

/// Appends a value. Returns false for `None`.
#[inline]
pub(crate) fn put<T>(values: &mut Vec<T>, value: Option<T>) -> bool {
    let Some(value) = value else { return false };
    values.push(value);
    true
}

/// Builds a column of a non-nested type. Rows for which `put` returns false become NULL.
pub(crate) fn build_column(field: &Field, rows: usize, put: impl Fn(usize, &mut Column) -> bool) -> ArrayRef {
    let Ok(mut column) = Column::new(field) else {
        return arrow_array::new_null_array(field.data_type(), rows);
    };
    for row in 0..rows {
        column.length = row + 1;
        if !put(row, &mut column) {
            column.null();
        }
    }
    column.take(rows)
}

impl StringColumnBuilder {
    fn new() -> StringColumnBuilder {
        StringColumnBuilder {
            bytes: Vec::new(),
            offsets: vec![0],
        }
    }

    fn take(&mut self, nulls: Option<NullBuffer>) -> StringArray {
        StringArray::try_from_binary(self.take_bytes(nulls)).expect("decoders append only UTF-8 to a VARCHAR column")
    }

    fn take_bytes(&mut self, nulls: Option<NullBuffer>) -> BinaryArray {
        let offsets = take_values(&mut self.offsets);
        self.offsets.push(0);
        BinaryArray::new(
            OffsetBuffer::new(offsets.into()),
            take_values(&mut self.bytes).into(),
            nulls,
        )
    }

    /// Appends a value, which for a VARCHAR must be UTF-8. Always returns true.
    #[inline]
    pub(crate) fn put(&mut self, text: &[u8]) -> bool {
        match text.first_chunk::<8>() {
            // Copy two words that may overlap, to avoid calling `memcpy`.
            Some(first) if text.len() <= 16 => {
                let last = text.last_chunk::<8>().unwrap_or(first);
                self.bytes.extend_from_slice(first);
                self.bytes.extend_from_slice(&last[16 - text.len()..]);
            }
            _ => self.bytes.extend_from_slice(text),
        }
        // Batches are closed long before this overflows; see [`crate::format::BATCH_BYTES_MAX`].
        let next = i32::try_from(self.bytes.len()).expect("a batch has less than 2 GiB of text");
        self.offsets.push(next);
        true
    }
}

pub(crate) fn unsupported_type(field: &Field, data_type: &DataType) -> OptionError {
    OptionError::new(
        "format",
        format!(
            "columns of BOOLEAN, INT, BIGINT, DOUBLE, DECIMAL, VARCHAR, BYTES, TIMESTAMP, DATE, TIME, ARRAY and ROW; {} is {}",
            field.name(),
            type_name(data_type)
        ),
    )
}
