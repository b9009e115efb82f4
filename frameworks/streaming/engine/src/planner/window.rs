//! The window functions TUMBLE, HOP and SESSION. In FROM their first argument is a table; in GROUP BY it is omitted.

use sqlparser::ast::{Expr as Ast, Function as Call, FunctionArg, FunctionArgExpr, Ident, Spanned};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::Planner;
use super::call_modifiers::plain_arguments;
use super::error::{PlanError, listed, reject_if_strict};
use super::literal::interval_length;
use super::parse::SESSION_KEYS;
use super::relation::{
    Column, Pending, Relation, Windows, is_last_millisecond, last_millisecond, window_end, window_start,
};
use super::volatile::equals_ignoring_identity;
use crate::calendar::Length;
use crate::expr::{Expr, Function, compat};
use crate::plan::{JoinKind, Kind, Node, Window};
use crate::timestamp::is_timestamp;

/// Limit on the number of overlapping windows that contain one row, and on the number of slices into which a HOP window
/// is divided.
pub(super) const STEPS_MAX: i64 = 10_000;

pub(super) fn is_window(name: &str) -> bool {
    ["TUMBLE", "HOP", "SESSION"].contains(&name)
}

/// Returns the expression for a function such as TUMBLE_START, or `None` if `name` is no such function.
pub(super) fn bound(name: &str) -> Option<Expr> {
    let (window, bound) = name.split_once('_')?;
    match bound {
        _ if !is_window(window) => None,
        "START" => Some(window_start()),
        "END" => Some(window_end()),
        "ROWTIME" => Some(last_millisecond(window_end())),
        _ => None,
    }
}

/// The name of a hidden column for the window in GROUP BY, before the name of its function. The column is a ROW of the
/// positional arguments.
const GROUP_WINDOW: &str = "GROUP BY ";

/// Declares the window of GROUP BY to [`Binder::check_window_bound`].
pub(super) fn declare_group_window(
    name: &str,
    arguments: &[FunctionArg],
    relation: &mut Relation,
) -> Result<(), PlanError> {
    if !compat::STRICT_SYNTAX.applies() {
        return Ok(());
    }
    let mut values = Vec::new();
    for ast in WindowArguments::new(name, arguments, Span::empty())?.unnamed {
        let value = Binder::new(&relation.columns).bind(unwrap_descriptor(ast)?)?;
        values.push((String::new(), value));
    }
    // The placeholder keeps the ROW from being folded, and from being written with late rows.
    values.insert(0, (String::new(), window_start()));
    relation.columns.push(Column {
        hidden: true,
        ..Column::new(format!("{GROUP_WINDOW}{name}"), Expr::row(values))
    });
    Ok(())
}

impl Binder<'_> {
    /// Rejects a call such as `TUMBLE_START(ts, size)` if it describes another window than the one in GROUP BY.
    pub(super) fn check_window_bound(&self, name: &str, call: &Call) -> Result<(), PlanError> {
        let mut columns = self.columns.iter().filter(|column| column.hidden);
        let Some((function, window)) =
            columns.find_map(|column| Some((column.name.strip_prefix(GROUP_WINDOW)?, &column.expr)))
        else {
            return Ok(());
        };
        let mut is_same = name.starts_with(function);
        for (ast, expected) in plain_arguments(call)?
            .into_iter()
            .zip(window.arguments().iter().skip(1))
        {
            let found = Binder::new(self.columns).bind(unwrap_descriptor(ast)?)?;
            is_same &= equals_ignoring_identity(&found, expected);
        }
        match is_same {
            true => Ok(()),
            false => plan_err!(
                call.name.span(),
                "{name} must have the function and the arguments of the window in GROUP BY"
            ),
        }
    }
}

/// The arguments of a window function that are not consumed yet.
pub(super) struct WindowArguments<'a> {
    pub(super) name: &'a str,
    unnamed: std::collections::VecDeque<&'a Ast>,
    named: Vec<(&'a Ident, &'a Ast)>,
    pub(super) span: Span,
}

