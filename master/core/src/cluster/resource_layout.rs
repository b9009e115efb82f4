//! An agent's resource layout: its dynamic reservations and persistent volumes.
//!
//! The registry stores the layout. The agent itself reports only its *declared* resources, which have no dynamic
//! reservations or volumes. Reregistering with different declared resources does not change the layout. Any part of the
//! layout that no longer fits into the declared resources is unavailable until the agent has enough resources again.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::resources::{Entry, Resources};
use proffer_proto::{roles, v1};

use crate::allocation::{self, agent_usage, quota};
use crate::cluster::Cluster;
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, propose};
use crate::state::agent::{Agent, Phase};
use crate::state::config::PlantedBug;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Returns an agent's total resources: `declared`, with the matching parts replaced by `converted`, the reservations
/// and volumes of the layout.
pub(crate) fn compute_total(declared: &Resources, converted: &Resources) -> Resources {
    if let Some(rest) = declared.checked_sub(&converted.clone().to_declared()) {
        return rest + converted;
    }
    let (mut rest, mut applied) = (declared.clone(), Resources::new());
    // Volumes hold data, so they take precedence over plain reservations.
    let volumes = converted.iter().filter(|entry| entry.key().volume_id().is_some());
    let others = converted.iter().filter(|entry| entry.key().volume_id().is_none());
    for entry in volumes.chain(others) {
        let resource = converted.filter(|other| other.key() == entry.key());
        let declared_form = resource.clone().to_declared();
        let available = rest.common(&declared_form);
        let volume = entry.key().volume_id().is_some();
        if volume && available != declared_form {
            continue;
        }
        rest = rest.checked_sub(&available).unwrap_or_default();
        applied += if available == declared_form {
            resource
        } else {
            let layers = entry.key().reservations().iter().filter(|layer| layer.dynamic);
            layers.fold(available, Resources::reserve)
        };
    }
    rest + applied
}

/// Returns the agent's layout after these operations. Returns `None` if an operation consumes a reservation or volume
/// that the layout lacks.
pub(crate) fn apply_conversions(agent: &Agent, step: &Step<'_>, conversions: &[&Conversion]) -> Option<wire::Layout> {
    let mut converted = agent.layout_resources.clone();
    let version = agent.layout.version + 1;
    let mut destroyed: Vec<_> = agent.layout.destroyed.clone();
    destroyed.retain(|destroyed| destroyed.version > agent.applied_layout_version);
    if step.config.has_planted_bug(PlantedBug::VolumesDestroyed) {
        let all = converted
            .to_wire()
            .into_iter()
            .filter(|resource| resource.disk.is_some());
        destroyed.extend(all.map(|volume| wire::Destroyed { volume, version }));
    }
    let mut created = agent.layout.created.clone();
    for conversion in conversions {
        for (role, id) in conversion.destroyed.iter().filter_map(volume_name) {
            created.retain(|volume| volume.role != role || volume.volume_id != id);
        }
        converted = converted.checked_sub(&conversion.consumed.converted())? + conversion.produced.converted();
        let volumes = conversion.destroyed.to_wire().into_iter();
        destroyed.extend(volumes.map(|volume| wire::Destroyed { volume, version }));
    }
    Some(wire::Layout {
        version,
        resources: converted.to_wire(),
        destroyed,
        operations: live_operations(agent, step).cloned().collect(),
        created,
    })
}

/// Records the volumes that the agent has created, so that it never creates them again if it loses its own records.
pub(crate) fn confirm_volumes(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    version: u64,
    created: Vec<link::VolumeName>,
) {
    let agent = &cluster.agents[slot];
    let known = &agent.layout.created;
    let new = created.iter().map(|name| wire::CreatedVolume {
        role: name.role.clone(),
        volume_id: name.volume_id.clone(),
    });
    let new: Vec<_> = new.filter(|volume| !known.contains(volume)).collect();
    // In a later version, a name may belong to another volume. The agent confirms that version too.
    if new.is_empty() || version != agent.layout.version {
        return;
    }
    if agent.change_pending {
        return cluster
            .agent_queues
            .push(slot, Deferred::ConfirmVolumes(version, created));
    }
    let mut layout = agent.layout.clone();
    layout.created.extend(new);
    let change = to_change(cluster, slot, layout);
    propose(cluster, step, change, Proposal::AmendLayout(slot));
}

