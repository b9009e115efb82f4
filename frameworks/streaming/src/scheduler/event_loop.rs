//! The event loop: feeds cluster events and user requests to the job state machines, and carries out their effects.
//!
//! An *attempt* is one execution of a job, and worker 0 is its coordinator. A job's *commit entry* is the key in the
//! masters' state that names its latest attempt and its latest committed snapshot.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_sdk::agent_avoidance::AgentAvoidance;
use proffer_sdk::clock::Clock;
use proffer_sdk::internal::{self, Admission};
use proffer_sdk::proto::v1::scheduler::Call;
use proffer_sdk::proto::v1::task_status::{Reason, Source};
use proffer_sdk::proto::v1::{FrameworkId, InverseOffer, Offer, OfferId, TaskStatus};
use proffer_sdk::restore::Restore;
use proffer_sdk::state::Capacity;
use proffer_sdk::wait_reason::ClusterSnapshot;
use proffer_sdk::{CallError, Context, Framework, KnownTask, Offers, Roles, Scheduler};
use proffer_stream_engine::job_id;
use tokio::sync::watch;

use super::catalogue::{JobDetails, JobStatus, Published, PublishedJob};
use super::cleanup::{self, Cleanup};
use super::control::Control;
use super::failures::{Failure, Fault};
use super::job::{Effect, Job, ProbeResult, TaskEvent};
use super::launching::{attempt_of_task, request_id};
use super::monitors::{self, Monitor};
use super::placement::Search;
use super::record::{Millis, Outcome};
use super::releases::AgentReleases;
use super::script::{Plans, ScriptFacts};
use super::store::{Recovered, Store, StoreError, is_stored};
use super::supervision::AttemptMonitors;
use super::worker::kill_now;
use super::{Config, audit_events, task_updates, worker};
use crate::assignment::CommitEntry;
use crate::diagnostics::Diagnostics;
use crate::report::WorkerError;
use crate::scheduler::redact;
use crate::worker_summary::DetailedStatus;

/// The interval of timer checks.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// The number of ended jobs that are kept for each role, besides its stopped jobs.
const ENDED_JOBS_MAX: usize = 100;

/// A message to the scheduler.
#[derive(Debug)]
pub enum Message {
    Call(internal::Call<Streaming>),
    /// A job's commit entry has changed.
    Committed {
        id: String,
        commit_entry: CommitEntry,
        version: u64,
        /// The dropped rows, if the job has completed.
        diagnostics: Diagnostics,
    },
    /// A worker has reported a fatal error.
    WorkerError {
        id: String,
        error: WorkerError,
    },
    StatusReport {
        name: String,
        report: Box<DetailedStatus>,
    },
    /// The result of a TCP probe of a worker's host.
    Probed {
        name: String,
        attempt: u64,
        worker: usize,
        probe: ProbeResult,
    },
    /// An attempt's snapshots are not visible in the directory `place` on the scheduler's host.
    SnapshotNotVisible {
        name: String,
        attempt: u64,
        place: String,
    },
    /// A job's store has proved to be shared.
    StoreShared {
        name: String,
    },
    /// The state of the cluster, which is polled while jobs wait.
    Cluster(Box<Result<ClusterSnapshot, CallError>>),
    /// Tries to place the jobs that are waiting for resources.
    Place,
}

impl From<internal::Call<Streaming>> for Message {
    fn from(call: internal::Call<Streaming>) -> Self {
        Self::Call(call)
    }
}

