//! Encoding of rows as Avro records.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use serde_json::Value;

use super::datum::write_long;
use super::schema::{Decimal, Field, Schema, Temporal, Type, TypeId};
use crate::batch::SchemaRef;
use crate::encoding::cells::{Cell, Cells};
use crate::format::EncodeError;
use crate::format::binary::{exact_double, field_of_each_column, find_field, rescale, twos_complement};

/// The size limit of an Avro `fixed` type that holds a decimal. Each value is padded to the size of its type.
const DECIMAL_BYTES_MAX: usize = 1_024;

/// Encodes rows as records of one Avro schema.
#[derive(Debug, Clone)]
pub(in crate::format) struct RecordWriter {
    schema: Arc<Schema>,
    fields: Vec<FieldSource>,
}

#[derive(Debug, Clone)]
enum FieldSource {
    Column {
        index: usize,
        type_id: TypeId,
        name: String,
    },
    /// The encoded value of a field without a column.
    Constant(Vec<u8>),
}

impl RecordWriter {
    /// Fails if a column has no field, or if a field without a column needs a value.
    pub(in crate::format) fn new(schema: &Arc<Schema>, columns: &SchemaRef) -> Result<RecordWriter, String> {
        let Type::Record(fields) = &schema.types[schema.root] else {
            return Err("the top-level Avro type is not a record".to_owned());
        };
        let names: Vec<_> = fields.iter().map(|field| field.name.as_str()).collect();
        let positions = field_of_each_column(columns, &names)?;
        let source = |(position, field): (usize, &Field)| {
            if let Some(index) = positions.iter().position(|other| *other == position) {
                let (type_id, name) = (field.type_id, field.name.clone());
                return Ok(FieldSource::Column { index, type_id, name });
            }
            let mut constant = Vec::new();
            let written = schema.write_default(field, &mut constant);
            written.ok_or_else(|| format!("the field {} has neither a column nor a simple default", field.name))?;
            Ok(FieldSource::Constant(constant))
        };
        Ok(RecordWriter {
            schema: Arc::clone(schema),
            fields: fields.iter().enumerate().map(source).collect::<Result<_, String>>()?,
        })
    }

    pub(in crate::format) fn write(
        &self,
        cells: &[Cells<'_>],
        row: usize,
        output: &mut Vec<u8>,
    ) -> Result<(), EncodeError> {
        for field in &self.fields {
            match field {
                FieldSource::Constant(bytes) => output.extend_from_slice(bytes),
                FieldSource::Column { index, type_id, name } => {
                    let cell = cells[*index].at(row);
                    let written = self.schema.write(*type_id, cell, output);
                    written.ok_or_else(|| EncodeError::mismatch(name, cell))?;
                }
            }
        }
        Ok(())
    }
}

impl Schema {
    /// Appends a value. Returns `None` if the type cannot hold it.
    fn write(&self, id: TypeId, cell: Cell<'_>, output: &mut Vec<u8>) -> Option<()> {
        match (&self.types[id], cell) {
            (Type::Union(branches), _) => self.write_branch((id, branches), cell, output)?,
            (Type::Null, Cell::Null) => {}
            (Type::Boolean, Cell::Boolean(value)) => output.push(value.into()),
            (Type::Int(unit), _) => write_long(i32::try_from(to_integer(cell, *unit)?).ok()?.into(), output),
            (Type::Long(unit), _) => write_long(to_integer(cell, *unit)?, output),
            (Type::Float, _) => output.extend((exact_double(cell)? as f32).to_le_bytes()),
            (Type::Double, _) => output.extend(exact_double(cell)?.to_le_bytes()),
            (Type::String, Cell::Text(text)) => write_bytes(text.as_bytes(), None, output)?,
            (Type::Bytes { size, .. }, Cell::Bytes(bytes)) => write_bytes(bytes, *size, output)?,
            (Type::Bytes { size, decimal }, _) => write_decimal(cell, (*decimal)?, *size, output)?,
            (Type::Enum(symbols), Cell::Text(text)) => {
                write_long(symbols.iter().position(|symbol| symbol == text)? as i64, output);
            }
            (Type::Array(item), Cell::Nested(array, row)) => {
                let elements = array.as_list_opt::<i32>()?.value(row);
                let cells = Cells::new(elements.as_ref());
                if !elements.is_empty() {
                    write_long(elements.len() as i64, output);
                }
                (0..elements.len()).try_for_each(|index| self.write(*item, cells.at(index), output))?;
                output.push(0);
            }
            // A ROW cannot be empty, so this is how an empty record is read.
            (Type::Record(fields), Cell::Text("{}")) if fields.is_empty() => {}
            (Type::Record(fields), Cell::Nested(array, row)) => {
                let array = array.as_struct_opt()?;
                let names = array.fields().iter().map(|field| field.name().as_str());
                let mut written = 0;
                for field in fields {
                    let Some(index) = find_field(names.clone(), &field.name) else {
                        self.write_default(field, output)?;
                        continue;
                    };
                    self.write(field.type_id, Cells::new(array.column(index).as_ref()).at(row), output)?;
                    written += 1;
                }
                return (written >= array.num_columns()).then_some(());
            }
            _ => return None,
        }
        Some(())
    }

