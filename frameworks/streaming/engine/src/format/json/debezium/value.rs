//! Converts Debezium values to plain JSON of the declared type. Ambiguous values are rejected.

use std::fmt::Write as _;

use super::schema::{Encoding, Unit};
use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS, type_name};
use crate::calendar::DAY;
use crate::encoding::json_nested::{Kind, Node};
use crate::encoding::json_write::put_text;
use crate::encoding::text::{self, Timestamps};
use crate::format::{DecodeError, toast_placeholder};
use crate::timestamp::{self, NANOS_PER_MICRO, NANOS_PER_MS};

/// The dates 0001-01-01 and 9999-12-31 as days since the Unix epoch. They stand for `-infinity` and `infinity`.
const FIRST_DAY: i64 = -719_162;
const LAST_DAY: i64 = 2_932_896;
/// The range of PostgreSQL's `date` in days since the Unix epoch, and the values that Debezium writes for the infinite
/// dates.
const DAYS: std::ops::RangeInclusive<i64> = -2_440_588..=2_145_042_905;
const DATE_INFINITY: i64 = 2_146_033_979;
const DATE_NEGATIVE_INFINITY: i64 = -2_147_472_691;
/// In any unit, Debezium writes an infinite timestamp as a number with at least this magnitude.
const TIMESTAMP_INFINITY: u64 = 9_223_372_036_825_200_000;
/// A timestamp without a schema is plausible as milliseconds if its magnitude is below this limit, which covers the
/// years 1739 to 2200. A value in microseconds is that small only within 85 days of 1970.
const PLAUSIBLE_MS: u64 = 7_289_654_400_000;
/// The limits for a binary decimal, because its conversion to digits takes quadratic time. They allow about 2,400
/// digits.
const DECIMAL_BYTES_MAX: usize = 1_024;
const SCALE_MAX: u32 = 2_400;
/// A bit string is padded with zeros to its declared length, but to no more than this length.
const BITS_PADDED_MAX: usize = 4_096;

#[derive(Debug, Clone, Copy)]
enum ValueError {
    Mistyped,
    TimestampUnit,
    TimeUnit,
    DecimalScale,
    BytesAsText,
    Unavailable,
}

/// Appends values to a JSON text.
#[derive(Debug)]
pub(super) struct ValueWriter {
    pub(super) json: Vec<u8>,
    /// The unit of timestamps for which neither the schema nor an option names one.
    timestamps: Timestamps,
    /// True while a key column is written.
    is_key: bool,
}

impl ValueWriter {
    pub(super) fn new(timestamps: Timestamps) -> ValueWriter {
        ValueWriter {
            json: Vec::new(),
            timestamps,
            is_key: false,
        }
    }

    pub(super) fn column(&mut self, value: &[u8], encoding: &Encoding, field: &Field) -> Result<(), DecodeError> {
        let target = field.data_type();
        self.is_key = timestamp::is_exact_key(field);
        let written = if toast_placeholder::is_in_json(value) {
            toast_placeholder::write_json(target, &mut self.json).ok_or(ValueError::Unavailable)
        } else if needs_no_conversion(value, encoding, target) {
            self.json.extend_from_slice(value);
            Ok(())
        } else {
            let node = Node::parse(text::utf8(value)?).ok_or(ValueError::Mistyped);
            node.and_then(|node| self.value(&node, encoding, target))
        };
        written.map_err(|problem| problem.reason(field))
    }

    fn value(&mut self, node: &Node<'_>, encoding: &Encoding, target: &DataType) -> Result<(), ValueError> {
        match (&node.kind, target) {
            (Kind::Null, _) => self.json.extend_from_slice(b"null"),
            (Kind::List(elements), DataType::List(item)) => {
                self.json.push(b'[');
                for element in elements {
                    self.value(element, encoding.element(), item.data_type())?;
                    self.json.push(b',');
                }
                self.close(b']');
            }
            (Kind::Object(members), DataType::Struct(fields)) => {
                self.json.push(b'{');
                for (name, member) in members {
                    let exact = fields.iter().find(|field| field.name() == name);
                    let ignoring_case = || fields.iter().find(|field| field.name().eq_ignore_ascii_case(name));
                    let Some(field) = exact.or_else(ignoring_case) else {
                        continue;
                    };
                    put_text(name, &mut self.json);
                    self.json.push(b':');
                    self.value(member, encoding.field(name), field.data_type())?;
                    self.json.push(b',');
                }
                self.close(b'}');
            }
            // A `json` column arrives as a string that contains the document.
            (Kind::Text(_), DataType::List(_) | DataType::Struct(_)) => {
                self.json.extend_from_slice(node.text.as_bytes())
            }
            _ => {
                let converted_text = self.scalar(node, encoding, target)?;
                // Validate the value now. Inside an ARRAY or a ROW, the JSON decoder would silently turn an invalid
                // value into NULL.
                if !is_valid_text(converted_text.as_bytes(), target) {
                    return Err(ValueError::Mistyped);
                }
                put_text(&converted_text, &mut self.json);
            }
        }
        Ok(())
    }

