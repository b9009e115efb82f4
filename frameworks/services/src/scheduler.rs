//! The event loop: feeds cluster events and user requests to the [`Plan`], and carries out its effects. The plan is the
//! pure state machine that decides which instances to launch and kill.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::lifecycle;
use proffer_proto::v1::scheduler::{Call, event};
use proffer_proto::v1::{FrameworkId, InverseOffer, OperationStatus, TaskState, TaskStatus};
use proffer_sdk::clock::Clock;
use proffer_sdk::internal::{Admission, RequestError};
use proffer_sdk::restore::Restore;
use proffer_sdk::{Context, KnownTask, Offers, Roles, Scheduler};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::action_locks::ActionLocks;
use crate::agent_metadata::AgentsById;
use crate::catalogue::{Catalogue, SchedulerStats};
use crate::claims::Claims;
use crate::inventory::Inventory;
use crate::placement::FailedPorts;
use crate::plan::{Effect, Input, Millis, ObservedState, Plan};
use crate::store::{Recovered, Store, StoreError};
use crate::tracked_map::TrackedMap;
use crate::versions::Versions;

mod action_locks;
mod admission;
mod adoption;
mod agent_liveness;
mod authorization;
mod autoscaling;
mod change;
mod check_output;
mod claims;
mod connection_draining;
mod demand;
mod errors;
mod generated_values;
mod holds;
mod image_digests;
pub(crate) mod installation_names;
mod instance_requests;
mod launching;
mod links;
mod live_state;
mod load_sampling;
mod maintenance;
mod message;
mod moves;
mod old_addresses;
mod pending_actions;
mod private_ports;
mod publishing;
mod references;
mod refused_binds;
mod requests;
mod restores;
mod roles;
mod room_reservations;
mod secret_changes;
mod shares;
mod stable_placement;
mod stalls;
mod stop_reason;
mod surplus_reservations;
mod task;
mod task_checks;
mod task_commands;
mod task_updates;
mod verdicts;
mod version_counters;
mod volume_growth;

pub(crate) use agent_liveness::{poll_interval, poll_liveness};
use change::desired_service;
use check_output::CheckOutputs;
pub(crate) use errors::unknown_service;
pub(crate) use load_sampling::sample_load;
pub(crate) use maintenance::DRAIN_LEAD;
use maintenance::InverseOffers;
pub(crate) use requests::Requests;
pub(crate) use secret_changes::poll_secrets;
use stalls::StallDetector;
pub(crate) use stalls::heartbeats;

pub use message::{Accepted, InstanceAccepted, InstanceChange};
pub(crate) use message::{ClaimChange, Message, MoveAction, MoveOutcome, Request};
pub(crate) use task::shape;

/// The delay before a failed write is retried.
const STORE_RETRY: Duration = Duration::from_secs(1);

