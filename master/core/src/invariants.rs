//! What holds of a master after every step. Checked in tests and in the simulator; too slow for every step in service.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use crate::allocation::offers::Offer;
use crate::allocation::quota::usage;
use crate::allocation::{agent_usage, inverse_offers, optimistic, revocable};
use crate::calls::LeaderState;
use crate::calls::pending_calls::Pending;
use crate::cluster::frameworks::StreamState;
use crate::master::Master;
use crate::state::agent::Phase;

/// So many pairs of claims and agents are asked about.
const EXPLAINED_MAX: usize = 500;

/// Says what is broken.
///
/// # Errors
/// A sentence about the first thing that does not hold.
pub fn check(master: &Master) -> Result<(), String> {
    owned(master)?;
    let Some(leader) = &master.leader else { return Ok(()) };
    limited(leader)?;
    conserved(leader)?;
    exclusive(leader)?;
    within_limits(master, leader)?;
    explained(leader)?;
    optimistic::check(leader)?;
    revocable::check(leader)?;
    inverse_offers::check(leader)?;
    tasks_known_once(leader)?;
    durable(master, leader)?;
    laid_out(master, leader)?;
    streams(leader)?;
    leader.gangs.check(leader)?;
    leader.allocator().check()
}

/// What frameworks keep adds up, and no framework keeps anything once it is removed.
fn owned(master: &Master) -> Result<(), String> {
    let state = &master.registry.state;
    if let Some(left) = state.namespaces().find(|name| !master.registry.is_open(name)) {
        return Err(format!("{left} is left of a framework that is removed"));
    }
    state.check()
}

/// What is on its way adds up, and whatever comes of it has room.
fn limited(leader: &LeaderState) -> Result<(), String> {
    let writes = leader.pending.values().filter_map(|pending| match pending {
        Pending::Write(write) => Some(write.growth),
        _ => None,
    });
    let (count, growth) = writes.fold((0, 0), |(count, sum), growth| (count + 1, sum + growth));
    let under_way = &leader.state.under_way;
    if (count, growth) != (under_way.len(), under_way.growth) {
        return Err(format!(
            "{count} writes on their way may add {growth} bytes, not {}",
            under_way.growth
        ));
    }
    leader.state.check()
}

/// For every agent: offered + allocated + free = total, and what claims hold is the sum of that.
fn conserved(leader: &LeaderState) -> Result<(), String> {
    for (slot, agent) in leader.agents.iter() {
        let (used, has_overlap) = agent_usage::count(leader, slot);
        let own = &leader.agent_usage[slot];
        if used != own.used {
            return Err(format!(
                "agent {} counts {} as used instead of {used}",
                agent.id, own.used
            ));
        }
        if has_overlap && !own.has_overlap {
            return Err(format!("agent {} uses something twice unnoticed", agent.id));
        }
        let expected = agent_usage::free(leader, slot);
        let Some(free) = leader.allocator().free(slot) else {
            if !used.is_empty() || matches!(agent.phase, Phase::Attached(_)) {
                return Err(format!("agent {} is not known to the allocator", agent.id));
            }
            continue;
        };
        if *free != expected {
            return Err(format!("agent {} has {expected} free, not {free}", agent.id));
        }
        let used = used.non_revocable() + &own.backing;
        let overdrawn = !agent.total.contains(&used);
        if !has_overlap && !overdrawn && free.clone() + &used != agent.total {
            return Err(format!(
                "agent {}: {free} free + {used} used is not {}",
                agent.id, agent.total
            ));
        }
    }
    for (slot, framework_role) in leader.framework_roles.iter() {
        let mut held = crate::allocation::allocator::Quantities::default();
        for (_, task) in leader
            .tasks
            .iter()
            .filter(|(_, task)| task.framework_role == slot && task.held)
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
        for parked in leader.parked.values() {
            if parked.owner.is_some_and(|(_, framework_role)| framework_role == slot) {
                held.add(&parked.resources);
            }
        }
        held.add(&revocable::promised(leader, slot));
        if held != leader.allocator().held(slot) {
            return Err(format!("what role {} holds is miscounted", framework_role.role));
        }
    }
    Ok(())
}

