//! Accounting for executors. An executor's own resources count once, however many tasks it runs.
//!
//! An executor is tracked from the launch of its first task, or from an agent's report, until the agent reports its
//! exit. It can outlive its framework. Its resources then stay in use on the agent until its container is gone, but
//! count towards no framework's allocation.

use std::collections::BTreeSet;

use proffer_proto::internal::link;
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::{Allocation, agent_usage, framework_roles, offers, task_resources};
use crate::cluster::Cluster;
use crate::state::agent::Agent;
use crate::state::executor::{Executor, Key};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// Records an executor when its first task is launched, and allocates its resources.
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
    if let Some(framework_role) = executor.framework_role {
        framework_roles::charge(cluster, framework_role, &executor.resources);
    }
    agent_usage::hold(cluster, agent, &executor.resources);
    cluster.agents[agent].executors.insert(key, executor);
}

fn remove(cluster: &mut Cluster, agent: AgentSlot, key: &Key) {
    let Some(executor) = cluster.agents[agent].executors.remove(key) else {
        return;
    };
    if let Some(framework_role) = executor.framework_role {
        framework_roles::uncharge(cluster, framework_role, &executor.resources);
    }
    agent_usage::release(cluster, agent, &executor.resources);
}

pub(crate) fn on_exited(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, exited: link::ExecutorExited) {
    let key = (exited.framework_id, exited.executor_id);
    rescind_offers_that_list(cluster, step, agent, &key);
    remove(cluster, agent, &key);
    let (framework_id, executor_id) = key;
    let event = scheduler_events::failure(cluster.agents[agent].id.clone(), Some((executor_id, exited.status)));
    if let Some(framework) = cluster.framework_ids.get(&framework_id) {
        send::event(cluster, step, *framework, event);
    }
}

/// Rescinds the offers on which a scheduler would leave no room for a custom executor, because they list it as running.
/// A launch on them is then dropped and repeated, instead of being refused as invalid.
fn rescind_offers_that_list(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, key: &Key) {
    let Some(executor) = cluster.agents[agent].executors.get(key) else {
        return;
    };
    if executor.info.r#type() == v1::executor_info::Type::Default || executor.resources.is_empty() {
        return;
    }
    let framework = cluster.framework_ids.get(&key.0).copied();
    for number in cluster.agent_usage[agent].offers.clone() {
        if cluster
            .offers
            .get(&number)
            .is_some_and(|offer| Some(offer.framework) == framework)
        {
            offers::rescind(cluster, step, number);
        }
    }
}

/// Replaces the master's list of an agent's executors with the list that the agent reported. Returns the ids of the
/// frameworks that have an executor in the list but are not registered.
pub(crate) fn reconcile_reported(
    cluster: &mut Cluster,
    agent: AgentSlot,
    reported: Vec<v1::ExecutorInfo>,
) -> BTreeSet<v1::FrameworkId> {
    remove_all(cluster, agent);
    let mut unknown = BTreeSet::new();
    for info in reported {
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
        let framework_role = framework.map(|framework| framework_roles::get_or_create(cluster, framework, &role));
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

/// Removes all executors of an agent that is reregistering or lost.
pub(crate) fn remove_all(cluster: &mut Cluster, agent: AgentSlot) {
    let keys: Vec<Key> = cluster.agents[agent].executors.keys().cloned().collect();
    for key in keys {
        remove(cluster, agent, &key);
    }
}

/// Returns a framework's executors on all agents.
pub(crate) fn for_framework<'a>(
    allocation: &'a Allocation,
    framework: &'a v1::FrameworkId,
) -> impl Iterator<Item = &'a Executor> {
    let executors = allocation.agents.iter().flat_map(|(_, agent)| agent.executors.iter());
    executors
        .filter(move |((owner, _), _)| owner == framework)
        .map(|(_, executor)| executor)
}

/// Returns the agents on which a framework has executors.
pub(crate) fn agents_of(cluster: &Cluster, framework: FrameworkSlot) -> Vec<AgentSlot> {
    let id = &cluster.frameworks[framework].id;
    let has_executor = |agent: &Agent| agent.executors.keys().any(|(owner, _)| owner == id);
    cluster.agents.keys_where(has_executor)
}

/// Detaches the executors of a removed framework. Their resources stay in use until they exit.
pub(crate) fn detach_framework(cluster: &mut Cluster, framework: FrameworkSlot) {
    let id = cluster.frameworks[framework].id.clone();
    for agent in agents_of(cluster, framework) {
        let executors = cluster.agents[agent].executors.iter_mut();
        let owned = executors.filter(|((framework, _), _)| *framework == id);
        let held =
            owned.filter_map(|(_, executor)| Some((executor.framework_role.take()?, executor.resources.clone())));
        for (framework_role, resources) in held.collect::<Vec<_>>() {
            framework_roles::uncharge(cluster, framework_role, &resources);
        }
    }
}
