//! Decides, for each node of the new plan, whether it continues from its state or starts again.
//!
//! A node first gets the state of the old node with the same meaning and layout, if there is one. Then two rules are
//! applied until nothing changes:
//! 1. A node that starts again *needs* the earlier rows of its inputs. A stored table replays them. Any other input
//!    must start again too, or be reloaded. The history of a stream is gone.
//! 2. A node whose input *repeats* its earlier rows would count them twice, so it starts again.

use super::is_captured;
use super::meaning::{Id, Meaning, Terms};
use crate::batch::{Schema, SchemaRef};
use crate::capabilities;
use crate::changes;
use crate::operators::upsert::StoredColumns;
use crate::options::{self, Impact, Role};
use crate::plan::{Kind, Node, Plan, Properties, SourceSpec, Step};

/// The part of a node in an update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Class {
    Source,
    Stateless,
    /// Its only state is the rows of a table: it is that table's latest rows, or a lookup join.
    Table {
        source: usize,
        /// The input port of the table.
        port: usize,
        /// The meaning of the rows and of their key.
        identity: Id,
    },
    Stateful,
    Sink,
}

/// The old plan or the new one.
pub(super) struct Side<'a> {
    pub(super) nodes: &'a [Node],
    pub(super) meanings: Vec<Meaning>,
    pub(super) properties: Vec<Properties>,
    pub(super) classes: Vec<Class>,
    /// True for each node whose result follows from stored tables alone. The planner has ensured that it is
    /// deterministic.
    pub(super) is_replayable: Vec<bool>,
}

/// The decision about a node of the new plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Fate {
    /// The old node whose state fits or, for a sink, that wrote to the same place.
    pub(super) old: Option<usize>,
    /// Why the node does not simply continue: a source reads its whole input, a sink gets all rows, and any other node
    /// starts without state.
    pub(super) restart: Option<String>,
    /// For a table: its columns in the snapshot.
    pub(super) stored: Option<StoredColumns>,
}

/// The earlier rows that the consumers of a node need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    #[default]
    Nothing,
    /// The rows of tables.
    Tables,
    /// Also the rows of bounded inputs, for a join.
    Bounded,
}

pub(super) struct Analysis<'a> {
    pub(super) old: Side<'a>,
    pub(super) new: Side<'a>,
    pub(super) fates: Vec<Fate>,
    /// For each new node: true if it emits rows again that it has emitted before.
    pub(super) repeats: Vec<bool>,
    /// False if the plan that wrote the snapshot is unknown. `old` is then the new plan.
    pub(super) is_known: bool,
}

impl<'a> Side<'a> {
    fn new(plan: &'a Plan, terms: &mut Terms) -> Side<'a> {
        let mut side = Side {
            nodes: &plan.nodes,
            meanings: terms.meanings(plan),
            properties: Properties::derive_all(&plan.nodes),
            classes: Vec::new(),
            is_replayable: Vec::new(),
        };
        for node in &plan.nodes {
            let class = match &node.kind {
                Kind::Source(spec) if !capabilities::is_lookup(&spec.options) => Class::Source,
                Kind::Sink(_) => Class::Sink,
                _ if plan.has_state(node) => side.table_class(node, terms).unwrap_or(Class::Stateful),
                _ => Class::Stateless,
            };
            let follows_inputs = match &node.kind {
                Kind::Filter(_) | Kind::Project(_) | Kind::Assign(_) | Kind::Unnest { .. } | Kind::Union => true,
                Kind::Over { .. } => node.emits_changelog(),
                Kind::Changing(changing) => matches!(
                    changing.step,
                    Step::Group { .. } | Step::Top { .. } | Step::Join { .. } | Step::Deliver { .. }
                ),
                _ => false,
            };
            let has_replayable_inputs = node.inputs.iter().all(|input| side.is_replayable[*input]);
            let is_stored_table = matches!(class, Class::Table { port: 0, .. });
            side.is_replayable
                .push(is_stored_table || follows_inputs && has_replayable_inputs);
            side.classes.push(class);
        }
        side
    }

    fn table_class(&self, node: &Node, terms: &mut Terms) -> Option<Class> {
        let (port, keys) = match &node.kind {
            Kind::TableJoin { right_keys, .. } => (1, right_keys),
            Kind::Changing(changing) if let Step::Latest { keys } = &changing.step => (0, keys),
            _ => return None,
        };
        let mut source = node.inputs[port];
        while let (Class::Stateless, &[input]) = (&self.classes[source], self.row_inputs(source)) {
            source = input;
        }
        self.source(source).filter(|spec| !spec.primary_key.is_empty())?;
        let table = &self.meanings[node.inputs[port]];
        let identity = terms.id((port, table.rows, table.of_columns(keys)));
        Some(Class::Table { source, port, identity })
    }

    /// The inputs whose rows a node maps one by one to its own.
    pub(super) fn row_inputs(&self, index: usize) -> &'a [usize] {
        let node = &self.nodes[index];
        match (&node.kind, &self.classes[index]) {
            (Kind::Late | Kind::Rejected, _) => &[],
            (Kind::TableJoin { .. }, _) => &node.inputs[..1],
            (_, Class::Stateless) => &node.inputs,
            _ => &[],
        }
    }

