//! The generator kinds `random` and `sequence`, for any schema. Each column is random, a sequence, or the current time.
//!
//! The option `fields.NAME.kind` is `random`, `sequence` or `now`. A sequence has the options `start` and `step`. A
//! random number is between `min` and `max`, inclusive. A random string has `length` letters. A BIGINT column named
//! `emitted` holds the time at which the row was generated.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray};
use proffer_units::unix_time;

use super::RowGenerator;
use super::numbers::{RowNumbers, RowRng};
use crate::batch::{DataType, EVENT_TIME, Field, SchemaRef, TIMESTAMP_MICROS};
use crate::connect::{OptionError, Options};
use crate::options::table;
use crate::timestamp;

#[derive(Debug, Clone)]
enum FieldKind {
    Sequence { start: i64, step: i64 },
    Integers { min: i64, span: u64 },
    Floats { min: f64, max: f64 },
    Booleans,
    Texts { length: usize },
    Now,
    Emitted,
}

#[derive(Debug)]
struct Column {
    kind: FieldKind,
    data_type: DataType,
    salt: u64,
}

#[derive(Debug)]
pub(super) struct Fields {
    columns: Vec<Column>,
}

impl Fields {
    pub(super) fn parse(schema: &SchemaRef, default_kind: &str, options: &mut Options) -> Result<Fields, OptionError> {
        let mut field_options = FieldOptions(options.prefixed(table::generator::FIELDS.name));
        let columns = schema
            .fields()
            .iter()
            .map(|field| column(field, default_kind, &mut field_options));
        let columns = columns.collect::<Result<_, _>>()?;
        field_options.finish(schema)?;
        Ok(Fields { columns })
    }
}

impl RowGenerator for Fields {
    fn columns(&self, numbers: &RowNumbers) -> Vec<ArrayRef> {
        self.columns.iter().map(|column| column.generate(numbers)).collect()
    }
}

/// The `fields.*` options that have not been consumed yet.
struct FieldOptions(BTreeMap<String, String>);

impl FieldOptions {
    fn take<T: std::str::FromStr>(
        &mut self,
        field: &Field,
        option: &str,
        expected: &str,
    ) -> Result<Option<T>, OptionError> {
        let key = format!("{}.{option}", field.name());
        let parse = |text: String| {
            let invalid = |_| OptionError::new(format!("fields.{key}"), expected);
            text.parse().map_err(invalid)
        };
        self.0.remove(&key).map(parse).transpose()
    }

    fn finish(self, schema: &SchemaRef) -> Result<(), OptionError> {
        let Some(key) = self.0.into_keys().next() else {
            return Ok(());
        };
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let expected = format!(
            "fields.NAME.OPTION, where NAME is one of {}, and OPTION is kind or whichever of start, step, min, \
             max and length applies to the field",
            names.join(", ")
        );
        Err(OptionError::new(format!("fields.{key}"), expected))
    }
}

fn column(field: &Field, default_kind: &str, field_options: &mut FieldOptions) -> Result<Column, OptionError> {
    let key = || format!("fields.{}.kind", field.name());
    let kind: Option<String> = field_options.take(field, "kind", "")?;
    let is_explicit = kind.is_some();
    let kind = match kind.as_deref().unwrap_or(default_kind) {
        _ if field.name() == "emitted" && *field.data_type() == DataType::Int64 && !is_explicit => FieldKind::Emitted,
        "sequence" if is_numeric_like(field.data_type()) => FieldKind::Sequence {
            start: field_options.take(field, "start", "an integer")?.unwrap_or(0),
            step: field_options.take(field, "step", "an integer")?.unwrap_or(1),
        },
        "sequence" if is_explicit => {
            return Err(OptionError::new(
                key(),
                "random, because this type does not support sequences",
            ));
        }
        "sequence" | "random" => random(field, field_options)?,
        "now" if matches!(field.data_type(), DataType::Timestamp(..)) => FieldKind::Now,
        _ => {
            return Err(OptionError::new(
                key(),
                "one of random, sequence, or now for a TIMESTAMP",
            ));
        }
    };
    Ok(Column {
        kind,
        data_type: field.data_type().clone(),
        salt: salt(field.name()),
    })
}

fn is_numeric_like(data_type: &DataType) -> bool {
    data_type.is_numeric()
        || matches!(
            data_type,
            DataType::Timestamp(..) | DataType::Date32 | DataType::Time64(_)
        )
}