/// The scheduler of all services.
#[derive(Debug)]
pub struct Services {
    plan: Plan,
    store: Store,
    clock: Clock,
    /// Tracks when the event loop last ran, and whether it was connected to a master.
    stalls: StallDetector,
    catalogue: watch::Sender<Catalogue>,
    /// The version history of each service that is not removed.
    versions: TrackedMap<Versions>,
    /// The size that those versions count as in the share of their team.
    stored_bytes: BTreeMap<String, u64>,
    /// The ids of the services that a previous scheduler has run.
    inherited: BTreeSet<String>,
    version_counters: version_counters::VersionCounters,
    claims: Claims,
    has_unsaved_claims: bool,
    /// The zone in which the ids of services are DNS names, if the scheduler serves one.
    dns_domain: Option<String>,
    /// The IP addresses of the agents in the latest offers, by agent id.
    agent_addresses: HashMap<String, String>,
    /// The ids of the services whose links to other roles or image digests are not stored yet.
    unsaved_versions: BTreeSet<String>,
    /// The ids of the services that may have pending changes.
    undecided: BTreeSet<String>,
    /// The end of the pause after a verdict could not be stored.
    decide_after: Millis,
    /// The ids of the services whose automatic rollback could not be stored.
    due_reverts: BTreeSet<String>,
    counts: SchedulerStats,
    /// The placement time of each task that is not running yet.
    placed: HashMap<String, Instant>,
    /// Ports that are probably in use by programs outside the cluster.
    failed_ports: FailedPorts,
    /// The tasks that were removed from service discovery, and will be killed once clients have had time to notice.
    draining: HashSet<String>,
    /// Effects that the plan emitted before the scheduler had subscribed to a master.
    queued_effects: Vec<Effect>,
    /// The plan's effects that need an asynchronous write. They run after the current event has been handled.
    deferred: VecDeque<Effect>,
    /// The ids of the volume sets whose last write failed.
    unsaved_volume_sets: BTreeSet<String>,
    inverse_offers: InverseOffers,
    roles: Roles,
    admission: Admission,
    check_outputs: CheckOutputs,
    /// The tasks whose last readiness check has passed as the primary.
    primary_tasks: HashSet<String>,
    autoscalers: autoscaling::Autoscalers,
    refused_binds: refused_binds::RefusedBinds,
    commands: task_commands::TaskCommands,
    pending_kills: stop_reason::PendingKills,
    volume_sizes: volume_growth::VolumeSizes,
    /// The volumes that agents have. `None` from each disconnection until the next poll.
    inventory: Option<Arc<Inventory>>,
    placement_waits: BTreeMap<String, stable_placement::PlacementWait>,
    surplus: surplus_reservations::SurplusReservations,
    old_addresses: old_addresses::OldAddresses,
    timer: Option<(Millis, AbortHandle)>,
    published_at: Millis,
    /// For each role in the catalogue, the permission that the scheduler lacked at the last publication.
    published_roles: BTreeMap<String, Option<String>>,
    /// The role in which each service is declared to the master.
    declared_roles: HashMap<String, String>,
    action_locks: Vec<ActionLocks>,
    /// The time of the last call of [`Plan::step`]. Timeouts after this time have not been processed yet.
    stepped_at: Millis,
    registered: bool,
}

impl Services {
    /// Restores the state of a previous scheduler. Also returns the tasks to reconcile with the master.
    pub(crate) fn new(
        store: Store,
        recovered: Recovered,
        catalogue: watch::Sender<Catalogue>,
        roles: Roles,
        admission: Admission,
        dns_domain: Option<String>,
        seed: u64,
    ) -> (Self, Vec<KnownTask>) {
        let clock = Clock::start();
        let now = clock.now();
        let services = recovered.services.iter().map(|versions| &versions.current);
        let services = services.map(|current| (&current.spec.id, current.version));
        let launches = recovered.launches.iter();
        let launches = launches.map(|launch| (&launch.instance.service, launch.version));
        let mut version_counters = version_counters::VersionCounters::default();
        for (service, version) in services.chain(launches) {
            version_counters.record(service, version);
        }
        let (mut plan, mut queued_effects) = (Plan::new(seed), Vec::new());
        plan.step(now, Input::Frozen(recovered.held), &mut queued_effects);
        let mut versions = BTreeMap::new();
        for stored in recovered.services {
            plan.step(now, Input::Put(Box::new(desired_service(&stored))), &mut queued_effects);
            versions.insert(stored.current.spec.id.clone(), stored);
        }
        for (service, restarts) in recovered.restarts {
            plan.step(now, Input::Restarted { service, restarts }, &mut queued_effects);
        }
        for volume_set in recovered.volume_sets {
            plan.step(now, Input::VolumeSet(Box::new(volume_set)), &mut queued_effects);
        }
        let mut known_tasks = Vec::new();
        // Recover the newest launch first. If an instance has two tasks, the older one was unreachable and has been
        // replaced, so the newer one must become the instance's task.
        for launch in recovered.launches.into_iter().rev() {
            let agent_id = launch.agent_id();
            known_tasks.extend(
                launch
                    .task_ids()
                    .map(|task_id| KnownTask::new(task_id.into(), agent_id.map(Into::into))),
            );
            plan.step(now, Input::Recovered(launch), &mut queued_effects);
        }
        plan.step(now, Input::Tick, &mut queued_effects);
        for (service, stored) in versions.iter().filter(|(_, stored)| !stored.stop_requests.is_empty()) {
            let (service, requests) = (service.clone(), stored.stop_requests.clone());
            plan.step(now, Input::StopRequests { service, requests }, &mut queued_effects);
        }
        let sizes = versions
            .iter()
            .map(|(id, stored)| (id.clone(), shares::stored_bytes(stored)));
        let mut services = Self {
            stored_bytes: sizes.collect(),
            inherited: versions.keys().cloned().collect(),
            claims: Claims {
                ledger: Arc::new(recovered.claims),
                ..Claims::default()
            },
            has_unsaved_claims: false,
            dns_domain,
            agent_addresses: HashMap::new(),
            unsaved_versions: BTreeSet::new(),
            undecided: versions.keys().cloned().collect(),
            decide_after: 0,
            due_reverts: BTreeSet::new(),
            plan,
            store,
            clock,
            stalls: StallDetector::new(now),
            catalogue,
            versions: TrackedMap::new(versions),
            version_counters,
            counts: SchedulerStats::default(),
            placed: HashMap::new(),
            failed_ports: FailedPorts::default(),
            draining: HashSet::new(),
            queued_effects,
            deferred: VecDeque::new(),
            unsaved_volume_sets: BTreeSet::new(),
            inverse_offers: InverseOffers::new(),
            roles,
            admission,
            check_outputs: CheckOutputs::default(),
            primary_tasks: HashSet::new(),
            autoscalers: HashMap::new(),
            refused_binds: Default::default(),
            commands: task_commands::TaskCommands::default(),
            pending_kills: stop_reason::PendingKills::new(),
            volume_sizes: BTreeMap::new(),
            inventory: None,
            placement_waits: BTreeMap::new(),
            surplus: BTreeMap::new(),
            old_addresses: BTreeMap::new(),
            timer: None,
            published_at: 0,
            published_roles: BTreeMap::new(),
            declared_roles: HashMap::new(),
            action_locks: recovered.locks,
            stepped_at: now,
            registered: false,
        };
        services.recover_claims();
        services.narrow_links();
        // Publish now, so that clients see the services even before a master is connected.
        services.update_catalogue(recovered.framework_id, false);
        (services, known_tasks)
    }

