//! Conversion of values in PostgreSQL's binary format to columns.

use std::io::Write as _;

use postgres_protocol::types::inet_from_sql;
use tokio_postgres::types::{Kind, Type};

use super::encode::{EPOCH_DAYS, EPOCH_MS};
use super::numeric;
use crate::batch::{DataType, EVENT_TIME, Field, TIME, type_name};
use crate::calendar::DAY;
use crate::encoding::cells::Cell;
use crate::encoding::json_write;
use crate::encoding::rows::{BatchBuilder, Column, Values, put};
use crate::encoding::text::Timestamps;
use crate::read_result::DecodeError;

/// The dates 0001-01-01 and 9999-12-31 as days since the Unix epoch. They stand for `-infinity` and `infinity`.
const FIRST_DAY: i32 = -719_162;
const LAST_DAY: i32 = 2_932_896;
const DAY_MICROS: i64 = DAY * 1_000;
/// PostgreSQL's limit on the dimensions of an array.
const DIMENSIONS_MAX: usize = 6;

/// Converts the values of one PostgreSQL column.
#[derive(Debug)]
pub(super) struct ColumnDecoder {
    /// The format of the values, or of their elements.
    format: Format,
    is_array: bool,
    text: Vec<u8>,
    json: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Boolean,
    Integer,
    Oid,
    Float,
    Numeric,
    Text,
    Json,
    Jsonb,
    Uuid,
    Inet,
    Bytes,
    Date,
    Timestamp,
    Time,
    ZonedTime,
    Interval,
}

