//! Conversion of decoded values to the types of their columns. Nested values pass through JSON, as in the JSON format.

use std::io::Write;

use crate::batch::RecordBatch;
use crate::encoding::cells::Cell;
use crate::encoding::json_write;
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::{BatchBuilder, Column, Values, put};
use crate::encoding::text::Timestamps;
use crate::format::{BATCH_BYTES_MAX, Columns, DecodeError};
use crate::options::OptionError;
use crate::timestamp::{self, NANOS_PER_MS};

/// The maximum nesting depth of a value.
pub(in crate::format) const DEPTH_MAX: usize = 64;
/// Field names and enum symbols make decoded values larger than their record. A record may expand to this size, plus
/// [`EXPANSION_MAX`] times its own.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
const EXPANSION_MAX: usize = 64;

/// The reason why a value is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::format) enum InvalidValue {
    NotAvro,
    NotUtf8,
    TooDeep,
    TooLarge,
    WideDecimal,
}

impl From<InvalidValue> for DecodeError {
    #[cold]
    fn from(invalid: InvalidValue) -> DecodeError {
        DecodeError::new(match invalid {
            InvalidValue::NotAvro => "not an Avro record of its schema",
            InvalidValue::NotUtf8 => "a string is not UTF-8",
            InvalidValue::TooDeep => "the record is nested too deeply",
            InvalidValue::TooLarge => "the record expands to too many values",
            InvalidValue::WideDecimal => "a decimal has more than 38 digits",
        })
    }
}

/// A batch that is being built from typed values.
#[derive(Debug)]
pub(in crate::format) struct RowBuilder {
    builder: BatchBuilder,
    json: JsonWriter,
    /// The size of the strings in the finished rows.
    bytes: usize,
}

impl RowBuilder {
    pub(super) fn new(columns: &Columns) -> Result<RowBuilder, OptionError> {
        Ok(RowBuilder {
            builder: BatchBuilder::new(columns.wanted(), &Patterns::default())?.with_defaults(columns.defaults()),
            json: JsonWriter {
                has_millisecond_text: columns
                    .wanted()
                    .fields()
                    .iter()
                    .any(|field| timestamp::is_legacy(field)),
                ..JsonWriter::default()
            },
            bytes: 0,
        })
    }

    /// Appends the row that `fill` writes, or nothing if it fails.
    #[inline]
    pub(super) fn append(
        &mut self,
        record_len: usize,
        fill: impl FnOnce(&mut RowBuilder) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        self.json.begin_record(record_len);
        let budget = self.json.budget;
        let appended = fill(self).and_then(|()| self.builder.end());
        match appended {
            Ok(()) => self.bytes += budget - self.json.budget,
            Err(_) => self.builder.roll_back(),
        }
        appended
    }

    /// Sets a column of the current row to a scalar.
    #[inline(always)]
    pub(in crate::format) fn put(&mut self, index: usize, cell: Cell<'_>) -> Result<(), DecodeError> {
        let column = self.builder.column(index);
        let fits = match (cell, &mut column.values) {
            (Cell::Integer(number), Values::BigInts(values) | Values::Timestamps(values))
            | (Cell::Timestamp(number), Values::Timestamps(values))
            | (Cell::Time(number), Values::Times(values)) => put(values, Some(number)),
            (Cell::Integer(number), Values::Ints(values) | Values::Dates(values)) => {
                put(values, number.try_into().ok())
            }
            (Cell::Double(number), Values::Doubles(values)) => put(values, Some(number)),
            (Cell::Boolean(value), Values::Booleans(values)) => put(values, Some(value)),
            (Cell::Date(days), Values::Dates(values)) => put(values, Some(days)),
            (Cell::Text(text), Values::Texts(texts) | Values::Bytes(texts)) => {
                self.json.spend(text.len())?;
                texts.put(text.as_bytes())
            }
            (Cell::Null, _) => return column.null().then_some(()).ok_or_else(|| self.builder.missing(index)),
            (Cell::Integer(millis), Values::PreciseTimestamps { .. }) => {
                column.put_timestamp(i128::from(millis) * NANOS_PER_MS)
            }
            (_, Values::Timestamps(_) | Values::PreciseTimestamps { .. })
                if let Some(nanos) = cell.timestamp_nanos() =>
            {
                column.put_timestamp(nanos)
            }
            _ => convert(column, cell, &mut self.json)?,
        };
        fits.then_some(()).ok_or_else(|| self.builder.mistyped(index))
    }

    /// Sets a column of the current row to the array or object that `write` produces.
    pub(in crate::format) fn put_json(
        &mut self,
        index: usize,
        write: impl FnOnce(&mut JsonWriter) -> Result<(), InvalidValue>,
    ) -> Result<(), DecodeError> {
        let text = self.json.build(write)?;
        let fits = self.builder.column(index).put_json(text);
        fits.then_some(()).ok_or_else(|| self.builder.mistyped(index))
    }