    fn close(&mut self, bracket: u8) {
        self.json.pop_if(|last| *last == b',');
        self.json.push(bracket);
    }

    /// Converts a scalar to the text that a column of type `target` parses.
    fn scalar(&self, node: &Node<'_>, encoding: &Encoding, target: &DataType) -> Result<String, ValueError> {
        let input = node.scalar().unwrap_or(node.text);
        let is_text = matches!(node.kind, Kind::Text(_));
        let count = text::parse_integer(text::strip_zero_fraction(input.as_bytes()));
        let trimmed = |mut digits: String| {
            if target.is_integer() {
                digits.truncate(text::strip_zero_fraction(digits.as_bytes()).len());
            }
            digits
        };
        let converted = match (encoding, target, count) {
            (Encoding::Text, DataType::Binary, _) => return Err(ValueError::BytesAsText),
            (Encoding::Bytes | Encoding::Bits { .. } | Encoding::Unknown, DataType::Binary, _) if is_text => {
                Some(input.to_owned())
            }
            (_, DataType::Binary, _) => None,
            (Encoding::Bytes, ..) => (*target == DataType::Utf8).then(|| input.to_owned()),
            (Encoding::Bits { length }, ..) => bits(input, *length, target),
            (Encoding::Decimal { scale }, ..) if is_text => decimal(input, *scale).map(trimmed),
            (Encoding::VariableScaleDecimal, ..) => variable_scale_decimal(node).map(trimmed),
            (Encoding::Unknown, ..) if target.is_numeric() && matches!(node.kind, Kind::Object(_)) => {
                variable_scale_decimal(node).map(trimmed)
            }
            (Encoding::Unknown, ..) if target.is_numeric() && is_text && looks_like_decimal(input) => {
                return Err(ValueError::DecimalScale);
            }
            (Encoding::Text | Encoding::Unknown, DataType::Float64, _) => Some(special_double(input).to_owned()),
            // A numeric column receives the raw count.
            _ if target.is_numeric() => Some(input.to_owned()),
            (Encoding::Timestamp(unit), _, Some(count)) => self.typed_timestamp(count, *unit, target),
            (Encoding::Time(unit), _, Some(count)) => time(count, *unit),
            (Encoding::Date, _, Some(count)) => date(count),
            (_, &EVENT_TIME | &TIMESTAMP_MICROS, _) => Some(timestamp_text(self.untyped_timestamp(input, target)?)),
            (_, &TIME, Some(_)) => return Err(ValueError::TimeUnit),
            (_, DataType::Date32, Some(count)) if !is_text && self.timestamps != Timestamps::Iso => date(count),
            // `IsoDate` ends with a Z.
            (_, DataType::Date32, _) => Some(input.trim_end_matches('Z').to_owned()),
            _ => Some(input.to_owned()),
        };
        converted.ok_or(ValueError::Mistyped)
    }

    /// Converts a count of `unit`. A VARCHAR gets ISO 8601 with microseconds, or with nanoseconds if it is a key.
    fn typed_timestamp(&self, count: i64, unit: Unit, target: &DataType) -> Option<String> {
        let nanos = infinite_timestamp(count, target).unwrap_or_else(|| unit.nanos(count));
        if timestamp::is_timestamp(target) {
            return Some(timestamp_text(nanos));
        }
        let day = i128::from(DAY) * NANOS_PER_MS;
        let (date, nanos) = (date(nanos.div_euclid(day) as i64)?, nanos.rem_euclid(day) as i64);
        Some(match self.is_key && nanos % 1_000 != 0 {
            true => {
                let (seconds, fraction) = (
                    text::time_text(nanos / 1_000_000_000 * 1_000_000),
                    nanos % 1_000_000_000,
                );
                format!("{date}T{seconds}.{fraction:09}")
            }
            false => format!("{date}T{}", text::time_text(nanos / 1_000)),
        })
    }

