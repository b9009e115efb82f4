//! The SQL columns for an Avro schema.

use super::schema::{Schema, Temporal, Type, TypeId};
use crate::batch::{DataType, EVENT_TIME, Field, TIME};
use crate::format::binary::TypeBudget;

impl Schema {
    /// The columns that hold the fields of the schema's record types.
    pub(crate) fn columns(&self) -> Vec<Field> {
        let mut budget = TypeBudget::default();
        let records = self.branches(&self.root).iter();
        records.flat_map(|id| self.fields(*id, &[], &mut budget)).collect()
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
        let Some(id) = self.non_null(id).filter(|id| !parents.contains(id)) else {
            return DataType::Utf8;
        };
        match &self.types[id] {
            Type::Boolean => DataType::Boolean,
            Type::Int(Some(unit)) | Type::Long(Some(unit)) => match unit {
                Temporal::Date => DataType::Date32,
                Temporal::Time(_) => TIME,
                Temporal::Timestamp(_) => EVENT_TIME,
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
