//! Placement of workers, and the launch of an *attempt* (one execution of a job). All workers of an attempt are
//! launched together.
//!
//! An attempt is stored before its launch, in two steps:
//! 1. The attempt number is written to the job's [`CommitEntry`], which the masters store. This fences older attempts:
//!    only the attempt in that entry may commit snapshots.
//! 2. The attempt is added to the job's record, so that the scheduler knows every task after a failover.
//!
//! A *shortfall* is the reason why a job cannot be placed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proffer_sdk::offers::{Matcher, Placement, filters, ports};
use proffer_sdk::operator::AccessClient;
use proffer_sdk::proto::v1::{FrameworkId, Offer, OfferId};
use proffer_sdk::{Context, Gang, Masters};
use proffer_stream_engine::job_id;

use super::event_loop::{Message, Streaming};
use super::job::{NextAttempt, PlacementNeed};
use super::record::{Attempt, Millis, Record, Worker};
use super::shortfall::{Search, Shortfall};
use super::{StoreError, script, worker};
use crate::assignment::{Assignment, CommitEntry, RESET_VARIABLE, SECRET_VARIABLE, snapshot_key};
use crate::report::worker_error_key;

/// How long offers are held while a job waits for more. It is below one second, because the masters penalize a
/// framework that holds an offer that long while another framework wants it.
const OFFER_HOLD: Duration = Duration::from_millis(600);
/// The duration of the offer filter when offers are declined after [`OFFER_HOLD`]. It is shorter than the hold, so that
/// declined resources are offered again while later offers are still held. Otherwise the offers of two agents could
/// alternate forever, and a job that needs both agents would never start.
const OFFER_FILTER: Duration = Duration::from_millis(400);
/// The time that an attempt waits for its predecessor's tasks to free their resources.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a launch that could not be stored is retried.
const STORE_RETRY_MS: Millis = 1_000;

impl Streaming {
    /// Runs a placement pass: launches the jobs that fit, and records why the others do not.
    pub(super) async fn place(&mut self, context: &mut Context<Message>) {
        if !context.is_connected() {
            return;
        }
        self.update_roles(context).await;
        let now = self.now();
        let needs = self
            .jobs
            .iter()
            .map(|(name, job)| (name.clone(), job.placement_need(now)));
        let needs: Vec<(String, PlacementNeed)> = needs.filter(|(_, need)| *need != PlacementNeed::Nothing).collect();
        self.clear_shortfalls(&needs);
        let mut waiting_roles = BTreeSet::new();
        let mut has_used_offers = self.place_cleanups(context, &mut waiting_roles);
        for (name, need) in needs {
            let role = self.jobs[&name].record().spec().role_or(&self.config.role).to_owned();
            match need {
                PlacementNeed::Nothing => {}
                PlacementNeed::These(placements) => {
                    let offers = self.reserved_offers.remove(&name).unwrap_or_default();
                    self.launch(context, &name, placements, offers, HANDOVER_TIMEOUT).await;
                }
                _ if !self.roles.subscribed().contains(&role) => {
                    if let Some(reason) = self.missing_grant_reason(&role) {
                        self.shortfalls
                            .insert(name.clone(), Shortfall::with_reason(now, reason));
                        self.publish(&name);
                    }
                }
                PlacementNeed::Places { least, most } => {
                    let placements = self.find_placements(&name, (least, most), &[]);
                    if placements.len() < least {
                        waiting_roles.insert(role);
                        self.record_shortfall(&name, least, &placements);
                        continue;
                    }
                    let offers = self.take_offers(&placements);
                    has_used_offers = true;
                    self.launch(context, &name, placements, offers, Duration::ZERO).await;
                }
                PlacementNeed::More { kept, missing } => {
                    let placements = self.find_placements(&name, (missing, missing), &kept);
                    if placements.len() < missing {
                        waiting_roles.insert(role);
                        self.record_shortfall(&name, missing, &placements);
                        continue;
                    }
                    let offers = self.take_offers(&placements);
                    has_used_offers = true;
                    self.reserved_offers.insert(name.clone(), offers);
                    let all = kept.into_iter().chain(placements).collect();
                    self.step(context, &name, |job, now, effects| job.move_to(now, all, effects))
                        .await;
                }
            }
        }
        self.request_offers(context, &waiting_roles, has_used_offers);
    }

    /// Revives one of the waiting roles, and suppresses the others.
    fn request_offers(
        &mut self,
        context: &mut Context<Message>,
        waiting_roles: &BTreeSet<String>,
        has_used_offers: bool,
    ) {
        let now = self.now();
        let role = self.rotation.role(now, waiting_roles);
        let before = std::mem::replace(&mut self.offered_role, role.clone());
        if before.is_some() && before != role {
            self.decline_held_offers(context, Duration::ZERO);
            context.suppress();
        }
        let Some(role) = role else {
            return self.decline_held_offers(context, Duration::ZERO);
        };
        if before != self.offered_role || has_used_offers {
            context.revive_roles(vec![role]);
        } else if !self.held_offers.is_empty() && self.offers_held_since.elapsed() >= OFFER_HOLD {
            tracing::debug!(
                offers = self.held_offers.len(),
                "held offers are insufficient; declining them"
            );
            self.decline_held_offers(context, OFFER_FILTER);
        }
    }

    fn decline_held_offers(&mut self, context: &mut Context<Message>, refuse: Duration) {
        let ids = self.held_offers.drain(..).map(|offer| offer.id).collect();
        decline(context, ids, refuse);
        self.offers_held_since = Instant::now();
    }

