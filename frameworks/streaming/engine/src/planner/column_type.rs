//! Maps SQL type names to Arrow types.

use sqlparser::ast::{
    ArrayElemTypeDef, CharLengthUnits, CharacterLength, DataType as SqlType, ExactNumberInfo, StructField,
};

use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS};
use crate::expr::{INTERVAL, compat, list_of};

pub(super) fn data_type(data_type: &SqlType) -> Result<DataType, String> {
    let decimal = |precision: u64, scale: i64| {
        let fits = (1..=38).contains(&precision) && (0..=precision as i64).contains(&scale);
        let decimal_type = DataType::Decimal128(precision.min(38) as u8, scale.clamp(0, 38) as i8);
        fits.then_some(decimal_type).ok_or_else(|| {
            "DECIMAL precision must be between 1 and 38, and its scale between 0 and the precision".to_owned()
        })
    };
    Ok(match data_type {
        SqlType::Boolean | SqlType::Bool => DataType::Boolean,
        SqlType::TinyInt(_)
        | SqlType::SmallInt(_)
        | SqlType::Int(_)
        | SqlType::Integer(_)
        | SqlType::Int2(_)
        | SqlType::Int4(_) => DataType::Int32,
        SqlType::BigInt(_) | SqlType::Int8(_) | SqlType::Int64 => DataType::Int64,
        SqlType::Float(_) | SqlType::Real | SqlType::Float4 | SqlType::Float8 | SqlType::Float64 => DataType::Float64,
        SqlType::Double(_) | SqlType::DoublePrecision => DataType::Float64,
        SqlType::Decimal(info) | SqlType::Numeric(info) | SqlType::Dec(info) => match info {
            ExactNumberInfo::None => decimal(38, 9)?,
            ExactNumberInfo::Precision(precision) => decimal(*precision, 0)?,
            ExactNumberInfo::PrecisionAndScale(precision, scale) => decimal(*precision, *scale)?,
        },
        SqlType::Varchar(_) | SqlType::Text | SqlType::String(_) | SqlType::Char(_) | SqlType::CharacterVarying(_) => {
            DataType::Utf8
        }
        SqlType::Timestamp(Some(4..=9), _) | SqlType::Datetime(Some(4..=9)) if compat::MICROSECONDS.applies() => {
            TIMESTAMP_MICROS
        }
        SqlType::Timestamp(precision, _) | SqlType::Datetime(precision)
            if precision.is_none_or(|precision| precision <= 9) =>
        {
            EVENT_TIME
        }
        SqlType::Date => DataType::Date32,
        SqlType::Time(precision, _) if precision.is_none_or(|precision| precision <= 9) => TIME,
        SqlType::Bytes(_) | SqlType::Bytea | SqlType::Varbinary(_) | SqlType::Binary(_) | SqlType::Blob(_) => {
            DataType::Binary
        }
        SqlType::Uuid => DataType::Utf8,
        SqlType::Array(
            ArrayElemTypeDef::AngleBracket(element)
            | ArrayElemTypeDef::SquareBracket(element, _)
            | ArrayElemTypeDef::Parenthesis(element)
            | ArrayElemTypeDef::Qualified(element, _),
        ) => list_of(self::data_type(element)?),
        SqlType::Struct(fields, _) => {
            let field = |(index, field): (usize, &StructField)| {
                let name = field
                    .field_name
                    .as_ref()
                    .map_or_else(|| format!("f{index}"), |name| name.value.clone());
                Ok(Field::new(name, self::data_type(&field.field_type)?, true))
            };
            let fields = fields
                .iter()
                .enumerate()
                .map(field)
                .collect::<Result<Vec<Field>, String>>()?;
            DataType::Struct(fields.into())
        }
        // Stored as JSON text.
        SqlType::Map(..) | SqlType::JSON | SqlType::JSONB => DataType::Utf8,
        other => {
            return Err(format!(
                "unsupported type {other}; supported types: BOOLEAN, INT, BIGINT, DOUBLE, DECIMAL(p, s), \
                 VARCHAR, BYTES, DATE, TIME, ARRAY<...>, ROW<name TYPE, ...>, TIMESTAMP (UTC, in milliseconds), TIMESTAMP(6)"
            ));
        }
    })
}

/// Returns the part of a type that would change values, and that CAST does not apply. `is_nested` is true for the
/// type of an element or a field.
pub(super) fn unapplied_modifier(data_type: &SqlType, is_nested: bool) -> Option<&SqlType> {
    let is_unapplied = match data_type {
        SqlType::Array(
            ArrayElemTypeDef::AngleBracket(element)
            | ArrayElemTypeDef::SquareBracket(element, _)
            | ArrayElemTypeDef::Parenthesis(element)
            | ArrayElemTypeDef::Qualified(element, _),
        ) => return unapplied_modifier(element, true),
        SqlType::Struct(fields, _) => {
            let mut fields = fields.iter();
            return fields.find_map(|field| unapplied_modifier(&field.field_type, true));
        }
        SqlType::Varchar(Some(CharacterLength::IntegerLength { length: _, unit }))
        | SqlType::Char(Some(CharacterLength::IntegerLength { length: _, unit }))
        | SqlType::CharacterVarying(Some(CharacterLength::IntegerLength { length: _, unit })) => {
            is_nested || *unit == Some(CharLengthUnits::Octets)
        }
        SqlType::String(Some(_))
        | SqlType::Timestamp(Some(0..=2), _)
        | SqlType::Datetime(Some(0..=2))
        | SqlType::Time(Some(0..=3), _) => is_nested,
        SqlType::Float(ExactNumberInfo::PrecisionAndScale(..))
        | SqlType::Double(ExactNumberInfo::PrecisionAndScale(..))
        | SqlType::Bytes(Some(_))
        | SqlType::Varbinary(Some(_))
        | SqlType::Binary(Some(_))
        | SqlType::Blob(Some(_)) => true,
        _ => false,
    };
    is_unapplied.then_some(data_type)
}

pub(super) fn is_storable(data_type: &DataType) -> bool {
    *data_type != INTERVAL && *data_type != DataType::Null
}
