//! UNNEST: expands an array to one row per element.

use sqlparser::ast::{Expr as Ast, Spanned};

use super::binder::Binder;
use super::builder::Planner;
use super::error::PlanError;
use super::relation::{Column, Relation, append_fields, named_columns};
use super::table_factor::Alias;
use crate::batch::{DataType, Field};
use crate::expr::type_name;
use crate::plan::Kind;

#[derive(Debug)]
pub(super) struct UnnestClause<'a> {
    pub(super) array: &'a Ast,
    pub(super) alias: Option<&'a Alias<'a>>,
    pub(super) with_ordinality: bool,
}

impl Planner {
    /// Adds an unnest node. If `outer` is true, as in a LEFT JOIN, a row whose array has no elements is kept.
    pub(super) fn unnest(
        &mut self,
        mut relation: Relation,
        unnested: &UnnestClause<'_>,
        outer: bool,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let span = unnested.array.span();
        let array = Binder::new(&relation.columns).bind(unnested.array)?;
        let DataType::List(item) = array.data_type().clone() else {
            return plan_err!(
                span,
                "UNNEST expects an ARRAY, found {}; convert JSON text with CAST(... AS ARRAY<VARCHAR>)",
                type_name(array.data_type())
            );
        };
        let (node, indices) = self.materialize(relation.node, &[array], scope)?;
        let mut fields: Vec<Field> = match item.data_type() {
            DataType::Struct(fields) => fields.iter().map(|field| field.as_ref().clone()).collect(),
            other => {
                let name = unnested.alias.map_or("element", |alias| alias.name);
                vec![Field::new(name, other.clone(), true)]
            }
        };
        if unnested.with_ordinality {
            fields.push(Field::new("ordinality", DataType::Int64, true));
        }
        let names = unnested.alias.map_or(&[][..], |alias| &alias.columns);
        if let (Some(first), true) = (names.first(), names.len() != fields.len()) {
            return plan_err!(
                first.span,
                "{} column names are given, but UNNEST returns {} columns",
                names.len(),
                fields.len()
            );
        }
        for (field, name) in fields.iter_mut().zip(names) {
            field.set_name(&name.value);
        }
        let fields = fields.into_iter().map(|field| field.with_nullable(true));
        let (schema, input_width) = (append_fields(&self.schema(node), fields), self.width(node));
        let kind = Kind::Unnest {
            column: indices[0],
            kept: (0..input_width).collect(),
            outer,
            number: unnested.with_ordinality,
        };
        relation.node = self.push_unary(&format!("{scope}.unnest"), node, schema.clone(), kind)?;
        relation.primary_key.clear();
        for (name, expr) in named_columns(&schema).skip(input_width) {
            relation.columns.push(Column {
                table: unnested.alias.map(|alias| alias.name.to_owned()),
                ..Column::new(name, expr)
            });
        }
        Ok(relation)
    }
}