    fn step(&mut self, context: &mut Context<Message>, input: Input) {
        let now = self.clock.now();
        let stall = self.stalls.check(now, context.is_connected());
        self.step_at(context, now, stall, input);
    }

    /// Steps the plan only if the scheduler was stalled.
    fn heartbeat(&mut self, context: &mut Context<Message>) {
        let now = self.clock.now();
        if context.is_connected()
            && let Some(gap) = self.stalls.check(now, true)
        {
            self.step_at(context, now, Some(gap), Input::Tick);
        }
    }

    fn step_at(&mut self, context: &mut Context<Message>, now: Millis, stall: Option<Millis>, input: Input) {
        let mut effects = Vec::new();
        self.stepped_at = now;
        let had_outage = self.plan.outage().is_some();
        if let Some(gap) = stall {
            self.plan.step(now, Input::Stalled(gap), &mut effects);
        }
        self.plan.step(now, input, &mut effects);
        match self.plan.outage() {
            Some(outage) if !had_outage => tracing::warn!(
                silent = outage.silent,
                agents = outage.agents,
                "most agents that run service instances are unresponsive; keeping their endpoints and postponing \
                 replacements"
            ),
            None if had_outage => tracing::info!("most agents that run service instances are responsive again"),
            _ => {}
        }
        self.apply_effects(context, effects);
    }

    /// Updates the host names and attributes of agents. Publishes only after a change.
    fn refresh(&mut self, context: &mut Context<Message>, agents: &AgentsById) {
        let mut effects = Vec::new();
        self.plan.refresh(agents, &mut effects);
        if !effects.is_empty() {
            self.apply_effects(context, effects);
            // A new host name changes member lists.
            self.step(context, Input::Tick);
        }
    }

    fn apply_effects(&mut self, context: &mut Context<Message>, mut effects: Vec<Effect>) {
        if !self.registered {
            self.queued_effects.append(&mut effects);
        }
        let mut needs_revive = false;
        for effect in effects {
            match effect {
                Effect::Kill {
                    task_id,
                    grace_ms,
                    drain_ms: 0,
                } => self.kill(context, &task_id, grace_ms),
                Effect::Kill {
                    task_id,
                    grace_ms,
                    drain_ms,
                } => self.drain(context, task_id, grace_ms, drain_ms),
                Effect::Revive => needs_revive = true,
                Effect::Suppress => self.state_demand(context),
                Effect::Forget(task_id) => {
                    self.placed.remove(&task_id);
                    self.draining.remove(&task_id);
                    self.primary_tasks.remove(&task_id);
                    self.pending_kills.remove(&task_id);
                    if let Err(error) = self.store.forget(&task_id) {
                        tracing::warn!(
                            task_id,
                            error = &error as &dyn std::error::Error,
                            "failed to store the termination of a task"
                        );
                    }
                }
                Effect::Restarted { service, restarts } => self.save_restarts(&service, restarts),
                Effect::Removed(service) => {
                    tracing::info!(service, "service removed");
                    self.check_outputs.remove(&service);
                    self.autoscalers.remove(&service);
                    if !self.versions.contains_key(&service) {
                        self.version_counters.retire(service);
                    }
                }
                Effect::Switch { .. }
                | Effect::SaveVolumeSet(_)
                | Effect::SaveLaunches(_)
                | Effect::DeleteVolumeSet(_)
                | Effect::Completed { .. }
                | Effect::Failed { .. } => self.deferred.push_back(effect),
            }
        }
        if needs_revive {
            self.request_offers(context);
        }
        self.release_drained_agents(context);
        self.run_commands(context);
        self.update_address_waits(context);
        self.publish_and_arm_timer(context);
    }

