//! ACCEPT calls in progress. A call pauses at each reservation or volume operation until that operation is committed to
//! the registry.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, OperationState, TaskState};

use crate::allocation::launch::Launcher;
use crate::allocation::withheld_resources;
use crate::cluster::deferred::{Continuation, Deferred};
use crate::cluster::{Cluster, operation_status};
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

#[derive(Debug)]
pub(crate) struct PendingAccept {
    pub(crate) launcher: Launcher,
    /// The filter duration for unused resources.
    pub(crate) filter_duration: Duration,
    /// The remaining operations, with their indices in the call.
    pub(crate) operations: VecDeque<(usize, Operation)>,
    /// The offered resources, if the call has reservation or volume operations. Only the unused part of these gets an
    /// offer filter. Newly created reservations and volumes get none, because the scheduler is waiting to be offered
    /// them.
    pub(crate) offered: Option<Resources>,
}

impl PendingAccept {
    /// Returns the remaining tasks, in groups that are launched atomically.
    pub(crate) fn waiting(&self) -> Vec<Vec<v1::TaskId>> {
        let mut waiting = Vec::new();
        for (_, operation) in &self.operations {
            let tasks = tasks_of(operation).iter().map(|info| info.task_id.clone());
            match operation.launch_group {
                Some(_) => waiting.push(tasks.collect()),
                None => waiting.extend(tasks.map(|task| vec![task])),
            }
        }
        waiting
    }

    /// Removes tasks that were killed before their launch.
    pub(crate) fn remove_killed(&mut self, killed: &BTreeSet<v1::TaskId>) {
        for (_, operation) in &mut self.operations {
            if let Some(launch) = &mut operation.launch {
                launch.task_infos.retain(|info| !killed.contains(&info.task_id));
            }
        }
        self.operations.retain(|(_, operation)| {
            let mut group = operation.launch_group.iter().flat_map(|group| &group.task_group.tasks);
            !group.any(|info| killed.contains(&info.task_id))
        });
    }

    /// Returns the ids of the remaining operations.
    pub(crate) fn ids(&self) -> Vec<v1::OperationId> {
        self.operations.iter().filter_map(|(_, next)| next.id.clone()).collect()
    }

    /// Reports an operation of this call that was not applied.
    pub(crate) fn report(
        &self,
        cluster: &Cluster,
        step: &mut Step<'_>,
        operation: &Operation,
        state: OperationState,
        message: &str,
    ) {
        let (framework, agent) = (self.launcher.framework, Some(self.launcher.agent));
        operation_status::report_not_applied(cluster, step, framework, agent, operation, state, message.to_owned());
    }
}

pub(crate) const AGENT_DISCONNECTED: &str = "the agent disconnected while the call was waiting";

/// Drops the remaining tasks and operations of an ACCEPT.
pub(crate) fn abandon(cluster: &Cluster, step: &mut Step<'_>, pending_accept: &PendingAccept, message: &str) {
    let slot = pending_accept.launcher.framework;
    for (_, operation) in &pending_accept.operations {
        let (reason, state) = (Reason::AgentDisconnected, OperationState::OperationDropped);
        drop_tasks(cluster, step, slot, std::slice::from_ref(operation), reason, message);
        pending_accept.report(cluster, step, operation, state, message);
    }
}

/// Returns the tasks that an operation launches.
pub(crate) fn tasks_of(operation: &Operation) -> &[v1::TaskInfo] {
    match (&operation.launch, &operation.launch_group) {
        (Some(launch), _) => &launch.task_infos,
        (None, Some(group)) => &group.task_group.tasks,
        (None, None) => &[],
    }
}

/// Sends TASK_DROPPED for all tasks in these operations.
pub(crate) fn drop_tasks(
    cluster: &Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    operations: &[Operation],
    reason: Reason,
    message: &str,
) {
    let state = cluster.frameworks[slot].compatible_state(TaskState::TaskDropped);
    for info in operations.iter().flat_map(tasks_of) {
        let mut status = scheduler_events::master_status(step.now, &info.task_id, state, Some(reason), message);
        status.agent_id = Some(info.agent_id.clone());
        send::event(cluster, step, slot, scheduler_events::update(status));
    }
}

/// Frees the resources that were withheld while the ACCEPT waited, and removes the tasks that were killed meanwhile.
/// Returns false if the framework was removed.
pub(crate) fn release(cluster: &mut Cluster, withheld: WithheldNumber, pending_accept: &mut PendingAccept) -> bool {
    let Some(withheld) = withheld_resources::release(cluster, withheld) else {
        return false;
    };
    pending_accept.remove_killed(&withheld.killed);
    withheld.owner.is_some()
}

/// Abandons the queued ACCEPT calls of a disconnected agent.
pub(crate) fn abandon_queued(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    for deferred in cluster.agent_queues.take(slot) {
        match deferred {
            Deferred::Continue(Continuation::Accept(withheld, mut pending_accept)) => {
                if release(cluster, withheld, &mut pending_accept) {
                    abandon(cluster, step, &pending_accept, AGENT_DISCONNECTED);
                }
            }
            other => cluster.agent_queues.push(slot, other),
        }
    }
}
