//! The single-task scheduler behind `proffer run`.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::address;
use proffer_proto::internal::private_ports::REFUSED_CONNECTIONS_LABEL;
use proffer_proto::lifecycle::REFUSED_BINDS_LABEL;
use proffer_proto::v1::command_info::Uri;
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{
    AgentId, ContainerId, ContainerInfo, DurationInfo, FrameworkId, KillPolicy, Secret, TaskId, TaskInfo, TaskState,
    TaskStatus, TtyInfo, Volume, container_info, task_status,
};
use proffer_sdk::offers::is_conflict;
use proffer_sdk::{Context, Demand, Offers, Scheduler, Task, is_over};
use proffer_task_spec::task_info::secret_variable;
use tokio::sync::mpsc;

use super::network::Network;
use super::requirements::Requirements;

/// The task's grace period after the user's first interrupt. It is so long that in practice the task runs until it
/// exits, or until a second interrupt kills it.
const INTERRUPT_GRACE: Duration = Duration::from_secs(24 * 3600);

/// An event that the scheduler reports to `proffer run`.
pub(super) enum Event {
    Subscribed(FrameworkId),
    Launched(TaskLocation),
    /// The agent is preparing the task, and may be waiting for the upload.
    Starting,
    /// The task runs in this container.
    Running(ContainerId),
    /// A message for the user.
    Notice(String),
    /// The task reached a terminal state.
    Ended(Box<TaskStatus>),
}

/// A request from `proffer run` to its scheduler.
#[derive(Debug)]
pub(super) enum TaskControl {
    /// Stop the task gracefully.
    Stop,
    /// Kill the task at once.
    Kill,
    /// Remove the framework with its task.
    Teardown,
}

/// Location of the launched task.
#[derive(Debug, Clone)]
pub(super) struct TaskLocation {
    /// The agent's `host:port`.
    pub(super) address: String,
    pub(super) agent_id: AgentId,
    pub(super) framework_id: FrameworkId,
    pub(super) task_id: TaskId,
}

/// Launches one task and reports its progress as events.
pub(super) struct RunScheduler {
    pub(super) task: Task,
    pub(super) requirements: Requirements,
    pub(super) volumes: Vec<Volume>,
    /// The replacements for the values of variables that name secrets.
    pub(super) secret_variables: BTreeMap<String, Secret>,
    /// True if the task's standard input is forwarded.
    pub(super) has_input: bool,
    pub(super) terminal: Option<TtyInfo>,
    pub(super) upload: Option<Uri>,
    pub(super) network: Network,
    pub(super) launched: Option<TaskId>,
    /// The last report shown to the user about ports that the agent did not let the task bind.
    pub(super) refused_binds: String,
    /// The same for connections that a private port has refused.
    pub(super) refused_connections: String,
    pub(super) events: mpsc::UnboundedSender<Event>,
}

impl RunScheduler {
    fn emit(&self, event: Event) {
        // The receiver is gone only when the process is exiting.
        let _ = self.events.send(event);
    }

    fn report_refused_binds(&mut self, status: &TaskStatus) {
        let mut labels = status.labels.iter().flat_map(|labels| &labels.labels);
        let label = labels.find(|label| label.key == REFUSED_BINDS_LABEL);
        if let Some(report) = label
            .map(|label| label.value())
            .filter(|report| *report != self.refused_binds)
        {
            report.clone_into(&mut self.refused_binds);
            self.emit(Event::Notice(format!(
                "the command {report}; it gets a port of the host with `--port`, and can bind any port with `--network default` or `--publish PORT`"
            )));
        }
    }

    fn report_refused_connections(&mut self, status: &TaskStatus) {
        let mut labels = status.labels.iter().flat_map(|labels| &labels.labels);
        let label = labels.find(|label| label.key == REFUSED_CONNECTIONS_LABEL);
        if let Some(report) = label
            .map(|label| label.value())
            .filter(|report| *report != self.refused_connections)
        {
            report.clone_into(&mut self.refused_connections);
            self.emit(Event::Notice(format!(
                "the command {report}; the port's owner can add the role to its `allow.roles`"
            )));
        }
    }

    fn kill(&self, context: &mut Context<TaskControl>, grace: Duration) {
        let Some(task_id) = &self.launched else { return };
        let policy = KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: i64::try_from(grace.as_nanos()).unwrap_or(i64::MAX),
            }),
        };
        context.kill_with(task_id, Some(policy));
    }
}

impl Scheduler for RunScheduler {
    type Message = TaskControl;

    async fn registered(&mut self, context: &mut Context<TaskControl>, framework_id: &FrameworkId) {
        context.set_demand(self.requirements.demand());
        self.emit(Event::Subscribed(framework_id.clone()));
    }

