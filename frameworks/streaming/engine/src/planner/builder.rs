//! The plan builder: plans the statements of a script in order, and adds uniquely named nodes.

use std::collections::HashSet;
use std::sync::Arc;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Location, Span};

use super::changelog::{self, ChangelogSettings, parse_ttl_ms};
use super::column_pruning::optimize;
use super::column_type::is_storable;
use super::error::PlanError;
use super::parse::{Setting, Statement, find, validated_name};
use super::relation::{
    Bounds, Relation, WINDOW_END, WINDOW_START, WindowShape, Windows, append_fields, intern, is_last_millisecond,
    named_columns, window_fields,
};
use super::{drain, flink_options, key_types, routines, version, volatile};
use crate::batch::{Field, Schema, SchemaRef};
use crate::capabilities::Connectors;
use crate::expr::{Expr, Function, Value, budget, type_name};
use crate::plan::{Kind, Node, Plan, SinkSpec, Window};

const NODES_MAX: usize = 2_000;
/// Limit on the total number of times that the SELECTs of a script are planned. A subquery can be planned several
/// times, and so can its own subqueries.
const SELECTS_MAX: usize = 10_000;
/// Limit on the columns of a table or query.
const COLUMNS_MAX: usize = 1_000;
/// A view's column with more expression nodes than this is computed once in a projection instead of being inlined.
const INLINE_MAX: usize = 12;

/// The setting for the time to live of state.
pub(super) const STATE_TTL: &str = "state_ttl";

/// The handling of a query that has no sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SinklessQuery {
    Rejected,
    /// The query is planned, and its node is returned as a root: a node whose output is needed although no sink reads
    /// it.
    Explained,
    Printed,
}

/// The plan under construction, and the declarations of the statements so far.
#[derive(Debug)]
pub(super) struct Planner {
    pub(super) connectors: &'static dyn Connectors,
    pub(super) nodes: Vec<Node>,
    /// The nodes whose event time is the end of the window that produced the row.
    pub(super) window_ends: HashSet<usize>,
    pub(super) names: HashSet<String>,
    planned_select_count: usize,
    /// The declared sources, tables and views, in script order.
    pub(super) tables: Vec<(String, Relation)>,
    pub(super) sinks: Vec<Sink>,
    /// Each source node that has a dead-letter sink, and that sink's name.
    pub(super) dead_letters: Vec<(usize, Ident)>,
    /// The nodes of queries without a sink.
    pub(super) roots: Vec<usize>,
    pub(super) settings: ChangelogSettings,
}

#[derive(Debug)]
pub(super) struct Sink {
    pub(super) spec: SinkSpec,
    /// True if the sink was declared without columns, until the first query that writes to it supplies them.
    pub(super) infers_columns: bool,
    pub(super) inputs: Vec<usize>,
    /// The position in the script of each input, for errors.
    pub(super) positions: Vec<Location>,
    /// The sink for the rows that this one rejects.
    pub(super) dead_letter: Option<Ident>,
}

impl Planner {
    /// With `changelog_enabled`, operators without windows emit a changelog. Otherwise they emit when their input ends.
    pub(super) fn new(changelog_enabled: bool, connectors: &'static dyn Connectors) -> Planner {
        Planner {
            settings: ChangelogSettings {
                changelog_enabled,
                ..ChangelogSettings::default()
            },
            connectors,
            nodes: Vec::new(),
            window_ends: HashSet::new(),
            names: HashSet::new(),
            planned_select_count: 0,
            tables: Vec::new(),
            sinks: Vec::new(),
            dead_letters: Vec::new(),
            roots: Vec::new(),
        }
    }

