//! Join planning: chooses a window, interval, lookup or regular join from the keys, windows and time bounds in the
//! condition.
//!
//! A join condition refers to logical columns: the SQL-visible columns of the left side, numbered from 0, followed by
//! those of the right side. Each logical column is an expression over the physical output columns of its side's plan
//! node. `scope` is the prefix of the names of the plan nodes that a method adds.

mod lookup_table;

use std::sync::Arc;

use sqlparser::tokenizer::Span;

pub(super) use self::lookup_table::lookup_table;
use super::builder::{Planner, conjunction};
use super::error::{PlanError, column_names};
use super::relation::{Bounds, Relation, WindowShape, Windows, inlined, uses};
use super::{disjunction, join_keys, volatile};
use crate::batch::{Field, Schema, TIMESTAMP_MICROS};
use crate::expr::{Comparison, Expr, Function, Value, compat};
use crate::plan::{JoinKind, Kind};
use crate::timestamp::is_timestamp;

/// Limit on the branches of an OR that is split into one join per branch. Each of those joins stores both sides.
const KEYED_BRANCHES_MAX: usize = 8;

/// One side of a join: a single table, or the result of earlier joins.
#[derive(Debug)]
pub(super) struct JoinSide {
    pub(super) node: usize,
    /// For each logical column, the expression that computes it from the output of `node`.
    pub(super) exprs: Vec<Expr>,
    pub(super) windows: Windows,
    primary_key: Vec<usize>,
    /// True if a constantly false WHERE discards whatever is joined to this side.
    pub(super) is_discarded: bool,
}

impl JoinSide {
    pub(super) fn new(relation: Relation) -> JoinSide {
        JoinSide {
            node: relation.node,
            exprs: relation.columns.into_iter().map(|column| column.expr).collect(),
            windows: relation.windows,
            primary_key: relation.primary_key,
            is_discarded: false,
        }
    }

    /// Rewrites an expression over this side's logical columns to one over the output of its node.
    pub(super) fn resolve(&self, expr: &Expr) -> Expr {
        inlined(expr, &self.exprs)
    }

