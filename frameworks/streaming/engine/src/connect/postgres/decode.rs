//! Conversion of values in PostgreSQL's text format to columns. A VARCHAR gets the server's text, so every type can be
//! read. Other declared types parse it.

mod parse;

use std::io::Write as _;
use std::net::Ipv6Addr;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

use self::parse::{DAY_MICROS, Token};
use super::catalog::TableColumn;
use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS, type_name};
use crate::calendar::DAY;
use crate::capabilities::LEGACY_CONVERSION;
use crate::connect::{OptionError, Options};
use crate::encoding::cells::Cell;
use crate::encoding::rows::{BatchBuilder, Column, Values, put};
use crate::encoding::text::{self, Timestamps};
use crate::encoding::{json_nested, json_write};
use crate::format::toast_placeholder::PLACEHOLDER;
use crate::options::table;
use crate::read_result::DecodeError;

/// The dates 0001-01-01 and 9999-12-31 as days since the Unix epoch.
const FIRST_DAY: i32 = -719_162;
const LAST_DAY: i32 = 2_932_896;

/// The rules by which values are converted. They decide how a key is spelled, so a job's state fits only one of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Conversion {
    /// The rules of release 0.1.2. A VARCHAR has the JSON form of the value, `char` keeps its padding, infinite dates
    /// are clamped, a part of an ARRAY or ROW that does not fit is NULL, and keys are rounded.
    #[default]
    Legacy,
    Exact,
}

impl Conversion {
    pub(super) fn parse(options: &mut Options) -> Result<Option<Conversion>, OptionError> {
        let name: Option<String> = options.optional(table::postgres_source::CONVERSION)?;
        Ok(name.map(|name| match name.as_str() {
            LEGACY_CONVERSION => Conversion::Legacy,
            _ => Conversion::Exact,
        }))
    }
}

/// Converts the values of one PostgreSQL column.
#[derive(Debug)]
pub(super) struct ColumnDecoder {
    /// The decoder of the values, or of their elements.
    scalar: Scalar,
    /// The delimiter of the elements, if the values are arrays that must be parsed.
    delimiter: Option<u8>,
    /// The number of ARRAYs around the declared scalar type.
    dimensions: usize,
    /// The declared type, if it is nested and the conversion is exact.
    shape: Option<DataType>,
    bytes: Vec<u8>,
    json: Vec<u8>,
}

#[derive(Debug)]
struct Scalar {
    format: Format,
    target: DataType,
    conversion: Conversion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Boolean,
    Integer,
    Float,
    Numeric,
    /// Any type whose text is not parsed.
    Text,
    /// `char(n)`, whose trailing spaces are not part of the value.
    Padded,
    Json,
    Inet,
    Bytes,
    Date,
    Timestamp,
    Time,
    ZonedTime,
    Interval,
}

impl ColumnDecoder {
    /// Fails with a message if `source` cannot be read into `field`.
    pub(super) fn new(source: &TableColumn, field: &Field, conversion: Conversion) -> Result<ColumnDecoder, String> {
        let (declared, is_exact) = (field.data_type(), conversion == Conversion::Exact);
        let element = source.element.filter(|_| !is_exact || *declared != DataType::Utf8);
        let (mut target, mut dimensions) = (declared, 0);
        while let (DataType::List(item), Some(_)) = (target, element) {
            (target, dimensions) = (item.data_type(), dimensions + 1);
        }
        let format = Format::of(element.map_or(source.type_oid, |element| element.type_oid));
        let has_shape = element.is_none() || dimensions > 0 || *declared == DataType::Utf8;
        if !has_shape || !format.converts_to(target) {
            let (name, source, declared) = (field.name(), &source.type_name, type_name(declared));
            return Err(format!(
                "column {name} has the PostgreSQL type {source}, which cannot be read as {declared}; declare it as \
                 VARCHAR"
            ));
        }
        let is_verbatim = is_exact && *target == DataType::Utf8 && !matches!(format, Format::Boolean | Format::Padded);
        Ok(ColumnDecoder {
            scalar: Scalar {
                format: if is_verbatim { Format::Text } else { format },
                target: target.clone(),
                conversion,
            },
            delimiter: element.map(|element| element.delimiter),
            dimensions,
            shape: (is_exact && declared.is_nested()).then(|| declared.clone()),
            bytes: Vec::new(),
            json: Vec::new(),
        })
    }

