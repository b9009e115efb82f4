//! The shell around the plan: events of the cluster and requests of users go in, and its effects are carried out.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use proffer_proto::v1::scheduler::{Call, OfferConstraints};
use proffer_proto::v1::{FrameworkId, InverseOffer, OperationStatus, TaskId, TaskStatus};
use proffer_sdk::{Context, KnownTask, Offers, Roles, Scheduler};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::agent_metadata::AgentsById;
use crate::catalogue::{Catalogue, SchedulerStats};
use crate::placement::FailedPorts;
use crate::plan::{Effect, Input, Millis, ObservedState, Plan};
use crate::store::{Recovered, Store, StoreError};
use crate::versions::{Change, Versions};

mod admission;
mod change;
mod check_output;
mod clock;
mod demand;
mod draining;
mod launching;
mod leaving;
mod listening;
mod message;
mod publishing;
mod restoring;
mod roles;
mod stalls;
mod status;
mod task;

use change::{Deferred, put_of};
use check_output::CheckOutputs;
use clock::Clock;
use leaving::Asked;
pub(crate) use listening::{listen, poll_interval};
use stalls::Stalls;
pub(crate) use stalls::heartbeats;

pub use message::{Accepted, ChangeError};
pub(crate) use message::{Message, Request};
pub(crate) use task::shape;

/// When a launch that could not be written down is tried again.
const STORE_RETRY: Duration = Duration::from_secs(1);

/// The scheduler of all services.
#[derive(Debug)]
pub struct Services {
    plan: Plan,
    store: Store,
    clock: Clock,
    stalls: Stalls,
    catalogue: watch::Sender<Catalogue>,
    /// What is remembered of the services that are wanted.
    versions: BTreeMap<String, Versions>,
    /// The greatest version that each service has had, also where it was removed and its tasks may still be there.
    numbers: BTreeMap<String, u64>,
    counts: SchedulerStats,
    latencies: VecDeque<u64>,
    /// When the tasks that do not run yet were placed.
    placed: HashMap<String, Instant>,
    /// Ports that others seem to have.
    failed_ports: FailedPorts,
    /// Tasks that are found no more, and end as soon as nobody uses them.
    draining: HashSet<String>,
    /// Effects from before the subscription.
    early: Vec<Effect>,
    /// What is to be kept when the plan has been followed.
    deferred: VecDeque<Deferred>,
    /// Inverse offers that were not answered yet.
    asked: Asked,
    roles: Roles,
    /// The subscribed roles that are not suppressed.
    active_roles: BTreeSet<String>,
    /// Whether offer constraints are sent. They are only hints, so they are left out after a refused update.
    sends_constraints: bool,
    check_outputs: CheckOutputs,
    /// What the master was told of the agents that are of use.
    constraints: Option<OfferConstraints>,
    alarm: Option<(Millis, AbortHandle)>,
    published_at: Millis,
    /// The time of the plan's last step: what became due since then is still to be stepped for.
    stepped_at: Millis,
    registered: bool,
}

