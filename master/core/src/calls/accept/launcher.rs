//! LAUNCH and LAUNCH_GROUP: validates tasks and launches them on the remaining offered resources.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::link;
use proffer_proto::resources::Resources;
use proffer_proto::v1::offer::operation;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};

use super::task_bounds::Bounds;
use super::{executor, health_checks, private_ports, size_limits, validate};
use crate::allocation::launch::Launcher;
use crate::allocation::waiting;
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
    /// The large metadata that it adds to the agent.
    metadata: usize,
}

/// A validated task group.
struct ValidatedGroup {
    /// The executor, with defaults filled in.
    executor: v1::ExecutorInfo,
    /// The executor's resources, if it is not running yet.
    executor_resources: Option<Resources>,
    task_resources: Vec<Resources>,
    /// The large metadata that it adds to the agent.
    metadata: usize,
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
            // The owner of a workload reads this message, and has no use for the task's position in the call.
            if let Err(rejection) = authorization::secrets::check_task(step, &self.role, &mut info) {
                self.reject(leader, step, &info, Reason::TaskInvalid, &rejection.to_string());
                continue;
            }
            let authorized = authorization::authorize_task_user(leader, step, self.framework, &mut info);
            let bounded = authorized
                .and_then(|()| self.check(leader, &info))
                .and_then(|validated| {
                    let executor = validated.executor.as_deref();
                    self.apply_bounds(leader, step, &mut info, &validated.resources, executor)?;
                    size_limits::check_agent_total(leader, step, self.agent, &self.role, validated.metadata)?;
                    Ok(validated)
                });
            let validated = match bounded {
                Ok(validated) => validated,
                Err(rejection) => {
                    let field = format!("accept.operations[{operation}].launch.task_infos[{index}]");
                    let message = rejection.within(field).to_string();
                    self.reject(leader, step, &info, Reason::TaskInvalid, &message);
                    continue;
                }
            };
            let executor_id_of =
                |executor: &Option<Box<v1::ExecutorInfo>>| executor.as_ref().map(|info| info.executor_id.clone());
            if executor_id_of(&batch.executor) != executor_id_of(&validated.executor) {
                self.send(leader, step, std::mem::take(&mut batch));
            }
            if let Some(info) = &validated.executor {
                batch.start_executor = Some(batch.start_executor() || validated.executor_resources.is_some());
                self.allocate_executor(leader, info, validated.executor_resources);
            }
            batch.executor = validated.executor;
            let executor_id = batch.executor.as_ref().map(|info| info.executor_id.clone());
            batch
                .tasks
                .push(self.launch_task(leader, step.now, info, validated.resources, executor_id));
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
        let check_secrets = |info| authorization::secrets::check_task(step, &self.role, info);
        if let Err(rejection) = infos.iter_mut().try_for_each(check_secrets) {
            for info in &infos {
                self.reject(leader, step, info, Reason::TaskGroupInvalid, &rejection.to_string());
            }
            return;
        }

