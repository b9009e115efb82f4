//! Relations: the planner's representation of a query, source or view. A relation is a plan node plus a list of named
//! columns, each an expression over the node's output. A projection node is added only when one is needed, so a
//! subquery by itself adds no nodes.
//!
//! Some values, such as aggregates and window bounds, are used in expressions before the node that computes them
//! exists. Until then they are placeholder columns, whose indexes lie far above those of real columns.

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::error::{PlanError, listed};
use crate::batch::{DataType, EVENT_TIME, Field, Schema, SchemaRef};
use crate::expr::{Expr, Function, Value, budget};
use crate::plan::{Descending, Window};

/// Placeholder columns for the bounds of a window that no node assigns yet: see [`Windows::Pending`].
pub(super) const WINDOW_START: usize = 1 << 40;
pub(super) const WINDOW_END: usize = WINDOW_START + 1;
/// The placeholder column for a ROW_NUMBER that no node computes yet.
pub(super) const ROW_NUMBER_COLUMN: usize = WINDOW_START + 2;
/// The first placeholder column for aggregates.
pub(super) const FIRST_AGGREGATE_COLUMN: usize = WINDOW_START + 3;

/// The first placeholder column for OVER calls.
pub(super) const FIRST_OVER_COLUMN: usize = 1 << 41;

/// The first placeholder column for subqueries in expressions.
pub(super) const FIRST_SUBQUERY_COLUMN: usize = 1 << 42;

#[derive(Debug, Clone)]
pub(super) struct Relation {
    pub(super) node: usize,
    pub(super) columns: Vec<Column>,
    pub(super) windows: Windows,
    pub(super) ranking: Option<Ranking>,
    /// The columns of the node that are the primary key, if this is a TABLE or a view of one.
    pub(super) primary_key: Vec<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct Column {
    /// The name or alias of its table.
    pub(super) table: Option<String>,
    pub(super) name: String,
    /// An expression over the node's columns.
    pub(super) expr: Expr,
    /// True if `SELECT *` omits the column.
    pub(super) hidden: bool,
    /// True if USING or NATURAL replaced the column by a common one. Only `table.name` and `table.*` still find it.
    pub(super) is_merged: bool,
}

impl Column {
    pub(super) fn new(name: impl Into<String>, expr: Expr) -> Column {
        Column {
            table: None,
            name: name.into(),
            expr,
            hidden: false,
            is_merged: false,
        }
    }

    /// Returns true if `SELECT *` has the column.
    pub(super) fn is_visible(&self) -> bool {
        !self.hidden && !self.is_merged
    }
}

/// The window assignment of a relation's rows.
#[derive(Debug, Clone)]
pub(super) enum Windows {
    None,
    /// No node assigns the windows yet. One is added when the rows are grouped or the bounds are used. Until then, the
    /// bounds are the placeholders [`WINDOW_START`] and [`WINDOW_END`].
    Pending(Box<Pending>),
    /// The bounds are columns of the node.
    Columns(Bounds),
}

/// A window assignment that has no node yet.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) window: Window,
    pub(super) lateness_ms: i64,
    /// The sink for late rows.
    pub(super) late: Option<Ident>,
    /// The PARTITION BY of a session window, which GROUP BY must repeat.
    pub(super) partition: Option<Vec<Expr>>,
}

/// The columns that hold the window bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    /// `None` if the start must be computed from the end.
    pub(super) start: Option<usize>,
    pub(super) end: usize,
    pub(super) shape: WindowShape,
}

impl Bounds {
    pub(super) fn is_start(&self, expr: &Expr) -> bool {
        match (self.start, self.shape, expr.as_call()) {
            (Some(start), ..) => expr.as_column() == Some(start),
            (None, WindowShape::Fixed { size_ms, .. }, Some((Function::Subtract, [end, size]))) => {
                end.as_column() == Some(self.end) && size.as_literal() == Some(&Value::Interval(size_ms))
            }
            _ => false,
        }
    }
}

/// The size and alignment of assigned windows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WindowShape {
    /// Windows of a fixed size. Their ends are `end_ms` plus multiples of `slide_ms`.
    Fixed { size_ms: i64, slide_ms: i64, end_ms: i64 },
    /// Sessions, or any other windows whose ends are not evenly spaced.
    Irregular,
}

