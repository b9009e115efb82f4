//! What a query, a source or a view is while a script is planned: a node, and columns that are computed of what the node gives
//! out. Nothing is computed before something needs it, so that a subquery costs nothing by itself.

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::error::{Refusal, listed};
use crate::batch::{DataType, EVENT_TIME};
use crate::expr::{Expr, Function, Value};
use crate::plan::{Descending, Window};

/// The columns of windows that rows are not in yet.
pub(super) const WINDOW_START: usize = 1 << 40;
pub(super) const WINDOW_END: usize = WINDOW_START + 1;
/// The number of a row that is not counted yet.
pub(super) const NUMBER: usize = WINDOW_START + 2;
/// The first column of those that stand for aggregates.
pub(super) const AGGREGATES: usize = WINDOW_START + 3;

/// The first column of those that stand for functions with OVER.
pub(super) const OVERS: usize = 1 << 41;

/// The first column of those that stand for queries that are values.
pub(super) const SINGLES: usize = 1 << 42;

/// Rows with names for their columns.
#[derive(Debug, Clone)]
pub(super) struct Relation {
    pub(super) node: usize,
    pub(super) columns: Vec<Column>,
    pub(super) windows: Windows,
    pub(super) ranking: Option<Ranking>,
    /// The columns of the node that are the primary key, if this is a TABLE or a view of one.
    pub(super) table: Vec<usize>,
}

/// A column of a relation.
#[derive(Debug, Clone)]
pub(super) struct Column {
    /// The name or alias of the table that it is of.
    pub(super) table: Option<String>,
    pub(super) name: String,
    /// Over the columns of the node.
    pub(super) expr: Expr,
    /// Whether `*` leaves it out.
    pub(super) hidden: bool,
}

impl Column {
    pub(super) fn new(name: impl Into<String>, expr: Expr) -> Column {
        Column {
            table: None,
            name: name.into(),
            expr,
            hidden: false,
        }
    }
}

/// Which windows the rows are in.
#[derive(Debug, Clone)]
pub(super) enum Windows {
    None,
    /// They are to be put into windows, by whoever groups them or looks at the bounds. Those are the columns [`WINDOW_START`]
    /// and [`WINDOW_END`] until then.
    Pending(Box<Pending>),
    /// Columns of the node say it.
    Columns(Bounds),
}

/// Windows into which rows are to be put.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) window: Window,
    pub(super) lateness_ms: i64,
    /// Where rows go that are too late.
    pub(super) late: Option<Ident>,
}

/// Windows in which rows are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    /// None where it is to be computed of the end.
    pub(super) start: Option<usize>,
    pub(super) end: usize,
    pub(super) shape: Shape,
}

impl Bounds {
    /// Whether an expression is the start of the window.
    pub(super) fn is_start(&self, expr: &Expr) -> bool {
        match (self.start, self.shape, expr.as_call()) {
            (Some(start), ..) => expr.as_column() == Some(start),
            (None, Shape::Fixed { size_ms, .. }, Some((Function::Subtract, [end, size]))) => {
                end.as_column() == Some(self.end) && size.as_literal() == Some(&Value::Interval(size_ms))
            }
            _ => false,
        }
    }
}

/// How the windows lie that rows are in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Their ends are `end_ms` after multiples of `slide_ms`.
    Fixed { size_ms: i64, slide_ms: i64, end_ms: i64 },
    /// They end anywhere.
    Session,
}

impl Shape {
    pub(super) fn of(window: &Window) -> Option<Shape> {
        match *window {
            Window::Tumble { size_ms, offset_ms, .. } => Some(Shape::Fixed {
                size_ms,
                slide_ms: size_ms,
                end_ms: offset_ms,
            }),
            Window::Hop { size_ms, slide_ms, .. } => Some(Shape::Fixed {
                size_ms,
                slide_ms,
                end_ms: size_ms % slide_ms,
            }),
            Window::Session { .. } => Some(Shape::Session),
            Window::Processing { .. } | Window::Global | Window::All => None,
        }
    }
}

/// How rows are numbered by ROW_NUMBER, before it is known how many of them are wanted.
#[derive(Debug, Clone)]
pub(super) struct Ranking {
    pub(super) partition: Vec<Expr>,
    pub(super) order: Vec<(Expr, Descending)>,
    pub(super) span: Span,
}

impl Relation {
    /// The visible columns.
    pub(super) fn shown(&self) -> impl Iterator<Item = &Column> + Clone {
        self.columns.iter().filter(|column| !column.hidden)
    }

