//! Placement of workers, and the launch of an *attempt* (one execution of a job). All workers of an attempt are
//! launched together.
//!
//! An attempt is stored before its launch, in two steps:
//! 1. The attempt number is written to the job's [`CommitEntry`], which the masters store. This fences older attempts:
//!    only the attempt in that entry may commit snapshots.
//! 2. The attempt is added to the job's record, so that the scheduler knows every task after a failover.

use std::time::Duration;

use proffer_sdk::offers::Placement;
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_sdk::proto::internal::restore::label_launch;
use proffer_sdk::proto::v1::{FrameworkId, OfferId};
use proffer_sdk::{Context, Gang, Masters};
use proffer_stream_engine::job_id;

use super::demand::decline;
use super::event_loop::{Message, Streaming};
use super::job::{Job, JobPhase, PlacementNeed};
use super::placement::{WorkerRequest, on_host};
use super::record::{Attempt, Millis, Record, Worker};
use super::restores::LaunchLabel;
use super::store::is_stored;
use super::stored_job::StoredJob;
use super::{JobSpec, StoreError, script, worker};
use crate::assignment::{Assignment, CommitEntry, REQUIRE_TLS_VARIABLE, RESET_VARIABLE, SECRET_VARIABLE, snapshot_key};
use crate::report::worker_error_key;
use crate::{probes, resume};

/// The time that an attempt waits for its predecessor's tasks to free their resources.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a launch that could not be stored is retried.
const STORE_RETRY_MS: Millis = 1_000;
/// The time that a placement waits for the agents' versions.
const RELEASES_TIMEOUT: Duration = Duration::from_secs(1);

impl Streaming {
    /// Runs a placement pass: launches the jobs that fit, and declares the others as demand.
    pub(super) async fn place(&mut self, context: &mut Context<Message>) {
        if !context.is_connected() {
            return;
        }
        let in_use = self.roles_in_use();
        self.roles.sync(context, in_use).await;
        let now = self.now();
        let mut unplaced = self.place_cleanups(context);
        let mut waiting = Vec::new();
        for name in self.jobs_by_urgency() {
            self.check_releases(&name, now).await;
            let job = &self.jobs[&name];
            if let PlacementNeed::These(placements) = job.placement_need(now) {
                let offers = self.reserved_offers.remove(&name).unwrap_or_default();
                self.launch(context, &name, placements, offers, HANDOVER_TIMEOUT).await;
                continue;
            }
            let Some(request) = self.worker_request(job, now) else {
                continue;
            };
            let Some((placements, offers)) = self.try_place(&request) else {
                waiting.push(name);
                unplaced.push(request);
                continue;
            };
            if !self.suits_state_host(&name, &placements) {
                decline(context, offers, Duration::ZERO);
                continue;
            }
            match request.kept {
                None => self.launch(context, &name, placements, offers, Duration::ZERO).await,
                Some(kept) => {
                    self.reserved_offers.insert(name.clone(), offers);
                    let all = kept.into_iter().chain(placements).collect();
                    self.step(context, &name, |job, now, effects| job.move_to(now, all, effects))
                        .await;
                }
            }
        }
        let is_stopping = |name: &String| self.jobs.get(name).is_some_and(|job| job.phase() == JobPhase::Stopping);
        for (_, offers) in self.reserved_offers.extract_if(|name, _| !is_stopping(name)) {
            decline(context, offers, Duration::ZERO);
        }
        unplaced.retain(|request| self.roles.subscribed().contains(&request.role));
        self.declare_demand(context, unplaced);
        self.track_waiting(context, &waiting);
    }

    /// Fetches the agents' versions if a job needs them, because offers lack them, and checks its placements.
    async fn check_releases(&mut self, name: &str, now: Millis) {
        let Some(job) = self.jobs.get_mut(name) else { return };
        if !job.runs_agents_program() || job.placement_need(now) == PlacementNeed::Nothing {
            return;
        }
        if self.releases.is_stale(now) {
            let mut operator = OperatorClient::new(self.config.masters.clone());
            let response = tokio::time::timeout(RELEASES_TIMEOUT, operator.get_agents()).await;
            let agents = response.ok().and_then(Result::ok).map(|response| response.agents);
            self.releases.update(now, agents.as_deref());
        }
        job.check_releases(now, &self.releases);
    }

