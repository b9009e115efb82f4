//! Builds the graph that carries out an update in its first epoch, and then runs the new plan.
//!
//! ```text
//! table ── changes ─────────────▶ kept steps ───────────────────▶ kept sinks
//!   └───── all rows, then changes ┬▶ rebuilt steps ─────────┬───▶ restarted sink
//!                                 │                         ▼            ▲
//!                                 └▶ the old query ───▶ stale keys ──────┘
//! ```
//! The old query and the step that finds stale keys are temporary. If the table is reloaded or has other columns, the
//! old query reads a temporary copy of it.

use std::collections::HashMap;
use std::sync::Arc;

use super::analysis::{Analysis, Class};
use super::sinks::Removal;
use crate::batch::{Field, Schema, SchemaRef};
use crate::changes;
use crate::dataflow::{Graph, Migration, SourceReset};
use crate::expr::Expr;
use crate::lower::merge::merged_name;
use crate::lower::partition_order;
use crate::lower::{Role, Roles};
use crate::operators::upsert::{ReplayProgress, StoredColumns};
use crate::plan::{ChangelogNode, Kind, LowerError, Node, Plan, Step};
use crate::state::Restore;

/// Indexes refer to the migration's plan, unless they are called `new` or `old`.
struct Builder<'a> {
    analysis: &'a Analysis<'a>,
    restore: &'a mut Restore,
    nodes: Vec<Node>,
    roles: Roles,
    migration: Migration,
    /// The index of each node of the new plan.
    indexes: Vec<usize>,
    /// For nodes of the new plan: a variant that begins with the rows of the stored tables.
    replayed: HashMap<usize, usize>,
    /// For nodes of the old plan: a temporary copy.
    copies: HashMap<usize, usize>,
}

impl Analysis<'_> {
    /// Returns the graph, and makes each of its vertices restore the right parts.
    pub(super) fn graph(&self, restore: &mut Restore) -> Result<Graph, LowerError> {
        let mut builder = Builder {
            analysis: self,
            restore,
            nodes: Vec::new(),
            roles: Roles::new(),
            migration: Migration::default(),
            indexes: Vec::new(),
            replayed: HashMap::new(),
            copies: HashMap::new(),
        };
        for new in 0..self.new.nodes.len() {
            let index = builder.node(new);
            builder.indexes.push(index);
        }
        for former in self.former_sinks() {
            builder.restore.redirect(&former.participant, Some(&former.name));
            builder.migration.former_sinks.push(former);
        }
        let (plan, roles) = without_unread_nodes(builder.nodes, builder.roles);
        let mut graph = plan.lower(&roles)?;
        graph.migration = builder.migration;
        Ok(graph)
    }

    /// Returns true if a new table feeds a sink that has rows already. They would vanish until it is loaded.
    fn feeds_existing_sink(&self, source: usize) -> bool {
        let mut is_fed = vec![false; self.new.nodes.len()];
        for (index, node) in self.new.nodes.iter().enumerate() {
            is_fed[index] = index == source || node.inputs.iter().any(|input| is_fed[*input]);
        }
        let has_rows =
            |index: usize| self.new.classes[index] == Class::Sink && self.removal(index) != Removal::Needless;
        (0..is_fed.len()).any(|index| is_fed[index] && has_rows(index))
    }
}

