//! The dry run of a service change: the diff, the replaced instances and the placement of new ones. No I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};

use proffer_proto::permissions::ALL;
use proffer_proto::roles;
use proffer_proto::v1::Offer;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::master::response::get_loans;
use proffer_sdk::wait_reason::{ClusterSnapshot, free_offer};

use crate::catalogue::{Catalogue, Instance, State, VolumeLocation};
use crate::diff::differences;
use crate::placement::{AgentMetadata, InstancePlacement, PlacementRound};
use crate::plan::SECOND_SIDE_START;
use crate::plan::rollout::UpdateBounds;
use crate::scheduler::shape;
use crate::spec::{ServiceSpec, Strategy};
use crate::versions::{Change, Versions};
pub use proffer_control_api::services::{PlannedStart, Preview};

mod impact;
mod pending_reasons;
mod per_agent;

pub use crate::diff::Difference;
pub use impact::{Preemption, QuotaUse};
pub use pending_reasons::{check_move, needs_masters, pending_reasons};

/// A snapshot of the cluster from the masters.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    pub snapshot: ClusterSnapshot,
    /// The revocable resources in use on each agent. The masters' API calls them loans.
    pub revocable: Vec<get_loans::Agent>,
}

impl Cluster {
    /// The cluster for an instance that is pinned to these agents, and so runs there in spite of maintenance.
    fn pinned_to(&self, agents: Vec<Agent>) -> Self {
        let mut pinned = Self::from(agents);
        pinned.snapshot.quota = self.snapshot.quota.clone();
        pinned.snapshot.claims = self.snapshot.claims.clone();
        pinned.snapshot.only_region = self.snapshot.only_region.clone();
        pinned
    }

    /// The cluster once these instances have taken their agents' resources. Quota usage is unchanged: a plan places
    /// instances regardless of quotas, and reports those separately.
    fn after(&self, placements: &[InstancePlacement]) -> Cow<'_, Self> {
        if placements.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut taken: HashMap<&str, Vec<_>> = HashMap::new();
        for InstancePlacement { agent, placement, .. } in placements {
            let resources = taken.entry(&agent.agent_id).or_default();
            resources.extend_from_slice(&placement.resources);
        }
        let mut after = self.clone();
        for agent in &mut after.snapshot.agents {
            let resources = taken.remove(agent_id_of(agent)).unwrap_or_default();
            agent.allocated_resources.extend(resources);
        }
        Cow::Owned(after)
    }
}

impl From<Vec<Agent>> for Cluster {
    fn from(agents: Vec<Agent>) -> Self {
        let mut cluster = Self::default();
        cluster.snapshot.agents = agents;
        cluster
    }
}

/// A service's role, and which of its ancestor roles the caller may see. Previews and reasons omit the quotas and
/// the names of hidden roles.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    role: &'a str,
    /// The highest ancestor, or the role itself, that the caller may list.
    highest_visible: &'a str,
    sees_all_roles: bool,
}

impl<'a> Scope<'a> {
    /// `may_list` returns true for the roles that the caller may list.
    pub fn new(role: &'a str, may_list: impl Fn(&str) -> bool) -> Self {
        let mut ancestors = role.match_indices('/').map(|(end, _)| &role[..end]);
        let highest_visible = ancestors.find(|ancestor| may_list(ancestor)).unwrap_or(role);
        Self {
            role,
            highest_visible,
            sees_all_roles: may_list(ALL),
        }
    }

    fn hides(&self, role: &str) -> bool {
        !(self.sees_all_roles || roles::is_within(role, self.highest_visible))
    }
}

/// Creates the scope of a caller who may list every role.
impl<'a> From<&'a str> for Scope<'a> {
    fn from(role: &'a str) -> Self {
        Self::new(role, |_| true)
    }
}

/// The instances that have a place.
struct Starts {
    /// Those that return to their volumes and reservations.
    pinned: Vec<PlannedStart>,
    /// Those that take free resources.
    placed: Vec<InstancePlacement>,
}

impl Starts {
    fn list(&self) -> Vec<PlannedStart> {
        let placed = self.placed.iter().map(|placement| PlannedStart {
            index: placement.index,
            agent_id: placement.agent.agent_id.clone(),
            host: placement.agent.hostname.clone(),
        });
        self.pinned.iter().cloned().chain(placed).collect()
    }
}