    /// Returns false if a new job is spread over hosts, although its store is local. It then asks for the first of them.
    fn suits_state_host(&mut self, name: &str, placements: &[Placement]) -> bool {
        let now = self.now();
        let Some((job, first)) = self.jobs.get_mut(name).zip(placements.first()) else {
            return true;
        };
        if !self.has_network_store || job.record().spec().store.is_some() {
            job.propose_state_host(&self.config.store, &first.hostname);
        }
        job.required_host(now)
            .is_none_or(|host| placements.iter().all(|placement| placement.hostname == host))
    }

    /// The jobs that may need placements. Those without workers come first, and then those that have waited longest.
    fn jobs_by_urgency(&self) -> Vec<String> {
        let rank = |(name, job): (&String, &Job)| Some((job.attempt().is_some(), job.waiting_since()?, name.clone()));
        let mut ranked: Vec<_> = self.jobs.iter().filter_map(rank).collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, _, name)| name).collect()
    }

    /// The workers for which a job needs offers now.
    pub(super) fn worker_request(&self, job: &Job, now: Millis) -> Option<WorkerRequest> {
        let (least, most, kept) = match job.placement_need(now) {
            PlacementNeed::Nothing | PlacementNeed::These(_) => return None,
            PlacementNeed::Places { least, most } => (least, most, None),
            PlacementNeed::More { kept, missing } => (missing, missing, Some(kept)),
        };
        let spec = job.record().spec();
        let (id, accepts_last_resort) = (request_id(job.record()), job.accepts_excluded_agents(now));
        let mut avoided = Vec::new();
        if !accepts_last_resort {
            avoided.extend(self.avoidance.recently_failed_agents(now, &id));
        }
        if !accepts_last_resort || kept.is_some() {
            avoided.extend(self.avoidance.unresponsive_agents(now));
            avoided.extend(self.draining.keys().map(String::as_str));
        }
        let mut constraints = job.options().constraints.clone();
        constraints.extend(job.required_host(now).map(on_host));
        Some(WorkerRequest {
            incompatible: job.incompatible_agents(now, &self.releases, kept.as_deref().unwrap_or_default()),
            avoided: avoided.into_iter().map(str::to_owned).collect(),
            id,
            workload: Some(job.record().name().to_owned()),
            role: spec.role_or(&self.config.role).to_owned(),
            shape: worker::shape(spec, job.options(), &self.config.role),
            constraints,
            least,
            most,
            kept,
            accepts_last_resort,
        })
    }

    /// Stores a new attempt and launches it.
    async fn launch(
        &mut self,
        context: &mut Context<Message>,
        name: &str,
        placements: Vec<Placement>,
        offers: Vec<OfferId>,
        max_wait: Duration,
    ) {
        let Some(job) = self.jobs.get(name) else { return };
        let entry = self
            .store
            .fence_older_attempts(name, self.commit_entries.get(name).cloned(), |commit_entry| {
                job.next_commit_entry(commit_entry)
            });
        let (commit_entry, version) = match entry.await {
            Ok(Ok(entry)) => entry,
            // The last attempt had already finished.
            Ok(Err(ended)) => {
                decline(context, offers, Duration::ZERO);
                return self
                    .step(context, name, |job, now, effects| {
                        job.on_already_finished(now, ended, effects)
                    })
                    .await;
            }
            Err(error) => return self.postpone(context, name, offers, Err(error)),
        };
        self.commit_entries
            .insert(name.to_owned(), (commit_entry.clone(), version));
        let (masters, framework_id) = (self.config.masters.clone(), context.framework_id().cloned());
        let id = self.store.id(name).to_owned();
        let credential = match scoped_token(masters, framework_id, &self.config.namespace(), &id).await {
            Ok(credential) => credential,
            Err(error) => return self.postpone(context, name, offers, Err(error)),
        };
        let attempt = new_attempt(
            name,
            commit_entry.attempt,
            job.record().versions.program_version,
            self.now(),
            &placements,
        );
        let mut record = job.record_with_attempt(attempt.clone());
        // Record a reset of the state, except for the first attempt of a new job id, which discards no state. If that
        // attempt finds a commit record in the snapshot store, the masters were restored from a backup, and the record
        // is valid.
        if job.record().begin.is_some() && job.record().attempt.is_some() {
            record.reset_version = version;
        }
        let mut stored = StoredJob { record, ..job.stored() };
        let previous = job.record().attempt.as_ref().map(|attempt| attempt.number);
        // A rollback needs the script of its snapshot, as a savepoint does.
        let mut needed = commit_entry.clone();
        needed
            .savepoints
            .extend(stored.rollout.fallback().and_then(|fallback| fallback.snapshot.clone()));
        stored.lineage.record_launch(
            &needed,
            previous,
            &script::program(&stored.record.versions),
            job.facts().needs_cleanup,
        );
        let release = self.releases.of_placements(&placements).pop_last();
        stored
            .rollout
            .record_release(&needed, release.filter(|_| job.runs_agents_program()));
        if let Err(error) = self.store.save(&stored).await {
            return self.postpone(context, name, offers, Err(error));
        }

        let label = LaunchLabel::new(&id, &stored);
        let StoredJob {
            record,
            lineage,
            rollout,
            ..
        } = stored;
        let spec = &with_pinned_image(record.spec(), rollout.image_digest);
        let trial = rollout.trial.filter(|trial| !trial.has_committed(&commit_entry));
        let probes = serde_json::json!(trial.unwrap_or_default().probes).to_string();
        let mut assignment = self.assignment(&record, Some(&attempt), commit_entry.clone(), version);
        let abandoned = lineage.abandoned_scripts(&commit_entry, &assignment.program);
        if lineage.needs_migration(&commit_entry, &assignment.program) {
            resume::add_guard(&mut assignment.program);
        }
        let mut resume = lineage.resume(&commit_entry);
        if !resume.resets.is_empty() {
            resume::add_guard(&mut assignment.program);
        }
        resume.early_snapshot = job.wants_early_snapshot();
        let resume = serde_json::to_string(&resume).expect("a resume is serializable");
        let role = spec.role_or(&self.config.role);
        let mut gang = Gang::new(format!("{name}.{}", attempt.number))
            .role(role)
            .max_wait(max_wait);
        // Only these workers need the secret, so it is not stored.
        let secret = uuid::Uuid::new_v4().simple().to_string();
        for (index, (worker, placement)) in attempt.workers.iter().zip(&placements).enumerate() {
            assignment.index = index;
            let task = worker::task(spec, job.options(), &self.config, &assignment, &worker.task_id);
            let mut task = task
                .long_running()
                .workload(name)
                .for_request(request_id(&record))
                .at(placement);
            label_launch(&mut task, &label);
            let task = worker::with_secret(task, SECRET_VARIABLE, &secret);
            let task = worker::with_secret(task, RESET_VARIABLE, &record.reset_version.to_string());
            let task = worker::with_secret(task, resume::VARIABLE, &resume);
            let task = worker::with_former_scripts(task, if index == 0 { &abandoned } else { &[] });
            let task = worker::with_secret(task, probes::VARIABLE, &probes);
            let task = worker::with_secret(task, REQUIRE_TLS_VARIABLE, &self.requires_tls.to_string());
            gang = gang.info(worker::with_credential(task, spec, credential.as_deref()));
        }
        tracing::info!(
            job = name,
            attempt = attempt.number,
            workers = assignment.peers.join(","),
            epoch = commit_entry.epoch,
            "launching attempt"
        );
        context.launch_gang(offers, gang);
        self.step(context, name, |job, now, _| {
            job.set_lineage(lineage);
            job.set_releases(rollout.releases);
            job.on_launched(now, record, commit_entry, placements);
        })
        .await;
    }

    /// The assignment of an attempt's first worker, or of a cleanup task if `attempt` is `None`.
    pub(super) fn assignment(
        &self,
        record: &Record,
        attempt: Option<&Attempt>,
        begin: CommitEntry,
        version: u64,
    ) -> Assignment {
        let spec = record.spec();
        let workers = attempt.iter().flat_map(|attempt| &attempt.workers);
        Assignment {
            job: self.store.id(record.name()).to_owned(),
            attempt: begin.attempt,
            index: 0,
            peers: workers.map(Worker::address).collect(),
            token: attempt.map(|attempt| attempt.token.clone()).unwrap_or_default(),
            program: script::program(&record.versions),
            epoch_ms: spec.epoch_ms,
            store: spec.store.clone().unwrap_or_else(|| self.config.store.clone()),
            masters: self.config.masters.known_addresses().join(","),
            namespace: self.config.namespace(),
            begin,
            version,
            tuning: worker::tuning(spec),
        }
    }

    fn postpone(
        &mut self,
        context: &mut Context<Message>,
        name: &str,
        offers: Vec<OfferId>,
        kept: Result<(), StoreError>,
    ) {
        decline(context, offers, Duration::ZERO);
        is_stored(kept, "failed to store an attempt; postponing its launch");
        let until = self.now() + STORE_RETRY_MS;
        if let Some(job) = self.jobs.get_mut(name) {
            job.postpone(until);
        }
    }
}