impl<'a> WindowArguments<'a> {
    pub(super) fn new(
        name: &'a str,
        arguments: &'a [FunctionArg],
        span: Span,
    ) -> Result<WindowArguments<'a>, PlanError> {
        let mut args = WindowArguments {
            name,
            unnamed: std::collections::VecDeque::new(),
            named: Vec::new(),
            span,
        };
        for argument in arguments {
            match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => args.unnamed.push_back(expr),
                FunctionArg::Named {
                    name,
                    arg: FunctionArgExpr::Expr(expr),
                    ..
                } => args.named.push((name, expr)),
                _ => return Err(PlanError::new(span, usage(name))),
            }
        }
        Ok(args)
    }

    /// Takes a named argument, or else the next positional one.
    pub(super) fn next(&mut self, name: &str) -> Option<&'a Ast> {
        self.by_name(name).or_else(|| self.unnamed.pop_front())
    }

    fn position(&self, name: &str) -> Option<usize> {
        let mut named = self.named.iter();
        named.position(|(key, _)| key.value.eq_ignore_ascii_case(name))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    /// Peeks at a named argument, or else the second positional one.
    pub(super) fn peek_second(&self, name: &str) -> Option<&'a Ast> {
        let named = self.position(name).map(|index| self.named[index].1);
        named.or_else(|| self.unnamed.get(1).copied())
    }

    pub(super) fn finish(&self, usage: &str) -> Result<(), PlanError> {
        let unused = self.named.first().map(|(name, _)| name.span);
        match unused.or_else(|| self.unnamed.front().map(|ast| ast.span())) {
            Some(at) => Err(PlanError::new(at, format!("unexpected argument; {usage}")).or_at(self.span)),
            None => Ok(()),
        }
    }

    pub(super) fn by_name(&mut self, name: &str) -> Option<&'a Ast> {
        self.position(name).map(|index| self.named.remove(index).1)
    }

    pub(super) fn interval_ms(&self, ast: &Ast) -> Result<i64, PlanError> {
        match ast {
            Ast::Interval(interval) => match interval_length(interval)? {
                Length::Ms(ms) if ms >= 0 => Ok(ms),
                Length::Ms(_) => plan_err!(ast.span(), "a window interval must not be negative"),
                Length::Months(_) => plan_err!(
                    ast.span(),
                    "an interval of months is only supported as the size of a calendar window in FROM, as in \
                     TUMBLE(table, ts, INTERVAL '1' MONTH)"
                ),
            },
            _ => plan_err!(ast.span(), "this argument must be an INTERVAL; {}", usage(self.name)),
        }
    }

    fn length(&mut self, name: &str) -> Result<i64, PlanError> {
        let ast = self
            .next(name)
            .ok_or_else(|| PlanError::new(self.span, usage(self.name)))?;
        match self.interval_ms(ast)? {
            0 => plan_err!(ast.span(), "the {name} of a window must be positive"),
            ms => Ok(ms),
        }
    }
}

fn usage(name: &str) -> String {
    let call = match name {
        "TUMBLE" => "TUMBLE(table, ts, INTERVAL '10' SECOND)",
        "HOP" => "HOP(table, ts, INTERVAL '2' SECOND, INTERVAL '10' SECOND), with the slide before the size,",
        _ => &format!("{name}(table, ts, INTERVAL '30' SECOND), with the session gap,"),
    };
    format!("expected {call} in FROM, or the same without the table in GROUP BY")
}

impl Planner {
    /// Makes the time of a window the relation's event time, if it is the other time of an inner interval join.
    pub(super) fn choose_event_time(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
    ) -> Result<(), PlanError> {
        let time = WindowArguments::new(name, arguments, span)?.next("time");
        let time = time.and_then(|time| Binder::new(&relation.columns).bind(unwrap_descriptor(time).ok()?).ok());
        if let Some(column) = time.and_then(|time| time.as_time_column())
            && let Some(node) = self.with_event_time(relation.node, column)?
        {
            relation.node = node;
        }
        Ok(())
    }

    /// Returns a copy of a node whose event time is `column`, if that needs only a copy of an interval join with
    /// another watermark delay. The original stays for other queries, and is dropped if none reads it.
    fn with_event_time(&mut self, index: usize, column: usize) -> Result<Option<usize>, PlanError> {
        let mut node = self.nodes[index].clone();
        if node.event_time == Some(column) || column >= self.width(index) {
            return Ok(None);
        }
        let input_column = match &node.kind {
            Kind::IntervalJoin {
                left_time,
                right_time,
                outer: JoinKind::Inner,
                ..
            } if [*left_time, right_time + self.width(node.inputs[0])].contains(&column) => None,
            Kind::Project(exprs) if let Some(column) = exprs[column].as_time_column() => Some(column),
            Kind::Filter(_) | Kind::Unnest { .. } | Kind::TableJoin { .. } => Some(column),
            _ => return Ok(None),
        };
        if let Some(column) = input_column {
            let Some(input) = self.with_event_time(node.inputs[0], column)? else {
                return Ok(None);
            };
            node.inputs[0] = input;
        }
        let copy = self.push(&node.name, node.inputs, node.schema, Some(column), node.kind)?;
        Ok(Some(copy))
    }