/// The effect of a change on the set of instances.
struct Changes {
    /// The desired number of instances after the change.
    instances: u32,
    /// The number of existing instances that remain.
    retained: u32,
    /// The number of instances that need a place.
    missing: usize,
    starts: Starts,
    removed_indices: Vec<u32>,
    /// Why a per-agent instance cannot be placed on its agent, or why there is no agent.
    unplaceable_reason: Option<String>,
}

/// Computes the effect of applying `spec`.
pub fn preview<'a>(
    current: Option<&Versions>,
    spec: &ServiceSpec,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: impl Into<Scope<'a>>,
) -> Preview {
    let scope = scope.into();
    let role = scope.role;
    let agents = cluster.snapshot.agents.as_slice();
    let after = current.and_then(|versions| {
        let mut after = versions.with_change(Change::Spec(Box::new(spec.clone())), u64::MAX, 0)?;
        let is_outdated = |name: &&str| after.has_outdated_secrets() || !after.secret_versions.contains_key(*name);
        if spec.watched_secrets().iter().any(is_outdated) {
            after.replace_instances();
        }
        Some((versions, after))
    });
    let replaces_instances = (after.as_ref())
        .is_some_and(|(before, after)| after.current.instance_version != before.current.instance_version);
    let base = current.map_or(0, |versions| versions.base);
    let changes = match spec.per_agent || current.is_some_and(|versions| versions.current.spec.per_agent) {
        true => per_agent::changes(spec, base, catalogue, cluster, scope),
        false => changes(current, spec, replaces_instances, catalogue, agents, role),
    };
    let shape = shape(spec);
    let starts = changes.starts.list();
    let unplaceable = u32::try_from(changes.missing - starts.len()).unwrap_or(u32::MAX);
    let mut quota = impact::quota(&cluster.snapshot.quota, role, &shape, changes.missing);
    quota.retain(|quota| !scope.hides(&quota.role));
    let explain = || {
        let reason = pending_reasons::explain_placement(spec, catalogue, cluster, scope, false, &changes.starts.placed);
        match starts.len() {
            0 => reason,
            count => format!("after the planned {count}, {reason}"),
        }
    };
    let counted = ServiceSpec {
        instances: changes.instances,
        ..spec.clone()
    };
    Preview {
        role: role.to_owned(),
        unplaceable_reason: changes.unplaceable_reason.or_else(|| (unplaceable > 0).then(explain)),
        quota,
        preemptions: impact::preemptions(&cluster.revocable, agents, role, &shape, &starts),
        version: current.map(|versions| versions.current.version),
        unchanged: after.is_some_and(|(before, after)| after.current.is_equivalent_to(&before.current)),
        differences: differences(current.map(|versions| &versions.current.spec), spec),
        replaced: if replaces_instances { changes.retained } else { 0 },
        min_ready: UpdateBounds::of(&counted).min_available,
        unplaceable,
        starts,
        removed_indices: changes.removed_indices,
        ..Preview::default()
    }
}

/// Computes the changes for a service whose indices have no gaps.
fn changes(
    current: Option<&Versions>,
    spec: &ServiceSpec,
    replaces_instances: bool,
    catalogue: &Catalogue,
    agents: &[Agent],
    role: &str,
) -> Changes {
    let before = current.map_or(0, |versions| versions.current.spec.instances);
    let bounds = UpdateBounds::of(spec);
    let is_blue_green = replaces_instances && spec.update.strategy == Strategy::BlueGreen;
    let extra = bounds.max_surge.min(spec.canary_instances().unwrap_or(u32::MAX));
    let extra = if replaces_instances && !is_blue_green { extra } else { 0 };
    let base = current.map_or(0, |versions| versions.base);
    let indices: Vec<u32> = if is_blue_green {
        let standby_base = if base == 0 { SECOND_SIDE_START } else { 0 };
        (standby_base..standby_base + spec.instances).collect()
    } else {
        // Pending instances are included, because the change may let them be placed.
        let existing = catalogue.services.get(&spec.id).into_iter();
        let waiting = existing.flat_map(|service| &service.instances);
        let waiting = waiting
            .filter(|instance| instance.state == State::Missing)
            .map(|instance| instance.index);
        let retained = base..base + before.min(spec.instances);
        let waiting = waiting.filter(|index| retained.contains(index));
        waiting
            .chain(base + before..base + spec.instances.max(before) + extra)
            .collect()
    };
    Changes {
        instances: spec.instances,
        retained: before.min(spec.instances),
        missing: indices.len(),
        starts: plan_starts(spec, indices, catalogue, agents, role),
        unplaceable_reason: None,
        removed_indices: (base + spec.instances..base + before.max(spec.instances)).collect(),
    }
}

