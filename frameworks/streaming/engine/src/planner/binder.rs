//! The expression binder: resolves names and checks types, turning `sqlparser` expressions into [`Expr`].

use sqlparser::ast::{
    AccessExpr, BinaryOperator, CastKind, CeilFloorKind, DataType as SqlType, DateTimeField, Expr as Ast,
    Function as Call, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, InTarget, OrderByExpr, OrderByOptions,
    OrderBySort, Spanned, Subscript, TrimWhereField, UnaryOperator, WindowType,
};
use sqlparser::tokenizer::Span;

use super::aggregate_function::{self, AggregateCall};
use super::column_type::{data_type, unapplied_modifier};
use super::error::{AtPosition, PlanError, reject_if_strict};
use super::literal::{interval_length, literal, unknown_unit};
use super::over::{OverCalls, requires_over};
use super::relation::{self, Column, Ranking};
use super::scalar_subquery::Subquery;
use super::subquery_predicate::comparisons;
use super::{routines, window};
use crate::batch::{DataType, EVENT_TIME, TIMESTAMP_MICROS};
use crate::calendar::Length;
use crate::expr::{
    CallError, Comparison, Expr, Function, INTERVAL, Part, Unit, Value, budget, compat, is_number, legacy, unit,
};
use crate::plan::Descending;

/// Binds expressions against a list of columns.
pub(super) struct Binder<'a> {
    pub(super) columns: &'a [Column],
    /// Collects aggregate calls. `None` where they are not allowed.
    pub(super) aggregates: Option<&'a mut Vec<AggregateCall>>,
    /// Collects the first ROW_NUMBER call, which may become a top-N node. `None` where ROW_NUMBER is not allowed.
    pub(super) ranking: Option<&'a mut Option<Ranking>>,
    /// Collects OVER calls. `None` where they are not allowed.
    pub(super) over_calls: Option<&'a mut OverCalls>,
    /// Collects subqueries to plan later. `None` where they are not allowed.
    pub(super) queries: Option<&'a mut Vec<Subquery>>,
    /// Collects the values that the clauses DEFINE and MEASURES of MATCH_RECOGNIZE read from a match. `None` elsewhere.
    pub(super) pattern: Option<&'a mut super::match_recognize::PatternScope>,
}

