//! Well-known Protobuf types: messages that represent a scalar, such as `Timestamp`, and the `.proto` files that a
//! schema registry has built in.

use prost_reflect::{DynamicMessage, MessageDescriptor, Value};

use crate::calendar::{Date, first_of_month};
use crate::encoding::cells::Cell;
use crate::format::binary::{MICROS_PER_DAY, twos_complement, unscaled};

/// Returns the source of a built-in `.proto` file, which a schema may import without a schema registry reference. The
/// files in `google/protobuf/` are built in too, but are not listed here.
pub(super) fn file(name: &str) -> Option<&'static str> {
    Some(match name {
        "google/type/date.proto" => {
            "syntax = 'proto3'; package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"
        }
        "google/type/timeofday.proto" => {
            "syntax = 'proto3'; package google.type;
             message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }"
        }
        "google/type/money.proto" => {
            "syntax = 'proto3'; package google.type;
             message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"
        }
        "google/type/latlng.proto" => {
            "syntax = 'proto3'; package google.type; message LatLng { double latitude = 1; double longitude = 2; }"
        }
        "confluent/type/decimal.proto" | "confluent/types/decimal.proto" => {
            "syntax = 'proto3'; package confluent.type;
             message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
        }
        "confluent/meta.proto" => {
            "syntax = 'proto3'; package confluent; import 'google/protobuf/descriptor.proto';
             message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
             extend google.protobuf.FileOptions { Meta file_meta = 1088; }
             extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
             extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
             extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
             extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }"
        }
        _ => return None,
    })
}

/// A message that stands for a scalar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WellKnown {
    Timestamp,
    Date,
    TimeOfDay,
    Decimal,
    /// A nullable scalar, such as `Int64Value`. Its only field has the number 1.
    Wrapper,
}

impl WellKnown {
    pub(super) fn of(message: &MessageDescriptor) -> Option<WellKnown> {
        Some(match (message.package_name(), message.name()) {
            ("google.protobuf", "Timestamp") => WellKnown::Timestamp,
            ("google.type", "Date") => WellKnown::Date,
            ("google.type", "TimeOfDay") => WellKnown::TimeOfDay,
            ("confluent.type", "Decimal") => WellKnown::Decimal,
            _ if message.parent_file().name() == "google/protobuf/wrappers.proto" => WellKnown::Wrapper,
            _ => return None,
        })
    }

    /// Converts a message other than a wrapper. Returns `None` if it is out of range.
    pub(super) fn read(self, message: &DynamicMessage) -> Option<Cell<'static>> {
        let int = |number: u32| message.get_field_by_number(number)?.as_i32().map(i64::from);
        match self {
            WellKnown::Timestamp => {
                let ms = message.get_field_by_number(1)?.as_i64()?.checked_mul(1_000)?;
                Some(Cell::TimestampNanos(i128::from(ms) * 1_000_000 + i128::from(int(2)?)))
            }
            WellKnown::Date => {
                let (year, month, day) = (int(1)?, int(2)?, int(3)?);
                let is_valid = (1..=9_999).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day);
                let days = is_valid.then(|| first_of_month(year, month) + day - 1)?;
                (Date::from_days(days).day == day).then_some(Cell::Date(days as i32))
            }
            WellKnown::TimeOfDay => {
                let micros = ((int(1)? * 60 + int(2)?) * 60 + int(3)?) * 1_000_000 + int(4)? / 1_000;
                (0..=MICROS_PER_DAY).contains(&micros).then_some(Cell::Time(micros))
            }
            WellKnown::Decimal => {
                let units = unscaled(message.get_field_by_number(1)?.as_bytes()?).ok()?;
                Some(Cell::Decimal(units, int(3)?.try_into().ok()?))
            }
            WellKnown::Wrapper => None,
        }
    }

    /// The fields of a message other than a wrapper, in the order of their numbers.
    pub(super) fn fields(self, cell: Cell<'_>) -> Option<Vec<Value>> {
        let ints = |numbers: &[i64]| numbers.iter().map(|number| Value::I32(*number as i32)).collect();
        Some(match (self, cell) {
            (WellKnown::Timestamp, _) => {
                let nanos = cell.timestamp_nanos()?;
                let (seconds, nanos) = (nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000));
                vec![Value::I64(seconds.try_into().ok()?), Value::I32(nanos as i32)]
            }
            (WellKnown::Date, Cell::Date(days)) => {
                let Date { year, month, day } = Date::from_days(days.into());
                ints(&[year, month, day])
            }
            (WellKnown::TimeOfDay, Cell::Time(micros)) => {
                let seconds = micros / 1_000_000;
                ints(&[
                    seconds / 3_600,
                    seconds / 60 % 60,
                    seconds % 60,
                    micros % 1_000_000 * 1_000,
                ])
            }
            (WellKnown::Decimal, Cell::Decimal(units, scale)) => {
                let (bytes, start) = twos_complement(units);
                // The precision 0 means unlimited.
                vec![
                    Value::Bytes(bytes[start..].to_vec().into()),
                    Value::U32(0),
                    Value::I32(scale.into()),
                ]
            }
            _ => return None,
        })
    }
}