    /// Finds placements for up to `most` workers. Prefers agents without scheduled maintenance, and uses recently
    /// unresponsive agents last. `kept` has the placements that the job already has. An offer that contains the port of
    /// one of them is skipped: that worker has terminated, although its status update has not arrived yet.
    fn find_placements(&self, name: &str, (least, most): (usize, usize), kept: &[Placement]) -> Vec<Placement> {
        let Some(job) = self.jobs.get(name) else {
            return Vec::new();
        };
        let now = self.now();
        let shape = worker::shape(job.record().spec(), &self.config.role);
        let shape = shape.strategy(name, proffer_sdk::offers::Strategy::Spread);
        let held = || {
            self.held_offers
                .iter()
                .filter(|offer| !kept.iter().any(|placement| contains_port(offer, placement)))
        };
        let responsive = || held().filter(move |offer| !self.silent_agents.is_excluded(now, &offer.agent_id.value));
        let preferred = responsive().filter(|offer| offer.unavailability.is_none());
        let place_with = |mut matcher: Matcher| -> Vec<Placement> {
            let placements = (0..most).map_while(|_| matcher.place(&shape));
            placements.collect()
        };
        let mut placements = place_with(Matcher::new(preferred));
        if placements.len() < most {
            placements = place_with(Matcher::new(responsive()));
        }
        if placements.len() < least && job.accepts_excluded_agents(now) {
            placements = place_with(Matcher::new(held()));
        }
        placements
    }

    /// Records why a job cannot be placed.
    fn record_shortfall(&mut self, name: &str, wanted: usize, found: &[Placement]) {
        let now = self.now();
        let Some(job) = self.jobs.get(name) else { return };
        let spec = job.record().spec();
        let search = Search {
            spec,
            role: spec.role_or(&self.config.role),
            wanted,
            found,
        };
        if self.offered_role.as_deref() != Some(search.role) && self.shortfalls.contains_key(name) {
            // Another role is getting the offers, so their absence means nothing.
            return;
        }
        let previous = self.shortfalls.remove(name);
        let is_silent = |agent_id: &str| self.silent_agents.is_excluded(now, agent_id);
        let shortfall = Shortfall::now(now, previous, &search, self.held_offers.iter(), is_silent);
        self.shortfalls.insert(name.to_owned(), shortfall);
        self.publish(name);
    }

    /// Clears the placement reasons of jobs that are no longer waiting.
    fn clear_shortfalls(&mut self, needs: &[(String, PlacementNeed)]) {
        let is_waiting = |name: &String| {
            let mut waiting = needs
                .iter()
                .filter(|(_, need)| !matches!(need, PlacementNeed::These(_)));
            waiting.any(|(waiting, _)| waiting == name)
        };
        let over: Vec<String> = self
            .shortfalls
            .keys()
            .filter(|name| !is_waiting(name))
            .cloned()
            .collect();
        for name in over {
            self.shortfalls.remove(&name);
            self.publish(&name);
        }
    }

    /// Removes the offers of these placements from the held ones, and returns their ids.
    pub(super) fn take_offers(&mut self, placements: &[Placement]) -> Vec<OfferId> {
        let mut ids: Vec<OfferId> = placements
            .iter()
            .flat_map(|placement| placement.offer_ids.clone())
            .collect();
        ids.sort_by(|left, right| left.value.cmp(&right.value));
        ids.dedup();
        self.held_offers.retain(|offer| !ids.contains(&offer.id));
        ids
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
                match job.next_attempt(commit_entry) {
                    NextAttempt::GoesOn(next) => Some(next),
                    NextAttempt::HasEnded => None,
                }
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
        if let Err(error) = self.store.save(&record).await {
            return self.postpone(context, name, offers, Err(error));
        }
        let spec = record.spec();
        let mut assignment = self.assignment(&record, Some(&attempt), commit_entry.clone(), version);
        let role = spec.role_or(&self.config.role);
        let mut gang = Gang::new(format!("{name}.{}", attempt.number))
            .role(role)
            .max_wait(max_wait);
        // Only these workers need the secret, so it is not stored.
        let secret = uuid::Uuid::new_v4().simple().to_string();
        for (index, (worker, placement)) in attempt.workers.iter().zip(&placements).enumerate() {
            assignment.index = index;
            let task = worker::task(spec, &self.config, &assignment, &worker.task_id, placement);
            let task = worker::with_secret(task, SECRET_VARIABLE, &secret);
            let task = worker::with_secret(task, RESET_VARIABLE, &record.reset_version.to_string());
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
            job.on_launched(now, record, commit_entry, placements)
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
            masters: self.config.masters.to_string(),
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
        self.check_write(context, kept, "failed to store an attempt; postponing its launch");
        let until = self.now() + STORE_RETRY_MS;
        if let Some(job) = self.jobs.get_mut(name) {
            job.postpone(until);
        }
    }
}

fn decline(context: &mut Context<Message>, offers: Vec<OfferId>, filter: Duration) {
    if !offers.is_empty() {
        context.decline(offers, Some(filters(filter)));
    }
}

/// Returns true if the offer contains the placement's port.
fn contains_port(offer: &Offer, placement: &Placement) -> bool {
    let is_offered = |port: u16| ports(&offer.resources).contains_value(port.into());
    offer.agent_id == placement.agent_id && placement.ports.first().copied().is_some_and(is_offered)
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
