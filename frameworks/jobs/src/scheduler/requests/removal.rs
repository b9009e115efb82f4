//! The deletion of results: with their runs for `job rm`, and without them for `job clean`.
//!
//! Calls to agents are too slow for the event loop. So these functions only locate the results, as a [`Removal`], and
//! the HTTP handler deletes them.

use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Context};
use tokio::sync::oneshot;

use super::Reply;
use crate::outputs::{Cleaned, Removal};
use crate::queue::ReceiptHolder;
use crate::scheduler::{Change, Jobs, Request, now};
use crate::status::{Accepted, Removed};

impl Jobs {
    /// Removes a run or a job, and sends the location of its results to `removal`.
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
        let key = match self.find_to_change(caller, id) {
            Err(error @ RequestError::NotFound { .. }) => {
                return self.plan_lost_removal(context, caller, id).ok_or(error);
            }
            found => found?.run_key()?,
        };
        self.queue.check_finished(key)?;
        tracing::info!(job = id, caller = caller.name(), "deleting the results of a run");
        self.queue.release_results(key);
        Ok(self.plan_removal(context, &[key]))
    }

    /// Records that the results of a run have been deleted.
    pub(crate) async fn finish_cleaning(
        &mut self,
        context: &mut Context<Request>,
        change: Change,
        id: String,
        result: Cleaned,
    ) -> Reply<Cleaned> {
        let target = match self.find_to_change(&change.caller, &id) {
            // A run that a restore has lost has no record that could hold a receipt.
            Err(RequestError::NotFound { .. }) => {
                return Ok(Accepted {
                    result,
                    change: Some(change.request.id.clone()),
                    warnings: Vec::new(),
                });
            }
            found => found?,
        };
        let holder = ReceiptHolder::Run(target.run_key()?);
        self.accept(context, &change, holder, target.spec.role(), result).await
    }
}
