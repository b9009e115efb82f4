//! Launches validated tasks: allocates their resources and sends them to the agent.

use proffer_proto::demand::ENDS_BY;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::resources::Resources;
use proffer_proto::v1::{self, TaskState};

use crate::allocation::admission::{self, BacklogKind};
use crate::allocation::demand::{self, AcceptedTask};
use crate::allocation::waiting::{BackfillLease, Dedication};
use crate::allocation::{Allocation, task_resources};
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::task::{BackfillState, time_limit};
use crate::state::time::Timestamp;

/// The state of one ACCEPT on one agent: the framework, and the resources that remain of its offers.
#[derive(Debug)]
pub(crate) struct Launcher {
    pub(crate) framework: FrameworkSlot,
    pub(crate) agent: AgentSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    pub(crate) role: String,
    /// The remaining resources, without an allocation role.
    pub(crate) remaining: Resources,
    /// True if a task was launched or an operation was applied.
    pub(crate) launched: bool,
    /// The lease and the time of the ACCEPT, for a preemptible *backfill* offer. Such an offer lends, for a limited
    /// time, resources that are held for waiting work.
    pub(crate) backfill: Option<(BackfillLease, Timestamp)>,
    pub(crate) dedication: Option<Box<Dedication>>,
    /// True if the tasks were counted against the declared demand before they had to wait.
    pub(crate) is_counted: bool,
}

impl Launcher {
    pub(crate) fn new(
        allocation: &Allocation,
        framework: FrameworkSlot,
        agent: AgentSlot,
        framework_role: FrameworkRoleSlot,
        remaining: Resources,
    ) -> Self {
        Launcher {
            framework,
            agent,
            framework_role,
            role: allocation.framework_roles[framework_role].role.clone(),
            remaining,
            launched: false,
            backfill: None,
            dedication: None,
            is_counted: false,
        }
    }

    /// Launches validated gang members on free resources of the agent.
    pub(crate) fn launch_members(
        allocation: &mut Allocation,
        step: &mut Step<'_>,
        (framework, agent, framework_role): (FrameworkSlot, AgentSlot, FrameworkRoleSlot),
        infos: Vec<v1::TaskInfo>,
    ) {
        let mut launcher = Launcher::new(allocation, framework, agent, framework_role, Resources::new());
        launcher.is_counted = true;
        let mut batch = link::Launch::default();
        for info in infos {
            let resources = Resources::from_wire(&info.resources).unwrap_or_default().unallocate();
            batch
                .tasks
                .push(launcher.launch_task(allocation, step.now, info, resources, None));
        }
        launcher.send(allocation, step, batch);
    }

    /// Counts a task against the declared demand.
    pub(crate) fn count(&self, allocation: &mut Allocation, info: &v1::TaskInfo, resources: &Resources) {
        let offered_for = self.dedication.as_ref().map(|dedication| &*dedication.request);
        let task = AcceptedTask {
            info,
            agent: Some(self.agent),
            resources,
            offered_for,
        };
        demand::record_launch(allocation, self.framework_role, &task);
    }

    /// Allocates a task's resources, which have no allocation role yet, and records the task. The caller sends it to the agent.
    pub(crate) fn launch_task(
        &mut self,
        allocation: &mut Allocation,
        now: Timestamp,
        mut info: v1::TaskInfo,
        resources: Resources,
        executor_id: Option<v1::ExecutorId>,
    ) -> v1::TaskInfo {
        if !self.is_counted {
            self.count(allocation, &info, &resources);
        }
        if !self.remaining.try_subtract(&resources) {
            self.remaining = Resources::new();
        }
        info.resources = resources.clone().allocate(&self.role).to_wire();
        label_end(&mut info, now);
        let framework = &allocation.frameworks[self.framework];
        let command_user = info.command.as_ref().and_then(|command| command.user.clone());
        let task = v1::Task {
            name: info.name.clone(),
            task_id: info.task_id.clone(),
            framework_id: framework.id.clone(),
            executor_id,
            agent_id: info.agent_id.clone(),
            state: TaskState::TaskStaging as i32,
            resources: info.resources.clone(),
            labels: info.labels.clone(),
            discovery: info.discovery.clone(),
            container: info.container.clone(),
            user: command_user.or_else(|| Some(framework.info.user.clone())),
            health_check: info.health_check.clone(),
            kill_policy: info.kill_policy,
            limits: info.limits.clone(),
            ..v1::Task::default()
        };
        let backfill = self.backfill.map(|_| BackfillState::Running);
        task_resources::launch(
            allocation,
            self.framework,
            self.agent,
            self.framework_role,
            (task, resources),
            backfill,
            now,
        );
        info
    }

    pub(crate) fn send(&mut self, allocation: &mut Allocation, step: &mut Step<'_>, launch: link::Launch) {
        if launch.tasks.is_empty() {
            return;
        }
        self.launched = true;
        if let Some(connection) = allocation.agents[self.agent].connection() {
            // The tasks share one sequence number in the framework's backlog, so the first status update of any of them
            // removes them all from it.
            let sequence = admission::on_sent(
                allocation,
                step,
                self.framework,
                BacklogKind::Launch,
                launch.tasks.len(),
            );
            for info in &launch.tasks {
                if let Some(task) = allocation.frameworks[self.framework].tasks.get(&info.task_id) {
                    allocation.tasks[task].launch_sequence = sequence;
                }
            }
            let framework = &allocation.frameworks[self.framework];
            let deny_root = step.registry.access.denies_root(framework.caller.as_ref());
            let launch = link::Launch {
                framework: v1::FrameworkInfo {
                    not_as_root: deny_root.then_some(true),
                    ..framework.info.clone()
                },
                ..launch
            };
            if step.config.has_planted_bug(PlantedBug::LaunchedEverywhere) {
                let agents = allocation.agents.iter().filter_map(|(_, agent)| agent.connection());
                for other in agents.filter(|other| *other != connection) {
                    step.effects.send_agent(other, ToAgent::Launch(launch.clone()));
                }
            }
            step.effects.send_agent(connection, ToAgent::Launch(launch));
        }
    }
}

/// Records the end of a task's time limit in a label, which its agent reports to later leaders.
fn label_end(info: &mut v1::TaskInfo, now: Timestamp) {
    if let Some(labels) = &mut info.labels {
        labels.labels.retain(|label| label.key != ENDS_BY);
    }
    if let Some(limit) = time_limit(info) {
        let (key, value) = (ENDS_BY.to_owned(), Some(now.plus(limit).0.to_string()));
        info.labels
            .get_or_insert_default()
            .labels
            .push(v1::Label { key, value });
    }
}