/// Returns the layout's unacknowledged operations, except those whose framework was removed.
fn live_operations<'a>(agent: &'a Agent, step: &'a Step<'_>) -> impl Iterator<Item = &'a wire::Operation> {
    let operations = agent.layout.operations.iter();
    operations.filter(|operation| step.registry.frameworks.contains_key(&operation.framework_id))
}

/// Returns the layout without an acknowledged operation.
pub(crate) fn without_operation(agent: &Agent, step: &Step<'_>, uuid: &[u8]) -> wire::Layout {
    wire::Layout {
        operations: live_operations(agent, step)
            .filter(|operation| operation.uuid != uuid)
            .cloned()
            .collect(),
        ..agent.layout.clone()
    }
}

/// Applies the committed layout from the registry.
pub(crate) fn load_committed(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    let stored = step.registry.agents.get(&agent.id);
    agent.set_layout(stored.and_then(|stored| stored.layout.as_ref()));
    if !matches!(agent.phase, Phase::Unreachable { .. }) {
        allocation::sync_agent(cluster, slot);
    }
    agent_usage::refresh(cluster, slot);
    quota::enforce_limits(cluster, step, slot);
}

impl Agent {
    pub(crate) fn set_layout(&mut self, layout: Option<&wire::Layout>) {
        self.layout = layout.cloned().unwrap_or_default();
        self.layout_resources = Resources::from_wire(&self.layout.resources).unwrap_or_default();
        self.recompute_total();
    }

    /// Recomputes the total from the declared resources and the layout.
    pub(crate) fn recompute_total(&mut self) {
        let declared = Resources::from_wire(&self.info.resources).unwrap_or_default();
        self.total = compute_total(&declared.unallocate(), &self.layout_resources);
    }

    /// Returns true if the agent can create volumes and report the result.
    pub(crate) fn supports_layouts(&self) -> bool {
        let required = v1::agent_info::capability::Type::AgentOperationFeedback as i32;
        self.capabilities
            .iter()
            .any(|capability| capability.r#type == Some(required))
    }
}

/// A conversion of resources, such as a reservation. Both sides are equal when reservations are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Conversion {
    pub(crate) consumed: Resources,
    pub(crate) produced: Resources,
    /// The consumed volumes whose data must be deleted.
    pub(crate) destroyed: Resources,
}

/// Returns the role and id of a volume.
pub(crate) fn volume_name(entry: &Entry) -> Option<(String, String)> {
    let role = entry.key().reservation_role().unwrap_or(roles::ANY);
    Some((role.to_owned(), entry.key().volume_id()?.to_owned()))
}

/// Builds the change for a new layout, and marks the agent as having a pending change.
pub(crate) fn to_change(cluster: &mut Cluster, slot: AgentSlot, layout: wire::Layout) -> Body {
    let agent = &mut cluster.agents[slot];
    agent.change_pending = true;
    let agent_id = agent.id.clone();
    Body::SetLayout(wire::SetLayout { agent_id, layout })
}

/// Sends the layout to an attached agent.
pub(crate) fn send(cluster: &Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    let Some(connection) = agent.connection() else { return };
    if agent.layout.version == 0 || !agent.supports_layouts() {
        return;
    }
    let destroyed = agent.layout.destroyed.iter().map(|destroyed| link::DestroyedVolume {
        volume: destroyed.volume.clone(),
        version: destroyed.version,
    });
    let created = agent.layout.created.iter().map(|volume| link::VolumeName {
        role: volume.role.clone(),
        volume_id: volume.volume_id.clone(),
    });
    let layout = link::Layout {
        lineage: agent.layout_epoch,
        version: agent.layout.version,
        resources: agent.layout.resources.clone(),
        destroyed: destroyed.collect(),
        created: created.collect(),
    };
    step.effects.send_agent(connection, ToAgent::Layout(layout));
}
