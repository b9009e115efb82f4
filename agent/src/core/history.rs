//! The records of tasks for the history, which outlives them.

use proffer_proto::internal::task_search::{microseconds, role_of};
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{Owner, Record, Sandboxes};
use proffer_proto::v1;

use super::{Core, Effect, Task, TaskName, Timestamp};
use crate::storage::checkpoint::record::RecordBody;

/// Journals the record of a task that is about to get this status, if the status is terminal.
pub(super) fn record_end(
    core: &Core,
    now: Timestamp,
    name: &TaskName,
    status: &v1::TaskStatus,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get(name).filter(|_| status.state().is_terminal()) else {
        return;
    };
    let mut record = describe(core, name, task, status.clone());
    // An executor's timestamp may be wrong.
    let ended_us = microseconds(status.timestamp().min(now.seconds()));
    record.ended_us = Some(ended_us.max(record.started_us()));
    let is_from_agent = status.source() == v1::task_status::Source::Agent;
    // The state of the sandbox once its directory is missing.
    record.set_sandbox(
        match task.is_starting() && is_from_agent && status.exit_status.is_none() {
            true => Sandbox::NeverCreated,
            false => Sandbox::Collected,
        },
    );
    effects.push(Effect::Checkpoint(RecordBody::Finished(record).into()));
}

impl Core {
    /// Returns the active tasks that the master no longer lists, because their framework was removed.
    pub(crate) fn unlisted_tasks(&self) -> Vec<Record> {
        let muted = self.tasks.iter().filter(|(_, task)| task.muted && task.is_alive());
        let record = |(name, task): (&TaskName, &Task)| {
            let status = v1::TaskStatus {
                task_id: task.info.task_id.clone(),
                state: v1::TaskState::TaskKilling.into(),
                ..v1::TaskStatus::default()
            };
            describe(self, name, task, status)
        };
        muted.map(record).collect()
    }

    /// Returns the owners of the active tasks and executors among these sandboxes.
    pub(crate) fn active_owners(&self, sandboxes: &Sandboxes) -> Vec<Owner> {
        let is_covered = |framework: &String, executor: &String| {
            *framework == sandboxes.framework_id && sandboxes.executor_id.as_ref().is_none_or(|id| id == executor)
        };
        let tasks = self.tasks.iter();
        let tasks =
            tasks.filter(|(name, task)| is_covered(&name.framework, task.executor.as_ref().unwrap_or(&name.task)));
        let executors = self.executors.iter();
        let executors = executors.filter(|(name, _)| is_covered(&name.framework, &name.executor));
        let roles = tasks.map(|(_, task)| role_of(&task.info.resources));
        // An executor without resources has the role of its tasks.
        let executor_roles = executors.filter_map(|(_, executor)| role_of(&executor.info.resources));
        let framework = self.frameworks.get(&sandboxes.framework_id);
        let owner = |role: Option<&str>| Owner {
            role: role.map(str::to_owned),
            principal: framework.and_then(|framework| framework.principal.clone()),
        };
        roles.chain(executor_roles.map(Some)).map(owner).collect()
    }
}

fn describe(core: &Core, name: &TaskName, task: &Task, mut status: v1::TaskStatus) -> Record {
    // An executor may report any container, but the sandbox belongs to this one.
    status.container_status.get_or_insert_default().container_id = Some(task.container.to_wire());
    let framework = core.frameworks.get(&name.framework);
    let mut record = Record {
        task: v1::Task {
            state: status.state,
            statuses: vec![status],
            ..task.to_wire(name, core.user_of(&name.framework, &task.info))
        },
        role: role_of(&task.info.resources).map(str::to_owned),
        framework_name: framework.map(|framework| framework.name.clone()),
        principal: framework.and_then(|framework| framework.principal.clone()),
        hostname: Some(core.settings.agent.hostname.clone()),
        started_us: Some(microseconds(task.launched_at.seconds())),
        ..Record::default()
    };
    record.abridge();
    record
}