impl<'a> Binder<'a> {
    pub(super) fn new(columns: &'a [Column]) -> Binder<'a> {
        Binder {
            columns,
            aggregates: None,
            ranking: None,
            over_calls: None,
            queries: None,
            pattern: None,
        }
    }

    pub(super) fn condition(&mut self, ast: &Ast) -> Result<Expr, PlanError> {
        let expr = self.bind(ast)?;
        match expr.data_type() {
            DataType::Boolean => Ok(expr),
            DataType::Null => Ok(Expr::null(DataType::Boolean)),
            other => {
                let found = crate::expr::type_name(other);
                plan_err!(ast.span(), "expected a BOOLEAN condition, found {found}")
            }
        }
    }

    pub(super) fn bind(&mut self, ast: &Ast) -> Result<Expr, PlanError> {
        match ast {
            Ast::Identifier(name) => self.column(std::slice::from_ref(name)),
            Ast::CompoundIdentifier(path) => self.column(path),
            Ast::Nested(inner) => self.bind(inner),
            Ast::Value(value) => {
                budget::set_position(value.span.start);
                literal(&value.value, value.span)
            }
            Ast::TypedString(text) => {
                let value = literal(&text.value.value, text.value.span)?;
                let data_type = match text.data_type {
                    // Planner version 1 typed DATE literals as TIMESTAMP, and stored state depends on that. If the
                    // other operand is a DATE, [`Expr::midnight_to_date`] converts such a literal back.
                    SqlType::Date if !compat::DATE_LITERALS.applies() => EVENT_TIME,
                    SqlType::Timestamp(None, _) if value.has_microsecond_text() => TIMESTAMP_MICROS,
                    ref other => self::data_type(other).at(text.value.span)?,
                };
                let mut cast = value.cast(&data_type).at(text.value.span)?;
                if compat::LITERAL_MODIFIERS.applies() {
                    check_type_modifiers(&text.data_type, text.value.span)?;
                    cast = super::cast::apply_type_modifiers(cast, &text.data_type, /* is_try */ false)
                        .at(text.value.span)?;
                }
                match cast.as_literal() {
                    Some(Value::Null) | None => {
                        let name = crate::expr::type_name(&data_type);
                        plan_err!(text.value.span, "invalid {name} literal")
                    }
                    _ => Ok(cast),
                }
            }
            Ast::Interval(interval) => match interval_length(interval)? {
                Length::Ms(ms) => Ok(Expr::literal(Value::Interval(ms))),
                Length::Months(_) => plan_err!(
                    ast.span(),
                    "an interval of months or years can only be added to or subtracted from a TIMESTAMP, \
                     because its length varies"
                ),
            },
            Ast::BinaryOp { left, op, right } => self.binary(left, op, right),
            Ast::UnaryOp { op, expr } => self.unary(op, expr),
            Ast::IsNull(row) | Ast::IsNotNull(row) if let Some(values) = row_values(row) => {
                // A row is NULL if all of its values are, and NOT NULL if none is.
                let mut all = Expr::literal(Value::Boolean(true));
                for value in self.bind_all(values)? {
                    let holds = negate(matches!(ast, Ast::IsNotNull(_)), value.is_null())?;
                    all = Expr::and(all, holds).or_at(&[row])?;
                }
                Ok(all)
            }
            Ast::IsNull(inner) => Ok(self.bind(inner)?.is_null()),
            Ast::IsNotNull(inner) => self.bind(inner)?.is_null().logical_not().or_at(&[inner]),
            Ast::IsTrue(inner) => self.bind(inner)?.is(true).or_at(&[inner]),
            Ast::IsFalse(inner) => self.bind(inner)?.is(false).or_at(&[inner]),
            Ast::IsNotTrue(inner) => self.bind(inner)?.is(true).and_then(Expr::logical_not).or_at(&[inner]),
            Ast::IsNotFalse(inner) => self.bind(inner)?.is(false).and_then(Expr::logical_not).or_at(&[inner]),
            Ast::IsUnknown(inner) => Ok(self.condition(inner)?.is_null()),
            Ast::IsNotUnknown(inner) => self.condition(inner)?.is_null().logical_not().or_at(&[inner]),
            Ast::IsDistinctFrom(left, right) => {
                Expr::distinct(false, self.bind(left)?, self.bind(right)?).or_at(&[left, right])
            }
            Ast::IsNotDistinctFrom(left, right) => {
                Expr::distinct(true, self.bind(left)?, self.bind(right)?).or_at(&[left, right])
            }
            Ast::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let (value, low_value, high_value) = (self.bind(expr)?, self.bind(low)?, self.bind(high)?);
                let above = Expr::compare(Comparison::GreaterEqual, value.clone(), low_value).or_at(&[expr, low])?;
                let below = Expr::compare(Comparison::LessEqual, value, high_value).or_at(&[expr, high])?;
                let between = Expr::and(above, below).or_at(&[expr])?;
                negate(*negated, between)
            }
            Ast::In {
                expr, target, negated, ..
            } => {
                let InTarget::List(list) = target else {
                    return self.subquery_predicate(ast);
                };
                if let Ast::Tuple(values) = &**expr {
                    return self.row_in_list(values, list, *negated);
                }
                let value = self.bind(expr)?;
                let values = self.bind_all(list)?;
                let operands: Vec<&Ast> = std::iter::once(&**expr).chain(list).collect();
                negate(*negated, value.in_list(values).or_at(&operands)?)
            }
            Ast::AnyOp {
                left,
                compare_op: BinaryOperator::Eq,
                right,
                ..
            } if !matches!(**right, Ast::Subquery(_)) => {
                if let Ast::Array(array) = &**right
                    && !array.elem.is_empty()
                    && compat::NULL_AWARE_ANY.applies()
                {
                    return self.bind(left)?.in_list(self.bind_all(&array.elem)?).or_at(&[left]);
                }
                Expr::equals_any(self.bind(right)?, self.bind(left)?).or_at(&[right, left])
            }
            Ast::Like {
                negated,
                any: false,
                expr,
                pattern,
                escape_char,
            }
            | Ast::ILike {
                negated,
                any: false,
                expr,
                pattern,
                escape_char,
            } => {
                let ignore_case = matches!(ast, Ast::ILike { .. });
                let like = self.like(expr, pattern, escape_char.as_deref(), ignore_case)?;
                negate(*negated, like)
            }
            Ast::Cast {
                kind,
                expr,
                data_type: target_type,
                format: None,
            } => {
                let result = data_type(target_type).map_err(|message| PlanError::new(expr.span(), message))?;
                check_type_modifiers(target_type, expr.span())?;
                let is_try = matches!(kind, CastKind::TryCast | CastKind::SafeCast);
                let cast = if is_try { Expr::try_cast } else { Expr::cast };
                let value = cast(self.bind(expr)?, &result).or_at(&[expr])?;
                super::cast::apply_type_modifiers(value, target_type, is_try).or_at(&[expr])
            }
            Ast::Case {
                operand,
                conditions,
                else_result,
                ..
            } => {
                let operand = operand.as_ref().map(|operand| self.bind(operand)).transpose()?;
                let mut branches = Vec::with_capacity(conditions.len());
                for when in conditions {
                    let condition = match &operand {
                        Some(operand) => {
                            let value = self.bind(&when.condition)?;
                            Expr::compare(Comparison::Equal, operand.clone(), value).or_at(&[&when.condition])?
                        }
                        None => self.condition(&when.condition)?,
                    };
                    branches.push((condition, self.bind(&when.result)?));
                }
                let otherwise = else_result.as_ref().map(|otherwise| self.bind(otherwise)).transpose()?;
                Expr::case(branches, otherwise).map_err(|error| PlanError::new(ast.span(), error.message))
            }
            Ast::Function(call) => self.function(call),
            Ast::Array(array) => {
                let elements = self.bind_all(&array.elem)?;
                let operands: Vec<&Ast> = array.elem.iter().collect();
                Expr::array(elements).or_at(&operands)
            }
            Ast::Tuple(values) => {
                let values = values.iter().map(|value| Ok((String::new(), self.bind(value)?)));
                Ok(Expr::row(values.collect::<Result<_, PlanError>>()?))
            }
            Ast::CompoundFieldAccess { root, access_chain } => {
                let mut value = self.bind(root)?;
                for access in access_chain {
                    value = self.subscript(value, access, root)?;
                }
                Ok(value)
            }
            _ => self.keyword_function(ast),
        }
    }

