//! A model framework for the simulator: it answers offers, tracks its tasks, and reconciles after failures.

use std::collections::BTreeMap;

use proffer_master_core::StreamId;
use proffer_proto::demand::offered_request;
use proffer_proto::v1::scheduler::{Call, Event, call, event};
use proffer_proto::v1::{
    AgentId, ExecutorInfo, Filters, FrameworkId, Offer, OperationStatus, Resource, TaskGroupInfo, TaskId, TaskInfo,
    TaskState, TaskStatus, executor_info, offer,
};

use super::features::Features;
use super::rng::Rng;
use super::volumes::{Ledger, VolumeOperation};
use super::{demand, invalid_calls, wire};

/// A task is considered lost after this many unreachable reports.
const UNREACHABLE_MAX: u32 = 4;

/// A framework's effect on the simulation.
#[derive(Debug)]
pub(crate) enum FrameworkAction {
    Call(Box<Call>),
    Saw(Box<TaskStatus>),
    /// It requests volume operations.
    Asks(Vec<VolumeOperation>),
    /// An operation has finished on this agent.
    Done(VolumeOperation, AgentId),
    /// The stream is unusable, so it resubscribes.
    Resubscribe,
    /// The framework was removed, and restarts with a new id.
    Removed,
}

#[derive(Debug, Clone)]
pub(crate) struct KnownTask {
    agent: AgentId,
    pub(crate) state: TaskState,
    /// Consecutive unreachable reports.
    unreachable: u32,
}

impl KnownTask {
    /// `None` for a member of a gang that is not placed yet.
    fn agent(&self) -> Option<AgentId> {
        Some(self.agent.clone()).filter(|id| !id.value.is_empty())
    }
}

/// A model framework. `id`, `tasks` and the counters are persisted before it acts on them, and survive a crash.
#[derive(Debug)]
pub(crate) struct ModelFramework {
    pub(crate) index: usize,
    pub(crate) failover_seconds: f64,
    pub(crate) id: Option<FrameworkId>,
    pub(crate) tasks: BTreeMap<TaskId, KnownTask>,
    pub(crate) operations: Ledger,
    launched: u64,
    pub(crate) finished: u64,
    /// It launches tasks until this many have finished.
    pub(crate) wanted: u64,
    pub(crate) up: bool,
    pub(crate) stream: Option<StreamId>,
    pub(crate) subscribed: bool,
    /// The machine that it believes to run the leader.
    pub(crate) target: usize,
    /// True if it has crashed for good. The masters must then remove it and kill its tasks.
    pub(crate) dead: bool,
    features: Features,
}

impl ModelFramework {
    pub(crate) fn new(index: usize, wanted: u64, failover_seconds: f64, features: Features) -> Self {
        ModelFramework {
            index,
            failover_seconds,
            id: None,
            tasks: BTreeMap::new(),
            operations: Ledger::default(),
            launched: 0,
            finished: 0,
            wanted,
            up: true,
            stream: None,
            subscribed: false,
            target: index,
            dead: false,
            features,
        }
    }

    pub(crate) fn subscribe(&self) -> Call {
        let mut info = wire::framework_info(self.index, self.failover_seconds);
        info.id.clone_from(&self.id);
        Call {
            framework_id: self.id.clone(),
            r#type: Some(call::Type::Subscribe.into()),
            subscribe: Some(Box::new(call::Subscribe {
                framework_info: info,
                ..call::Subscribe::default()
            })),
            ..Call::default()
        }
    }