    /// Plans all statements. Also returns the nodes of queries without a sink.
    pub(super) fn plan(
        mut self,
        statements: &[Statement],
        sinkless: SinklessQuery,
    ) -> Result<(Plan, Vec<usize>), PlanError> {
        // Reserve the declared names first, so that no node takes the name of a sink that is declared later.
        for statement in statements {
            let name = match statement {
                Statement::Source(declaration) | Statement::Sink(declaration, _) => &declaration.name,
                Statement::View { name, .. } => name,
                _ => continue,
            };
            if !self.names.insert(validated_name(name)?) {
                return plan_err!(name.span, "the name `{name}` is already in use");
            }
        }
        for statement in statements {
            match statement {
                Statement::Source(declaration) if declaration.is_written(statements) => self.sink(declaration)?,
                statement => self.statement(statement, sinkless)?,
            }
        }
        for (source, sink) in std::mem::take(&mut self.dead_letters) {
            if self.is_read(source) {
                self.dead_letter(source, &sink)?;
            }
        }
        self.add_sink_nodes()?;
        self.normalize_upserts(self.settings.changelog_enabled)?;
        let (plan, roots) = optimize(Plan { nodes: self.nodes }, &self.roots);
        let (plan, roots) = changelog::apply(&plan, &roots, &self.settings)?;
        volatile::check_retractions(&plan, &self.settings)?;
        key_types::check(&plan, &self.settings)?;
        Ok((plan, roots))
    }

    fn is_read(&self, node: usize) -> bool {
        let node_inputs = self.nodes.iter().map(|node| &node.inputs);
        let inputs = node_inputs.chain(self.sinks.iter().map(|sink| &sink.inputs));
        inputs.chain([&self.roots]).any(|inputs| inputs.contains(&node))
    }

    fn statement(&mut self, statement: &Statement, sinkless: SinklessQuery) -> Result<(), PlanError> {
        match statement {
            Statement::Source(declaration) => self.source(declaration),
            Statement::Sink(declaration, query) => {
                self.sink(declaration)?;
                query
                    .iter()
                    .try_for_each(|query| self.write(&declaration.name, &[], query))
            }
            Statement::View {
                name,
                columns,
                options,
                query,
            } => {
                for setting in options {
                    self.set_state_ttl(Some(&name.value), setting)?;
                }
                let mut relation = self.query(query, &[], &name.value)?;
                self.rename(&mut relation, columns)?;
                let relation = self.materialize_deferred(relation, &name.value)?.named(&name.value);
                let relation = self.materialize_large(relation, &name.value)?;
                self.tables.push((name.value.clone(), relation));
                Ok(())
            }
            Statement::Function(declaration) => routines::declare_function(declaration),
            Statement::Model(declaration) => routines::declare_model(declaration),
            Statement::Insert { sink, columns, query } => self.write(sink, columns, query),
            Statement::Set(setting) if setting.key == version::SETTING => Ok(()),
            Statement::Set(setting) if setting.key == drain::SETTING => drain::parse(setting).map(drop),
            Statement::Set(setting) => self.set_state_ttl(None, setting),
            Statement::Query(_, at) if sinkless == SinklessQuery::Rejected => plan_err!(
                *at,
                "query has no sink; use INSERT INTO, or print its rows with `proffer stream try`"
            ),
            Statement::Query(query, at) if sinkless == SinklessQuery::Printed => self.print(query, *at),
            Statement::Query(query, _) => {
                let relation = self.query(query, &[], "query")?;
                let relation = self.materialize_deferred(relation, "query")?;
                let exprs = relation
                    .visible()
                    .map(|column| (column.name.clone(), column.expr.clone()))
                    .collect();
                let root = self.project(relation.node, exprs, "query.select")?;
                self.roots.push(root);
                Ok(())
            }
        }
    }

    /// Sets the state TTL of one sink or view, or of the whole job if `statement` is `None`.
    pub(super) fn set_state_ttl(&mut self, statement: Option<&str>, setting: &Setting) -> Result<(), PlanError> {
        if ![STATE_TTL, flink_options::STATE_TTL].contains(&&*setting.key) {
            return plan_err!(
                setting.at,
                "unknown setting `{}`; supported here: {STATE_TTL}",
                setting.key
            );
        }
        let ttl_ms = parse_ttl_ms(&setting.value);
        let message = format!("{STATE_TTL}: expected a duration such as '1 day', '12 hours' or '30 minutes'");
        let ttl_ms = ttl_ms.ok_or_else(|| PlanError::new(setting.at, message))?;
        match statement {
            Some(name) => drop(self.settings.ttl_overrides_ms.insert(name.to_owned(), ttl_ms)),
            None => self.settings.ttl_ms = Some(ttl_ms),
        }
        Ok(())
    }

