//! The one path of a change, whether it comes from the API, from this process or from the autoscaler.
//!
//! 1. The event loop authorizes the request, and returns the job as it is.
//! 2. The request's own task drafts the change and checks its [admission](super::admission), while the job runs.
//! 3. The event loop stores the change, unless another one came first.
//!
//! The job then [proves](super::job) the change, or it is [rolled back](super::rollback).

use std::sync::Arc;

use proffer_sdk::internal::{self, Admission, Permits, RequestError};
use proffer_sdk::offers::Placement;
use proffer_sdk::proto::internal::shares::limit_for_share;
use proffer_sdk::{Context, Publisher, Sender, State};

use super::admission::Candidate;
use super::draft::{Current, Draft};
use super::event_loop::{Message, Streaming};
use super::job::Job;
use super::record::Millis;
use super::request::{Action, Request, Reviewed};
use super::restores;
use super::script::Plans;
use super::store::read_commit_entry;
use super::worker::WorkerClient;
use crate::assignment::CommitEntry;
use crate::probes::Probes;

/// The changes that are planned and probed at once.
const CHANGES_MAX: u64 = limit_for_share(4);
/// How often a change is checked, while other changes of the job come first.
const ROUNDS_MAX: usize = 16;

/// The part of the scheduler that works outside the event loop. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Control {
    admission: Admission,
    state: State,
    default_role: Arc<str>,
    permits: Arc<Permits>,
}

/// The result of the first step.
enum Begun {
    Answered(Box<Reviewed>),
    Authorized(Box<Authorized>),
}

struct Authorized {
    /// The request, with its role and user filled in.
    request: Request,
    current: Option<Current>,
    revision: Option<Revision>,
    placements: Vec<Placement>,
    coordinator: Option<WorkerClient>,
    now: Millis,
}

/// Distinguishes a job from the same job after another change.
#[derive(PartialEq, Eq)]
struct Revision {
    job_id: String,
    version: u64,
    latest_change: Option<String>,
}

/// The results of admission that the event loop needs.
#[derive(Default)]
struct Admitted {
    plans: Plans,
    warnings: Vec<String>,
    /// The probes for the new workers, if the change replaces those of an earlier one.
    probes: Option<Probes>,
}

impl Control {
    pub(super) fn new(admission: Admission, state: State, default_role: &str) -> Self {
        Self {
            admission,
            state,
            default_role: default_role.into(),
            permits: Permits::new("the changes of streaming jobs", CHANGES_MAX),
        }
    }

    pub(super) async fn submit(
        &self,
        sender: &Sender<Message>,
        publisher: &Publisher,
        request: Request,
    ) -> Result<Reviewed, RequestError> {
        let mut permit = None;
        if request.action.starts_workers() {
            permit = Some(Arc::new(self.permits.acquire(&request.caller, publisher).await?));
        }
        for _ in 0..ROUNDS_MAX {
            let request = request.clone();
            let begun = internal::call(sender, |streaming: &mut Streaming, context| {
                Box::pin(streaming.begin_change(context, request))
            });
            let mut authorized = match begun.await? {
                Begun::Answered(response) => return Ok(*response),
                Begun::Authorized(authorized) => authorized,
            };
            if let Some((current, revision)) = authorized.current.as_mut().zip(authorized.revision.as_ref()) {
                current.entry = read_commit_entry(&self.state, &revision.job_id).await?.0;
            }

            let permit = permit.clone();
            let drafting = tokio::task::spawn_blocking(move || {
                // Planning goes on if the caller disconnects, so it holds the permit itself.
                let _permit = permit;
                let mut plans = Plans::default();
                let draft = Draft::new(
                    authorized.current.as_ref(),
                    &authorized.request,
                    &mut plans,
                    authorized.now,
                );
                draft.map(|draft| (authorized, draft, plans))
            });
            let (authorized, draft, plans) = drafting.await.map_err(RequestError::unavailable)??;
            if let Some(response) = self.admit_and_store(sender, *authorized, draft, plans).await? {
                return Ok(response);
            }
        }
        Err(RequestError::unavailable(
            "other changes of the job keep coming first; try again",
        ))
    }

