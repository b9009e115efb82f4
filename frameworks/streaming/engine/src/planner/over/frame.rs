//! Window specifications: named windows, and the frames ROWS, RANGE and GROUPS.

use sqlparser::ast::{
    Expr as Ast, Ident, NamedWindowDefinition, NamedWindowExpr, Spanned, WindowFrame, WindowFrameBound,
    WindowFrameUnits, WindowSpec, WindowType,
};
use sqlparser::tokenizer::Span;

use crate::batch::{DataType, EVENT_TIME};
use crate::calendar::{DAY, Length};
use crate::expr::{Expr, Function, Value, common_type, compat};
use crate::plan::{Bound, Descending, Frame};
use crate::planner::binder::Binder;
use crate::planner::decorrelation::KEY_WINDOW;
use crate::planner::error::PlanError;
use crate::planner::literal::interval_length;
use crate::timestamp;

/// Limit on `n` in `n PRECEDING` and `n FOLLOWING` of a ROWS or GROUPS frame.
const FRAME_OFFSET_MAX: i32 = 100_000;

/// Resolves the window of OVER by merging it with the named windows that it references. A named window may reference an
/// earlier one.
pub(super) fn resolve_window_spec(
    over: &WindowType,
    named: &[NamedWindowDefinition],
    span: Span,
) -> Result<WindowSpec, PlanError> {
    let find = |name: &str| {
        named
            .iter()
            .position(|NamedWindowDefinition(known, _)| known.value.eq_ignore_ascii_case(name))
    };
    let definition = |index: usize| match &named[index].1 {
        NamedWindowExpr::WindowSpec(spec) => spec.clone(),
        NamedWindowExpr::NamedWindow(name) => reference(name),
    };
    let mut spec = match over {
        WindowType::WindowSpec(spec) => spec.clone(),
        WindowType::NamedWindow(name) => reference(name),
    };
    let mut visible = named.len();
    while let Some(name) = spec.window_name.take() {
        let Some(index) = find(&name.value).filter(|index| *index < visible) else {
            let message =
                format!("window `{name}` is not defined; add WINDOW {name} AS (PARTITION BY ... ORDER BY ...)");
            return Err(PlanError::new(name.span, message).or_at(span));
        };
        let WindowSpec {
            window_name,
            partition_by,
            order_by,
            window_frame,
        } = definition(index);
        // Planner version 1 ignored a reference from one named window to another. Keep that for its jobs, whose state
        // is partitioned without the referenced window's keys.
        spec.window_name = window_name.filter(|_| compat::WINDOW_REFERENCES.applies());
        spec.partition_by.splice(..0, partition_by);
        spec.order_by.splice(..0, order_by);
        spec.window_frame = spec.window_frame.or(window_frame);
        visible = index;
    }
    // In a correlated subquery, also partition by the subquery's keys, so that the rows for different outer rows stay
    // apart.
    if let Some(keys) = find(KEY_WINDOW) {
        spec.partition_by.extend(definition(keys).partition_by);
    }
    Ok(spec)
}

fn reference(name: &Ident) -> WindowSpec {
    WindowSpec {
        window_name: Some(name.clone()),
        partition_by: Vec::new(),
        order_by: Vec::new(),
        window_frame: None,
    }
}

pub(super) fn is_processing_time(expr: &Expr) -> bool {
    matches!(expr.as_call(), Some((Function::Now, _)))
}

/// Binds the frame of a window aggregate. For RANGE with an offset, the sort key in `order` is cast to a type that can
/// also hold the offset.
pub(super) fn frame(spec: &WindowSpec, order: &mut [(Expr, Descending)], span: Span) -> Result<Frame, PlanError> {
    let Some(WindowFrame {
        units,
        start_bound,
        end_bound,
    }) = &spec.window_frame
    else {
        return Ok(match order {
            [] => Frame::All,
            [(by, _)] if is_processing_time(by) => Frame::Before { peers: false },
            _ => Frame::Before { peers: true },
        });
    };
    let plan_error = |message: &str| PlanError::new(span, message);
    let bounds = [start_bound, end_bound.as_ref().unwrap_or(&WindowFrameBound::CurrentRow)];
    let [start, end] = bounds.map(FrameEdge::of);
    if start.kind > end.kind || start.kind == BoundKind::UnboundedFollowing || end.kind == BoundKind::UnboundedPreceding
    {
        return Err(plan_error(
            "the window frame starts after it ends; PRECEDING must come before CURRENT ROW, and CURRENT ROW \
             before FOLLOWING",
        ));
    }
    let distances = [start.distance()?, end.distance()?];
    let is_range_offset = *units == WindowFrameUnits::Range && distances.iter().any(Option::is_some);
    if is_range_offset && order.iter().any(|(by, _)| is_processing_time(by)) {
        return Err(plan_error(
            "RANGE with an offset is not supported with processing time; use ROWS",
        ));
    }
    if let (true, [Some(length), None], BoundKind::CurrentRow, Some((time, Descending(false)))) =
        (is_range_offset, &distances, end.kind, order.first())
        && let Some(Value::Interval(ms @ 0..)) = length.as_literal()
        && *time.data_type() == EVENT_TIME
    {
        // The index of the time column is not known yet. It is set when the plan node is added.
        return Ok(Frame::Span { ms: *ms, time: 0 });
    }
    let mut key_type = DataType::Null;
    if is_range_offset {
        let Some((key, _)) = order.last_mut().filter(|_| spec.order_by.len() == 1) else {
            return Err(plan_error(
                "RANGE with an offset requires exactly one ORDER BY expression",
            ));
        };
        let numbers = distances.iter().flatten().map(Expr::data_type);
        key_type = numbers.fold(key.data_type().clone(), |key, other| {
            common_type(&key, other).unwrap_or(key)
        });
        *key = key.clone().cast_to(&key_type);
    }
    let [start_offset, end_offset] = distances;
    let start = start.bound(*units, start_offset, &key_type).map_err(plan_error)?;
    let end = end.bound(*units, end_offset, &key_type).map_err(plan_error)?;
    let key = order.len().saturating_sub(1);
    Ok(match (start, end) {
        (Bound::Unbounded, Bound::Unbounded) => Frame::All,
        (Bound::Unbounded, Bound::Rows(0)) => Frame::Before { peers: false },
        (Bound::Unbounded, Bound::Groups(0)) => Frame::Before { peers: true },
        (Bound::Rows(rows @ ..=0), Bound::Rows(0)) => Frame::Rows(rows.unsigned_abs() as usize),
        _ => Frame::Between { start, end, key },
    })
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum BoundKind {
    UnboundedPreceding,
    Preceding,
    CurrentRow,
    Following,
    UnboundedFollowing,
}

/// One end of a frame, as it was written.
struct FrameEdge<'a> {
    kind: BoundKind,
    distance: Option<&'a Ast>,
}

