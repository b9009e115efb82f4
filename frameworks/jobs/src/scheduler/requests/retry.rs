//! The request to retry a finished run, or to change a waiting one.

use std::collections::BTreeSet;

use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Context};

use super::Reply;
use crate::queue::{ReceiptHolder, RunKey};
use crate::run::Run;
use crate::scheduler::admission::acts_for;
use crate::scheduler::owners::is_administrator;
use crate::scheduler::{Change, Jobs, Request};
use crate::selection::RetryOptions;
use crate::status::JobStatus;

#[derive(Clone, Debug)]
pub(crate) struct Retry {
    pub(crate) run_id: String,
    pub(crate) options: RetryOptions,
    /// The ids of the attempts whose outputs are gone.
    pub(crate) lost: BTreeSet<String>,
}

impl Jobs {
    pub(crate) async fn retry(
        &mut self,
        context: &mut Context<Request>,
        mut change: Change,
        retry: Retry,
    ) -> Reply<JobStatus> {
        let caller = &change.caller;
        let Retry { run_id, options, lost } = retry;
        let target = self.find_to_change(caller, &run_id)?;
        let old_key = target.run_key()?;
        let retried = self.queue.prepare_retry(old_key, &options, &lost)?;

        self.authorize_launch(context, caller, &retried.spec).await?;
        let owner = retried.record.submitted_by.as_deref();
        if let Some(owner) = owner.filter(|owner| acts_for(caller, Some(owner))) {
            self.check_added_users(context, owner, (&target.spec, &retried.spec))
                .await?;
        }
        self.check_retry_limits(caller, old_key, &retried).await?;
        if !lost.is_empty() {
            let count = lost.len();
            change.warnings.push(format!(
                "the outputs of {count} of its tasks count as lost: they are gone, modified, or on an agent that is down"
            ));
        }

        tracing::info!(
            job = run_id,
            lost = lost.len(),
            caller = caller.name(),
            "retrying a job"
        );
        let new_key = self.queue.begin_retry(retried);
        let status = self.describe(caller, &run_id)?;
        let holder = ReceiptHolder::Run(new_key);
        let accepted = self.accept(context, &change, holder, target.spec.role(), status).await;
        self.queue.finish_retry(old_key, new_key, accepted.is_ok());
        accepted
    }

    /// Checks that the team has room for a retry, in the masters' state and in its disk quota.
    async fn check_retry_limits(
        &mut self,
        caller: &Caller,
        old_key: RunKey,
        retried: &Run,
    ) -> Result<(), RequestError> {
        let role = retried.spec.role();
        let old = self.queue.run(old_key);
        self.queue
            .check_share(role, retried.size(), Some(old.size()), is_administrator(caller))?;

        // A change of a waiting run adds no work.
        let has_outputs = retried
            .steps_to_start()
            .into_iter()
            .any(|step| !retried.spec.steps[step].outputs.is_empty());
        if !old.is_finished() || !has_outputs {
            return Ok(());
        }
        let replaced = (!retried.needs_room_for_outputs()).then_some(old_key);
        self.require_room(caller, role, replaced).await
    }
}
