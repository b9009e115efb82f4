//! LAUNCH and LAUNCH_GROUP: validates tasks and launches them on the remaining offered resources.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::offer::operation;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};
use proffer_proto::{Rejection, link};

use super::{executor, health_checks, size_limits, validate};
use crate::allocation::gangs;
use crate::allocation::launch::Launcher;
use crate::calls::{LeaderState, authorization};
use crate::cluster::executors;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// A validated task, and the resources that it takes from the offers.
struct ValidatedTask {
    resources: Resources,
    /// The task's executor, with defaults filled in.
    executor: Option<Box<v1::ExecutorInfo>>,
    /// The executor's resources, if it is not running yet.
    executor_resources: Option<Resources>,
}

impl Launcher {
    /// Launches the valid tasks. Consecutive tasks of one executor share one message to the agent.
    pub(super) fn launch(
        &mut self,
        leader: &mut LeaderState,
        step: &mut Step<'_>,
        operation: usize,
        launch: operation::Launch,
    ) {
        let mut batch = link::Launch::default();
        for (index, mut info) in launch.task_infos.into_iter().enumerate() {
            health_checks::infer_type(&mut info);
            let may_run = authorization::run_as(leader, step, self.framework, &mut info)
                .and_then(|()| authorization::secrets::of_task(step, &self.role, &mut info));
            let fit = match may_run.and_then(|()| self.check(leader, &info)) {
                Ok(fit) => fit,
                Err(rejection) => {
                    let field = format!("accept.operations[{operation}].launch.task_infos[{index}]");
                    let message = rejection.within(field).to_string();
                    self.reject(leader, step, &info, Reason::TaskInvalid, &message);
                    continue;
                }
            };
            let of = |executor: &Option<Box<v1::ExecutorInfo>>| executor.as_ref().map(|own| own.executor_id.clone());
            if of(&batch.executor) != of(&fit.executor) {
                self.send(leader, step, std::mem::take(&mut batch));
            }
            if let Some(info) = &fit.executor {
                batch.start_executor = Some(batch.start_executor() || fit.executor_resources.is_some());
                self.take_executor(leader, info, fit.executor_resources);
            }
            batch.executor = fit.executor;
            let executor_id = batch.executor.as_ref().map(|own| own.executor_id.clone());
            batch
                .tasks
                .push(self.launch_task(leader, info, fit.resources, executor_id));
        }
        self.send(leader, step, batch);
    }

    /// Launches all tasks of a group on one executor. If one is invalid, all get TASK_ERROR.
    pub(super) fn launch_group(
        &mut self,
        leader: &mut LeaderState,
        step: &mut Step<'_>,
        operation: usize,
        group: operation::LaunchGroup,
    ) {
        let mut infos = group.task_group.tasks;
        infos.iter_mut().for_each(health_checks::infer_type);
        let mut executor = group.executor;
        let may_run = self.may_run_group(leader, step, &mut executor, &mut infos);
        let (info, own, each) = match may_run.and_then(|()| self.check_group(leader, executor, &infos)) {
            Ok(checked) => checked,
            Err(rejection) => {
                let field = format!("accept.operations[{operation}].launch_group");
                let message = format!("the task group is invalid: {}", rejection.within(field));
                for info in &infos {
                    self.reject(leader, step, info, Reason::TaskGroupInvalid, &message);
                }
                return;
            }
        };
        let start_executor = Some(own.is_some());
        self.take_executor(leader, &info, own);
        let tasks = infos.into_iter().zip(each);
        let tasks = tasks
            .map(|(task, resources)| self.launch_task(leader, task, resources, Some(info.executor_id.clone())))
            .collect();
        let launch = link::Launch {
            executor: Some(Box::new(info)),
            tasks,
            group: Some(true),
            start_executor,
            ..link::Launch::default()
        };
        self.send(leader, step, launch);
    }

