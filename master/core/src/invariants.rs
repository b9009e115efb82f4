//! Invariants that hold after every step of the master, or batch of steps. A *step* handles one input. Only tests and
//! the simulator check them, because the checks are too slow for production.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use crate::allocation::{admission, agent_usage, inverse_offers, optimistic, revocable, waiting};
use crate::calls::LeaderState;
use crate::calls::pending_calls::Pending;
use crate::cluster::frameworks::StreamState;
use crate::cluster::{pending_kills, pending_updates};
use crate::master::Master;
use crate::state::agent::Phase;

/// `check_all_offered` is skipped if the number of agents times the number of framework roles exceeds this.
const CHECKED_PAIRS_MAX: usize = 500;

/// Checks all invariants.
///
/// # Errors
/// A description of the first violation.
pub fn check(master: &Master) -> Result<(), String> {
    check_framework_state(master)?;
    let Some(leader) = &master.leader else { return Ok(()) };
    check_pending_writes(master, leader)?;
    leader.forwarded.check()?;
    check_resources_conserved(leader)?;
    check_offers(leader)?;
    check_quota_limits(master, leader)?;
    check_all_offered(leader)?;
    optimistic::check(leader)?;
    revocable::check(leader)?;
    inverse_offers::check(leader)?;
    check_tasks(leader)?;
    pending_updates::check(leader)?;
    pending_kills::check(leader)?;
    admission::check(leader)?;
    check_matches_registry(master, leader)?;
    check_layouts(master, leader)?;
    check_streams(leader)?;
    waiting::check(leader)?;
    leader.allocator().check()
}

/// Checks the recorded size of the framework state, and that no removed framework has a namespace.
fn check_framework_state(master: &Master) -> Result<(), String> {
    let state = &master.registry.state;
    if let Some(stale) = state
        .namespaces()
        .find(|name| !master.registry.is_namespace_usable(name))
    {
        return Err(format!(
            "framework state namespace {stale} still exists, although its framework was removed"
        ));
    }
    state.check()
}

/// Checks the recorded count and size of the pending writes to the framework state.
fn check_pending_writes(master: &Master, leader: &LeaderState) -> Result<(), String> {
    let writes = leader.pending.values().filter_map(|pending| match pending {
        Pending::Write(write) => Some(write.growth),
        _ => None,
    });
    let (count, growth) = writes.fold((0, 0), |(count, sum), growth| (count + 1, sum + growth));
    let pending_writes = &leader.state.pending_writes;
    if (count, growth) != (pending_writes.len(), pending_writes.growth.total()) {
        return Err(format!(
            "the framework state has {count} pending writes that add up to {growth} bytes, but the cached count or \
             size ({} bytes) differs",
            pending_writes.growth.total()
        ));
    }
    leader.state.check(&master.registry)
}

/// Checks that offered + allocated + free = total on every agent, and that each framework role's recorded allocation is
/// correct.
fn check_resources_conserved(leader: &LeaderState) -> Result<(), String> {
    for (slot, agent) in leader.agents.iter() {
        let (used, has_overlap) = agent_usage::recompute_usage(leader, slot);
        let usage = &leader.agent_usage[slot];
        if used != usage.used {
            return Err(format!(
                "the cached usage of agent {} is {}, but should be {used}",
                agent.id, usage.used
            ));
        }
        if has_overlap && !usage.has_overlap {
            return Err(format!(
                "a resource of agent {} is allocated twice, but the agent's `has_overlap` flag is not set",
                agent.id
            ));
        }
        let expected = agent_usage::free(leader, slot);
        let Some(free) = leader.allocator().free(slot) else {
            if !used.is_empty() || matches!(agent.phase, Phase::Attached(_)) {
                return Err(format!(
                    "agent {} is registered or has resources in use, but is not known to the allocator",
                    agent.id
                ));
            }
            continue;
        };
        if *free != expected {
            return Err(format!(
                "agent {} has {expected} free, but the allocator records {free}",
                agent.id
            ));
        }
        let used = used.non_revocable() + &usage.backing;
        let is_overcommitted = !agent.total.contains(&used);
        if !has_overlap && !is_overcommitted && free.clone() + &used != agent.total {
            return Err(format!(
                "agent {}: {free} free + {used} used differs from the total {}",
                agent.id, agent.total
            ));
        }
    }
    for (slot, framework_role) in leader.framework_roles.iter() {
        let mut held = crate::allocation::allocator::Quantities::default();
        for (_, task) in leader
            .tasks
            .iter()
            .filter(|(_, task)| task.framework_role == slot && task.holds_resources)
        {
            held.add(&task.resources);
        }
        let executors = leader.agents.iter().flat_map(|(_, agent)| agent.executors.values());
        for executor in executors.filter(|executor| executor.framework_role == Some(slot)) {
            held.add(&executor.resources);
        }
        for offer in leader.offers.values().filter(|offer| offer.framework_role == slot) {
            held.add(&offer.resources);
        }
        for withheld in leader.withheld.values() {
            if withheld.owner.is_some_and(|(_, framework_role)| framework_role == slot) {
                held.add(&withheld.resources);
            }
        }
        held.add(&revocable::promised_to(leader, slot));
        if held != leader.allocator().held(slot) {
            return Err(format!(
                "the allocator's recorded allocation of role {} differs from the sum of the resources that are \
                 allocated to the role",
                framework_role.role
            ));
        }
    }
    Ok(())
}