impl Services {
    /// Takes over what an earlier process left. Also returns the tasks of which the driver has to know.
    pub(crate) fn new(
        store: Store,
        recovered: Recovered,
        catalogue: watch::Sender<Catalogue>,
        roles: Roles,
        seed: u64,
    ) -> (Self, Vec<KnownTask>) {
        let clock = Clock::new();
        let now = clock.now();
        let services = recovered.services.iter().map(|versions| &versions.current);
        let services = services.map(|current| (&current.spec.id, current.version));
        let launches = recovered.launches.iter();
        let launches = launches.map(|launch| (&launch.instance.service, launch.version));
        let mut numbers = BTreeMap::new();
        for (service, version) in services.chain(launches) {
            let greatest = numbers.entry(service.clone()).or_insert(version);
            *greatest = version.max(*greatest);
        }
        let (mut plan, mut early) = (Plan::new(seed), Vec::new());
        let mut versions = BTreeMap::new();
        for known in recovered.services {
            plan.step(now, Input::Put(Box::new(put_of(&known))), &mut early);
            versions.insert(known.current.spec.id.clone(), known);
        }
        for (service, restarts) in recovered.restarts {
            plan.step(now, Input::Restarted { service, restarts }, &mut early);
        }
        for volume_set in recovered.volume_sets {
            plan.step(now, Input::VolumeSet(Box::new(volume_set)), &mut early);
        }
        let mut known = Vec::new();
        // Of two tasks of one instance the older was given up on, so the newer is to have the slot.
        for launch in recovered.launches.into_iter().rev() {
            let agent_id = launch.agent_id();
            known.extend(
                launch
                    .task_ids()
                    .map(|task_id| KnownTask::new(task_id.into(), agent_id.map(Into::into))),
            );
            plan.step(now, Input::Recovered(launch), &mut early);
        }
        plan.step(now, Input::Tick, &mut early);
        // Who asks before there is a master is told of what is wanted, not that there is nothing.
        let counts = SchedulerStats::default();
        catalogue.send_replace(Catalogue::build(
            &plan,
            &versions,
            roles.own(),
            recovered.framework_id,
            false,
            &counts,
        ));
        let services = Self {
            plan,
            store,
            clock,
            stalls: Stalls::new(now),
            catalogue,
            versions,
            numbers,
            counts,
            latencies: VecDeque::new(),
            placed: HashMap::new(),
            failed_ports: FailedPorts::default(),
            draining: HashSet::new(),
            early,
            deferred: VecDeque::new(),
            asked: Asked::new(),
            roles,
            active_roles: BTreeSet::new(),
            sends_constraints: true,
            check_outputs: CheckOutputs::default(),
            constraints: None,
            alarm: None,
            published_at: 0,
            stepped_at: now,
            registered: false,
        };
        (services, known)
    }

    fn step(&mut self, context: &mut Context<Message>, input: Input) {
        let now = self.clock.now();
        let stall = self.stalls.check(now, context.is_connected());
        self.step_after(context, now, stall, input);
    }

    /// Steps the plan only if the scheduler was stalled.
    fn heartbeat(&mut self, context: &mut Context<Message>) {
        let now = self.clock.now();
        if context.is_connected()
            && let Some(gap) = self.stalls.check(now, true)
        {
            self.step_after(context, now, Some(gap), Input::Tick);
        }
    }

    fn step_after(&mut self, context: &mut Context<Message>, now: Millis, stall: Option<Millis>, input: Input) {
        let mut effects = Vec::new();
        self.stepped_at = now;
        let before = self.plan.outage().is_some();
        if let Some(gap) = stall {
            self.plan.step(now, Input::Stalled(gap), &mut effects);
        }
        self.plan.step(now, input, &mut effects);
        match self.plan.outage() {
            Some(outage) if !before => tracing::warn!(
                silent = outage.silent,
                agents = outage.agents,
                "most agents with instances are silent: their endpoints are kept, and replacements wait"
            ),
            None if before => tracing::info!("most agents with instances are heard of again"),
            _ => {}
        }
        self.carry_out(context, effects);
    }

    /// Takes the present names and attributes of agents. Publishes only if some changed.
    fn refresh(&mut self, context: &mut Context<Message>, agents: &AgentsById) {
        let mut effects = Vec::new();
        self.plan.refresh(agents, &mut effects);
        if !effects.is_empty() {
            self.carry_out(context, effects);
        }
    }

