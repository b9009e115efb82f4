//! Reading of Avro values. Lengths and counts in the input never cause an allocation. The work is linear in the input's
//! size.

use super::schema::{Schema, Temporal, Type, TypeId};
use super::unions::{BranchPlan, TagPlan};
use crate::encoding::cells::Cell;
use crate::encoding::varint;
use crate::format::binary::{DEPTH_MAX, InvalidValue, JsonWriter, MICROS_PER_DAY, unscaled};

/// A record may contain this many nested values, plus [`VALUES_PER_BYTE`] for each of its bytes. Nulls and empty
/// records take no bytes, so the input's size alone does not bound their number.
const VALUES_MAX: usize = 65_536;
const VALUES_PER_BYTE: usize = 8;
/// The same limit for all records of a container file's block together. Records can take no bytes either.
#[cfg(feature = "avro")]
const BLOCK_VALUES_MAX: usize = 1 << 24;

/// Reads a zigzag varint.
#[inline]
pub(crate) fn read_long(input: &mut &[u8]) -> Option<i64> {
    varint::read(input).map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

/// Appends a zigzag varint.
#[inline]
pub(crate) fn write_long(value: i64, output: &mut Vec<u8>) {
    varint::write(((value << 1) ^ (value >> 63)) as u64, output);
}

/// The treatment of logical types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogicalTypes {
    Convert,
    /// Integers and bytes are returned as they are stored.
    Ignore,
}

/// A cursor in the encoding of one value.
#[derive(Clone)]
pub(super) struct DatumReader<'a> {
    schema: &'a Schema,
    rest: &'a [u8],
    input_len: usize,
    /// The number of nested values so far.
    values: usize,
    /// True if JSON text has the branches of unions.
    pub(super) tags_text: bool,
}

