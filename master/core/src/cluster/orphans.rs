//! Orphaned tasks: tasks that still use an agent's resources, but that the master does not track as tasks of a
//! framework.
//!
//! When a framework is removed, its tasks are killed, but they keep their ports and memory until their containers are
//! gone. Meanwhile their resources are in use, but count towards no framework's allocation. A task that a reregistering
//! agent reports also becomes an orphan in two cases: the master has that task on another agent, or the task was
//! launched under the agent's former id.
//!
//! An orphan is removed by its terminal update, by the agent's next reregistration, or with the agent.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::{agent_usage, framework_roles, task_resources};
use crate::cluster::Cluster;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::task::{Orphan, Task};

/// Turns a task of a removed framework into an orphan.
pub(crate) fn add_from_task(cluster: &mut Cluster, task: Task) {
    if !task.holds_resources {
        return;
    }
    framework_roles::uncharge(cluster, task.framework_role, &task.resources);
    let role = cluster.framework_roles[task.framework_role].role.clone();
    let orphan = Orphan {
        resources: task.resources,
        role,
    };
    let key = (cluster.frameworks[task.framework].id.clone(), task.record.id());
    cluster.agents[task.agent].orphans.insert(key, orphan);
}

/// Adds an orphan that an agent reported.
pub(crate) fn add_reported(cluster: &mut Cluster, agent: AgentSlot, task: v1::Task) {
    if task.state().is_terminal() {
        return;
    }
    let resources = Resources::from_wire(&task.resources).unwrap_or_default();
    let role = task_resources::allocation_role(&resources).unwrap_or_else(|| proffer_proto::roles::ANY.to_owned());
    let resources = resources.unallocate();
    let key = (task.framework_id, task.task_id);
    if cluster.agents[agent].orphans.contains_key(&key) {
        return;
    }
    agent_usage::hold(cluster, agent, &resources);
    cluster.agents[agent].orphans.insert(key, Orphan { resources, role });
}

/// Removes all orphans of an agent that is reregistering or lost.
pub(crate) fn remove_all(cluster: &mut Cluster, agent: AgentSlot) {
    for orphan in std::mem::take(&mut cluster.agents[agent].orphans).into_values() {
        agent_usage::release(cluster, agent, &orphan.resources);
    }
}

/// Consumes the status update of an orphan. Returns any other update unchanged. The master itself acknowledges an
/// orphan's update, unless the orphan's framework was removed, in which case the agent expects no acknowledgement.
pub(crate) fn consume_update(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    agent: AgentSlot,
    update: link::StatusUpdate,
) -> Option<link::StatusUpdate> {
    if cluster.agents[agent].orphans.is_empty() {
        return Some(update);
    }
    let key = (update.framework_id.clone(), update.status.task_id.clone());
    let is_known_framework = cluster.framework_ids.contains_key(&update.framework_id);
    let state = &mut cluster.agents[agent];
    let connection = state.connection();
    let Some(orphan) = state.orphans.get_mut(&key) else {
        return Some(update);
    };
    let has_terminated = update.latest_state().is_terminal();
    let is_final_update = update.status.state().is_terminal();
    if has_terminated {
        let resources = std::mem::take(&mut orphan.resources);
        if is_final_update || !is_known_framework {
            state.orphans.remove(&key);
        }
        agent_usage::release(cluster, agent, &resources);
    }
    if let (true, Some(connection), Some(uuid)) = (is_known_framework, connection, update.status.uuid) {
        let (framework_id, task_id) = key;
        let acknowledge = link::Acknowledge {
            framework_id,
            task_id,
            uuid,
        };
        step.effects.send_agent(connection, ToAgent::Acknowledge(acknowledge));
    }
    None
}