    fn carry_out(&mut self, context: &mut Context<Message>, mut effects: Vec<Effect>) {
        if !self.registered {
            self.early.append(&mut effects);
        }
        for effect in effects {
            match effect {
                Effect::Kill {
                    task_id,
                    grace_ms,
                    drain_ms: 0,
                } => kill(context, &task_id.as_str().into(), grace_ms),
                Effect::Kill {
                    task_id,
                    grace_ms,
                    drain_ms,
                } => self.drain(context, task_id, grace_ms, drain_ms),
                Effect::Revive => self.ask(context),
                Effect::Suppress => self.suppress(context),
                Effect::Forget(task_id) => {
                    self.placed.remove(&task_id);
                    self.draining.remove(&task_id);
                    if let Err(error) = self.store.forget(&task_id) {
                        tracing::warn!(
                            task_id,
                            error = &error as &dyn std::error::Error,
                            "cannot save that a task ended"
                        );
                    }
                }
                Effect::Switch { service, base } => self.deferred.push_back(Deferred::Switch { service, base }),
                Effect::SaveVolumeSet(volume_set) => self.deferred.push_back(Deferred::VolumeSet(volume_set)),
                Effect::SaveLaunches(launches) => self.deferred.push_back(Deferred::Launches(launches)),
                Effect::DeleteVolumeSet(id) => self.deferred.push_back(Deferred::NoHome(id)),
                Effect::Restarted { service, restarts } => self.keep_restarts(&service, restarts),
                Effect::Removed(service) => {
                    tracing::info!(service, "service removed");
                    self.check_outputs.remove(&service);
                }
                Effect::Settled { service, version } => {
                    self.deferred.push_back(Deferred::Settled { service, version });
                }
                Effect::Stuck {
                    service,
                    reason,
                    reverts,
                } => self.deferred.push_back(Deferred::Stuck {
                    service,
                    reason,
                    reverts,
                }),
            }
        }
        self.suppress_idle_roles(context);
        self.give_back(context);
        self.settle(context);
    }

    fn keep_restarts(&mut self, service: &str, restarts: u64) {
        // With a service its number goes.
        if self.versions.contains_key(service)
            && let Err(error) = self.store.keep_restarts(service, restarts)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(service, error, "cannot save how often instances were replaced");
        }
    }

    /// The framework was torn down.
    pub(crate) async fn forget_all(mut self) -> Result<(), StoreError> {
        self.store.clear().await
    }
}

impl Services {
    /// Whether another scheduler has taken over; then this one ends, and leaves all as it is.
    fn is_overtaken(&mut self, context: &mut Context<Message>, error: &StoreError) -> bool {
        let overtaken = matches!(error, StoreError::Overtaken(_));
        if overtaken {
            context.give_way();
        }
        overtaken
    }
}

impl Scheduler for Services {
    type Message = Message;

