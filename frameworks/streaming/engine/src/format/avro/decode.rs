//! Decoding of Avro records into the declared columns.

use std::sync::Arc;

use super::datum::{DatumReader, LogicalTypes};
use super::schema::{Field, Schema, Type, TypeId};
use super::unions::TagPlan;
use crate::batch::DataType;
use crate::format::binary::RowBuilder;
use crate::format::column_lookup::{ColumnLookup, NameMatch};
use crate::format::{Columns, DecodeError, JsonMapping};

/// Decodes records of one Avro writer schema into columns.
#[derive(Debug)]
pub(in crate::format) struct RecordReader {
    schema: Arc<Schema>,
    /// The plan of each record type. There are several if the schema is a union.
    records: Vec<(TypeId, Result<RecordPlan, DecodeError>)>,
    tags_text: bool,
}

/// The decoding of one record type.
#[derive(Debug)]
struct RecordPlan {
    fields: Vec<FieldPlan>,
    /// The column that is named after the type, and gets the whole record.
    whole: Option<(usize, Option<Arc<TagPlan>>)>,
}

/// The decoding of one field.
#[derive(Debug)]
struct FieldPlan {
    type_id: TypeId,
    /// The index of the column, or `None` to skip the field.
    column: Option<usize>,
    logical: LogicalTypes,
    tags: Option<Arc<TagPlan>>,
    /// True if even a scalar is wrapped in an object with the name of its branch.
    is_tagged: bool,
}

impl RecordReader {
    /// Fails unless some record type of the schema has a field that matches a declared column.
    pub(in crate::format) fn new(schema: &Arc<Schema>, columns: &Columns) -> Result<RecordReader, DecodeError> {
        let mut branches = schema.branches(&schema.root).to_vec();
        branches.sort_unstable();
        branches.dedup();
        let record_columns = branches
            .iter()
            .filter_map(|id| Some((*id, record_column(schema, *id, columns)?)));
        let record_columns: Vec<_> = record_columns.collect();
        let record = |id: &TypeId| match &schema.types[*id] {
            Type::Record(fields) => Some((*id, record_plan(schema, (*id, fields), columns, &record_columns))),
            _ if columns.is_key && columns.wanted().fields().len() == 1 => {
                let fields = vec![FieldPlan {
                    type_id: *id,
                    column: Some(0),
                    logical: logical(schema, *id, columns.wanted().field(0).data_type()),
                    tags: None,
                    is_tagged: false,
                }];
                Some((*id, Ok(RecordPlan { fields, whole: None })))
            }
            _ => None,
        };
        let mut records: Vec<_> = branches.iter().filter_map(record).collect();
        if records.iter().all(|(_, plan)| plan.is_err()) {
            return Err(records
                .pop()
                .and_then(|(_, plan)| plan.err())
                .unwrap_or_else(not_a_record));
        }
        Ok(RecordReader {
            schema: Arc::clone(schema),
            records,
            tags_text: columns.json_mapping == JsonMapping::Standard,
        })
    }

    /// Writes the fields of a record to the current row.
    #[inline]
    pub(in crate::format) fn read(&self, record: &[u8], rows: &mut RowBuilder) -> Result<(), DecodeError> {
        let mut datum = DatumReader::new(&self.schema, record);
        datum.tags_text = self.tags_text;
        let root = datum.branch(self.schema.root)?;
        let (_, record_plan) = self
            .records
            .iter()
            .find(|(id, _)| *id == root)
            .ok_or_else(not_a_record)?;
        let record_plan = record_plan.as_ref().map_err(DecodeError::clone)?;
        if let Some((column, tags)) = &record_plan.whole {
            let (mut datum, tags) = (datum.clone(), tags.as_deref());
            rows.put_json(*column, |json| {
                datum.tagged_json((root, root), tags, LogicalTypes::Convert, json)
            })?;
        }
        for plan in &record_plan.fields {
            let Some(column) = plan.column else {
                datum.skip(plan.type_id, 0)?;
                continue;
            };
            let id = datum.branch(plan.type_id)?;
            let scalar = match plan.is_tagged && !matches!(self.schema.types[id], Type::Null) {
                true => None,
                false => datum.scalar(id, plan.logical)?,
            };
            match scalar {
                Some(cell) => rows.put(column, cell)?,
                None => rows.put_json(column, |json| {
                    datum.tagged_json((plan.type_id, id), plan.tags.as_deref(), LogicalTypes::Convert, json)
                })?,
            }
        }
        Ok(datum.finish()?)
    }
}

fn not_a_record() -> DecodeError {
    DecodeError::new("the Avro value is not a record")
}

/// The name of the declared column that stands for a whole record of the top-level type `id`.
fn record_column<'a>(schema: &Schema, id: TypeId, columns: &'a Columns) -> Option<&'a String> {
    let declared = columns.declared().fields();
    let column = &declared[schema.branch_field(schema.root, id, declared)?];
    let name = column.name();
    let can_hold_record = match column.data_type() {
        DataType::Struct(_) => true,
        // For a single type, it is more likely a field that this version of the record lacks.
        DataType::Utf8 => schema.has_several_branches(schema.root),
        _ => false,
    };
    let is_legacy_field = columns.json_mapping == JsonMapping::Legacy && schema.has_field_named(schema.root, name);
    let is_record = matches!(schema.types[id], Type::Record(_)) && schema.is_exact_name(schema.root, id, name);
    (is_record && can_hold_record && !is_legacy_field).then_some(name)
}

/// Plans a record type. `record_columns` has the result of [`record_column`] for all types, which no field may fill.
fn record_plan(
    schema: &Schema,
    (id, fields): (TypeId, &[Field]),
    columns: &Columns,
    record_columns: &[(TypeId, &String)],
) -> Result<RecordPlan, DecodeError> {
    let own_column = record_columns.iter().find(|(other, _)| *other == id);
    let mut field_plans = match field_plans(schema, fields, columns) {
        Err(_) if own_column.is_some() => fields.iter().map(skipped).collect(),
        field_plans => field_plans?,
    };
    let wanted = columns.wanted();
    for plan in &mut field_plans {
        plan.column.take_if(|column| {
            record_columns
                .iter()
                .any(|(_, name)| *name == wanted.field(*column).name())
        });
    }
    let whole = own_column.and_then(|(_, name)| wanted.column_with_name(name));
    Ok(RecordPlan {
        fields: field_plans,
        whole: whole.map(|(index, column)| (index, TagPlan::new(schema, id, column.data_type()))),
    })
}

fn skipped(field: &Field) -> FieldPlan {
    FieldPlan {
        type_id: field.type_id,
        column: None,
        logical: LogicalTypes::Convert,
        tags: None,
        is_tagged: false,
    }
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
    let mut field_plans: Vec<_> = fields.iter().map(skipped).collect();
    let positions = columns.field_indices(names.iter().map(|(_, name)| name.as_str()))?;
    for (column, position) in positions.into_iter().enumerate() {
        let Some(position) = position else { continue };
        let plan = &mut field_plans[names[position].0];
        plan.column = Some(column);
        let (id, declared) = (plan.type_id, columns.wanted().field(column).data_type());
        plan.logical = logical(schema, id, declared);
        plan.tags = TagPlan::new(schema, id, declared);
        let is_tagged_text = || {
            let has_tag = |branch| schema.tag_in_text(id, branch).is_some();
            columns.json_mapping == JsonMapping::Standard && schema.value_branches(&id).any(has_tag)
        };
        plan.is_tagged = plan.tags.as_deref().map_or_else(is_tagged_text, TagPlan::has_tags);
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