    pub(super) fn len(&self) -> usize {
        self.builder.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn take(&mut self) -> RecordBatch {
        self.bytes = 0;
        self.builder.take()
    }
}

/// The slow path. A value of another type is converted through its text. Returns false if it does not fit.
fn convert(column: &mut Column, cell: Cell<'_>, json: &mut JsonWriter) -> Result<bool, InvalidValue> {
    Ok(match (cell, &mut column.values) {
        (
            Cell::Decimal(units, from),
            Values::Decimals {
                values,
                precision,
                scale,
                ..
            },
        ) if from == *scale => put(
            values,
            Some(units).filter(|units| units.unsigned_abs() < 10_u128.pow((*precision).into())),
        ),
        (Cell::Bytes(bytes), Values::Bytes(texts)) => json.spend(bytes.len()).map(|()| texts.put(bytes))?,
        (Cell::Bytes(bytes), Values::Texts(texts)) => {
            json.spend(bytes.len())?;
            std::str::from_utf8(bytes).is_ok() && texts.put(bytes)
        }
        (Cell::Text(text), _) => {
            json.spend(text.len())?;
            column.put_text(text.as_bytes(), Timestamps::Milliseconds)
        }
        (Cell::Bytes(_), _) | (_, Values::Bytes(_) | Values::Times(_) | Values::Nested { .. }) => false,
        _ => {
            let text = json.build(|json| json.scalar(cell))?;
            let unquoted = text.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\""));
            column.put_text(unquoted.unwrap_or(text), Timestamps::Milliseconds)
        }
    })
}

/// A JSON writer with limits on depth and size. Each value is followed by a comma, until its parent is closed.
#[derive(Debug, Default)]
pub(in crate::format) struct JsonWriter {
    bytes: Vec<u8>,
    depth: usize,
    /// The number of bytes that the current record may still expand to.
    budget: usize,
    /// See [`timestamp::as_legacy`].
    has_millisecond_text: bool,
}

impl JsonWriter {
    #[inline]
    pub(in crate::format) fn begin_record(&mut self, record_len: usize) {
        self.budget = (EXPANDED_BYTES_MAX + record_len.saturating_mul(EXPANSION_MAX)).min(2 * BATCH_BYTES_MAX);
    }

    #[inline]
    fn spend(&mut self, bytes: usize) -> Result<(), InvalidValue> {
        self.budget = self.budget.checked_sub(bytes).ok_or(InvalidValue::TooLarge)?;
        Ok(())
    }

    /// Returns the text of the value that `write` produces.
    pub(in crate::format) fn build(
        &mut self,
        write: impl FnOnce(&mut JsonWriter) -> Result<(), InvalidValue>,
    ) -> Result<&[u8], InvalidValue> {
        self.bytes.clear();
        self.depth = 0;
        write(self)?;
        self.bytes.pop();
        self.spend(self.bytes.len())?;
        Ok(&self.bytes)
    }

    /// Writes an array or object, whose content `write` produces.
    pub(in crate::format) fn nested(
        &mut self,
        [open, close]: [u8; 2],
        write: impl FnOnce(&mut JsonWriter) -> Result<(), InvalidValue>,
    ) -> Result<(), InvalidValue> {
        if self.depth == DEPTH_MAX {
            return Err(InvalidValue::TooDeep);
        }
        self.depth += 1;
        self.bytes.push(open);
        write(self)?;
        self.bytes.pop_if(|last| *last == b',');
        self.bytes.push(close);
        self.depth -= 1;
        self.end_value()
    }

    /// Writes the name of an object's member.
    pub(in crate::format) fn name(&mut self, name: &str) {
        json_write::put_text(name, &mut self.bytes);
        self.bytes.push(b':');
    }

    pub(in crate::format) fn scalar(&mut self, cell: Cell<'_>) -> Result<(), InvalidValue> {
        let cell = match cell.timestamp_nanos() {
            Some(nanos) if self.has_millisecond_text => Cell::Timestamp(nanos.div_euclid(NANOS_PER_MS) as i64),
            _ => cell,
        };
        json_write::put(Timestamps::Iso, cell, &mut self.bytes);
        self.end_value()
    }

    /// Writes the shortest digits that identify a 32-bit number, as other JSON writers do.
    pub(in crate::format) fn float(&mut self, number: f32) -> Result<(), InvalidValue> {
        if !number.is_finite() {
            return self.scalar(Cell::Double(number.into()));
        }
        write!(self.bytes, "{number:?}").expect("writing to memory cannot fail");
        self.end_value()
    }

    fn end_value(&mut self) -> Result<(), InvalidValue> {
        self.bytes.push(b',');
        (self.bytes.len() <= self.budget)
            .then_some(())
            .ok_or(InvalidValue::TooLarge)
    }
}
