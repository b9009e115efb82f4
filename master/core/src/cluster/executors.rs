//! Executors: what each holds on its agent beside its tasks, counted once however many tasks it runs.
//!
//! An executor is known from the first task that is launched on it, or from an agent that lists it, until its agent says that it
//! has ended. It outlives its framework here as it does on the agent: until its container is gone its resources are in use, and
//! nobody's.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::{link, v1};

use crate::allocation::{Allocation, agent_usage, framework_roles, task_resources};
use crate::cluster::Cluster;
use crate::state::agent::Agent;
use crate::state::executor::{Executor, Key};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// The first task of an executor is launched on an agent. Its resources are no longer the offer's.
pub(crate) fn launch(
    cluster: &mut Cluster,
    agent: AgentSlot,
    framework_role: FrameworkRoleSlot,
    framework: v1::FrameworkId,
    info: v1::ExecutorInfo,
) {
    let resources = Resources::from_wire(&info.resources).unwrap_or_default().unallocate();
    let role = cluster.framework_roles[framework_role].role.clone();
    let key = (framework, info.executor_id.clone());
    let executor = Executor {
        info,
        framework_role: Some(framework_role),
        role,
        resources,
    };
    insert(cluster, agent, key, executor);
}

fn insert(cluster: &mut Cluster, agent: AgentSlot, key: Key, executor: Executor) {
    agent_usage::hold_for(cluster, agent, executor.framework_role, &executor.resources);
    cluster.agents[agent].executors.insert(key, executor);
}

fn remove(cluster: &mut Cluster, agent: AgentSlot, key: &Key) {
    let Some(executor) = cluster.agents[agent].executors.remove(key) else {
        return;
    };
    agent_usage::release_for(cluster, agent, executor.framework_role, &executor.resources);
}

/// Its agent says that an executor has ended.
pub(crate) fn exited(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, exited: link::ExecutorExited) {
    let key = (exited.framework_id, exited.executor_id);
    remove(cluster, agent, &key);
    let (framework_id, executor_id) = key;
    let event = scheduler_events::failure(cluster.agents[agent].id.clone(), Some((executor_id, exited.status)));
    if let Some(framework) = cluster.framework_ids.get(&framework_id) {
        send::event(cluster, step, *framework, event);
    }
}

/// An agent listed its executors: the whole truth about them. Returns the frameworks of some that are not known here.
pub(crate) fn relist(
    cluster: &mut Cluster,
    agent: AgentSlot,
    listed: Vec<v1::ExecutorInfo>,
) -> BTreeSet<v1::FrameworkId> {
    forget(cluster, agent);
    let mut unknown = BTreeSet::new();
    for info in listed {
        let Some(framework_id) = info.framework_id.clone() else {
            continue;
        };
        let resources = Resources::from_wire(&info.resources).unwrap_or_default();
        let framework = cluster.framework_ids.get(&framework_id).copied();
        let allocated = task_resources::allocation_role(&resources);
        let role = match framework {
            Some(framework) => task_resources::role_of(cluster, framework, allocated),
            None => {
                unknown.insert(framework_id.clone());
                allocated.unwrap_or_else(|| proffer_proto::roles::ANY.to_owned())
            }
        };
        let framework_role = framework.map(|framework| framework_roles::framework_role(cluster, framework, &role));
        let key = (framework_id, info.executor_id.clone());
        if cluster.agents[agent].executors.contains_key(&key) {
            continue;
        }
        let resources = resources.unallocate();
        let executor = Executor {
            info,
            framework_role,
            role,
            resources,
        };
        insert(cluster, agent, key, executor);
    }
    unknown
}

/// Forgets the executors of an agent: it lists them anew, or is not counted on any more.
pub(crate) fn forget(cluster: &mut Cluster, agent: AgentSlot) {
    let keys: Vec<Key> = cluster.agents[agent].executors.keys().cloned().collect();
    for key in keys {
        remove(cluster, agent, &key);
    }
}

/// The executors of a framework, on whatever agents.
pub(crate) fn of<'a>(allocation: &'a Allocation, framework: &'a v1::FrameworkId) -> impl Iterator<Item = &'a Executor> {
    let all = allocation.agents.iter().flat_map(|(_, agent)| agent.executors.iter());
    all.filter(move |((of, _), _)| of == framework)
        .map(|(_, executor)| executor)
}

/// The agents on which a framework has executors.
pub(crate) fn agents_of(cluster: &Cluster, framework: FrameworkSlot) -> impl Iterator<Item = AgentSlot> {
    let id = &cluster.frameworks[framework].id;
    let has = move |agent: &Agent| agent.executors.keys().any(|(framework, _)| framework == id);
    cluster
        .agents
        .iter()
        .filter(move |(_, agent)| has(agent))
        .map(|(slot, _)| slot)
}

/// A framework is removed. What its executors hold stays in use until they have ended.
pub(crate) fn forget_framework(cluster: &mut Cluster, framework: FrameworkSlot) {
    let agents: Vec<AgentSlot> = agents_of(cluster, framework).collect();
    let id = cluster.frameworks[framework].id.clone();
    for agent in agents {
        let executors = cluster.agents[agent].executors.iter_mut();
        let own = executors.filter(|((framework, _), _)| *framework == id);
        let held = own.filter_map(|(_, executor)| Some((executor.framework_role.take()?, executor.resources.clone())));
        for (framework_role, resources) in held.collect::<Vec<_>>() {
            framework_roles::disown(cluster, framework_role, &resources);
        }
    }
}