fn plan_starts(
    spec: &ServiceSpec,
    mut indices: Vec<u32>,
    catalogue: &Catalogue,
    agents: &[Agent],
    role: &str,
) -> Starts {
    let offers: Vec<Offer> = agents.iter().filter_map(|agent| free_offer(agent, role)).collect();
    let has_instance_on = |service: &str, metadata: &AgentMetadata| {
        let status = catalogue.services.get(service).filter(|status| status.role == role);
        let mut instances = status.into_iter().flat_map(|service| &service.instances);
        instances.any(|instance| instance.agent_id.as_deref() == Some(metadata.agent_id.as_str()))
    };
    let occupied = occupied_agents(spec, catalogue, agents);
    // An instance that has volumes returns to their agent, and to its reservation.
    let status = catalogue.services.get(&spec.id).filter(|_| spec.is_stateful());
    let locations = status.into_iter().flat_map(|status| {
        let in_use = status.instances.iter().filter_map(|instance| instance.volumes.as_ref());
        in_use.chain(&status.retained_volumes)
    });
    let locations: BTreeMap<u32, &VolumeLocation> = locations.map(|location| (location.index, location)).collect();
    let pinned = indices.extract_if(.., |index| locations.contains_key(index));
    let offered: HashSet<&str> = offers.iter().map(|offer| offer.agent_id.value.as_str()).collect();
    let pinned = pinned
        .map(|index| PlannedStart {
            index,
            agent_id: locations[&index].agent_id.clone(),
            host: locations[&index].host.clone(),
        })
        .filter(|start| offered.contains(start.agent_id.as_str()))
        .collect();
    let placed = PlacementRound::new(&offers).decide(spec, &shape(spec), indices, &occupied, has_instance_on);
    Starts { pinned, placed }
}

/// The agent of each of the service's instances that occupies one of `agents`.
fn occupied_agents(spec: &ServiceSpec, catalogue: &Catalogue, agents: &[Agent]) -> Vec<AgentMetadata> {
    let agents = by_id(agents);
    let service = catalogue.services.get(&spec.id);
    let instances = service.into_iter().flat_map(|service| &service.instances);
    let occupied = instances.filter_map(|instance| agents.get(occupied_agent(instance)?).copied());
    occupied.map(agent_metadata).collect()
}

/// The agent of an instance's task, or else of its volumes and reservation.
fn occupied_agent(instance: &Instance) -> Option<&str> {
    let pinned = instance.volumes.as_ref().map(|volumes| volumes.agent_id.as_str());
    instance.agent_id.as_deref().or(pinned)
}

fn by_id(agents: &[Agent]) -> HashMap<&str, &Agent> {
    agents.iter().map(|agent| (agent_id_of(agent), agent)).collect()
}

fn agent_id_of(agent: &Agent) -> &str {
    agent.agent_info.id.as_ref().map_or("", |id| id.value.as_str())
}

