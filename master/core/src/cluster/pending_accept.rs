//! ACCEPT calls that are not carried out to the end yet.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, OperationState, TaskState};

use crate::allocation::launch::Launcher;
use crate::allocation::parked_resources;
use crate::cluster::deferred::{Continuation, Deferred};
use crate::cluster::{Cluster, operation_status};
use crate::state::sequence_numbers::ParkedNumber;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// An ACCEPT that is being carried out.
#[derive(Debug)]
pub(crate) struct Acceptance {
    pub(crate) launcher: Launcher,
    /// For how long what is left over is refused.
    pub(crate) refusal: Duration,
    /// What is left to do, each with its place in the call.
    pub(crate) operations: VecDeque<(usize, Operation)>,
    /// What was offered, where operations make something else of it: that is not refused with what is left over, as the scheduler
    /// waits for it.
    pub(crate) offered: Option<Resources>,
}

impl Acceptance {
    /// The tasks that are left to launch, those together that are launched together or not at all.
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

    /// Some of its tasks were killed before they were launched.
    pub(crate) fn forget(&mut self, killed: &BTreeSet<v1::TaskId>) {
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

    /// The ids of the operations that are left to do.
    pub(crate) fn ids(&self) -> Vec<v1::OperationId> {
        self.operations.iter().filter_map(|(_, next)| next.id.clone()).collect()
    }
}

/// What is left of an ACCEPT will not be done.
pub(crate) fn abandon(cluster: &Cluster, step: &mut Step<'_>, acceptance: &Acceptance, message: &str) {
    let (slot, agent) = (acceptance.launcher.framework, acceptance.launcher.agent);
    for (_, operation) in &acceptance.operations {
        let (reason, state) = (Reason::AgentDisconnected, OperationState::OperationDropped);
        drop_tasks(cluster, step, slot, std::slice::from_ref(operation), reason, message);
        operation_status::undone(cluster, step, slot, Some(agent), operation, state, message.to_owned());
    }
}

/// The tasks that an operation is to launch.
pub(crate) fn tasks_of(operation: &Operation) -> &[v1::TaskInfo] {
    match (&operation.launch, &operation.launch_group) {
        (Some(launch), _) => &launch.task_infos,
        (None, Some(group)) => &group.task_group.tasks,
        (None, None) => &[],
    }
}

/// Nothing of it was launched.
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
        let mut status = scheduler_events::by_master(step.now, &info.task_id, state, Some(reason), message);
        status.agent_id = Some(info.agent_id.clone());
        send::event(cluster, step, slot, scheduler_events::update(status));
    }
}

/// What was held for an ACCEPT is free; its tasks that were killed meanwhile are not launched any more. Says whether its framework
/// is still there.
pub(crate) fn release(cluster: &mut Cluster, parked: ParkedNumber, acceptance: &mut Acceptance) -> bool {
    let Some(parked) = parked_resources::unpark(cluster, parked) else {
        return false;
    };
    acceptance.forget(&parked.killed);
    parked.owner.is_some()
}

/// An agent is away, and so is what waits in its queue to be accepted.
pub(crate) fn give_up_waiting(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    for deferred in cluster.agent_queues.take(slot) {
        match deferred {
            Deferred::Continue(Continuation::Accept(parked, mut acceptance)) => {
                if release(cluster, parked, &mut acceptance) {
                    abandon(cluster, step, &acceptance, "the agent has gone away meanwhile");
                }
            }
            other => cluster.agent_queues.push(slot, other),
        }
    }
}