    /// Counts a planned SELECT, which bounds the planning time of nested subqueries.
    pub(super) fn count_select(&mut self, at: Span) -> Result<(), PlanError> {
        self.planned_select_count += 1;
        match self.planned_select_count <= SELECTS_MAX {
            true => Ok(()),
            false => plan_err!(
                at,
                "too many nested subqueries; move some of them into views with CREATE VIEW"
            ),
        }
    }

    /// Runs `action` and rolls back its changes to the plan.
    pub(super) fn dry_run<T>(
        &mut self,
        action: impl FnOnce(&mut Planner) -> Result<T, PlanError>,
    ) -> Result<T, PlanError> {
        self.with_rollback(action, |_| true)
    }

    /// Runs `action` and rolls back its changes to the plan if it fails.
    pub(super) fn try_or_roll_back<T>(
        &mut self,
        action: impl FnOnce(&mut Planner) -> Result<T, PlanError>,
    ) -> Result<T, PlanError> {
        self.with_rollback(action, Result::is_err)
    }

    fn with_rollback<T>(
        &mut self,
        action: impl FnOnce(&mut Planner) -> T,
        should_roll_back: impl FnOnce(&T) -> bool,
    ) -> T {
        let (count, names, window_ends) = (self.nodes.len(), self.names.clone(), self.window_ends.clone());
        let input_counts: Vec<usize> = self.sinks.iter().map(|sink| sink.inputs.len()).collect();
        let result = action(self);
        if should_roll_back(&result) {
            self.nodes.truncate(count);
            (self.names, self.window_ends) = (names, window_ends);
            // A window may have written its late rows to a sink.
            for (sink, count) in self.sinks.iter_mut().zip(input_counts) {
                sink.inputs.truncate(count);
                sink.positions.truncate(count);
            }
        }
        result
    }

    /// Adds a node. A name that is taken gets a numeric suffix.
    pub(super) fn push(
        &mut self,
        name: &str,
        inputs: Vec<usize>,
        schema: SchemaRef,
        event_time: Option<usize>,
        kind: Kind,
    ) -> Result<usize, PlanError> {
        if self.nodes.len() >= NODES_MAX {
            return plan_err!(
                Location::new(1, 1),
                "script is too large: its plan has more than {NODES_MAX} operators"
            );
        }
        for field in schema.fields() {
            budget::retain_name(field.name());
        }
        let mut unique_name = name.to_owned();
        for number in 2.. {
            if self.names.insert(unique_name.clone()) {
                break;
            }
            unique_name = format!("{name}_{number}");
        }
        if event_time.is_some_and(|time| self.is_window_end(&inputs, &kind, time)) {
            self.window_ends.insert(self.nodes.len());
        }
        self.nodes.push(Node {
            name: unique_name,
            inputs,
            schema,
            event_time,
            kind,
        });
        Ok(self.nodes.len() - 1)
    }

    /// Returns true if the event time of a new node is the end of the window that produced the row.
    fn is_window_end(&self, inputs: &[usize], kind: &Kind, time: usize) -> bool {
        let input = |port: usize| self.window_ends.contains(&inputs[port]);
        match kind {
            Kind::Aggregate { .. } | Kind::TopN { .. } | Kind::WindowJoin { .. } => true,
            Kind::Over { due, .. } => matches!(due, crate::plan::OverTrigger::Window(_)) || input(0),
            Kind::Project(exprs) => input(0) && exprs[time].as_column().is_some(),
            Kind::Filter(_) | Kind::Assign(_) | Kind::Unnest { .. } => input(0),
            Kind::Union => (0..inputs.len()).all(input),
            Kind::IntervalJoin { .. } | Kind::TableJoin { .. } | Kind::VersionJoin { .. } | Kind::Join { .. } => {
                input(usize::from(time >= self.width(inputs[0])))
            }
            Kind::Source(_) | Kind::Latest { .. } | Kind::Late | Kind::Rejected | Kind::Changing(_) | Kind::Sink(_) => {
                false
            }
        }
    }