    /// Sets a column of the builder's current row. `None` is NULL. After an error, the caller must roll back the row.
    pub(super) fn append(
        &mut self,
        builder: &mut BatchBuilder,
        column: usize,
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        match value {
            None if builder.column(column).null() => Ok(()),
            None => Err(builder.missing(column)),
            Some(value) => {
                let appended = self.append_value(builder.column(column), value);
                appended.ok_or_else(|| builder.mistyped(column))
            }
        }
    }

    /// The size of a value, for limits. The text of a `bytea` has two digits for each byte.
    pub(super) fn size(&self, value: Option<&[u8]>) -> usize {
        value.map_or(0, <[u8]>::len) >> u8::from(self.scalar.format == Format::Bytes)
    }

    /// The text that becomes the placeholder for an unchanged large value, if the declared type can hold it.
    pub(super) fn placeholder(&self) -> Option<&'static [u8]> {
        static BYTEA: LazyLock<String> = LazyLock::new(|| format!("\\x{}", text::hex(PLACEHOLDER.as_bytes())));
        match (self.delimiter, self.scalar.format, &self.scalar.target) {
            (None, Format::Text | Format::Padded | Format::Json, DataType::Utf8) => Some(PLACEHOLDER.as_bytes()),
            (None, Format::Bytes, DataType::Binary) => Some(BYTEA.as_bytes()),
            _ => None,
        }
    }

    /// Returns false if no value can [lose precision](ColumnDecoder::loses_precision).
    pub(super) fn may_lose_precision(&self) -> bool {
        let Scalar { format, target, .. } = &self.scalar;
        self.scalar.conversion == Conversion::Exact
            && match format {
                Format::Integer => !matches!(target, DataType::Int32 | DataType::Int64),
                Format::Float | Format::Numeric | Format::Json | Format::Timestamp | Format::ZonedTime => true,
                _ => false,
            }
    }

    /// Returns true if the conversion rounds this value, so that another value could give the same result.
    pub(super) fn loses_precision(&self, value: &[u8]) -> bool {
        let Some(delimiter) = self.delimiter else {
            return self.scalar.loses_precision(value) == Some(true);
        };
        let mut is_lost = false;
        parse::array(value, delimiter, |token| {
            is_lost |= matches!(token, Token::Element(Some(text)) if self.scalar.loses_precision(text) == Some(true));
            Some(())
        });
        is_lost
    }

    /// The declared types that keep all values of the column distinct.
    pub(super) fn exact_types(&self) -> &'static str {
        match (self.delimiter, self.scalar.format) {
            (None, Format::Timestamp) => "TIMESTAMP(6) or VARCHAR",
            (None, Format::Integer) => "BIGINT",
            (None, Format::Float) => "DOUBLE",
            (None, Format::Numeric) => "a DECIMAL with all its digits, or VARCHAR",
            _ => "VARCHAR",
        }
    }

    fn append_value(&mut self, column: &mut Column, value: &[u8]) -> Option<()> {
        self.json.clear();
        if let Some(delimiter) = self.delimiter {
            self.write_array(value, delimiter)?;
        }
        if self.delimiter.is_some() || self.shape.is_some() {
            let json = if self.delimiter.is_some() { &self.json } else { value };
            let fits = self
                .shape
                .as_ref()
                .is_none_or(|shape| json_nested::fits_exactly(json, shape));
            return (fits && column.put_text_or_null_parts(json, Timestamps::Iso)).then_some(());
        }
        let cell = self.scalar.read(value, &mut self.bytes)?;
        let is_valid = match (cell, &mut column.values) {
            (Cell::Boolean(value), Values::Booleans(values)) => put(values, Some(value)),
            (Cell::Integer(value), Values::Ints(values)) => put(values, value.try_into().ok()),
            (Cell::Double(value), Values::Doubles(values)) => put(values, Some(value)),
            (Cell::Date(value), Values::Dates(values)) => put(values, Some(value)),
            (Cell::Integer(value), Values::BigInts(values)) | (Cell::Time(value), Values::Times(values)) => {
                put(values, Some(value))
            }
            (Cell::Bytes(value), Values::Bytes(values)) => values.put(value),
            (Cell::Text(value), _) => column.put_text_or_null_parts(value.as_bytes(), Timestamps::Iso),
            (Cell::Timestamp(_) | Cell::TimestampMicros(_), _) if self.scalar.target != DataType::Utf8 => {
                column.put_timestamp(cell.timestamp_nanos()?)
            }
            _ => {
                // The JSON of these values has no escapes.
                json_write::put(Timestamps::Iso, cell, &mut self.json);
                self.json.retain(|byte| *byte != b'"');
                column.put_text(&self.json, Timestamps::Iso)
            }
        };
        is_valid.then_some(())
    }

    /// Writes an array as JSON, which is how the builder takes nested values.
    fn write_array(&mut self, value: &[u8], delimiter: u8) -> Option<()> {
        let (scalar, bytes, json) = (&self.scalar, &mut self.bytes, &mut self.json);
        let dimensions = parse::array(value, delimiter, |token| {
            match token {
                Token::Open => json.push(b'['),
                Token::Close => json.push(b']'),
                Token::Delimiter => json.push(b','),
                Token::Element(None) => json_write::put(Timestamps::Iso, Cell::Null, json),
                Token::Element(Some(text)) if scalar.format == Format::Json => json.extend_from_slice(text),
                Token::Element(Some(text)) => json_write::put(Timestamps::Iso, scalar.read(text, bytes)?, json),
            }
            Some(())
        })?;
        let fits = [0, self.dimensions].contains(&dimensions.count) && !dimensions.has_bounds;
        (fits || scalar.conversion == Conversion::Legacy).then_some(())
    }
}