    pub(crate) fn handle(&mut self, event: Event, rng: &mut Rng, actions: &mut Vec<FrameworkAction>) {
        match event.r#type() {
            event::Type::Subscribed => {
                self.id = event.subscribed.map(|subscribed| subscribed.framework_id);
                self.subscribed = true;
            }
            event::Type::Offers => {
                let mut dedicated = BTreeMap::<String, Vec<Offer>>::new();
                for offer in event.offers.map(|offers| offers.offers).unwrap_or_default() {
                    if let Some(request) = offered_request(&offer) {
                        dedicated.entry(request.to_owned()).or_default().push(offer);
                        continue;
                    }
                    let before = self.operations.open.clone();
                    let call = self.answer(&offer, rng);
                    let asked = self.operations.open.iter().filter(|(id, _)| !before.contains_key(*id));
                    actions.push(FrameworkAction::Asks(asked.map(|(_, asked)| asked.clone()).collect()));
                    actions.push(FrameworkAction::Call(Box::new(call)));
                }
                for (request, offers) in dedicated {
                    let per_call = if demand::is_gang(&request) { offers.len() } else { 1 };
                    for offers in offers.chunks(per_call) {
                        let call = self.answer_dedicated(&request, offers, rng);
                        actions.push(FrameworkAction::Call(Box::new(call)));
                    }
                }
            }
            event::Type::Update => {
                if let Some(update) = event.update {
                    self.update(update.status, actions);
                }
            }
            event::Type::UpdateOperationStatus => {
                if let Some(update) = event.update_operation_status {
                    self.operation(update.status, actions);
                }
            }
            event::Type::Error => {
                let text = event.error.map(|error| error.message).unwrap_or_default();
                actions.push(if text.contains("removed") {
                    FrameworkAction::Removed
                } else {
                    FrameworkAction::Resubscribe
                });
            }
            _ => {}
        }
    }

    /// The number of tasks that it still has to launch.
    fn missing(&self) -> u64 {
        self.wanted.saturating_sub(self.finished + self.open_tasks() as u64)
    }

    /// Declares new demand, or withdraws it.
    pub(crate) fn declare(&self, rng: &mut Rng) -> Call {
        let requests = if self.missing() > 0 {
            demand::requests(rng)
        } else {
            Vec::new()
        };
        self.call(call::Type::Request, |call| {
            call.request = Some(call::Request { requests })
        })
    }

    /// Launches one task on each offer, as a gang if the request is one, or declines.
    fn answer_dedicated(&mut self, request: &str, offers: &[Offer], rng: &mut Rng) -> Call {
        let offer_ids = offers.iter().map(|offer| offer.id.clone()).collect();
        if self.missing() == 0 || rng.one_in(4) {
            let decline = call::Decline {
                offer_ids,
                filters: None,
            };
            return self.call(call::Type::Decline, |call| call.decline = Some(decline));
        }
        let role = wire::role(self.index);
        let tasks = offers.iter().map(|offer| TaskInfo {
            max_completion_time: demand::time_limit(request),
            ..self.described(offer.agent_id.clone(), offer.resources.clone(), &role)
        });
        let tasks = tasks.collect();
        let mut accept = call::Accept {
            offer_ids,
            ..call::Accept::default()
        };
        if demand::is_gang(request) {
            accept.gang = Some(call::accept::Gang {
                id: format!("g{}", self.launched),
                members: tasks,
                ..call::accept::Gang::default()
            });
        } else {
            accept.operations.push(launch(tasks));
        }
        self.call(call::Type::Accept, |call| call.accept = Some(accept))
    }

    /// Accepts with some tasks, or declines.
    fn answer(&mut self, offer: &Offer, rng: &mut Rng) -> Call {
        let missing = self.missing();
        let filters = Filters {
            refuse_seconds: Some(rng.range(0, 3) as f64),
        };
        if missing == 0 || rng.one_in(4) {
            let decline = call::Decline {
                offer_ids: vec![offer.id.clone()],
                filters: Some(filters),
            };
            return self.call(call::Type::Decline, |call| call.decline = Some(decline));
        }
        let count = rng.range(1, missing.min(3));
        if self.features.gangs && rng.one_in(3) {
            let gang = self.gang(offer, count, rng);
            let accept = call::Accept {
                offer_ids: vec![offer.id.clone()],
                filters: Some(filters),
                gang: Some(gang),
                ..call::Accept::default()
            };
            return self.call(call::Type::Accept, |call| call.accept = Some(accept));
        }
        let (mut operations, mut volume) = self.operations.operate(self.index, offer, rng);
        let infos = (0..count).filter_map(|i| {
            let mut info = self.new_task(offer, i, count, rng)?;
            info.resources.extend(volume.take());
            Some(info)
        });
        let mut infos: Vec<TaskInfo> = infos.collect();
        if self.features.groups && !infos.is_empty() && rng.one_in(2) {
            operations.push(self.group(infos));
        } else {
            if self.features.executors && rng.one_in(2) {
                infos.iter_mut().for_each(|info| self.assign_to_executor(info));
            }
            if self.features.invalid_calls && rng.one_in(4) {
                infos.push(invalid_calls::task(offer, self.launched, rng));
            }
            operations.push(launch(infos));
        }
        let accept = call::Accept {
            offer_ids: vec![offer.id.clone()],
            operations,
            filters: Some(filters),
            ..call::Accept::default()
        };
        self.call(call::Type::Accept, |call| call.accept = Some(accept))
    }

    /// Assigns a task to the framework's executor, which always has the same id.
    fn assign_to_executor(&self, task: &mut TaskInfo) {
        let memory = wire::allocated(wire::scalar("mem", 32.0), &wire::role(self.index));
        task.executor = Some(Box::new(ExecutorInfo {
            executor_id: "own".into(),
            framework_id: self.id.clone(),
            command: task.command.take(),
            resources: vec![memory],
            ..ExecutorInfo::default()
        }));
    }

    /// Tasks that share a pod.
    fn group(&self, tasks: Vec<TaskInfo>) -> offer::Operation {
        let executor = ExecutorInfo {
            executor_id: format!("e{}", self.launched).as_str().into(),
            r#type: Some(executor_info::Type::Default.into()),
            framework_id: self.id.clone(),
            ..ExecutorInfo::default()
        };
        let group = offer::operation::LaunchGroup {
            executor,
            task_group: TaskGroupInfo { tasks },
        };
        offer::Operation {
            r#type: Some(offer::operation::Type::LaunchGroup.into()),
            launch_group: Some(Box::new(group)),
            ..offer::Operation::default()
        }
    }

    /// A gang of small tasks, some of which may be placed on any agent.
    fn gang(&mut self, offer: &Offer, count: u64, rng: &mut Rng) -> call::accept::Gang {
        let role = offer.allocation_info.as_ref().and_then(|info| info.role.clone());
        let role = role.unwrap_or_default();
        let members: Vec<TaskInfo> = (0..=count)
            .map(|_| {
                let agent = if rng.one_in(2) {
                    offer.agent_id.clone()
                } else {
                    AgentId::default()
                };
                let cpus = rng.range(100, 1_500) as f64 / 1000.0;
                let resources = vec![wire::scalar("cpus", cpus), wire::scalar("mem", 64.0)];
                self.described(agent, resources, &role)
            })
            .collect();
        let minimum = rng.one_in(2).then(|| rng.range(1, members.len() as u64) as u32);
        call::accept::Gang {
            id: format!("g{}", self.launched),
            minimum,
            max_wait: rng.one_in(2).then(|| proffer_proto::v1::DurationInfo {
                nanoseconds: rng.range(100, 3_000) as i64 * 1_000_000,
            }),
            together: Some(rng.one_in(2)),
            members,
            ..call::accept::Gang::default()
        }
    }

    fn new_task(&mut self, offer: &Offer, i: u64, count: u64, rng: &mut Rng) -> Option<TaskInfo> {
        let role = offer
            .allocation_info
            .as_ref()
            .and_then(|info| info.role.clone())
            .unwrap_or_default();
        // Plain, reserved or revocable, but all of one kind.
        let kinds: Vec<&Resource> = offer.resources.iter().filter(|own| own.name == "cpus").collect();
        let kind = *kinds.get(rng.range(0, (kinds.len() as u64).max(1) - 1) as usize)?;
        let alike = |own: &&Resource| own.revocable == kind.revocable && own.reservations == kind.reservations;
        let there: Vec<Resource> = offer.resources.iter().filter(alike).cloned().collect();
        let part = |name: &str| (wire::amount(&there, name) * 1000.0 / count as f64).floor() / 1000.0;
        let (cpus, mem) = (part("cpus"), part("mem"));
        if cpus < 0.1 || mem < 32.0 {
            return None;
        }
        let cpus = (rng.range(100, (cpus * 1000.0) as u64) as f64) / 1000.0;
        let of_kind = |resource: Resource| Resource {
            revocable: kind.revocable,
            reservations: kind.reservations.clone(),
            ..resource
        };
        let mut resources = vec![
            of_kind(wire::scalar("cpus", cpus)),
            of_kind(wire::scalar("mem", mem.min(128.0))),
        ];
        if i == 0
            && let Some(port) = wire::first_port(&offer.resources)
        {
            resources.push(wire::ports(port, port));
        }
        Some(self.described(offer.agent_id.clone(), resources, &role))
    }

    /// Creates and persists a new task.
    fn described(&mut self, agent_id: AgentId, resources: Vec<Resource>, role: &str) -> TaskInfo {
        self.launched += 1;
        let task_id = TaskId::from(format!("t{}", self.launched));
        self.tasks.insert(
            task_id.clone(),
            KnownTask {
                agent: agent_id.clone(),
                state: TaskState::TaskStaging,
                unreachable: 0,
            },
        );
        let resources = resources.into_iter();
        TaskInfo {
            name: task_id.value.clone(),
            task_id,
            agent_id,
            resources: resources.map(|resource| wire::allocated(resource, role)).collect(),
            command: Some(wire::shell("sleep 1")),
            ..TaskInfo::default()
        }
    }

    fn update(&mut self, status: TaskStatus, actions: &mut Vec<FrameworkAction>) {
        if let Some(task) = self.tasks.get_mut(&status.task_id)
            && !task.state.is_terminal()
        {
            task.state = match status.state() {
                // The master does not know the task, so the ACCEPT was lost.
                TaskState::TaskUnknown => TaskState::TaskDropped,
                // Its agent may never return: an agent that stopped before it learned its id registers with a new one.
                TaskState::TaskUnreachable if task.unreachable == UNREACHABLE_MAX => TaskState::TaskLost,
                state => state,
            };
            task.unreachable = match task.state {
                TaskState::TaskUnreachable => task.unreachable + 1,
                _ => 0,
            };
            self.finished += u64::from(task.state == TaskState::TaskFinished);
            if let Some(agent) = &status.agent_id {
                task.agent.clone_from(agent);
            }
        }
        if let (Some(uuid), Some(agent_id)) = (status.uuid.clone(), status.agent_id.clone()) {
            let acknowledge = call::Acknowledge {
                agent_id,
                task_id: status.task_id.clone(),
                uuid,
            };
            let call = self.call(call::Type::Acknowledge, |call| call.acknowledge = Some(acknowledge));
            actions.push(FrameworkAction::Call(Box::new(call)));
        }
        actions.push(FrameworkAction::Saw(Box::new(status)));
    }

    fn operation(&mut self, status: OperationStatus, actions: &mut Vec<FrameworkAction>) {
        let agent = status.agent_id.clone();
        if let (Some(asked), Some(agent)) = (self.operations.learn(&status), agent.clone()) {
            actions.push(FrameworkAction::Done(asked, agent));
        }
        if let (Some(uuid), Some(operation_id)) = (status.uuid, status.operation_id) {
            let acknowledge = call::AcknowledgeOperationStatus {
                agent_id: agent,
                uuid: uuid.value,
                operation_id,
            };
            let call = self.call(call::Type::AcknowledgeOperationStatus, |call| {
                call.acknowledge_operation_status = Some(acknowledge);
            });
            actions.push(FrameworkAction::Call(Box::new(call)));
        }
    }

    /// Reconciles the operations with an unknown outcome.
    pub(crate) fn reconcile_operations(&self) -> Option<Call> {
        let open = self.operations.open.keys();
        let operations: Vec<_> = open
            .map(|id| call::reconcile_operations::Operation {
                operation_id: id.as_str().into(),
                agent_id: None,
            })
            .collect();
        (!operations.is_empty()).then(|| {
            self.call(call::Type::ReconcileOperations, |call| {
                call.reconcile_operations = Some(call::ReconcileOperations { operations });
            })
        })
    }

    /// Reconciles the tasks that are not known to be terminal.
    pub(crate) fn reconcile(&self) -> Option<Call> {
        let tasks: Vec<call::reconcile::Task> = self
            .tasks
            .iter()
            .filter(|(_, task)| !task.state.is_terminal())
            .map(|(id, task)| call::reconcile::Task {
                task_id: id.clone(),
                agent_id: task.agent(),
            })
            .collect();
        (!tasks.is_empty()).then(|| {
            self.call(call::Type::Reconcile, |call| {
                call.reconcile = Some(call::Reconcile { tasks })
            })
        })
    }

    /// A random call: kill a task, suppress or revive.
    pub(crate) fn random_call(&self, rng: &mut Rng) -> Call {
        let running: Vec<_> = self
            .tasks
            .iter()
            .filter(|(_, task)| !task.state.is_terminal())
            .collect();
        if !running.is_empty() && rng.one_in(2) {
            let (id, task) = running[rng.range(0, running.len() as u64 - 1) as usize];
            let kill = call::Kill {
                task_id: id.clone(),
                agent_id: task.agent(),
                kill_policy: None,
            };
            return self.call(call::Type::Kill, |call| call.kill = Some(kill));
        }
        if rng.one_in(4) {
            return self.call(call::Type::Suppress, |call| {
                call.suppress = Some(call::Suppress::default())
            });
        }
        self.revive()
    }

    pub(crate) fn revive(&self) -> Call {
        self.call(call::Type::Revive, |call| call.revive = Some(call::Revive::default()))
    }

    pub(crate) fn open_tasks(&self) -> usize {
        self.tasks.values().filter(|task| !task.state.is_terminal()).count()
    }

    fn call(&self, kind: call::Type, fill: impl FnOnce(&mut Call)) -> Call {
        let mut call = Call {
            framework_id: self.id.clone(),
            r#type: Some(kind.into()),
            ..Call::default()
        };
        fill(&mut call);
        call
    }
}

pub(super) fn launch(task_infos: Vec<TaskInfo>) -> offer::Operation {
    offer::Operation {
        r#type: Some(offer::operation::Type::Launch.into()),
        launch: Some(offer::operation::Launch { task_infos }),
        ..offer::Operation::default()
    }
}
