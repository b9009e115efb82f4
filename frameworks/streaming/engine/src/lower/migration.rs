//! Lowering of the nodes that have a role in a migration. [`crate::update`] assigns the roles.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Lowering, OutputPort};
use crate::capabilities;
use crate::changes;
use crate::dataflow::{Body, Edge, Layouts, Route};
use crate::expr::type_name;
use crate::operators::Operator;
use crate::operators::join::lookup::LookupJoin;
use crate::operators::migration::{FirstEpochOnly, Negate, SkipFirstEpoch, StaleKeys};
use crate::operators::upsert::{REPLAY_PORT, ReplayProgress, StoredColumns, UpsertMaterializer};
use crate::plan::{ChangelogNode, Kind, LowerError, Node, Plan, SinkSpec, Step};

/// The roles of a plan's nodes, by index.
pub(crate) type Roles = BTreeMap<usize, Role>;

#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// A node that restores the rows of a table, and may replay them.
    Table {
        stored: StoredColumns,
        replay: Option<ReplayProgress>,
        is_temporary: bool,
    },
    /// The replay of its input, a table. Its kind is [`Kind::Late`], because it is a side output too.
    Replay,
    /// A node that runs only in the first epoch.
    Temporary,
    /// Drops the rows of the first epoch.
    Mute,
    /// Negates a changelog.
    Negate,
    /// Deletes the stale keys of a sink. Its inputs are the old keys and the new ones.
    StaleKeys { sink: String, keys: Vec<usize> },
}

impl Plan {
    /// The columns of each node that has state.
    pub(crate) fn layouts(&self) -> Layouts {
        let layout = |node: &Node| {
            let schema = changes::without(&node.schema);
            let fields = schema.fields().iter();
            let columns = fields.map(|field| (field.name().clone(), type_name(field.data_type()).to_string()));
            (node.name.clone(), columns.collect())
        };
        self.nodes
            .iter()
            .filter(|node| self.has_state(node))
            .map(layout)
            .collect()
    }

    /// Returns true if a node other than a source or sink has a part in snapshots.
    pub(crate) fn has_state(&self, node: &Node) -> bool {
        match &node.kind {
            Kind::Source(_) | Kind::Sink(_) | Kind::Late | Kind::Rejected => false,
            Kind::Filter(_) | Kind::Project(_) | Kind::Assign(_) | Kind::Unnest { .. } | Kind::Union => false,
            Kind::Changing(changing) => !matches!(changing.step, Step::Deliver { .. } | Step::Deletions),
            Kind::TableJoin { .. } => self.joined_lookup_table(node).is_none(),
            Kind::Aggregate { .. } | Kind::TopN { .. } | Kind::Over { .. } | Kind::Latest { .. } => true,
            Kind::IntervalJoin { .. } | Kind::WindowJoin { .. } | Kind::Join { .. } | Kind::VersionJoin { .. } => true,
        }
    }
}

impl Lowering<'_> {
    pub(super) fn node_in_role(&mut self, index: usize) -> Result<(), LowerError> {
        let (node, vertex) = (&self.plan.nodes[index], self.vertices.len());
        let Some(role) = self.roles.get(&index) else {
            return self.node(index);
        };
        match role {
            Role::Table { stored, replay, .. } => self.restored_table(index, node, stored.clone(), replay.clone()),
            Role::Replay => {
                let OutputPort { vertex, .. } = self.outputs_by_node[&node.inputs[0]];
                let port = REPLAY_PORT;
                self.outputs_by_node.insert(index, OutputPort { vertex, port });
            }
            Role::Temporary => self.node(index)?,
            Role::Mute => self.vertex(index, node, vec![Route::Here], Box::<SkipFirstEpoch>::default(), &[]),
            Role::Negate => self.stateless(index, node, Box::new(Negate)),
            Role::StaleKeys { keys, .. } => {
                let routes = vec![Route::ByKey((0..keys.len()).collect()); 2];
                let operator = StaleKeys::new(Arc::clone(&node.schema), keys);
                self.vertex(index, node, routes, Box::new(operator), &[]);
            }
        }
        let is_temporary = match role {
            Role::Table { is_temporary, .. } => *is_temporary,
            Role::Temporary | Role::Negate | Role::StaleKeys { .. } => true,
            Role::Replay | Role::Mute => false,
        };
        // Without a vertex of its own, the node is chained to another temporary one.
        if is_temporary
            && let Some(Body::Operator { operators }) = self.vertices.get_mut(vertex).map(|new| &mut new.body)
        {
            let first = operators.remove(0);
            operators.insert(0, Box::new(FirstEpochOnly(Some(first))));
        }
        Ok(())
    }

    fn restored_table(&mut self, index: usize, node: &Node, stored: StoredColumns, replay: Option<ReplayProgress>) {
        let Kind::Changing(ChangelogNode {
            step: Step::Latest { keys },
            ..
        }) = &node.kind
        else {
            let spec = self.spec_of_join(node);
            let join = Box::new(LookupJoin::new(&spec).restoring(stored));
            return self.vertex(index, node, spec.keys.map(Route::ByKey).into(), join, &[]);
        };
        let table = UpsertMaterializer::new(Arc::clone(&node.schema), keys).restoring(stored);
        let (table, side_outputs): (Box<dyn Operator>, _) = match replay {
            Some(progress) => (Box::new(table.replaying(progress)), vec![Arc::clone(&node.schema)]),
            None => (Box::new(table), Vec::new()),
        };
        self.vertex(index, node, vec![Route::ByKey(keys.clone())], table, &side_outputs);
    }

    /// The edge on which a sink gets the deletes of its stale keys, if it has one.
    pub(super) fn stale_keys_input(&self, spec: &SinkSpec) -> Option<Edge> {
        let mut roles = self.roles.iter();
        let (index, _) = roles.find(|(_, role)| matches!(role, Role::StaleKeys { sink, .. } if *sink == spec.name))?;
        let route = capabilities::routing_key(&spec.schema, &spec.options).map_or(Route::Here, Route::ByKey);
        Some(self.edge(*index, route))
    }
}