impl Builder<'_> {
    fn node(&mut self, new: usize) -> usize {
        let analysis = self.analysis;
        let (node, fate) = (&analysis.new.nodes[new], &analysis.fates[new]);
        let mut inputs: Vec<usize> = node.inputs.iter().map(|input| self.indexes[*input]).collect();
        let mut role = None;
        match analysis.new.classes[new] {
            Class::Stateless => {}
            Class::Source => self.source(new),
            Class::Sink if analysis.restarts(new) => inputs = self.sink_inputs(new),
            // The sink may have been renamed.
            Class::Sink => {
                let old = fate.old.map(|old| merged_name(&analysis.old.nodes[old].name));
                self.restore.redirect(&merged_name(&node.name), old.as_deref());
            }
            Class::Table { .. } | Class::Stateful if analysis.restarts(new) => {
                self.restore.redirect(&node.name, None);
                inputs = node.inputs.iter().map(|input| self.replayed(*input)).collect();
            }
            Class::Table { .. } | Class::Stateful => {
                let old = fate.old.map(|old| analysis.old.nodes[old].name.as_str());
                self.restore.redirect(&node.name, old);
                role = fate.stored.clone().map(|stored| Role::Table {
                    stored,
                    replay: None,
                    is_temporary: false,
                });
            }
        }
        if analysis.new.classes[new] == Class::Stateless
            || analysis.new.classes[new] == Class::Sink && !analysis.keeps_handles(new)
        {
            // Another step may have had this name.
            self.restore.redirect(&node.name, None);
        }
        if let Some(port) = analysis.truncated_port(new) {
            self.migration.truncations.insert(node.name.clone(), port);
        }
        self.add(Node { inputs, ..node.clone() }, role)
    }

    fn add(&mut self, node: Node, role: Option<Role>) -> usize {
        self.roles.extend(role.map(|role| (self.nodes.len(), role)));
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Adds a node without state. The name of a vertex must be unique, so it ends with the node's index.
    fn add_step(&mut self, name: &str, inputs: Vec<usize>, schema: SchemaRef, kind: Kind, role: Role) -> usize {
        let node = Node {
            name: format!("{name}-{}", self.nodes.len()),
            inputs,
            schema,
            event_time: None,
            kind,
        };
        self.add(node, Some(role))
    }

    fn source(&mut self, new: usize) {
        let analysis = self.analysis;
        let name = &analysis.new.nodes[new].name;
        if !analysis.has_positions(new) {
            self.restore.redirect(name, None);
        }
        if analysis.restarts(new) || !analysis.has_positions(new) {
            self.restore.redirect(&partition_order::vertex_name(name), None);
        }
        if analysis.changes_event_time(new) {
            self.migration.resets.push(SourceReset {
                source: name.clone(),
                watermark: true,
                ..SourceReset::default()
            });
        }
        let is_table = analysis
            .new
            .source(new)
            .is_some_and(|spec| !spec.primary_key.is_empty());
        if analysis.repeats[new] || analysis.restarts(new) && is_table && analysis.feeds_existing_sink(new) {
            self.migration.reloads.insert(name.clone());
        }
    }

    /// Returns a node with the output of a node of the new plan, preceded by the rows of the restored tables.
    fn replayed(&mut self, new: usize) -> usize {
        if let Some(index) = self.replayed.get(&new) {
            return *index;
        }
        let (analysis, plain) = (self.analysis, self.indexes[new]);
        let node = &analysis.new.nodes[new];
        let index = match analysis.new.classes[new] {
            Class::Table { port: 0, .. } if !analysis.restarts(new) => self.replay_of(plain),
            Class::Stateless if !analysis.new.row_inputs(new).is_empty() => {
                let inputs: Vec<usize> = node.inputs.iter().map(|input| self.replayed(*input)).collect();
                let name = format!("{}/rebuilt", node.name);
                match inputs == self.nodes[plain].inputs {
                    true => plain,
                    false => self.add(
                        Node {
                            name,
                            inputs,
                            ..node.clone()
                        },
                        None,
                    ),
                }
            }
            _ => plain,
        };
        self.replayed.insert(new, index);
        index
    }

    /// Makes a restored table replay its rows.
    fn replay_of(&mut self, table: usize) -> usize {
        let Node { name, schema, .. } = self.nodes[table].clone();
        if let Some(Role::Table { replay, .. }) = self.roles.get_mut(&table) {
            let progress = ReplayProgress::default();
            *replay = Some(progress.clone());
            self.migration.replays.push((name.clone(), progress));
        }
        self.add_step(&format!("{name}/replay"), vec![table], schema, Kind::Late, Role::Replay)
    }

    /// Returns a temporary node with the result of a replayable node of the old plan.
    fn copy(&mut self, old: usize) -> usize {
        if let Some(index) = self.copies.get(&old) {
            return *index;
        }
        let node = &self.analysis.old.nodes[old];
        let name = format!("{}/old", node.name);
        let index = match &self.analysis.old.classes[old] {
            _ if is_delivery(node) => self.copy(node.inputs[0]),
            Class::Table { .. } => {
                let replay = self.old_table(old, name.clone());
                self.first_epoch(&name, vec![replay], Arc::clone(&node.schema))
            }
            _ => {
                let inputs = node.inputs.iter().map(|input| self.copy(*input)).collect();
                self.add(
                    Node {
                        name,
                        inputs,
                        ..node.clone()
                    },
                    Some(Role::Temporary),
                )
            }
        };
        self.copies.insert(old, index);
        index
    }

    /// Returns a node that emits the rows of a table in the snapshot, with the columns of the old plan.
    fn old_table(&mut self, old: usize, name: String) -> usize {
        let analysis = self.analysis;
        let node = &analysis.old.nodes[old];
        let is_unchanged = |new: &usize| {
            analysis.fates[*new].old == Some(old)
                && !analysis.restarts(*new)
                && analysis.truncated_port(*new).is_none()
                && analysis.new.meanings[*new] == analysis.old.meanings[old]
                && analysis.new.nodes[*new].schema == node.schema
        };
        if let Some(new) = (0..self.indexes.len()).find(is_unchanged) {
            return self.replayed(new);
        }
        self.restore.redirect(&name, Some(&node.name));
        let role = Role::Table {
            stored: StoredColumns::unchanged(&changes::without(&node.schema)),
            replay: None,
            is_temporary: true,
        };
        let inputs = Vec::new();
        let table = self.add(
            Node {
                name,
                inputs,
                ..node.clone()
            },
            Some(role),
        );
        self.replay_of(table)
    }

    /// Adds the union of the first epochs of `inputs`.
    fn first_epoch(&mut self, name: &str, inputs: Vec<usize>, schema: SchemaRef) -> usize {
        self.add_step(name, inputs, schema, Kind::Union, Role::Temporary)
    }

    fn sink_inputs(&mut self, new: usize) -> Vec<usize> {
        let analysis = self.analysis;
        let (node, spec) = (&analysis.new.nodes[new], analysis.new.sink(new));
        self.restore.redirect(&merged_name(&node.name), None);
        let mut inputs: Vec<usize> = node.inputs.iter().map(|input| self.replayed(*input)).collect();
        let removal = analysis.removal(new);
        let (Some(old), Removal::Keys { .. } | Removal::Difference) = (analysis.fates[new].old, &removal) else {
            return inputs;
        };
        let old_rows: Vec<usize> = analysis
            .old
            .replayable_inputs(old)
            .into_iter()
            .map(|old| self.copy(old))
            .collect();
        let ports: Vec<usize> = (0..inputs.len())
            .filter(|port| analysis.new.is_replayable[node.inputs[*port]])
            .collect();
        let before_delivery = |input: usize| match is_delivery(&self.nodes[input]) {
            true => self.nodes[input].inputs[0],
            false => input,
        };
        let new_rows: Vec<usize> = ports.iter().map(|port| before_delivery(inputs[*port])).collect();
        let schema = changes::with(&nullable(&spec.schema));
        if let Removal::Keys { new: key, old: old_key } = removal {
            let key_schema = changes::with(&Arc::new(schema.project(&key).expect("the key is among the columns")));
            let name = format!("{}/stale", node.name);
            let keys =
                [(old_rows, &old_key), (new_rows, &key)].map(|(rows, key)| self.keys(&name, &rows, key, &key_schema));
            let role = Role::StaleKeys {
                sink: spec.name.clone(),
                keys: key,
            };
            self.add_step(&name, keys.into(), schema, Kind::Union, role);
            return inputs;
        }
        let name = format!("{}/difference", node.name);
        let keys = match (&ports[..], inputs.get(ports.first().copied().unwrap_or(0))) {
            ([_], Some(input)) => delivery_key(&self.nodes[*input]),
            _ => None,
        };
        let old_rows = self.first_epoch(&name, old_rows, Arc::clone(&schema));
        let retractions = self.add_step(&name, vec![old_rows], Arc::clone(&schema), Kind::Union, Role::Negate);
        let both = self.first_epoch(&name, [new_rows, vec![retractions]].concat(), Arc::clone(&schema));
        let step = Step::Deliver { keys, in_order: false };
        let consolidation = Kind::Changing(ChangelogNode { step, ttl_ms: None });
        inputs.push(self.add_step(&name, vec![both], schema, consolidation, Role::Temporary));
        for port in ports {
            let schema = Arc::clone(&self.nodes[inputs[port]].schema);
            inputs[port] = self.add_step(&name, vec![inputs[port]], schema, Kind::Union, Role::Mute);
        }
        inputs
    }

    /// Adds a node with the keys of the first epoch of some changelogs.
    fn keys(&mut self, name: &str, inputs: &[usize], key: &[usize], schema: &SchemaRef) -> usize {
        let keys = inputs.iter().map(|&input| {
            let rows = Arc::clone(&self.nodes[input].schema);
            let columns = key
                .iter()
                .copied()
                .chain([rows.fields().len() - 1])
                .zip(schema.fields());
            let exprs = columns.map(|(column, field)| Expr::column(&rows, column).cast_to(field.data_type()));
            let projection = Kind::Project(exprs.collect());
            let rows = self.first_epoch(name, vec![input], rows);
            self.add_step(name, vec![rows], Arc::clone(schema), projection, Role::Temporary)
        });
        let keys = keys.collect();
        self.first_epoch(name, keys, Arc::clone(schema))
    }
}

