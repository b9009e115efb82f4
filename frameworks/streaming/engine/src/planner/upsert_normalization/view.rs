//! Views of a TABLE (a source with a primary key). A view only filters and projects the table, so it still has at most
//! one row for each key.
//!
//! A lookup join with such a view is rewritten to read the table itself. The view's filters become join conditions, and
//! its projections are computed after the join. So the filters and projections see only the current row of each key,
//! with deletes and partial updates already applied.

use std::sync::Arc;

use crate::batch::{Field, Schema};
use crate::expr::{CallError, Expr, compat};
use crate::plan::{JoinKind, Kind, any_join, projected};
use crate::planner::builder::{Planner, base_node, conjunction};
use crate::planner::error::PlanError;
use crate::planner::relation::{Relation, Windows, inlined, named_columns};
use crate::planner::volatile::is_random;

/// Limit on a view's expressions after inlining, which can double their size at each projection. A view that exceeds it
/// is joined like any other query.
const INLINED_NODES_MAX: usize = 1_000;

/// The filters and projections of a view, as expressions over the columns of its table.
struct View {
    table: usize,
    columns: Vec<Expr>,
    conditions: Vec<Expr>,
}

impl Planner {
    /// If the relation is a view of a TABLE, returns the columns of its node that hold the primary key.
    pub(in crate::planner) fn table_key(&self, relation: &Relation) -> Option<Vec<usize>> {
        if !compat::TABLE_VIEWS.applies() || relation.ranking.is_some() || !matches!(relation.windows, Windows::None) {
            return None;
        }
        let view = self.view(relation.node, |expr| {
            expr.size() <= INLINED_NODES_MAX && !is_random(expr)
        })?;
        match &self.nodes[view.table].kind {
            Kind::Source(spec) => projected(&spec.primary_key, &view.columns),
            _ => None,
        }
    }

    /// If a node only filters and projects a TABLE, returns that table's source node.
    pub(super) fn base_table(&self, index: usize) -> Option<usize> {
        let base = base_node(&self.nodes, index);
        matches!(&self.nodes[base].kind, Kind::Source(spec) if !spec.primary_key.is_empty()).then_some(base)
    }

    /// Inlines the filters and projections between a node and its table. Returns `None` if `accepts` rejects an
    /// expression.
    fn view(&self, index: usize, accepts: impl Fn(&Expr) -> bool) -> Option<View> {
        let table = self.base_table(index)?;
        let chain = std::iter::successors(Some(index), |step| self.nodes[*step].inputs.first().copied());
        let schema = &self.nodes[table].schema;
        let mut view = View {
            table,
            columns: named_columns(schema).map(|(_, column)| column).collect(),
            conditions: Vec::new(),
        };
        for step in chain.collect::<Vec<_>>().into_iter().rev() {
            let over_table = |expr: &Expr| Some(inlined(expr, &view.columns)).filter(&accepts);
            match &self.nodes[step].kind {
                Kind::Filter(condition) => view.conditions.push(over_table(condition)?),
                Kind::Project(exprs) => view.columns = exprs.iter().map(over_table).collect::<Option<_>>()?,
                _ => {}
            }
        }
        Some(view)
    }

    /// Rewrites every lookup join with a view to a lookup join with the view's table.
    pub(super) fn hoist_views(&mut self) -> Result<(), PlanError> {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            if matches!(node.kind, Kind::TableJoin { .. } | Kind::VersionJoin { .. })
                && let Some(view) = self.view(node.inputs[1], |_| true)
                && view.table != node.inputs[1]
            {
                self.hoist(index, &view)?;
            }
        }
        Ok(())
    }

    fn hoist(&mut self, index: usize, view: &View) -> Result<(), PlanError> {
        let mut join = self.nodes[index].clone();
        let width = self.width(join.inputs[0]);
        let to_table_column = |column: &mut usize| *column = view.columns[*column].as_column().unwrap_or_default();
        if let Kind::VersionJoin { right_time, .. } = &mut join.kind {
            to_table_column(right_time);
        }
        let any_join!(_, right_keys, outer, condition) = &mut join.kind else {
            return Ok(());
        };
        right_keys.iter_mut().for_each(to_table_column);
        let is_outer = *outer == JoinKind::Left;
        let left = join.schema.fields()[..width].iter().map(|field| Field::clone(field));
        let right = self.nodes[view.table].schema.fields().iter();
        let right = right.map(|field| Field::clone(field).with_nullable(is_outer || field.is_nullable()));
        let schema = Arc::new(Schema::new(left.chain(right).collect::<Vec<_>>()));
        let over_join =
            |expr: &Expr| expr.transform(&mut |subexpr| Some(Expr::column(&schema, width + subexpr.as_column()?)));
        let mut columns: Vec<Expr> = (0..width).map(|column| Expr::column(&schema, column)).collect();
        columns.extend(view.columns.iter().map(over_join));
        let join_condition = condition.iter().map(|condition| inlined(condition, &columns));
        *condition = conjunction(view.conditions.iter().map(over_join).chain(join_condition).collect());
        if is_outer {
            let key = Expr::column(&schema, width + right_keys[0]);
            for column in &mut columns[width..] {
                *column = null_if_unmatched(&key, column)?;
            }
        }
        join.inputs[1] = view.table;
        let output = std::mem::replace(&mut join.schema, schema);
        let (name, event_time) = (format!("{}.view", join.name), join.event_time);
        self.nodes[index] = join;
        let projection = self.push(&name, vec![index], output, event_time, Kind::Project(columns))?;
        let consumers = self.nodes[..projection].iter_mut().flat_map(|node| &mut node.inputs);
        for consumer in consumers.chain(&mut self.roots).filter(|consumer| **consumer == index) {
            *consumer = projection;
        }
        Ok(())
    }
}

/// Makes a view column NULL where the lookup found no row, which a NULL key indicates.
fn null_if_unmatched(key: &Expr, column: &Expr) -> Result<Expr, CallError> {
    match column.as_column() {
        Some(_) => Ok(column.clone()),
        None => Expr::case(vec![(key.clone().is_null().logical_not()?, column.clone())], None),
    }
}