impl<'a> DatumReader<'a> {
    pub(super) fn new(schema: &'a Schema, input: &'a [u8]) -> DatumReader<'a> {
        DatumReader {
            schema,
            rest: input,
            input_len: input.len(),
            values: 0,
            tags_text: false,
        }
    }

    /// The number of bytes read.
    pub(super) fn offset(&self) -> usize {
        self.input_len - self.rest.len()
    }

    /// Fails if input is left.
    pub(super) fn finish(&self) -> Result<(), InvalidValue> {
        self.rest.is_empty().then_some(()).ok_or(InvalidValue::NotAvro)
    }

    #[inline]
    fn long(&mut self) -> Result<i64, InvalidValue> {
        read_long(&mut self.rest).ok_or(InvalidValue::NotAvro)
    }

    #[inline]
    fn unsigned(&mut self) -> Result<usize, InvalidValue> {
        self.long()?.try_into().map_err(|_| InvalidValue::NotAvro)
    }

    /// Reads `size` bytes, or else a length and that many bytes.
    #[inline]
    fn bytes(&mut self, size: Option<usize>) -> Result<&'a [u8], InvalidValue> {
        let size = size.map_or_else(|| self.unsigned(), Ok)?;
        self.rest.split_off(..size).ok_or(InvalidValue::NotAvro)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], InvalidValue> {
        self.bytes(Some(N))?.try_into().map_err(|_| InvalidValue::NotAvro)
    }

    #[inline]
    fn string(&mut self) -> Result<&'a str, InvalidValue> {
        std::str::from_utf8(self.bytes(None)?).map_err(|_| InvalidValue::NotUtf8)
    }

    /// Returns the type of the next value. For a union, reads which branch that is.
    #[inline]
    pub(super) fn branch(&mut self, id: TypeId) -> Result<TypeId, InvalidValue> {
        match &self.schema.types[id] {
            Type::Union(branches) => branches.get(self.unsigned()?).copied().ok_or(InvalidValue::NotAvro),
            _ => Ok(id),
        }
    }

    /// Reads a value of a type from [`DatumReader::branch`]. Returns `None`, and reads nothing, for a nested type.
    #[inline(always)]
    pub(super) fn scalar(&mut self, id: TypeId, logical: LogicalTypes) -> Result<Option<Cell<'a>>, InvalidValue> {
        Ok(Some(match &self.schema.types[id] {
            Type::Null => Cell::Null,
            Type::Boolean => match self.array()? {
                [byte @ (0 | 1)] => Cell::Boolean(byte == 1),
                _ => return Err(InvalidValue::NotAvro),
            },
            Type::Int(Some(unit)) | Type::Long(Some(unit)) if logical == LogicalTypes::Convert => {
                temporal(self.long()?, *unit)
            }
            Type::Int(_) | Type::Long(_) => Cell::Integer(self.long()?),
            Type::Float => Cell::Double(f32::from_le_bytes(self.array()?).into()),
            Type::Double => Cell::Double(f64::from_le_bytes(self.array()?)),
            Type::String => Cell::Text(self.string()?),
            Type::Bytes {
                size,
                decimal: Some(decimal),
            } if logical == LogicalTypes::Convert => Cell::Decimal(unscaled(self.bytes(*size)?)?, decimal.scale),
            Type::Bytes { size, .. } => Cell::Bytes(self.bytes(*size)?),
            Type::Enum(symbols) => Cell::Text(symbols.get(self.unsigned()?).ok_or(InvalidValue::NotAvro)?),
            Type::Array(_) | Type::Map(_) | Type::Record(_) | Type::Union(_) => return Ok(None),
        }))
    }

    /// Skips a value.
    #[inline]
    pub(super) fn skip(&mut self, id: TypeId, depth: usize) -> Result<(), InvalidValue> {
        let id = self.branch(id)?;
        match &self.schema.types[id] {
            Type::String => self.bytes(None).map(drop),
            _ if self.scalar(id, LogicalTypes::Ignore)?.is_some() => Ok(()),
            _ => self.skip_nested(id, depth),
        }
    }

    fn skip_nested(&mut self, id: TypeId, depth: usize) -> Result<(), InvalidValue> {
        if depth == DEPTH_MAX {
            return Err(InvalidValue::TooDeep);
        }
        self.for_each_child(id, |datum, _, child| datum.skip(child, depth + 1))
    }

    /// Converts a value of a type from [`DatumReader::branch`] to JSON.
    pub(super) fn json(
        &mut self,
        id: TypeId,
        logical: LogicalTypes,
        json: &mut JsonWriter,
    ) -> Result<(), InvalidValue> {
        self.untagged_json(id, None, logical, json)
    }

    /// Converts a value of a branch of the type `union` to JSON, with the tags that `plan` or JSON text asks for.
    pub(super) fn tagged_json(
        &mut self,
        (union, branch): (TypeId, TypeId),
        plan: Option<&TagPlan>,
        logical: LogicalTypes,
        json: &mut JsonWriter,
    ) -> Result<(), InvalidValue> {
        let branch_plan = plan.and_then(|plan| plan.branch(branch));
        let tag = match plan {
            Some(_) => branch_plan.and_then(|plan| plan.tag.as_deref()),
            None if self.tags_text => self.schema.tag_in_text(union, branch),
            None => None,
        };
        let Some(tag) = tag else {
            return self.untagged_json(branch, branch_plan, logical, json);
        };
        json.nested(*b"{}", |json| {
            json.name(tag);
            self.untagged_json(branch, branch_plan, logical, json)
        })
    }

    fn untagged_json(
        &mut self,
        id: TypeId,
        plan: Option<&BranchPlan>,
        logical: LogicalTypes,
        json: &mut JsonWriter,
    ) -> Result<(), InvalidValue> {
        let value_type = &self.schema.types[id];
        if let Type::Float = value_type {
            return json.float(f32::from_le_bytes(self.array()?));
        }
        if let Some(cell) = self.scalar(id, logical)? {
            return json.scalar(cell);
        }
        let brackets = if matches!(value_type, Type::Array(_)) {
            b"[]"
        } else {
            b"{}"
        };
        let mut index = 0;
        json.nested(*brackets, |json| {
            self.for_each_child(id, |datum, name, child| {
                name.inspect(|name| json.name(name));
                let child_plan = plan.and_then(|plan| plan.child(index, name));
                index += 1;
                let branch = datum.branch(child)?;
                datum.tagged_json((child, branch), child_plan, logical, json)
            })
        })
    }

    /// Calls `read` for each element of an array, and with its name for each entry of a map and field of a record.
    fn for_each_child(
        &mut self,
        id: TypeId,
        mut read: impl FnMut(&mut DatumReader<'a>, Option<&'a str>, TypeId) -> Result<(), InvalidValue>,
    ) -> Result<(), InvalidValue> {
        let mut read = |datum: &mut DatumReader<'a>, name, child| {
            datum.values += 1;
            match datum.values <= VALUES_MAX + VALUES_PER_BYTE * datum.offset() {
                true => read(datum, name, child),
                false => Err(InvalidValue::TooLarge),
            }
        };
        let (child, has_keys) = match &self.schema.types[id] {
            Type::Array(child) => (*child, false),
            Type::Map(child) => (*child, true),
            Type::Record(fields) => {
                let mut fields = fields.iter();
                return fields.try_for_each(|field| read(self, Some(field.name.as_str()), field.type_id));
            }
            _ => return Ok(()),
        };
        while let count @ 1.. = self.block_count()? {
            for _ in 0..count {
                let key = has_keys.then(|| self.string()).transpose()?;
                read(self, key, child)?;
            }
        }
        Ok(())
    }

    /// Reads the header of a block of an array or map. A negative count is followed by the block's size.
    fn block_count(&mut self) -> Result<u64, InvalidValue> {
        let count = self.long()?;
        if count < 0 {
            self.unsigned()?;
        }
        Ok(count.unsigned_abs())
    }
}