    /// Assigns windows to rows that may change after their window has closed. The bounds become plain columns, so a
    /// window's groups are updated with its rows. Returns false for append-only input, which is aggregated when the
    /// window closes.
    pub(super) fn changelog_windows(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
        scope: &str,
    ) -> Result<bool, PlanError> {
        let is_table = self.updating_table(relation.node, false).is_some() && compat::WINDOWS_OVER_TABLES.applies();
        let time = WindowArguments::new(name, arguments, span)?.next("time");
        let time = time.and_then(|time| Binder::new(&relation.columns).bind(unwrap_descriptor(time).ok()?).ok());
        // A join may have the event time of one side while the window uses another time.
        let is_event_time = |column: usize| {
            let is_time = |time: &Expr| time.as_time_column() == Some(column) || is_last_millisecond(time, column);
            !compat::BOUNDED_JOINS.applies() || time.as_ref().is_some_and(is_time)
        };
        let lacks_event_time =
            !self.nodes[relation.node].event_time.is_some_and(is_event_time) && self.may_change(relation.node);
        let Some(time) = time.filter(|time| is_timestamp(time.data_type()) && (lacks_event_time || is_table)) else {
            return Ok(false);
        };
        if matches!(time.as_call(), Some((Function::Now, _))) {
            return Ok(false);
        }
        let (node, indices) = self.materialize(relation.node, std::slice::from_ref(&time), scope)?;
        let column = Expr::column(&self.schema(node), indices[0]);
        relation.node = node;
        relation.replace(|expr| (*expr == time).then(|| column.clone()));
        let first_new_node = self.nodes.len();
        let previous_event_time = self.nodes[node].event_time.replace(indices[0]);
        let result = self.assign_window_columns(name, arguments, relation, span, scope);
        self.nodes[node].event_time = previous_event_time;
        for node in &mut self.nodes[first_new_node..] {
            node.event_time = None;
        }
        result.map(|()| true)
    }

    fn assign_window_columns(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
        scope: &str,
    ) -> Result<(), PlanError> {
        if self.variable_length_windows(name, arguments, relation, span, scope)? {
            return Ok(());
        }
        let node = &self.nodes[relation.node];
        let pending = parse_window(name, arguments, &relation.columns, node, false, span)?;
        if !matches!(pending.window, Window::Tumble { .. } | Window::Hop { .. }) {
            return plan_err!(
                span,
                "{name} is not supported over updating rows; use TUMBLE, HOP or CUMULATE"
            );
        }
        if pending.lateness_ms > 0 || pending.late.is_some() {
            return plan_err!(
                span,
                "the options lateness and late do not apply to windows over updating rows, where no row is late"
            );
        }
        relation.windows = Windows::Pending(Box::new(pending));
        self.assign_windows(relation, scope)
    }

    /// Returns true if the rows of a node may be retracted, or arrive at any time.
    fn may_change(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        match &node.kind {
            Kind::Source(spec) => !spec.primary_key.is_empty(),
            Kind::Join { .. } | Kind::Latest { .. } => true,
            Kind::Filter(_) | Kind::Project(_) | Kind::Assign(_) | Kind::Unnest { .. } | Kind::Union => {
                node.inputs.iter().any(|input| self.may_change(*input))
            }
            kind => kind.emits_at_end(),
        }
    }

    /// Binds the window arguments that follow the table.
    pub(super) fn window(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
        scope: &str,
    ) -> Result<Pending, PlanError> {
        let event_time = self.nodes[relation.node].event_time;
        let window_end = event_time.filter(|_| self.window_ends.contains(&relation.node));
        let node = &self.nodes[relation.node];
        let mut pending = parse_window(name, arguments, &relation.columns, node, window_end.is_some(), span)?;
        let is_processing_time = matches!(pending.window, Window::Processing { .. });
        if let Some(table) = self
            .updating_table(relation.node, is_processing_time)
            .filter(|_| compat::WINDOWS_OVER_TABLES.applies())
        {
            return plan_err!(
                span,
                "cannot use this window over the TABLE `{table}`, whose rows may be replaced after the window \
                 is emitted; declare it as a SOURCE, or make it bounded and use event time"
            );
        }
        if let (Some(end), Some(time)) = (window_end, pending.window.time_mut()) {
            // The result of a window belongs to its last millisecond, because the window's end lies in the next window.
            let end = Expr::column(&self.schema(relation.node), end);
            let (node, indices) = self.materialize(relation.node, &[last_millisecond(end)], scope)?;
            (relation.node, *time) = (node, indices[0]);
        }
        Ok(pending)
    }
}

