//! Finds places for workers, and launches attempts: whole, or not at all.
//!
//! Before an attempt is launched it is written down: first under the key that says which snapshot counts, so that no older
//! attempt can commit anything from then on, then in the job's record, so that no task is unknown to the next scheduler.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proffer_sdk::offers::{Matcher, Placement};
use proffer_sdk::operator::AccessClient;
use proffer_sdk::proto::v1::{Filters, FrameworkId, Offer, OfferId};
use proffer_sdk::{Context, Gang, Masters};
use proffer_stream_engine::job_id;

use super::event_loop::{Message, Streaming};
use super::job::{Need, Outlook};
use super::record::{Attempt, Millis, Record, Worker};
use super::shortfall::{Search, Shortfall};
use super::{StoreError, script, worker};
use crate::assignment::{Assignment, CommitEntry, RESET_VARIABLE, SECRET_VARIABLE, snapshot_key};
use crate::report::worker_error_key;

/// How long offers are held while a job waits for more. Masters penalize a framework that holds an offer for a second while
/// another wants it.
const HOLD: Duration = Duration::from_millis(600);
/// The offer filter after that. It is shorter than [`HOLD`], so declined offers return while later ones are still held: otherwise
/// two agents could alternate for ever, and a job that needs both would never start.
const REFUSE: Duration = Duration::from_millis(400);
/// How long an attempt waits for the ends of the tasks that are at its places.
const SUCCESSION: Duration = Duration::from_secs(3);
/// When a launch that could not be written down is tried again.
const STORE_RETRY_MS: Millis = 1_000;

impl Streaming {
    /// Gives jobs the places that they need, as far as there are such, and says of the others what stands in the way.
    pub(super) async fn place(&mut self, context: &mut Context<Message>) {
        if !context.is_connected() {
            return;
        }
        self.update_roles(context).await;
        let now = self.now();
        let needs = self.jobs.iter().map(|(name, job)| (name.clone(), job.need(now)));
        let needs: Vec<(String, Need)> = needs.filter(|(_, need)| *need != Need::Nothing).collect();
        self.forget_shortfalls(&needs);
        let mut waiting = BTreeSet::new();
        let mut used = self.place_cleanups(context, &mut waiting);
        for (name, need) in needs {
            let role = self.jobs[&name].record().spec().role_or(&self.config.role).to_owned();
            match need {
                Need::Nothing => {}
                Need::These(places) => {
                    let offers = self.reserved.remove(&name).unwrap_or_default();
                    self.launch(context, &name, places, offers, SUCCESSION).await;
                }
                _ if !self.roles.subscribed().contains(&role) => {
                    if let Some(why) = self.missing_grant(&role) {
                        self.shortfalls.insert(name.clone(), Shortfall::because(now, why));
                        self.publish(&name);
                    }
                }
                Need::Places { least, most } => {
                    let places = self.find(&name, (least, most), &[]);
                    if places.len() < least {
                        waiting.insert(role);
                        self.explain(&name, least, &places);
                        continue;
                    }
                    let offers = self.use_up(&places);
                    used = true;
                    self.launch(context, &name, places, offers, Duration::ZERO).await;
                }
                Need::More { kept, missing } => {
                    let places = self.find(&name, (missing, missing), &kept);
                    if places.len() < missing {
                        waiting.insert(role);
                        self.explain(&name, missing, &places);
                        continue;
                    }
                    let offers = self.use_up(&places);
                    used = true;
                    self.reserved.insert(name.clone(), offers);
                    let all = kept.into_iter().chain(places).collect();
                    self.step(context, &name, |job, now, effects| job.found(now, all, effects))
                        .await;
                }
            }
        }
        self.ask(context, &waiting, used);
    }

    /// Asks for offers for one of the roles whose jobs wait, and suppresses the others.
    fn ask(&mut self, context: &mut Context<Message>, waiting: &BTreeSet<String>, used: bool) {
        let now = self.now();
        let role = self.turns.role(now, waiting);
        let before = std::mem::replace(&mut self.offered_role, role.clone());
        if before.is_some() && before != role {
            self.give_offers_back(context, Duration::ZERO);
            context.suppress();
        }
        let Some(role) = role else {
            return self.give_offers_back(context, Duration::ZERO);
        };
        if before != self.offered_role || used {
            context.revive_roles(vec![role]);
        } else if !self.held.is_empty() && self.held_since.elapsed() >= HOLD {
            tracing::debug!(offers = self.held.len(), "offers have no room for what is wanted");
            self.give_offers_back(context, REFUSE);
        }
    }

