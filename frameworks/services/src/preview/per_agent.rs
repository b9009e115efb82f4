//! Services with `instances: per-agent`: the dry run of a change, and explanations of why an instance is pending.

use std::collections::BTreeMap;

use proffer_sdk::wait_reason::free_offer;

use super::pending_reasons::explain_placement;
use super::{Changes, Cluster, Scope, Starts, agent_id_of, plan_starts};
use crate::catalogue::{Catalogue, Instance};
use crate::per_agent::{AgentList, Assignment, Assignments, no_agent_reason};
use crate::placement::PlacementRound;
use crate::plan::SECOND_SIDE_START;
use crate::scheduler::shape;
use crate::spec::ServiceSpec;

/// Computes the changes for a service whose current or new specification is per-agent. `spec` is the new one.
///
/// Blue-green updates alternate between two ranges of instance indices, called *sides*. `base` is the first index of
/// the side that gets traffic: 0 or [`SECOND_SIDE_START`].
pub(super) fn changes(
    spec: &ServiceSpec,
    base: u32,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: Scope<'_>,
) -> Changes {
    let existing = catalogue
        .services
        .get(&spec.id)
        .map_or(&[][..], |status| &status.instances);
    let tasks = existing.iter();
    let tasks: BTreeMap<u32, &str> = tasks
        .filter_map(|instance| Some((instance.index, instance.agent_id.as_deref()?)))
        .collect();
    if !spec.per_agent {
        let desired = base..base + spec.instances;
        let missing: Vec<u32> = desired.clone().filter(|index| !tasks.contains_key(index)).collect();
        return Changes {
            instances: spec.instances,
            retained: spec.instances - count(missing.len()),
            missing: missing.len(),
            starts: plan_starts(spec, missing, catalogue, &cluster.snapshot.agents, scope.role),
            removed_indices: tasks.into_keys().filter(|index| !desired.contains(index)).collect(),
            unplaceable_reason: None,
        };
    }
    let assigned = |instance: &Instance| Some((instance.index, instance.assignment.clone()?));
    let previous: Assignments = existing.iter().filter_map(assigned).collect();
    let agents = AgentList::registered(&cluster.snapshot.agents);
    let assignments = agents.assign(spec, base..base + SECOND_SIDE_START, &previous, &tasks);
    let schedulable = || assignments.iter().filter(|(_, to)| to.is_schedulable);
    let mut missing: BTreeMap<u32, &Assignment> = schedulable()
        .filter(|(index, _)| !tasks.contains_key(index))
        .map(|(index, to)| (*index, to))
        .collect();
    let missing_count = missing.len();
    let offers = cluster.snapshot.agents.iter();
    let offers: Vec<_> = offers.filter_map(|agent| free_offer(agent, scope.role)).collect();
    let targets = missing.iter().map(|(index, to)| (*index, to.agent_id.as_str()));
    let placed = PlacementRound::new(&offers).decide_assigned(spec, &shape(spec), targets);
    for placement in &placed {
        missing.remove(&placement.index);
    }
    let unplaceable_reason = match missing.values().next() {
        Some(to) => Some(explain(spec, to, catalogue, cluster, scope)),
        None => (schedulable().count() == 0).then(|| no_agent_reason(spec).to_owned()),
    };
    Changes {
        instances: count(schedulable().count()),
        retained: count(schedulable().count() - missing_count),
        missing: missing_count,
        starts: Starts {
            pinned: Vec::new(),
            placed,
        },
        removed_indices: tasks
            .into_keys()
            .filter(|index| !assignments.contains_key(index))
            .collect(),
        unplaceable_reason,
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Explains why an instance cannot be placed on the agent to which it is assigned.
pub(super) fn explain(
    spec: &ServiceSpec,
    assignment: &Assignment,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: Scope<'_>,
) -> String {
    let host = &assignment.host;
    let mut agents = cluster.snapshot.agents.iter();
    let Some(agent) = agents.find(|agent| agent_id_of(agent) == assignment.agent_id) else {
        return format!("its agent {host} is disconnected");
    };
    let cluster = cluster.pinned_to(vec![agent.clone()]);
    let reason = explain_placement(spec, catalogue, &cluster, scope, false, &[]);
    reason.replacen("the only agent", &format!("its agent {host}"), 1)
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::AgentInfo;
    use proffer_proto::v1::master::response::get_agents::Agent;
    use proffer_sdk::testing;

    use super::*;
    use crate::discovery::directory::tests::web;
    use crate::preview::preview;
    use crate::versions::Versions;

    #[test]
    fn a_plan_lists_the_starts_and_stops_on_each_agent() {
        let agent = |(id, cpus): (&str, f64)| Agent {
            agent_info: AgentInfo {
                id: Some(id.into()),
                hostname: id.to_owned(),
                ..AgentInfo::default()
            },
            active: true,
            total_resources: testing::offer("o", id, cpus, 1024.0, 31_000..=31_009).resources,
            ..Agent::default()
        };
        let cluster = Cluster::from([("a0", 4.0), ("a1", 4.0), ("a2", 0.5), ("a3", 4.0)].map(agent).to_vec());
        let catalogue = web(&[true, true]);
        let current = Versions::first(catalogue.services["web"].spec.clone(), 1, 1, 0);
        let text = "{id: web, command: x, cpus: 1, instances: per-agent, constraints: [[hostname, UNLIKE, a0]]}";
        let spec = ServiceSpec::from_yaml(text).unwrap();
        let plan = preview(Some(&current), &spec, &catalogue, &cluster, "*");
        let starts: Vec<_> = plan.starts.iter().map(|start| (start.index, &*start.host)).collect();
        assert_eq!((starts, plan.removed_indices), (vec![(3, "a3")], vec![0]));
        assert_eq!((plan.replaced, plan.unplaceable), (1, 1));
        let reason = "its agent a2 has less than 1 cpus free (largest 0.5); that agent is too small for the instance";
        assert_eq!(plan.unplaceable_reason.as_deref(), Some(reason));

        let spec = ServiceSpec::from_yaml(&text.replace("a0]", "'a.*']")).unwrap();
        let plan = preview(Some(&current), &spec, &catalogue, &cluster, "*");
        let reason = "no active agent matches the constraints";
        assert_eq!(plan.unplaceable_reason.as_deref(), Some(reason));
        assert_eq!(plan.removed_indices, [0, 1]);
    }
}