/// The scheduler of all jobs.
#[derive(Debug)]
pub struct Streaming {
    pub(super) config: Config,
    pub(super) control: Control,
    pub(super) store: Store,
    pub(super) capacity: Capacity,
    clock: Clock,
    /// The time of the last tick.
    ticked_at: Millis,
    pub(super) jobs: BTreeMap<String, Job>,
    /// The last seen commit entry of each job, with its version.
    pub(super) commit_entries: HashMap<String, (CommitEntry, u64)>,
    pub(super) monitors: HashMap<String, AttemptMonitors>,
    pub(super) cleanups: Vec<Cleanup>,
    /// The Tokio tasks that watch the keys that workers write in the masters' state.
    watches: Monitor,
    catalogue: watch::Sender<Published>,
    /// The offers that the scheduler holds until they suffice for a whole job.
    pub(super) held_offers: Vec<Offer>,
    pub(super) offers_held_since: Instant,
    /// By job name, the offers that are set aside for the job's next attempt while the current attempt stops for a
    /// rescale or a move to other agents.
    pub(super) reserved_offers: HashMap<String, Vec<OfferId>>,
    /// The state of each declared request, by its id.
    pub(super) searches: HashMap<String, Search>,
    pub(super) is_placing: bool,
    /// It records no successes, so it pauses no job on an agent: one worker's crash says little about its peers' agents.
    pub(super) avoidance: AgentAvoidance,
    pub(super) releases: AgentReleases,
    pub(super) cluster_poll: Option<Monitor>,
    /// Draining agents, with their unanswered inverse offers.
    pub(super) draining: BTreeMap<String, Vec<OfferId>>,
    pub(super) roles: Roles,
    /// True if new workers must refuse their token from another host without TLS.
    pub(super) requires_tls: bool,
    /// True if the default store is on a network file system.
    pub(super) has_network_store: bool,
}

impl Streaming {
    /// Restores the state of a previous scheduler. Also returns the tasks to reconcile with the master.
    pub(super) fn new(
        config: Config,
        framework: Framework,
        store: Store,
        capacity: Capacity,
        recovered: Recovered,
        catalogue: watch::Sender<Published>,
    ) -> (Self, Vec<KnownTask>) {
        let clock = Clock::start();
        let mut known_tasks = Vec::new();
        let mut jobs = BTreeMap::new();
        for mut stored in recovered.jobs {
            let mut placements = Vec::new();
            if recovered.framework_id.is_none() {
                // The framework was removed, and all its tasks with it.
                stored.record.end_attempt();
            } else {
                let (spec, options) = stored.launched();
                for recorded in stored.record.attempt.iter().flat_map(|attempt| &attempt.workers) {
                    let agent = Some(recorded.agent_id.as_str().into());
                    known_tasks.push(KnownTask::new(recorded.task_id.as_str().into(), agent));
                    placements.push(worker::place(spec, options, &config.role, recorded));
                }
            }
            let record = &stored.record;
            let mut facts = ScriptFacts::default();
            if record.outcome.is_none() || cleanup::may_be_needed(record, clock.now()) {
                facts = Plans::default().facts(&record.versions);
            }
            jobs.insert(
                record.name().to_owned(),
                Job::from_stored(stored, facts, placements, clock.now()),
            );
        }
        let streaming = Self {
            control: Control::new(
                Admission::new(config.masters.clone()),
                store.state().clone(),
                &config.role,
            ),
            roles: Roles::new(&config.role, framework, config.masters.clone()),
            config,
            store,
            capacity,
            ticked_at: clock.now(),
            clock,
            jobs,
            commit_entries: HashMap::new(),
            monitors: HashMap::new(),
            cleanups: Vec::new(),
            watches: Monitor::new(),
            catalogue,
            held_offers: Vec::new(),
            offers_held_since: Instant::now(),
            reserved_offers: HashMap::new(),
            searches: HashMap::new(),
            is_placing: false,
            avoidance: AgentAvoidance::default(),
            releases: AgentReleases::default(),
            cluster_poll: None,
            draining: BTreeMap::new(),
            requires_tls: false,
            has_network_store: false,
        };
        let names: Vec<String> = streaming.jobs.keys().cloned().collect();
        names.iter().for_each(|name| streaming.publish(name));
        (streaming, known_tasks)
    }

    pub(super) fn now(&self) -> Millis {
        self.clock.now()
    }

    /// The roles of the jobs that have not ended, and of the tasks that clean up after ended jobs.
    pub(super) fn roles_in_use(&self) -> BTreeSet<String> {
        let running = self.jobs.values().filter(|job| !job.has_ended());
        let cleanups = self.cleanups.iter().map(|cleanup| &cleanup.spec);
        let specs = running.map(|job| job.record().spec()).chain(cleanups);
        specs.map(|spec| spec.role_or(&self.config.role).to_owned()).collect()
    }