impl Format {
    fn of(type_oid: u32) -> Format {
        match Type::from_oid(type_oid).unwrap_or(Type::TEXT) {
            Type::BOOL => Format::Boolean,
            Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => Format::Integer,
            Type::FLOAT4 | Type::FLOAT8 => Format::Float,
            Type::NUMERIC => Format::Numeric,
            Type::BPCHAR => Format::Padded,
            Type::JSON | Type::JSONB => Format::Json,
            Type::INET | Type::CIDR => Format::Inet,
            Type::BYTEA => Format::Bytes,
            Type::DATE => Format::Date,
            Type::TIMESTAMP | Type::TIMESTAMPTZ => Format::Timestamp,
            Type::TIME => Format::Time,
            Type::TIMETZ => Format::ZonedTime,
            Type::INTERVAL => Format::Interval,
            _ => Format::Text,
        }
    }

    fn converts_to(self, target: &DataType) -> bool {
        *target == DataType::Utf8
            || match self {
                Format::Boolean => *target == DataType::Boolean,
                Format::Integer | Format::Float | Format::Numeric => target.is_numeric(),
                Format::Json => target.is_nested(),
                Format::Text | Format::Padded | Format::Inet => false,
                Format::Bytes => *target == DataType::Binary,
                Format::Date => matches!(target, DataType::Date32 | &EVENT_TIME | &TIMESTAMP_MICROS),
                Format::Timestamp => matches!(target, &EVENT_TIME | &TIMESTAMP_MICROS),
                Format::Time | Format::ZonedTime => *target == TIME,
                Format::Interval => *target == DataType::Int64,
            }
    }
}