    /// Adds a node with one input, whose event time column keeps its index.
    pub(super) fn push_unary(
        &mut self,
        name: &str,
        input: usize,
        schema: SchemaRef,
        kind: Kind,
    ) -> Result<usize, PlanError> {
        self.push(name, vec![input], schema, self.nodes[input].event_time, kind)
    }

    /// The number of output columns of a node.
    pub(super) fn width(&self, node: usize) -> usize {
        self.nodes[node].schema.fields().len()
    }

    pub(super) fn schema(&self, node: usize) -> SchemaRef {
        Arc::clone(&self.nodes[node].schema)
    }

    /// Adds a projection, unless it would be the identity.
    pub(super) fn project(&mut self, node: usize, exprs: Vec<(String, Expr)>, name: &str) -> Result<usize, PlanError> {
        let schema = self.schema(node);
        let is_identity = exprs.len() == schema.fields().len()
            && exprs
                .iter()
                .zip(schema.fields())
                .enumerate()
                .all(|(index, ((name, expr), field))| expr.as_column() == Some(index) && name == field.name());
        if is_identity {
            return Ok(node);
        }
        let repeated = common_subexpressions(exprs.iter().map(|(_, expr)| expr));
        if !repeated.is_empty() {
            // Common subexpressions are computed once, in an earlier projection.
            let (node, indices) = self.materialize(node, &repeated, name)?;
            let schema = self.schema(node);
            let column = |part: &Expr| {
                let existing = repeated.iter().position(|other| other == part)?;
                Some(Expr::column(&schema, indices[existing]))
            };
            let exprs = exprs
                .into_iter()
                .map(|(name, expr)| (name, expr.transform(&mut |part| column(part))));
            return self.project(node, exprs.collect(), name);
        }
        let fields = exprs
            .iter()
            .map(|(name, expr)| Field::new(name, expr.data_type().clone(), expr.nullable()));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let event_time = self.nodes[node].event_time.and_then(|time| {
            let unchanged = exprs.iter().position(|(_, expr)| expr.as_column() == Some(time));
            // The last millisecond of a window works as event time, like its end.
            let last = || exprs.iter().position(|(_, expr)| is_last_millisecond(expr, time));
            let cast = || exprs.iter().position(|(_, expr)| expr.as_time_column() == Some(time));
            unchanged.or_else(|| {
                if self.window_ends.contains(&node) {
                    last()
                } else {
                    cast()
                }
            })
        });
        let exprs = exprs.into_iter().map(|(_, expr)| expr).collect();
        self.push(name, vec![node], schema, event_time, Kind::Project(exprs))
    }

    /// Materializes expressions as columns. Returns a node that starts with the columns of `node`, and the index of
    /// each expression in it.
    pub(super) fn materialize(
        &mut self,
        node: usize,
        exprs: &[Expr],
        scope: &str,
    ) -> Result<(usize, Vec<usize>), PlanError> {
        if let Some(expr) = exprs.iter().find(|expr| !is_storable(expr.data_type())) {
            let found = type_name(expr.data_type());
            return plan_err!(
                Span::empty(),
                "cannot group, join or order by {expr}, which has type {found}"
            );
        }
        let schema = self.schema(node);
        let mut computed: Vec<&Expr> = Vec::new();
        let mut indices = Vec::with_capacity(exprs.len());
        for expr in exprs {
            indices.push(
                expr.as_column()
                    .unwrap_or_else(|| self.width(node) + intern(&mut computed, &expr)),
            );
        }
        if computed.is_empty() {
            return Ok((node, indices));
        }
        let computed = computed.iter().map(|&expr| (default_column_name(expr), expr.clone()));
        let columns = named_columns(&schema).chain(computed).collect();
        let node = self.project(node, columns, &format!("{scope}.compute"))?;
        Ok((node, indices))
    }

    pub(super) fn filter(&mut self, node: usize, mut conditions: Vec<Expr>, scope: &str) -> Result<usize, PlanError> {
        let node = self.materialize_duplicated_calls(node, &mut conditions, scope)?;
        let Some(condition) = conjunction(conditions) else {
            return Ok(node);
        };
        let kind = Kind::Filter(condition);
        self.push_unary(&format!("{scope}.where"), node, self.schema(node), kind)
    }