    /// The same under another name.
    pub(super) fn named(mut self, table: &str) -> Relation {
        for column in &mut self.columns {
            column.table = Some(table.to_owned());
        }
        self
    }

    /// Replaces parts of what the columns are computed of.
    pub(super) fn replace(&mut self, mut replace: impl FnMut(&Expr) -> Option<Expr>) {
        for column in &mut self.columns {
            column.expr = column.expr.replaced(&mut replace);
        }
        if let Some(ranking) = &mut self.ranking {
            let order = ranking.order.iter_mut().map(|(expr, _)| expr);
            for expr in ranking.partition.iter_mut().chain(order) {
                *expr = expr.replaced(&mut replace);
            }
        }
    }
}

/// The start of a window that rows are not in yet.
pub(super) fn window_start() -> Expr {
    Expr::column_of(WINDOW_START, "window_start", EVENT_TIME, false)
}

/// The end of a window that rows are not in yet.
pub(super) fn window_end() -> Expr {
    Expr::column_of(WINDOW_END, "window_end", EVENT_TIME, false)
}

/// The last moment of a window.
pub(super) fn last_moment(end: Expr) -> Expr {
    let last = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(1)));
    last.unwrap_or_else(|_| Expr::null(EVENT_TIME))
}

/// Whether an expression is the last moment of a window whose end is in a column.
pub(super) fn is_last_moment(expr: &Expr, end: usize) -> bool {
    match expr.as_call() {
        Some((Function::Subtract, [of, by])) => {
            of.as_column() == Some(end) && by.as_literal() == Some(&Value::Interval(1))
        }
        _ => false,
    }
}

/// The number of a row that is not counted yet.
pub(super) fn number() -> Expr {
    Expr::column_of(NUMBER, "row_number", DataType::Int64, false)
}

/// Whether an expression looks at one of the columns.
pub(super) fn uses(expr: &Expr, columns: impl Fn(usize) -> bool) -> bool {
    let mut found = false;
    expr.each_column(&mut |column| found |= columns(column));
    found
}

/// Finds a column by its name, or by its table's name and its own.
pub(super) fn column<'a>(columns: &'a [Column], path: &[Ident]) -> Result<&'a Column, Refusal> {
    let (table, name) = match path {
        [name] => (None, name),
        [table, name] => (Some(table), name),
        _ => {
            let at = path.first().map_or(Span::empty(), |ident| ident.span);
            return Err(Refusal::new(at, "a column is named `column` or `table.column`").unresolved(path));
        }
    };
    let same = |ident: &Ident, name: &str, exact: bool| {
        ident.value == name
            || (!exact && ident.quote_style.is_none() && ident.value.to_lowercase() == name.to_lowercase())
    };
    let of_table = |column: &&Column, exact: bool| match (table, &column.table) {
        (None, _) => true,
        (Some(table), Some(known)) => same(table, known, exact),
        (Some(_), None) => false,
    };
    for exact in [true, false] {
        let found = columns
            .iter()
            .filter(|column| same(name, &column.name, exact) && of_table(column, false));
        let mut found: Vec<&Column> = found.collect();
        // What everybody sees comes before what must be asked for.
        if found.iter().any(|column| !column.hidden) {
            found.retain(|column| !column.hidden);
        }
        match found[..] {
            [] => {}
            [one] => return Ok(one),
            [one, ref others @ ..] if others.iter().all(|other| other.expr == one.expr) => return Ok(one),
            _ => {
                let tables = found
                    .iter()
                    .filter_map(|column| Some(format!("{}.{name}", column.table.as_ref()?)));
                let message = format!("{name} may be one of several columns: {}", listed(tables));
                return Err(Refusal::new(name.span, message));
            }
        }
    }
    let known = columns
        .iter()
        .filter(|column| !column.hidden && of_table(column, false));
    let names: Vec<&str> = known.map(|column| column.name.as_str()).collect();
    let message = match table {
        Some(table) if names.is_empty() => {
            let mut tables: Vec<&str> = columns.iter().filter_map(|column| column.table.as_deref()).collect();
            tables.dedup();
            format!("there is no table {table} here; there is: {}", listed(tables))
        }
        _ if names.is_empty() => format!("there is no column {name}: there is none at all here"),
        Some(table) => format!("{table} has no column {name}; it has: {}", listed(names)),
        None => format!("there is no column {name}; there is: {}", listed(names)),
    };
    Err(Refusal::new(name.span, message).unresolved(path))
}