impl Scalar {
    /// Parses a value. `buffer` holds the result if that is not a part of `value`.
    fn read<'a>(&self, value: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<Cell<'a>> {
        let text_cell = |bytes| std::str::from_utf8(bytes).ok().map(Cell::Text);
        buffer.clear();
        Some(match self.format {
            Format::Boolean => Cell::Boolean(text::parse_boolean(value)?),
            Format::Integer => Cell::Integer(text::parse_integer(value)?),
            // A `real` has its shortest text, so 0.1 becomes the DOUBLE 0.1.
            Format::Float => Cell::Double(text::parse_double(value)?),
            Format::Numeric if self.target.is_integer() => text_cell(text::strip_zero_fraction(value))?,
            Format::Padded if self.conversion == Conversion::Exact => {
                Cell::Text(std::str::from_utf8(value).ok()?.trim_end_matches(' '))
            }
            Format::Text | Format::Padded | Format::Numeric | Format::Json => text_cell(value)?,
            // PostgreSQL prints some IPv6 addresses with an IPv4 suffix, which the legacy conversion does not.
            Format::Inet => {
                let text = std::str::from_utf8(value).ok()?;
                let (address, mask) = text.split_at(text.find('/').unwrap_or(text.len()));
                let Ok(address) = address.parse::<Ipv6Addr>() else {
                    return Some(Cell::Text(text));
                };
                write!(buffer, "{address}{mask}").ok()?;
                text_cell(buffer)?
            }
            Format::Bytes => {
                parse::bytes(value, buffer)?;
                Cell::Bytes(buffer)
            }
            Format::Date | Format::Timestamp => self.read_timestamp(value)?,
            Format::Time => Cell::Time(parse::time(value)?),
            Format::ZonedTime => Cell::Time(parse::zoned_time(value)?.1),
            Format::Interval => Cell::Integer(parse::interval(value)?),
        })
    }

    fn read_timestamp(&self, value: &[u8]) -> Option<Cell<'static>> {
        let (days, micros) = match (value, self.conversion, self.format) {
            (b"-infinity", Conversion::Legacy, _) => (FIRST_DAY, 0),
            (b"infinity", Conversion::Legacy, Format::Date) => (LAST_DAY, 0),
            (b"infinity", Conversion::Legacy, _) => (LAST_DAY, DAY_MICROS - 1),
            _ => parse::timestamp(value)?,
        };
        Some(match (&self.target, self.format) {
            (&TIMESTAMP_MICROS, _) => {
                Cell::TimestampMicros(i64::from(days).checked_mul(DAY_MICROS)?.checked_add(micros)?)
            }
            (&EVENT_TIME, _) | (_, Format::Timestamp) => Cell::Timestamp(i64::from(days) * DAY + micros / 1_000),
            _ => Cell::Date(days),
        })
    }

    /// Returns `None` for a value that has no digits to lose, such as NaN.
    fn loses_precision(&self, value: &[u8]) -> Option<bool> {
        Some(match (self.format, &self.target) {
            (Format::Timestamp, &EVENT_TIME) => parse::timestamp(value)?.1 % 1_000 != 0,
            (Format::ZonedTime, _) => parse::zoned_time(value).is_some_and(|(local, utc)| local != utc),
            // A ROW keeps only the declared members.
            (Format::Json, _) => true,
            (Format::Integer | Format::Numeric, DataType::Float64) => {
                let shortest = format!("{:e}", text::parse_double(value)?);
                parse::significant_digits(value)? != parse::significant_digits(shortest.as_bytes())?
            }
            (_, DataType::Decimal128(_, scale)) => {
                let (digits, power) = parse::significant_digits(value)?;
                !digits.is_empty() && power < -i64::from(*scale)
            }
            (Format::Float | Format::Numeric, DataType::Int32 | DataType::Int64) => {
                parse::significant_digits(value)?.1 < 0
            }
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests;
