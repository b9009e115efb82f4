//! The GROUP BY clause: its keys and windows, GROUPING SETS, ROLLUP and CUBE.

use std::collections::HashSet;

use sqlparser::ast::{Expr as Ast, Function as Call, FunctionArguments, GroupByExpr, Select, SelectItem, Spanned};
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::aggregation::{GroupedOutput, NamedAggregate};
use super::binder::Binder;
use super::builder::Planner;
use super::error::{PlanError, reject_if_strict};
use super::relation::{
    self, Column, FIRST_AGGREGATE_COLUMN, Relation, WINDOW_START, Windows, intern, named_columns, uses, window_end,
    window_start,
};
use super::select::whole_number;
use super::window;
use crate::expr::{Expr, Value, compat};

/// Limit on the grouping sets of one SELECT.
const SETS_MAX: usize = 64;

pub(super) struct GroupingSet {
    keys: Vec<Ast>,
    /// The keys of all grouping sets of the SELECT. A key that this set omits is NULL in its rows.
    all: Vec<Ast>,
    /// True if the set comes from GROUPING SETS, ROLLUP or CUBE.
    pub(super) is_explicit: bool,
}

/// The keys of a grouping set, bound to typed expressions.
pub(super) struct Keys {
    /// The keys of this set. `None` if all rows form one group, which exists even for empty input.
    pub(super) by: Option<Vec<Expr>>,
    all: Vec<Expr>,
    /// True if rows are grouped even without an aggregate.
    pub(super) is_grouped: bool,
}

/// The grouping sets of a SELECT. A plain GROUP BY, or none, is one set.
pub(super) fn grouping_sets(select: &Select) -> Result<Vec<GroupingSet>, PlanError> {
    let (by, modifiers) = match &select.group_by {
        GroupByExpr::Expressions(by, modifiers) => (&by[..], modifiers),
        GroupByExpr::All(modifiers) => (&[][..], modifiers),
    };
    if !modifiers.is_empty() {
        let message = "GROUP BY modifiers are not supported; use ROLLUP (...), CUBE (...) or GROUPING SETS (...)";
        return Err(PlanError::new(select.group_by.span(), message).or_at(select.span()));
    }
    let too_many = || plan_err!(select.span(), "too many grouping sets; the maximum is {SETS_MAX}");
    let (mut common_keys, mut sets, mut is_explicit) = (Vec::new(), vec![Vec::new()], false);
    for ast in by {
        let alternatives: Vec<Vec<Ast>> = match ast {
            Ast::GroupingSets(sets) => sets.clone(),
            Ast::Rollup(parts) if parts.len() >= SETS_MAX => return too_many(),
            Ast::Rollup(parts) => (0..=parts.len()).rev().map(|count| parts[..count].concat()).collect(),
            Ast::Cube(parts) if parts.len() > SETS_MAX.ilog2() as usize => return too_many(),
            Ast::Cube(parts) => {
                let set = |set: usize| {
                    let kept = parts.iter().enumerate().filter(|(part, _)| set >> part & 1 == 0);
                    kept.flat_map(|(_, keys)| keys.clone()).collect()
                };
                (0..1 << parts.len()).map(set).collect()
            }
            Ast::Tuple(keys) if compat::STANDARD_GROUPING.applies() => {
                common_keys.extend(keys.iter().cloned());
                continue;
            }
            key => {
                common_keys.push(key.clone());
                continue;
            }
        };
        if sets.len() * alternatives.len() > SETS_MAX {
            return too_many();
        }
        let product = sets
            .iter()
            .flat_map(|set: &Vec<Ast>| alternatives.iter().map(move |extra| [&set[..], extra].concat()));
        (sets, is_explicit) = (product.collect(), true);
    }
    let mut all: Vec<Ast> = Vec::new();
    for key in sets.iter().flatten() {
        intern(&mut all, key);
    }
    let set = |set: Vec<Ast>| GroupingSet {
        keys: [common_keys.clone(), set].concat(),
        all: all.clone(),
        is_explicit,
    };
    Ok(sets.into_iter().map(set).collect())
}

