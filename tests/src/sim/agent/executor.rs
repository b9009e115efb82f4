//! A model of a custom executor that follows the v1 protocol. Its tasks are threads, and it survives agent restarts.

use std::collections::BTreeMap;

use proffer_agent::core::{ExecutorCall, LaunchRequest, Start};
use proffer_agent::spec::ContainerId;
use proffer_proto::v1::executor::{Call, Event, call, event};
use proffer_proto::v1::{ExecutorId, FrameworkId, TaskId, TaskInfo, TaskState, TaskStatus};

use super::{Agent, AgentAction, AgentEvent, AgentInput, LIFE_MS_MAX, containers};
use crate::sim::rng::Rng;
use crate::sim::wire::TaskKey;

#[derive(Debug, Default)]
pub(super) struct Executor {
    framework: FrameworkId,
    id: ExecutorId,
    token: String,
    pub(super) stream: Option<u64>,
    /// Events that were sent on the stream, and not read yet.
    pub(super) unread: Vec<Event>,
    /// The finish time of each task.
    running: BTreeMap<TaskId, u64>,
    unacknowledged_tasks: Vec<TaskInfo>,
    unacknowledged_updates: Vec<call::Update>,
    is_shut_down: bool,
    /// True if it never exits by itself. An exit would also terminate a task that it has not received yet.
    lasts: bool,
}

impl Executor {
    /// Creates the executor of this launch, if it has one.
    pub(super) fn of(order: &LaunchRequest, rng: &mut Rng) -> Option<Self> {
        let executor = order.executor.as_ref()?;
        let Start::Executor(token) = &executor.start else {
            return None;
        };
        Some(Executor {
            framework: order.framework.id.clone()?,
            id: executor.info.executor_id.clone(),
            token: token.clone(),
            lasts: rng.one_in(2),
            ..Executor::default()
        })
    }

    pub(super) fn runs(&self, key: &TaskKey) -> bool {
        self.framework == key.0 && self.running.contains_key(&key.1)
    }

    /// Breaks its stream, and drops the messages in flight.
    pub(super) fn lose_stream(&mut self) -> Option<u64> {
        self.unread.clear();
        self.stream.take()
    }

    /// Reads its events and finishes the tasks that are due. Returns the resulting updates.
    fn work(&mut self, now: u64, rng: &mut Rng, actions: &mut Vec<AgentAction>) -> Vec<call::Update> {
        let mut news = Vec::new();
        for event in std::mem::take(&mut self.unread) {
            self.is_shut_down |= event.r#type() == event::Type::Shutdown;
            let group = event
                .launch_group
                .into_iter()
                .flat_map(|launch| launch.task_group.tasks);
            for task in group.chain(event.launch.map(|launch| launch.task)) {
                actions.push(AgentAction::Started((self.framework.clone(), task.task_id.clone())));
                self.running
                    .insert(task.task_id.clone(), now + rng.range(1, LIFE_MS_MAX));
                news.push((task.task_id.clone(), TaskState::TaskRunning));
                self.unacknowledged_tasks.push(task);
            }
            if let Some(kill) = event.kill.filter(|kill| self.running.remove(&kill.task_id).is_some()) {
                actions.push(AgentAction::Ends((self.framework.clone(), kill.task_id.clone())));
                news.push((kill.task_id, TaskState::TaskKilled));
            }
            if let Some(done) = event.acknowledged {
                self.unacknowledged_tasks.retain(|task| task.task_id != done.task_id);
                self.unacknowledged_updates
                    .retain(|update| update.status.uuid() != done.uuid);
            }
        }
        let over = self.running.extract_if(.., |_, end| *end <= now);
        news.extend(over.map(|(task, _)| (task, TaskState::TaskFinished)));
        let updates = news.into_iter().map(|(task_id, state)| call::Update {
            status: TaskStatus {
                data: state.is_terminal().then(|| task_id.value.clone().into_bytes()),
                task_id,
                state: state.into(),
                uuid: Some([now, rng.range(0, 1 << 62)].map(u64::to_be_bytes).concat()),
                ..TaskStatus::default()
            },
        });
        let updates: Vec<_> = updates.collect();
        self.unacknowledged_updates.extend_from_slice(&updates);
        updates
    }

    fn subscribe(&mut self, stream: u64) -> AgentInput {
        self.stream = Some(stream);
        let subscribe = call::Subscribe {
            unacknowledged_tasks: self.unacknowledged_tasks.clone(),
            unacknowledged_updates: self.unacknowledged_updates.clone(),
        };
        self.call(call::Type::Subscribe, |call| call.subscribe = Some(subscribe))
    }

    fn call(&self, kind: call::Type, fill: impl FnOnce(&mut Call)) -> AgentInput {
        let mut call = Call {
            framework_id: self.framework.clone(),
            executor_id: self.id.clone(),
            r#type: Some(kind.into()),
            ..Call::default()
        };
        fill(&mut call);
        AgentInput::Executor(ExecutorCall {
            request: 0,
            stream: self.stream.filter(|_| kind == call::Type::Subscribe),
            token: self.token.clone(),
            container: None,
            call,
        })
    }
}

impl Agent {
    /// Runs one step of the executor in this container.
    pub(super) fn executor_works(
        &mut self,
        now: u64,
        container: ContainerId,
        rng: &mut Rng,
        actions: &mut Vec<AgentAction>,
    ) {
        let is_up = self.is_up();
        let Some(executor) = self.executors.get_mut(&container) else {
            return;
        };
        let mut inputs = Vec::new();
        // The agent does not always notice a broken stream before the next one comes.
        if rng.one_in(20) {
            inputs.extend(
                executor
                    .lose_stream()
                    .filter(|_| rng.one_in(2))
                    .map(AgentInput::ExecutorDisconnected),
            );
        }
        let updates = executor.work(now, rng, actions);
        if executor.stream.is_some() {
            let call = |update| executor.call(call::Type::Update, |call| call.update = Some(update));
            inputs.extend(updates.into_iter().map(call));
        } else if is_up {
            self.executor_streams += 1;
            inputs.push(executor.subscribe(self.executor_streams));
        }
        let is_idle = executor.running.is_empty() && executor.unacknowledged_updates.is_empty();
        let leaves = !executor.lasts && rng.one_in(if is_idle { 10 } else { 200 });
        let next = match executor.is_shut_down || leaves {
            true => AgentEvent::Ends(container, containers::exited(i32::from(!is_idle))),
            false => AgentEvent::ExecutorWorks(container),
        };
        actions.push(AgentAction::After(rng.range(1, 300), next));
        for input in inputs {
            self.step(now, input, rng, actions);
        }
    }

    /// The executor that is connected to this stream, if any.
    pub(super) fn executor_at(&mut self, stream: u64) -> Option<&mut Executor> {
        self.executors
            .values_mut()
            .find(|executor| executor.stream == Some(stream))
    }
}
