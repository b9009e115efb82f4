//! Upsert normalization, like Flink's ChangelogNormalize. An upsert is a row that replaces an earlier row with the same
//! key. TABLEs and windows with allowed lateness produce upserts. A consumer such as an aggregate would count the
//! replaced rows too, so it must read from a [`Kind::Latest`] node, which keeps only the current row of each key. The
//! nodes between the upsert source and that consumer are copied, and the copies read from `Latest`.
//!
//! `Latest` must directly follow the table or window. After a projection, the key might be missing. After a filter, a
//! new row that fails the filter could no longer remove the row that it replaces.

mod view;

use std::collections::{BTreeMap, HashMap};

use super::builder::Planner;
use super::error::PlanError;
use crate::capabilities::{self, ChangelogMode};
use crate::expr::compat;
use crate::plan::{JoinKind, Kind, Node, Properties, SinkSpec, UpdateMode, UpsertHandling, Window};

/// Selects the upsert sources that are normalized for one input of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UpsertSources {
    /// Tables and windows with lateness.
    All,
    Tables,
    BoundedTables,
    /// Only CDC tables, whose records describe changes and are never result rows themselves.
    Cdc,
}

impl UpsertSources {
    /// Returns the key by which a node's rows replace each other, if the node is one of the selected sources.
    fn upsert_key(self, node: &Node) -> Option<Vec<usize>> {
        match &node.kind {
            Kind::Source(spec) if !spec.primary_key.is_empty() => {
                let is_origin = match self {
                    UpsertSources::All | UpsertSources::Tables => true,
                    UpsertSources::BoundedTables => capabilities::has_end(&spec.options),
                    UpsertSources::Cdc => spec.is_cdc(),
                };
                is_origin.then(|| spec.primary_key.clone())
            }
            // The key is the grouping columns, `window_start` and `window_end`.
            Kind::Aggregate {
                keys, lateness_ms: 1.., ..
            } if self == UpsertSources::All => Some((0..keys.len() + 2).collect()),
            _ => None,
        }
    }

    /// Returns the upsert sources that must be normalized for one input of a node.
    fn required(kind: &Kind, port: usize, input: &Properties) -> Option<UpsertSources> {
        match (kind.upsert_handling(port), kind) {
            (UpsertHandling::NeedsNormalization, _) => Some(UpsertSources::All),
            (UpsertHandling::Writes, Kind::Sink(spec)) => Some(UpsertSources::for_sink(spec, input)),
            // Normalize tables on the left side too, so that the join sees one row for each key on both sides.
            (UpsertHandling::Forwards, Kind::TableJoin { .. } | Kind::VersionJoin { .. }) => {
                Some(UpsertSources::Tables)
            }
            (
                UpsertHandling::Forwards | UpsertHandling::Applies | UpsertHandling::Ignores | UpsertHandling::Writes,
                _,
            ) => None,
        }
    }

    /// Returns the upsert sources to normalize for a sink. An append-only sink gets every upsert as a row. A sink that
    /// applies updates gets a changelog if upserts alone would leave stale rows in it.
    fn for_sink(spec: &SinkSpec, input: &Properties) -> UpsertSources {
        let needs_changes = match (capabilities::accepts(&spec.schema, &spec.options), input.mode) {
            (ChangelogMode::Rows, _) => false,
            (_, UpdateMode::AtEnd | UpdateMode::Retract) => true,
            (ChangelogMode::Keys(key), UpdateMode::Upsert { deletes }) => deletes && input.is_unique_by(&key),
            (ChangelogMode::Keys(_) | ChangelogMode::Changes, _) => capabilities::asks_for_changes(&spec.options),
        };
        match needs_changes {
            true => UpsertSources::All,
            false => UpsertSources::Cdc,
        }
    }

    /// Like [`UpsertSources::required`], for planner version 1, which normalized fewer inputs. Its jobs have no stored
    /// state for additional `Latest` nodes.
    fn required_by_version_1(kind: &Kind, port: usize) -> Option<UpsertSources> {
        match kind {
            kind if kind.emits_at_end() => Some(UpsertSources::Tables),
            Kind::Join { outer, .. } if *outer != JoinKind::Inner => Some(UpsertSources::Tables),
            Kind::Sink(spec) if capabilities::asks_for_changes(&spec.options) => Some(UpsertSources::Tables),
            Kind::Sink(_) => Some(UpsertSources::Cdc),
            kind => (port < kind.windowed_inputs()).then_some(UpsertSources::BoundedTables),
        }
    }
}

/// Returns true if an update at this input passes through the node, as an update of the rows derived from it.
fn passes_updates(kind: &Kind, port: usize) -> bool {
    match kind {
        Kind::Join { .. } => true,
        Kind::Aggregate {
            window: Window::Global, ..
        } => !kind.emits_at_end(),
        kind => kind.upsert_handling(port) == UpsertHandling::Forwards,
    }
}

/// For each selection of sources, maps an original node to the copy that produces its current rows.
type Copies = BTreeMap<UpsertSources, BTreeMap<usize, usize>>;