/// A role that exceeds a limit has no offers of that resource.
fn check_quota_limits(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for quota in master.registry.roles.quotas() {
        let consumed = leader.allocator().consumed(&quota.role);
        for (resource, limit) in &quota.limits {
            if consumed.get(resource).thousandths() <= *limit {
                continue;
            }
            if !crate::allocation::quota::offers_with(leader, &quota.role, resource).is_empty() {
                return Err(format!(
                    "role {} exceeds its quota limit for {resource}, but still has an outstanding offer of that \
                     resource",
                    quota.role
                ));
            }
        }
    }
    Ok(())
}

/// Everything that could be offered is offered. Skipped in large clusters.
fn check_all_offered(leader: &LeaderState) -> Result<(), String> {
    if leader.framework_roles.iter().count() * leader.agents.iter().count() > CHECKED_PAIRS_MAX {
        return Ok(());
    }
    for (framework_role, state) in leader.framework_roles.iter() {
        for (agent, agent_state) in leader.agents.iter() {
            if let Ok(resources) = leader.allocator().check_eligibility(framework_role, agent) {
                return Err(format!(
                    "free resources {resources} of agent {} were not offered, although {} is eligible for them",
                    agent_state.id, state.role
                ));
            }
        }
    }
    Ok(())
}

/// Every offer is listed with exactly its agent and framework, and both are connected.
fn check_offers(leader: &LeaderState) -> Result<(), String> {
    for (number, offer) in &leader.offers {
        let framework = &leader.frameworks[offer.framework];
        let agent = &leader.agents[offer.agent];
        let listed = leader.agent_usage[offer.agent].offers.contains(number);
        if !listed || !leader.framework_allocations[offer.framework].offers.contains(number) {
            return Err(format!(
                "offer {number:?} is missing from the offer list of its agent or framework"
            ));
        }
        if framework.stream().is_none() {
            return Err(format!(
                "offer {number:?} is outstanding, but framework {} is disconnected",
                framework.id
            ));
        }
        if agent.connection().is_none() {
            return Err(format!(
                "offer {number:?} is outstanding, but agent {} is disconnected",
                agent.id
            ));
        }
    }
    let (agents, frameworks) = (leader.agents.keys(), leader.frameworks.keys());
    let by_agent = agents.iter().map(|slot| leader.agent_usage[*slot].offers.len());
    let by_framework = frameworks
        .iter()
        .map(|slot| leader.framework_allocations[*slot].offers.len());
    let (by_agent, by_framework): (usize, usize) = (by_agent.sum(), by_framework.sum());
    if by_agent != leader.offers.len() || by_framework != leader.offers.len() {
        return Err("an offer that has ended is still in the offer list of an agent or framework".to_owned());
    }
    Ok(())
}

/// Every task is listed once with its framework and once with its agent, and a terminal one holds no resources.
/// Unreachable and recovered agents have no orphans or executors.
fn check_tasks(leader: &LeaderState) -> Result<(), String> {
    for (slot, task) in leader.tasks.iter() {
        let id = &task.record.id();
        if leader.frameworks[task.framework].tasks.get(id) != Some(slot) {
            return Err(format!(
                "task {id} exists, but is missing from its framework's task index"
            ));
        }
        if !leader.agents[task.agent].tasks.contains(&slot) {
            return Err(format!("task {id} exists, but is missing from its agent's task index"));
        }
        let unreachable = matches!(leader.agents[task.agent].phase, Phase::Unreachable { .. });
        let may_hold = !task.state().is_terminal() && !unreachable;
        if task.holds_resources && !may_hold {
            return Err(format!(
                "task {id} still has resources allocated, although it is terminal or its agent is unreachable (state \
                 {:?})",
                task.state()
            ));
        }
    }
    for (_, agent) in leader.agents.iter() {
        if (!agent.orphans.is_empty() || !agent.executors.is_empty())
            && matches!(agent.phase, Phase::Unreachable { .. } | Phase::Recovered)
        {
            return Err(format!(
                "agent {} is unreachable or has not reregistered since the election, but the leader still records \
                 executors or orphaned tasks on it",
                agent.id
            ));
        }
    }
    let tasks = leader.tasks.iter().count();
    let by_agent: usize = leader.agents.iter().map(|(_, agent)| agent.tasks.len()).sum();
    let by_framework: usize = leader.frameworks.values().map(|entry| entry.tasks.len()).sum();
    if by_agent != tasks || by_framework != tasks {
        return Err("a completed task is still in the active task list of an agent or framework".to_owned());
    }
    Ok(())
}

