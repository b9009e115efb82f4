//! The SQL columns for an Avro schema.

use super::schema::{Schema, Temporal, Type, TypeId};
use crate::batch::{DataType, EVENT_TIME, Field, TIME, TIMESTAMP_MICROS};
use crate::format::binary::TypeBudget;

impl Schema {
    /// The columns that hold the fields of the schema's record type, or one column for each of several record types.
    pub(crate) fn columns(&self) -> Vec<Field> {
        let mut budget = TypeBudget::default();
        let records = self.value_branches(&self.root);
        let records: Vec<_> = records
            .filter(|id| matches!(self.types[*id], Type::Record(_)))
            .collect();
        match records[..] {
            [only] => self.fields(only, &[], &mut budget),
            _ => self.branch_columns(self.root, &records, &[], &mut budget),
        }
    }

    fn branch_columns(
        &self,
        union: TypeId,
        branches: &[TypeId],
        parents: &[TypeId],
        budget: &mut TypeBudget,
    ) -> Vec<Field> {
        let parents = [parents, &[union]].concat();
        let column = |id: &TypeId| Field::new(self.branch_name(union, *id), self.sql_type(*id, &parents, budget), true);
        branches.iter().map(column).collect()
    }

    /// The columns for a record type. `parents` are the enclosing types, which are used to detect recursion.
    fn fields(&self, id: TypeId, parents: &[TypeId], budget: &mut TypeBudget) -> Vec<Field> {
        let Type::Record(fields) = &self.types[id] else {
            return Vec::new();
        };
        let parents = [parents, &[id]].concat();
        let columns = fields
            .iter()
            .map(|field| (&field.name, self.sql_type(field.type_id, &parents, budget)));
        columns
            .map(|(name, data_type)| Field::new(name, data_type, true))
            .collect()
    }

    fn sql_type(&self, id: TypeId, parents: &[TypeId], budget: &mut TypeBudget) -> DataType {
        let branches = self.branches(&id).len();
        if self.has_several_branches(id) && !parents.contains(&id) && budget.try_reserve(branches, parents.len()) {
            let branches: Vec<_> = self.value_branches(&id).collect();
            return DataType::Struct(self.branch_columns(id, &branches, parents, budget).into());
        }
        let Some(id) = self.non_null(id).filter(|id| !parents.contains(id)) else {
            return DataType::Utf8;
        };
        match &self.types[id] {
            Type::Boolean => DataType::Boolean,
            Type::Int(Some(unit)) | Type::Long(Some(unit)) => match unit {
                Temporal::Date => DataType::Date32,
                Temporal::Time(_) => TIME,
                Temporal::Timestamp(1) => EVENT_TIME,
                Temporal::Timestamp(_) => TIMESTAMP_MICROS,
            },
            Type::Int(None) => DataType::Int32,
            Type::Long(None) => DataType::Int64,
            Type::Float | Type::Double => DataType::Float64,
            Type::Bytes { decimal: None, .. } => DataType::Binary,
            Type::Bytes {
                decimal: Some(decimal), ..
            } => {
                let precision = decimal.precision.clamp(1, 38) as u8;
                match (0..=precision as i8).contains(&decimal.scale) {
                    true => DataType::Decimal128(precision, decimal.scale),
                    false => DataType::Utf8,
                }
            }
            Type::Array(item) if budget.try_reserve(1, parents.len()) => {
                DataType::new_list(self.sql_type(*item, &[parents, &[id]].concat(), budget), true)
            }
            Type::Record(fields) if budget.try_reserve(fields.len(), parents.len()) => {
                DataType::Struct(self.fields(id, parents, budget).into())
            }
            _ => DataType::Utf8,
        }
    }
}
