//! Changelog planning: decides which nodes emit updates and retractions, and rejects the script unless all downstream
//! nodes and sinks accept them.
//!
//! The input plan ("old") is translated node by node to a new plan. A parameter `old` is a node index in the old plan.
//!
//! A node that reads only bounded sources emits its rows once, at the end, unless a sink is configured to write every
//! change.

mod lookups;
mod over;
mod upserts;
mod windows;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use sqlparser::tokenizer::Location;

use super::builder::{base_node, unused_name};
use super::error::{AtPosition, PlanError, column_names};
use super::flink_options::split_unit;
use super::volatile::{changelog_error, is_volatile};
use crate::batch::Schema;
use crate::capabilities::{self, ChangelogMode};
use crate::changes;
use crate::expr::{Expr, Function, compat};
use crate::plan::{
    Aggregate, ChangelogNode, Descending, JoinKind, Kind, Node, Plan, Properties, Step, UpdateMode, Window, any_join,
};

/// The script's settings for changelog planning.
#[derive(Debug, Default)]
pub(super) struct ChangelogSettings {
    /// True if nodes emit updates continuously. Otherwise they emit at the end of their input, as in jobs of earlier
    /// releases.
    pub(super) changelog_enabled: bool,
    /// For each sink, by name, the script positions of the statements that write to it.
    pub(super) positions: BTreeMap<String, Vec<Location>>,
    /// The default state TTL in milliseconds. `ttl_overrides_ms` overrides it for single sinks and views, by name.
    pub(super) ttl_ms: Option<i64>,
    pub(super) ttl_overrides_ms: BTreeMap<String, i64>,
}

impl ChangelogSettings {
    /// The script position of the statement that writes to one input of a sink.
    pub(super) fn position(&self, sink: &str, port: usize) -> Option<Location> {
        self.positions.get(sink)?.get(port).copied()
    }

    fn ttl_ms(&self, step: &str) -> Option<i64> {
        let statement = step.split('.').next().unwrap_or_default();
        self.ttl_overrides_ms.get(statement).copied().or(self.ttl_ms)
    }
}

/// Parses a positive duration such as `1 day` or `90 min` to milliseconds.
pub(super) fn parse_ttl_ms(text: &str) -> Option<i64> {
    let (number, unit) = split_unit(text)?;
    let unit = match unit.as_str() {
        "s" | "second" | "seconds" => 1_000,
        "min" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        _ => return None,
    };
    i64::try_from(number).ok()?.checked_mul(unit).filter(|ms| *ms > 0)
}

/// Rewrites a plan to use changelogs. `roots` are the nodes of queries without a sink; their new indexes are returned.
pub(super) fn apply(
    plan: &Plan,
    roots: &[usize],
    settings: &ChangelogSettings,
) -> Result<(Plan, Vec<usize>), PlanError> {
    let mut planner = ChangelogPlanner {
        old_properties: Properties::derive_all(&plan.nodes),
        feeds_changelog_sink: feeds_changelog_sink(plan),
        plan,
        roots,
        settings,
        nodes: Vec::new(),
        properties: Vec::new(),
        new_indices: Vec::new(),
        final_rows: HashMap::new(),
        changelogs: HashMap::new(),
    };
    planner.store_joined_tables();
    for index in 0..plan.nodes.len() {
        planner.check_lookups(index, roots)?;
        let added = planner.node(index)?;
        planner.new_indices.push(added);
    }
    let root = |root: &usize| match settings.changelog_enabled {
        true => Ok(planner.new_indices[*root]),
        false => planner.append_only_input(*root, "the query"),
    };
    let roots = roots.iter().map(root).collect::<Result<_, _>>()?;
    Ok(remove_unread_nodes(planner.nodes, roots))
}

