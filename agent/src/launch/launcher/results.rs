//! The steps of a launch and of an exit that concern a task's results: its declared outputs and its logs.

use std::sync::Arc;

use proffer_proto::results::{self, Declaration};
use proffer_proto::v1::TaskState;
use tokio::sync::{mpsc, oneshot, watch};

use super::{Launcher, invalid, overload};
use crate::core::{Core, EXITED_PID, FailureKind, LaunchFailure, LaunchRequest, Phase};
use crate::event::Event;
use crate::launch::task_spec;
use crate::spec::{CommittedOutputs, ContainerId, OutputsError, Recovered};
use crate::storage::checkpoint::record::Cause;
use crate::storage::results::FinishedTask;

pub(crate) fn has_outputs(core: &Core, container: &ContainerId) -> bool {
    let task = core.task_in(container);
    task.is_some_and(|(_, task)| results::has_outputs(&task.info))
}

pub(crate) fn is_committing(core: &Core, container: &ContainerId) -> bool {
    let task = core.task_in(container);
    task.is_some_and(|(_, task)| task.phase == Phase::Running { pid: EXITED_PID })
}

/// Reports a container that has succeeded while no agent ran as still running, if its task has outputs. The driver then
/// sees the exit, and commits them.
pub(crate) fn defer_exit(core: &Core, container: &ContainerId, recovered: Recovered) -> Recovered {
    let phase = core.task_in(container).map(|(_, task)| task.phase);
    let may_succeed = phase == Some(Phase::Recovering { termination: None }) && has_outputs(core, container);
    match recovered {
        Recovered::Exited(exit) if exit.code == Some(0) && may_succeed => Recovered::Running { pid: EXITED_PID },
        recovered => recovered,
    }
}

/// Returns the task of a released container, if it has failed and its logs must be kept.
pub(crate) fn failed_task(core: &Core, container: &ContainerId) -> Option<Box<FinishedTask>> {
    let (_, task) = core.task_in(container)?;
    let has_failed = task.latest != TaskState::TaskFinished;
    has_failed.then(|| finished_task(core, container))?.map(Box::new)
}

fn finished_task(core: &Core, container: &ContainerId) -> Option<FinishedTask> {
    let (name, task) = core.task_in(container)?;
    if task.executor.is_some() || task.muted {
        return None;
    }
    Some(FinishedTask {
        declaration: Declaration::of(&task.info).ok()??,
        framework: name.framework.clone(),
        task: name.task.clone(),
        container: container.0.clone(),
        role: task_spec::allocation_role(&task.info.resources)
            .unwrap_or("*")
            .to_owned(),
    })
}

impl Launcher {
    /// Refuses a task whose results could not be kept.
    pub(super) fn admit_results(&self, request: &LaunchRequest) -> Result<(), LaunchFailure> {
        if Declaration::of(&request.task).map_err(invalid)?.is_none() {
            return Ok(());
        }
        if request.executor.is_some() {
            return Err(invalid("labels: only a command task can declare results".to_owned()));
        }
        overload::admit()?;
        if !results::has_outputs(&request.task) {
            return Ok(());
        }
        let role = task_spec::allocation_role(&request.task.resources).unwrap_or("*");
        let kind = FailureKind::NoRoom;
        self.results
            .admit(role)
            .map_err(|message| LaunchFailure { kind, message })
    }

    /// Commits the outputs of a container that has exited with code 0. Returns `None` if its task was being killed.
    /// [`Launcher::cancel`] stops it.
    pub(crate) async fn commit_outputs(
        self: &Arc<Self>,
        container: &ContainerId,
        events: &mpsc::Sender<Event>,
    ) -> Option<Result<CommittedOutputs, OutputsError>> {
        let id = container.clone();
        let (query, response) = Event::inspect(move |core| match core.task_in(&id)?.1.phase {
            Phase::Terminating(termination)
                if termination.pid != EXITED_PID || termination.cause == Cause::CompletionTime =>
            {
                None
            }
            _ => finished_task(core, &id),
        });
        events.send(query).await.ok()?;
        let task = response.await.ok()??;
        let (cancel, cancelled) = watch::channel(false);
        self.cancellations.lock().insert(container.clone(), cancel);
        let (launcher, (reply, committed)) = (Arc::clone(self), oneshot::channel());
        let commit = move || drop(reply.send(launcher.results.commit(&launcher.disk, &task, &|| !*cancelled.borrow())));
        // It has its own thread, so that large outputs do not occupy the runtime's small pool of blocking threads.
        let thread = std::thread::Builder::new().name("outputs".into()).stack_size(1 << 20);
        let committed = match thread.spawn(commit) {
            Ok(_) => committed.await.map_err(|_| "internal error".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        self.cancellations.lock().remove(container);
        let failed = |error| {
            Err(OutputsError::Failed(format!(
                "its outputs could not be stored: {error}"
            )))
        };
        Some(committed.unwrap_or_else(failed))
    }
}
