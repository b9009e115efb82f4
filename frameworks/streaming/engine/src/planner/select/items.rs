//! The select list, with the expressions of HAVING, QUALIFY and ORDER BY.

use sqlparser::ast::{
    Distinct, Expr as Ast, Ident, ObjectName, OrderByExpr, Select, SelectItem, SelectItemQualifiedWildcardKind,
    Spanned, WildcardAdditionalOptions,
};
use sqlparser::tokenizer::Span;

use super::{QUALIFY, has_over, sort_column_name, unquoted_name, whole_number};
use crate::expr::{Expr, Value, compat};
use crate::planner::aggregate_function::AggregateCall;
use crate::planner::binder::Binder;
use crate::planner::error::{PlanError, reject_if_strict};
use crate::planner::over::{BoundOver, OverCalls};
use crate::planner::relation::{self, Column, Ranking, Relation, uses};
use crate::planner::scalar_subquery::Subquery;

/// A bound expression of the select list.
pub(super) struct Item {
    name: String,
    expr: Expr,
    pub(super) span: Span,
    /// True if the item is not part of the result, and is only needed for ORDER BY, DISTINCT ON or QUALIFY.
    hidden: bool,
}

impl Item {
    fn new(name: String, expr: Expr, span: Span, hidden: bool) -> Item {
        Item {
            name,
            expr,
            span,
            hidden,
        }
    }
    pub(super) fn column(self) -> Column {
        Column {
            hidden: self.hidden,
            ..Column::new(self.name, self.expr)
        }
    }
}

/// The bound select list and HAVING of a SELECT, with the aggregates and OVER calls that they use.
pub(super) struct SelectList {
    pub(super) items: Vec<Item>,
    pub(super) having: Option<Expr>,
    pub(super) aggregates: Vec<AggregateCall>,
    pub(super) ranking: Option<Ranking>,
    pub(super) over_calls: Vec<BoundOver>,
}

impl SelectList {
    /// Binds the select list. Subqueries that are not planned yet are added to `queries`.
    pub(super) fn of(
        select: &Select,
        order: &[OrderByExpr],
        relation: &Relation,
        queries: Option<&mut Vec<Subquery>>,
    ) -> Result<SelectList, PlanError> {
        let (mut aggregates, mut ranking) = (Vec::new(), None);
        let mut over_calls = OverCalls {
            named: select.named_window.clone(),
            calls: Vec::new(),
        };
        let mut binder = Binder {
            columns: &relation.columns,
            aggregates: Some(&mut aggregates),
            ranking: Some(&mut ranking),
            over_calls: Some(&mut over_calls),
            queries,
            pattern: None,
        };
        let mut items = items(select, relation, &mut binder)?;
        // Aliases of the select list are also in scope, unless an input column has the same name.
        let mut columns = relation.columns.clone();
        for item in items.iter().filter(|item| !item.hidden) {
            // A repeated alias is ambiguous. Planner versions 1 and 2 take the first.
            let others = if compat::STRICT_SYNTAX.applies() {
                &relation.columns
            } else {
                &columns
            };
            if others
                .iter()
                .all(|column| !column.name.eq_ignore_ascii_case(&item.name))
            {
                columns.push(Column::new(&item.name, item.expr.clone()));
            }
        }
        if let Some(qualify) = &select.qualify {
            binder.columns = &columns;
            let condition = binder.condition(qualify)?;
            items.push(Item::new(
                QUALIFY.to_owned(),
                condition,
                qualify.span(),
                /* hidden */ true,
            ));
            binder.columns = &relation.columns;
        }
        binder.ranking = None;
        items.extend(bind_sort_keys(select, order, &items, &mut binder)?);
        binder.over_calls = None;
        binder.columns = &columns;
        let having = select.having.as_ref().map(|ast| binder.condition(ast)).transpose()?;
        if let Some(ast) = &select.having
            && having.as_ref().is_some_and(has_over)
            && compat::CLAUSE_CHECKS.applies()
        {
            return plan_err!(ast.span(), "window functions are not allowed in HAVING; use QUALIFY");
        }
        Ok(SelectList {
            items,
            having,
            aggregates,
            ranking,
            over_calls: over_calls.calls,
        })
    }

