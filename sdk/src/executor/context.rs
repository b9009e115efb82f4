//! The context passed to an executor's handlers.

use proffer_proto::v1::executor::event::Subscribed;
use proffer_proto::v1::{ExecutorId, FrameworkId, TaskId, TaskInfo, TaskState, TaskStatus, task_status};
use proffer_units::unix_time;

use super::options::Options;
use super::outbound::Outbound;
use crate::messages::Sender;

/// A handler's access to the executor's tasks and outgoing updates. Updates are sent after the handler returns, and
/// kept until they are acknowledged.
#[derive(Debug)]
pub struct Context<M> {
    executor_id: ExecutorId,
    framework_id: FrameworkId,
    pub(super) subscribed: Option<Subscribed>,
    pub(super) connected: bool,
    pub(super) outbound: Outbound,
    pub(super) stopping: bool,
    sender: Sender<M>,
}

impl<M> Context<M> {
    pub(super) fn new(options: &Options, sender: Sender<M>) -> Self {
        Context {
            executor_id: options.executor_id.clone(),
            framework_id: options.framework_id.clone(),
            subscribed: None,
            connected: false,
            outbound: Outbound::default(),
            stopping: false,
            sender,
        }
    }

    /// Returns the executor's id.
    pub fn executor_id(&self) -> &ExecutorId {
        &self.executor_id
    }

    /// Returns the framework's id.
    pub fn framework_id(&self) -> &FrameworkId {
        &self.framework_id
    }

    /// Returns the executor, framework and agent info from SUBSCRIBED, or `None` before the first subscription.
    pub fn subscribed(&self) -> Option<&Subscribed> {
        self.subscribed.as_ref()
    }

    /// Returns true if the executor is currently subscribed.
    pub fn is_connected(&self) -> bool {
        self.connected
    }

    /// Returns the non-terminal tasks.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskInfo> {
        self.outbound.tasks()
    }

    /// Looks up a non-terminal task.
    pub fn task(&self, task_id: &TaskId) -> Option<&TaskInfo> {
        self.outbound.task(task_id)
    }

    /// Returns a sender that delivers to [`Executor::message`](super::Executor::message) from other tasks.
    pub fn sender(&self) -> Sender<M> {
        self.sender.clone()
    }

    /// Creates a status to fill in and pass to [`Context::update`].
    pub fn status(&self, task_id: &TaskId, state: TaskState) -> TaskStatus {
        TaskStatus {
            task_id: task_id.clone(),
            state: state.into(),
            executor_id: Some(self.executor_id.clone()),
            source: Some(task_status::Source::Executor.into()),
            ..Default::default()
        }
    }

    /// Queues a status update, and fills in its uuid and timestamp. An update for an unknown or terminated task is
    /// ignored with a warning.
    ///
    /// An update above 4 MiB is replaced by a `TASK_FAILED` that names the limit. If it was not terminal,
    /// [`Executor::kill`](super::Executor::kill) is called first.
    pub fn update(&mut self, mut status: TaskStatus) {
        status.uuid = Some(uuid::Uuid::new_v4().as_bytes().to_vec());
        status.timestamp.get_or_insert_with(|| unix_time::now().as_secs_f64());
        let (task_id, state) = (status.task_id.clone(), status.state());
        if !self.outbound.update(status) {
            let state = state.as_str_name();
            tracing::warn!(
                task_id = task_id.value,
                state,
                "ignoring an update for an unknown or terminated task"
            );
        }
    }

    /// Reports `TASK_RUNNING`.
    pub fn running(&mut self, task_id: &TaskId) {
        self.update(self.status(task_id, TaskState::TaskRunning));
    }

    /// Reports `TASK_FINISHED`.
    pub fn finished(&mut self, task_id: &TaskId) {
        self.update(self.status(task_id, TaskState::TaskFinished));
    }

    /// Reports `TASK_FAILED`.
    pub fn failed(&mut self, task_id: &TaskId, message: impl Into<String>) {
        self.update(TaskStatus {
            message: Some(message.into()),
            ..self.status(task_id, TaskState::TaskFailed)
        });
    }

    /// Reports `TASK_KILLED`.
    pub fn killed(&mut self, task_id: &TaskId) {
        self.update(self.status(task_id, TaskState::TaskKilled));
    }

    /// Sends data to the framework, at most once.
    pub fn message(&mut self, data: impl Into<Vec<u8>>) {
        self.outbound.message(data.into());
    }

    /// Ends the run once every update is acknowledged.
    pub fn stop(&mut self) {
        self.stopping = true;
    }
}