    /// Returns `None` if another change came first.
    async fn admit_and_store(
        &self,
        sender: &Sender<Message>,
        authorized: Authorized,
        mut draft: Draft,
        mut plans: Plans,
    ) -> Result<Option<Reviewed>, RequestError> {
        let candidate = Candidate {
            request: &authorized.request,
            current: authorized.current.as_ref(),
            draft: &draft,
            placements: &authorized.placements,
            coordinator: authorized.coordinator.as_ref(),
            default_role: &self.default_role,
        };
        let findings = candidate.check(&self.admission, &mut plans).await?;
        let Authorized { request, revision, .. } = authorized;
        if request.is_dry_run {
            draft.response.review.add(findings);
            return internal::call(sender, |streaming: &mut Streaming, context| {
                Box::pin(async move {
                    streaming.check_beside_others(context, &request, &mut draft)?;
                    Ok(Some(draft.response))
                })
            })
            .await;
        }
        if let Some(problem) = findings.problems.into_iter().next() {
            return Err(problem.into());
        }

        let admitted = Admitted {
            plans,
            warnings: findings.warnings,
            probes: findings.probes,
        };
        internal::call(sender, |streaming: &mut Streaming, context| {
            Box::pin(async move {
                if streaming.revision(&request.name) != revision {
                    return Ok(None);
                }
                streaming.store_change(context, &request, admitted).await.map(Some)
            })
        })
        .await
    }
}

impl Streaming {
    async fn begin_change(
        &mut self,
        context: &mut Context<Message>,
        mut request: Request,
    ) -> Result<Begun, RequestError> {
        let name = &request.name;
        self.authorize(context, &request.caller, name, &mut request.action)
            .await?;
        let job = self.jobs.get(name);
        let earlier = job.and_then(|job| job.rollout().changes.find(&request.id.id));
        if let Some(earlier) = earlier.filter(|_| request.action != Action::Remove) {
            request.id.check_repeats(earlier.checksum)?;
            return Ok(Begun::Answered(Box::new(Reviewed::new(
                earlier.version,
                Some(earlier.id.clone()),
            ))));
        }
        if request.action.starts_workers() {
            return Ok(Begun::Authorized(Box::new(Authorized {
                current: job.map(|job| job.before_change(self.now())),
                revision: self.revision(name),
                placements: job.map(Job::placements).unwrap_or_default().to_vec(),
                coordinator: self.coordinator_client(name),
                now: self.now(),
                request,
            })));
        }

        let response = self.store_change(context, &request, Admitted::default()).await?;
        if request.action == Action::Remove && !self.forget(name).await {
            let text = format!("`{name}` has stopped, but could not be removed; try again");
            return Err(RequestError::unavailable(text));
        }
        Ok(Begun::Answered(Box::new(response)))
    }

    fn revision(&self, name: &str) -> Option<Revision> {
        let job = self.jobs.get(name)?;
        Some(Revision {
            job_id: self.store.id(name).to_owned(),
            version: job.record().versions.version,
            latest_change: job.rollout().changes.iter().next_back().map(|change| change.id.clone()),
        })
    }

    /// Stores an admitted change, and then applies it.
    async fn store_change(
        &mut self,
        context: &mut Context<Message>,
        request: &Request,
        mut admitted: Admitted,
    ) -> Result<Reviewed, RequestError> {
        let name = &request.name;
        let (draft, lost_id) = self.final_draft(context, request, &mut admitted.plans).await?;
        let Draft {
            mut job,
            facts,
            mut response,
        } = draft;
        response.review.warnings.extend(admitted.warnings);
        if response.change.is_none() && lost_id.is_none() {
            restores::resolve(context, request);
            return Ok(response);
        }
        if let Some((trial, probes)) = job.rollout.trial.as_mut().zip(admitted.probes) {
            trial.probes = probes;
        }

        if let Some(id) = lost_id {
            self.store.create_as(&job, id).await?;
            response.created = false;
            self.commit_entries.remove(name);
            self.jobs.insert(name.clone(), Job::new(job.record.clone(), self.now()));
        } else if response.created {
            self.store.create(&job).await?;
            self.jobs.insert(name.clone(), Job::new(job.record.clone(), self.now()));
        } else {
            self.store.save(&job).await?;
        }
        restores::resolve(context, request);
        let version = response.accepted.version;
        tracing::info!(job = name, version, desired_state = ?job.record.desired_state(), workers = job.record.workers, "job changed");
        let is_fenced = response.review.needs_fence;
        self.step(context, name, |running, now, effects| {
            running.replace(now, job, facts, is_fenced, effects)
        })
        .await;
        Ok(response)
    }

