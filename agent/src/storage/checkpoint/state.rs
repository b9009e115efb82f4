//! The state that results from replaying the journal's records. The agent recovers from this state, and compaction
//! writes it back as a new journal.

use std::collections::{BTreeMap, VecDeque};

use proffer_proto::internal::link::Starts;
use proffer_proto::v1;

use super::record::{
    Agent, Boot, Cause, Checked, ExecutorLaunch, ExecutorName, ExecutorTermination, Launch, Lifecycle, Record,
    RecordBody, TaskLifecycle, TaskName, Termination, Update, Volumes,
};

/// The number of acknowledged update UUIDs that are kept for each task of a custom executor, to detect updates that the
/// executor resends.
pub const ACKNOWLEDGED_UUIDS_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SavedState {
    pub agent: Agent,
    /// The host's boot ID when the agent last ran.
    pub boot: Option<String>,
    pub frameworks: BTreeMap<String, v1::FrameworkInfo>,
    /// The tasks that were not removed.
    pub tasks: BTreeMap<TaskName, SavedTask>,
    /// The executors that have not terminated.
    pub executors: BTreeMap<ExecutorName, SavedExecutor>,
    /// The persistent volumes; `None` until the master first sends them.
    pub volumes: Option<Volumes>,
    pub starts: Option<Starts>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SavedExecutor {
    pub launch: ExecutorLaunch,
    /// The kill deadline and the cause, if it is being terminated.
    pub termination: Option<(u64, Cause)>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SavedTask {
    pub launch: Launch,
    /// The updates that are not acknowledged, oldest first.
    pub updates: VecDeque<v1::TaskStatus>,
    /// The kill deadline and the cause, if it is being terminated.
    pub termination: Option<(u64, Cause)>,
    /// True if the task's status updates are dropped, because no framework is left to receive them.
    pub muted: bool,
    /// Its latest check results; `None` before it runs, or without checks.
    pub checked: Option<Checked>,
    pub lifecycle: Lifecycle,
}

impl SavedTask {
    /// The newest state on disk; `None` before the first update.
    pub fn latest(&self) -> Option<v1::TaskState> {
        match self.updates.back() {
            Some(status) => Some(status.state()),
            None => self
                .launch
                .acknowledged
                .and_then(|state| v1::TaskState::try_from(state).ok()),
        }
    }
}

impl SavedState {
    /// Applies one record. A record about a removed task is ignored.
    pub fn apply(&mut self, record: Record) {
        match record.body {
            Some(RecordBody::Agent(agent)) => self.agent = agent,
            Some(RecordBody::Boot(boot)) => self.boot = Some(boot.id),
            Some(RecordBody::Framework(framework)) => {
                let id = framework.id.clone().unwrap_or_default().value;
                self.frameworks.insert(id, framework);
            }
            Some(RecordBody::Launch(launch)) => {
                let name = TaskName::new(&launch.framework, &launch.task.task_id.value);
                let task = SavedTask {
                    launch,
                    updates: VecDeque::new(),
                    termination: None,
                    muted: false,
                    checked: None,
                    lifecycle: Lifecycle::default(),
                };
                self.tasks.insert(name, task);
            }
            Some(RecordBody::Update(update)) => {
                let task = update.status.task_id.value.clone();
                if let Some(task) = self.tasks.get_mut(&TaskName::new(update.framework, task)) {
                    task.updates.push_back(update.status);
                }
            }
            Some(RecordBody::Acknowledged(name)) => {
                if let Some(task) = self.tasks.get_mut(&name)
                    && let Some(status) = task.updates.pop_front()
                {
                    task.launch.acknowledged = Some(status.state);
                    if let (Some(_), Some(uuid)) = (&task.launch.executor, status.uuid) {
                        remember_uuid(&mut task.launch.acknowledged_uuids, uuid);
                    }
                }
            }
            Some(RecordBody::Terminating(termination)) => {
                let cause = termination.cause();
                if let Some(task) = self.tasks.get_mut(&termination.task) {
                    task.termination = Some((termination.kill_at, cause));
                }
            }
            Some(RecordBody::Muted(name)) => {
                if let Some(task) = self.tasks.get_mut(&name) {
                    task.muted = true;
                    task.updates.clear();
                }
            }
            Some(RecordBody::Checked(checked)) => {
                if let Some(task) = self.tasks.get_mut(&checked.task) {
                    task.checked = Some(checked);
                }
            }
            Some(RecordBody::Lifecycle(record)) => {
                if let Some(task) = self.tasks.get_mut(&record.task) {
                    task.lifecycle = record.lifecycle;
                }
            }
            Some(RecordBody::TaskRemoved(name)) => {
                self.tasks.remove(&name);
                self.remove_framework_if_unused(&name.framework);
            }
            Some(RecordBody::Executor(launch)) => {
                let name = ExecutorName::new(&launch.framework, &launch.info.executor_id.value);
                self.executors.insert(
                    name,
                    SavedExecutor {
                        launch,
                        termination: None,
                    },
                );
            }
            Some(RecordBody::ExecutorTerminating(termination)) => {
                let cause = termination.cause();
                if let Some(executor) = self.executors.get_mut(&termination.executor) {
                    executor.termination = Some((termination.kill_at, cause));
                }
            }
            Some(RecordBody::Volumes(volumes)) => self.volumes = Some(volumes),
            Some(RecordBody::Starts(starts)) => self.starts = Some(starts),
            Some(RecordBody::ExecutorRemoved(name)) => {
                self.executors.remove(&name);
                self.remove_framework_if_unused(&name.framework);
            }
            Some(RecordBody::Finished(_)) | None => {}
        }
    }

    /// Returns the fewest records that reproduce this state.
    pub fn records(&self) -> Vec<Record> {
        let mut bodies = vec![RecordBody::Agent(self.agent.clone())];
        bodies.extend(self.boot.clone().map(|id| RecordBody::Boot(Boot { id })));
        bodies.extend(self.volumes.clone().map(RecordBody::Volumes));
        bodies.extend(self.starts.clone().map(RecordBody::Starts));
        bodies.extend(self.frameworks.values().cloned().map(RecordBody::Framework));
        for (name, executor) in &self.executors {
            bodies.push(RecordBody::Executor(executor.launch.clone()));
            bodies.extend(executor.termination.map(|(kill_at, cause)| {
                RecordBody::ExecutorTerminating(ExecutorTermination {
                    executor: name.clone(),
                    kill_at,
                    cause: cause.into(),
                })
            }));
        }
        for (name, task) in &self.tasks {
            bodies.push(RecordBody::Launch(task.launch.clone()));
            for status in &task.updates {
                bodies.push(RecordBody::Update(Update {
                    framework: name.framework.clone(),
                    status: status.clone(),
                }));
            }
            if let Some((kill_at, cause)) = task.termination {
                bodies.push(RecordBody::Terminating(Termination {
                    task: name.clone(),
                    kill_at,
                    cause: cause.into(),
                }));
            }
            bodies.extend(task.checked.clone().map(RecordBody::Checked));
            if task.lifecycle != Lifecycle::default() {
                bodies.push(RecordBody::Lifecycle(TaskLifecycle {
                    task: name.clone(),
                    lifecycle: task.lifecycle.clone(),
                }));
            }
            if task.muted {
                bodies.push(RecordBody::Muted(name.clone()));
            }
        }
        bodies.into_iter().map(Record::from).collect()
    }

    /// Removes a framework that has no tasks or executors left.
    fn remove_framework_if_unused(&mut self, framework: &str) {
        if !has_tasks_or_executors(framework, &self.tasks, &self.executors) {
            self.frameworks.remove(framework);
        }
    }
}

/// Returns true if the framework has a task or an executor.
pub(crate) fn has_tasks_or_executors<T, E>(
    framework: &str,
    tasks: &BTreeMap<TaskName, T>,
    executors: &BTreeMap<ExecutorName, E>,
) -> bool {
    // The smallest keys of this framework.
    let task = TaskName::new(framework, "");
    let executor = ExecutorName::new(framework, "");
    let task = tasks.range(task..).next();
    let executor = executors.range(executor..).next();
    task.is_some_and(|(name, _)| name.framework == framework)
        || executor.is_some_and(|(name, _)| name.framework == framework)
}

/// Adds a UUID, and drops the oldest beyond [`ACKNOWLEDGED_UUIDS_MAX`].
pub(crate) fn remember_uuid(acknowledged_uuids: &mut Vec<Vec<u8>>, uuid: Vec<u8>) {
    if acknowledged_uuids.len() >= ACKNOWLEDGED_UUIDS_MAX {
        acknowledged_uuids.remove(0);
    }
    acknowledged_uuids.push(uuid);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored form of the first version of this record. Never regenerate it.
    #[test]
    fn a_stored_lifecycle_record_is_read() {
        let bytes = b"\xaa\x01\x1c\x0a\x06\x0a\x01f\x12\x01t\x12\x12\x08\x01\x12\x02\x12\x00\
                      \x1a\x0a\x0a\x01a\x12\x05\x0a\x01e\x12\x00";
        let record = <Record as prost::Message>::decode(&bytes[..]).unwrap();
        let Some(RecordBody::Lifecycle(TaskLifecycle { task, lifecycle })) = record.body else {
            panic!("{record:?}");
        };
        assert_eq!(task, TaskName::new("f", "t"));
        assert!(lifecycle.is_removed() && lifecycle.before_stop.is_some());
        let command = &lifecycle.commands[0];
        assert_eq!((&*command.id, command.outcome.as_ref().unwrap().error()), ("a", "e"));
    }

    #[test]
    fn compaction_keeps_the_image() {
        let name = TaskName::new("f", "t");
        let mut saved = SavedState::default();
        let status = v1::TaskStatus {
            task_id: v1::TaskId { value: "t".into() },
            state: v1::TaskState::TaskRunning.into(),
            ..Default::default()
        };
        let bodies = [
            RecordBody::Agent(Agent {
                id: Some(v1::AgentId { value: "a".into() }),
                cluster: Some("c".into()),
            }),
            RecordBody::Boot(Boot { id: "b".into() }),
            RecordBody::Framework(v1::FrameworkInfo {
                id: Some(v1::FrameworkId { value: "f".into() }),
                ..Default::default()
            }),
            RecordBody::Launch(Launch {
                framework: "f".into(),
                task: v1::TaskInfo {
                    task_id: v1::TaskId { value: "t".into() },
                    ..Default::default()
                },
                container: "c".into(),
                ..Default::default()
            }),
            RecordBody::Update(Update {
                framework: "f".into(),
                status: status.clone(),
            }),
            RecordBody::Acknowledged(name.clone()),
            RecordBody::Update(Update {
                framework: "f".into(),
                status: v1::TaskStatus {
                    state: v1::TaskState::TaskKilling.into(),
                    ..status
                },
            }),
            RecordBody::Terminating(Termination {
                task: name.clone(),
                kill_at: 7,
                cause: Cause::CompletionTime.into(),
            }),
            RecordBody::Lifecycle(TaskLifecycle {
                task: name.clone(),
                lifecycle: Lifecycle {
                    is_removed: Some(true),
                    ..Lifecycle::default()
                },
            }),
        ];
        for body in bodies {
            saved.apply(body.into());
            let mut again = SavedState::default();
            saved.records().into_iter().for_each(|record| again.apply(record));
            assert_eq!(saved, again);
        }
        assert_eq!(
            saved.tasks[&name].launch.acknowledged,
            Some(v1::TaskState::TaskRunning.into())
        );
        let executor = ExecutorName::new("f", "e");
        let bodies = [
            RecordBody::Executor(ExecutorLaunch {
                framework: "f".into(),
                info: v1::ExecutorInfo {
                    executor_id: "e".into(),
                    ..Default::default()
                },
                container: "c".into(),
                token: "secret".into(),
            }),
            RecordBody::ExecutorTerminating(ExecutorTermination {
                executor: executor.clone(),
                kill_at: 8,
                cause: Cause::NotSubscribed.into(),
            }),
        ];
        for body in bodies {
            saved.apply(body.into());
            let mut again = SavedState::default();
            saved.records().into_iter().for_each(|record| again.apply(record));
            assert_eq!(saved, again);
        }
        saved.apply(RecordBody::TaskRemoved(name).into());
        assert!(saved.tasks.is_empty() && !saved.frameworks.is_empty());
        saved.apply(RecordBody::ExecutorRemoved(executor).into());
        assert!(saved.tasks.is_empty() && saved.frameworks.is_empty());
    }
}