fn random(field: &Field, field_options: &mut FieldOptions) -> Result<FieldKind, OptionError> {
    Ok(match field.data_type() {
        DataType::Boolean => FieldKind::Booleans,
        DataType::Utf8 | DataType::Binary => FieldKind::Texts {
            length: length(field, field_options)?,
        },
        DataType::Float32 | DataType::Float64 => {
            let min = field_options.take(field, "min", "a number")?.unwrap_or(0.0);
            let max = field_options.take(field, "max", "a number")?.unwrap_or(1.0);
            check_range(field, min <= max)?;
            FieldKind::Floats { min, max }
        }
        other if is_numeric_like(other) => {
            let min: i64 = field_options.take(field, "min", "an integer")?.unwrap_or(0);
            let max: i64 = field_options.take(field, "max", "an integer")?.unwrap_or(min.max(99));
            check_range(field, min <= max)?;
            let span = max.abs_diff(min).saturating_add(1);
            FieldKind::Integers { min, span }
        }
        _ => {
            return Err(OptionError::new(
                field.name(),
                "a number, TIMESTAMP, DATE, TIME, BOOLEAN, VARCHAR or BYTES",
            ));
        }
    })
}

fn length(field: &Field, field_options: &mut FieldOptions) -> Result<usize, OptionError> {
    let expected = "an integer up to 65536";
    let length = field_options.take(field, "length", expected)?.unwrap_or(16);
    match length <= 65_536 {
        true => Ok(length),
        false => Err(OptionError::new(format!("fields.{}.length", field.name()), expected)),
    }
}

fn check_range(field: &Field, ordered: bool) -> Result<(), OptionError> {
    let invalid = || OptionError::new(format!("fields.{}.max", field.name()), "a number not less than min");
    ordered.then_some(()).ok_or_else(invalid)
}

/// The salt depends only on the column name, so projection does not change the values.
fn salt(name: &str) -> u64 {
    name.bytes()
        .fold(0, |salt, byte| proffer_units::random::splitmix(salt ^ u64::from(byte)))
}

impl Column {
    fn generate(&self, numbers: &RowNumbers) -> ArrayRef {
        let rng = |number| RowRng::new(number, self.salt);
        match self.kind {
            FieldKind::Sequence { start, step } => self.cast(
                numbers
                    .all()
                    .map(|number| start.wrapping_add(step.wrapping_mul(number as i64))),
            ),
            FieldKind::Integers { min, span } => self.cast(
                numbers
                    .all()
                    .map(|number| min.wrapping_add(rng(number).next_below(span) as i64)),
            ),
            FieldKind::Floats { min, max } => {
                let floats = numbers.all().map(|number| min + rng(number).next_f64() * (max - min));
                self.cast_array(&(Arc::new(Float64Array::from_iter_values(floats)) as ArrayRef))
            }
            FieldKind::Booleans => {
                let flips = numbers.all().map(|number| Some(rng(number).next_below(2) == 1));
                Arc::new(flips.collect::<BooleanArray>())
            }
            FieldKind::Texts { length } => {
                let texts = numbers.all().map(|number| text(rng(number), length));
                self.cast_array(&(Arc::new(StringArray::from_iter_values(texts)) as ArrayRef))
            }
            FieldKind::Now => self.cast(std::iter::repeat_n(
                unix_time::milliseconds(unix_time::now()),
                numbers.count,
            )),
            FieldKind::Emitted => numbers.emitted(),
        }
    }

    fn cast(&self, values: impl Iterator<Item = i64>) -> ArrayRef {
        // For a TIME, the number is the seconds since midnight.
        let is_time = matches!(self.data_type, DataType::Time64(_));
        let values = values.map(|value| {
            if is_time {
                value.rem_euclid(86_400) * 1_000_000
            } else {
                value
            }
        });
        let values = Int64Array::from_iter_values(values);
        match self.data_type {
            TIMESTAMP_MICROS => timestamp::from_counts(&values, &EVENT_TIME),
            _ => self.cast_array(&(Arc::new(values) as ArrayRef)),
        }
    }

    /// A value out of the type's range becomes NULL.
    fn cast_array(&self, values: &ArrayRef) -> ArrayRef {
        arrow_cast::cast(values, &self.data_type)
            .unwrap_or_else(|_| arrow_array::new_null_array(&self.data_type, values.len()))
    }
}

fn text(mut rng: RowRng, length: usize) -> String {
    (0..length)
        .map(|_| char::from(b'a' + rng.next_below(26) as u8))
        .collect()
}
