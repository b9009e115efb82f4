//! VALUES, and the single row of a SELECT without FROM. Both are planned as a generated sequence of row numbers. Each
//! column of VALUES is a CASE over the row number.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast::{Expr as Ast, Parens, Spanned};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::{Planner, check_column_count};
use super::error::{AtPosition, PlanError};
use super::relation::{Column, Relation, Windows};
use crate::batch::{DataType, Field, Schema};
use crate::expr::{Comparison, Expr, Value, common_type, type_name};
use crate::plan::{Kind, SourceSpec};

const ROWS_MAX: usize = 1_000;

impl Planner {
    /// `VALUES (1, 'a'), (2, 'b')`
    pub(super) fn values(&mut self, rows: &[Parens<Vec<Ast>>], span: Span, scope: &str) -> Result<Relation, PlanError> {
        if rows.len() > ROWS_MAX {
            return plan_err!(
                span,
                "VALUES supports at most {ROWS_MAX} rows; read larger data from a file"
            );
        }
        let width = rows.first().map_or(0, |row| row.len());
        check_column_count(width, span)?;
        let mut columns: Vec<Vec<Expr>> = vec![Vec::new(); width];
        for row in rows {
            if row.len() != width {
                let message = format!(
                    "all rows of VALUES must have the same length: expected {width} columns, found {}",
                    row.len()
                );
                let at = row.first().map_or(span, Ast::span);
                return Err(PlanError::new(at, message));
            }
            for (column, value) in columns.iter_mut().zip(row.iter()) {
                column.push(Binder::new(&[]).bind(value)?);
            }
        }
        let (node, number) = self.sequence_source(rows.len(), scope)?;
        let mut output = Vec::with_capacity(width);
        for (index, values) in (1..).zip(columns) {
            let value = value_by_row_number(&number, values).at(span)?;
            output.push(Column::new(format!("column_{index}"), value));
        }
        Ok(Relation::new(node, output, Windows::None))
    }

    pub(super) fn one_row(&mut self, scope: &str) -> Result<Relation, PlanError> {
        let (node, _) = self.sequence_source(1, scope)?;
        Ok(Relation::new(node, Vec::new(), Windows::None))
    }

    /// Adds a generator source of `rows` rows. Returns its node, and its column of row numbers, which start at 0.
    fn sequence_source(&mut self, rows: usize, scope: &str) -> Result<(usize, Expr), PlanError> {
        let schema = Arc::new(Schema::new(vec![Field::new("number", DataType::Int64, false)]));
        let count = rows.to_string();
        let options = [("connector", "generator"), ("kind", "sequence"), ("rows", &*count)];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let name = format!("{scope}.values");
        let spec = SourceSpec {
            name: name.clone(),
            options: BTreeMap::from(options),
            schema: Arc::clone(&schema),
            used: vec![0],
            computed: Vec::new(),
            watermark: None,
            primary_key: Vec::new(),
        };
        let number = Expr::column(&schema, 0);
        let node = self.push(&name, Vec::new(), schema, None, Kind::Source(spec))?;
        let name = self.nodes[node].name.clone();
        if let Kind::Source(spec) = &mut self.nodes[node].kind {
            spec.name = name;
        }
        Ok((node, number))
    }
}

/// Builds a CASE that selects a value by the row number.
fn value_by_row_number(number: &Expr, values: Vec<Expr>) -> Result<Expr, String> {
    let mut common = DataType::Null;
    for value in &values {
        common = common_type(&common, value.data_type()).ok_or_else(|| {
            let (left, other) = (type_name(&common), type_name(value.data_type()));
            format!("a column of VALUES has the incompatible types {left} and {other}; use CAST")
        })?;
    }
    if common == DataType::Null {
        return Ok(Expr::null(common));
    }
    let mut values = values.into_iter().map(|value| value.cast_to(&common));
    let last = values.next_back().ok_or("VALUES requires at least one row")?;
    let mut branches = Vec::new();
    for (index, value) in (0..).zip(values) {
        let is_this_row = Expr::compare(Comparison::Equal, number.clone(), Expr::literal(Value::BigInt(index)));
        branches.push((is_this_row.map_err(|error| error.message)?, value));
    }
    match branches.is_empty() {
        true => Ok(last),
        false => Expr::case(branches, Some(last)).map_err(|error| error.message),
    }
}