fn agent_metadata(agent: &Agent) -> AgentMetadata {
    AgentMetadata::from_agent_info(&agent.agent_info)
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::AgentInfo;
    use proffer_sdk::testing;

    use super::*;
    use crate::spec::{Constraint, Operator};

    fn agent(id: &str, cpus: f64, taken: f64) -> Agent {
        let resources = |cpus| testing::offer("o", id, cpus, 1024.0, 31_000..=31_009).resources;
        let mut allocated = resources(taken);
        allocated.truncate(1);
        Agent {
            agent_info: AgentInfo {
                id: Some(id.into()),
                hostname: format!("{id}.test"),
                ..Default::default()
            },
            active: true,
            total_resources: resources(cpus),
            allocated_resources: allocated,
            ..Default::default()
        }
    }

    fn spec(command: &str, instances: u32) -> ServiceSpec {
        ServiceSpec {
            instances,
            cpus: 1.0,
            ..ServiceSpec::command("web", command)
        }
    }

    #[test]
    fn a_new_service_shows_all_fields_and_placements() {
        let agents = [agent("a1", 4.0, 3.0), agent("a2", 3.0, 1.0)];
        let cluster = Cluster::from(agents.to_vec());
        let shown = preview(None, &spec("x", 4), &Catalogue::default(), &cluster, "*");
        let plan_starts: Vec<_> = shown
            .starts
            .iter()
            .map(|start| (start.index, start.agent_id.as_str()))
            .collect();
        assert_eq!(plan_starts, [(0, "a2"), (1, "a1"), (2, "a2")]);
        assert_eq!(shown.starts[0].host, "a2.test");
        assert_eq!((shown.version, shown.replaced, shown.unplaceable), (None, 0, 1));
        assert_eq!(
            (shown.differences.len(), shown.differences[0].from.is_null()),
            (1, true)
        );
    }

    #[test]
    fn a_plan_that_fits_in_part_names_the_resource_or_the_constraint() {
        let cluster = Cluster::from(vec![agent("a1", 4.0, 3.0), agent("a2", 3.0, 1.0)]);
        let reason = |spec| preview(None, &spec, &Catalogue::default(), &cluster, "*").unplaceable_reason;
        let full = reason(spec("x", 4)).unwrap();
        assert!(
            full.starts_with("after the planned 3, ") && full.contains("less than 1 cpus"),
            "{full}"
        );
        let spread = ServiceSpec {
            constraints: vec![Constraint::new("hostname", Operator::Unique)],
            cpus: 0.1,
            ..spec("x", 3)
        };
        let spread = reason(spread).unwrap();
        assert!(
            spread.starts_with("after the planned 2, ") && spread.contains("UNIQUE"),
            "{spread}"
        );
    }

    #[test]
    fn a_plan_that_fits_in_part_is_explained_for_thousands_of_agents() {
        let agents = (0..5_000).map(|number| agent(&format!("a{number}"), 4.0, 1.0));
        let cluster = Cluster::from(agents.collect::<Vec<_>>());
        let spread = ServiceSpec {
            constraints: vec![Constraint::new("hostname", Operator::Unique)],
            ..spec("x", 5_001)
        };
        let shown = preview(None, &spread, &Catalogue::default(), &cluster, "*");
        assert_eq!((shown.starts.len(), shown.unplaceable), (5_000, 1));
        let reason = shown.unplaceable_reason.unwrap();
        assert!(reason.contains("as many instances as `hostname` UNIQUE"), "{reason}");
    }

    #[test]
    fn a_change_shows_its_fields_replacements_and_kills() {
        let cluster = Cluster::from(vec![agent("a1", 8.0, 0.5)]);
        let catalogue = Catalogue::default();
        let versions = Versions::first(spec("x", 4), 7, 7, 0);
        let shown = |spec: &ServiceSpec| preview(Some(&versions), spec, &catalogue, &cluster, "*");
        let same = shown(&spec("x", 4));
        assert!(same.differences.is_empty() && same.starts.is_empty() && same.removed_indices.is_empty());
        let fewer = shown(&spec("x", 2));
        assert_eq!(
            (fewer.removed_indices.clone(), fewer.replaced, fewer.differences.len()),
            (vec![2, 3], 0, 1)
        );
        assert_eq!(
            (fewer.differences[0].field.as_str(), fewer.version),
            ("instances", Some(7))
        );
        let mut other = spec("y", 4);
        other.backoff.max_ms = 9_000;
        let updated = shown(&other);
        let fields: Vec<_> = updated.differences.iter().map(|one| one.field.as_str()).collect();
        assert_eq!(fields, ["backoff.max_ms", "command"]);
        assert_eq!((updated.replaced, updated.min_ready, updated.starts.len()), (4, 4, 1));
        assert_eq!(updated.starts[0].index, 4, "one beyond the wanted comes first");
    }
}