impl ColumnDecoder {
    /// Fails with a message if a column of type `source` cannot be read into `field`.
    pub(super) fn new(source: &Type, field: &Field) -> Result<ColumnDecoder, String> {
        let (element, is_array) = match base_type(source).kind() {
            Kind::Array(element) => (element, true),
            _ => (source, false),
        };
        let (name, mut target) = (field.name(), field.data_type());
        let Some(format) = Format::of(base_type(element)) else {
            return Err(format!(
                "column {name} has the PostgreSQL type {source}, which is not supported"
            ));
        };
        let has_shape = !is_array || matches!(target, DataType::List(_) | DataType::Utf8);
        while let (DataType::List(item), true) = (target, is_array) {
            target = item.data_type();
        }
        if !has_shape || !format.converts_to(target) {
            let declared = type_name(field.data_type());
            return Err(format!(
                "column {name} has the PostgreSQL type {source}, which cannot be read as {declared}"
            ));
        }
        Ok(ColumnDecoder {
            format,
            is_array,
            text: Vec::new(),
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

    fn append_value(&mut self, column: &mut Column, value: &[u8]) -> Option<()> {
        self.json.clear();
        if self.is_array {
            self.write_array(value)?;
            return column.put_text(&self.json, Timestamps::Iso).then_some(());
        }
        let cell = self.format.read(value, &mut self.text)?;
        let is_valid = match (cell, &mut column.values) {
            (Cell::Boolean(value), Values::Booleans(values)) => put(values, Some(value)),
            (Cell::Integer(value), Values::Ints(values)) => put(values, value.try_into().ok()),
            (Cell::Double(value), Values::Doubles(values)) => put(values, Some(value)),
            (Cell::Date(value), Values::Dates(values)) => put(values, Some(value)),
            (Cell::Date(value), Values::Timestamps(values)) => put(values, Some(i64::from(value) * DAY)),
            (Cell::Integer(value), Values::BigInts(values))
            | (Cell::Timestamp(value), Values::Timestamps(values))
            | (Cell::Time(value), Values::Times(values)) => put(values, Some(value)),
            (Cell::Bytes(value), Values::Bytes(values)) => values.put(value),
            (Cell::Text(value), _) => column.put_text(value.as_bytes(), Timestamps::Iso),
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
    fn write_array(&mut self, mut value: &[u8]) -> Option<()> {
        let dimensions = take_length(&mut value)??;
        // Skip the flags and the type of the elements.
        value = value.get(8..)?;
        let mut lengths = [0; DIMENSIONS_MAX];
        for length in lengths.get_mut(..dimensions)? {
            *length = take_length(&mut value)?.filter(|length| *length > 0)?;
            // Skip the lower bound.
            value = value.get(4..)?;
        }
        self.write_elements(&lengths[..dimensions.max(1)], &mut value)
    }

    fn write_elements(&mut self, lengths: &[usize], input: &mut &[u8]) -> Option<()> {
        let Some((length, inner)) = lengths.split_first() else {
            let cell = match take_length(input)? {
                Some(length) => self.format.read(input.split_off(..length)?, &mut self.text)?,
                None => Cell::Null,
            };
            match (cell, self.format) {
                (Cell::Text(json), Format::Json | Format::Jsonb) => self.json.extend_from_slice(json.as_bytes()),
                _ => json_write::put(Timestamps::Iso, cell, &mut self.json),
            }
            return Some(());
        };
        self.json.push(b'[');
        for _ in 0..*length {
            self.write_elements(inner, input)?;
            self.json.push(b',');
        }
        self.json.pop_if(|last| *last == b',');
        self.json.push(b']');
        Some(())
    }
}

/// Takes a 32-bit length. The inner `None` is a negative length, which stands for NULL.
pub(super) fn take_length(input: &mut &[u8]) -> Option<Option<usize>> {
    let length = i32::from_be_bytes(fixed(input.split_off(..4)?)?);
    Some(length.try_into().ok())
}

fn base_type(source: &Type) -> &Type {
    match source.kind() {
        Kind::Domain(base) => base_type(base),
        _ => source,
    }
}

fn fixed<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}

fn integer(value: &[u8]) -> Option<i64> {
    Some(match value.len() {
        2 => i16::from_be_bytes(fixed(value)?).into(),
        4 => i32::from_be_bytes(fixed(value)?).into(),
        _ => i64::from_be_bytes(fixed(value)?),
    })
}

impl Format {
    fn of(source: &Type) -> Option<Format> {
        Some(match *source {
            Type::BOOL => Format::Boolean,
            Type::INT2 | Type::INT4 | Type::INT8 => Format::Integer,
            Type::OID => Format::Oid,
            Type::FLOAT4 | Type::FLOAT8 => Format::Float,
            Type::NUMERIC => Format::Numeric,
            Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME | Type::XML => Format::Text,
            Type::JSON => Format::Json,
            Type::JSONB => Format::Jsonb,
            Type::UUID => Format::Uuid,
            Type::INET | Type::CIDR => Format::Inet,
            Type::BYTEA => Format::Bytes,
            Type::DATE => Format::Date,
            Type::TIMESTAMP | Type::TIMESTAMPTZ => Format::Timestamp,
            Type::TIME => Format::Time,
            Type::TIMETZ => Format::ZonedTime,
            Type::INTERVAL => Format::Interval,
            _ if matches!(source.kind(), Kind::Enum(_)) || source.name() == "citext" => Format::Text,
            _ => return None,
        })
    }

    fn converts_to(self, target: &DataType) -> bool {
        *target == DataType::Utf8
            || match self {
                Format::Boolean => *target == DataType::Boolean,
                Format::Integer | Format::Oid | Format::Float | Format::Numeric => target.is_numeric(),
                Format::Json | Format::Jsonb => target.is_nested(),
                Format::Text | Format::Uuid | Format::Inet => false,
                Format::Bytes => *target == DataType::Binary,
                Format::Date => matches!(target, DataType::Date32 | &EVENT_TIME),
                Format::Timestamp => *target == EVENT_TIME,
                Format::Time | Format::ZonedTime => *target == TIME,
                Format::Interval => *target == DataType::Int64,
            }
    }

    /// Parses a value. `text` is the buffer for values that become text.
    fn read<'a>(self, value: &'a [u8], text: &'a mut Vec<u8>) -> Option<Cell<'a>> {
        let text_cell = |bytes| std::str::from_utf8(bytes).ok().map(Cell::Text);
        text.clear();
        Some(match self {
            Format::Boolean => Cell::Boolean(fixed(value)? != [0]),
            Format::Integer => Cell::Integer(integer(value)?),
            Format::Oid => Cell::Integer(u32::from_be_bytes(fixed(value)?).into()),
            Format::Float if value.len() == 4 => {
                // Through its shortest text, so that the `real` 0.1 becomes the DOUBLE 0.1.
                write!(text, "{:e}", f32::from_be_bytes(fixed(value)?)).ok()?;
                Cell::Double(std::str::from_utf8(text).ok()?.parse().ok()?)
            }
            Format::Float => Cell::Double(f64::from_be_bytes(fixed(value)?)),
            Format::Numeric => {
                numeric::write_text(value, text)?;
                text_cell(text)?
            }
            Format::Text | Format::Json => text_cell(value)?,
            Format::Jsonb => text_cell(value.strip_prefix(&[1])?)?,
            Format::Uuid => {
                write!(text, "{}", uuid::Uuid::from_bytes(fixed(value)?)).ok()?;
                text_cell(text)?
            }
            Format::Inet => {
                let inet = inet_from_sql(value).ok()?;
                write!(text, "{}", inet.addr()).ok()?;
                let is_cidr = value[2] != 0;
                if is_cidr || inet.netmask() < if inet.addr().is_ipv4() { 32 } else { 128 } {
                    write!(text, "/{}", inet.netmask()).ok()?;
                }
                text_cell(text)?
            }
            Format::Bytes => Cell::Bytes(value),
            Format::Date => Cell::Date(match i32::from_be_bytes(fixed(value)?) {
                i32::MIN => FIRST_DAY,
                i32::MAX => LAST_DAY,
                days => days.checked_add(EPOCH_DAYS)?,
            }),
            Format::Timestamp => Cell::Timestamp(match i64::from_be_bytes(fixed(value)?) {
                i64::MIN => i64::from(FIRST_DAY) * DAY,
                i64::MAX => i64::from(LAST_DAY + 1) * DAY - 1,
                micros => micros.div_euclid(1_000) + EPOCH_MS,
            }),
            Format::Time => Cell::Time(integer(value).filter(|micros| (0..=DAY_MICROS).contains(micros))?),
            Format::ZonedTime => {
                let (micros, seconds_west) = value.split_at_checked(8)?;
                let utc = integer(micros)?.checked_add(integer(seconds_west)?.checked_mul(1_000_000)?)?;
                Cell::Time(utc.rem_euclid(DAY_MICROS))
            }
            // Microseconds. A month has 30 days, as in PostgreSQL's comparisons.
            Format::Interval => {
                let value: [u8; 16] = fixed(value)?;
                let days = integer(&value[8..12])? + integer(&value[12..])? * 30;
                Cell::Integer(days.checked_mul(DAY_MICROS)?.checked_add(integer(&value[..8])?)?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::batch::Schema;
    use crate::encoding::patterns::Patterns;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        /// Most bytes are small, so that lengths are often valid.
        #[test]
        fn any_bytes_are_a_value_or_an_error(
            bytes in prop::collection::vec(prop_oneof![6 => Just(0), 2 => 0..5_u8, 1 => any::<u8>()], 0..40),
        ) {
            let field = Field::new("c", DataType::Utf8, true);
            let schema = Arc::new(Schema::new(vec![field.clone()]));
            let mut builder = BatchBuilder::new(&schema, &Patterns::default()).unwrap();
            let mut rows = 0;
            for source in (0..4_000).filter_map(Type::from_oid) {
                let Ok(mut decoder) = ColumnDecoder::new(&source, &field) else { continue };
                match decoder.append(&mut builder, 0, Some(&bytes)).and_then(|()| builder.end()) {
                    Ok(()) => rows += 1,
                    Err(_) => builder.roll_back(),
                }
            }
            prop_assert_eq!(builder.take().num_rows(), rows);
        }

        #[test]
        fn a_numeric_is_decoded_as_it_was_encoded(units: i128, shift in 0..128, scale in 0..=38_i8) {
            let (mut binary, mut text, mut expected) = (bytes::BytesMut::new(), Vec::new(), Vec::new());
            numeric::encode(units >> shift, scale, &mut binary);
            numeric::write_text(&binary, &mut text).unwrap();
            crate::encoding::text::write_decimal(units >> shift, scale, &mut expected);
            prop_assert_eq!(text, expected);
        }
    }
}