    /// Appends a value of a union. A ROW whose fields name branches selects the branch of its only non-NULL field.
    fn write_branch(&self, (id, branches): (TypeId, &[TypeId]), cell: Cell<'_>, output: &mut Vec<u8>) -> Option<()> {
        if let Cell::Nested(array, row) = cell
            && let Some(array) = array.as_struct_opt()
            && self.is_tagged_in_row(id, array.fields())
        {
            let mut present = (0..array.num_columns()).filter(|index| array.column(*index).is_valid(row));
            let index = present.next().filter(|_| present.next().is_none())?;
            let cell = Cells::new(array.column(index).as_ref()).at(row);
            return write_union(branches, output, |branch, output| {
                let is_selected = self.field_named_after(id, branch, array.fields()) == Some(index);
                is_selected.then(|| self.write(branch, cell, output))?
            });
        }
        // A `float` would round a DOUBLE, and either would turn an integer into another type.
        let is_last_resort = |branch: TypeId| match self.types[branch] {
            Type::Float => true,
            Type::Double => !matches!(cell, Cell::Double(_)),
            _ => false,
        };
        let start = output.len();
        let preferred =
            |branch, output: &mut Vec<u8>| (!is_last_resort(branch)).then(|| self.write(branch, cell, output))?;
        write_union(branches, output, preferred).or_else(|| {
            output.truncate(start);
            write_union(branches, output, |branch, output| {
                is_last_resort(branch).then(|| self.write(branch, cell, output))?
            })
        })
    }

    /// Appends the default of a field if it is a scalar or empty, and NULL if there is none.
    fn write_default(&self, field: &Field, output: &mut Vec<u8>) -> Option<()> {
        let default = field.default.as_ref().unwrap_or(&Value::Null);
        let write = |id: TypeId, output: &mut Vec<u8>| {
            let cell = match (default, &self.types[id]) {
                (Value::Null, _) => Cell::Null,
                (Value::Bool(value), _) => Cell::Boolean(*value),
                (Value::Number(number), Type::Float | Type::Double) => Cell::Double(number.as_f64()?),
                (Value::Number(number), Type::Int(_) | Type::Long(_)) => {
                    write_long(number.as_i64()?, output);
                    return Some(());
                }
                (Value::String(text), _) => Cell::Text(text),
                (Value::Array(elements), Type::Array(_)) => return elements.is_empty().then(|| output.push(0)),
                (Value::Object(entries), Type::Map(_)) => return entries.is_empty().then(|| output.push(0)),
                _ => return None,
            };
            self.write(id, cell, output)
        };
        match &self.types[field.type_id] {
            Type::Union(branches) => write_union(branches, output, write),
            _ => write(field.type_id, output),
        }
    }
}

/// Writes the first branch that can hold the value.
fn write_union(
    branches: &[TypeId],
    output: &mut Vec<u8>,
    write: impl Fn(TypeId, &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    let start = output.len();
    branches.iter().enumerate().find_map(|(index, branch)| {
        output.truncate(start);
        write_long(index as i64, output);
        write(*branch, output)
    })
}

/// The integer that represents a value: for a date or time, the number of `unit`s.
fn to_integer(cell: Cell<'_>, unit: Option<Temporal>) -> Option<i64> {
    match (cell, unit) {
        (Cell::Integer(count), _) | (Cell::Timestamp(count), None) => Some(count),
        (Cell::Timestamp(ms), Some(Temporal::Timestamp(per_ms))) => ms.checked_mul(per_ms),
        (Cell::TimestampMicros(micros), None | Some(Temporal::Timestamp(1))) => {
            (micros % 1_000 == 0).then_some(micros / 1_000)
        }
        (Cell::TimestampMicros(micros), Some(Temporal::Timestamp(per_ms))) => micros.checked_mul(per_ms / 1_000),
        (Cell::Time(micros), Some(Temporal::Time(per_ms))) => Some(micros.checked_mul(per_ms)? / 1_000),
        (Cell::Date(days), None | Some(Temporal::Date)) => Some(days.into()),
        _ => None,
    }
}

fn write_bytes(bytes: &[u8], size: Option<usize>, output: &mut Vec<u8>) -> Option<()> {
    if size.is_none() {
        write_long(bytes.len() as i64, output);
    }
    output.extend_from_slice(bytes);
    size.is_none_or(|size| size == bytes.len()).then_some(())
}

fn write_decimal(cell: Cell<'_>, decimal: Decimal, size: Option<usize>, output: &mut Vec<u8>) -> Option<()> {
    let units = rescale(cell, decimal.scale)?;
    let digits = units.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1);
    if u64::from(digits) > decimal.precision {
        return None;
    }
    let (bytes, start) = twos_complement(units);
    let bytes = &bytes[start..];
    match size {
        None => write_long(bytes.len() as i64, output),
        Some(size @ ..=DECIMAL_BYTES_MAX) => {
            let sign = if units < 0 { 0xff } else { 0 };
            output.extend(std::iter::repeat_n(sign, size.checked_sub(bytes.len())?));
        }
        Some(_) => return None,
    }
    output.extend_from_slice(bytes);
    Some(())
}