    /// Applies an event to a job, and carries out the effects.
    pub(super) async fn step(
        &mut self,
        context: &mut Context<Message>,
        name: &str,
        event: impl FnOnce(&mut Job, Millis, &mut Vec<Effect>),
    ) {
        let now = self.now();
        let Some(job) = self.jobs.get_mut(name) else { return };
        let mut effects = Vec::new();
        let (before, had_problem) = (job.phase(), job.problem().is_some());
        event(job, now, &mut effects);
        job.track_state_host(&self.config.store, &mut effects);
        job.judge(now, &mut effects);
        let rolled_back = self
            .roll_back_if_due(context, name)
            .await
            .map(|more| effects.extend(more));
        is_stored(rolled_back, "failed to store the rollback of a job; retrying");

        let job = &self.jobs[name];
        let phase = job.phase();
        if phase != before {
            let redacted = |why| redact::failure_of(job.record(), why);
            let why = job.record().last_failure.as_deref().map(redacted);
            tracing::info!(job = name, ?phase, last_failure = why, "job");
            if let Some((kind, why)) = audit_events::event(job, before) {
                context.report(kind, name, &redacted(why));
            }
        }
        if let Some(problem) = job.problem().filter(|_| !had_problem) {
            tracing::warn!(job = name, problem, "failed to monitor a job");
        }
        self.apply_effects(context, name, effects).await;
        if phase != before {
            self.schedule_cleanup(name).await;
        }
        self.update_monitors(context, name);
        self.publish(name);
    }

    async fn apply_effects(&mut self, context: &mut Context<Message>, name: &str, effects: Vec<Effect>) {
        let mut needs_save = false;
        for effect in effects {
            match effect {
                Effect::SAVE_RECORD => needs_save = true,
                Effect::Kill(task_ids) => {
                    for task_id in task_ids {
                        kill_now(context, &task_id.as_str().into());
                    }
                }
                Effect::Silent(agents) => {
                    let now = self.now();
                    for agent_id in agents {
                        tracing::warn!(
                            job = name,
                            agent_id,
                            "agent is unresponsive; temporarily placing jobs on other agents"
                        );
                        self.avoidance.record_unresponsive(now, &agent_id);
                    }
                }
                Effect::Stop(mode) => {
                    let Some(client) = self.coordinator_client(name) else {
                        continue;
                    };
                    let job = name.to_owned();
                    tokio::spawn(async move {
                        if let Err(error) = client.stop(mode).await {
                            tracing::debug!(
                                job,
                                error = &error as &dyn std::error::Error,
                                "failed to send a stop request to a job"
                            );
                        }
                    });
                }
            }
        }
        if needs_save && let Some(job) = self.jobs.get(name) {
            // A lost write is harmless, because the state is rediscovered.
            let result = self.store.save(&job.stored()).await;
            is_stored(result, "failed to store the state of a job");
        }
    }

    /// Queues a placement pass, which runs after the pending calls have been sent.
    pub(super) fn schedule_placement(&mut self, context: &mut Context<Message>) {
        if !std::mem::replace(&mut self.is_placing, true) {
            let _ = context.sender().send(Message::Place);
        }
    }

    pub(super) fn publish(&self, name: &str) {
        self.catalogue.send_if_modified(|published| {
            let Some(job) = self.jobs.get(name) else {
                return published.jobs.remove(name).is_some();
            };
            let job = PublishedJob {
                status: Arc::new(JobStatus::of(job, self.now())),
                details: Arc::new(JobDetails::of(job)),
            };
            let previous = published.jobs.insert(name.to_owned(), job.clone());
            previous.is_none_or(|previous| previous.status != job.status)
        });
    }

    fn set_connected(&self, connected: bool) {
        self.catalogue
            .send_if_modified(|published| std::mem::replace(&mut published.connected, connected) != connected);
    }

    /// The name of the job that has this id. Workers of a removed job can still write under their id.
    fn name_of(&self, id: &str) -> Option<String> {
        let name = job_id::name(id);
        (self.jobs.contains_key(name) && self.store.id(name) == id).then(|| name.to_owned())
    }

    /// Makes a job avoid the agent on which a worker has failed. A permanent or external failure is not the agent's.
    fn record_failure(&mut self, name: &str, agent_id: &str, failure: &Failure) {
        let Some(job) = self.jobs.get(name).filter(|_| failure.fault == Fault::Own) else {
            return;
        };
        let live = self.jobs.values().filter(|job| !job.has_ended());
        let live: BTreeSet<String> = live.map(|job| request_id(job.record())).collect();
        self.avoidance.retain_workloads(|workload| live.contains(workload));
        self.avoidance
            .record_failure(self.clock.now(), &request_id(job.record()), agent_id);
    }

