//! Decoding of Avro records into the declared columns.

use std::sync::Arc;

use super::datum::{DatumReader, LogicalTypes};
use super::schema::{Field, Schema, Type, TypeId};
use crate::batch::DataType;
use crate::format::binary::RowBuilder;
use crate::format::column_lookup::{ColumnLookup, NameMatch};
use crate::format::{Columns, DecodeError};

/// Decodes records of one Avro writer schema into columns.
#[derive(Debug)]
pub(in crate::format) struct RecordReader {
    schema: Arc<Schema>,
    /// The field plans of each record type. There are several if the schema is a union.
    records: Vec<(TypeId, Result<Vec<FieldPlan>, DecodeError>)>,
}

/// The decoding of one field.
#[derive(Debug)]
struct FieldPlan {
    type_id: TypeId,
    /// The index of the column, or `None` to skip the field.
    column: Option<usize>,
    logical: LogicalTypes,
}

impl RecordReader {
    /// Fails unless some record type of the schema has a field that matches a declared column.
    pub(in crate::format) fn new(schema: &Arc<Schema>, columns: &Columns) -> Result<RecordReader, DecodeError> {
        let record = |id: &TypeId| match &schema.types[*id] {
            Type::Record(fields) => Some((*id, field_plans(schema, fields, columns))),
            _ => None,
        };
        let mut branches = schema.branches(&schema.root).to_vec();
        branches.sort_unstable();
        branches.dedup();
        let mut records: Vec<_> = branches.iter().filter_map(record).collect();
        if records.iter().all(|(_, field_plans)| field_plans.is_err()) {
            return Err(records
                .pop()
                .and_then(|(_, field_plans)| field_plans.err())
                .unwrap_or_else(not_a_record));
        }
        Ok(RecordReader {
            schema: Arc::clone(schema),
            records,
        })
    }

    /// Writes the fields of a record to the current row.
    #[inline]
    pub(in crate::format) fn read(&self, record: &[u8], rows: &mut RowBuilder) -> Result<(), DecodeError> {
        let mut datum = DatumReader::new(&self.schema, record);
        let root = datum.branch(self.schema.root)?;
        let (_, field_plans) = self
            .records
            .iter()
            .find(|(id, _)| *id == root)
            .ok_or_else(not_a_record)?;
        for plan in field_plans.as_ref().map_err(DecodeError::clone)? {
            let Some(column) = plan.column else {
                datum.skip(plan.type_id, 0)?;
                continue;
            };
            let id = datum.branch(plan.type_id)?;
            match datum.scalar(id, plan.logical)? {
                Some(cell) => rows.put(column, cell)?,
                None => rows.put_json(column, |json| datum.json(id, LogicalTypes::Convert, json))?,
            }
        }
        Ok(datum.finish()?)
    }
}

fn not_a_record() -> DecodeError {
    DecodeError::new("the Avro value is not a record")
}

/// Matches fields to columns by name. A field whose name is not declared also matches by its aliases.
fn field_plans(schema: &Schema, fields: &[Field], columns: &Columns) -> Result<Vec<FieldPlan>, DecodeError> {
    let lookup = ColumnLookup::new(columns);
    let is_declared = |name: &&String| lookup.find(name.as_bytes()) != NameMatch::Unknown;
    let undeclared = fields
        .iter()
        .enumerate()
        .filter(|(_, field)| !is_declared(&&field.name));
    let aliases = undeclared.filter_map(|(index, field)| Some((index, field.aliases.iter().find(is_declared)?)));
    let names = fields.iter().map(|field| &field.name).enumerate();
    let names: Vec<_> = names.chain(aliases).collect();
    let skipped = |field: &Field| FieldPlan {
        type_id: field.type_id,
        column: None,
        logical: LogicalTypes::Convert,
    };
    let mut field_plans: Vec<_> = fields.iter().map(skipped).collect();
    let positions = columns.field_indices(names.iter().map(|(_, name)| name.as_str()))?;
    for (column, position) in positions.into_iter().enumerate() {
        let Some(position) = position else { continue };
        let plan = &mut field_plans[names[position].0];
        plan.column = Some(column);
        plan.logical = logical(schema, plan.type_id, columns.wanted().field(column).data_type());
    }
    Ok(field_plans)
}

/// Decides whether a field's logical type is converted. An integer column gets the raw number of a date or time, and a
/// BYTES column gets the raw bytes of a decimal.
fn logical(schema: &Schema, id: TypeId, target: &DataType) -> LogicalTypes {
    match (schema.non_null(id).map(|id| &schema.types[id]), target) {
        (Some(Type::Int(_) | Type::Long(_)), DataType::Int32 | DataType::Int64) | (_, DataType::Binary) => {
            LogicalTypes::Ignore
        }
        _ => LogicalTypes::Convert,
    }
}