    pub(super) fn source(&self, index: usize) -> Option<&'a SourceSpec> {
        match &self.nodes[index].kind {
            Kind::Source(spec) if self.classes[index] == Class::Source => Some(spec),
            _ => None,
        }
    }

    pub(super) fn is_bounded(&self, index: usize) -> bool {
        self.properties[index].unbounded_source.is_none()
    }

    pub(super) fn find(&self, name: &str, class: &Class) -> Option<usize> {
        (0..self.nodes.len()).find(|index| self.nodes[*index].name == name && self.classes[*index] == *class)
    }

    /// The schema and the meanings of the columns that a table node stores.
    fn stored_columns(&self, index: usize, port: usize) -> (SchemaRef, &[Id]) {
        let input = self.nodes[index].inputs[port];
        let schema = changes::without(&self.nodes[input].schema);
        let columns = &self.meanings[input].columns[..schema.fields().len()];
        (schema, columns)
    }
}

impl<'a> Analysis<'a> {
    /// `old` is `None` if it is unknown. `reloads` are the tables that the user wants reloaded.
    pub(super) fn new(old: Option<&'a Plan>, new: &'a Plan, reloads: &[&str]) -> Analysis<'a> {
        let mut terms = Terms::default();
        let mut analysis = Analysis {
            old: Side::new(old.unwrap_or(new), &mut terms),
            new: Side::new(new, &mut terms),
            fates: Vec::new(),
            repeats: vec![false; new.nodes.len()],
            is_known: old.is_some(),
        };
        for index in 0..new.nodes.len() {
            let fate = match analysis.new.classes[index] {
                Class::Stateless => Fate::default(),
                Class::Source => analysis.source_fate(index, reloads),
                Class::Table { source, port, identity } => analysis.table_fate(index, source, port, identity),
                Class::Stateful => analysis.stateful_fate(index),
                Class::Sink => analysis.sink_fate(index),
            };
            analysis.fates.push(fate);
        }
        analysis.propagate_restarts();
        analysis
    }

    pub(super) fn propagate_restarts(&mut self) {
        // Each round but the last restarts at least one node.
        while self.supply_needs() | self.follow_repetitions() {}
    }

    pub(super) fn restarts(&self, index: usize) -> bool {
        self.fates[index].restart.is_some()
    }

    /// Returns true if the node had not been restarted yet.
    pub(super) fn restart(&mut self, index: usize, reason: impl FnOnce() -> String) -> bool {
        let is_new = !self.restarts(index);
        self.fates[index].restart.get_or_insert_with(reason);
        is_new
    }

    fn source_fate(&self, index: usize, reloads: &[&str]) -> Fate {
        let name = &self.new.nodes[index].name;
        let old = self.old.find(name, &Class::Source);
        let specs = old.and_then(|old| self.old.source(old).zip(self.new.source(index)));
        let Some((before, spec)) = specs else {
            return Fate::new(None, Some("it is new".to_owned()));
        };
        let columns = |spec: &'a SourceSpec| spec.used.iter().map(|column| spec.schema.field(*column));
        let is_unread = |name: &String| columns(before).all(|field| field.name() != name);
        let restart = if spec.primary_key.is_empty() {
            None
        } else if let Some((option, _)) = changed_options(before, spec).next() {
            Some(format!("the option `{option}` has changed"))
        } else if let Some(field) = columns(spec).find(|field| is_captured(spec) && is_unread(field.name())) {
            Some(format!("column `{}` was not read before", field.name()))
        } else {
            reloads
                .contains(&name.as_str())
                .then(|| "a reload was requested".to_owned())
        };
        Fate::new(old, restart)
    }

    /// Finds the old node that has most of the table's columns.
    fn table_fate(&mut self, index: usize, source: usize, port: usize, identity: Id) -> Fate {
        let (schema, columns) = self.new.stored_columns(index, port);
        let is_same_table = |class: &Class| matches!(class, Class::Table { identity: other, .. } if *other == identity);
        let candidates =
            (0..self.old.nodes.len()).filter(|old| self.is_known && is_same_table(&self.old.classes[*old]));
        let candidates = candidates.map(|old| {
            let (stored, stored_columns) = self.old.stored_columns(old, port);
            let position = |column: usize| {
                let position = stored_columns.iter().position(|stored| *stored == columns[column])?;
                (schema.field(column).is_nullable() || !stored.field(position).is_nullable()).then_some(position)
            };
            let positions: Vec<Option<usize>> = (0..columns.len()).map(position).collect();
            (
                old,
                StoredColumns {
                    schema: stored,
                    positions,
                },
            )
        });
        let best = candidates.max_by_key(|(old, stored)| {
            let has_same_name = self.old.nodes[*old].name == self.new.nodes[index].name;
            (stored.positions.iter().flatten().count(), has_same_name)
        });
        let Some((old, stored)) = best else {
            return Fate::new(None, Some("the table was not stored with this key".to_owned()));
        };
        let fields = schema.fields().iter().zip(&stored.positions);
        let missing: Vec<_> = fields
            .filter(|(_, position)| position.is_none())
            .map(|(field, _)| field)
            .collect();
        if let Some(field) = missing.first() {
            let reason = format!("column `{}` was not stored in this form", field.name());
            self.restart(source, || reason.clone());
            if missing.iter().any(|field| !field.is_nullable()) {
                return Fate::new(None, Some(reason));
            }
        }
        Fate {
            stored: Some(stored),
            ..Fate::new(Some(old), None)
        }
    }

    fn stateful_fate(&self, index: usize) -> Fate {
        let node = &self.new.nodes[index];
        let Some(old) = self.old.find(&node.name, &Class::Stateful) else {
            return Fate::new(None, Some("it is new".to_owned()));
        };
        let (before, meaning) = (&self.old.meanings[old], &self.new.meanings[index]);
        let restart = if !self.is_known {
            Some("the script that wrote its state is unknown")
        } else if before.rows != meaning.rows {
            Some("its query has changed")
        } else if row_columns(&self.old, old) != row_columns(&self.new, index) {
            Some("it stores other columns")
        } else {
            forbids_more_nulls(&self.old.nodes[old].schema, &node.schema).then_some("a column has become NOT NULL")
        };
        Fate::new(Some(old), restart.map(str::to_owned))
    }

    /// Applies rule 1. Returns true if it has restarted a node.
    fn supply_needs(&mut self) -> bool {
        let count = self.new.nodes.len();
        let (mut needs, mut has_restarted) = (vec![Need::Nothing; count], false);
        // For each node: a step without state that would get retractions of rows that it never saw.
        let mut retraction_readers: Vec<Option<usize>> = vec![None; count];
        for index in (0..count).rev() {
            let (node, need) = (&self.new.nodes[index], needs[index]);
            let reader =
                retraction_readers[index].filter(|_| node.schema.column_with_name(changes::OPERATION).is_some());
            let is_needed = match self.new.classes[index] {
                Class::Source => {
                    let is_table = self.new.source(index).is_some_and(|spec| !spec.primary_key.is_empty());
                    is_table && need != Need::Nothing || self.new.is_bounded(index) && need == Need::Bounded
                }
                Class::Stateful => {
                    reader.is_some()
                        || self.new.is_replayable[index] && need != Need::Nothing
                        || self.new.is_bounded(index) && need == Need::Bounded
                }
                Class::Table { .. } | Class::Stateless | Class::Sink => false,
            };
            if is_needed {
                has_restarted |= self.restart(index, || "a new or changed step needs its earlier rows".to_owned());
            }
            let mut pass_on = |inputs: &[usize], need: Need, reader: Option<usize>| {
                for input in inputs {
                    needs[*input] = needs[*input].max(need);
                    retraction_readers[*input] = retraction_readers[*input].or(reader);
                }
            };
            pass_on(self.new.row_inputs(index), need, reader);
            match self.new.classes[index] {
                _ if !self.restarts(index) => {}
                Class::Table { port, .. } => pass_on(&node.inputs[port..], Need::Tables, None),
                Class::Stateful if node.inputs.len() > 1 => pass_on(&node.inputs, Need::Bounded, Some(index)),
                Class::Stateful => pass_on(&node.inputs, need.max(Need::Tables), Some(index)),
                Class::Sink => pass_on(&self.rewritten_inputs(index), Need::Tables, None),
                Class::Source | Class::Stateless => {}
            }
        }
        has_restarted
    }

    /// Applies rule 2. Returns true if it has restarted a node.
    fn follow_repetitions(&mut self) -> bool {
        let (nodes, mut has_restarted) = (self.new.nodes, false);
        for (index, node) in nodes.iter().enumerate() {
            // A temporal join applies the rows of its table by key.
            let counted = match node.kind {
                Kind::VersionJoin { .. } => &node.inputs[..1],
                _ => &node.inputs,
            };
            if matches!(self.new.classes[index], Class::Stateful | Class::Sink)
                && counted.iter().any(|input| self.repeats[*input])
            {
                has_restarted |= self.restart(index, || "its input starts again".to_owned());
            }
            self.repeats[index] = match self.new.classes[index] {
                Class::Source => self.restarts(index) && self.fates[index].old.is_some(),
                Class::Table { port: 0, .. } => self.restarts(index),
                Class::Stateful => self.restarts(index) && (node.emits_changelog() || self.new.is_bounded(index)),
                Class::Table { .. } | Class::Stateless | Class::Sink => {
                    self.new.row_inputs(index).iter().any(|input| self.repeats[*input])
                }
            };
        }
        has_restarted
    }

    /// Returns the input port at which a node has restored the rows of a table that is reloaded.
    pub(super) fn truncated_port(&self, index: usize) -> Option<usize> {
        let node = &self.new.nodes[index];
        let port = match (&self.new.classes[index], &node.kind) {
            (Class::Table { port, .. }, _) => *port,
            (_, Kind::VersionJoin { .. }) => 1,
            _ => return None,
        };
        (!self.restarts(index) && self.repeats[node.inputs[port]]).then_some(port)
    }

    /// Returns true if a source continues at its stored positions.
    pub(super) fn has_positions(&self, index: usize) -> bool {
        self.source_specs(index).is_some_and(|(before, spec)| {
            before.options.get("connector") == spec.options.get("connector")
                && is_captured(before) == is_captured(spec)
                && changed_options(before, spec).all(|(_, impact)| impact != Impact::Start)
        })
    }

    /// The old and the new declaration of a source.
    pub(super) fn source_specs(&self, index: usize) -> Option<(&'a SourceSpec, &'a SourceSpec)> {
        self.old.source(self.fates[index].old?).zip(self.new.source(index))
    }
}