impl Planner {
    /// Binds the keys of a grouping set. If a key is a window function such as TUMBLE, that window is attached to
    /// `relation`.
    pub(super) fn group_by(
        &mut self,
        select: &Select,
        set: &GroupingSet,
        relation: &mut Relation,
        scope: &str,
    ) -> Result<Keys, PlanError> {
        if set.is_explicit && compat::STANDARD_GROUPING.applies() {
            self.separate_columns(relation, scope)?;
        }
        let mut bounds = Vec::new();
        for call in set.keys.iter().filter_map(as_window) {
            if !bounds.is_empty() || matches!(relation.windows, Windows::Pending(_)) {
                return plan_err!(call.span(), "GROUP BY supports only one window");
            }
            let FunctionArguments::List(list) = &call.args else {
                return plan_err!(call.span(), "a window requires a time column and a size");
            };
            let name = call.name.to_string().to_ascii_uppercase();
            super::call_modifiers::check_plain(call)?;
            self.choose_event_time(&name, &list.args, relation, call.name.span())?;
            let pending = self.window(&name, &list.args, relation, call.name.span(), scope)?;
            window::declare_group_window(&name, &list.args, relation)?;
            relation.windows = Windows::Pending(Box::new(pending));
            bounds = vec![window_start(), window_end()];
        }
        let keys = |relation: &Relation| match select.group_by {
            GroupByExpr::All(_) => Ok(group_by_all_keys(select, relation)),
            GroupByExpr::Expressions(..) => {
                let keys = set.keys.iter().filter(|ast| as_window(ast).is_none());
                keys.map(|ast| key(ast, select, relation))
                    .collect::<Result<Vec<Expr>, PlanError>>()
            }
        };
        let mut by = [bounds, keys(relation)?].concat();
        let is_one_group = by.is_empty();
        let by_window = by.iter().any(|key| uses(key, |column| column >= WINDOW_START));
        // In planner version 1, only an aggregate makes a group of all rows.
        let has_clause = !matches!(&select.group_by, GroupByExpr::Expressions(by, _) if by.is_empty());
        let is_grouped = !is_one_group || has_clause && compat::STANDARD_GROUPING.applies();
        if is_grouped && !by_window && matches!(relation.windows, Windows::Pending(_)) {
            // If the keys do not include the window, a row counts once for each window that contains it.
            self.assign_windows(relation, scope)?;
            by = keys(relation)?;
        }
        let all = set.all.iter().map(|ast| key(ast, select, relation));
        Ok(Keys {
            by: (!is_one_group).then_some(by),
            all: all.collect::<Result<_, _>>()?,
            is_grouped,
        })
    }

    /// Gives each column of a relation its own column of the node. Keys are matched by expression. Without separate
    /// columns, a grouping set could not omit a key that is a constant, or that repeats or derives from another key.
    fn separate_columns(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        let schema = self.schema(relation.node);
        let width = schema.fields().len();
        let mut exprs: Vec<(String, Expr)> = named_columns(&schema).collect();
        let (mut seen, mut separated) = (HashSet::new(), Vec::new());
        for column in &mut relation.columns {
            let is_first_use = column.expr.as_column().is_some_and(|index| seen.insert(index));
            // The bounds of windows are recognized by their expressions too.
            let is_window_bound = |index: usize| match &relation.windows {
                Windows::Columns(bounds) if index == bounds.end || Some(index) == bounds.start => true,
                _ => index >= width,
            };
            if !is_first_use && !uses(&column.expr, is_window_bound) {
                exprs.push((column.name.clone(), column.expr.clone()));
                separated.push(column);
            }
        }
        if !separated.is_empty() {
            relation.node = self.project(relation.node, exprs, &format!("{scope}.keys"))?;
            let schema = self.schema(relation.node);
            for (index, column) in (width..).zip(separated) {
                column.expr = Expr::column(&schema, index);
            }
        }
        Ok(())
    }