    /// Converts a timestamp without a schema to nanoseconds: a string, or a number in the table's default unit.
    fn untyped_timestamp(&self, input: &str, target: &DataType) -> Result<i128, ValueError> {
        let number = text::strip_zero_fraction(input.as_bytes());
        let count = match input {
            "infinity" => Some(i64::MAX),
            "-infinity" => Some(i64::MIN),
            _ => text::parse_integer(number),
        };
        if let Some(nanos) = count.and_then(|count| infinite_timestamp(count, target)) {
            return Ok(nanos);
        }
        let nanos = self
            .timestamps
            .parse_nanos(number)
            .filter(|_| *target == TIMESTAMP_MICROS || self.timestamps.parse_number(number).is_some());
        let ms = nanos.and_then(|nanos| timestamp::count_of(nanos, &EVENT_TIME));
        let (None, Some(nanos), Some(ms)) = (text::parse_timestamp(input.as_bytes()), nanos, ms) else {
            return text::parse_timestamp_nanos(input.as_bytes()).ok_or(ValueError::Mistyped);
        };
        let day = ms.div_euclid(DAY);
        let is_plausible = match self.timestamps {
            Timestamps::Iso => true,
            Timestamps::Microseconds => {
                (FIRST_DAY..=LAST_DAY).contains(&day) && (ms == 0 || ms.unsigned_abs() >= PLAUSIBLE_MS / 1_000)
            }
            // Tables use the first and the last day for "always" and "never".
            _ => ms.unsigned_abs() < PLAUSIBLE_MS || day == FIRST_DAY || day == LAST_DAY,
        };
        is_plausible.then_some(nanos).ok_or(ValueError::TimestampUnit)
    }
}

/// Returns true if the JSON decoder reads the value correctly without conversion.
fn needs_no_conversion(value: &[u8], encoding: &Encoding, target: &DataType) -> bool {
    let is_number = matches!(value.first(), Some(b'-' | b'0'..=b'9'));
    let is_untyped = matches!(encoding, Encoding::Unknown | Encoding::Text);
    value == b"null"
        || (is_number && target.is_numeric())
        || (is_untyped && matches!(target, DataType::Utf8 | DataType::Boolean))
}

fn is_valid_text(converted_text: &[u8], target: &DataType) -> bool {
    let integer =
        || text::parse_integer(converted_text).or_else(|| text::parse_integer(text::strip_decoration(converted_text)));
    match target {
        DataType::Utf8 => true,
        DataType::Boolean => text::parse_boolean(converted_text).is_some(),
        DataType::Int32 => integer().is_some_and(|number| i32::try_from(number).is_ok()),
        DataType::Int64 => integer().is_some(),
        DataType::Float64 => text::parse_double(text::strip_decoration(converted_text)).is_some(),
        DataType::Decimal128(precision, scale) => {
            text::parse_decimal(text::strip_decoration(converted_text), *precision, *scale).is_some()
        }
        DataType::Binary => text::parse_base64(converted_text).is_some(),
        DataType::Date32 => text::parse_date(converted_text).is_some(),
        &TIME => text::parse_time(converted_text).is_some(),
        &EVENT_TIME | &TIMESTAMP_MICROS => {
            let nanos = Timestamps::Milliseconds.parse_nanos(converted_text);
            nanos.is_some_and(|nanos| timestamp::count_of(nanos, target).is_some())
        }
        _ => false,
    }
}

/// If `count` encodes an infinite timestamp, returns the nanoseconds that represent it in the type `target`.
fn infinite_timestamp(count: i64, target: &DataType) -> Option<i128> {
    let unit = if *target == EVENT_TIME {
        NANOS_PER_MS
    } else {
        NANOS_PER_MICRO
    };
    let midnight = |day: i64| i128::from(day * DAY) * NANOS_PER_MS;
    let nanos = if count > 0 {
        midnight(LAST_DAY + 1) - unit
    } else {
        midnight(FIRST_DAY)
    };
    (count.unsigned_abs() >= TIMESTAMP_INFINITY).then_some(nanos)
}

/// The exact text of a timestamp, which the JSON decoder rounds to its column: milliseconds, or else ISO 8601.
fn timestamp_text(nanos: i128) -> String {
    if nanos % NANOS_PER_MS == 0 {
        return (nanos / NANOS_PER_MS).to_string();
    }
    let mut bytes = Vec::new();
    text::write_timestamp_nanos(nanos, 3, &mut bytes);
    bytes.into_iter().map(char::from).collect()
}

/// A duration may be negative or longer than a day.
fn time(count: i64, unit: Unit) -> Option<String> {
    let sign = if count < 0 { "-" } else { "" };
    Some(format!(
        "{sign}{}",
        text::time_text(unit.nanos(count).div_euclid(NANOS_PER_MICRO).abs().try_into().ok()?)
    ))
}