/// The leader's agents and frameworks match the registry.
fn check_matches_registry(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for (_, agent) in leader.agents.iter() {
        let Some(stored) = master.registry.agents.get(&agent.id) else {
            return Err(format!(
                "agent {} is in the leader's memory, but not in the registry",
                agent.id
            ));
        };
        let unreachable = matches!(agent.phase, Phase::Unreachable { .. });
        if unreachable != stored.unreachable_ms.is_some() && !agent.change_pending {
            return Err(format!(
                "the leader and the registry disagree on whether agent {} is unreachable",
                agent.id
            ));
        }
    }
    for (_, framework) in leader.frameworks.iter() {
        let Some(stored) = master.registry.frameworks.get(&framework.id) else {
            return Err(format!(
                "framework {} is in the leader's memory, but not in the registry",
                framework.id
            ));
        };
        if framework.stream().is_some() && stored.failover_deadline_ms.is_some() {
            return Err(format!(
                "framework {} is connected, but its failover timeout is running",
                framework.id
            ));
        }
    }
    if leader.agents.iter().count() != master.registry.agents.len() {
        return Err("the leader is missing an agent of the registry".to_owned());
    }
    if leader.frameworks.iter().count() != master.registry.frameworks.len() {
        return Err("the leader is missing a framework of the registry".to_owned());
    }
    let listed = leader.agent_ids.values();
    if listed.len() != leader.agents.iter().count() {
        return Err("the index of agent ids is inconsistent".to_owned());
    }
    Ok(())
}

/// The leader's layouts match the registry, volumes are unique, and withheld resources are listed with their agent.
fn check_layouts(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for (_, agent) in leader.agents.iter() {
        let stored = master.registry.agents.get(&agent.id);
        let layout = stored.and_then(|stored| stored.layout.clone()).unwrap_or_default();
        if layout != agent.layout {
            return Err(format!(
                "the reservations and volumes of agent {} differ between the leader's memory and the registry",
                agent.id
            ));
        }
        let mut volumes = BTreeSet::new();
        for entry in &agent.layout_resources {
            let role = entry.key().reservation_role();
            if entry.key().volume_id().is_some_and(|id| !volumes.insert((role, id))) {
                return Err(format!(
                    "agent {} has two volumes with the same role and id: {}",
                    agent.id, agent.layout_resources
                ));
            }
        }
        if !matches!(agent.phase, Phase::Attached(_)) {
            continue;
        }
        let declared = Resources::from_wire(&agent.info.resources).unwrap_or_default();
        if agent.total.clone().to_declared() != declared.unallocate() {
            return Err(format!(
                "the total resources that the leader records for agent {} ({}) differ from those that the agent \
                 declared",
                agent.id, agent.total
            ));
        }
    }
    let listed: usize = leader
        .agents
        .iter()
        .map(|(slot, _)| leader.agent_usage[slot].withheld.len())
        .sum();
    if listed != leader.withheld.len() {
        return Err("the agents' lists of withheld resources do not match the leader's table of them".to_owned());
    }
    Ok(())
}

/// Streams and connections point to their owners.
fn check_streams(leader: &LeaderState) -> Result<(), String> {
    for (stream, state) in &leader.streams {
        if let StreamState::Open(slot) = state
            && leader.frameworks.get(*slot).and_then(|framework| framework.stream()) != Some(*stream)
        {
            return Err(format!(
                "the stream index maps stream {stream} to a framework that is not subscribed on that stream"
            ));
        }
    }
    for (_, framework) in leader.frameworks.iter() {
        if framework
            .stream()
            .is_some_and(|stream| !leader.streams.contains_key(&stream))
        {
            return Err(format!(
                "the event stream of framework {} is missing from the stream index",
                framework.id
            ));
        }
    }
    for (connection, slot) in leader.connections.sorted() {
        if let Some(slot) = slot
            && leader.agents.get(*slot).and_then(|agent| agent.connection()) != Some(*connection)
        {
            return Err(format!(
                "the connection index maps connection {connection} to an agent that does not use that connection"
            ));
        }
    }
    Ok(())
}