    /// Splits the select list for GROUPING SETS, because OVER calls need the rows of all sets. Returns the part that is
    /// computed over the union of the sets. `self` keeps the largest subexpressions without OVER, which are computed
    /// per set.
    pub(super) fn split_off_outer(&mut self) -> OuterSelect {
        let mut outer = OuterSelect {
            items: std::mem::take(&mut self.items),
            ranking: self.ranking.take(),
            over_calls: std::mem::take(&mut self.over_calls),
        };
        let mut split = |expr: &mut Expr, name: &str, span: Span| {
            *expr = expr.transform(&mut |subexpr| {
                if has_over(subexpr) || !uses(subexpr, |_| true) {
                    return None;
                }
                let existing = self.items.iter().position(|item| item.expr == *subexpr);
                let index = existing.unwrap_or_else(|| {
                    let name = unique_name(name, &self.items);
                    self.items.push(Item::new(name, subexpr.clone(), span, false));
                    self.items.len() - 1
                });
                // A key is NULL in the sets that leave it out.
                let name = &self.items[index].name;
                Some(Expr::column_of(index, name, subexpr.data_type().clone(), true))
            });
        };
        for Item { name, expr, span, .. } in &mut outer.items {
            split(expr, name, *span);
        }
        let span = outer.items.first().map_or(Span::empty(), |item| item.span);
        let ranked = outer.ranking.iter_mut().flat_map(Ranking::exprs);
        for expr in ranked.chain(outer.over_calls.iter_mut().flat_map(BoundOver::exprs)) {
            split(expr, "value", span);
        }
        if self.items.is_empty() {
            // A union needs a column.
            let constant = Expr::literal(Value::Int(1));
            self.items.push(Item::new("one".to_owned(), constant, span, false));
        }
        outer
    }
}

/// The part of a SELECT that is computed over the union of its grouping sets.
pub(super) struct OuterSelect {
    items: Vec<Item>,
    ranking: Option<Ranking>,
    over_calls: Vec<BoundOver>,
}

impl OuterSelect {
    /// Returns the SELECT's columns over the union, and the OVER calls that they need.
    pub(super) fn over(mut self, mut union: Relation) -> (Relation, Vec<BoundOver>) {
        let inputs = std::mem::replace(&mut union.columns, self.items.into_iter().map(Item::column).collect());
        let mut input = |expr: &Expr| Some(inputs.get(expr.as_column()?)?.expr.clone());
        union.ranking = self.ranking;
        union.replace(&mut input);
        for expr in self.over_calls.iter_mut().flat_map(BoundOver::exprs) {
            *expr = expr.transform(&mut input);
        }
        (union, self.over_calls)
    }
}

/// Binds the keys of DISTINCT ON and ORDER BY that are not result columns.
fn bind_sort_keys(
    select: &Select,
    order: &[OrderByExpr],
    items: &[Item],
    binder: &mut Binder<'_>,
) -> Result<Vec<Item>, PlanError> {
    let result: Vec<Column> = items
        .iter()
        .filter(|item| !item.hidden)
        .map(|item| Column::new(&item.name, item.expr.clone()))
        .collect();
    let distinct_on: &[Ast] = match &select.distinct {
        None | Some(Distinct::All | Distinct::Distinct) => &[],
        Some(Distinct::On(exprs)) => exprs,
    };
    let all = distinct_on.iter().chain(order.iter().map(|by| &by.expr));
    // A result column takes precedence over an input column of the same name.
    for ast in all.clone() {
        if let Ast::Identifier(name) = ast
            && let Err(error) = relation::column(&result, std::slice::from_ref(name))
            && error.unresolved.is_none()
        {
            reject_if_strict(error.at, &error.message)?;
        }
    }
    let others = all.filter(|ast| whole_number(ast).is_none() && Binder::new(&result).bind(ast).is_err());
    let item = |ast: &Ast| Ok(Item::new(sort_column_name(ast), binder.bind(ast)?, ast.span(), true));
    // After DISTINCT, only selected expressions can be sort keys.
    let is_allowed = |item: &Item| {
        select.distinct != Some(Distinct::Distinct) || result.iter().any(|column| column.expr == item.expr)
    };
    let others = others.map(item).collect::<Result<Vec<Item>, PlanError>>()?;
    Ok(others.into_iter().filter(is_allowed).collect())
}