    /// Removes the oldest ended job of a role that has too many. A stopped job stays, because it is meant to resume.
    async fn prune_ended_jobs(&mut self) {
        let mut ended: BTreeMap<&str, Vec<(Option<Millis>, &str)>> = BTreeMap::new();
        for record in self.jobs.values().filter(|job| job.has_ended()).map(Job::record) {
            if record.outcome == Some(Outcome::Stopped) {
                continue;
            }
            let of_role = ended.entry(record.spec().role_or(&self.config.role)).or_default();
            of_role.push((record.ended_ms, record.name()));
        }
        let surplus = ended.into_values().filter(|jobs| jobs.len() > ENDED_JOBS_MAX);
        if let Some(name) = surplus.flatten().min().map(|(_, name)| name.to_owned()) {
            self.forget(&name).await;
        }
    }

    pub(super) async fn forget(&mut self, name: &str) -> bool {
        let forgotten = self.store.forget(name).await;
        let forgotten = is_stored(forgotten, "failed to remove a job from the store");
        if forgotten {
            self.jobs.remove(name);
            self.commit_entries.remove(name);
            self.monitors.remove(name);
            self.publish(name);
        }
        forgotten
    }

    async fn set_draining(&mut self, context: &mut Context<Message>, agent_id: &str, is_draining: bool) {
        let names: Vec<String> = self.jobs.keys().cloned().collect();
        for name in names {
            self.step(context, &name, |job, now, effects| {
                job.set_draining(now, agent_id, is_draining, effects)
            })
            .await;
        }
    }

    /// Accepts the inverse offers of agents that have no workers left.
    fn release_drained_agents(&mut self, context: &mut Context<Message>) {
        for (agent_id, inverse_offers) in &mut self.draining {
            if inverse_offers.is_empty() || self.jobs.values().any(|job| job.is_on(agent_id)) {
                continue;
            }
            tracing::info!(agent_id, "releasing agent for maintenance");
            context.accept_inverse_offers(std::mem::take(inverse_offers));
        }
    }

    /// Deletes all state after a teardown.
    pub(super) async fn delete_state(mut self) -> Result<(), StoreError> {
        let names: Vec<String> = self.jobs.keys().cloned().collect();
        for name in names {
            self.store.forget(&name).await?;
        }
        self.store.forget_framework().await
    }
}

impl Scheduler for Streaming {
    type Message = Message;

    async fn registered(&mut self, context: &mut Context<Message>, framework_id: &FrameworkId) {
        let saved = self.store.save_framework_id(&framework_id.value).await;
        if !is_stored(saved, "failed to store the framework id") {
            return context.stop();
        }
        self.set_connected(true);
        self.watches = monitors::watch_worker_entries(self.store.state(), &context.sender());
        let names: Vec<String> = self.jobs.keys().cloned().collect();
        for name in names {
            let Some(job) = self.jobs.get(&name) else { continue };
            // The previous scheduler may have stopped before it killed these workers.
            if job.attempt().is_none()
                && let Some(attempt) = &job.record().attempt
            {
                for worker in &attempt.workers {
                    kill_now(context, &worker.task_id.as_str().into());
                }
            }
            // This starts its monitors, and the deadline of a pending change.
            self.step(context, &name, |_, _, _| {}).await;
            self.schedule_cleanup(&name).await;
        }
        self.schedule_placement(context);
    }

    async fn restored(&mut self, context: &mut Context<Message>, restore: &mut Restore) {
        let compared = self.compare_with_agents(restore).await;
        if !is_stored(compared, "failed to store where the latest state of a job is") {
            context.step_down();
        }
    }

    async fn store_repaired(&mut self, _: &mut Context<Message>) {
        self.commit_entries.values_mut().for_each(|(_, version)| *version = 0);
    }

    async fn reregistered(&mut self, context: &mut Context<Message>) {
        self.set_connected(true);
        self.held_offers.clear();
        self.reserved_offers.clear();
        self.draining.values_mut().for_each(Vec::clear);
        self.schedule_placement(context);
    }