    pub(super) fn bind_all<'b>(&mut self, asts: impl IntoIterator<Item = &'b Ast>) -> Result<Vec<Expr>, PlanError> {
        asts.into_iter().map(|ast| self.bind(ast)).collect()
    }

    /// `(a, b) IN ((1, 2), (3, 4))`
    fn row_in_list(&mut self, values: &[Ast], list: &[Ast], negated: bool) -> Result<Expr, PlanError> {
        let mut found = Expr::literal(Value::Boolean(false));
        for row in list {
            let others = match row {
                Ast::Tuple(others) if others.len() == values.len() => others,
                _ => {
                    return plan_err!(row.span(), "each row in this IN list must have {} values", values.len());
                }
            };
            let mut is_row = Expr::literal(Value::Boolean(true));
            for (value, other) in values.iter().zip(others) {
                let (lhs, rhs) = (self.bind(value)?, self.bind(other)?);
                let equal = Expr::compare(Comparison::Equal, lhs, rhs).or_at(&[value, other])?;
                is_row = Expr::and(is_row, equal).or_at(&[value])?;
            }
            found = Expr::or(found, is_row).or_at(&[row])?;
        }
        negate(negated, found)
    }

    /// Binds functions with keyword syntax, such as `EXTRACT(HOUR FROM ts)`.
    fn keyword_function(&mut self, ast: &Ast) -> Result<Expr, PlanError> {
        match ast {
            Ast::Extract { field, expr, .. } => {
                let name = field.to_string().to_ascii_uppercase();
                let part = Part::ALL.iter().find(|(supported, _)| *supported == name);
                let Some((_, part)) = part else {
                    let names = super::error::listed(Part::ALL.map(|(name, _)| name));
                    return plan_err!(expr.span(), "unknown date part {name}; supported parts: {names}");
                };
                self.bind(expr)?.part(*part).or_at(&[expr])
            }
            Ast::Ceil { expr, field } | Ast::Floor { expr, field } => {
                let floor = matches!(ast, Ast::Floor { .. });
                let value = self.bind(expr)?;
                match field {
                    CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => {
                        Expr::call(if floor { "FLOOR" } else { "CEIL" }, vec![value]).or_at(&[expr])
                    }
                    CeilFloorKind::DateTimeField(field) if floor => {
                        let unit =
                            unit(&field.to_string()).ok_or_else(|| unknown_unit(&field.to_string(), expr.span()))?;
                        value.truncate_to(unit).or_at(&[expr])
                    }
                    _ => plan_err!(
                        expr.span(),
                        "CEIL and FLOOR expect one number; to truncate a timestamp, use FLOOR(ts TO HOUR)"
                    ),
                }
            }
            Ast::Position { expr, r#in } => {
                let arguments = vec![self.bind(expr)?, self.bind(r#in)?];
                Expr::call("POSITION", arguments).or_at(&[expr, r#in])
            }
            Ast::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => {
                let mut arguments = vec![self.bind(expr)?];
                arguments.push(match substring_from {
                    Some(from) => self.bind(from)?,
                    None => Expr::literal(Value::Int(1)),
                });
                arguments.extend(self.bind_all(substring_for.as_deref())?);
                Expr::call("SUBSTRING", arguments).or_at(&[expr])
            }
            Ast::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters: None,
            } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "LTRIM",
                    Some(TrimWhereField::Trailing) => "RTRIM",
                    Some(TrimWhereField::Both) | None => "TRIM",
                };
                let arguments = self.bind_all(std::iter::once(&**expr).chain(trim_what.as_deref()))?;
                Expr::call(name, arguments).or_at(&[expr])
            }
            Ast::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char: None,
            } => {
                let (text, found) = (self.bind(expr)?, self.bind(pattern)?);
                let Some(Value::Text(similar)) = found.as_literal() else {
                    return plan_err!(pattern.span(), "the pattern of SIMILAR TO must be a string literal");
                };
                let regex = Expr::literal(Value::Text(similar_to_regex(similar)));
                let matches = Expr::call("REGEXP_LIKE", vec![text, regex]).or_at(&[expr, pattern])?;
                negate(*negated, matches)
            }
            Ast::RLike {
                negated, expr, pattern, ..
            } => {
                let arguments = vec![self.bind(expr)?, self.bind(pattern)?];
                negate(*negated, Expr::call("REGEXP_LIKE", arguments).or_at(&[expr, pattern])?)
            }
            Ast::AtTimeZone { timestamp, time_zone } => {
                let (instant, zone) = (self.bind(timestamp)?, self.bind(time_zone)?);
                instant.local_time(&zone, 1).or_at(&[timestamp, time_zone])
            }
            Ast::Subquery(query) => self.scalar_subquery(query),
            Ast::Exists { .. } | Ast::AnyOp { .. } | Ast::AllOp { .. } => self.subquery_predicate(ast),
            Ast::Wildcard(_) | Ast::QualifiedWildcard(..) => {
                plan_err!(ast.span(), "* is not allowed in an expression")
            }
            _ => plan_err!(
                ast.span(),
                "unsupported expression; supported: + - * / % || = <> < <= > >= AND OR NOT, IS, IN, BETWEEN, \
                 LIKE, CASE, CAST, EXTRACT and function calls"
            ),
        }
    }

    /// Resolves a column, or a field of a ROW column.
    fn column(&self, path: &[Ident]) -> Result<Expr, PlanError> {
        if let Some(name) = path.first() {
            budget::set_position(name.span.start);
        }
        let error = match relation::column(self.columns, path) {
            Ok(column) => return Ok(column.expr.clone()),
            Err(error) => error,
        };
        let Some((name, prefix)) = path.split_last().filter(|(_, prefix)| !prefix.is_empty()) else {
            return Err(error);
        };
        let Ok(row) = self.column(prefix) else {
            return Err(error);
        };
        self.field(row, name)
    }

    fn field(&self, row: Expr, name: &Ident) -> Result<Expr, PlanError> {
        let available = match row.data_type() {
            DataType::Struct(fields) => super::error::listed(fields.iter().map(|field| field.name())),
            other => {
                return plan_err!(
                    name.span,
                    "cannot access a field of {row}, which has type {}",
                    crate::expr::type_name(other)
                );
            }
        };
        let message = format!("{row} has no field `{name}`; available fields: {available}");
        let field = row.field(&name.value, name.quote_style.is_some());
        field.ok_or_else(|| PlanError::new(name.span, message))
    }

    /// `value[n]` and `value.name`.
    fn subscript(&mut self, value: Expr, access: &AccessExpr, root: &Ast) -> Result<Expr, PlanError> {
        let position = match access {
            AccessExpr::Dot(Ast::Identifier(name)) => return self.field(value, name),
            AccessExpr::Subscript(Subscript::Index { index }) => index,
            _ => {
                return plan_err!(root.span(), "unsupported subscript; use a[1], m['key'] or r.name");
            }
        };
        let key = self.bind(position)?;
        match (value.data_type(), key.as_literal()) {
            // A MAP is stored as JSON text.
            (DataType::Utf8, Some(Value::Text(key))) => {
                let path = Expr::literal(Value::Text(member_path(key)));
                value.json_member(path, /* is_text */ true).or_at(&[root, position])
            }
            _ => Expr::element(value, key).or_at(&[root, position]),
        }
    }

    fn binary(&mut self, left: &Ast, op: &BinaryOperator, right: &Ast) -> Result<Expr, PlanError> {
        if let Ast::BinaryOp { op: first, .. } = left
            && comparisons(first).and(comparisons(op)).is_some()
        {
            let message = "comparisons cannot be chained; combine them with AND, or put one in parentheses";
            reject_if_strict(right.span(), message)?;
        }
        // The length of an interval of months depends on the timestamp that it is added to.
        if let (BinaryOperator::Plus | BinaryOperator::Minus, Ast::Interval(interval)) = (op, right)
            && let Length::Months(months) = interval_length(interval)?
        {
            let sign = if *op == BinaryOperator::Minus { -1 } else { 1 };
            let months = Expr::literal(Value::BigInt(sign * months));
            return self.bind(left)?.plus(months, Unit::Month).or_at(&[left, right]);
        }
        if let (BinaryOperator::Plus, Ast::Interval(interval)) = (op, left)
            && let Length::Months(months) = interval_length(interval)?
        {
            let months = Expr::literal(Value::BigInt(months));
            return self.bind(right)?.plus(months, Unit::Month).or_at(&[right, left]);
        }
        if let BinaryOperator::Arrow | BinaryOperator::LongArrow = op {
            return self.member(left, *op == BinaryOperator::LongArrow, right);
        }
        let (lhs, rhs) = (self.bind(left)?, self.bind(right)?);
        match op {
            _ if let Some((comparison, _)) = comparisons(op) => Expr::compare(comparison, lhs, rhs),
            BinaryOperator::And => Expr::and(lhs, rhs),
            BinaryOperator::Or => Expr::or(lhs, rhs),
            BinaryOperator::StringConcat => Expr::concat(lhs, rhs),
            BinaryOperator::Plus => Expr::arithmetic(Function::Add, lhs, rhs),
            BinaryOperator::Minus => Expr::arithmetic(Function::Subtract, lhs, rhs),
            BinaryOperator::Multiply => Expr::arithmetic(Function::Multiply, lhs, rhs),
            BinaryOperator::Divide => Expr::arithmetic(Function::Divide, lhs, rhs),
            BinaryOperator::Modulo => Expr::arithmetic(Function::Modulo, lhs, rhs),
            _ => {
                let supported = "+ - * / % || = <> < <= > >= AND OR";
                return plan_err!(
                    right.span(),
                    "unsupported operator {op}; supported operators: {supported}"
                );
            }
        }
        .or_at(&[left, right])
    }

    /// Binds `json -> 'name'`, `json ->> 'name'` and `row -> name`.
    fn member(&mut self, left: &Ast, is_text: bool, right: &Ast) -> Result<Expr, PlanError> {
        let value = self.bind(left)?;
        if let (DataType::Struct(_), Ast::Identifier(name)) = (value.data_type(), right) {
            return self.field(value, name);
        }
        let path = match self.bind(right)?.as_literal() {
            Some(Value::Text(name)) => member_path(name),
            Some(Value::Int(position @ 0..)) => format!("$[{position}]"),
            _ => {
                return plan_err!(
                    right.span(),
                    "-> and ->> require a member name in single quotes, or an array index"
                );
            }
        };
        let path = Expr::literal(Value::Text(path));
        value.json_member(path, is_text).or_at(&[left, right])
    }

    fn unary(&mut self, op: &UnaryOperator, inner: &Ast) -> Result<Expr, PlanError> {
        match op {
            UnaryOperator::Not => self.bind(inner)?.logical_not().or_at(&[inner]),
            UnaryOperator::Plus => {
                let value = self.bind(inner)?;
                if !is_number(value.data_type()) && ![DataType::Null, INTERVAL].contains(value.data_type()) {
                    reject_if_strict(inner.span(), "unary + requires a number or an interval")?;
                }
                Ok(value)
            }
            UnaryOperator::Minus => self.bind(inner)?.negated().or_at(&[inner]),
            _ => plan_err!(
                inner.span(),
                "unsupported unary operator {op}; supported operators: - + NOT"
            ),
        }
    }

    fn like(&mut self, expr: &Ast, pattern: &Ast, escape: Option<&Ast>, ignore_case: bool) -> Result<Expr, PlanError> {
        let escape = match escape {
            None => None,
            Some(ast) => match self.bind(ast)?.as_literal() {
                Some(Value::Text(text)) if text.chars().count() == 1 => text.chars().next(),
                _ => {
                    return plan_err!(ast.span(), "ESCAPE must be a single character in single quotes");
                }
            },
        };
        let (value, pattern_expr) = (self.bind(expr)?, self.bind(pattern)?);
        value.like(&pattern_expr, escape, ignore_case).or_at(&[expr, pattern])
    }

    fn function(&mut self, call: &Call) -> Result<Expr, PlanError> {
        let name = call.name.to_string().to_ascii_uppercase();
        let span = call.name.span();
        if super::json_constructor::is_constructor(&name) {
            return self.json_constructor(&name, call);
        }
        if let Some(expr) = self.pattern_function(&name, call)? {
            return Ok(expr);
        }
        super::call_modifiers::check(&name, call)?;
        if let Some(over) = &call.over {
            if let (WindowType::WindowSpec(spec), Some(calls)) = (over, &self.over_calls) {
                super::named_window::check_refinement(spec, &calls.named)?;
            }
            let is_ranking = name == "ROW_NUMBER" && self.ranking.as_ref().is_some_and(|ranking| ranking.is_none());
            return match is_ranking {
                true => self.defer_row_number(over, span),
                false => self.over(&name, call, over),
            };
        }
        if requires_over(&name) {
            return plan_err!(
                span,
                "{name} requires an OVER clause: {name}(...) OVER (PARTITION BY ... ORDER BY ...)"
            );
        }
        if let Some(bound) = window::bound(&name) {
            return self.check_window_bound(&name, call).map(|()| bound);
        }
        if aggregate_function::is_aggregate(&name) {
            return self.aggregate(&name, call);
        }
        if window::is_window(&name) {
            return plan_err!(
                span,
                "{name} is only allowed in FROM and GROUP BY; select its bounds with {name}_START and {name}_END"
            );
        }
        if name == routines::PREDICT {
            return self.predict(call);
        }
        let arguments = arguments(call)?;
        let mut values = Vec::with_capacity(arguments.len());
        for (position, argument) in arguments.iter().enumerate() {
            values.push(match (name.as_str(), position, argument) {
                // The unit is a bare keyword here.
                ("TIMESTAMPADD" | "TIMESTAMPDIFF", 0, Ast::Identifier(unit)) => {
                    Expr::literal(Value::Text(unit.value.clone()))
                }
                _ => self.bind(argument)?,
            });
        }
        routines::call(&name, values, span).map_err(|error| {
            let argument = error.argument.and_then(|position| arguments.get(position));
            PlanError::new(argument.map_or(span, |argument| argument.span()), error.message).or_at(span)
        })
    }

    pub(super) fn bind_sort_key(
        &mut self,
        by: &OrderByExpr,
        order: &mut Vec<(Expr, Descending)>,
    ) -> Result<(), PlanError> {
        let expr = self.bind(&by.expr)?;
        add_order(expr, by, order)
    }
}

