//! The requests that start, take over, pause and resume a schedule.

use proffer_sdk::Context;

use super::Reply;
use crate::queue::{ReceiptHolder, SubmissionUndo, Target};
use crate::scheduler::owners::is_administrator;
use crate::scheduler::{Change, Jobs, Request, now};
use crate::status::JobStatus;

impl Jobs {
    pub(crate) async fn start(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<JobStatus> {
        let caller = &change.caller;
        let target = self.find_to_launch(context, caller, &id).await?;
        self.recheck_owner(context, &target).await?;
        if self.queue.scheduled_spec(&target)?.output_task_count() > 0 {
            self.require_room(caller, target.spec.role(), None).await?;
        }

        // An administrator starts the run on behalf of the schedule's owner.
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