/// No role is offered anything of which it has more than its limit.
fn within_limits(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for quota in master.registry.roles.quotas() {
        let consumed = leader.allocator().consumed(&quota.role);
        for (resource, limit) in &quota.limits {
            if consumed.get(resource).thousandths() <= *limit {
                continue;
            }
            let counts = |offer: &&Offer| {
                let mut entries = offer.resources.iter();
                usage::is_within(&leader.framework_roles[offer.framework_role].role, &quota.role)
                    && entries.any(|entry| entry.name() == resource && usage::is_plain(entry))
            };
            if leader.offers.values().find(counts).is_some() {
                return Err(format!("role {} is offered {resource} beyond its limit", quota.role));
            }
        }
    }
    Ok(())
}

/// There is a reason for everything that is not offered. Not looked for in clusters that are too large for that.
fn explained(leader: &LeaderState) -> Result<(), String> {
    if leader.framework_roles.iter().count() * leader.agents.iter().count() > EXPLAINED_MAX {
        return Ok(());
    }
    for (framework_role, state) in leader.framework_roles.iter() {
        for (agent, at) in leader.agents.iter() {
            if let Ok(resources) = leader.allocator().verdict(framework_role, agent) {
                return Err(format!(
                    "{resources} of agent {} could be offered to {}",
                    at.id, state.role
                ));
            }
        }
    }
    Ok(())
}

/// An offer is in the lists of its agent and framework and in no other, and both are there to answer it.
fn exclusive(leader: &LeaderState) -> Result<(), String> {
    for (number, offer) in &leader.offers {
        let framework = &leader.frameworks[offer.framework];
        let agent = &leader.agents[offer.agent];
        let listed = leader.agent_usage[offer.agent].offers.contains(number);
        if !listed || !leader.framework_allocations[offer.framework].offers.contains(number) {
            return Err(format!("{number:?} is not listed with its agent and framework"));
        }
        if framework.stream().is_none() {
            return Err(format!("{number:?} is open, but framework {} is away", framework.id));
        }
        if agent.connection().is_none() {
            return Err(format!("{number:?} is open, but agent {} is away", agent.id));
        }
    }
    let by_agent: usize = leader
        .agents
        .iter()
        .map(|(slot, _)| leader.agent_usage[slot].offers.len())
        .sum();
    let by_framework: usize = leader
        .frameworks
        .iter()
        .map(|(slot, _)| leader.framework_allocations[slot].offers.len())
        .sum();
    if by_agent != leader.offers.len() || by_framework != leader.offers.len() {
        return Err("an ended offer is still listed".to_owned());
    }
    Ok(())
}

/// A task is listed once with its framework and once with its agent; an ended one holds nothing. Nothing is left of a task
/// on an agent that is not counted on.
fn tasks_known_once(leader: &LeaderState) -> Result<(), String> {
    for (slot, task) in leader.tasks.iter() {
        let id = &task.record.id();
        if leader.frameworks[task.framework].tasks.get(id) != Some(slot) {
            return Err(format!("task {id} is not listed with its framework"));
        }
        if !leader.agents[task.agent].tasks.contains(&slot) {
            return Err(format!("task {id} is not listed with its agent"));
        }
        let unreachable = matches!(leader.agents[task.agent].phase, Phase::Unreachable { .. });
        let holds = !task.state().is_terminal() && !unreachable;
        if task.held && !holds {
            return Err(format!("task {id} holds resources as {:?}", task.state()));
        }
    }
    for (_, agent) in leader.agents.iter() {
        if (!agent.orphans.is_empty() || !agent.executors.is_empty())
            && matches!(agent.phase, Phase::Unreachable { .. } | Phase::Recovered)
        {
            return Err(format!(
                "something is left of a task on agent {}, or an executor, which is away",
                agent.id
            ));
        }
    }
    let tasks = leader.tasks.iter().count();
    let by_agent: usize = leader.agents.iter().map(|(_, agent)| agent.tasks.len()).sum();
    let by_framework: usize = leader
        .frameworks
        .iter()
        .map(|(_, framework)| framework.tasks.len())
        .sum();
    if by_agent != tasks || by_framework != tasks {
        return Err("a forgotten task is still listed".to_owned());
    }
    Ok(())
}