impl Fate {
    pub(super) fn new(old: Option<usize>, restart: Option<String>) -> Fate {
        let stored = None;
        Fate { old, restart, stored }
    }
}

/// Returns the changed options that may affect the rows that a source has read.
pub(super) fn changed_options<'a>(old: &'a SourceSpec, new: &'a SourceSpec) -> impl Iterator<Item = (&'a str, Impact)> {
    options::differences(Role::Source, &old.options, &new.options).filter(move |(_, impact)| match impact {
        Impact::Harmless => false,
        // These sources check at run time that their positions belong to the server's data.
        Impact::Address => !is_captured(new) && !new.has_option("connector", "kafka"),
        // A split that has ended is not opened again.
        Impact::End => capabilities::has_end(&old.options),
        Impact::Location => !only_drops_topics(old, new),
        Impact::Rows | Impact::Keys | Impact::Start => true,
    })
}

/// Returns true if a stream names only topics that it has read before. A TABLE would keep the rows of the others.
fn only_drops_topics(old: &SourceSpec, new: &SourceSpec) -> bool {
    let Some((before, after)) = old.options.get("topic").zip(new.options.get("topic")) else {
        return false;
    };
    let was_read = |topic: &str| before.split(',').any(|name| name.trim() == topic.trim());
    new.primary_key.is_empty() && after.split(',').all(was_read)
}

/// The meanings of a node's columns. Those of a join are the columns that it stores.
fn row_columns<'a>(side: &'a Side<'_>, index: usize) -> &'a [Id] {
    &side.meanings[index].columns[..changes::without(&side.nodes[index].schema).fields().len()]
}

fn forbids_more_nulls(old: &Schema, new: &Schema) -> bool {
    let mut fields = old.fields().iter().zip(new.fields());
    fields.any(|(old, new)| old.is_nullable() && !new.is_nullable())
}
