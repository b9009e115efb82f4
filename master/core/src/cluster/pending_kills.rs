//! Kills of tasks that a new leader does not know yet.
//!
//! A leader learns an agent's tasks when the agent registers with it. Until then it keeps each kill that may concern
//! that agent, even while the agent is unreachable. Kills are not replicated, so a caller repeats them after an election.

use std::collections::BTreeMap;

use proffer_proto::ids::CHOSEN_ID_BYTES_MAX;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::v1::{AgentId, KillPolicy, TaskId};

use crate::cluster::{Cluster, event_recording, proposals};
use crate::state::at_share::SharedLimit;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;

const KILLS: SharedLimit = SharedLimit {
    name: "the kills that wait for an agent",
    max: limit_for_share(20_000),
    remedy: "repeat the kill when the agent is back, or mark lost agents as gone",
};

#[derive(Debug, Default)]
pub(crate) struct PendingKills {
    /// The kills by the agent that they name, if any.
    by_agent: BTreeMap<Option<AgentSlot>, BTreeMap<(FrameworkSlot, TaskId), PendingKill>>,
    usage: Usage,
}

#[derive(Debug)]
struct PendingKill {
    policy: Option<KillPolicy>,
    is_from_operator: bool,
    tenant: Tenant,
}

/// A kill of a task that the leader does not know.
#[derive(Debug)]
pub(crate) struct KillRequest<'a> {
    pub(crate) framework: FrameworkSlot,
    pub(crate) task_id: &'a TaskId,
    pub(crate) agent_id: Option<&'a AgentId>,
    pub(crate) policy: Option<KillPolicy>,
    pub(crate) is_from_operator: bool,
}

#[derive(Debug)]
pub(crate) enum NotKept {
    /// No agent can return with this task.
    NoSuchTask,
    AtShare(String),
}

impl PendingKills {
    fn take(&mut self, agent: Option<AgentSlot>, key: &(FrameworkSlot, TaskId)) -> Option<PendingKill> {
        let kill = self.by_agent.get_mut(&agent)?.remove(key)?;
        self.usage.release(&kill.tenant, 1);
        Some(kill)
    }

    fn remove_agent(&mut self, agent: Option<AgentSlot>) {
        for kill in self.by_agent.remove(&agent).unwrap_or_default().values() {
            self.usage.release(&kill.tenant, 1);
        }
    }

    pub(super) fn remove_framework(&mut self, framework: FrameworkSlot) {
        for kills in self.by_agent.values_mut() {
            for (_, kill) in kills.extract_if(.., |(owner, _), _| *owner == framework) {
                self.usage.release(&kill.tenant, 1);
            }
        }
    }
}

/// Keeps a kill if an agent may still return with its task.
pub(crate) fn keep(cluster: &mut Cluster, step: &Step<'_>, request: &KillRequest<'_>) -> Result<(), NotKept> {
    let framework = &cluster.frameworks[request.framework];
    if request.task_id.value.len() > CHOSEN_ID_BYTES_MAX || framework.completed.contains(request.task_id) {
        return Err(NotKept::NoSuchTask);
    }
    let agent = match request.agent_id.map(|id| cluster.agent_ids.get(id)) {
        Some(Some(agent)) if !cluster.agents[*agent].has_reported_tasks => Some(*agent),
        None if !have_all_agents_reported(cluster) => None,
        _ => return Err(NotKept::NoSuchTask),
    };

    let tenant = step.registry.access.tenant_of(framework.info.principal());
    let key = (request.framework, request.task_id.clone());
    let pending = &mut cluster.pending_kills;
    let earlier = pending.take(agent, &key);
    if earlier.is_none() {
        let at_share = &mut cluster.allocation.at_share;
        let checked = at_share.check(step.now, (KILLS, &pending.usage), &tenant, 1);
        checked.map_err(NotKept::AtShare)?;
    }
    pending.usage.add(&tenant, 1);
    let kill = PendingKill {
        policy: request.policy,
        is_from_operator: request.is_from_operator || earlier.is_some_and(|kill| kill.is_from_operator),
        tenant,
    };
    pending.by_agent.entry(agent).or_default().insert(key, kill);
    Ok(())
}

/// Moves the kills of a newly reported task to its record. They are sent at the end of the agent's registration.
pub(super) fn on_task_adopted(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot) {
    if cluster.pending_kills.usage.total() == 0 {
        return;
    }
    let task = &cluster.tasks[slot];
    let key = (task.framework, task.record.id());
    let is_active = !task.state().is_terminal();
    for agent in [Some(task.agent), None] {
        let Some(kill) = cluster.pending_kills.take(agent, &key).filter(|_| is_active) else {
            continue;
        };
        cluster.tasks[slot].pending_kill = Some(Box::new(kill.policy));
        if kill.is_from_operator {
            let event = event_recording::task_killed(cluster, step, slot);
            proposals::record_event(cluster, step, event);
        }
    }
}

/// Drops the kills that can no longer find a task, after an agent has reported its tasks or was removed.
pub(super) fn on_agent_resolved(cluster: &mut Cluster, agent: AgentSlot) {
    cluster.pending_kills.remove_agent(Some(agent));
    if cluster.pending_kills.by_agent.contains_key(&None) && have_all_agents_reported(cluster) {
        cluster.pending_kills.remove_agent(None);
    }
}

fn have_all_agents_reported(cluster: &Cluster) -> bool {
    cluster.agents.values().all(|agent| agent.has_reported_tasks)
}

/// Checks that every kill waits for an agent, belongs to a framework, and is counted.
pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    let mut count = 0;
    for (agent, kills) in &cluster.pending_kills.by_agent {
        let is_waiting = match agent {
            Some(slot) => cluster.agents.get(*slot).is_some_and(|agent| !agent.has_reported_tasks),
            None => !have_all_agents_reported(cluster),
        };
        for (framework, task_id) in kills.keys() {
            if !is_waiting || cluster.frameworks.get(*framework).is_none() {
                return Err(format!("the pending kill of task {task_id} can never be sent"));
            }
            count += 1;
        }
    }
    if count != cluster.pending_kills.usage.total() {
        return Err("the pending kills do not match their teams' usage".to_owned());
    }
    Ok(())
}