    async fn offers(&mut self, context: &mut Context<TaskControl>, offers: Offers) {
        if self.launched.is_some() {
            return;
        }
        let Some(location) = self.requirements.place(&offers) else {
            return;
        };
        let offer = offers.iter().find(|offer| location.offer_ids.contains(&offer.id));
        if offer.is_some_and(|offer| self.requirements.meets_maintenance(offer)) {
            let host = &location.hostname;
            self.emit(Event::Notice(format!(
                "{host} is due for maintenance, but no other agent has room for the command"
            )));
        }
        let url = offer.and_then(|offer| offer.url.as_ref()).map(|url| &url.address);
        let address = url.map(|url| address::join(url.hostname(), url.port));
        let mut task = self.task.clone().with_fresh_id().at(&location);
        if let Some(command) = &mut task.command {
            command.uris.splice(..0, self.upload.clone());
            for variable in command.environment.iter_mut().flat_map(|all| &mut all.variables) {
                if let Some(secret) = self.secret_variables.get(variable.value()) {
                    *variable = secret_variable(&variable.name, secret.clone());
                }
            }
        }
        self.requirements.container.apply(&mut task);
        if !self.volumes.is_empty() {
            container_of(&mut task).volumes.clone_from(&self.volumes);
        }
        if self.has_input || self.terminal.is_some() {
            let container = container_of(&mut task);
            container.stdin = self.terminal.is_none().then_some(true);
            container.tty_info = self.terminal;
        }
        let attributes = offer.map_or(&[][..], |offer| &offer.attributes);
        let networks = self.network.to_infos(attributes, &location.ports);
        if !networks.is_empty() {
            container_of(&mut task).network_infos = networks;
        }
        for (published, port) in self.network.published.iter().zip(&location.ports) {
            self.emit(Event::Notice(published.describe(&location.hostname, *port)));
        }
        for (index, port) in location.ports.iter().enumerate().skip(self.network.published.len()) {
            self.emit(Event::Notice(format!(
                "$PORT{index} is at {}",
                address::join(&location.hostname, port)
            )));
        }
        let agent_id = location.agent_id.clone();
        let task_id = context.launch(location, task);
        context.set_demand(Demand::new());
        self.launched = Some(task_id.clone());
        self.emit(Event::Launched(TaskLocation {
            address: address.unwrap_or_default(),
            agent_id,
            framework_id: context.framework_id().cloned().unwrap_or_default(),
            task_id,
        }));
    }

    async fn update(&mut self, context: &mut Context<TaskControl>, status: TaskStatus) {
        if self.launched.as_ref() != Some(&status.task_id) {
            return;
        }
        self.report_refused_binds(&status);
        self.report_refused_connections(&status);
        let never_ran = is_conflict(&status) || status.reason() == task_status::Reason::InvalidOffers;
        match status.state() {
            // The offer was gone before it was accepted.
            state if is_over(state) && never_ran => {
                self.launched = None;
                context.set_demand(self.requirements.demand());
            }
            // The framework stays until the output is copied, because the masters issue scoped tokens only for the
            // tasks of an existing framework.
            state if is_over(state) => self.emit(Event::Ended(Box::new(status))),
            TaskState::TaskRunning => {
                let container = status.container_status.and_then(|status| status.container_id);
                self.emit(Event::Running(container.unwrap_or_default()));
            }
            TaskState::TaskStarting => {
                self.emit(Event::Notice(status.message.unwrap_or_default()));
                self.emit(Event::Starting);
            }
            TaskState::TaskUnreachable => {
                self.emit(Event::Notice(
                    "the command's agent is unreachable; waiting for it to return".into(),
                ));
            }
            _ => {}
        }
    }

    async fn rejected(&mut self, _context: &mut Context<TaskControl>, call: &Call, reason: &str) {
        if call.accept.is_some() {
            tracing::debug!(reason, "the launch was rejected");
        } else {
            self.emit(Event::Notice(format!("the master rejected a call: {reason}")));
        }
    }

    async fn message(&mut self, context: &mut Context<TaskControl>, control: TaskControl) {
        match control {
            TaskControl::Stop => self.kill(context, INTERRUPT_GRACE),
            TaskControl::Kill => self.kill(context, Duration::ZERO),
            TaskControl::Teardown => context.teardown(),
        }
    }
}

/// Returns the task's container, which is added if it has none.
fn container_of(task: &mut TaskInfo) -> &mut ContainerInfo {
    let container = task.container.get_or_insert_default();
    container.set_type(container_info::Type::Mesos);
    container
}