/// Every agent and framework that is spoken of is in the registry, and no change of it is there that it does not show.
fn durable(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for (_, agent) in leader.agents.iter() {
        let Some(known) = master.registry.agents.get(&agent.id) else {
            return Err(format!("agent {} is not in the registry", agent.id));
        };
        let unreachable = matches!(agent.phase, Phase::Unreachable { .. });
        if unreachable != known.unreachable_ms.is_some() && !agent.in_flight {
            return Err(format!("agent {} is unreachable in one place only", agent.id));
        }
    }
    for (_, framework) in leader.frameworks.iter() {
        let Some(known) = master.registry.frameworks.get(&framework.id) else {
            return Err(format!("framework {} is not in the registry", framework.id));
        };
        if framework.stream().is_some() && known.failover_deadline_ms.is_some() {
            return Err(format!("framework {} is connected, but has a deadline", framework.id));
        }
    }
    if leader.agents.iter().count() != master.registry.agents.len() {
        return Err("an agent of the registry is not known".to_owned());
    }
    if leader.frameworks.iter().count() != master.registry.frameworks.len() {
        return Err("a framework of the registry is not known".to_owned());
    }
    let listed = leader.agent_ids.values();
    if listed.len() != leader.agents.iter().count() {
        return Err("an agent has no id, or two".to_owned());
    }
    Ok(())
}

/// What the leader knows of reservations and volumes is what the registry has; each volume is there once, and what is held
/// for operations is listed with its agent.
fn laid_out(master: &Master, leader: &LeaderState) -> Result<(), String> {
    for (_, agent) in leader.agents.iter() {
        let known = master.registry.agents.get(&agent.id);
        let layout = known.and_then(|known| known.layout.clone()).unwrap_or_default();
        if layout != agent.layout {
            return Err(format!("agent {} has another layout than in the registry", agent.id));
        }
        let mut volumes = BTreeSet::new();
        for entry in &agent.converted {
            let role = entry.key().reservation_role();
            if entry.key().volume_id().is_some_and(|id| !volumes.insert((role, id))) {
                return Err(format!("agent {} has a volume twice: {}", agent.id, agent.converted));
            }
        }
        if !matches!(agent.phase, Phase::Attached(_)) {
            continue;
        }
        let declared = Resources::from_wire(&agent.info.resources).unwrap_or_default();
        if agent.total.clone().to_declared() != declared.unallocate() {
            return Err(format!(
                "agent {} does not have what it declares: {}",
                agent.id, agent.total
            ));
        }
    }
    let listed: usize = leader
        .agents
        .iter()
        .map(|(slot, _)| leader.agent_usage[slot].parked.len())
        .sum();
    if listed != leader.parked.len() {
        return Err("what is held for an operation is not listed with its agent".to_owned());
    }
    Ok(())
}

/// Streams and connections lead to who has them.
fn streams(leader: &LeaderState) -> Result<(), String> {
    for (stream, state) in &leader.streams {
        if let StreamState::Open(slot) = state
            && leader.frameworks.get(*slot).and_then(|framework| framework.stream()) != Some(*stream)
        {
            return Err(format!("stream {stream} leads to a framework that does not have it"));
        }
    }
    for (_, framework) in leader.frameworks.iter() {
        if framework
            .stream()
            .is_some_and(|stream| !leader.streams.contains_key(&stream))
        {
            return Err(format!("the stream of framework {} is forgotten", framework.id));
        }
    }
    for (connection, slot) in leader.connections.sorted() {
        if let Some(slot) = slot
            && leader.agents.get(*slot).and_then(|agent| agent.connection()) != Some(*connection)
        {
            return Err(format!(
                "connection {connection} leads to an agent that does not have it"
            ));
        }
    }
    Ok(())
}