    fn bounds(&self) -> Option<Bounds> {
        match self.windows {
            Windows::Columns(bounds) => Some(bounds),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
struct JoinCondition {
    /// The equi-join keys, as pairs of a left and a right expression.
    keys: Vec<(Expr, Expr)>,
    /// The remaining conditions, which are evaluated for each pair of rows with equal keys.
    residual: Vec<Expr>,
    /// True if no pair can match.
    is_always_false: bool,
}

/// The bounds of an interval join: the minimum and maximum of `right event time - left event time`.
#[derive(Debug, Clone, Copy, Default)]
struct TimeBounds {
    lower_ms: Option<i64>,
    upper_ms: Option<i64>,
}

impl Planner {
    /// Joins `right` to the tables in `left`. `on` holds the conjuncts of the join condition, over the logical columns
    /// of both sides.
    pub(super) fn join(
        &mut self,
        mut left: JoinSide,
        mut right: JoinSide,
        join_type: JoinKind,
        on: Vec<Expr>,
        span: Span,
        scope: &str,
    ) -> Result<JoinSide, PlanError> {
        self.prepare_lookup([&mut left, &mut right], join_type, &on, span)?;
        if !is_lookup_join(&left, &right, join_type, &on) {
            self.latest_rows(&mut left)?;
            self.latest_rows(&mut right)?;
        }
        if !left.primary_key.is_empty() {
            return self.join_swapped(left, right, on, span, scope);
        }
        // An outer join fills one side of an unmatched row with NULLs. Compute the expressions of that side before the
        // join: computed afterwards, `COALESCE(x, 0)` would yield 0 for an unmatched row instead of NULL.
        if matches!(join_type, JoinKind::Left | JoinKind::Full) {
            self.materialize_side(&mut right, scope)?;
        }
        if matches!(join_type, JoinKind::Right | JoinKind::Full) {
            self.materialize_side(&mut left, scope)?;
        }
        let mut condition = self.analyze_condition(&mut left, &mut right, join_type, on, scope)?;
        if let Some(call) = volatile::duplicated_calls(&condition.residual).first() {
            return plan_err!(
                span,
                "{call} would be evaluated twice in this join condition; select it in a subquery first"
            );
        }
        let (left, right) = (&mut left, &mut right);
        let (node, windows) = if !right.primary_key.is_empty() {
            self.table_join(left, right, join_type, condition, span, scope)?
        } else if let Some(bounds) = same_window(left, right, &mut condition) {
            self.window_join(left, right, bounds, join_type, condition, scope)?
        } else {
            self.time_join(left, right, join_type, condition, span, scope)?
        };
        let (schema, left_width) = (self.schema(node), self.width(left.node));
        let rebind = |expr: &Expr, offset: usize| {
            expr.transform(&mut |part| Some(Expr::column(&schema, offset + part.as_column()?)))
        };
        let mut exprs: Vec<Expr> = left.exprs.iter().map(|expr| rebind(expr, 0)).collect();
        exprs.extend(right.exprs.iter().map(|expr| rebind(expr, left_width)));
        Ok(JoinSide {
            node,
            exprs,
            windows,
            primary_key: Vec::new(),
            is_discarded: false,
        })
    }

    /// Replaces the upserts of a table by its latest row per key.
    fn latest_rows(&mut self, side: &mut JoinSide) -> Result<(), PlanError> {
        if side.primary_key.is_empty() {
            return Ok(());
        }
        let keys = std::mem::take(&mut side.primary_key);
        let name = format!("{}.latest", self.nodes[side.node].name);
        let schema = self.schema(side.node);
        side.node = self.push(&name, vec![side.node], schema, None, Kind::Latest { keys })?;
        Ok(())
    }

    /// Plans a join with the table on the left and the stream on the right, by swapping the sides. A table is a
    /// relation with a primary key.
    fn join_swapped(
        &mut self,
        left: JoinSide,
        right: JoinSide,
        on: Vec<Expr>,
        span: Span,
        scope: &str,
    ) -> Result<JoinSide, PlanError> {
        let (left_width, right_width) = (left.exprs.len(), right.exprs.len());
        let swapped = |column: usize| column.checked_sub(left_width).unwrap_or(column + right_width);
        let on = on.iter().map(|expr| expr.remap(&swapped)).collect();
        let mut joined = self.join(right, left, JoinKind::Inner, on, span, scope)?;
        joined.exprs.rotate_left(right_width);
        Ok(joined)
    }

    /// Computes the logical columns of a side in its node.
    fn materialize_side(&mut self, side: &mut JoinSide, scope: &str) -> Result<(), PlanError> {
        let (node, indices) = self.materialize(side.node, &side.exprs, scope)?;
        if node != side.node && !compat::TABLE_VIEWS.applies() {
            side.primary_key.clear();
        }
        let schema = self.schema(node);
        side.node = node;
        side.exprs = indices.into_iter().map(|index| Expr::column(&schema, index)).collect();
        Ok(())
    }

    /// Splits a condition into keys and residual conditions. A conjunct over one side is pushed down, unless that
    /// side's unmatched rows are kept.
    fn analyze_condition(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        join_type: JoinKind,
        on: Vec<Expr>,
        scope: &str,
    ) -> Result<JoinCondition, PlanError> {
        let left_count = left.exprs.len();
        let is_left = |expr: &Expr| !uses(expr, |column| column >= left_count);
        let is_right = |expr: &Expr| !uses(expr, |column| column < left_count);
        let resolve_right = |right: &JoinSide, expr: &Expr| right.resolve(&expr.remap(&|column| column - left_count));
        let (mut condition, mut residual) = (JoinCondition::default(), Vec::new());
        let (mut left_exprs, mut right_exprs) = (Vec::new(), Vec::new());
        condition.is_always_false = on.iter().any(join_keys::is_always_false);
        for conjunct in on {
            // A random condition is evaluated for each pair.
            if volatile::is_random(&conjunct)
                && join_keys::equality_operands(&conjunct).is_none()
                && compat::SINGLE_EVALUATION.applies()
            {
                residual.push(conjunct);
            } else if is_left(&conjunct) && matches!(join_type, JoinKind::Inner | JoinKind::Right) {
                left_exprs.push(left.resolve(&conjunct));
            } else if is_right(&conjunct)
                && matches!(join_type, JoinKind::Inner | JoinKind::Left)
                && right.primary_key.is_empty()
            {
                right_exprs.push(resolve_right(right, &conjunct));
            } else {
                match equi_keys(left, right, &conjunct) {
                    Some(keys) => condition.keys.extend(keys),
                    None => residual.push(conjunct),
                }
            }
        }
        left.node = self.filter(left.node, left_exprs, scope)?;
        right.node = self.filter(right.node, right_exprs, scope)?;
        condition.residual = residual;
        Ok(condition)
    }

    /// Rewrites residual conditions over the join's output.
    fn rewrite_residual(&self, left: &JoinSide, right: &JoinSide, residual: &[Expr]) -> Vec<Expr> {
        let (left_count, left_width) = (left.exprs.len(), self.width(left.node));
        let rewritten = residual.iter().map(|conjunct| {
            conjunct.transform(&mut |expr| {
                let column = expr.as_column()?;
                Some(match column.checked_sub(left_count) {
                    None => left.exprs[column].clone(),
                    Some(column) => right.exprs[column].remap(&|column| column + left_width),
                })
            })
        });
        rewritten.collect()
    }

    /// Materializes the keys as columns on both sides.
    fn materialize_keys(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        keys: &[(Expr, Expr)],
        scope: &str,
    ) -> Result<(Vec<usize>, Vec<usize>), PlanError> {
        let (left_exprs, right_exprs): (Vec<Expr>, Vec<Expr>) = keys.iter().cloned().unzip();
        let (left_node, left_keys) = self.materialize(left.node, &left_exprs, scope)?;
        let (right_node, right_keys) = self.materialize(right.node, &right_exprs, scope)?;
        (left.node, right.node) = (left_node, right_node);
        Ok((left_keys, right_keys))
    }

    /// Returns the join's schema. Columns of a padded side become nullable.
    fn join_schema(&self, left: &JoinSide, right: &JoinSide, join_type: JoinKind) -> Arc<Schema> {
        let side = |side: &JoinSide, is_padded: bool| {
            let schema = self.schema(side.node);
            let field = |field: &Arc<Field>| field.as_ref().clone().with_nullable(is_padded || field.is_nullable());
            schema.fields().iter().map(field).collect::<Vec<Field>>()
        };
        let mut fields = side(left, matches!(join_type, JoinKind::Right | JoinKind::Full));
        fields.extend(side(right, matches!(join_type, JoinKind::Left | JoinKind::Full)));
        Arc::new(Schema::new(fields))
    }

    fn window_join(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        (lhs, rhs): (Bounds, Bounds),
        join_type: JoinKind,
        condition: JoinCondition,
        scope: &str,
    ) -> Result<(usize, Windows), PlanError> {
        let (left_keys, right_keys) = self.materialize_keys(left, right, &condition.keys, scope)?;
        let left_start = self.window_start(&mut left.node, lhs, scope)?;
        let right_start = self.window_start(&mut right.node, rhs, scope)?;
        let schema = self.join_schema(left, right, join_type);
        let left_width = self.width(left.node);
        let windows = match join_type {
            JoinKind::Inner | JoinKind::Left => Windows::Columns(Bounds {
                start: Some(left_start),
                ..lhs
            }),
            JoinKind::Right => Windows::Columns(Bounds {
                start: Some(right_start + left_width),
                end: rhs.end + left_width,
                shape: rhs.shape,
            }),
            JoinKind::Full => Windows::None,
        };
        let event_time = match &windows {
            Windows::Columns(bounds) => Some(bounds.end),
            _ => None,
        };
        let kind = Kind::WindowJoin {
            left_keys,
            right_keys,
            left_window: (left_start, lhs.end),
            right_window: (right_start, rhs.end),
            outer: join_type,
            condition: conjunction(self.rewrite_residual(left, right, &condition.residual)),
        };
        let inputs = vec![left.node, right.node];
        let node = self.push(&format!("{scope}.join"), inputs, schema, event_time, kind)?;
        Ok((node, windows))
    }

    fn table_join(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        join_type: JoinKind,
        mut condition: JoinCondition,
        span: Span,
        scope: &str,
    ) -> Result<(usize, Windows), PlanError> {
        let schema = self.schema(right.node);
        let mut keys = Vec::new();
        for &column in &right.primary_key {
            let mut pairs = condition.keys.iter();
            let Some(found) = pairs.position(|(_, right)| right.as_column() == Some(column)) else {
                let names = column_names(&schema, &right.primary_key);
                return plan_err!(
                    span,
                    "a join with a TABLE must have an equality for each primary key column: {names}"
                );
            };
            keys.push(condition.keys.remove(found));
        }
        let (left_keys, right_keys) = self.materialize_keys(left, right, &keys, scope)?;
        let left_width = self.width(left.node);
        let mut residual = self.rewrite_residual(left, right, &condition.residual);
        for (lhs, rhs) in condition.keys {
            let rhs = rhs.remap(&|column| column + left_width);
            residual.extend(Expr::compare(Comparison::Equal, lhs, rhs).ok());
        }
        let kind = Kind::TableJoin {
            left_keys,
            right_keys,
            outer: join_type,
            condition: conjunction(residual),
        };
        let schema = self.join_schema(left, right, join_type);
        let event_time = self.nodes[left.node].event_time;
        let inputs = vec![left.node, right.node];
        let node = self.push(&format!("{scope}.join"), inputs, schema, event_time, kind)?;
        Ok((node, left.windows.clone()))
    }

    /// Plans a temporal join, which uses the table's version at the event time of each stream row.
    pub(super) fn temporal_join(
        &mut self,
        mut left: JoinSide,
        right: JoinSide,
        join_type: JoinKind,
        on: Vec<Expr>,
        (time, span): (&Expr, Span),
        scope: &str,
    ) -> Result<JoinSide, PlanError> {
        if let Some(table) = lookup_table(&self.nodes, right.node) {
            return plan_err!(
                span,
                "lookup table `{}` has only its current rows; use FOR SYSTEM_TIME AS OF PROCTIME(), or omit the clause",
                table.name
            );
        }
        let event_time = self.nodes[left.node].event_time;
        let Some(left_time) = event_time.filter(|column| left.resolve(time).as_time_column() == Some(*column)) else {
            return plan_err!(
                span,
                "FOR SYSTEM_TIME AS OF must be the event time of the stream, or PROCTIME()"
            );
        };
        let Some(table_time) = self.nodes[right.node].event_time else {
            return plan_err!(
                span,
                "a temporal join requires the TABLE to have an event time; declare WATERMARK FOR ts AS ts on it"
            );
        };
        if compat::TABLE_VIEWS.applies() {
            // A TABLE on the left acts as a stream of its rows.
            left.primary_key.clear();
        }
        let joined = self.join(left, right, join_type, on, span, scope)?;
        let Kind::TableJoin {
            left_keys,
            right_keys,
            outer: join_type,
            condition,
        } = self.nodes[joined.node].kind.clone()
        else {
            if !compat::TEMPORAL_JOINS.applies() {
                return Ok(joined);
            }
            return plan_err!(
                span,
                "FOR SYSTEM_TIME AS OF requires JOIN or LEFT JOIN with an equality for each primary key column"
            );
        };
        // A projection before the join may have added columns to the table, but only at the end.
        self.nodes[joined.node].kind = Kind::VersionJoin {
            left_keys,
            right_keys,
            left_time,
            right_time: table_time,
            outer: join_type,
            condition,
        };
        Ok(joined)
    }

    /// Plans one equi-join for each branch of an OR, and their union.
    fn union_join(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        branches: &[JoinCondition],
        scope: &str,
    ) -> Result<usize, PlanError> {
        let keys: Vec<(Expr, Expr)> = branches.iter().flat_map(|branch| branch.keys.clone()).collect();
        let (mut left_keys, mut right_keys) = self.materialize_keys(left, right, &keys, scope)?;
        let schema = self.join_schema(left, right, JoinKind::Inner);
        let mut joins = Vec::with_capacity(branches.len());
        for branch in branches {
            let kind = Kind::Join {
                left_keys: left_keys.drain(..branch.keys.len()).collect(),
                right_keys: right_keys.drain(..branch.keys.len()).collect(),
                outer: JoinKind::Inner,
                condition: conjunction(self.rewrite_residual(left, right, &branch.residual)),
            };
            let inputs = vec![left.node, right.node];
            joins.push(self.push(&format!("{scope}.join"), inputs, Arc::clone(&schema), None, kind)?);
        }
        self.push(&format!("{scope}.union"), joins, schema, None, Kind::Union)
    }

    /// Returns true if the conditions bound the difference of the event times in both directions.
    fn is_interval(
        &self,
        left: &JoinSide,
        right: &JoinSide,
        times: (usize, usize),
        mut time_bounds: TimeBounds,
        residual: &[Expr],
    ) -> bool {
        let left_width = self.width(left.node);
        for conjunct in self.rewrite_residual(left, right, residual) {
            time_bounds.tighten(&conjunct, times.0, times.1 + left_width);
        }
        time_bounds.lower_ms.is_some() && time_bounds.upper_ms.is_some()
    }

    /// Rejects a join without a key if both sides grow without limit.
    fn check_keyless(
        &self,
        left: &JoinSide,
        right: &JoinSide,
        condition: &JoinCondition,
        span: Span,
    ) -> Result<(), PlanError> {
        match (self.growing_source(left.node), self.growing_source(right.node)) {
            (Some(lhs), Some(rhs)) if !condition.is_always_false => plan_err!(
                span,
                "cross join of the unbounded sources `{lhs}` and `{rhs}` is not supported; add an \
                     equality (ON a.id = b.id), bounds on both event times, or equal windows; or make one side \
                     a TABLE, a bounded source or an aggregate"
            ),
            _ => Ok(()),
        }
    }

    /// Plans an interval join if the condition bounds the event times, and a regular join otherwise.
    fn time_join(
        &mut self,
        left: &mut JoinSide,
        right: &mut JoinSide,
        join_type: JoinKind,
        mut condition: JoinCondition,
        span: Span,
        scope: &str,
    ) -> Result<(usize, Windows), PlanError> {
        let times = self.nodes[left.node].event_time.zip(self.nodes[right.node].event_time);
        let mut time_bounds = TimeBounds::default();
        if let Some((lhs, rhs)) = times {
            condition.keys.retain(|(left, right)| {
                let same = left.as_time_column() == Some(lhs) && right.as_time_column() == Some(rhs);
                if same {
                    time_bounds.at_least(0);
                    time_bounds.at_most(0);
                }
                !same || has_micros(left) || has_micros(right)
            });
        }
        let is_interval =
            times.is_some_and(|times| self.is_interval(left, right, times, time_bounds, &condition.residual));
        let is_keyless = condition.keys.is_empty();
        if is_keyless && !is_interval {
            if join_type == JoinKind::Inner
                && let Some(branches) = keyed_branches(left, right, &condition.residual)
            {
                return Ok((self.union_join(left, right, &branches, scope)?, Windows::None));
            }
            match self.check_keyless(left, right, &condition, span) {
                // Constant folding has removed the equalities of WHERE. A join that passes the check must keep its
                // keys, because stored jobs have them in their state.
                Err(_) if left.is_discarded => condition.is_always_false = true,
                checked => checked?,
            }
            condition.keys.push(join_keys::constant(!condition.is_always_false));
        }
        let (left_keys, right_keys) = self.materialize_keys(left, right, &condition.keys, scope)?;
        let left_width = self.width(left.node);
        let residual = self.rewrite_residual(left, right, &condition.residual);
        let schema = self.join_schema(left, right, join_type);
        let inputs = vec![left.node, right.node];
        let name = format!("{scope}.join");
        // The conditions that the time bounds do not capture.
        let mut others = Vec::new();
        if let Some((lhs, rhs)) = times {
            others.clone_from(&residual);
            others.retain(|conjunct| !time_bounds.tighten(conjunct, lhs, rhs + left_width));
        }
        if let (Some((left_time, right_time)), Some(lower_ms), Some(upper_ms)) =
            (times, time_bounds.lower_ms, time_bounds.upper_ms)
        {
            if lower_ms > upper_ms {
                return plan_err!(
                    span,
                    "the time bounds of this join contradict each other, so no rows can match"
                );
            }
            let (by_left, by_right) = (Some(left_time), Some(right_time + left_width));
            let event_time = match join_type {
                // Keep the event time of the side whose watermark is delayed less.
                JoinKind::Inner if upper_ms.max(0) > lower_ms.saturating_neg().max(0) => by_right,
                JoinKind::Inner | JoinKind::Left => by_left,
                JoinKind::Right => by_right,
                JoinKind::Full => None,
            };
            let kind = Kind::IntervalJoin {
                left_keys,
                right_keys,
                left_time,
                right_time,
                lower_ms,
                upper_ms,
                outer: join_type,
                condition: conjunction(others),
            };
            return Ok((self.push(&name, inputs, schema, event_time, kind)?, Windows::None));
        }
        let kind = Kind::Join {
            left_keys,
            right_keys,
            outer: join_type,
            condition: conjunction(residual),
        };
        let (event_time, windows) = match self.event_time_side([left.node, right.node], join_type, is_keyless) {
            None => (None, Windows::None),
            Some(0) => (self.nodes[left.node].event_time, left.windows.clone()),
            Some(_) => {
                let bounds = right.bounds().map(|bounds| Bounds {
                    start: bounds.start.map(|start| start + left_width),
                    end: bounds.end + left_width,
                    ..bounds
                });
                let event_time = self.nodes[right.node].event_time.map(|time| time + left_width);
                (event_time, bounds.map_or(Windows::None, Windows::Columns))
            }
        };
        Ok((self.push(&name, inputs, schema, event_time, kind)?, windows))
    }

    /// Returns the side that keeps its event time because the other is bounded: see [`crate::plan::Step::BoundedJoin`].
    /// If both are bounded and there is a key, neither side counts as the stream.
    fn event_time_side(&self, nodes: [usize; 2], join_type: JoinKind, is_keyless: bool) -> Option<usize> {
        let is_bounded = nodes.map(|node| self.is_bounded(node));
        (0..2).filter(|_| compat::BOUNDED_JOINS.applies()).find(|&side| {
            self.nodes[nodes[side]].event_time.is_some()
                && is_bounded[1 - side]
                && (is_keyless || !is_bounded[side])
                && !join_type.is_outer(1 - side)
        })
    }
}

/// Returns the window bounds of both sides if the condition equates them, and removes those keys.
fn same_window(left: &JoinSide, right: &JoinSide, condition: &mut JoinCondition) -> Option<(Bounds, Bounds)> {
    let (lhs, rhs) = (left.bounds()?, right.bounds()?);
    let are_starts = |(left, right): &(Expr, Expr)| lhs.is_start(left) && rhs.is_start(right);
    let are_ends =
        |(left, right): &(Expr, Expr)| left.as_column() == Some(lhs.end) && right.as_column() == Some(rhs.end);
    let starts = condition.keys.iter().position(are_starts);
    let ends = condition.keys.iter().position(are_ends);
    // One bound identifies a window if both sides have the same fixed-size windows.
    let is_same_shape = lhs.shape == rhs.shape && lhs.shape != WindowShape::Irregular;
    match (starts, ends) {
        (Some(_), Some(_)) => {}
        (Some(_), None) | (None, Some(_)) if is_same_shape => {}
        _ => return None,
    }
    let mut indices = (0..).map(Some);
    condition
        .keys
        .retain(|_| indices.next().is_some_and(|index| index != starts && index != ends));
    Some((lhs, rhs))
}

/// Returns the key pairs for a condition that equates an expression of each side.
fn equi_keys(left: &JoinSide, right: &JoinSide, condition: &Expr) -> Option<Vec<(Expr, Expr)>> {
    let left_count = left.exprs.len();
    let (lhs, rhs) = join_keys::equality_operands(condition)?;
    let is_split = |(lhs, rhs): &(&Expr, &Expr)| {
        !uses(lhs, |column| column >= left_count) && !uses(rhs, |column| column < left_count)
    };
    let (lhs, rhs) = [(lhs, rhs), (rhs, lhs)].into_iter().find(is_split)?;
    let (lhs, rhs) = (
        left.resolve(lhs),
        right.resolve(&rhs.remap(&|column| column - left_count)),
    );
    match condition.as_call()? {
        (Function::Compare(_), _) => Some(vec![(lhs, rhs)]),
        _ if right.primary_key.is_empty() && compat::DERIVED_JOIN_KEYS.applies() => join_keys::null_safe(lhs, rhs),
        _ => None,
    }
}

/// Splits a join condition that has no equi-join key into one condition per branch of an OR, if each branch has a key.
/// The returned conditions are disjoint: no pair of rows satisfies more than one.
fn keyed_branches(left: &JoinSide, right: &JoinSide, residual: &[Expr]) -> Option<Vec<JoinCondition>> {
    if !compat::DERIVED_JOIN_KEYS.applies() || residual.iter().any(volatile::is_volatile) {
        return None;
    }
    let has_key = |branch: &Vec<Expr>| branch.iter().any(|conjunct| equi_keys(left, right, conjunct).is_some());
    let (index, branches) = (residual.iter().map(disjunction::branches).enumerate())
        .find(|(_, branches)| branches.len() <= KEYED_BRANCHES_MAX && branches.iter().all(has_key))?;
    let mut others = residual.to_vec();
    others.remove(index);
    let mut conditions = Vec::with_capacity(branches.len());
    for branch in branches {
        let mut condition = JoinCondition {
            residual: others.clone(),
            ..JoinCondition::default()
        };
        for conjunct in &branch {
            match equi_keys(left, right, conjunct) {
                Some(keys) => condition.keys.extend(keys),
                None => condition.residual.push(conjunct.clone()),
            }
        }
        conditions.push(condition);
        others.push(conjunction(branch)?.is(true).and_then(Expr::logical_not).ok()?);
    }
    Some(conditions)
}

/// Returns true for a lookup join: a stream joined to a table on its whole primary key.
fn is_lookup_join(left: &JoinSide, right: &JoinSide, join_type: JoinKind, on: &[Expr]) -> bool {
    let left_count = left.exprs.len();
    let (table, start, end) = match (left.primary_key.is_empty(), right.primary_key.is_empty()) {
        (true, false) if matches!(join_type, JoinKind::Inner | JoinKind::Left) => (right, left_count, usize::MAX),
        (false, true) if join_type == JoinKind::Inner => (left, 0, left_count),
        _ => return false,
    };
    let is_table_column = |column: usize| (start..end).contains(&column);
    let is_key_column = |expr: &Expr, key: usize| {
        let column = expr.as_column().filter(|column| is_table_column(*column));
        column.and_then(|column| table.exprs[column - start].as_column()) == Some(key)
    };
    let compares = |conjunct: &Expr, key: usize| match conjunct.as_call() {
        Some((Function::Compare(Comparison::Equal), [lhs, rhs])) => {
            (is_key_column(lhs, key) && !uses(rhs, is_table_column))
                || (is_key_column(rhs, key) && !uses(lhs, is_table_column))
        }
        _ => false,
    };
    table
        .primary_key
        .iter()
        .all(|key| on.iter().any(|conjunct| compares(conjunct, *key)))
}

impl TimeBounds {
    fn at_least(&mut self, ms: i64) {
        self.lower_ms = Some(self.lower_ms.map_or(ms, |current| current.max(ms)));
    }

    fn at_most(&mut self, ms: i64) {
        self.upper_ms = Some(self.upper_ms.map_or(ms, |current| current.min(ms)));
    }

    /// Tightens the bounds from a comparison of the two time columns. Returns true if the bounds capture the whole
    /// condition.
    fn tighten(&mut self, condition: &Expr, left: usize, right: usize) -> bool {
        let Some((Function::Compare(comparison), [lhs, rhs])) = condition.as_call() else {
            return false;
        };
        let (Some((lhs, lhs_ms)), Some((rhs, rhs_ms))) = (column_with_offset(lhs), column_with_offset(rhs)) else {
            return false;
        };
        // Normalize to `right - left` compared with a number of milliseconds.
        let (comparison, ms) = match (lhs, rhs) {
            columns if columns == (right, left) => (*comparison, rhs_ms.checked_sub(lhs_ms)),
            columns if columns == (left, right) => (comparison.swapped(), lhs_ms.checked_sub(rhs_ms)),
            _ => return false,
        };
        let Some(ms) = ms else { return false };
        // The bounds apply to whole milliseconds. With microseconds they only narrow the search.
        let is_exact = !has_micros(condition);
        let step = i64::from(is_exact);
        match comparison {
            Comparison::Equal => {
                self.at_least(ms);
                self.at_most(ms);
            }
            Comparison::NotEqual => return false,
            Comparison::Less => self.at_most(ms.saturating_sub(step)),
            Comparison::LessEqual => self.at_most(ms),
            Comparison::Greater => self.at_least(ms.saturating_add(step)),
            Comparison::GreaterEqual => self.at_least(ms),
        }
        is_exact
    }
}

fn has_micros(expr: &Expr) -> bool {
    *expr.data_type() == TIMESTAMP_MICROS || expr.arguments().iter().any(has_micros)
}

/// Matches a timestamp column plus a constant offset in milliseconds.
fn column_with_offset(expr: &Expr) -> Option<(usize, i64)> {
    let expr = expr.without_precision_cast();
    if !is_timestamp(expr.data_type()) {
        return None;
    }
    if let Some(column) = expr.as_column() {
        return Some((column, 0));
    }
    let (function, [lhs, rhs]) = expr.as_call()? else {
        return None;
    };
    let (time, ms, apply): (_, _, fn(i64, i64) -> Option<i64>) = match (function, lhs.as_literal(), rhs.as_literal()) {
        (Function::Add, _, Some(Value::Interval(ms))) => (lhs, ms, i64::checked_add),
        (Function::Add, Some(Value::Interval(ms)), _) => (rhs, ms, i64::checked_add),
        (Function::Subtract, _, Some(Value::Interval(ms))) => (lhs, ms, i64::checked_sub),
        _ => return None,
    };
    let (column, offset) = column_with_offset(time)?;
    Some((column, apply(offset, *ms)?))
}