/// Removes the nodes that no sink and no root reads.
fn remove_unread_nodes(nodes: Vec<Node>, roots: Vec<usize>) -> (Plan, Vec<usize>) {
    let mut is_read = vec![false; nodes.len()];
    for (index, node) in nodes.iter().enumerate().rev() {
        is_read[index] |= matches!(node.kind, Kind::Sink(_)) || roots.contains(&index);
        if is_read[index] {
            node.inputs.iter().for_each(|input| is_read[*input] = true);
        }
    }
    let (mut new_indices, mut kept) = (Vec::with_capacity(nodes.len()), Vec::new());
    for (mut node, is_read) in nodes.into_iter().zip(is_read) {
        new_indices.push(kept.len());
        if is_read {
            node.inputs.iter_mut().for_each(|input| *input = new_indices[*input]);
            kept.push(node);
        }
    }
    let roots = roots.iter().map(|root| new_indices[*root]).collect();
    (Plan { nodes: kept }, roots)
}

/// Returns true for each node that feeds a sink that writes every change, if all nodes in between accept changes.
fn feeds_changelog_sink(plan: &Plan) -> Vec<bool> {
    let mut feeds_changelog_sink = vec![false; plan.nodes.len()];
    for (index, node) in plan.nodes.iter().enumerate().rev() {
        let propagates = match &node.kind {
            Kind::Sink(spec) => capabilities::asks_for_changes(&spec.options),
            Kind::Aggregate {
                window: Window::Global | Window::All,
                ..
            }
            | Kind::TopN { window: None, .. }
            | Kind::Filter(_)
            | Kind::Project(_)
            | Kind::Assign(_)
            | Kind::Unnest { .. }
            | Kind::Union
            | Kind::Latest { .. }
            | Kind::Join { .. }
            | Kind::TableJoin { .. } => feeds_changelog_sink[index],
            _ => false,
        };
        node.inputs
            .iter()
            .for_each(|input| feeds_changelog_sink[*input] |= propagates);
    }
    feeds_changelog_sink
}

struct ChangelogPlanner<'a> {
    plan: &'a Plan,
    roots: &'a [usize],
    settings: &'a ChangelogSettings,
    /// The properties of the nodes of the old plan.
    old_properties: Vec<Properties>,
    feeds_changelog_sink: Vec<bool>,
    /// The new plan.
    nodes: Vec<Node>,
    properties: Vec<Properties>,
    /// The new index of each node of the old plan.
    new_indices: Vec<usize>,
    /// For each changelog node, the node that emits its final rows.
    final_rows: HashMap<usize, usize>,
    /// For each old node, the node that emits its rows with deletes or retractions.
    changelogs: HashMap<usize, usize>,
}

impl<'a> ChangelogPlanner<'a> {
    /// Makes a bounded table emit a changelog if it is joined with a table that changes. Such a table keeps its rows, so
    /// an update can replay them, and a reload can retract them.
    fn store_joined_tables(&mut self) {
        let nodes = &self.plan.nodes;
        let joins = nodes.iter().filter(|node| matches!(node.kind, Kind::Join { .. }));
        for join in joins.filter(|_| compat::STORED_JOIN_TABLES.applies()) {
            let is_table =
                |source: usize| matches!(&nodes[source].kind, Kind::Source(spec) if !spec.primary_key.is_empty());
            let changes = |input: &usize| self.old_properties[*input].unbounded_source.is_some_and(is_table);
            if join.inputs.iter().any(changes) {
                for base in join.inputs.iter().map(|input| base_node(nodes, *input)) {
                    self.feeds_changelog_sink[base] |= matches!(nodes[base].kind, Kind::Latest { .. });
                }
            }
        }
    }