fn items(select: &Select, relation: &Relation, binder: &mut Binder<'_>) -> Result<Vec<Item>, PlanError> {
    let mut items: Vec<Item> = Vec::new();
    let expand_wildcard = |options: &WildcardAdditionalOptions, table: Option<&ObjectName>, items: &mut Vec<Item>| {
        let WildcardAdditionalOptions {
            wildcard_token,
            opt_ilike,
            opt_exclude,
            opt_except,
            opt_replace,
            opt_rename,
            opt_alias,
        } = options;
        let span = wildcard_token.0.span;
        let has_no_modifiers = opt_ilike.is_none()
            && opt_exclude.is_none()
            && opt_except.is_none()
            && opt_replace.is_none()
            && opt_rename.is_none()
            && opt_alias.is_none();
        if !has_no_modifiers {
            return plan_err!(
                span,
                "modifiers of *, such as EXCEPT, are not supported; list the columns"
            );
        }
        let is_in_table = |column: &&Column| match table {
            _ if column.hidden => false,
            None => !column.is_merged,
            Some(table) => column
                .table
                .as_ref()
                .is_some_and(|name| name.eq_ignore_ascii_case(&unquoted_name(table))),
        };
        let count_before = items.len();
        let item = |column: &Column| Item::new(column.name.clone(), column.expr.clone(), span, false);
        items.extend(relation.columns.iter().filter(is_in_table).map(item));
        match items.len() > count_before {
            true => Ok(()),
            false => plan_err!(span, "* matches no columns; check the table name and the FROM clause"),
        }
    };
    for item in &select.projection {
        let (ast, alias) = match item {
            SelectItem::UnnamedExpr(expr) => (expr, None),
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias)),
            SelectItem::Wildcard(options) => {
                expand_wildcard(options, None, &mut items)?;
                continue;
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), options) => {
                expand_wildcard(options, Some(table), &mut items)?;
                continue;
            }
            _ => {
                return plan_err!(
                    item.span(),
                    "unsupported select item; expected an expression with an optional AS alias"
                );
            }
        };
        let expr = binder.bind(ast)?;
        let name = match (alias, ast) {
            (Some(alias), _) => alias.value.clone(),
            (None, Ast::Identifier(name)) => declared_name(relation, std::slice::from_ref(name)),
            (None, Ast::CompoundIdentifier(path)) => declared_name(relation, path),
            (None, Ast::Function(call)) => unique_name(&unquoted_name(&call.name).to_lowercase(), &items),
            (None, _) => unique_name(&format!("column_{}", items.len() + 1), &items),
        };
        let span = ast.span();
        let span = if span == Span::empty() { item.span() } else { span };
        items.push(Item::new(name, expr, span, false));
    }
    Ok(items)
}

/// Returns a name for a column without an alias, with a numeric suffix if it is taken.
fn unique_name(name: &str, items: &[Item]) -> String {
    let is_taken = |name: &str| items.iter().any(|item| item.name == name);
    let numbered = (2..).map(|number| format!("{name}_{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| !is_taken(name)).unwrap_or_default()
}

/// Returns a column's name with the case of its declaration.
fn declared_name(relation: &Relation, path: &[Ident]) -> String {
    match relation::column(&relation.columns, path) {
        Ok(column) => column.name.clone(),
        Err(_) => path.last().map(|name| name.value.clone()).unwrap_or_default(),
    }
}
