//! The framework of one task.

use std::time::Duration;

use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{
    AgentId, ContainerId, ContainerInfo, DurationInfo, FrameworkId, KillPolicy, TaskId, TaskState, TaskStatus,
    container_info, task_status,
};
use proffer_sdk::offers::{Matcher, is_conflict};
use proffer_sdk::{Context, Offers, Scheduler, Task, is_over};
use tokio::sync::mpsc;

use super::constraints::has_network;
use super::network::{self, Network};

/// The grace period after an interrupt. In effect it lasts until the second interrupt.
const INTERRUPT_GRACE: Duration = Duration::from_secs(24 * 3600);

/// What becomes of the task.
pub(super) enum Event {
    /// The framework is known to the masters.
    Subscribed(FrameworkId),
    /// There was a place for the task.
    Launched(Place),
    /// It runs in this container.
    Running(ContainerId),
    /// Something that a person should know.
    Told(String),
    /// It has ended, or will never run.
    Ended(Box<TaskStatus>),
}

/// What the framework is to do.
#[derive(Debug)]
pub(super) enum Wish {
    /// Ask the task to end.
    End,
    /// End the task by force.
    Kill,
    /// Remove the framework with its task.
    Leave,
}

/// Where the task is.
#[derive(Debug, Clone)]
pub(super) struct Place {
    /// Of the agent, `host:port`.
    pub(super) address: String,
    pub(super) agent_id: AgentId,
    pub(super) framework_id: FrameworkId,
    pub(super) task_id: TaskId,
}

/// Launches one task and tells what becomes of it.
pub(super) struct Launcher {
    task: Task,
    /// Whether its standard input is a pipe.
    has_input: bool,
    network: Network,
    /// Offers of agents without this network are declined.
    required_network: Option<String>,
    launched: Option<TaskId>,
    events: mpsc::UnboundedSender<Event>,
}

impl Launcher {
    pub(super) fn new(
        task: Task,
        has_input: bool,
        network: Network,
        required_network: Option<String>,
        events: mpsc::UnboundedSender<Event>,
    ) -> Self {
        Launcher {
            task,
            has_input,
            network,
            required_network,
            launched: None,
            events,
        }
    }

    fn tell(&self, event: Event) {
        // Nobody listens any more where the process is about to end.
        let _ = self.events.send(event);
    }

    fn kill(&self, context: &mut Context<Wish>, grace: Duration) {
        let Some(task_id) = &self.launched else { return };
        let policy = KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: i64::try_from(grace.as_nanos()).unwrap_or(i64::MAX),
            }),
        };
        context.kill_with(task_id, Some(policy));
    }
}

impl Scheduler for Launcher {
    type Message = Wish;

    async fn registered(&mut self, _context: &mut Context<Wish>, framework_id: &FrameworkId) {
        self.tell(Event::Subscribed(framework_id.clone()));
    }

    async fn offers(&mut self, context: &mut Context<Wish>, offers: Offers) {
        if self.launched.is_some() {
            return;
        }
        let required = self.required_network.as_deref();
        let eligible = offers
            .iter()
            .filter(|offer| required.is_none_or(|name| has_network(&offer.attributes, name)));
        let Some(place) = Matcher::new(eligible).place(self.task.shape()) else {
            return;
        };
        let offer = offers.iter().find(|offer| place.offer_ids.contains(&offer.id));
        let url = offer.and_then(|offer| offer.url.as_ref()).map(|url| &url.address);
        let address = url.map(|address| format!("{}:{}", address.hostname(), address.port));
        let mut task = self.task.clone().with_fresh_id().at(&place);
        if self.has_input {
            let container = task.container.get_or_insert_with(|| {
                Box::new(ContainerInfo {
                    r#type: container_info::Type::Mesos.into(),
                    ..ContainerInfo::default()
                })
            });
            container.stdin = Some(true);
        }
        let attributes = offer.map_or(&[][..], |offer| &offer.attributes);
        let networks = self.network.infos(attributes, &place.ports);
        if !networks.is_empty() {
            task.container = Some(network::in_networks(task.container.take(), networks));
        }
        for (published, port) in self.network.published.iter().zip(&place.ports) {
            self.tell(Event::Told(published.describe(&place.hostname, *port)));
        }
        let agent_id = place.agent_id.clone();
        let task_id = context.launch(place, task);
        context.suppress();
        self.launched = Some(task_id.clone());
        self.tell(Event::Launched(Place {
            address: address.unwrap_or_default(),
            agent_id,
            framework_id: context.framework_id().cloned().unwrap_or_default(),
            task_id,
        }));
    }

    async fn update(&mut self, context: &mut Context<Wish>, status: TaskStatus) {
        if self.launched.as_ref() != Some(&status.task_id) {
            return;
        }
        let never_ran = is_conflict(&status) || status.reason() == task_status::Reason::InvalidOffers;
        match status.state() {
            // The offer was gone before it was accepted.
            state if is_over(state) && never_ran => {
                self.launched = None;
                context.revive();
            }
            // The framework stays until the output is copied: the masters issue passes only for its tasks.
            state if is_over(state) => self.tell(Event::Ended(Box::new(status))),
            TaskState::TaskRunning => {
                let container = status.container_status.and_then(|status| status.container_id);
                self.tell(Event::Running(container.unwrap_or_default()));
            }
            TaskState::TaskStarting => self.tell(Event::Told(status.message.unwrap_or_default())),
            TaskState::TaskUnreachable => {
                self.tell(Event::Told(
                    "the masters cannot reach the agent of the command; waiting for it".into(),
                ));
            }
            _ => {}
        }
    }

    async fn rejected(&mut self, _context: &mut Context<Wish>, call: &Call, reason: &str) {
        if call.accept.is_some() {
            tracing::debug!(reason, "the launch was refused");
        } else {
            self.tell(Event::Told(format!("the master refused a call: {reason}")));
        }
    }

    async fn message(&mut self, context: &mut Context<Wish>, wish: Wish) {
        match wish {
            Wish::End => self.kill(context, INTERRUPT_GRACE),
            Wish::Kill => self.kill(context, Duration::ZERO),
            Wish::Leave => context.teardown(),
        }
    }
}