    fn save_restarts(&mut self, service: &str, restarts: u64) {
        // A removed service has no stored count.
        if self.versions.contains_key(service)
            && let Err(error) = self.store.save_restarts(service, restarts)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(service, error, "failed to store the restart count");
        }
    }

    /// Deletes all state after a teardown.
    pub(crate) async fn delete_state(mut self) -> Result<(), StoreError> {
        self.store.clear().await
    }
}

impl Scheduler for Services {
    type Message = Message;

    async fn registered(&mut self, context: &mut Context<Message>, framework_id: &FrameworkId) {
        if let Err(error) = self.store.save_framework_id(&framework_id.value).await {
            if error.is_fenced() {
                return;
            }
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to store the framework id; stopping the scheduler"
            );
            return context.stop();
        }
        self.registered = true;
        let effects = std::mem::take(&mut self.queued_effects);
        self.update_roles(context).await;
        self.apply_effects(context, effects);
        self.run_deferred_effects(context).await;
    }

    async fn restored(&mut self, context: &mut Context<Message>, restore: &mut Restore) {
        self.doubt_live_states(restore);
        self.compare_with_agents(context, restore).await;
    }

    async fn reregistered(&mut self, context: &mut Context<Message>) {
        self.update_roles(context).await;
        self.publish_and_arm_timer(context);
    }

    async fn disconnected(&mut self, context: &mut Context<Message>) {
        // The master sends the inverse offers again.
        self.inverse_offers.clear();
        self.inventory = None;
        let in_use = self.roles_in_use();
        self.roles.disconnected(context, &in_use);
        self.step(context, Input::Tick);
    }

    async fn offers(&mut self, context: &mut Context<Message>, mut offers: Offers) {
        self.undrain_offered_agents(context, &offers);
        let framework_id = context.framework_id().map(|id| id.value.clone()).unwrap_or_default();
        self.record_agent_addresses(&offers);
        let mut decisions = self.place(&framework_id, &offers);
        self.await_best_agents(context, &mut offers, &mut decisions);
        self.prepare(context, &mut offers, &mut decisions).await;
        if decisions.placed.is_empty() {
            self.accept(context, decisions);
            return self.run_deferred_effects(context).await;
        }
        let launches: Vec<_> = decisions.placed.iter().map(|placed| placed.launch.clone()).collect();
        if let Err(error) = self.save_launches(&decisions, &launches).await {
            if error.is_fenced() {
                return;
            }
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to store the records of new tasks; their launch is postponed until a retry succeeds"
            );
            send_after(context, STORE_RETRY, Message::Wake);
            return;
        }
        let now = Instant::now();
        for placed in &decisions.placed {
            self.counts.launched += 1;
            self.placed.insert(placed.launch.task_id.clone(), now);
            if let Some((volume_set, _)) = &placed.volumes {
                self.step(context, Input::VolumeSet(Box::new(volume_set.clone())));
            }
        }
        let is_truncated = decisions.is_truncated;
        self.accept(context, decisions);
        let launched: BTreeSet<String> = launches.iter().map(|launch| launch.instance.service.clone()).collect();
        self.step(context, Input::Launched(launches));
        self.keep_ports(&Vec::from_iter(launched));
        match is_truncated {
            true => self.request_offers(context),
            false => self.state_demand(context),
        }
        self.run_deferred_effects(context).await;
    }

    async fn inverse_offers(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        self.handle_inverse_offers(context, offers);
        self.run_deferred_effects(context).await;
    }

    async fn operation(&mut self, context: &mut Context<Message>, status: OperationStatus) {
        self.forget_destroyed(context, &status);
        self.run_deferred_effects(context).await;
    }

    async fn update(&mut self, context: &mut Context<Message>, mut status: TaskStatus) {
        self.take_primary_report(&mut status);
        self.record_latency(&status);
        self.check_outputs.record(&self.plan, &status);
        self.refused_binds.record(&status);
        let draining = self.overdue_drain(&status);
        if matches!(status.state(), TaskState::TaskKilling | TaskState::TaskKilled) {
            self.step(context, Input::Killing(status.task_id.value.clone()));
        }
        let can_warn = task_updates::can_warn(&self.plan, &status.task_id.value);
        let update = task_updates::to_task_update(status, can_warn);
        let task_id = update.task_id.as_str();
        match update.state {
            ObservedState::Ended | ObservedState::Lost => {
                tracing::info!(task_id, reason = update.message, "instance terminated")
            }
            ObservedState::Unreachable => tracing::warn!(task_id, "service instance is unreachable"),
            ObservedState::Starting | ObservedState::Running => {
                tracing::debug!(task_id, state = ?update.state, "instance status received")
            }
        }
        self.record_failed_ports(&update);
        self.record_digest(&update);
        self.step(context, Input::Task(update));
        if let Some(agent_id) = draining {
            self.step(context, Input::Drain(agent_id));
        }
        self.run_deferred_effects(context).await;
    }

    async fn message(&mut self, context: &mut Context<Message>, message: Message) {
        match message {
            Message::Call(call) => call.run(self, context).await,
            Message::Inventory(inventory) => self.apply_inventory(context, inventory),
            Message::DrainedTasks(task_ids) => self.step(context, Input::DrainedTasks(task_ids)),
            Message::Drained { task_id, grace_ms } => self.kill_after_drain(context, &task_id, grace_ms),
            Message::SwitchFailed { service, base } => self.step(context, Input::Switched { service, base }),
            Message::AgentLiveness(liveness) => self.step(context, Input::AgentLiveness(liveness)),
            Message::Agents(agents) => self.refresh(context, &agents),
            Message::AgentList(agents) => self.step(context, Input::Agents(agents)),
            Message::Load(samples) => self.autoscale(context, samples).await,
            Message::Heartbeat => {
                self.heartbeat(context);
                self.handle_lack_of_room(context);
                self.retry_stop_reasons(context);
                if self.run_commands(context) {
                    self.publish_and_arm_timer(context);
                }
                self.poll_volume_sizes(context);
                self.skip_needless_room(context);
                self.check_addresses(context);
                self.expire_placement_state();
                self.retry_volume_set(context);
                if context.is_connected() {
                    self.save_claims().await;
                    self.save_versions().await;
                    self.follow_primaries(context).await;
                    for id in std::mem::take(&mut self.due_reverts) {
                        self.revert_if_due(context, &id).await;
                    }
                }
                self.update_roles(context).await;
            }
            Message::Wake => self.step(context, Input::Tick),
        }
        self.run_deferred_effects(context).await;
    }

    async fn executor_message(&mut self, context: &mut Context<Message>, message: event::Message) {
        let is_from_agent = message.executor_id.value == lifecycle::EXECUTOR_ID;
        match lifecycle::Reply::decode(&message.data).filter(|_| is_from_agent) {
            Some(lifecycle::Reply::Ran {
                task_id,
                id,
                error,
                output,
            }) => {
                let result = error.map_or(Ok(()), |error| Err(task_commands::Failure { error, output }));
                self.on_command_result(context, &task_id, &id, result).await;
            }
            Some(lifecycle::Reply::StopReasonSet { task_id, .. }) => self.on_stop_reason_set(context, &task_id),
            Some(reply) => self.record_volume_size(context, reply),
            None => {}
        }
        self.run_deferred_effects(context).await;
    }

    async fn rejected(&mut self, _context: &mut Context<Message>, call: &Call, _reason: &str) {
        self.roles.rejected(call);
    }

    async fn error(&mut self, _context: &mut Context<Message>, message: &str) {
        tracing::warn!(message, "the master closed the framework's subscription");
    }
}

/// Sends a message to the event loop after a delay.
fn send_after(context: &Context<Message>, delay: Duration, message: Message) -> AbortHandle {
    let sender = context.sender();
    let timer = tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        let _ = sender.send(message);
    });
    timer.abort_handle()
}
