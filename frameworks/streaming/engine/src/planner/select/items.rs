//! The select list, with the expressions of HAVING, QUALIFY and ORDER BY.

use sqlparser::ast::{
    Distinct, Expr as Ast, Ident, ObjectName, OrderByExpr, Select, SelectItem, SelectItemQualifiedWildcardKind,
    Spanned, WildcardAdditionalOptions,
};
use sqlparser::tokenizer::Span;

use super::{QUALIFY, added, has_over, plain_text, whole_number};
use crate::expr::{Expr, Value, accepted};
use crate::planner::aggregate::AggregateCall;
use crate::planner::error::Refusal;
use crate::planner::expr::Binder;
use crate::planner::over::{BoundOver, Overs};
use crate::planner::relation::{self, Column, Ranking, Relation, uses};
use crate::planner::single::Subquery;

/// A column that is asked for.
pub(super) struct Item {
    name: String,
    expr: Expr,
    pub(super) span: Span,
    /// Whether it is only for ORDER BY, DISTINCT ON or QUALIFY.
    hidden: bool,
}

impl Item {
    pub(super) fn column(self) -> Column {
        Column {
            hidden: self.hidden,
            ..Column::new(self.name, self.expr)
        }
    }
}

/// What a SELECT asks for, beside the rows that it looks at.
pub(super) struct Asked {
    pub(super) items: Vec<Item>,
    pub(super) having: Option<Expr>,
    pub(super) wanted: Vec<AggregateCall>,
    pub(super) ranking: Option<Ranking>,
    pub(super) overs: Vec<BoundOver>,
}

impl Asked {
    /// `queries` collects the subqueries that are not planned yet.
    pub(super) fn of(
        select: &Select,
        order: &[OrderByExpr],
        relation: &Relation,
        queries: Option<&mut Vec<Subquery>>,
    ) -> Result<Asked, Refusal> {
        let (mut wanted, mut ranking) = (Vec::new(), None);
        let mut overs = Overs {
            named: select.named_window.clone(),
            wanted: Vec::new(),
        };
        let mut binder = Binder {
            columns: &relation.columns,
            aggregates: Some(&mut wanted),
            ranking: Some(&mut ranking),
            overs: Some(&mut overs),
            queries,
        };
        let mut items = items(select, relation, &mut binder)?;
        // A column of the result has a name here as well, if none of the rows has it.
        let mut columns = relation.columns.clone();
        for item in items.iter().filter(|item| !item.hidden) {
            if columns
                .iter()
                .all(|column| !column.name.eq_ignore_ascii_case(&item.name))
            {
                columns.push(Column::new(&item.name, item.expr.clone()));
            }
        }
        if let Some(qualify) = &select.qualify {
            binder.columns = &columns;
            items.push(Item {
                name: QUALIFY.to_owned(),
                expr: binder.condition(qualify)?,
                span: qualify.span(),
                hidden: true,
            });
            binder.columns = &relation.columns;
        }
        binder.ranking = None;
        items.extend(ordered_by(select, order, &items, &mut binder)?);
        binder.overs = None;
        binder.columns = &columns;
        let having = select
            .having
            .as_ref()
            .map(|having| binder.condition(having))
            .transpose()?;
        if let Some(ast) = &select.having
            && having.as_ref().is_some_and(has_over)
            && !accepted::is_accepted()
        {
            let message = "HAVING is computed before functions with OVER: filter by them with QUALIFY";
            return Err(Refusal::new(ast.span(), message));
        }
        Ok(Asked {
            items,
            having,
            wanted,
            ranking,
            overs: overs.wanted,
        })
    }

    /// Splits off what needs the rows of all grouping sets. The items that are left are its inputs: the largest parts without OVER.
    pub(super) fn split_off_outer(&mut self) -> Outer {
        let mut outer = Outer {
            items: std::mem::take(&mut self.items),
            ranking: self.ranking.take(),
            overs: std::mem::take(&mut self.overs),
        };
        let mut split = |expr: &mut Expr, name: &str, span: Span| {
            *expr = expr.replaced(&mut |part| {
                if has_over(part) || !uses(part, |_| true) {
                    return None;
                }
                let known = self.items.iter().position(|item| item.expr == *part);
                let place = known.unwrap_or_else(|| {
                    self.items.push(Item {
                        name: free(name, &self.items),
                        expr: part.clone(),
                        span,
                        hidden: false,
                    });
                    self.items.len() - 1
                });
                // A key is NULL in the sets that leave it out.
                let name = &self.items[place].name;
                Some(Expr::column_of(place, name, part.data_type().clone(), true))
            });
        };
        for Item { name, expr, span, .. } in &mut outer.items {
            split(expr, name, *span);
        }
        let span = outer.items.first().map_or(Span::empty(), |item| item.span);
        let ranked = outer.ranking.iter_mut().flat_map(|ranking| {
            let order = ranking.order.iter_mut().map(|(by, _)| by);
            ranking.partition.iter_mut().chain(order)
        });
        for expr in ranked.chain(outer.overs.iter_mut().flat_map(BoundOver::exprs)) {
            split(expr, "value", span);
        }
        if self.items.is_empty() {
            // A union needs a column.
            self.items.push(Item {
                name: "one".to_owned(),
                expr: Expr::literal(Value::Int(1)),
                span,
                hidden: false,
            });
        }
        outer
    }
}