    /// Groups the rows of a relation. An aggregate that is one of the `selected` columns takes its name.
    pub(super) fn group_with_aggregates(
        &mut self,
        relation: &Relation,
        keys: Keys,
        selected: &[Column],
        calls: Vec<AggregateCall>,
        scope: &str,
    ) -> Result<GroupedOutput, PlanError> {
        let (mut named, mut constants): (Vec<NamedAggregate>, _) = (Vec::new(), Vec::new());
        for (index, call) in calls.into_iter().enumerate() {
            if let Some(key) = call.argument.as_ref().filter(|_| call.is_grouping) {
                let is_present = keys.by.iter().flatten().any(|by| by == key);
                if !is_present && !keys.all.contains(key) {
                    return plan_err!(
                        Span::empty(),
                        "arguments of GROUPING must be GROUP BY keys, but {key} is not"
                    );
                }
                constants.push((index, Expr::literal(Value::BigInt((!is_present).into()))));
                continue;
            }
            let selects_call =
                |column: &&Column| !column.hidden && column.expr.as_column() == Some(FIRST_AGGREGATE_COLUMN + index);
            let name = selected.iter().find(selects_call).map(|column| column.name.clone());
            named.push((name.unwrap_or_else(|| call.function.name().to_lowercase()), call));
        }
        if keys.by.is_none() && named.is_empty() && compat::STANDARD_GROUPING.applies() {
            // The global group exists even for empty input, which requires at least one aggregate.
            let count = AggregateCall::new("COUNT", Vec::new(), false, None)?;
            named.push(("count".to_owned(), count));
        }
        let mut grouped = self.group(relation, keys.by, &named, scope)?;
        keys.all.into_iter().for_each(|key| grouped.omit_key(key));
        for (index, constant) in constants {
            grouped.aggregates.insert(index, constant);
        }
        Ok(grouped)
    }
}

fn as_window(ast: &Ast) -> Option<&Call> {
    match ast {
        Ast::Function(call) if window::is_window(&call.name.to_string().to_ascii_uppercase()) => Some(call),
        _ => None,
    }
}

fn expr_of(item: &SelectItem) -> Option<&Ast> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, alias: _ } => Some(expr),
        _ => None,
    }
}

/// The keys of GROUP BY ALL: the selected expressions that read columns and have no aggregate.
fn group_by_all_keys(select: &Select, relation: &Relation) -> Vec<Expr> {
    let selected = select.projection.iter().filter_map(expr_of);
    let plain = selected.filter_map(|ast| Binder::new(&relation.columns).bind(ast).ok());
    plain.filter(|key| uses(key, |_| true)).collect()
}

/// A key: an expression over the columns, or the name or position of a selected one.
fn key(ast: &Ast, select: &Select, relation: &Relation) -> Result<Expr, PlanError> {
    let index = match ast {
        Ast::Identifier(name) => {
            if let Ok(column) = relation::column(&relation.columns, std::slice::from_ref(name)) {
                return Ok(column.expr.clone());
            }
            let has_alias = |item: &SelectItem| match item {
                SelectItem::ExprWithAlias { alias, expr: _ } => alias.value.eq_ignore_ascii_case(&name.value),
                _ => false,
            };
            let mut named = select.projection.iter().filter(|item| has_alias(item)).map(expr_of);
            if named.next().is_some_and(|first| named.any(|other| other != first)) {
                let message = format!("column `{name}` is ambiguous; give the columns distinct names with AS");
                reject_if_strict(name.span, &message)?;
            }
            select.projection.iter().position(has_alias)
        }
        _ => whole_number(ast).map(|number| number.wrapping_sub(1)),
    };
    let selected = index.and_then(|index| expr_of(select.projection.get(index)?));
    let follows_star =
        index.is_some_and(|index| select.projection.iter().take(index).any(|item| expr_of(item).is_none()));
    if whole_number(ast).is_some() && (selected.is_none() || follows_star) && compat::CLAUSE_CHECKS.applies() {
        return plan_err!(
            ast.span(),
            "GROUP BY position {ast} is not in the select list, or follows a *; name the column instead"
        );
    }
    Binder::new(&relation.columns).bind(selected.unwrap_or(ast))
}