    /// Adds the nodes that a relation still defers: its row numbers and its window assignment.
    pub(super) fn materialize_deferred(&mut self, mut relation: Relation, scope: &str) -> Result<Relation, PlanError> {
        self.materialize_row_number(&mut relation, scope)?;
        self.assign_windows(&mut relation, scope)?;
        Ok(relation)
    }

    /// Adds the deferred window assignment, which emits a row once for each window that contains it.
    pub(super) fn assign_windows(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        let Windows::Pending(pending) = &relation.windows else {
            return Ok(());
        };
        let pending = pending.as_ref().clone();
        let at = Location::new(0, 0);
        if matches!(pending.window, Window::Session { .. } | Window::Processing { .. }) {
            return plan_err!(
                at,
                "session and processing-time windows require GROUP BY window_start, window_end"
            );
        }
        if pending.lateness_ms > 0 || pending.late.is_some() {
            return plan_err!(
                at,
                "window options for late rows require GROUP BY window_start, window_end"
            );
        }
        let schema = self.schema(relation.node);
        let (start, end) = (schema.fields().len(), schema.fields().len() + 1);
        let schema = append_fields(&schema, window_fields());
        let kind = Kind::Assign(pending.window);
        relation.node = self.push_unary(&format!("{scope}.windows"), relation.node, Arc::clone(&schema), kind)?;
        relation.replace(|expr| match expr.as_column()? {
            WINDOW_START => Some(Expr::column(&schema, start)),
            WINDOW_END => Some(Expr::column(&schema, end)),
            _ => None,
        });
        relation.windows = match WindowShape::of(&pending.window) {
            Some(shape) => Windows::Columns(Bounds {
                start: Some(start),
                end,
                shape,
            }),
            None => Windows::None,
        };
        Ok(())
    }

    /// Like [`Planner::assign_windows`], and also rewrites the window bounds in `exprs`.
    pub(super) fn assign_windows_with_exprs<'a>(
        &mut self,
        relation: &mut Relation,
        exprs: impl IntoIterator<Item = &'a mut Expr>,
        scope: &str,
    ) -> Result<(), PlanError> {
        match relation.windows {
            Windows::Pending(_) => relation.rewrite_with_exprs(exprs, |relation| self.assign_windows(relation, scope)),
            _ => Ok(()),
        }
    }

    /// Materializes large or volatile expressions, and calls of models and registered functions, so that they are not
    /// inlined at each use. A view of a TABLE keeps its primary key.
    pub(super) fn materialize_large(&mut self, mut relation: Relation, scope: &str) -> Result<Relation, PlanError> {
        relation.primary_key = self.table_key(&relation).unwrap_or_default();
        self.materialize_volatile(&mut relation, scope)?;
        let is_large = |expr: &Expr| {
            (expr.size() > INLINE_MAX || !expr.scalar_functions().is_empty())
                && !super::relation::uses(expr, |column| column >= WINDOW_START)
        };
        let columns = relation.columns.iter().map(|column| &column.expr);
        let exprs: Vec<Expr> = columns.filter(|expr| is_large(expr)).cloned().collect();
        if exprs.is_empty() {
            return Ok(relation);
        }
        let (node, indices) = self.materialize(relation.node, &exprs, scope)?;
        let schema = self.schema(node);
        relation.node = node;
        relation.replace(|expr| {
            let index = exprs.iter().position(|large| large == expr)?;
            Some(Expr::column(&schema, indices[index]))
        });
        Ok(relation)
    }

    /// Applies column aliases, if there are any, to the visible columns.
    pub(super) fn rename(&self, relation: &mut Relation, names: &[Ident]) -> Result<(), PlanError> {
        let shown = relation.visible().count();
        if let (Some(first), true) = (names.first(), names.len() != shown) {
            return plan_err!(
                first.span,
                "{} column names are given, but the query has {shown} columns",
                names.len()
            );
        }
        let columns = relation.columns.iter_mut().filter(|column| !column.hidden);
        for (column, name) in columns.zip(names) {
            column.name.clone_from(&name.value);
        }
        Ok(())
    }

    /// Resolves a name in FROM.
    pub(super) fn table(&self, name: &Ident, ctes: &[(String, Relation)]) -> Result<Relation, PlanError> {
        let has_name = |existing: &str| existing.eq_ignore_ascii_case(&name.value);
        let existing = ctes.iter().chain(&self.tables).any(|(existing, _)| has_name(existing));
        if !existing && self.sinks.iter().any(|sink| has_name(&sink.spec.name)) {
            return plan_err!(
                name.span,
                "cannot read from `{name}` because it is a sink; use CREATE VIEW to share a query"
            );
        }
        let tables = ctes.iter().rev().chain(&self.tables);
        let tables = tables.map(|(name, relation)| (name.as_str(), relation));
        find(name, "source, table or view", tables).cloned()
    }
}

