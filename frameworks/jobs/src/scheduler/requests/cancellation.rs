//! The cancellation of jobs, runs and single tasks.

use proffer_sdk::Context;

use super::Reply;
use crate::queue::ReceiptHolder;
use crate::scheduler::{Change, Jobs, Request, now};
use crate::selection::Selection;
use crate::status::{Cancelled, CancelledTasks};

impl Jobs {
    pub(crate) async fn cancel(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
    ) -> Reply<Cancelled> {
        let target = self.find_to_change(&change.caller, &id)?;
        let cancelled = self.queue.cancel(now(), &target);
        tracing::info!(?cancelled, caller = change.caller.name(), "cancelling a job");

        // A run can hold the receipt only if nothing else was cancelled: the two are then stored in one write.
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
}