/// The id of a job's gang request. It changes with the program, so offers and failures of an earlier one do not count.
pub(super) fn request_id(record: &Record) -> String {
    format!("{}.{}", record.name(), record.versions.program_version)
}

fn with_pinned_image(spec: &JobSpec, digest: Option<String>) -> JobSpec {
    let mut spec = spec.clone();
    if let Some((image, digest)) = spec.image.as_mut().filter(|image| !image.contains('@')).zip(digest) {
        *image = format!("{image}@{digest}");
    }
    spec
}

/// The attempt in the id of a worker's task: `NAME.INDEX.ATTEMPT-UNIQUE`.
pub(super) fn attempt_of_task(task_id: &str) -> Option<u64> {
    task_id.rsplit_once('.')?.1.split_once('-')?.0.parse().ok()
}

fn new_attempt(name: &str, number: u64, program_version: u64, now: Millis, placements: &[Placement]) -> Attempt {
    let token = uuid::Uuid::new_v4().simple().to_string();
    // A job that is removed and recreated counts from 1 again, and task ids must be unique.
    let unique = &uuid::Uuid::new_v4().simple().to_string()[..8];
    let workers = placements.iter().enumerate().map(|(index, placement)| Worker {
        task_id: format!("{name}.{index}.{number}-{unique}"),
        agent_id: placement.agent_id.value.clone(),
        host: placement.hostname.clone(),
        port: placement.ports.first().copied().unwrap_or_default(),
    });
    Attempt {
        number,
        program_version,
        at_ms: now,
        workers: workers.collect(),
        token,
        over: false,
    }
}

/// A scoped token for the job's workers, if the scheduler itself has a credential.
async fn scoped_token(
    masters: Masters,
    framework_id: Option<FrameworkId>,
    namespace: &str,
    id: &str,
) -> Result<Option<String>, StoreError> {
    let (Ok(Some(_)), Some(framework_id)) = (masters.credential(), framework_id) else {
        return Ok(None);
    };
    let keys = vec![snapshot_key(id), worker_error_key(id)];
    let token = AccessClient::new(masters)
        .task_token(&framework_id, namespace, keys)
        .await;
    token.map(Some).map_err(|source| StoreError::Token {
        job: job_id::name(id).to_owned(),
        source,
    })
}