pub(super) fn check_column_count(count: usize, at: Span) -> Result<(), PlanError> {
    match count <= COLUMNS_MAX {
        true => Ok(()),
        false => plan_err!(at, "too many columns: {count}, the maximum is {COLUMNS_MAX}"),
    }
}

/// Returns the maximal common subexpressions.
fn common_subexpressions<'a>(exprs: impl Iterator<Item = &'a Expr>) -> Vec<Expr> {
    /// Beyond this, the search costs more than it saves.
    const SUBEXPRESSIONS_MAX: usize = 500;
    fn visit<'a>(expr: &'a Expr, roots: &[&Expr], seen: &mut Vec<&'a Expr>, repeated: &mut Vec<Expr>) {
        let Some((_, arguments)) = expr.as_call() else { return };
        if repeated.contains(expr) {
            return;
        }
        // Outside of its CASE, an expression would count overflows in the rows that do not need it.
        let is_movable = || {
            !crate::expr::compat::COUNTED_OVERFLOWS.applies()
                || !expr.can_overflow()
                || roots.iter().any(|root| root.always_needs(expr))
        };
        if seen.contains(&expr) && is_movable() {
            return repeated.push(expr.clone());
        }
        if seen.len() < SUBEXPRESSIONS_MAX {
            seen.push(expr);
            arguments
                .iter()
                .for_each(|argument| visit(argument, roots, seen, repeated));
        }
    }
    let (mut seen, mut repeated) = (Vec::new(), Vec::new());
    let roots: Vec<&Expr> = exprs.collect();
    roots
        .iter()
        .for_each(|expr| visit(expr, &roots, &mut seen, &mut repeated));
    repeated
}

/// Returns the name of a computed column without an alias: its text, truncated.
fn default_column_name(expr: &Expr) -> String {
    let text = expr.to_string();
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Combines conditions with AND. Returns `None` if there are none.
pub(super) fn conjunction(conditions: Vec<Expr>) -> Option<Expr> {
    conditions
        .into_iter()
        .reduce(|all, next| Expr::and(all.clone(), next).unwrap_or(all))
}

/// Splits a condition at each AND, and drops the parts that are TRUE.
pub(super) fn conjuncts(condition: Expr) -> Vec<Expr> {
    match condition.as_call() {
        Some((Function::And, both)) => both.iter().cloned().flat_map(conjuncts).collect(),
        _ if condition.as_literal() == Some(&Value::Boolean(true)) => Vec::new(),
        _ => vec![condition],
    }
}

/// Returns the first node at or upstream of `index` that is neither a filter nor a projection.
pub(super) fn base_node(nodes: &[Node], mut index: usize) -> usize {
    while let Kind::Filter(_) | Kind::Project(_) = nodes[index].kind {
        index = nodes[index].inputs[0];
    }
    index
}

/// Makes the consumers of node `from` read node `to` instead.
pub(super) fn replace_input(nodes: &mut [Node], from: usize, to: usize) {
    let inputs = nodes.iter_mut().flat_map(|node| &mut node.inputs);
    inputs.filter(|input| **input == from).for_each(|input| *input = to);
}

/// Appends `+` to a name until no node has it.
pub(super) fn unused_name(nodes: &[Node], mut name: String) -> String {
    while nodes.iter().any(|node| node.name == name) {
        name.push('+');
    }
    name
}