/// The part of a SELECT that is computed of the union of its grouping sets.
pub(super) struct Outer {
    items: Vec<Item>,
    ranking: Option<Ranking>,
    overs: Vec<BoundOver>,
}

impl Outer {
    /// The columns of the SELECT over the union, and the functions with OVER that they need.
    pub(super) fn over(mut self, mut union: Relation) -> (Relation, Vec<BoundOver>) {
        let inputs = std::mem::replace(&mut union.columns, self.items.into_iter().map(Item::column).collect());
        let mut input = |expr: &Expr| Some(inputs.get(expr.as_column()?)?.expr.clone());
        union.ranking = self.ranking;
        union.replace(&mut input);
        for expr in self.overs.iter_mut().flat_map(BoundOver::exprs) {
            *expr = expr.replaced(&mut input);
        }
        (union, self.overs)
    }
}

/// What rows are told apart or ordered by that is no column of the result.
fn ordered_by(
    select: &Select,
    order: &[OrderByExpr],
    items: &[Item],
    binder: &mut Binder<'_>,
) -> Result<Vec<Item>, Refusal> {
    let result: Vec<Column> = items
        .iter()
        .filter(|item| !item.hidden)
        .map(|item| Column::new(&item.name, item.expr.clone()))
        .collect();
    let first_of: &[Ast] = match &select.distinct {
        None | Some(Distinct::All | Distinct::Distinct) => &[],
        Some(Distinct::On(exprs)) => exprs,
    };
    let all = first_of.iter().chain(order.iter().map(|by| &by.expr));
    // A name of the result comes before one of the rows that it is made of.
    let others = all.filter(|ast| whole_number(ast).is_none() && Binder::new(&result).bind(ast).is_err());
    let item = |ast: &Ast| {
        Ok(Item {
            name: added(ast),
            expr: binder.bind(ast)?,
            span: ast.span(),
            hidden: true,
        })
    };
    // After DISTINCT, rows can only be ordered by what is selected.
    let is_known = |item: &Item| {
        select.distinct != Some(Distinct::Distinct) || result.iter().any(|column| column.expr == item.expr)
    };
    let others = others.map(item).collect::<Result<Vec<Item>, Refusal>>()?;
    Ok(others.into_iter().filter(is_known).collect())
}

fn items(select: &Select, relation: &Relation, binder: &mut Binder<'_>) -> Result<Vec<Item>, Refusal> {
    let mut items: Vec<Item> = Vec::new();
    let everything = |options: &WildcardAdditionalOptions, table: Option<&ObjectName>, items: &mut Vec<Item>| {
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
        let plain = opt_ilike.is_none()
            && opt_exclude.is_none()
            && opt_except.is_none()
            && opt_replace.is_none()
            && opt_rename.is_none()
            && opt_alias.is_none();
        if !plain {
            return Err(Refusal::new(span, "* stands alone, without EXCEPT and its like"));
        }
        let of = |column: &&Column| match table {
            None => true,
            Some(table) => column
                .table
                .as_ref()
                .is_some_and(|name| name.eq_ignore_ascii_case(&plain_text(table))),
        };
        let before = items.len();
        items.extend(relation.shown().filter(of).map(|column| Item {
            name: column.name.clone(),
            expr: column.expr.clone(),
            span,
            hidden: false,
        }));
        match items.len() > before {
            true => Ok(()),
            false => Err(Refusal::new(span, "there is no such table here")),
        }
    };
    for item in &select.projection {
        let (ast, alias) = match item {
            SelectItem::UnnamedExpr(expr) => (expr, None),
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias)),
            SelectItem::Wildcard(options) => {
                everything(options, None, &mut items)?;
                continue;
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), options) => {
                everything(options, Some(table), &mut items)?;
                continue;
            }
            _ => {
                return Err(Refusal::new(
                    item.span(),
                    "a column is an expression, with a name behind AS",
                ));
            }
        };
        let expr = binder.bind(ast)?;
        let name = match (alias, ast) {
            (Some(alias), _) => alias.value.clone(),
            (None, Ast::Identifier(name)) => declared(relation, std::slice::from_ref(name)),
            (None, Ast::CompoundIdentifier(path)) => declared(relation, path),
            (None, Ast::Function(call)) => free(&plain_text(&call.name).to_lowercase(), &items),
            (None, _) => free(&format!("column_{}", items.len() + 1), &items),
        };
        let span = ast.span();
        let span = if span == Span::empty() { item.span() } else { span };
        items.push(Item {
            name,
            expr,
            span,
            hidden: false,
        });
    }
    Ok(items)
}

/// A name for a column that was given none, with a number if it is taken.
fn free(name: &str, items: &[Item]) -> String {
    let taken = |name: &str| items.iter().any(|item| item.name == name);
    let numbered = (2..).map(|number| format!("{name}_{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| !taken(name)).unwrap_or_default()
}

/// A column's name as it was declared.
fn declared(relation: &Relation, path: &[Ident]) -> String {
    match relation::column(&relation.columns, path) {
        Ok(column) => column.name.clone(),
        Err(_) => path.last().map(|name| name.value.clone()).unwrap_or_default(),
    }
}
