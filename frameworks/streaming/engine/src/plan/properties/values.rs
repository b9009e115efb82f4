//! The effect of expressions on unique keys: values that identify a key column, and columns that are constant.

use super::{KEYS_MAX, Key, Properties, projected};
use crate::batch::{DataType, EVENT_TIME, TIMESTAMP_MICROS};
use crate::expr::{Comparison, Expr, Function, compat};
use crate::plan::{Kind, Node, Step};

/// Maps unique keys through a projection. A key that the projection has in several forms becomes several keys.
pub(super) fn projected_keys(keys: &[Key], exprs: &[Expr]) -> Vec<Key> {
    // The keys of unchanged columns come first, because only a limited number is kept.
    let mut found: Vec<Key> = keys.iter().filter_map(|key| projected(key, exprs)).collect();
    for key in keys.iter().filter(|_| compat::DERIVED_UNIQUE_KEYS.applies()) {
        let mut forms = vec![Key::new()];
        for column in key {
            let choices = identifying_columns(*column, exprs);
            let extended = |form: &Key| Vec::from_iter(choices.iter().map(|choice| [&form[..], choice].concat()));
            forms = forms.iter().flat_map(extended).take(KEYS_MAX).collect();
        }
        forms.retain(|form| !found.contains(form));
        found.extend(forms);
    }
    found
}

/// Returns the sets of a projection's columns that differ whenever an input column does.
fn identifying_columns(column: usize, exprs: &[Expr]) -> Vec<Key> {
    let is_column = |expr: &Expr| without_lossless_casts(expr).as_column() == Some(column);
    let is_null_test = |expr: &Expr| matches!(expr.as_call(), Some((Function::IsNull, [value])) if is_column(value));
    let identifying = |(index, expr): (usize, &Expr)| match expr.as_call() {
        _ if is_column(expr) => Some(vec![index]),
        // These two are the keys of a join by IS NOT DISTINCT FROM.
        Some((Function::Coalesce, [value, _])) if is_column(value) => {
            Some(vec![index, exprs.iter().position(is_null_test)?])
        }
        _ => None,
    };
    exprs.iter().enumerate().filter_map(identifying).collect()
}

/// Skips the casts that keep distinct values distinct.
fn without_lossless_casts(expr: &Expr) -> &Expr {
    match expr.as_call() {
        Some((Function::Cast, [value])) if is_lossless(value.data_type(), expr.data_type()) => {
            without_lossless_casts(value)
        }
        _ => expr,
    }
}

fn is_lossless(from: &DataType, to: &DataType) -> bool {
    // The digits before and after the point that any value of the type can have.
    let digits = |data_type: &DataType| match *data_type {
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::Decimal128(precision, scale) => Some((i32::from(precision) - i32::from(scale), scale)),
        _ => None,
    };
    match (from, to) {
        (DataType::Int32, DataType::Int64 | DataType::Float64)
        | (DataType::Boolean, DataType::Int32 | DataType::Int64 | DataType::Utf8)
        | (DataType::Date32, DataType::Utf8 | &EVENT_TIME | &TIMESTAMP_MICROS)
        | (&EVENT_TIME, &TIMESTAMP_MICROS) => true,
        (_, DataType::Utf8) => digits(from).is_some(),
        (_, DataType::Decimal128(..)) => {
            let both = digits(from).zip(digits(to));
            both.is_some_and(|(from, to)| from.0 <= to.0 && from.1 <= to.1)
        }
        _ => false,
    }
}

/// Returns the output columns of a node that have the same value in all rows.
pub(super) fn constants(node: &Node, inputs: &[&Properties]) -> Vec<usize> {
    let is_constant = |column: usize| inputs[0].constants.contains(&column);
    let among = |columns: &[usize]| Vec::from_iter((0..columns.len()).filter(|index| is_constant(columns[*index])));
    match &node.kind {
        Kind::Project(exprs) => {
            let is_constant = |expr: &Expr| {
                expr.as_literal().is_some() || without_lossless_casts(expr).as_column().is_some_and(is_constant)
            };
            (0..exprs.len()).filter(|index| is_constant(&exprs[*index])).collect()
        }
        Kind::Filter(condition) => [inputs[0].constants.clone(), equated_columns(condition)].concat(),
        Kind::Aggregate { keys, .. } => among(keys),
        Kind::Changing(changing) => match &changing.step {
            Step::Group { keys, .. } => among(keys),
            Step::First { columns, .. } => among(columns),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Returns the columns that a condition equates with a literal.
fn equated_columns(condition: &Expr) -> Vec<usize> {
    match condition.as_call() {
        Some((Function::And, both)) => both.iter().flat_map(equated_columns).collect(),
        // Two DOUBLEs can be equal and differ in the sign of zero.
        Some((Function::Compare(Comparison::Equal), [left, right])) if *left.data_type() != DataType::Float64 => {
            let column =
                |(value, other): (&Expr, &Expr)| other.as_literal().and(without_lossless_casts(value).as_column());
            [(left, right), (right, left)].into_iter().filter_map(column).collect()
        }
        _ => Vec::new(),
    }
}