/// Appends a sort key. By default NULLs sort last, and first with DESC.
pub(super) fn add_order(expr: Expr, by: &OrderByExpr, order: &mut Vec<(Expr, Descending)>) -> Result<(), PlanError> {
    let OrderByExpr {
        expr: _,
        options: OrderByOptions { sort, nulls_first },
        with_fill,
    } = by;
    let descending = match sort {
        _ if with_fill.is_some() => return plan_err!(by.expr.span(), "WITH FILL is not supported"),
        None | Some(OrderBySort::Asc) => false,
        Some(OrderBySort::Desc) => true,
        Some(_) => return plan_err!(by.expr.span(), "expected ASC or DESC"),
    };
    if let Some(first) = nulls_first.filter(|first| *first != descending) {
        order.push((expr.clone().is_null(), Descending(first)));
    }
    order.push((expr, Descending(descending)));
    Ok(())
}

/// Returns the values of `(a, b)` or `ROW(a, b)`. Planner versions 1 and 2 treat such a row as a single value.
fn row_values(ast: &Ast) -> Option<Vec<&Ast>> {
    match ast {
        _ if !compat::ROW_NULL_TESTS.applies() => None,
        Ast::Nested(inner) => row_values(inner),
        Ast::Tuple(values) => Some(values.iter().collect()),
        Ast::Function(call) if call.name.to_string().eq_ignore_ascii_case("ROW") => {
            super::call_modifiers::plain_arguments(call).ok()
        }
        _ => None,
    }
}