    /// Translates a node of the old plan and returns its new index.
    fn node(&mut self, index: usize) -> Result<usize, PlanError> {
        let node = self.plan.nodes[index].clone();
        let is_unbounded_changelog =
            |input: &usize| self.has_retractions(*input) && self.unbounded_source(*input).is_some();
        let without_window = match self.settings.changelog_enabled && node.inputs.iter().any(is_unbounded_changelog) {
            true => self.without_window(&node),
            false => None,
        };
        let (node, inputs) = without_window.unwrap_or_else(|| (node.clone(), self.inputs(&node)));
        let changes = node.inputs.iter().any(|input| self.has_retractions(*input));
        let is_unbounded = self.unbounded_source(index).is_some();
        let emits_updates = self.settings.changelog_enabled && (is_unbounded || self.feeds_changelog_sink[index]);
        let ttl_ms = self
            .settings
            .ttl_ms(&node.name)
            .filter(|_| emits_updates && is_unbounded);
        match &node.kind {
            Kind::Sink(_) => self.sink(index),
            Kind::Changing(ChangelogNode {
                step: step @ Step::Pattern(pattern),
                ..
            }) if pattern.keeps_idle_keys() && compat::PARTITION_TTL.applies() => {
                let step = step.clone();
                let kind = Kind::Changing(ChangelogNode { step, ttl_ms });
                let node = self.append_only(Node { kind, ..node })?;
                Ok(self.add(node))
            }
            Kind::Filter(condition) if changes => {
                self.check_deterministic(index, std::slice::from_ref(condition))?;
                Ok(self.add_passthrough(node, inputs))
            }
            Kind::Project(exprs) if changes => {
                self.check_deterministic(index, exprs)?;
                Ok(self.add_passthrough(node, inputs))
            }
            Kind::Union if changes => Ok(self.add_passthrough(node, inputs)),
            Kind::Assign(_) | Kind::Unnest { .. } if changes => Ok(self.add_appending_columns(&node)),
            Kind::Aggregate {
                window: window @ (Window::Global | Window::All),
                keys,
                aggregates,
                ..
            } if emits_updates && (changes || ttl_ms.is_some() || !aggregates.is_empty()) => {
                self.group(index, &node, inputs, (keys, aggregates), *window == Window::All, ttl_ms)
            }
            Kind::TopN { window: None, .. } if emits_updates => Ok(self.top_n(&node, inputs, ttl_ms)),
            Kind::Over { .. } if emits_updates && is_unbounded => self.over(index, node.clone(), ttl_ms),
            Kind::Latest { keys } => Ok(self.add_latest_rows(node.clone(), keys.clone(), emits_updates)),
            Kind::Join { .. } if let Some(step) = self.bounded_join(&node, emits_updates) => {
                let kind = Kind::Changing(ChangelogNode { step, ttl_ms: None });
                let node = self.append_only(Node { kind, ..node })?;
                Ok(self.add(node))
            }
            Kind::Join { outer, .. }
                if *outer != JoinKind::Inner || (emits_updates && (changes || ttl_ms.is_some())) =>
            {
                self.join(index, &node, inputs, ttl_ms)
            }
            Kind::TableJoin { .. } if emits_updates && self.has_retractions(node.inputs[0]) => {
                self.updating_lookup(index)
            }
            Kind::TableJoin { .. } | Kind::VersionJoin { .. } => {
                let stream = self.append_only_input(node.inputs[0], &node.name)?;
                let inputs = vec![stream, self.changelog(node.inputs[1])];
                Ok(self.add(Node { inputs, ..node }))
            }
            Kind::Aggregate { lateness_ms: 1.., .. } if self.is_normalized(index) => {
                let window = self.append_only(node)?;
                Ok(self.add_retracting_window(index, window))
            }
            // A side output belongs to the operator itself.
            Kind::Late => {
                let inputs = vec![self.changelog(node.inputs[0])];
                Ok(self.add(Node { inputs, ..node }))
            }
            // Dead letters are append-only, even those of a sink that gets a changelog.
            Kind::Rejected => Ok(self.add(Node { inputs, ..node })),
            Kind::Source(_)
            | Kind::Filter(_)
            | Kind::Project(_)
            | Kind::Union
            | Kind::Assign(_)
            | Kind::Unnest { .. }
            | Kind::Aggregate { .. }
            | Kind::TopN { .. }
            | Kind::Over { .. }
            | Kind::Join { .. }
            | Kind::IntervalJoin { .. }
            | Kind::WindowJoin { .. }
            | Kind::Changing(_) => {
                let node = self.append_only(node)?;
                Ok(self.add(node))
            }
        }
    }

    fn append_only(&mut self, node: Node) -> Result<Node, PlanError> {
        let inputs = node
            .inputs
            .iter()
            .map(|input| self.append_only_input(*input, &node.name));
        let inputs = inputs.collect::<Result<_, _>>()?;
        Ok(Node { inputs, ..node })
    }

