//! A model agent. Tasks start and stop at once, and each update is kept until it is acknowledged.

use std::collections::{BTreeMap, VecDeque};

use proffer_master_core::{ConnectionId, Input};
use proffer_proto::internal::link::{self, agent_message, master_message};
use proffer_proto::v1::{self, TaskState};

use super::{Context, Event, wire};
use crate::history::{OPEN, TaskRun};

struct Task {
    info: v1::TaskInfo,
    framework_id: v1::FrameworkId,
    state: TaskState,
    updates: VecDeque<v1::TaskStatus>,
    /// The index in `History::runs`.
    run: usize,
}

pub(super) struct Agent {
    index: usize,
    cpus: u32,
    used_cpus: u32,
    id: Option<v1::AgentId>,
    pub(super) connection: Option<ConnectionId>,
    is_registered: bool,
    tasks: BTreeMap<v1::TaskId, Task>,
    frameworks: BTreeMap<v1::FrameworkId, v1::FrameworkInfo>,
    vacancies: Vec<link::Vacancy>,
}

impl Agent {
    pub(super) fn new(index: usize, cpus: u32) -> Self {
        Agent {
            index,
            cpus,
            used_cpus: 0,
            id: None,
            connection: None,
            is_registered: false,
            tasks: BTreeMap::new(),
            frameworks: BTreeMap::new(),
            vacancies: Vec::new(),
        }
    }

    pub(super) fn knows(&self, task: &v1::TaskId) -> bool {
        self.tasks.contains_key(task)
    }

    /// Lets a running task of a job fail. Returns false if there is none.
    pub(super) fn crash(&mut self, context: &mut Context<'_>, job: usize) -> bool {
        let mut running = self.tasks.iter().filter(|(_, task)| !task.state.is_terminal());
        let Some((id, _)) = running.find(|(id, _)| wire::parse_task_id(id).0 == job) else {
            return false;
        };
        self.terminate(context, &id.clone(), TaskState::TaskFailed);
        true
    }

    pub(super) fn register(&mut self, context: &mut Context<'_>) {
        let connection = ConnectionId(context.next_id());
        (self.connection, self.is_registered) = (Some(connection), false);
        let register = link::Register {
            protocol: 1,
            agent: v1::AgentInfo {
                id: self.id.clone(),
                hostname: format!("host-{}", self.index),
                resources: wire::agent_resources(self.cpus, context.scenario.memory.get(self.index).copied()),
                ..v1::AgentInfo::default()
            },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            tasks: self.tasks.values().map(Task::to_wire).collect(),
            frameworks: self.frameworks.values().cloned().collect(),
            vacancies: self.vacancies.clone(),
            ..link::Register::default()
        };
        context.inputs.push_back(Input::AgentRegister {
            connection,
            register: Box::new(register),
            address: format!("host-{}:5051", self.index),
            credential: None,
        });
    }

    /// Stops the agent and its tasks without a message, and returns its id.
    pub(super) fn die(&mut self, context: &mut Context<'_>) -> Option<v1::AgentId> {
        let connection = self.connection.take()?;
        for task in std::mem::take(&mut self.tasks).into_values() {
            let period = &mut context.history.runs[task.run].period;
            period.end = period.end.min(context.now);
        }
        context.history.agents[self.index].period.end = context.now;
        context.inputs.push_back(Input::AgentDisconnected { connection });
        self.id.clone()
    }

    pub(super) fn handle(&mut self, context: &mut Context<'_>, message: link::MasterMessage) -> Result<(), String> {
        match message.body {
            Some(master_message::Body::Registered(registered)) => {
                (self.id, self.is_registered) = (Some(registered.agent_id), true);
                self.tasks.values().for_each(|task| self.send_update(context, task));
            }
            Some(master_message::Body::Rejected(rejected)) => return Err(rejected.message),
            Some(master_message::Body::Launch(launch)) => {
                let framework_id = launch.framework.id.clone().expect("a framework id");
                for info in launch.tasks {
                    self.launch(context, framework_id.clone(), info)?;
                }
                self.frameworks.insert(framework_id, launch.framework);
            }
            Some(master_message::Body::Vacancies(copy)) => self.vacancies = copy.vacancies,
            Some(master_message::Body::Kill(kill)) => self.terminate(context, &kill.task_id, TaskState::TaskKilled),
            Some(master_message::Body::Acknowledge(acknowledge)) => self.acknowledge(context, &acknowledge),
            _ => {}
        }
        Ok(())
    }

