//! Draining and deactivation of agents.
//!
//! Deactivation stops an agent's offers. Draining also kills its tasks, so that the machine can be taken out of
//! service. Both states are stored in the registry (as `Standing`), so they survive failovers and disconnections. An
//! operator can reactivate the agent at any time.
//!
//! A task with [`ORDERED_DRAIN_LABEL`] is left to its scheduler, which stops the task once its service can tolerate
//! losing that instance. The drain kills such a task only after `max_grace_period`. If the task also has
//! [`STATELESS_LABEL`], it gets a head start over the agent's other tasks, which could take the room for its move.
//!
//! ```text
//! (offered) --DRAIN_AGENT--> draining --tasks and then executors ended, updates acknowledged--> drained [--mark_gone--> gone]
//! (offered) --DEACTIVATE_AGENT--> deactivated
//! draining, drained, deactivated --REACTIVATE_AGENT--> (offered)
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::lifecycle::{ORDERED_DRAIN_LABEL, STATELESS_LABEL};
use proffer_proto::v1::master::call::DrainAgent;
use proffer_proto::v1::{self, DrainConfig, DrainState};

use crate::allocation;
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, RETRY_DELAY, propose};
use crate::cluster::{Cluster, agents};
use crate::state::effect::Answer;
use crate::state::input::{ConnectionId, RequestId};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::task::Task;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{executor, feature_level};

/// The longest time for which a drain kills nothing while stateless tasks move. It is limited because their
/// replacements may need the quota that the other tasks use.
const HEAD_START_MAX: Duration = Duration::from_secs(30);
/// The interval at which a drain checks whether the stateless tasks have moved.
const HEAD_START_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DrainRequest {
    Drain(DrainConfig),
    Deactivate,
    Reactivate,
}

pub(crate) fn parse_config(call: &DrainAgent) -> Result<DrainConfig, Rejection> {
    let grace = call.max_grace_period.map(|grace| {
        let negative = grace.seconds < 0 || grace.nanos < 0 || grace.nanos >= 1_000_000_000;
        let span = u64::try_from(grace.seconds).map(|seconds| Duration::new(seconds, grace.nanos.unsigned_abs()));
        let nanoseconds = span.ok().and_then(|span| i64::try_from(span.as_nanos()).ok());
        match nanoseconds.filter(|_| !negative) {
            Some(nanoseconds) => Ok(v1::DurationInfo { nanoseconds }),
            None => {
                let problem = format!("is {} s and {} ns", grace.seconds, grace.nanos);
                let accepted = "a duration of zero or more, up to 292 years, with 0 to 999999999 ns";
                Err(Rejection::new("max_grace_period", problem, accepted))
            }
        }
    });
    Ok(DrainConfig {
        max_grace_period: grace.transpose()?,
        mark_gone: call.mark_gone,
    })
}

