//! The requests that change jobs. Each id is `[TEAM/]NAME[.RUN]`.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Context};
use tokio::sync::oneshot;

use super::admission::acts_for;
use super::owners::is_administrator;
use super::{Change, Jobs, Request, now};
use crate::outputs::{Cleaned, Removal};
use crate::queue::{ReceiptHolder, RunKey, SubmissionUndo, Target};
use crate::run::Run;
use crate::selection::{RetryOptions, Selection};
use crate::spec::JobSpec;
use crate::status::{Accepted, Cancelled, CancelledTasks, JobStatus, Removed, RunState};

type Reply<T> = Result<Accepted<T>, RequestError>;

#[derive(Clone, Debug)]
pub(crate) struct Retry {
    pub(crate) run_id: String,
    pub(crate) options: RetryOptions,
    /// The ids of the attempts whose outputs are gone.
    pub(crate) lost: BTreeSet<String>,
}

impl Jobs {
    pub(crate) async fn submit(
        &mut self,
        context: &mut Context<Request>,
        mut change: Change,
        mut spec: JobSpec,
    ) -> Reply<JobStatus> {
        let caller = &change.caller;
        let owner = self.admit(context, caller, &mut spec).await?;
        self.check_upload(&spec)?;

        let role = spec.role().to_owned();
        if spec.output_task_count() > 0 {
            let reason = self.explain_room(&role).await;
            change
                .warnings
                .extend(reason.map(|reason| format!("steps with outputs wait: {reason}")));
        }
        let mut status = self.queue.preview(now(), &Arc::new(spec.clone()), owner.as_deref());
        let submission = self.queue.submit(now(), spec, owner.as_deref())?;
        let holder = match &submission {
            SubmissionUndo::Run(key) => {
                status.submitted_ms = self.queue.run(*key).record.submitted_ms;
                ReceiptHolder::Run(*key)
            }
            SubmissionUndo::Schedule(job, _) => ReceiptHolder::Schedule(job.clone()),
        };

        let outdated = match &submission {
            SubmissionUndo::Schedule(job, Some(replaced)) => self.queue.outdated_runs(job, &replaced.spec),
            _ => Vec::new(),
        };
        let job = status.id.clone();
        let status = self.queue.qualify(caller, status);
        let accepted = self.accept(context, &change, holder, &role, status).await;
        let mut accepted = accepted.inspect_err(|_| self.queue.undo(submission))?;
        tracing::info!(job, role, caller = caller.name(), "submitted a job");
        for (key, update) in outdated {
            accepted.warnings.extend(self.update_run(key, update).await);
        }
        Ok(accepted)
    }

    /// Gives a run the new specification of its schedule. Returns a warning if it keeps waiting with the earlier one.
    async fn update_run(&mut self, old: RunKey, update: Option<Run>) -> Option<String> {
        let replaced = Some(self.queue.run(old).size());
        if let Some(run) = update
            && self
                .queue
                .check_share(run.spec.role(), run.size(), replaced, false)
                .is_ok()
        {
            let new = self.queue.begin_retry(run);
            let is_stored = self.commit().await.is_ok();
            self.queue.finish_retry(old, new, is_stored);
            if is_stored {
                return None;
            }
        }
        let run = self.queue.run(old);
        let id = self.queue.run_argument(run);
        (run.state() == RunState::Waiting).then(|| {
            format!(
                "the run {id} waits with its earlier specification; `proffer job cancel {id}` makes way for new runs"
            )
        })
    }