    /// Checks the users and the secrets of a group.
    fn may_run_group(
        &self,
        leader: &LeaderState,
        step: &Step<'_>,
        executor: &mut v1::ExecutorInfo,
        infos: &mut [v1::TaskInfo],
    ) -> Result<(), Rejection> {
        let of_executor = authorization::run_executor_as(leader, step, self.framework, executor)
            .and_then(|()| authorization::secrets::of_executor(step, &self.role, executor));
        of_executor.map_err(|rejection| rejection.within("executor"))?;
        for (index, info) in infos.iter_mut().enumerate() {
            let may_run = authorization::run_as(leader, step, self.framework, info)
                .and_then(|()| authorization::secrets::of_task(step, &self.role, info));
            may_run.map_err(|rejection| rejection.at(index).within("task_group.tasks"))?;
        }
        Ok(())
    }

    fn target<'a>(&'a self, leader: &'a LeaderState) -> validate::LaunchTarget<'a> {
        validate::LaunchTarget {
            agent: &leader.agents[self.agent].id,
            role: &self.role,
            left: &self.left,
        }
    }

    /// Validates one task of a LAUNCH.
    fn check(&self, leader: &LeaderState, info: &v1::TaskInfo) -> Result<ValidatedTask, Rejection> {
        let metadata = size_limits::task(info)?;
        check_new(leader, self.framework, info)?;
        if let Some((backfill, now)) = self.backfill {
            gangs::check_backfill_task(backfill, now, info)?;
        }
        validate::what_runs(info)?;
        let resources = validate::task(info, &self.target(leader))?;
        let Some(own) = &info.executor else {
            size_limits::on_agent(leader, self.agent, metadata)?;
            return Ok(ValidatedTask {
                resources,
                executor: None,
                executor_resources: None,
            });
        };
        let within = |rejection: Rejection| rejection.within("executor");
        executor::of_task(own).map_err(within)?;
        let (executor, new) = self.check_executor(leader, own).map_err(within)?;
        let of_executor = new
            .as_ref()
            .map_or(Ok(0), |_| size_limits::executor(own))
            .map_err(within)?;
        size_limits::on_agent(leader, self.agent, metadata + of_executor)?;
        if let Some(new) = &new {
            let mut both = resources.clone();
            both += new;
            if !self.left.contains(&both) {
                let problem = format!("are {new}, which exceeds the offered resources that remain after the task");
                return Err(Rejection::new(
                    "executor.resources",
                    problem,
                    format!("at most {} for the task and the executor together", self.left),
                ));
            }
        }
        Ok(ValidatedTask {
            resources,
            executor: Some(Box::new(executor)),
            executor_resources: new,
        })
    }

    /// Validates a group. Returns the completed executor, its resources if it is new, and each task's resources.
    fn check_group(
        &self,
        leader: &LeaderState,
        own: v1::ExecutorInfo,
        infos: &[v1::TaskInfo],
    ) -> Result<(v1::ExecutorInfo, Option<Resources>, Vec<Resources>), Rejection> {
        let within = |rejection: Rejection| rejection.within("executor");
        let of_executor = size_limits::executor(&own).map_err(within)?;
        executor::of_group(&own).map_err(within)?;
        let (checked, new) = self.check_executor(leader, &own).map_err(within)?;
        let mut metadata = if new.is_some() { of_executor } else { 0 };
        let mut ids = BTreeMap::new();
        let (mut each, mut sum) = (Vec::new(), new.clone().unwrap_or_default());
        for (index, info) in infos.iter().enumerate() {
            let at = |rejection: Rejection| rejection.at(index).within("task_group.tasks");
            metadata += size_limits::task(info).map_err(at)?;
            check_new(leader, self.framework, info).map_err(at)?;
            if let Some(first) = ids.insert(&info.task_id, index) {
                let problem = format!("is {:?}, a duplicate of `tasks[{first}]`", info.task_id.value);
                let rejection = Rejection::new("task_id", problem, "an id that is unique within the group");
                return Err(at(rejection));
            }
            executor::grouped_task(info, &own).map_err(at)?;
            let resources = validate::task(info, &self.target(leader)).map_err(at)?;
            sum += &resources;
            each.push(resources);
        }
        size_limits::on_agent(leader, self.agent, metadata).map_err(|rejection| rejection.within("task_group"))?;
        if !self.left.contains(&sum) {
            let problem = format!("needs {sum} including its executor, which exceeds the remaining offered resources");
            return Err(Rejection::new("task_group", problem, format!("at most {}", self.left)));
        }
        Ok((checked, new, each))
    }