    async fn disconnected(&mut self, context: &mut Context<Message>) {
        self.set_connected(false);
        let in_use = self.roles_in_use();
        self.roles.disconnected(context, &in_use);
        self.cluster_poll = None;
        self.held_offers.clear();
        self.reserved_offers.clear();
    }

    async fn offers(&mut self, context: &mut Context<Message>, offers: Offers) {
        if !self.draining.is_empty() {
            let available = offers.iter().filter(|offer| offer.unavailability.is_none());
            let available: Vec<String> = available.map(|offer| offer.agent_id.value.clone()).collect();
            for agent_id in available {
                if self.draining.remove(&agent_id).is_some() {
                    self.set_draining(context, &agent_id, false).await;
                }
            }
        }
        if self.held_offers.is_empty() {
            self.offers_held_since = Instant::now();
        }
        self.held_offers.extend(offers.take_all());
        self.place(context).await;
    }

    async fn rescinded(&mut self, _: &mut Context<Message>, offer_id: OfferId) {
        self.held_offers.retain(|offer| offer.id != offer_id);
        self.reserved_offers
            .values_mut()
            .for_each(|ids| ids.retain(|id| *id != offer_id));
    }

    async fn inverse_offers(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        for offer in offers {
            let Some(agent_id) = offer.agent_id.map(|id| id.value) else {
                continue;
            };
            tracing::info!(agent_id, "agent has scheduled maintenance; moving its workers");
            self.draining.entry(agent_id.clone()).or_default().push(offer.id);
            self.set_draining(context, &agent_id, true).await;
        }
        self.release_drained_agents(context);
    }

    async fn update(&mut self, context: &mut Context<Message>, status: TaskStatus) {
        let (task_id, state) = (status.task_id.value.as_str(), status.state());
        tracing::debug!(
            task_id,
            state = state.as_str_name(),
            message = status.message(),
            "worker"
        );
        if let Some(agent_id) = status.agent_id.as_ref().filter(|_| is_from_agent(&status)) {
            self.avoidance.record_responsive(&agent_id.value);
        }
        if self.update_cleanup(context, &status) {
            return;
        }
        let name = task_id.split('.').next().unwrap_or_default().to_owned();
        let event = task_updates::to_event(&status);
        // The attempt may have ended already, if a peer reported the loss of this worker first.
        if let (Some(TaskEvent::Lost(failure)), Some(agent_id)) = (&event, &status.agent_id) {
            self.record_failure(&name, &agent_id.value, failure);
        }
        let is_current_task = self.jobs.get(&name).is_some_and(|job| job.has_task(task_id));
        if !is_current_task {
            let is_held = context.restore().is_some_and(|restore| restore.is_held(&name));
            if !is_held && !proffer_sdk::is_terminal(state) && context.tasks().get(&status.task_id).is_some() {
                kill_now(context, &status.task_id);
            }
            // A worker that was killed for its memory reports no error, and its peers may have exited first.
            if let Some(TaskEvent::Lost(failure)) =
                event.filter(|_| status.reason() == Reason::ContainerLimitationMemory)
                && let Some(attempt) = attempt_of_task(task_id)
            {
                self.step(context, &name, |job, now, effects| {
                    job.on_late_cause(now, attempt, &failure, failure.text.clone(), effects)
                })
                .await;
            }
            return;
        }
        if status.reason.is_some()
            && status.reason() == Reason::AgentDraining
            && let Some(agent_id) = &status.agent_id
        {
            self.draining.entry(agent_id.value.clone()).or_default();
            self.set_draining(context, &agent_id.value, true).await;
        }
        if let Some(mut event) = event {
            if event == TaskEvent::NOT_LAUNCHED {
                self.exclude_stuck_agents(context, &name);
            }
            self.step(context, &name, |job, now, effects| {
                if let (TaskEvent::Lost(failure), Reason::ContainerLimitationMemory) = (&mut event, status.reason()) {
                    failure.text = format!("{}; {}", failure.text, job.memory_advice());
                }
                let mut labels = status.labels.iter().flat_map(|labels| &labels.labels);
                if let Some(digest) = labels.find(|label| label.key == "image_digest") {
                    job.on_image_digest(digest.value(), effects);
                }
                job.on_task_event(now, task_id, event, effects);
            })
            .await;
        }
    }

