//! The submission of a run or a schedule.

use std::sync::Arc;

use proffer_sdk::Context;

use super::Reply;
use crate::queue::{ReceiptHolder, RunKey, SubmissionUndo};
use crate::run::Run;
use crate::scheduler::{Change, Jobs, Request, now};
use crate::spec::JobSpec;
use crate::status::{JobStatus, RunState};

impl Jobs {
    /// Starts a run, or creates or replaces a schedule.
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
        if spec.has_schedule()
            && spec.output_task_count() > 0
            && let Some(reason) = self.explain_room(caller, &role).await
        {
            change.warnings.push(format!("steps with outputs wait: {reason}"));
        }

        let mut status = self.queue.preview(now(), &Arc::new(spec.clone()), owner.as_deref());
        let submission = self.queue.submit(now(), spec, owner.as_deref())?;
        let mut outdated_runs = Vec::new();
        let holder = match &submission {
            SubmissionUndo::Run(key) => {
                status.submitted_ms = self.queue.run(*key).record.submitted_ms;
                ReceiptHolder::Run(*key)
            }
            SubmissionUndo::Schedule(job, replaced) => {
                if let Some(replaced) = replaced {
                    outdated_runs = self.queue.outdated_runs(job, &replaced.spec);
                }
                ReceiptHolder::Schedule(job.clone())
            }
        };

        let job = status.id.clone();
        let status = self.queue.qualify(caller, status);
        let accepted = self.accept(context, &change, holder, &role, status).await;
        let mut accepted = accepted.inspect_err(|_| self.queue.undo(submission))?;
        tracing::info!(job, role, caller = caller.name(), "submitted a job");

        // A waiting run with the earlier specification could block the corrected schedule for ever.
        for (key, updated) in outdated_runs {
            if let Some(updated) = updated
                && self.try_replace_run(key, updated).await
            {
                continue;
            }
            let run = self.queue.run(key);
            if run.state() == RunState::Waiting {
                let id = self.queue.run_argument(run);
                accepted.warnings.push(format!(
                    "the run {id} waits with its earlier specification; `proffer job cancel {id}` makes way for new runs"
                ));
            }
        }
        Ok(accepted)
    }

    /// Stores a run in place of another, in the way of a retry. Returns false if the other one stays.
    async fn try_replace_run(&mut self, old_key: RunKey, run: Run) -> bool {
        let old_size = self.queue.run(old_key).size();
        let share = self
            .queue
            .check_share(run.spec.role(), run.size(), Some(old_size), false);
        if share.is_err() {
            return false;
        }
        let new_key = self.queue.begin_retry(run);
        let is_stored = self.commit().await.is_ok();
        self.queue.finish_retry(old_key, new_key, is_stored);
        is_stored
    }
}