impl WindowShape {
    pub(super) fn of(window: &Window) -> Option<WindowShape> {
        match *window {
            Window::Tumble { size_ms, offset_ms, .. } => Some(WindowShape::Fixed {
                size_ms,
                slide_ms: size_ms,
                end_ms: offset_ms,
            }),
            Window::Hop { size_ms, slide_ms, .. } => Some(WindowShape::Fixed {
                size_ms,
                slide_ms,
                end_ms: size_ms % slide_ms,
            }),
            Window::Session { .. } => Some(WindowShape::Irregular),
            Window::Processing { .. } | Window::Global | Window::All => None,
        }
    }
}

/// A ROW_NUMBER that is deferred until it is known whether a limit applies to it.
#[derive(Debug, Clone)]
pub(super) struct Ranking {
    pub(super) partition: Vec<Expr>,
    pub(super) order: Vec<(Expr, Descending)>,
    pub(super) span: Span,
}

impl Ranking {
    pub(super) fn exprs(&mut self) -> impl Iterator<Item = &mut Expr> {
        let order = self.order.iter_mut().map(|(by, _)| by);
        self.partition.iter_mut().chain(order)
    }
}

impl Relation {
    pub(super) fn new(node: usize, columns: Vec<Column>, windows: Windows) -> Relation {
        Relation {
            node,
            columns,
            windows,
            ranking: None,
            primary_key: Vec::new(),
        }
    }

    /// A relation that has the output columns of a node, with their names.
    pub(super) fn of_node(node: usize, schema: &Schema, windows: Windows) -> Relation {
        let columns = named_columns(schema).map(|(name, expr)| Column::new(name, expr));
        Relation::new(node, columns.collect(), windows)
    }

    /// The expressions of all columns, including the hidden ones.
    pub(super) fn exprs(&self) -> Vec<Expr> {
        self.columns.iter().map(|column| column.expr.clone()).collect()
    }

    pub(super) fn visible(&self) -> impl Iterator<Item = &Column> + Clone {
        self.columns.iter().filter(|column| column.is_visible())
    }

    pub(super) fn named(mut self, table: &str) -> Relation {
        for column in &mut self.columns {
            budget::retain_name(table);
            budget::retain_name(&column.name);
            column.table = Some(table.to_owned());
        }
        self
    }

    /// Applies `change` to the relation, and rewrites `exprs` in the same way as its columns.
    pub(super) fn rewrite_with_exprs<'a>(
        &mut self,
        exprs: impl IntoIterator<Item = &'a mut Expr>,
        change: impl FnOnce(&mut Relation) -> Result<(), PlanError>,
    ) -> Result<(), PlanError> {
        let (count, mut exprs) = (self.columns.len(), Vec::from_iter(exprs));
        for expr in &mut exprs {
            let expr = std::mem::replace(*expr, Expr::null(DataType::Null));
            self.columns.push(Column::new("", expr));
        }
        change(self)?;
        for (expr, column) in exprs.into_iter().zip(self.columns.drain(count..)) {
            *expr = column.expr;
        }
        Ok(())
    }

    /// Rewrites the expressions of the columns and of the ranking.
    pub(super) fn replace(&mut self, mut replace: impl FnMut(&Expr) -> Option<Expr>) {
        let columns = self.columns.iter_mut().map(|column| &mut column.expr);
        let partition = match &mut self.windows {
            Windows::Pending(pending) => pending.partition.as_mut(),
            Windows::None | Windows::Columns(_) => None,
        };
        let ranked = self.ranking.iter_mut().flat_map(Ranking::exprs);
        for expr in columns.chain(ranked).chain(partition.into_iter().flatten()) {
            *expr = expr.transform(&mut replace);
        }
    }
}

/// Replaces each column reference by the expression at its index in `columns`.
pub(super) fn inlined(expr: &Expr, columns: &[Expr]) -> Expr {
    expr.transform(&mut |subexpr| columns.get(subexpr.as_column()?).cloned())
}

/// Each column of a schema, as its name and a reference to it.
pub(super) fn named_columns(schema: &Schema) -> impl Iterator<Item = (String, Expr)> {
    (0..schema.fields().len()).map(|index| (schema.field(index).name().clone(), Expr::column(schema, index)))
}

/// Returns the index of a value in a list, and appends the value if it is missing.
pub(super) fn intern<T: Clone + PartialEq>(list: &mut Vec<T>, value: &T) -> usize {
    list.iter().position(|other| other == value).unwrap_or_else(|| {
        list.push(value.clone());
        list.len() - 1
    })
}

pub(super) fn window_fields() -> [Field; 2] {
    ["window_start", "window_end"].map(|name| Field::new(name, EVENT_TIME, false))
}