    async fn message(&mut self, context: &mut Context<Message>, message: Message) {
        match message {
            Message::Call(call) => call.run(self, context).await,
            Message::Committed {
                id,
                commit_entry,
                version,
                diagnostics,
            } => {
                let Some(name) = self.name_of(&id) else { return };
                let cached_version = self.commit_entries.get(&name).map_or(0, |(_, version)| *version);
                if version <= cached_version {
                    return;
                }
                self.store.cache_commit_entry(&name, &commit_entry, version);
                self.commit_entries
                    .insert(name.clone(), (commit_entry.clone(), version));
                self.step(context, &name, |job, now, effects| {
                    if commit_entry.ended.is_some() {
                        job.on_diagnostics(commit_entry.attempt, diagnostics);
                    }
                    job.on_commit(now, commit_entry, effects);
                })
                .await;
            }
            Message::WorkerError { id, error } => {
                let Some(name) = self.name_of(&id) else { return };
                let attempt = self.jobs[&name]
                    .attempt()
                    .filter(|attempt| attempt.number == error.attempt);
                if let Some(worker) = attempt.and_then(|attempt| attempt.workers.get(error.worker)) {
                    self.record_failure(&name, &worker.agent_id.clone(), &Failure::from_worker_error(&error));
                }
                self.step(context, &name, |job, now, effects| {
                    job.on_worker_error(now, &error, effects)
                })
                .await;
            }
            Message::StatusReport { name, report } => {
                self.step(context, &name, |job, now, effects| job.on_report(now, *report, effects))
                    .await;
                let now = self.now();
                if let Some(workers) = self.jobs.get_mut(&name).and_then(|job| job.autoscale(now)) {
                    self.autoscale(context, &name, workers);
                }
            }
            Message::Probed {
                name,
                attempt,
                worker,
                probe,
            } => {
                // The next tick acts on the result.
                if let Some(job) = self.jobs.get_mut(&name) {
                    job.on_probe(attempt, worker, probe);
                }
            }
            Message::SnapshotNotVisible { name, attempt, place } => {
                self.step(context, &name, |job, _, _| job.on_snapshot_not_visible(attempt, &place))
                    .await;
            }
            Message::StoreShared { name } => {
                self.step(context, &name, |job, _, effects| job.on_store_shared(effects))
                    .await
            }
            Message::Cluster(cluster) => self.explain_waiting(&cluster),
            Message::Place => {
                self.is_placing = false;
                self.place(context).await;
            }
        }
    }

    async fn tick(&mut self, context: &mut Context<Message>) {
        let now = self.now();
        // Timeouts are counted in ticks, so that workers are not blamed for a pause of this process or its event loop.
        let tick_ms = TICK.as_millis() as Millis;
        let late = now.saturating_sub(std::mem::replace(&mut self.ticked_at, now) + tick_ms);
        if late > tick_ms {
            self.jobs.values_mut().for_each(|job| job.extend_timeouts(now, late));
        }
        if !context.is_connected() {
            self.jobs.values_mut().for_each(|job| job.on_disconnected(now));
        }
        let due = self
            .jobs
            .iter()
            .filter(|(_, job)| job.is_due(now) || job.is_change_due(now));
        let names: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.step(context, &name, |job, now, effects| job.tick(now, effects))
                .await;
        }
        self.schedule_placement(context);
        self.release_drained_agents(context);
        self.prune_ended_jobs().await;
    }

    async fn rejected(&mut self, context: &mut Context<Message>, call: &Call, reason: &str) {
        self.roles.rejected(call);
        let gang = call.accept.as_ref().and_then(|accept| accept.gang.as_ref());
        let Some((name, _)) = gang.and_then(|gang| gang.id.split_once('.')) else {
            return;
        };
        self.step(context, name, |job, _, effects| job.on_launch_rejected(reason, effects))
            .await;
    }

    async fn error(&mut self, _: &mut Context<Message>, message: &str) {
        tracing::warn!(message, "the master closed the framework's subscription");
    }
}

/// Returns true if the update is fresh from an agent, rather than from the master's records.
fn is_from_agent(status: &TaskStatus) -> bool {
    let is_from_master = status.source.is_some() && status.source() == Source::Master;
    !is_from_master && status.reason() != Reason::Reconciliation
}