fn is_delivery(node: &Node) -> bool {
    matches!(&node.kind, Kind::Changing(changing) if matches!(changing.step, Step::Deliver { .. }))
}

fn delivery_key(node: &Node) -> Option<Vec<usize>> {
    match &node.kind {
        Kind::Changing(changing) if let Step::Deliver { keys, .. } = &changing.step => keys.clone(),
        _ => None,
    }
}

fn nullable(schema: &Schema) -> SchemaRef {
    let fields = schema
        .fields()
        .iter()
        .map(|field| Field::clone(field).with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Removes the stateless nodes whose consumers have all moved to a replayed variant.
fn without_unread_nodes(nodes: Vec<Node>, mut roles: Roles) -> (Plan, Roles) {
    let mut is_read = vec![false; nodes.len()];
    for (index, node) in nodes.iter().enumerate().rev() {
        is_read[index] |= matches!(node.kind, Kind::Sink(_)) || roles.contains_key(&index);
        for input in &node.inputs {
            is_read[*input] |= is_read[index];
        }
    }
    let (mut kept, mut kept_roles, mut indexes) = (Vec::new(), Roles::new(), Vec::new());
    for (index, mut node) in nodes.into_iter().enumerate() {
        indexes.push(kept.len());
        if is_read[index] {
            node.inputs.iter_mut().for_each(|input| *input = indexes[*input]);
            kept_roles.extend(roles.remove(&index).map(|role| (kept.len(), role)));
            kept.push(node);
        }
    }
    (Plan { nodes: kept }, kept_roles)
}