fn date(days: i64) -> Option<String> {
    let days = match days {
        DATE_INFINITY => LAST_DAY,
        DATE_NEGATIVE_INFINITY => FIRST_DAY,
        days => Some(days).filter(|days| DAYS.contains(days))?,
    };
    Some(text::date_text(days))
}

/// With `decimal.handling.mode=string`, the infinities have other names than those of a DOUBLE.
fn special_double(input: &str) -> &str {
    match input {
        "POSITIVE_INFINITY" => "Infinity",
        "NEGATIVE_INFINITY" => "-Infinity",
        other => other,
    }
}

/// Returns true if a string is valid base64, but not a number.
fn looks_like_decimal(input: &str) -> bool {
    let input = input.as_bytes();
    input.len().is_multiple_of(4)
        && text::parse_double(input).is_none()
        && text::parse_base64(input).is_some_and(|bytes| !bytes.is_empty())
}

fn variable_scale_decimal(node: &Node<'_>) -> Option<String> {
    decimal(
        node.member("value")?.scalar()?,
        node.member("scale")?.scalar()?.parse().ok()?,
    )
}

/// Formats a base64 decimal as text.
fn decimal(base64: &str, scale: i32) -> Option<String> {
    let mut bytes = text::parse_base64(base64.as_bytes())?;
    let is_negative = *bytes.first()? >= 0x80;
    if bytes.len() > DECIMAL_BYTES_MAX || scale.unsigned_abs() > SCALE_MAX {
        return None;
    }
    if is_negative {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
        }
    }
    // The least significant digit comes first.
    let mut digits = vec![b'0'; usize::try_from(-scale).unwrap_or(0)];
    while let Some(first) = bytes.iter().position(|byte| *byte != 0) {
        let mut rest = 0;
        for byte in &mut bytes[first..] {
            let part = rest << 8 | u32::from(*byte);
            (*byte, rest) = ((part / 10) as u8, part % 10);
        }
        digits.push(b'0' + rest as u8);
    }
    let scale_digits = usize::try_from(scale).unwrap_or(0);
    digits.resize(digits.len().max(scale_digits + 1), b'0');
    if scale_digits > 0 {
        digits.insert(scale_digits, b'.');
    }
    digits.extend(is_negative.then_some(b'-'));
    Some(digits.into_iter().rev().map(char::from).collect())
}

/// A bit string as its digits for a VARCHAR, and otherwise as a number.
fn bits(base64: &str, length: usize, target: &DataType) -> Option<String> {
    let mut digits = String::new();
    for byte in text::parse_base64(base64.as_bytes())?.iter().rev() {
        write!(digits, "{byte:08b}").ok()?;
    }
    let digits = digits.trim_start_matches('0');
    match target {
        DataType::Utf8 => Some("0".repeat(length.clamp(1, BITS_PADDED_MAX).saturating_sub(digits.len())) + digits),
        _ => u128::from_str_radix(&format!("0{digits}"), 2)
            .ok()
            .filter(|_| target.is_numeric())
            .map(|number| number.to_string()),
    }
}

impl ValueError {
    fn reason(self, field: &Field) -> DecodeError {
        let name = field.name();
        let remedy =
            |type_names: &str| format!("enable schemas in the converter, or set 'type.{name}' to {type_names}");
        let reason = match self {
            ValueError::Mistyped => return DecodeError::mistyped(name, type_name(field.data_type())),
            ValueError::TimestampUnit => format!(
                "the number is implausible in the unit of `timestamps`: {}",
                remedy("Timestamp, MicroTimestamp or NanoTimestamp")
            ),
            ValueError::TimeUnit => format!("the time has no unit: {}", remedy("Time, MicroTime or NanoTime")),
            ValueError::DecimalScale => format!(
                "the binary decimal has no scale: {} and declare the database's DECIMAL(p, s), or use \
                 decimal.handling.mode=string",
                remedy("Decimal")
            ),
            ValueError::BytesAsText => {
                "the value is a string, not bytes: declare VARCHAR, or use binary.handling.mode=bytes".to_owned()
            }
            ValueError::Unavailable => format!(
                "Debezium omitted an unchanged TOAST value, which a {} column cannot represent: declare \
                 VARCHAR, or set REPLICA IDENTITY FULL in the database",
                type_name(field.data_type())
            ),
        };
        DecodeError::new(format!("{name}: {reason}"))
    }
}