    async fn registered(&mut self, context: &mut Context<Message>, framework_id: &FrameworkId) {
        if let Err(error) = self.store.keep_framework_id(&framework_id.value).await {
            if self.is_overtaken(context, &error) {
                return;
            }
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "cannot save the framework id: nothing is launched"
            );
            return context.stop();
        }
        self.registered = true;
        let early = std::mem::take(&mut self.early);
        // What was asked for first is void by what was asked for last.
        let demand = early
            .iter()
            .rposition(|effect| matches!(effect, Effect::Revive | Effect::Suppress));
        let effects = early
            .into_iter()
            .enumerate()
            .filter(|(index, effect)| !matches!(effect, Effect::Revive | Effect::Suppress) || Some(*index) == demand);
        let effects = effects.map(|(_, effect)| effect).collect();
        self.update_roles(context).await;
        self.carry_out(context, effects);
        self.finish(context).await;
    }

    async fn reregistered(&mut self, context: &mut Context<Message>) {
        self.update_roles(context).await;
        // A new subscription begins without demand.
        if self.missing().next().is_some() {
            self.ask(context);
        }
        self.restore(context).await;
        self.settle(context);
    }

    async fn disconnected(&mut self, context: &mut Context<Message>) {
        // They are made again.
        self.asked.clear();
        self.reset_roles(context);
        self.step(context, Input::Tick);
    }

    async fn offers(&mut self, context: &mut Context<Message>, offers: Offers) {
        self.look_who_stays(context, &offers);
        let answer = self.place(&offers);
        if answer.placed.is_empty() {
            return self.accept(context, answer);
        }
        let launches: Vec<_> = answer.placed.iter().map(|placed| placed.launch.clone()).collect();
        if let Err(error) = self.keep_launches(&answer, &launches).await {
            if self.is_overtaken(context, &error) {
                return;
            }
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "cannot save the launches: they are not made"
            );
            let sender = context.sender();
            tokio::spawn(async move {
                tokio::time::sleep(STORE_RETRY).await;
                let _ = sender.send(Message::Wake);
            });
            return;
        }
        let now = Instant::now();
        for placed in &answer.placed {
            self.counts.launched += 1;
            self.placed.insert(placed.launch.task_id.clone(), now);
            if let Some((volume_set, _)) = &placed.residence {
                self.step(context, Input::VolumeSet(Box::new(volume_set.clone())));
            }
        }
        let more = answer.more;
        self.accept(context, answer);
        self.step(context, Input::Launched(launches));
        if more {
            self.ask(context);
        }
        self.finish(context).await;
    }

    async fn inverse_offers(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        self.asked_back(context, offers);
        self.finish(context).await;
    }

    async fn operation(&mut self, context: &mut Context<Message>, status: OperationStatus) {
        self.destroyed(context, &status);
        self.finish(context).await;
    }

    async fn update(&mut self, context: &mut Context<Message>, status: TaskStatus) {
        self.note_latency(&status);
        self.check_outputs.note(&self.plan, &status);
        let draining = status.agent_id.as_ref().filter(|_| status::is_draining(&status));
        let draining = draining.map(|agent| agent.value.clone());
        let news = status::news(status);
        let task_id = news.task_id.as_str();
        match news.state {
            ObservedState::Ended | ObservedState::Vanished => {
                tracing::info!(task_id, reason = news.message, "instance ended")
            }
            ObservedState::Unreachable => tracing::warn!(task_id, "instance unreachable"),
            ObservedState::Starting | ObservedState::Running => {
                tracing::debug!(task_id, state = ?news.state, "instance heard of")
            }
        }
        self.note_failure(&news);
        self.step(context, Input::Task(news));
        if let Some(agent_id) = draining {
            self.step(context, Input::Leave(agent_id));
        }
        self.finish(context).await;
    }

    async fn message(&mut self, context: &mut Context<Message>, message: Message) {
        match message {
            Message::Versions(id, answer) => drop(answer.send(self.versions.get(&id).cloned())),
            Message::Change(request, answer) => {
                let result = self.change(context, request).await;
                // Whoever has the answer finds it in the catalogue.
                self.publish(context);
                let _ = answer.send(result);
            }
            Message::Admit(asker, spec, answer) => {
                let id = spec.id.clone();
                let _ = answer.send(self.admit(context, &asker, &id, Change::Spec(spec)).await);
            }
            Message::Remove(asker, id, answer) => {
                let result = self.remove(context, &asker, id).await;
                self.publish(context);
                let _ = answer.send(result);
            }
            Message::Drained { task_id, grace_ms } => self.drained(context, &task_id, grace_ms),
            Message::Unswitched { service, base } => self.step(context, Input::Switched { service, base }),
            Message::AgentLiveness(heard) => self.step(context, Input::AgentLiveness(heard)),
            Message::Agents(agents) => self.refresh(context, &agents),
            Message::Heartbeat => {
                self.heartbeat(context);
                self.update_roles(context).await;
            }
            Message::Wake => self.step(context, Input::Tick),
        }
        self.finish(context).await;
    }

    async fn rejected(&mut self, _context: &mut Context<Message>, call: &Call, _reason: &str) {
        if call.update_framework.is_some() {
            self.roles.update_refused();
            self.sends_constraints = false;
        }
    }

    async fn error(&mut self, _context: &mut Context<Message>, message: &str) {
        tracing::warn!(message, "the master ended the framework's subscription");
    }
}

fn kill(context: &mut Context<Message>, task_id: &TaskId, grace_ms: u64) {
    context.kill_with(task_id, Some(task::kill_policy(grace_ms as f64 / 1_000.0)));
}
