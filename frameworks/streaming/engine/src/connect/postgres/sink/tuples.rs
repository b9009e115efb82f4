//! Reading of the tuples in a commit handle. A tuple in the binary COPY format is a 16-bit number of fields, and each
//! field's 32-bit length (-1 for NULL) and bytes.

use arrow_array::temporal_conversions::{date32_to_datetime, time64us_to_time, timestamp_us_to_datetime};
use serde_json::Value;
use tokio_postgres::types::{Kind, Type};

use super::super::encode::{EPOCH_DAYS, EPOCH_MS};
use super::super::numeric;
use crate::batch::ROW_TEXT_BYTES_MAX;

const LENGTH_BYTES: usize = 4;
/// The length of an array's header, which has one dimension.
const ARRAY_HEADER_BYTES: usize = 20;

/// Takes a field with its length from the start of `bytes`.
fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(i32::from_be_bytes(*bytes.first_chunk()?)).unwrap_or(0);
    bytes.split_off(..LENGTH_BYTES + length)
}

fn fields(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_field(&mut bytes))
}

/// Splits concatenated tuples. Returns `None` unless each has `width` fields.
pub(super) fn split(mut bytes: &[u8], width: usize) -> Option<Vec<&[u8]>> {
    let mut tuples = Vec::new();
    while !bytes.is_empty() {
        let mut rest = bytes.strip_prefix(&u16::try_from(width).ok()?.to_be_bytes())?;
        for _ in 0..width {
            take_field(&mut rest)?;
        }
        tuples.push(bytes.split_off(..bytes.len() - rest.len())?);
    }
    Some(tuples)
}

/// Appends a tuple with `number` as a further, first field.
pub(super) fn put_numbered(tuple: &[u8], number: u32, output: &mut Vec<u8>) {
    output.extend_from_slice(&(u16::from_be_bytes([tuple[0], tuple[1]]) + 1).to_be_bytes());
    output.extend_from_slice(&4_u32.to_be_bytes());
    output.extend_from_slice(&number.to_be_bytes());
    output.extend_from_slice(&tuple[2..]);
}

/// Returns a tuple of some fields of another.
pub(super) fn project(tuple: &[u8], columns: &[usize]) -> Vec<u8> {
    let fields: Vec<&[u8]> = fields(&tuple[2..]).collect();
    let selected = columns.iter().flat_map(|column| fields[*column]).copied();
    (columns.len() as u16)
        .to_be_bytes()
        .into_iter()
        .chain(selected)
        .collect()
}

/// Formats a tuple as a JSON object, truncated if it is long. `columns` has the name and the wire type of each field.
pub(super) fn text<'a>(tuple: &[u8], columns: impl Iterator<Item = &'a (String, u32)>) -> String {
    let members = columns.zip(fields(&tuple[2..])).map(|((name, oid), field)| {
        let value = Type::from_oid(*oid).and_then(|wire| value(field, &wire));
        format!("{}:{}", Value::from(&**name), value.unwrap_or_default())
    });
    let mut text = format!("{{{}}}", members.collect::<Vec<_>>().join(","));
    text.truncate(text.floor_char_boundary(ROW_TEXT_BYTES_MAX));
    text
}

fn value(field: &[u8], wire: &Type) -> Option<Value> {
    let (length, bytes) = field.split_first_chunk()?;
    if i32::from_be_bytes(*length) < 0 {
        return None;
    }
    let int = || bytes.try_into().ok().map(i32::from_be_bytes);
    let long = || bytes.try_into().ok().map(i64::from_be_bytes);
    Some(match *wire {
        Type::BOOL => (bytes == [1]).into(),
        Type::INT4 => int()?.into(),
        Type::INT8 => long()?.into(),
        Type::FLOAT8 => match f64::from_bits(long()?.cast_unsigned()) {
            number if number.is_finite() => number.into(),
            number => number.to_string().into(),
        },
        Type::NUMERIC => {
            let mut digits = Vec::new();
            numeric::write_text(bytes, &mut digits)?;
            String::from_utf8(digits).ok()?.into()
        }
        Type::BYTEA => Value::String(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
        Type::TIMESTAMPTZ => format!(
            "{:?}",
            timestamp_us_to_datetime(long()?.checked_add(EPOCH_MS * 1_000)?)?
        )
        .into(),
        Type::DATE => date32_to_datetime(int()?.checked_add(EPOCH_DAYS)?)?
            .date()
            .to_string()
            .into(),
        Type::TIME => time64us_to_time(long()?).map_or("24:00:00".into(), |time| time.to_string().into()),
        Type::JSON => serde_json::from_slice(bytes).ok()?,
        _ => match wire.kind() {
            Kind::Array(element) => fields(bytes.get(ARRAY_HEADER_BYTES..)?)
                .map(|field| value(field, element))
                .collect(),
            _ => String::from_utf8_lossy(bytes).into(),
        },
    })
}