    fn unbounded_source(&self, old: usize) -> Option<&'a str> {
        Some(&self.plan.nodes[self.old_properties[old].unbounded_source?].name)
    }

    fn retracts(&self, index: usize) -> bool {
        self.properties[index].mode == UpdateMode::Retract
    }

    fn has_retractions(&self, old: usize) -> bool {
        self.retracts(self.new_indices[old])
    }

    fn inputs(&self, old: &Node) -> Vec<usize> {
        old.inputs.iter().map(|input| self.new_indices[*input]).collect()
    }

    fn add(&mut self, mut node: Node) -> usize {
        node.name = unused_name(&self.nodes, node.name);
        self.nodes.push(node);
        self.properties
            .push(Properties::derive_next(&self.nodes, &self.properties));
        self.nodes.len() - 1
    }

    /// Adds a changelog node. The name suffix distinguishes state that is incompatible with the append-only node's.
    fn add_changelog_node(
        &mut self,
        old: &Node,
        inputs: Vec<usize>,
        suffix: &str,
        step: Step,
        ttl_ms: Option<i64>,
    ) -> usize {
        let is_append_only = matches!(step, Step::First { .. });
        self.add(Node {
            name: format!("{}{suffix}", old.name),
            inputs,
            schema: match is_append_only {
                true => Arc::clone(&old.schema),
                false => changes::with(&old.schema),
            },
            event_time: None,
            kind: Kind::Changing(ChangelogNode { step, ttl_ms }),
        })
    }

    /// Adds a stateless node that passes the operation column through.
    fn add_passthrough(&mut self, old: Node, inputs: Vec<usize>) -> usize {
        let kind = match old.kind {
            Kind::Project(mut exprs) => {
                let input = &self.nodes[inputs[0]].schema;
                exprs.push(Expr::column(input, input.fields().len() - 1));
                Kind::Project(exprs)
            }
            kind => kind,
        };
        self.add(Node {
            inputs,
            schema: changes::with(&old.schema),
            event_time: None,
            kind,
            ..old
        })
    }

    /// Adds a node that appends columns, and a projection that moves the operation column back to the end.
    fn add_appending_columns(&mut self, old: &Node) -> usize {
        let inputs = self.inputs(old);
        let operation = self.nodes[inputs[0]].schema.fields().len() - 1;
        let mut kind = old.kind.clone();
        let index = match &mut kind {
            Kind::Unnest { kept, .. } => {
                kept.push(operation);
                kept.len() - 1
            }
            _ => operation,
        };
        let mut fields: Vec<_> = old.schema.fields().iter().cloned().collect();
        fields.insert(index, Arc::clone(&self.nodes[inputs[0]].schema.fields()[operation]));
        let schema = Arc::new(Schema::new(fields));
        let count = schema.fields().len();
        let columns = (0..index).chain(index + 1..count).chain([index]);
        let exprs = columns.map(|column| Expr::column(&schema, column)).collect();
        let added = self.add(Node {
            name: format!("{}.rows", old.name),
            inputs,
            schema,
            event_time: None,
            kind,
        });
        self.add(Node {
            name: old.name.clone(),
            inputs: vec![added],
            schema: changes::with(&old.schema),
            event_time: None,
            kind: Kind::Project(exprs),
        })
    }

    /// Rejects non-deterministic expressions, whose value would differ when the row is retracted.
    fn check_deterministic(&self, index: usize, exprs: &[Expr]) -> Result<(), PlanError> {
        match exprs.iter().find(|expr| is_volatile(expr)) {
            None => Ok(()),
            Some(expr) => Err(PlanError::new(self.script_position(index), changelog_error(expr))),
        }
    }

    /// Plans an aggregate without a window. `all` is true if all rows form one group, even for empty input.
    fn group(
        &mut self,
        index: usize,
        node: &Node,
        inputs: Vec<usize>,
        (keys, aggregates): (&[usize], &[Aggregate]),
        all: bool,
        ttl_ms: Option<i64>,
    ) -> Result<usize, PlanError> {
        let changes = self.retracts(inputs[0]);
        let mut functions = aggregates.iter().map(|aggregate| aggregate.function);
        if changes && let Some(unsupported) = functions.find(|function| !function.supports_retraction()) {
            return plan_err!(
                self.script_position(index),
                "{} without an event time depends on arrival order and cannot be applied to updating rows; use \
                 MIN_BY(x, by) or MAX_BY(x, by)",
                unsupported.name()
            );
        }
        if aggregates.is_empty() && !changes {
            let step = Step::First {
                keys: keys.to_vec(),
                columns: keys.to_vec(),
                number: false,
            };
            return Ok(self.add_changelog_node(node, inputs, "-first", step, ttl_ms));
        }
        let step = Step::Group {
            keys: keys.to_vec(),
            aggregates: aggregates.to_vec(),
            all,
        };
        let (suffix, ttl_ms) = match changes {
            true => ("-changes", None),
            false => ("", ttl_ms.filter(|_| !all)),
        };
        Ok(self.add_changelog_node(node, inputs, suffix, step, ttl_ms))
    }

    fn top_n(&mut self, node: &Node, inputs: Vec<usize>, ttl_ms: Option<i64>) -> usize {
        let changes = self.retracts(inputs[0]);
        let Kind::TopN {
            partition,
            order,
            n,
            number,
            ..
        } = &node.kind
        else {
            unreachable!("the caller matched a top-N node")
        };
        if let ([(time, Descending(false))], 1, false) = (&order[..], *n, changes)
            && self.is_arrival_time(node.inputs[0], *time)
        {
            let columns = (0..self.plan.nodes[node.inputs[0]].schema.fields().len()).collect();
            let step = Step::First {
                keys: partition.clone(),
                columns,
                number: *number,
            };
            return self.add_changelog_node(node, inputs, "-first", step, ttl_ms);
        }
        let step = Step::Top {
            partition: partition.clone(),
            order: order.clone(),
            n: *n,
            number: *number,
        };
        match changes {
            true => self.add_changelog_node(node, inputs, "-changes", step, None),
            false => self.add_changelog_node(node, inputs, "", step, ttl_ms),
        }
    }

    fn is_arrival_time(&self, old: usize, column: usize) -> bool {
        let node = &self.plan.nodes[old];
        match &node.kind {
            Kind::Project(exprs) => match (exprs[column].as_call(), exprs[column].as_column()) {
                (Some((Function::Now, _)), _) => true,
                (_, Some(column)) => self.is_arrival_time(node.inputs[0], column),
                _ => false,
            },
            Kind::Filter(_) => self.is_arrival_time(node.inputs[0], column),
            _ => false,
        }
    }

    /// Plans a join that needs no retractions, because the end of a bounded input decides which rows are unmatched.
    fn bounded_join(&self, node: &Node, emits_updates: bool) -> Option<Step> {
        let any_join!(left_keys, right_keys, outer, condition) = &node.kind else {
            return None;
        };
        let width = self.plan.nodes[node.inputs[0]].schema.fields().len();
        let bounded = match [0, 1].map(|side| self.unbounded_source(node.inputs[side]).is_some()) {
            [true, false] if !self.has_retractions(node.inputs[0]) => [false, true],
            [false, true] if !self.has_retractions(node.inputs[1]) => [true, false],
            // The side that keeps its event time must not hold back the watermark.
            [false, false] if let Some(time) = node.event_time => [time >= width, time < width],
            [false, false] if !emits_updates => [true, true],
            _ => return None,
        };
        let is_decided = (0..2).all(|side| !outer.is_outer(side) || bounded[1 - side]);
        (is_decided && compat::BOUNDED_JOINS.applies()).then(|| Step::BoundedJoin {
            keys: [left_keys.clone(), right_keys.clone()],
            bounded,
            outer: *outer,
            condition: condition.clone(),
        })
    }

    fn join(&mut self, index: usize, node: &Node, inputs: Vec<usize>, ttl_ms: Option<i64>) -> Result<usize, PlanError> {
        let any_join!(left_keys, right_keys, outer, condition) = &node.kind else {
            unreachable!("the caller matched a join")
        };
        self.check_deterministic(index, condition.as_slice())?;
        let is_append_only = *outer == JoinKind::Inner && !inputs.iter().any(|input| self.retracts(*input));
        let step = Step::Join {
            left_keys: left_keys.clone(),
            right_keys: right_keys.clone(),
            outer: *outer,
            condition: condition.clone(),
        };
        let added = self.add_changelog_node(node, inputs, "-changes", step, ttl_ms);
        if is_append_only {
            self.nodes[added].schema = Arc::clone(&node.schema);
            self.properties[added] = Properties::derive_next(&self.nodes, &self.properties[..added]);
        }
        Ok(added)
    }

    /// Returns the output of an old node for an append-only consumer. A changelog is reduced to its final rows if it is
    /// bounded, and rejected otherwise.
    fn append_only_input(&mut self, old: usize, consumer: &str) -> Result<usize, PlanError> {
        let index = self.new_indices[old];
        if !self.retracts(index) {
            return Ok(index);
        }
        if let Some(source) = self.unbounded_source(old) {
            let message = self.append_only_error(index, source, consumer);
            return Err(PlanError::new(self.script_position(old), message));
        }
        if let Some(cached) = self.final_rows.get(&index) {
            return Ok(*cached);
        }
        let node = &self.nodes[index];
        let final_rows = Node {
            name: format!("{}.settled", node.name),
            inputs: vec![index],
            schema: changes::without(&node.schema),
            event_time: self.plan.nodes[old].event_time,
            kind: Kind::Changing(ChangelogNode {
                step: Step::Settle,
                ttl_ms: None,
            }),
        };
        let added = self.add(final_rows);
        self.final_rows.insert(index, added);
        Ok(added)
    }

    fn sink(&mut self, index: usize) -> Result<usize, PlanError> {
        let node = self.plan.nodes[index].clone();
        let Kind::Sink(spec) = &node.kind else {
            unreachable!("the caller matched a sink")
        };
        let accepts = capabilities::accepts(&spec.schema, &spec.options);
        let wants_changes = capabilities::asks_for_changes(&spec.options);
        let mut inputs = Vec::with_capacity(node.inputs.len());
        for (port, &old) in node.inputs.iter().enumerate() {
            let input = self.new_indices[old];
            let at = self.settings.position(&spec.name, port).unwrap_or(Location::new(0, 0));
            let source = self.unbounded_source(old);
            inputs.push(match (&accepts, source) {
                _ if !self.retracts(input) => input,
                (_, None) if !wants_changes => self.append_only_input(old, &spec.name)?,
                (ChangelogMode::Rows, source) => {
                    let message = self.append_only_error(input, source.unwrap_or("its input"), &spec.name);
                    return Err(PlanError::new(at, message));
                }
                (ChangelogMode::Keys(keys), _) => {
                    self.check_unique_key(input, keys, &spec.name).at(at)?;
                    let adjacent_key = self.properties[input].adjacent_key.as_ref();
                    let in_order =
                        adjacent_key.is_some_and(|unique_key| unique_key.iter().all(|key| keys.contains(key)));
                    self.add_consolidation(&spec.name, input, Some(keys.clone()), in_order)
                }
                (ChangelogMode::Changes, _) => match self.properties[input].adjacent_key.clone() {
                    Some(keys) => self.add_consolidation(&spec.name, input, Some(keys), true),
                    None => {
                        let keys = self.properties[input].keys.first().cloned();
                        self.add_consolidation(&spec.name, input, keys, false)
                    }
                },
            });
        }
        Ok(self.add(Node { inputs, ..node }))
    }

    fn add_consolidation(&mut self, sink: &str, input: usize, keys: Option<Vec<usize>>, in_order: bool) -> usize {
        let step = Step::Deliver { keys, in_order };
        let old = Node {
            name: format!("{sink}.changes"),
            ..self.nodes[input].clone()
        };
        self.add_changelog_node(&old, vec![input], "", step, None)
    }

    fn check_unique_key(&self, input: usize, keys: &[usize], sink: &str) -> Result<(), String> {
        if self.properties[input].is_unique_by(keys) {
            return Ok(());
        }
        let names = |columns: &[usize]| column_names(&self.nodes[input].schema, columns);
        let hint = match self.properties[input].keys.first() {
            Some(unique_key) => {
                let unique_key = names(unique_key);
                format!("its rows are unique by {unique_key}, so use key = '{unique_key}'")
            }
            None => {
                "it has no unique key, so select the GROUP BY columns, or the keys of both sides of a join".to_owned()
            }
        };
        Err(format!(
            "sink `{sink}` has the key {}, but the query may return several rows per key; {hint}",
            names(keys)
        ))
    }

    /// Explains why `consumer` cannot read the changelog of node `index`, by naming the operation that updates rows.
    fn append_only_error(&self, index: usize, source: &str, consumer: &str) -> String {
        let mut node = &self.nodes[index];
        while matches!(
            node.kind,
            Kind::Filter(_)
                | Kind::Project(_)
                | Kind::Assign(_)
                | Kind::Unnest { .. }
                | Kind::Union
                | Kind::Over { .. }
        ) {
            let mut inputs = node.inputs.iter().map(|input| &self.nodes[*input]);
            match inputs.find(|input| input.emits_changelog()) {
                Some(input) => node = input,
                None => break,
            }
        }
        let step = match &node.kind {
            Kind::Changing(changing) => Some(&changing.step),
            _ => None,
        };
        let (operation, hint) = match step {
            None if matches!(node.kind, Kind::Over { .. }) => (
                "OVER".to_owned(),
                "order by the event time without reading to the end of the partition, or partition by \
                 window_start, window_end",
            ),
            None => (
                "a window with lateness".to_owned(),
                "remove the lateness to make window results final",
            ),
            Some(Step::Join { .. }) => (
                "a join".to_owned(),
                "bound the event times of both sides, as in b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR, \
                 join equal windows, or read a static table with bounded = TRUE",
            ),
            Some(Step::Top { .. }) => (
                "a top-N query".to_owned(),
                "rank within windows, as in ROW_NUMBER() OVER (PARTITION BY window_start, window_end ...)",
            ),
            Some(Step::Latest { .. }) => (
                "a TABLE".to_owned(),
                "declare it as a SOURCE to read every record as a new row",
            ),
            Some(Step::Group { keys, .. }) if !keys.is_empty() => {
                let by = column_names(&self.nodes[node.inputs[0]].schema, keys);
                let hint = match by.contains("window_") {
                    true => "windows over a table produce updates, so declare the input as a SOURCE",
                    false => "also group by a window, such as TUMBLE(ts, INTERVAL '1' MINUTE)",
                };
                (format!("GROUP BY {by}"), hint)
            }
            _ => (
                "an aggregate without GROUP BY".to_owned(),
                "group by a window, such as TUMBLE(ts, INTERVAL '1' MINUTE)",
            ),
        };
        let message = format!(
            "{consumer} requires append-only input, but {operation} over the unbounded source {source} produces \
             updates; {hint}"
        );
        let is_consumer = |node: &Node| matches!(&node.kind, Kind::Sink(spec) if spec.name == consumer);
        if !self.plan.nodes.iter().any(is_consumer) {
            return message;
        }
        let schema = &self.nodes[index].schema;
        let key = self.properties[index].keys.iter().find(|key| !key.is_empty());
        let key = key.map_or_else(|| "id".to_owned(), |key| column_names(schema, key));
        format!(
            "{message}; or write to a sink that accepts updates: one with operation = 'op', which adds a column with \
             the kind of change, or kafka or postgres with key = '{key}'"
        )
    }

    /// Returns the script position of the first INSERT downstream of a node.
    fn script_position(&self, old: usize) -> Location {
        let mut reached = vec![false; self.plan.nodes.len()];
        reached[old] = true;
        for (index, node) in self.plan.nodes.iter().enumerate().skip(old + 1) {
            let Some(port) = node.inputs.iter().position(|input| reached[*input]) else {
                continue;
            };
            reached[index] = true;
            if let Kind::Sink(spec) = &node.kind
                && let Some(at) = self.settings.position(&spec.name, port)
            {
                return at;
            }
        }
        Location::new(1, 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_a_number_with_a_unit() {
        for (text, ms) in [
            ("1 day", 86_400_000),
            ("90min", 5_400_000),
            (" 2 Hours", 7_200_000),
            ("30 s", 30_000),
        ] {
            assert_eq!(parse_ttl_ms(text), Some(ms), "{text}");
        }
        for text in [
            "",
            "day",
            "0 s",
            "-1 day",
            "1.5 h",
            "5 ms",
            "99999999999999999 d",
            "1 day ago",
        ] {
            assert_eq!(parse_ttl_ms(text), None, "{text}");
        }
    }
}