    fn launch(
        &mut self,
        context: &mut Context<'_>,
        framework_id: v1::FrameworkId,
        info: v1::TaskInfo,
    ) -> Result<(), String> {
        let (id, now) = (info.task_id.clone(), context.now);
        let (index, _) = wire::parse_task_id(&id);
        let job = &context.scenario.jobs[index];
        self.used_cpus += job.cpus;
        if self.used_cpus > self.cpus {
            return Err(format!("task {id} overcommits agent {}", self.index));
        }
        if let Some(wait) = context.open_waits.remove(&index) {
            context.history.waits[wait].period.end = now;
        }
        let task = Task {
            info,
            framework_id,
            state: TaskState::TaskStaging,
            updates: VecDeque::new(),
            run: context.history.runs.len(),
        };
        context.history.runs.push(TaskRun {
            job: index,
            agent: self.index,
            period: now..OPEN,
        });
        context
            .events
            .add(now + job.run_ms, Event::Exit(self.index, id.clone()));
        self.tasks.insert(id.clone(), task);
        self.report(context, &id, TaskState::TaskRunning);
        Ok(())
    }

    pub(super) fn terminate(&mut self, context: &mut Context<'_>, id: &v1::TaskId, state: TaskState) {
        if let Some(task) = self.tasks.get(id).filter(|task| !task.state.is_terminal()) {
            let run = &mut context.history.runs[task.run];
            run.period.end = context.now;
            self.used_cpus -= context.scenario.jobs[run.job].cpus;
            // A real agent reports the free resources before it has journaled the task's state.
            if let Some(connection) = self.connection.filter(|_| self.is_registered) {
                let body = Some(agent_message::Body::Freed(link::Freed {
                    framework_id: task.framework_id.clone(),
                    task_id: id.clone(),
                }));
                let message = Box::new(link::AgentMessage { body });
                context.inputs.push_back(Input::AgentMessage { connection, message });
            }
            self.report(context, id, state);
        }
    }

    fn report(&mut self, context: &mut Context<'_>, id: &v1::TaskId, state: TaskState) {
        let task = self.tasks.get_mut(id).expect("a task");
        task.state = state;
        task.updates.push_back(v1::TaskStatus {
            task_id: id.clone(),
            state: state.into(),
            uuid: Some(u128::from(context.next_id()).to_be_bytes().to_vec()),
            ..v1::TaskStatus::default()
        });
        self.send_update(context, &self.tasks[id]);
    }

    fn acknowledge(&mut self, context: &mut Context<'_>, acknowledge: &link::Acknowledge) {
        let id = &acknowledge.task_id;
        let Some(task) = self.tasks.get_mut(id) else { return };
        let is_head = |status: &mut v1::TaskStatus| status.uuid() == acknowledge.uuid;
        match task.updates.pop_front_if(is_head) {
            Some(status) if status.state().is_terminal() => drop(self.tasks.remove(id)),
            Some(_) => self.send_update(context, &self.tasks[id]),
            None => {}
        }
    }

    fn send_update(&self, context: &mut Context<'_>, task: &Task) {
        let connection = self.connection.filter(|_| self.is_registered);
        if let (Some(connection), Some(status)) = (connection, task.updates.front()) {
            let update = link::StatusUpdate {
                framework_id: task.framework_id.clone(),
                status: status.clone(),
                latest_state: task.state.into(),
            };
            let body = Some(agent_message::Body::StatusUpdate(update));
            let message = Box::new(link::AgentMessage { body });
            context.inputs.push_back(Input::AgentMessage { connection, message });
        }
    }
}

impl Task {
    fn to_wire(&self) -> v1::Task {
        let head = self.updates.front();
        v1::Task {
            name: self.info.name.clone(),
            task_id: self.info.task_id.clone(),
            framework_id: self.framework_id.clone(),
            agent_id: self.info.agent_id.clone(),
            state: self.state.into(),
            resources: self.info.resources.clone(),
            statuses: self.updates.back().cloned().into_iter().collect(),
            status_update_state: head.map(|status| status.state),
            status_update_uuid: head.and_then(|status| status.uuid.clone()),
            labels: self.info.labels.clone(),
            ..v1::Task::default()
        }
    }
}