        let mut executor = group.executor;
        let authorized = self.authorize_group(leader, step, &mut executor, &mut infos);
        let checked = authorized.and_then(|()| self.check_group(leader, executor, &infos));
        let bounded = checked.and_then(|group| {
            for (index, (info, resources)) in infos.iter_mut().zip(&group.task_resources).enumerate() {
                let bounded = self.apply_bounds(leader, step, info, resources, Some(&group.executor));
                bounded.map_err(|rejection| rejection.at(index).within("task_group.tasks"))?;
            }
            let fits = size_limits::check_agent_total(leader, step, self.agent, &self.role, group.metadata);
            fits.map_err(|rejection| rejection.within("task_group"))?;
            Ok((group.executor, group.executor_resources, group.task_resources))
        });
        let (info, executor_resources, task_resources) = match bounded {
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
        let start_executor = Some(executor_resources.is_some());
        self.allocate_executor(leader, &info, executor_resources);
        let tasks = infos.into_iter().zip(task_resources);
        let tasks = tasks
            .map(|(task, resources)| {
                self.launch_task(leader, step.now, task, resources, Some(info.executor_id.clone()))
            })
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

    /// Checks the users of a group, and the secrets of its executor.
    fn authorize_group(
        &self,
        leader: &LeaderState,
        step: &Step<'_>,
        executor: &mut v1::ExecutorInfo,
        infos: &mut [v1::TaskInfo],
    ) -> Result<(), Rejection> {
        let authorized = authorization::authorize_executor_user(leader, step, self.framework, executor)
            .and_then(|()| authorization::secrets::check_executor(step, &self.role, executor));
        authorized.map_err(|rejection| rejection.within("executor"))?;
        for (index, info) in infos.iter_mut().enumerate() {
            let may_run = authorization::authorize_task_user(leader, step, self.framework, info);
            may_run.map_err(|rejection| rejection.at(index).within("task_group.tasks"))?;
        }
        Ok(())
    }

    fn apply_bounds(
        &self,
        leader: &LeaderState,
        step: &Step<'_>,
        info: &mut v1::TaskInfo,
        resources: &Resources,
        executor: Option<&v1::ExecutorInfo>,
    ) -> Result<(), Rejection> {
        let version = &leader.agents[self.agent].version;
        Bounds::of(&step.registry.roles, &self.role).apply(info, resources, executor, Some(version))
    }

    fn target<'a>(&'a self, leader: &'a LeaderState) -> validate::LaunchTarget<'a> {
        validate::LaunchTarget {
            agent: &leader.agents[self.agent].id,
            role: &self.role,
            remaining: &self.remaining,
        }
    }

    /// Validates one task of a LAUNCH.
    fn check(&self, leader: &LeaderState, info: &v1::TaskInfo) -> Result<ValidatedTask, Rejection> {
        let metadata = size_limits::check_task(info)?;
        check_new(leader, self.framework, info)?;
        if let Some((backfill, now)) = self.backfill {
            waiting::check_backfill_task(backfill, now, info)?;
        }
        if let Some(limit) = self.dedication.as_ref().and_then(|dedication| dedication.time_limit()) {
            waiting::check_time_limit(limit, info)?;
        }
        validate::check_command_or_executor(info)?;
        let resources = validate::check_task(info, &self.target(leader))?;
        let Some(requested) = &info.executor else {
            private_ports::check(info.labels.as_ref(), &leader.agents[self.agent].info)?;
            return Ok(ValidatedTask {
                resources,
                executor: None,
                executor_resources: None,
                metadata,
            });
        };
        let within = |rejection: Rejection| rejection.within("executor");
        private_ports::check_absent(info)?;
        executor::check_for_task(requested).map_err(within)?;
        let (executor, new_resources) = self.check_executor(leader, requested).map_err(within)?;
        let executor_bytes = new_resources
            .as_ref()
            .map_or(Ok(0), |_| size_limits::check_executor(requested))
            .map_err(within)?;
        if let Some(new_resources) = &new_resources {
            let mut total = resources.clone();
            total += new_resources;
            if !self.remaining.contains(&total) {
                let problem =
                    format!("are {new_resources}, which exceeds the offered resources that remain after the task");
                return Err(Rejection::new(
                    "executor.resources",
                    problem,
                    format!("at most {} for the task and the executor together", self.remaining),
                ));
            }
        }
        Ok(ValidatedTask {
            resources,
            executor: Some(Box::new(executor)),
            executor_resources: new_resources,
            metadata: metadata + executor_bytes,
        })
    }

    /// Validates a group.
    fn check_group(
        &self,
        leader: &LeaderState,
        requested: v1::ExecutorInfo,
        infos: &[v1::TaskInfo],
    ) -> Result<ValidatedGroup, Rejection> {
        let within = |rejection: Rejection| rejection.within("executor");
        let executor_bytes = size_limits::check_executor(&requested).map_err(within)?;
        executor::check_for_group(&requested).map_err(within)?;
        let (checked, new_resources) = self.check_executor(leader, &requested).map_err(within)?;
        let mut metadata = if new_resources.is_some() { executor_bytes } else { 0 };
        let mut ids = BTreeMap::new();
        let (mut task_resources, mut sum) = (Vec::new(), new_resources.clone().unwrap_or_default());
        for (index, info) in infos.iter().enumerate() {
            let at_index = |rejection: Rejection| rejection.at(index).within("task_group.tasks");
            metadata += size_limits::check_task(info).map_err(at_index)?;
            check_new(leader, self.framework, info).map_err(at_index)?;
            if let Some(first) = ids.insert(&info.task_id, index) {
                let problem = format!("is {:?}, a duplicate of `tasks[{first}]`", info.task_id.value);
                let rejection = Rejection::new("task_id", problem, "an id that is unique within the group");
                return Err(at_index(rejection));
            }
            private_ports::check_absent(info).map_err(at_index)?;
            executor::check_group_task(info, &requested).map_err(at_index)?;
            let resources = validate::check_task(info, &self.target(leader)).map_err(at_index)?;
            sum += &resources;
            task_resources.push(resources);
        }
        if !self.remaining.contains(&sum) {
            let problem = format!("needs {sum} including its executor, which exceeds the remaining offered resources");
            return Err(Rejection::new(
                "task_group",
                problem,
                format!("at most {}", self.remaining),
            ));
        }
        Ok(ValidatedGroup {
            executor: checked,
            executor_resources: new_resources,
            task_resources,
            metadata,
        })
    }

    /// Validates an executor. Returns its `ExecutorInfo` with the framework id and role filled in, and its resources if
    /// it is not running yet.
    fn check_executor(
        &self,
        leader: &LeaderState,
        requested: &v1::ExecutorInfo,
    ) -> Result<(v1::ExecutorInfo, Option<Resources>), Rejection> {
        let id = &leader.frameworks[self.framework].id;
        let resources = executor::check(requested, id, &self.role)?;
        private_ports::check(requested.labels.as_ref(), &leader.agents[self.agent].info)?;
        let mut info = requested.clone();
        info.framework_id = Some(id.clone());
        info.resources = resources.clone().allocate(&self.role).to_wire();
        let key = (id.clone(), info.executor_id.clone());
        match leader.agents[self.agent].executors.get(&key) {
            None => {
                executor::check_fits(&resources, &self.remaining)?;
                Ok((info, Some(resources)))
            }
            // A running executor takes nothing from the offers.
            Some(existing) if executor::is_same(&existing.info, &info) => Ok((existing.info.clone(), None)),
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

    fn allocate_executor(
        &mut self,
        leader: &mut LeaderState,
        info: &v1::ExecutorInfo,
        new_resources: Option<Resources>,
    ) {
        if let Some(resources) = new_resources {
            self.remaining = self.remaining.checked_sub(&resources).unwrap_or_default();
            let framework = leader.frameworks[self.framework].id.clone();
            executors::launch(leader, self.agent, self.framework_role, framework, info.clone());
        }
    }

    fn reject(&self, leader: &LeaderState, step: &mut Step<'_>, info: &v1::TaskInfo, reason: Reason, message: &str) {
        let state = TaskState::TaskError;
        let mut status = scheduler_events::master_status(step.now, &info.task_id, state, Some(reason), message);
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
    size_limits::check_member(info)?;
    private_ports::check_absent(info)?;
    check_new(leader, framework, info)?;
    if info.executor.is_some() {
        return Err(Rejection::new(
            "executor",
            "is set for a member of a gang",
            "a task with a `command`",
        ));
    }
    validate::check_command_or_executor(info)?;
    let requested = validate::parse_allocated(&info.resources, role)?;
    let target = validate::LaunchTarget {
        agent: &info.agent_id,
        role,
        remaining: &requested,
    };
    validate::check_task(info, &target)
}

fn check_new(leader: &LeaderState, framework: FrameworkSlot, info: &v1::TaskInfo) -> Result<(), Rejection> {
    let state = &leader.frameworks[framework];
    // Mesos frameworks may use one id per instance, and reuse it once the task has terminated.
    let is_used = state.tasks.contains(&info.task_id)
        || (!state.uses_mesos_api() && state.completed.contains(&info.task_id))
        || leader.waiting.gangs.gang_of_task(framework, &info.task_id).is_some();
    if is_used {
        let problem = format!("is {:?}, which the framework has used before", info.task_id.value);
        return Err(Rejection::new(
            "task_id",
            problem,
            "an id that is new within the framework",
        ));
    }
    Ok(())
}
