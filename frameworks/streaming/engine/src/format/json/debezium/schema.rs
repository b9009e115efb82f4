//! The wire encoding of each Debezium column. It comes from the record's embedded Kafka Connect schema, or from the
//! option `type.COLUMN` if the record has no schema.

use std::collections::BTreeMap;

use crate::batch::{DataType, Schema};
use crate::encoding::json_nested::{Kind, Node};
use crate::encoding::text::Timestamps;
use crate::options::{OptionError, Options, table};

const PREFIX: &str = table::formats::TYPE.name;

/// The wire encoding of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Encoding {
    /// There is no schema, or it adds nothing to the JSON type.
    Unknown,
    Text,
    /// Bytes in base64.
    Bytes,
    /// Days since the Unix epoch.
    Date,
    /// A number of [`Unit`]s since the Unix epoch.
    Timestamp(Unit),
    /// A number of [`Unit`]s since midnight, or a duration.
    Time(Unit),
    /// A big-endian two's complement integer in base64, with `scale` fractional digits.
    Decimal {
        scale: i32,
    },
    /// An object with the `scale` and the `value` of a decimal.
    VariableScaleDecimal,
    /// A bit string of `length` bits, as the base64 of a little-endian number.
    Bits {
        length: usize,
    },
    Array(Box<Encoding>),
    Struct(Vec<(String, Encoding)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Milliseconds,
    Microseconds,
    Nanoseconds,
}

impl Unit {
    pub(super) fn nanos(self, count: i64) -> i128 {
        match self {
            Unit::Milliseconds => i128::from(count) * 1_000_000,
            Unit::Microseconds => i128::from(count) * 1_000,
            Unit::Nanoseconds => count.into(),
        }
    }
}

/// The temporal types by their unqualified names, which are the same in Debezium and Kafka Connect.
const TEMPORAL: [(&str, Encoding); 9] = [
    ("Date", Encoding::Date),
    ("Timestamp", Encoding::Timestamp(Unit::Milliseconds)),
    ("MicroTimestamp", Encoding::Timestamp(Unit::Microseconds)),
    ("NanoTimestamp", Encoding::Timestamp(Unit::Nanoseconds)),
    ("Time", Encoding::Time(Unit::Milliseconds)),
    ("MicroTime", Encoding::Time(Unit::Microseconds)),
    ("NanoTime", Encoding::Time(Unit::Nanoseconds)),
    ("MicroDuration", Encoding::Time(Unit::Microseconds)),
    ("NanoDuration", Encoding::Time(Unit::Nanoseconds)),
];

fn temporal(name: &str) -> Option<Encoding> {
    let candidate = TEMPORAL
        .into_iter()
        .find(|(candidate, _)| candidate.eq_ignore_ascii_case(name));
    candidate.map(|(_, encoding)| encoding)
}

impl Encoding {
    /// The encoding of the rows, from the schema of an envelope or of a key.
    pub(super) fn for_rows(schema: &[u8]) -> Encoding {
        let schema = std::str::from_utf8(schema).ok().and_then(Node::parse);
        let root = schema.map_or(Encoding::Unknown, |schema| Encoding::parse(&schema));
        let mut rows = ["after", "before"].into_iter().map(|name| root.field(name));
        let row = rows.find(|row| matches!(row, Encoding::Struct(_)));
        row.unwrap_or(&root).clone()
    }