pub(crate) fn handle_request(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    id: &v1::AgentId,
    drain_request: DrainRequest,
    request: RequestId,
) {
    if let Err(reason) = feature_level::require(step, 2, "draining or deactivating an agent") {
        return step.effects.answer(request, Answer::FailedPrecondition(reason));
    }
    let slot = match agents::find(cluster, id) {
        Ok(slot) => slot,
        Err(unknown) => return step.effects.answer(request, Answer::Rejected(unknown)),
    };
    let agent = &mut cluster.agents[slot];
    if agent.change_pending {
        return cluster.agent_queues.push(slot, Deferred::Drain(drain_request, request));
    }
    let current = &agent.drain_state;
    let desired = match drain_request {
        DrainRequest::Drain(config) => {
            let unchanged = current.drain.as_ref().filter(|drain| drain.config == config).cloned();
            let drain = unchanged.unwrap_or(wire::Drain {
                config,
                started_ms: step.now.as_millis_i64(),
                drained: None,
            });
            wire::Standing {
                deactivated: Some(true),
                drain: Some(drain),
            }
        }
        DrainRequest::Deactivate => wire::Standing {
            deactivated: Some(true),
            ..*current
        },
        DrainRequest::Reactivate => wire::Standing::default(),
    };
    if *current == desired {
        return step.effects.answer(request, Answer::Accepted);
    }
    propose_state(cluster, step, slot, desired, Some(request));
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Draining {
    /// True once the executors were asked to shut down.
    shutdown_sent: bool,
    /// True if the last proposal for this agent failed to commit, and waits for its retry.
    retry_pending: bool,
}

fn propose_state(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    drain_state: wire::Standing,
    request: Option<RequestId>,
) {
    let agent = &mut cluster.agents[slot];
    agent.change_pending = true;
    let change = wire::SetStanding {
        agent_id: agent.id.clone(),
        standing: drain_state,
    };
    propose(
        cluster,
        step,
        Body::SetStanding(change),
        Proposal::SetDrainState(slot, request),
    );
}

/// Applies a committed drain, deactivation or reactivation.
pub(crate) fn on_committed(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, request: Option<RequestId>) {
    if let Some(request) = request {
        step.effects.answer(request, Answer::Accepted);
    }
    let agent = &mut cluster.agents[slot];
    agent.change_pending = false;
    if let Some(current) = step.registry.agents.get(&agent.id) {
        agent.drain_state = current.standing.unwrap_or_default();
    }
    if !agent.is_offered() {
        allocation::deactivate_agent(cluster, step, slot);
    } else if agent.connection().is_some() {
        allocation::reactivate_agent(cluster, slot);
        cluster.waiting.mark_changed(slot);
    }
    allocation::sync_drain(cluster, slot);
    resume(cluster, step, slot);
    agents::run_deferred(cluster, step, slot);
}

/// Handles a dropped proposal. [`advance`] retries after a delay, since an immediate retry would be dropped too.
pub(crate) fn on_dropped(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    if let Some(draining) = cluster.draining.get_mut(&slot) {
        draining.retry_pending = true;
        cluster.timers.set(Timer::Drain(slot), step.now.plus(RETRY_DELAY));
    }
}

pub(crate) fn retry(cluster: &mut Cluster, slot: AgentSlot) {
    if let Some(draining) = cluster.draining.get_mut(&slot) {
        draining.retry_pending = false;
    }
}

/// Kills the tasks of a draining agent. Called when the drain starts, and again after a reregistration or failover.
pub(crate) fn resume(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    cluster.timers.cancel(Timer::DrainDeadline(slot));
    let agent = &cluster.allocation.base.agents[slot];
    let Some(drain) = agent.drain_state.drain else {
        cluster.draining.remove(&slot);
        return;
    };
    let config = drain.config;
    if drain.drained() && !config.mark_gone() {
        cluster.draining.remove(&slot);
        return;
    }
    cluster.draining.insert(slot, Draining::default());
    kill_tasks(cluster, step, slot);
}

/// Kills the tasks of a draining agent, except those that are still left to their schedulers.
pub(crate) fn kill_tasks(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    let drain = agent.drain_state.drain.filter(|drain| !drain.drained());
    let (Some(drain), Some(connection)) = (drain, agent.connection()) else {
        return;
    };
    let started_at = Timestamp::from_millis_i64(drain.started_ms);
    let deadline = drain.config.max_grace_period.map(|grace| {
        let grace = Duration::from_nanos(grace.nanoseconds.unsigned_abs());
        started_at.plus(grace)
    });
    let is_overdue = deadline.is_some_and(|at| at <= step.now);
    let tasks = agent.tasks.iter().map(|task| &cluster.tasks[*task]);
    let tasks: Vec<&Task> = tasks.filter(|task| !task.state().is_terminal()).collect();

    let may_wait = !is_overdue && step.now.since(started_at) < HEAD_START_MAX;
    if may_wait && tasks.iter().copied().any(moves_first) {
        let next_check = step.now.plus(HEAD_START_CHECK_INTERVAL);
        let next_check = deadline.map_or(next_check, |deadline| deadline.min(next_check));
        cluster.timers.set(Timer::DrainDeadline(slot), next_check);
        return;
    }

    // Killing one task of a group kills the whole group, so a task with the ordered drain label protects all tasks of
    // its executor.
    let executor_of = |task: &Task| (task.framework, task.record.executor());
    let ordered = tasks
        .iter()
        .filter(|task| !is_overdue && has_flag(task, ORDERED_DRAIN_LABEL));
    let spared: BTreeSet<_> = ordered.map(|task| executor_of(task)).collect();
    for task in tasks {
        if spared.contains(&executor_of(task)) {
            continue;
        }
        let kill = link::Kill {
            framework_id: cluster.frameworks[task.framework].id.clone(),
            task_id: task.record.id(),
            kill_policy: None,
            drain: Some(drain.config),
            is_preemption: None,
        };
        step.effects.send_agent(connection, ToAgent::Kill(kill));
    }
    if let Some(deadline) = deadline.filter(|_| !spared.is_empty()) {
        cluster.timers.set(Timer::DrainDeadline(slot), deadline);
    }
}

fn moves_first(task: &Task) -> bool {
    has_flag(task, ORDERED_DRAIN_LABEL) && has_flag(task, STATELESS_LABEL)
}

fn has_flag(task: &Task, key: &str) -> bool {
    let labels = task.record.task().labels.unwrap_or_default().labels;
    labels.iter().any(|label| label.key == key && label.value() == "true")
}

/// Marks empty agents as drained, and drained agents as gone if that was requested.
pub(crate) fn advance(cluster: &mut Cluster, step: &mut Step<'_>) {
    if cluster.draining.is_empty() {
        return;
    }
    for (slot, mut draining) in cluster.draining.clone() {
        let Some(agent) = cluster.agents.get(slot) else {
            cluster.draining.remove(&slot);
            continue;
        };
        if draining.retry_pending || agent.change_pending {
            continue;
        }
        if agent.drain_state.drain.is_some_and(|drain| drain.drained()) {
            let id = agent.id.clone();
            agents::mark_gone(cluster, step, &id, None);
            continue;
        }
        let empty = agent.tasks.is_empty() && agent.orphans.is_empty();
        let Some(connection) = agent.connection().filter(|_| empty) else {
            continue;
        };
        if !agent.executors.is_empty() {
            if !draining.shutdown_sent {
                for key in agent.executors.keys() {
                    shut_down_executor(step, connection, key);
                }
                draining.shutdown_sent = true;
                cluster.draining.insert(slot, draining);
            }
            continue;
        }
        let mut drain_state = agent.drain_state;
        if let Some(drain) = &mut drain_state.drain {
            drain.drained = Some(true);
        }
        propose_state(cluster, step, slot, drain_state, None);
    }
}

fn shut_down_executor(step: &mut Step<'_>, connection: ConnectionId, key: &executor::Key) {
    let (framework_id, executor_id) = key.clone();
    let shutdown = link::ShutdownExecutor {
        framework_id,
        executor_id,
    };
    step.effects.send_agent(connection, ToAgent::ShutdownExecutor(shutdown));
}

/// Returns an agent's drain state for the operator API, and the start time.
pub(crate) fn info(drain_state: &wire::Standing) -> Option<(v1::DrainInfo, Timestamp)> {
    let drain = drain_state.drain.as_ref()?;
    let state = if drain.drained() {
        DrainState::Drained
    } else {
        DrainState::Draining
    };
    let info = v1::DrainInfo {
        state: state.into(),
        config: drain.config,
    };
    Some((info, Timestamp::from_millis_i64(drain.started_ms)))
}