    fn give_offers_back(&mut self, context: &mut Context<Message>, refuse: Duration) {
        let ids: Vec<OfferId> = self.held.drain(..).map(|offer| offer.id).collect();
        if !ids.is_empty() {
            let refuse_seconds = Some(refuse.as_secs_f64());
            context.decline(ids, Some(Filters { refuse_seconds }));
        }
        self.held_since = Instant::now();
    }

    /// Places for up to so many workers on what is offered, first where agents are to stay, and last where they were silent a moment
    /// ago. An agent that offers one of the `kept` places has lost the worker that is there, which will be heard of: nothing is
    /// built on it until then.
    fn find(&self, name: &str, (least, most): (usize, usize), kept: &[Placement]) -> Vec<Placement> {
        let Some(job) = self.jobs.get(name) else {
            return Vec::new();
        };
        let now = self.now();
        let shape = worker::shape(job.record().spec(), &self.config.role);
        let shape = shape.strategy(name, proffer_sdk::offers::Strategy::Spread);
        let held = || {
            self.held
                .iter()
                .filter(|offer| !kept.iter().any(|place| has(offer, place)))
        };
        let speaking = || held().filter(move |offer| !self.silent.is_out(now, &offer.agent_id.value));
        let staying = speaking().filter(|offer| offer.unavailability.is_none());
        let on = |mut matcher: Matcher| -> Vec<Placement> {
            let places = (0..most).map_while(|_| matcher.place(&shape));
            places.collect()
        };
        let mut places = on(Matcher::new(staying));
        if places.len() < most {
            places = on(Matcher::new(speaking()));
        }
        if places.len() < least && job.takes_silent_agents(now) {
            places = on(Matcher::new(held()));
        }
        places
    }