#[cfg(feature = "avro")]
impl Schema {
    /// The offsets of the first `count` values in `block`, and then the end of the last one.
    pub(crate) fn datum_bounds(&self, block: &[u8], count: usize) -> Result<Vec<u32>, crate::format::DecodeError> {
        let (mut bounds, mut end, mut values) = (vec![0], 0, 0);
        for _ in 0..count {
            let mut datum = DatumReader::new(self, &block[end..]);
            datum.skip(self.root, 0)?;
            end += datum.offset();
            values += datum.values;
            if values > BLOCK_VALUES_MAX + VALUES_PER_BYTE * end {
                return Err(crate::format::DecodeError::new("it expands to too many values"));
            }
            bounds.push(end as u32);
        }
        Ok(bounds)
    }
}

/// Converts a count of units, rounding down. A count that is out of range stays an integer.
#[inline]
fn temporal(count: i64, unit: Temporal) -> Cell<'static> {
    let converted = match unit {
        Temporal::Timestamp(1) => Some(Cell::Timestamp(count)),
        Temporal::Timestamp(1_000) => Some(Cell::TimestampMicros(count)),
        Temporal::Timestamp(_) => Some(Cell::TimestampNanos(count.into())),
        Temporal::Date => count.try_into().ok().map(Cell::Date),
        Temporal::Time(per_ms) => {
            let micros = count.checked_mul(1_000).map(|count| count.div_euclid(per_ms));
            micros
                .filter(|micros| (0..=MICROS_PER_DAY).contains(micros))
                .map(Cell::Time)
        }
    };
    converted.unwrap_or(Cell::Integer(count))
}

#[cfg(all(test, feature = "avro"))]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_a_block_share_a_limit_on_values() {
        let schema = Schema::parse(r#"{"type": "array", "items": "null"}"#).unwrap();
        // An array of 65,536 nulls.
        let block = b"\x80\x80\x08\0".repeat(1_000);
        assert_eq!(schema.datum_bounds(&block, 2), Ok(vec![0, 4, 8]));
        let error = schema.datum_bounds(&block, 1_000).unwrap_err();
        assert_eq!(error.to_string(), "it expands to too many values");
    }
}
