//! Orphans: what tasks still hold on an agent although no framework has them there any more.
//!
//! A task is killed with its framework, but it keeps its ports and memory until its container is gone. Until then its
//! resources are in use on its agent, and nobody's. The same holds of a task that a returning agent lists although it is
//! known on another agent, or was launched when the agent had another id.
//!
//! A orphan ends with the terminal update of its task, with the agent's next list of tasks, and with the agent.

use proffer_proto::link::{self, master_message};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::{agent_usage, framework_roles, task_resources};
use crate::cluster::Cluster;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::task::{Orphan, Task};

/// The framework of a task is removed. What the task held on its agent stays in use.
pub(crate) fn leave(cluster: &mut Cluster, task: Task) {
    if !task.held {
        return;
    }
    framework_roles::disown(cluster, task.framework_role, &task.resources);
    let role = cluster.framework_roles[task.framework_role].role.clone();
    let orphan = Orphan {
        resources: task.resources,
        role,
    };
    let key = (cluster.frameworks[task.framework].id.clone(), task.record.id());
    cluster.agents[task.agent].orphans.insert(key, orphan);
}

/// An agent listed a task that no framework has there.
pub(crate) fn list(cluster: &mut Cluster, agent: AgentSlot, task: v1::Task) {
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

/// Forgets the orphans of an agent: it lists its tasks anew, or is not counted on any more.
pub(crate) fn forget(cluster: &mut Cluster, agent: AgentSlot) {
    for orphan in std::mem::take(&mut cluster.agents[agent].orphans).into_values() {
        agent_usage::release(cluster, agent, &orphan.resources);
    }
}

/// Takes an update if it is of a orphan: `None` then. Nobody but the master could acknowledge it; where the framework is
/// removed, the agent expects no acknowledgement.
pub(crate) fn update(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    agent: AgentSlot,
    update: link::StatusUpdate,
) -> Option<link::StatusUpdate> {
    if cluster.agents[agent].orphans.is_empty() {
        return Some(update);
    }
    let key = (update.framework_id.clone(), update.status.task_id.clone());
    let known = cluster.framework_ids.contains_key(&update.framework_id);
    let state = &mut cluster.agents[agent];
    let connection = state.connection();
    let Some(orphan) = state.orphans.get_mut(&key) else {
        return Some(update);
    };
    let ended = update.latest_state().is_terminal();
    let last = update.status.state().is_terminal();
    if ended {
        let resources = std::mem::take(&mut orphan.resources);
        if last || !known {
            state.orphans.remove(&key);
        }
        agent_usage::release(cluster, agent, &resources);
    }
    if let (true, Some(connection), Some(uuid)) = (known, connection, update.status.uuid) {
        let (framework_id, task_id) = key;
        let acknowledge = link::Acknowledge {
            framework_id,
            task_id,
            uuid,
        };
        step.effects
            .send_agent(connection, master_message::Body::Acknowledge(acknowledge));
    }
    None
}