    /// Drafts a change for the job's latest snapshot. Also returns the id of that state, if a restore has lost it.
    ///
    /// A review is about one snapshot. If the running attempt could replace that by one of another script, the attempt
    /// is fenced. If it commits first, the draft is repeated. A job with short epochs could win that race forever, so
    /// the second fence accepts any snapshot, and the draft is then repeated for that one.
    async fn final_draft(
        &mut self,
        context: &mut Context<Message>,
        request: &Request,
        plans: &mut Plans,
    ) -> Result<(Draft, Option<String>), RequestError> {
        let name = &request.name;
        let mut has_lost_race = false;
        loop {
            let mut current = self.jobs.get(name).map(|job| job.before_change(self.now()));
            let mut reviewed = None;
            if let Some(current) = current.as_mut().filter(|_| request.action.starts_workers()) {
                // The cache lags behind the workers, and is empty right after a failover.
                let stored = read_commit_entry(self.store.state(), self.store.id(name)).await?;
                let cached = self.commit_entries.get(name).filter(|(_, version)| *version > stored.1);
                current.entry = reviewed.insert(cached.cloned().unwrap_or(stored)).0.clone();
            }
            let mut draft = Draft::new(current.as_ref(), request, plans, self.now())?;
            self.check_beside_others(context, request, &mut draft)?;
            let lost_id = self.continue_held_job(context, request, &mut draft)?;
            if let Some(text) = draft
                .response
                .review
                .refusal_text()
                .filter(|_| !draft.response.unchanged)
            {
                return Err(RequestError::conflict(text));
            }

            let Some(reviewed) = reviewed.filter(|_| draft.response.review.needs_fence) else {
                return Ok((draft, lost_id));
            };
            let manifest = reviewed.0.manifest.clone();
            let next = |entry: &CommitEntry| (has_lost_race || entry.manifest == manifest).then(|| entry.fenced());
            if let Ok(fenced) = self.store.fence_older_attempts(name, Some(reviewed), next).await? {
                let is_reviewed = fenced.0.manifest == manifest;
                self.commit_entries.insert(name.clone(), fenced);
                if is_reviewed {
                    return Ok((draft, lost_id));
                }
            }
            has_lost_race = true;
        }
    }

    /// The checks that depend on the other jobs: the team's share, and whether a new job is a copy of one that runs.
    fn check_beside_others(
        &self,
        context: &Context<Message>,
        request: &Request,
        draft: &mut Draft,
    ) -> Result<(), RequestError> {
        self.check_shares(context, &mut draft.job)?;
        if !draft.response.created {
            return Ok(());
        }
        let mut others = self
            .jobs
            .values()
            .filter(|job| !job.has_ended() && request.caller.lists_in(self.role_of(job.record())));
        let shared = others.find_map(|job| Some((job.record().name(), draft.facts.sink_shared_with(job.facts())?)));
        let Some((other, sink)) = shared else { return Ok(()) };

        let conflict = format!("the running job `{other}` writes to the same place as the sink `{sink}`");
        let review = &mut draft.response.review;
        if matches!(request.action, Action::Run(_)) {
            review.warnings.push(conflict);
        } else {
            review.refuse(format!(
                "there is no job `{}`, and {conflict}; to update that job, add `--name {other}`, and to start a second \
                 one, use `run`",
                request.name
            ));
        }
        Ok(())
    }

    /// Submits the autoscaler's decision, which is admitted and proven like any other change.
    pub(super) fn autoscale(&self, context: &Context<Message>, name: &str, workers: usize) {
        let control = self.control.clone();
        let sender = context.sender();
        let publisher = context.publisher().clone();
        let job = name.to_owned();
        tokio::spawn(async move {
            let request = Request::new(&job, Action::Autoscale(workers));
            if let Err(error) = control.submit(&sender, &publisher, request).await {
                tracing::warn!(job, workers, %error, "not autoscaling a job");
            }
        });
    }
}