/// Returns a schema with further fields at its end.
pub(super) fn append_fields(schema: &Schema, extra: impl IntoIterator<Item = Field>) -> SchemaRef {
    let existing = schema.fields().iter().map(|field| Field::clone(field));
    SchemaRef::new(Schema::new(existing.chain(extra).collect::<Vec<_>>()))
}

pub(super) fn window_start() -> Expr {
    Expr::column_of(WINDOW_START, "window_start", EVENT_TIME, false)
}

pub(super) fn window_end() -> Expr {
    Expr::column_of(WINDOW_END, "window_end", EVENT_TIME, false)
}

/// The last millisecond of the window with this exclusive end.
pub(super) fn last_millisecond(end: Expr) -> Expr {
    let last = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(1)));
    last.unwrap_or_else(|_| Expr::null(EVENT_TIME))
}

/// Returns true if an expression is the last millisecond of the window whose end is in column `end`.
pub(super) fn is_last_millisecond(expr: &Expr, end: usize) -> bool {
    match expr.as_call() {
        Some((Function::Subtract, [operand, interval])) => {
            operand.as_column() == Some(end) && interval.as_literal() == Some(&Value::Interval(1))
        }
        _ => false,
    }
}

/// The placeholder for a deferred ROW_NUMBER.
pub(super) fn row_number() -> Expr {
    Expr::column_of(ROW_NUMBER_COLUMN, "row_number", DataType::Int64, false)
}

/// Returns true if an expression references a column that `columns` accepts.
pub(super) fn uses(expr: &Expr, columns: impl Fn(usize) -> bool) -> bool {
    let mut found = false;
    expr.visit_columns(&mut |column| found |= columns(column));
    found
}

/// Resolves `column` or `table.column`.
pub(super) fn column<'a>(columns: &'a [Column], path: &[Ident]) -> Result<&'a Column, PlanError> {
    let (table, name) = match path {
        [name] => (None, name),
        [table, name] => (Some(table), name),
        _ => {
            let at = path.first().map_or(Span::empty(), |ident| ident.span);
            let message = "too many name parts; expected `column` or `table.column`";
            return Err(PlanError::new(at, message).unresolved(path));
        }
    };
    let matches_name = |ident: &Ident, name: &str, exact: bool| {
        ident.value == name
            || (!exact && ident.quote_style.is_none() && ident.value.to_lowercase() == name.to_lowercase())
    };
    let is_in_table = |column: &&Column, exact: bool| match (table, &column.table) {
        (None, _) => !column.is_merged,
        (Some(table), Some(candidate)) => matches_name(table, candidate, exact),
        (Some(_), None) => false,
    };
    for exact in [true, false] {
        let found = columns
            .iter()
            .filter(|column| matches_name(name, &column.name, exact) && is_in_table(column, false));
        let mut found: Vec<&Column> = found.collect();
        // Visible columns take precedence over hidden ones.
        if found.iter().any(|column| !column.hidden) {
            found.retain(|column| !column.hidden);
        }
        match found[..] {
            [] => {}
            [first] => return Ok(first),
            [first, ref others @ ..] if others.iter().all(|other| other.expr == first.expr) => return Ok(first),
            _ => {
                let tables = found
                    .iter()
                    .filter_map(|column| Some(format!("{}.{name}", column.table.as_ref()?)));
                let tables: Vec<String> = tables.collect();
                if tables.len() < found.len() || tables.windows(2).any(|pair| pair[0] == pair[1]) {
                    return plan_err!(
                        name.span,
                        "column `{name}` is ambiguous; qualify it, or give the columns distinct names with AS"
                    );
                }
                let candidates = listed(tables);
                return plan_err!(name.span, "column `{name}` is ambiguous; candidates: {candidates}");
            }
        }
    }
    let candidate = columns
        .iter()
        .filter(|column| !column.hidden && is_in_table(column, false));
    let names: Vec<&str> = candidate.map(|column| column.name.as_str()).collect();
    let message = match table {
        Some(table) if names.is_empty() => {
            let mut tables: Vec<&str> = columns.iter().filter_map(|column| column.table.as_deref()).collect();
            tables.dedup();
            format!("unknown table or alias `{table}`; available: {}", listed(tables))
        }
        _ if names.is_empty() => format!("unknown column `{name}`; no columns are in scope here"),
        Some(table) => format!("`{table}` has no column `{name}`; available: {}", listed(names)),
        None => format!("unknown column `{name}`; available: {}", listed(names)),
    };
    Err(PlanError::new(name.span, message).unresolved(path))
}