    fn parse(schema: &Node<'_>) -> Encoding {
        let name = text(schema, "name").unwrap_or_default();
        let parameter = |name: &str| text(schema.member("parameters")?, name)?.parse::<i32>().ok();
        let short_name = name
            .strip_prefix("io.debezium.time.")
            .or(name.strip_prefix("org.apache.kafka.connect.data."));
        if let Some(encoding) = short_name.and_then(temporal) {
            return encoding;
        }
        match (name, text(schema, "type").unwrap_or_default()) {
            ("org.apache.kafka.connect.data.Decimal", _) => {
                parameter("scale").map_or(Encoding::Unknown, |scale| Encoding::Decimal { scale })
            }
            ("io.debezium.data.VariableScaleDecimal", _) => Encoding::VariableScaleDecimal,
            ("io.debezium.data.Bits", _) => {
                // Without a maximum, `varbit` has the length 2^31 - 1.
                let length = parameter("length").filter(|length| *length < i32::MAX);
                let length = length.and_then(|length| length.try_into().ok()).unwrap_or(0);
                Encoding::Bits { length }
            }
            (_, "string") => Encoding::Text,
            (_, "bytes") => Encoding::Bytes,
            (_, "array") => Encoding::Array(Box::new(
                schema.member("items").map_or(Encoding::Unknown, Encoding::parse),
            )),
            (_, "struct") => {
                let Some(Kind::List(fields)) = schema.member("fields").map(|fields| &fields.kind) else {
                    return Encoding::Unknown;
                };
                let field = |field: &Node<'_>| Some((text(field, "field")?.to_owned(), Encoding::parse(field)));
                Encoding::Struct(fields.iter().filter_map(field).collect())
            }
            _ => Encoding::Unknown,
        }
    }

    /// The encoding of a field of a struct.
    pub(super) fn field(&self, name: &str) -> &Encoding {
        let Encoding::Struct(fields) = self else {
            return &Encoding::Unknown;
        };
        let field = fields.iter().find(|(candidate, _)| candidate == name);
        field.map_or(&Encoding::Unknown, |(_, encoding)| encoding)
    }

    /// The element encoding inside all levels of arrays.
    pub(super) fn innermost(&self) -> &Encoding {
        match self {
            Encoding::Array(element) => element.innermost(),
            other => other,
        }
    }

    /// The encoding of the elements of an array.
    pub(super) fn element(&self) -> &Encoding {
        match self {
            Encoding::Array(element) => element,
            _ => &Encoding::Unknown,
        }
    }
}

/// A member that is a string or a number.
fn text<'a>(object: &'a Node<'_>, name: &str) -> Option<&'a str> {
    object.member(name)?.scalar()
}

/// The format options, which supply types for records without a schema.
#[derive(Debug, Clone)]
pub(in crate::format) struct DebeziumOptions {
    pub(super) timestamps: Timestamps,
    /// The options `type.COLUMN`.
    types: BTreeMap<String, String>,
}

impl DebeziumOptions {
    pub(in crate::format) fn parse(options: &mut Options) -> Result<DebeziumOptions, OptionError> {
        Ok(DebeziumOptions {
            timestamps: Timestamps::parse(options)?,
            types: options.prefixed(PREFIX),
        })
    }

    /// The encoding that the options set for each column.
    pub(super) fn encodings(&self, columns: &Schema) -> Result<Vec<Encoding>, OptionError> {
        let mut encodings = vec![Encoding::Unknown; columns.fields().len()];
        for (column, name) in &self.types {
            let invalid = |expected: &str| OptionError::new(format!("{PREFIX}{column}"), expected);
            let (index, field) = columns
                .column_with_name(column)
                .ok_or_else(|| invalid("the name of a declared column after `type.`"))?;
            encodings[index] = parse_type_name(name, field.data_type()).ok_or_else(|| {
                let names = TEMPORAL.map(|(name, _)| name).join(", ");
                invalid(&format!("one of {names}, or Decimal for a DECIMAL"))
            })?;
        }
        Ok(encodings)
    }
}

fn parse_type_name(name: &str, data_type: &DataType) -> Option<Encoding> {
    match data_type {
        DataType::List(element) => parse_type_name(name, element.data_type())
            .map(Box::new)
            .map(Encoding::Array),
        DataType::Decimal128(_, scale) if name.eq_ignore_ascii_case("Decimal") => {
            Some(Encoding::Decimal { scale: (*scale).into() })
        }
        _ => temporal(name),
    }
}