    pub(crate) async fn cancel(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<Cancelled> {
        let target = self.find_to_change(&change.caller, &id)?;
        let cancelled = self.queue.cancel(now(), &target);
        tracing::info!(?cancelled, caller = change.caller.name(), "cancelling a job");
        let holder = match target.run {
            Some(key) if cancelled.iter().all(|id| *id == self.queue.run(key).id()) => ReceiptHolder::Run(key),
            _ => ReceiptHolder::Job(target.job),
        };
        let result = Cancelled { cancelled };
        self.accept(context, &change, holder, target.spec.role(), result).await
    }

    pub(crate) async fn cancel_tasks(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
        selection: Selection,
    ) -> Reply<CancelledTasks> {
        let target = self.find_to_change(&change.caller, &id)?;
        let key = target.run_key()?;
        let result = CancelledTasks {
            id: self.queue.run(key).id(),
            cancelled: self.queue.cancel_tasks(now(), key, &selection)?,
        };
        let count = result.cancelled.len();
        tracing::info!(job = id, count, caller = change.caller.name(), "cancelling tasks");
        let holder = ReceiptHolder::Run(key);
        self.accept(context, &change, holder, target.spec.role(), result).await
    }

    /// Sends the location of the job's results to `removal`, because they are deleted outside the event loop.
    pub(crate) async fn remove(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
        removal: oneshot::Sender<Removal>,
    ) -> Reply<Removed> {
        let target = self.find_to_change(&change.caller, &id)?;
        let _ = removal.send(self.plan_removal(context, &self.queue.runs_in(&target)));
        let result = Removed {
            removed: self.queue.remove(now(), &target)?,
            problems: Vec::new(),
        };
        tracing::info!(removed = ?result.removed, team = target.job.team, caller = change.caller.name(), "removing a job");
        let holder = ReceiptHolder::Job(target.job);
        self.accept(context, &change, holder, target.spec.role(), result).await
    }

    /// Gives up the results of a run for `job clean`, and locates them.
    pub(crate) fn begin_cleaning(
        &mut self,
        context: &Context<Request>,
        caller: &Caller,
        id: &str,
    ) -> Result<Removal, RequestError> {
        let key = self.find_to_change(caller, id)?.run_key()?;
        self.queue.check_finished(key)?;
        tracing::info!(job = id, caller = caller.name(), "deleting the results of a run");
        self.queue.release_results(key);
        Ok(self.plan_removal(context, &[key]))
    }

    /// Records that the results of a run have been deleted.
    pub(crate) async fn cleaned(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
        result: Cleaned,
    ) -> Reply<Cleaned> {
        let target = self.find_to_change(&change.caller, &id)?;
        let holder = ReceiptHolder::Run(target.run_key()?);
        self.accept(context, &change, holder, target.spec.role(), result).await
    }

    pub(crate) async fn retry(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        retry: Retry,
    ) -> Reply<JobStatus> {
        let caller = &change.caller;
        let Retry { run_id, options, lost } = retry;
        let target = self.find_to_change(caller, &run_id)?;
        let old = target.run_key()?;
        let run = self.queue.prepare_retry(old, &options, &lost)?;
        self.authorize_launch(context, caller, &run.spec).await?;
        let owner = run.record.submitted_by.as_deref();
        if let Some(owner) = owner.filter(|owner| acts_for(caller, Some(owner))) {
            self.check_added_users(context, owner, (&target.spec, &run.spec))
                .await?;
        }
        let role = target.spec.role();
        let replaced = Some(self.queue.run(old).size());
        self.queue
            .check_share(role, run.size(), replaced, is_administrator(caller))?;

        tracing::info!(
            job = run_id,
            lost = lost.len(),
            caller = caller.name(),
            "retrying a job"
        );
        let new = self.queue.begin_retry(run);
        let status = self.describe(caller, &run_id)?;
        let accepted = self
            .accept(context, &change, ReceiptHolder::Run(new), role, status)
            .await;
        self.queue.finish_retry(old, new, accepted.is_ok());
        accepted
    }

    pub(crate) async fn start(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<JobStatus> {
        let caller = &change.caller;
        let target = self.find_to_launch(context, caller, &id).await?;
        self.recheck_owner(context, &target).await?;
        let starter = caller.name().filter(|_| !is_administrator(caller));
        let key = self.queue.start_now(now(), &target, starter)?;

        tracing::info!(job = id, caller = caller.name(), "starting a run of a schedule");
        let status = self.describe(caller, &id)?;
        let holder = ReceiptHolder::Run(key);
        let accepted = self.accept(context, &change, holder, target.spec.role(), status).await;
        accepted.inspect_err(|_| self.queue.undo(SubmissionUndo::Run(key)))
    }

    pub(crate) async fn take_over(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<JobStatus> {
        let target = self.find_to_launch(context, &change.caller, &id).await?;
        self.queue.take_over(now(), &target, change.caller.name())?;
        self.accept_for_schedule(context, change, target, "take over").await
    }

    pub(crate) async fn pause(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<JobStatus> {
        let target = self.find_to_change(&change.caller, &id)?;
        self.queue.set_paused(now(), &target, true)?;
        self.accept_for_schedule(context, change, target, "pause").await
    }

    pub(crate) async fn resume(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<JobStatus> {
        let target = self.find_to_launch(context, &change.caller, &id).await?;
        self.recheck_owner(context, &target).await?;
        self.queue.set_paused(now(), &target, false)?;
        self.accept_for_schedule(context, change, target, "resume").await
    }

    async fn accept_for_schedule(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        target: Target,
        action: &str,
    ) -> Reply<JobStatus> {
        let job = target.job.to_string();
        tracing::info!(job, action, caller = change.caller.name(), "changing a schedule");
        let status = self.describe(&change.caller, &job)?;
        let holder = ReceiptHolder::Schedule(target.job);
        self.accept(context, &change, holder, target.spec.role(), status).await
    }
}