/// Parses the window arguments that follow the table. With `is_window_end`, the node's event time is the end of an earlier
/// window.
fn parse_window(
    name: &str,
    arguments: &[FunctionArg],
    columns: &[Column],
    node: &Node,
    is_window_end: bool,
    span: Span,
) -> Result<Pending, PlanError> {
    let mut args = WindowArguments::new(name, arguments, span)?;
    let time_ast = args.next("time").ok_or_else(|| PlanError::new(span, usage(name)))?;
    let time = time_column(time_ast, columns, node, is_window_end)?;
    let window = match (name, time) {
        ("TUMBLE", None) => Window::Processing {
            size_ms: args.length("size")?,
        },
        (_, None) => {
            return plan_err!(time_ast.span(), "only TUMBLE windows support processing time");
        }
        ("TUMBLE", Some(time)) => {
            let size_ms = args.length("size")?;
            let offset = args.next("offset").map(|ast| args.interval_ms(ast)).transpose()?;
            Window::Tumble {
                time,
                size_ms,
                offset_ms: offset.unwrap_or(0) % size_ms,
            }
        }
        ("HOP", Some(time)) => hop(&mut args, time)?,
        (_, Some(time)) => Window::Session {
            time,
            gap_ms: args.length("gap")?,
        },
    };
    let lateness = args.by_name("lateness");
    let lateness_ms = lateness.map(|ast| args.interval_ms(ast)).transpose()?.unwrap_or(0);
    if let (Some(ast), Window::Session { .. } | Window::Processing { .. }) = (lateness, window) {
        return plan_err!(
            ast.span(),
            "lateness is only supported for TUMBLE and HOP windows in event time"
        );
    }
    let late = match args.by_name("late") {
        None => None,
        Some(Ast::Identifier(sink)) => Some(sink.clone()),
        Some(Ast::Value(value)) => {
            let text = value.value.clone().into_string();
            if text.is_none() {
                reject_if_strict(value.span, "the window argument `late` must be the name of a sink")?;
            }
            text.map(|text| Ident::with_span(value.span, text))
        }
        Some(other) => return plan_err!(other.span(), "the window argument `late` must be the name of a sink"),
    };
    let partition = match args.by_name(SESSION_KEYS) {
        None => None,
        Some(keys) if name != "SESSION" => {
            return plan_err!(keys.span(), "only SESSION takes PARTITION BY; put the keys in GROUP BY");
        }
        Some(Ast::Tuple(keys)) => Some(Binder::new(columns).bind_all(keys)?),
        Some(key) => Some(vec![Binder::new(columns).bind(key)?]),
    };
    if let Some((name, _)) = args.named.first() {
        let supported = listed(["size", "slide", "gap", "offset", "lateness", "late"]);
        return plan_err!(name.span, "unknown window argument `{name}`; supported: {supported}");
    }
    if let Some(extra) = args.unnamed.front() {
        return plan_err!(extra.span(), "unexpected argument; {}", usage(name));
    }
    Ok(Pending {
        window,
        lateness_ms,
        late,
        partition,
    })
}

fn hop(args: &mut WindowArguments<'_>, time: usize) -> Result<Window, PlanError> {
    let (slide_ms, size_ms) = (args.length("slide")?, args.length("size")?);
    if slide_ms > size_ms {
        return plan_err!(
            args.span,
            "the slide of a HOP window must not exceed its size; the slide comes first, then the size"
        );
    }
    let (mut divisor, mut rest) = (size_ms, slide_ms);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    if size_ms / divisor > STEPS_MAX {
        return plan_err!(
            args.span,
            "the size of a HOP window must be at most {STEPS_MAX} times the greatest common divisor of its size \
         and slide"
        );
    }
    Ok(Window::Hop {
        time,
        size_ms,
        slide_ms,
    })
}

/// Unwraps `DESCRIPTOR(column)`.
fn unwrap_descriptor(ast: &Ast) -> Result<&Ast, PlanError> {
    match ast {
        Ast::Function(call) if call.name.to_string().eq_ignore_ascii_case("DESCRIPTOR") => {
            match plain_arguments(call)?[..] {
                [column] => Ok(column),
                _ => plan_err!(call.name.span(), "DESCRIPTOR expects exactly one column"),
            }
        }
        other => Ok(other),
    }
}

/// Returns the node's event time column, or `None` for processing time.
pub(super) fn time_column(
    ast: &Ast,
    columns: &[Column],
    node: &Node,
    is_window_end: bool,
) -> Result<Option<usize>, PlanError> {
    let time = Binder::new(columns).bind(unwrap_descriptor(ast)?)?;
    if matches!(time.as_call(), Some((Function::Now, _))) {
        return Ok(None);
    }
    let Some(event_time) = node.event_time else {
        return plan_err!(
            ast.span(),
            "the input of this window has no event time; declare one on the source with WATERMARK FOR ts AS ts - \
         INTERVAL '4' SECOND, or use PROCTIME() for processing time"
        );
    };
    let is_time = |expr: &Expr| {
        expr.as_time_column() == Some(event_time) || (is_window_end && is_last_millisecond(expr, event_time))
    };
    if is_time(&time) {
        return Ok(Some(event_time));
    }
    let named = columns.iter().find(|column| is_time(&column.expr));
    let name = named.map_or(node.schema.field(event_time).name(), |column| &column.name);
    plan_err!(
        ast.span(),
        "a window must use the event time column, which is `{name}` here"
    )
}
