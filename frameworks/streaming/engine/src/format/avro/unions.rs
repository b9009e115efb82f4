//! The branches of Avro unions, and how a value keeps its branch.
//!
//! A value is *tagged* if it is wrapped in an object with one member, which is named after its branch:
//! `{"Paid": {"amount": 10}}`. The declared type decides this. A ROW whose fields name branches gets tagged values, and
//! any other ROW gets the fields of whichever branch is present.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_schema::Fields;

use super::schema::{Schema, Type, TypeId};
use crate::batch::{DataType, Field};
use crate::format::binary::find_field;

impl Schema {
    /// The index of the declared field that has the name of a branch, with or without its namespace.
    pub(super) fn field_named_after(&self, union: TypeId, branch: TypeId, declared: &Fields) -> Option<usize> {
        let find = |name: &str| find_field(field_names(declared), name);
        find(self.type_name(branch)).or_else(|| find(self.branch_name(union, branch)))
    }

    /// The index of the declared field that stands for a whole branch.
    pub(super) fn branch_field(&self, union: TypeId, branch: TypeId, declared: &Fields) -> Option<usize> {
        let index = self.field_named_after(union, branch, declared)?;
        let (field, has_several) = (&declared[index], self.has_several_branches(union));
        let is_branch = match &self.types[branch] {
            // In `Email { email }`, the name means the record only if the record's field is declared inside it.
            Type::Record(fields) => {
                let names = fields.iter().map(|field| field.name.as_str());
                find_field(names, field.name()).is_none_or(|namesake| {
                    let is_exact = fields[namesake].name == *field.name();
                    member(field.data_type(), field.name()).is_some() && (has_several || !is_exact)
                })
            }
            // The name may be that of a key.
            Type::Map(_) => has_several,
            _ => true,
        };
        is_branch.then_some(index)
    }

    /// Returns true if a ROW has fields for branches, and none for a field of a branch. This can hold for a type with
    /// one branch too, which later versions of the schema extend.
    pub(super) fn is_tagged_in_row(&self, union: TypeId, declared: &Fields) -> bool {
        let is_field = |index: usize| self.has_field_named(union, declared[index].name());
        let branch_fields = self.value_branches(&union).filter_map(|branch| {
            let index = self.branch_field(union, branch, declared)?;
            // For `[Customer, Order { customer }]`, the spelling decides.
            (self.is_exact_name(union, branch, declared[index].name()) || !is_field(index)).then_some(index)
        });
        let branch_fields: Vec<_> = branch_fields.collect();
        let mut others = (0..declared.len()).filter(|index| !branch_fields.contains(index));
        !branch_fields.is_empty() && !others.any(is_field)
    }

    pub(super) fn is_exact_name(&self, union: TypeId, branch: TypeId, name: &str) -> bool {
        name == self.branch_name(union, branch) || name == self.type_name(branch)
    }

    /// Returns true if a branch is a record with a field of exactly this name.
    pub(super) fn has_field_named(&self, union: TypeId, name: &str) -> bool {
        let mut types = self.value_branches(&union).map(|id| &self.types[id]);
        types.any(|branch| matches!(branch, Type::Record(fields) if fields.iter().any(|field| field.name == name)))
    }
}

fn field_names(fields: &Fields) -> impl Iterator<Item = &str> + Clone {
    fields.iter().map(|field| field.name().as_str())
}

/// The field of a ROW type that a name selects.
fn member<'a>(row: &'a DataType, name: &str) -> Option<&'a Field> {
    let DataType::Struct(fields) = row else { return None };
    find_field(field_names(fields), name).map(|index| &*fields[index])
}

/// The tags of the values of one Avro type for one declared type. JSON text has no plan.
#[derive(Debug)]
pub(super) struct TagPlan {
    /// Sorted by type.
    branches: Vec<(TypeId, BranchPlan)>,
}

#[derive(Debug, Default)]
pub(super) struct BranchPlan {
    pub(super) tag: Option<String>,
    /// The plan of each field of a record, of the elements of an array, or of each of `keys`.
    children: Vec<Option<Arc<TagPlan>>>,
    /// The fields of the ROW that a map is read as.
    keys: Option<Vec<String>>,
}

impl TagPlan {
    /// Returns `None` for a VARCHAR.
    pub(super) fn new(schema: &Schema, id: TypeId, declared: &DataType) -> Option<Arc<TagPlan>> {
        let plans = HashMap::new();
        TagPlanner { schema, plans }.plan(id, declared)
    }

    /// Returns `None` for `null`.
    pub(super) fn branch(&self, id: TypeId) -> Option<&BranchPlan> {
        let index = self.branches.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&self.branches[index].1)
    }

    pub(super) fn has_tags(&self) -> bool {
        self.branches.iter().any(|(_, branch)| branch.tag.is_some())
    }
}

impl BranchPlan {
    /// The plan of the child at `index`. The elements of an array have no `name`.
    pub(super) fn child(&self, index: usize, name: Option<&str>) -> Option<&TagPlan> {
        let index = match (&self.keys, name) {
            (Some(keys), Some(name)) => find_field(keys.iter().map(String::as_str), name)?,
            (_, Some(_)) => index,
            (_, None) => 0,
        };
        self.children.get(index)?.as_deref()
    }
}

struct TagPlanner<'a> {
    schema: &'a Schema,
    /// The plans by type and by the address of the declared type. Without sharing, their number could be exponential.
    plans: HashMap<(TypeId, *const DataType), Arc<TagPlan>>,
}

impl TagPlanner<'_> {
    fn plan(&mut self, id: TypeId, declared: &DataType) -> Option<Arc<TagPlan>> {
        let (schema, key) = (self.schema, (id, std::ptr::from_ref(declared)));
        if *declared == DataType::Utf8 || self.plans.contains_key(&key) {
            return self.plans.get(&key).cloned();
        }
        let mut branches: Vec<_> = schema.value_branches(&id).collect();
        branches.sort_unstable();
        branches.dedup();
        let tagged_row = match declared {
            DataType::Struct(fields) if schema.is_tagged_in_row(id, fields) => Some(fields),
            _ => None,
        };
        let branches = branches.into_iter().map(|branch| {
            let Some(fields) = tagged_row else {
                return (branch, self.untagged(branch, declared));
            };
            let field = schema.field_named_after(id, branch, fields).map(|index| &fields[index]);
            let mut plan = field.map_or_else(BranchPlan::default, |field| self.untagged(branch, field.data_type()));
            plan.tag = Some(field.map_or(schema.type_name(branch), |field| field.name()).to_owned());
            (branch, plan)
        });
        let branches = branches.collect();
        let plan = Arc::new(TagPlan { branches });
        self.plans.insert(key, Arc::clone(&plan));
        Some(plan)
    }

    fn untagged(&mut self, branch: TypeId, declared: &DataType) -> BranchPlan {
        let mut plan = BranchPlan::default();
        match (&self.schema.types[branch], declared) {
            (Type::Array(item), DataType::List(element)) => plan.children.push(self.plan(*item, element.data_type())),
            (Type::Record(fields), DataType::Struct(_)) => {
                for field in fields {
                    let member = member(declared, &field.name);
                    plan.children
                        .push(member.and_then(|member| self.plan(field.type_id, member.data_type())));
                }
            }
            (Type::Map(value), DataType::Struct(fields)) => {
                plan.children = fields
                    .iter()
                    .map(|field| self.plan(*value, field.data_type()))
                    .collect();
                plan.keys = Some(field_names(fields).map(str::to_owned).collect());
            }
            _ => {}
        }
        plan
    }
}