fn check_type_modifiers(target_type: &SqlType, at: Span) -> Result<(), PlanError> {
    unapplied_modifier(target_type, false).map_or(Ok(()), |part| {
        let message = format!("CAST cannot apply the length or precision of {part} here; remove it");
        reject_if_strict(at, &message)
    })
}

/// The JSON path of an object's member.
fn member_path(name: &str) -> String {
    format!("$.\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Translates a SIMILAR TO pattern, in which % and _ work as in LIKE, to a regular expression.
fn similar_to_regex(pattern: &str) -> String {
    let mut regex = "^(?s:".to_owned();
    let mut characters = pattern.chars();
    // Brackets nest, as in `[[:digit:]_]`.
    let mut depth = 0_usize;
    while let Some(character) = characters.next() {
        let in_brackets = depth > 0;
        match character {
            '%' if !in_brackets => regex.push_str(".*"),
            '_' if !in_brackets => regex.push('.'),
            '.' | '^' | '$' if !in_brackets => regex.extend(['\\', character]),
            '\\' => match characters.next().unwrap_or('\\') {
                class @ ('d' | 'D' | 's' | 'S' | 'w' | 'W') if !legacy::is_active() => regex.extend(['\\', class]),
                other => regex.push_str(&regex::escape(&other.to_string())),
            },
            '[' if in_brackets && legacy::is_active() => regex.push('['),
            other => {
                depth = (depth + usize::from(other == '[')).saturating_sub(usize::from(other == ']'));
                regex.push(other);
            }
        }
    }
    regex.push_str(")$");
    regex
}

/// Positions a [`CallError`] at the offending argument.
trait WithArgumentSpan {
    fn or_at(self, arguments: &[&Ast]) -> Result<Expr, PlanError>;
}

impl WithArgumentSpan for Result<Expr, CallError> {
    fn or_at(self, arguments: &[&Ast]) -> Result<Expr, PlanError> {
        self.map_err(|error| {
            let argument = error.argument.and_then(|position| arguments.get(position));
            let span = argument.or(arguments.first()).map_or(Span::empty(), |ast| ast.span());
            PlanError::new(span, error.message)
        })
    }
}

fn negate(negated: bool, expr: Expr) -> Result<Expr, PlanError> {
    match negated {
        true => Ok(expr.logical_not()?),
        false => Ok(expr),
    }
}

pub(super) fn is_star(call: &Call) -> bool {
    match &call.args {
        FunctionArguments::List(list) => {
            matches!(list.args[..], [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)])
        }
        _ => false,
    }
}

/// Returns the arguments of a call, which must be positional.
pub(super) fn arguments(call: &Call) -> Result<Vec<&Ast>, PlanError> {
    let span = call.name.span();
    let list = match &call.args {
        FunctionArguments::None => return Ok(Vec::new()),
        FunctionArguments::List(list) if list.clauses.is_empty() => &list.args,
        _ => {
            return plan_err!(span, "function arguments must be a comma-separated list of expressions");
        }
    };
    let positional = list.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
        _ => plan_err!(span, "{} does not support named or wildcard arguments", call.name),
    });
    positional.collect()
}