    /// Validates an executor. Returns it completed, with its resources if it is not running yet.
    fn check_executor(
        &self,
        leader: &LeaderState,
        own: &v1::ExecutorInfo,
    ) -> Result<(v1::ExecutorInfo, Option<Resources>), Rejection> {
        let id = &leader.frameworks[self.framework].id;
        let resources = executor::check(own, id, &self.role)?;
        let mut info = own.clone();
        info.framework_id = Some(id.clone());
        info.resources = resources.clone().allocate(&self.role).to_wire();
        let key = (id.clone(), info.executor_id.clone());
        match leader.agents[self.agent].executors.get(&key) {
            None => {
                executor::fits(&resources, &self.left)?;
                Ok((info, Some(resources)))
            }
            // A running executor takes nothing from the offers.
            Some(known) if executor::is_same(&known.info, &info) => Ok((known.info.clone(), None)),
            Some(_) => {
                let problem = format!(
                    "is {:?}, which already runs on the agent with a different ExecutorInfo",
                    info.executor_id.value
                );
                let accepted = "the ExecutorInfo that the executor was started with, or another id";
                Err(Rejection::new("executor_id", problem, accepted))
            }
        }
    }

    fn take_executor(&mut self, leader: &mut LeaderState, info: &v1::ExecutorInfo, new: Option<Resources>) {
        if let Some(resources) = new {
            self.left = self.left.checked_sub(&resources).unwrap_or_default();
            let framework = leader.frameworks[self.framework].id.clone();
            executors::launch(leader, self.agent, self.framework_role, framework, info.clone());
        }
    }

    fn reject(&self, leader: &LeaderState, step: &mut Step<'_>, info: &v1::TaskInfo, reason: Reason, message: &str) {
        let state = TaskState::TaskError;
        let mut status = scheduler_events::by_master(step.now, &info.task_id, state, Some(reason), message);
        status.agent_id = Some(info.agent_id.clone());
        send::event(leader, step, self.framework, scheduler_events::update(status));
    }
}

/// Validates a gang member, whose agent is optional, and returns its resources.
pub(super) fn check_member(
    leader: &LeaderState,
    framework: FrameworkSlot,
    role: &str,
    info: &v1::TaskInfo,
) -> Result<Resources, Rejection> {
    size_limits::member(info)?;
    check_new(leader, framework, info)?;
    if info.executor.is_some() {
        return Err(Rejection::new(
            "executor",
            "is set for a member of a gang",
            "a task with a `command`",
        ));
    }
    validate::what_runs(info)?;
    let own = validate::allocated(&info.resources, role)?;
    let target = validate::LaunchTarget {
        agent: &info.agent_id,
        role,
        left: &own,
    };
    validate::task(info, &target)
}

fn check_new(leader: &LeaderState, framework: FrameworkSlot, info: &v1::TaskInfo) -> Result<(), Rejection> {
    let state = &leader.frameworks[framework];
    // Mesos frameworks may use one id per instance, and reuse it once the task has terminated.
    let known = state.tasks.contains(&info.task_id)
        || (!state.speaks_mesos() && state.completed.contains(&info.task_id))
        || leader.gangs.gang_of_task(framework, &info.task_id).is_some();
    if known {
        let problem = format!("is {:?}, which the framework has used before", info.task_id.value);
        return Err(Rejection::new(
            "task_id",
            problem,
            "an id that is new within the framework",
        ));
    }
    Ok(())
}