impl Planner {
    /// Replaces upsert inputs by their current rows, for every node that needs them.
    pub(super) fn normalize_upserts(&mut self, changelog_enabled: bool) -> Result<(), PlanError> {
        if compat::TABLE_VIEWS.applies() {
            self.avoid_self_lookups();
        }
        let properties = Properties::derive_all(&self.nodes);
        let (mut copies, mut bypassed) = (Copies::new(), HashMap::new());
        for index in 0..properties.len() {
            for port in 0..self.nodes[index].inputs.len() {
                let (kind, input) = (&self.nodes[index].kind, self.nodes[index].inputs[port]);
                let sources = if compat::TABLE_VIEWS.applies() {
                    UpsertSources::required(kind, port, &properties[input])
                } else {
                    UpsertSources::required_by_version_1(kind, port)
                };
                let input = bypassed.get(&input).copied().unwrap_or(input);
                self.nodes[index].inputs[port] = match sources {
                    Some(sources) => self.current_rows(input, sources, &mut copies)?,
                    None => input,
                };
            }
            // A join needs the latest rows of a view of a table. Derive them from the latest rows of the table.
            if let (Kind::Latest { .. }, &[input]) = (&self.nodes[index].kind, &self.nodes[index].inputs[..])
                && !matches!(self.nodes[input].kind, Kind::Source(_))
            {
                bypassed.insert(index, self.current_rows(input, UpsertSources::All, &mut copies)?);
            }
        }
        for number in 0..self.roots.len() {
            let root = self.roots[number];
            // Without updates, an unbounded table would never emit its current rows.
            if compat::TABLE_VIEWS.applies() && (changelog_enabled || properties[root].unbounded_source.is_none()) {
                self.roots[number] = self.current_rows(root, UpsertSources::Cdc, &mut copies)?;
            }
        }
        self.inherit_names(copies);
        self.hoist_views()
    }

    /// Returns a node with the output of `index`, minus the rows that derive from replaced rows.
    fn current_rows(&mut self, index: usize, sources: UpsertSources, copies: &mut Copies) -> Result<usize, PlanError> {
        if let Some(copy) = copies.entry(sources).or_default().get(&index) {
            return Ok(*copy);
        }
        let node = self.nodes[index].clone();
        let result = match sources.upsert_key(&node) {
            Some(keys) => {
                let name = format!("{}.latest", node.name);
                self.push(&name, vec![index], node.schema, None, Kind::Latest { keys })?
            }
            None => {
                let mut inputs = node.inputs.clone();
                for (port, input) in inputs.iter_mut().enumerate() {
                    if passes_updates(&node.kind, port) {
                        *input = self.current_rows(*input, sources, copies)?;
                    }
                }
                match inputs == node.inputs {
                    true => index,
                    false => self.push(&node.name, inputs, node.schema, node.event_time, node.kind)?,
                }
            }
        };
        copies.entry(sources).or_default().insert(index, result);
        Ok(result)
    }

    /// State is identified by node name, so a copy takes over the name of an original that is no longer read.
    fn inherit_names(&mut self, copies: Copies) {
        let sinks = (0..self.nodes.len()).filter(|index| matches!(self.nodes[*index].kind, Kind::Sink(_)));
        let required = self.reachable(sinks.chain(self.roots.iter().copied()).collect(), |_, _| true);
        for (original, copy) in copies.into_values().flatten() {
            let is_copy = original != copy && !matches!(self.nodes[copy].kind, Kind::Latest { .. });
            if is_copy && !required[original] {
                let name = std::mem::take(&mut self.nodes[original].name);
                self.nodes[original].name = std::mem::replace(&mut self.nodes[copy].name, name);
            }
        }
    }

    /// Marks the nodes upstream of `stack`, following only the inputs that `follows` accepts.
    fn reachable(&self, mut stack: Vec<usize>, follows: impl Fn(&Kind, usize) -> bool) -> Vec<bool> {
        let mut reachable = vec![false; self.nodes.len()];
        while let Some(index) = stack.pop() {
            if !std::mem::replace(&mut reachable[index], true) {
                let node = &self.nodes[index];
                let inputs = node.inputs.iter().enumerate();
                let followed = inputs.filter(|(port, _)| follows(&node.kind, *port));
                stack.extend(followed.map(|(_, input)| input));
            }
        }
        reachable
    }

    /// Turns a lookup into a regular join if its stream derives from the same table. The stream would otherwise wait
    /// for itself to be read.
    fn avoid_self_lookups(&mut self) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let Kind::TableJoin {
                left_keys,
                right_keys,
                outer,
                condition,
            } = &node.kind
            else {
                continue;
            };
            let is_streamed =
                |kind: &Kind, port: usize| port == 0 || kind.upsert_handling(port) != UpsertHandling::Applies;
            let streamed = self.reachable(vec![node.inputs[0]], is_streamed);
            if self.base_table(node.inputs[1]).is_some_and(|table| streamed[table]) {
                self.nodes[index].kind = Kind::Join {
                    left_keys: left_keys.clone(),
                    right_keys: right_keys.clone(),
                    outer: *outer,
                    condition: condition.clone(),
                };
            }
        }
    }

    /// Returns a table that can replace rows of a node after their window has closed: an unbounded table or, for a
    /// processing-time window, any table.
    pub(super) fn updating_table(&self, index: usize, is_processing_time: bool) -> Option<&str> {
        let reachable = self.reachable(vec![index], passes_updates);
        let mut nodes = self.nodes.iter().zip(reachable).filter(|(_, reachable)| *reachable);
        nodes.find_map(|(node, _)| match &node.kind {
            Kind::Source(spec)
                if !spec.primary_key.is_empty() && (is_processing_time || !capabilities::has_end(&spec.options)) =>
            {
                Some(spec.name.as_str())
            }
            _ => None,
        })
    }
}