    /// Says why a job does not find so many places.
    fn explain(&mut self, name: &str, wanted: usize, found: &[Placement]) {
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
            // Another role has the turn, so the lack of offers means nothing.
            return;
        }
        let known = self.shortfalls.remove(name);
        let is_silent = |agent_id: &str| self.silent.is_out(now, agent_id);
        let shortfall = Shortfall::now(now, known, &search, self.held.iter(), is_silent);
        self.shortfalls.insert(name.to_owned(), shortfall);
        self.publish(name);
    }

    /// Forgets why jobs waited that do not wait for places any more.
    fn forget_shortfalls(&mut self, needs: &[(String, Need)]) {
        let waits = |name: &String| {
            let mut waiting = needs.iter().filter(|(_, need)| !matches!(need, Need::These(_)));
            waiting.any(|(waiting, _)| waiting == name)
        };
        let over: Vec<String> = self.shortfalls.keys().filter(|name| !waits(name)).cloned().collect();
        for name in over {
            self.shortfalls.remove(&name);
            self.publish(&name);
        }
    }

    /// The offers on which places are, which nobody else may use now.
    pub(super) fn use_up(&mut self, places: &[Placement]) -> Vec<OfferId> {
        let mut ids: Vec<OfferId> = places.iter().flat_map(|place| place.offer_ids.clone()).collect();
        ids.sort_by(|left, right| left.value.cmp(&right.value));
        ids.dedup();
        self.held.retain(|offer| !ids.contains(&offer.id));
        ids
    }

    /// Writes a new attempt down, and launches it.
    async fn launch(
        &mut self,
        context: &mut Context<Message>,
        name: &str,
        places: Vec<Placement>,
        offers: Vec<OfferId>,
        patience: Duration,
    ) {
        let Some(job) = self.jobs.get(name) else { return };
        let begun = self.store.begin(name, self.counts.get(name).cloned(), |current| {
            match job.outlook(current) {
                Outlook::GoesOn(next) => Some(next),
                Outlook::HasEnded => None,
            }
        });
        let (current, version) = match begun.await {
            Ok(Ok(begun)) => begun,
            // Its last attempt had done everything.
            Ok(Err(ended)) => {
                self.decline(context, offers);
                return self
                    .step(context, name, |job, now, effects| job.had_ended(now, ended, effects))
                    .await;
            }
            Err(error) => return self.postpone(context, name, offers, Err(error)),
        };
        self.counts.insert(name.to_owned(), (current.clone(), version));
        let (masters, framework_id) = (self.config.masters.clone(), context.framework_id().cloned());
        let id = self.store.id(name).to_owned();
        let credential = match credential(masters, framework_id, &self.config.namespace(), &id).await {
            Ok(credential) => credential,
            Err(error) => return self.postpone(context, name, offers, Err(error)),
        };
        let attempt = attempt(
            name,
            current.attempt,
            job.record().versions.program_version,
            self.now(),
            &places,
        );
        let mut record = job.with(attempt.clone());
        // The first attempt of a new id discards no state. Any commit record that it finds is newer than a restored backup.
        if job.record().begin.is_some() && job.record().attempt.is_some() {
            record.reset_version = version;
        }
        if let Err(error) = self.store.keep(&record).await {
            return self.postpone(context, name, offers, Err(error));
        }
        let spec = record.spec();
        let mut assignment = self.assignment(&record, Some(&attempt), current.clone(), version);
        let role = spec.role_or(&self.config.role);
        let mut gang = Gang::new(format!("{name}.{}", attempt.number))
            .role(role)
            .max_wait(patience);
        // Nobody needs it but those who get it now, so it is not written down.
        let secret = uuid::Uuid::new_v4().simple().to_string();
        for (index, (worker, place)) in attempt.workers.iter().zip(&places).enumerate() {
            assignment.index = index;
            let task = worker::task(spec, &self.config, &assignment, &worker.task_id, place);
            let task = worker::with_secret(task, SECRET_VARIABLE, &secret);
            let task = worker::with_secret(task, RESET_VARIABLE, &record.reset_version.to_string());
            gang = gang.info(worker::with_credential(task, credential.clone()));
        }
        tracing::info!(
            job = name,
            attempt = attempt.number,
            workers = assignment.peers.join(","),
            epoch = current.epoch,
            "launches attempt"
        );
        context.launch_gang(offers, gang);
        self.step(context, name, |job, now, _| job.launched(now, record, current, places))
            .await;
    }

    /// The assignment of the first worker of an attempt. Without an attempt, that of a cleanup.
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
        self.decline(context, offers);
        self.note(context, kept, "attempt not written down, so not launched");
        let until = self.now() + STORE_RETRY_MS;
        if let Some(job) = self.jobs.get_mut(name) {
            job.postponed(until);
        }
    }

    fn decline(&self, context: &mut Context<Message>, offers: Vec<OfferId>) {
        if !offers.is_empty() {
            let refuse_seconds = Some(0.0);
            context.decline(offers, Some(Filters { refuse_seconds }));
        }
    }
}

/// Whether a place is within an offer.
fn has(offer: &Offer, place: &Placement) -> bool {
    let ports = offer.resources.iter().filter(|resource| resource.name == "ports");
    let mut ranges = ports
        .filter_map(|resource| resource.ranges.as_ref())
        .flat_map(|ranges| &ranges.range);
    let is_offered = |port: u16| ranges.any(|range| (range.begin..=range.end).contains(&u64::from(port)));
    offer.agent_id == place.agent_id && place.ports.first().copied().is_some_and(is_offered)
}

fn attempt(name: &str, number: u64, program_version: u64, now: Millis, places: &[Placement]) -> Attempt {
    let token = uuid::Uuid::new_v4().simple().to_string();
    // A job that was forgotten counts from 1 again, and no task may have the id of another one.
    let unique = &uuid::Uuid::new_v4().simple().to_string()[..8];
    let workers = places.iter().enumerate().map(|(index, place)| Worker {
        task_id: format!("{name}.{index}.{number}-{unique}"),
        agent_id: place.agent_id.value.clone(),
        host: place.hostname.clone(),
        port: place.ports.first().copied().unwrap_or_default(),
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

/// What the workers of a job show to the masters, where their scheduler has to show something, too.
async fn credential(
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