impl FrameEdge<'_> {
    fn of(bound: &WindowFrameBound) -> FrameEdge<'_> {
        let (kind, distance) = match bound {
            WindowFrameBound::Preceding(None) => (BoundKind::UnboundedPreceding, None),
            WindowFrameBound::Preceding(distance) => (BoundKind::Preceding, distance.as_deref()),
            WindowFrameBound::CurrentRow => (BoundKind::CurrentRow, None),
            WindowFrameBound::Following(None) => (BoundKind::UnboundedFollowing, None),
            WindowFrameBound::Following(distance) => (BoundKind::Following, distance.as_deref()),
        };
        FrameEdge { kind, distance }
    }

    fn distance(&self) -> Result<Option<Expr>, PlanError> {
        let bind = |ast: &Ast| match ast {
            Ast::Interval(interval) => match interval_length(interval)? {
                Length::Ms(ms) => Ok(Expr::literal(Value::Interval(ms))),
                Length::Months(_) => plan_err!(
                    ast.span(),
                    "a RANGE offset cannot be in months or years, whose length varies; use days"
                ),
            },
            _ => Binder::new(&[]).bind(ast),
        };
        self.distance.map(bind).transpose()
    }

    /// `key` is the type of the column that RANGE measures.
    fn bound(&self, units: WindowFrameUnits, distance: Option<Expr>, key: &DataType) -> Result<Bound, &'static str> {
        let sign: i32 = if self.kind == BoundKind::Preceding { -1 } else { 1 };
        let counted_bound = |count: i32| match units {
            WindowFrameUnits::Rows => Bound::Rows((sign * count).into()),
            WindowFrameUnits::Range | WindowFrameUnits::Groups => Bound::Groups((sign * count).into()),
        };
        let Some(distance) = distance else {
            return Ok(if self.kind == BoundKind::CurrentRow {
                counted_bound(0)
            } else {
                Bound::Unbounded
            });
        };
        if units != WindowFrameUnits::Range {
            return match distance.as_literal() {
                Some(Value::Int(count @ 0..=FRAME_OFFSET_MAX)) => Ok(counted_bound(*count)),
                _ => Err("the offset of ROWS or GROUPS must be a constant between 0 and 100000"),
            };
        }
        let invalid_offset = "a RANGE offset must be a non-negative constant that matches the ORDER BY type: a number for a number, \
         an INTERVAL for a TIMESTAMP, whole days for a DATE";
        let fits = common_type(key, distance.data_type()).as_ref() == Some(key);
        let distance = if fits { distance.cast_to(key) } else { distance };
        let smallest_units = match (distance.as_literal().ok_or(invalid_offset)?, key) {
            (Value::Double(value), _) if fits && (0.0..f64::INFINITY).contains(value) => {
                return Ok(Bound::RangeOfDouble((f64::from(sign) * value).to_bits()));
            }
            (Value::Int(value), _) if fits => (*value).into(),
            (Value::BigInt(value), _) if fits => *value,
            (Value::Decimal { digits, .. }, _) if fits => {
                i64::try_from(*digits).map_err(|_| "the RANGE offset has more than 18 digits")?
            }
            (Value::Interval(ms), key) if timestamp::is_timestamp(key) => {
                ms.saturating_mul(timestamp::counts_per_ms(key))
            }
            (Value::Interval(ms), DataType::Date32) if ms % DAY == 0 => ms / DAY,
            _ => return Err(invalid_offset),
        };
        match smallest_units {
            0.. => Ok(Bound::Range(i64::from(sign) * smallest_units)),
            _ => Err(invalid_offset),
        }
    }
}
