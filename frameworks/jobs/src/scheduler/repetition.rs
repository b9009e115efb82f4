//! The commit of a request with its receipt, and the response to its repetition.
//!
//! A request that creates something is stored in one write with its receipt. A cancellation or a removal may take several
//! writes. Its receipt then follows them, so that a repetition completes what a crash has interrupted.

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_proto::access::Right;
use proffer_sdk::internal::{RequestError, RequestId};
use proffer_sdk::{Caller, Context};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Jobs, Request, now};
use crate::outputs::Cleaned;
use crate::queue::ReceiptHolder;
use crate::receipt::Receipt;
use crate::status::{Accepted, Cancelled, CancelledTasks, JobStatus, Removed};
use crate::store;

/// A request with a larger result gets no receipt. Only idempotent ones have such results.
const RESULT_BYTES_MAX: usize = 8 << 10;

/// A request that changes a job.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) caller: Caller,
    pub(crate) request: RequestId,
    pub(crate) warnings: Vec<String>,
}

/// The result of a change, and its form in a receipt.
pub(crate) trait Repeatable: Serialize + DeserializeOwned + Send + 'static {
    /// True if a request with this result starts the run that holds its receipt.
    const STARTS_RUN: bool = false;

    fn to_stored(&self) -> Value {
        json!(self)
    }

    fn from_stored(stored: Value, _: &Jobs, _: &Caller) -> Result<Self, RequestError> {
        serde_json::from_value(stored).map_err(RequestError::unavailable)
    }
}

impl Repeatable for Cancelled {}
impl Repeatable for CancelledTasks {}
impl Repeatable for Cleaned {}
impl Repeatable for Removed {}

/// A repetition gets the current status of the same run or schedule.
impl Repeatable for JobStatus {
    const STARTS_RUN: bool = true;

    fn to_stored(&self) -> Value {
        self.stable_id().into()
    }

    fn from_stored(id: Value, jobs: &Jobs, caller: &Caller) -> Result<Self, RequestError> {
        jobs.describe_exactly(caller, id.as_str().unwrap_or_default())
    }
}

impl Jobs {
    /// Returns the response to a request that has been accepted before.
    pub(crate) async fn repeat<T: Repeatable>(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        request: &RequestId,
    ) -> Result<Option<Accepted<T>>, RequestError> {
        let Some(receipt) = self.queue.find_receipt(caller.name(), &request.id).cloned() else {
            return Ok(None);
        };
        caller.require(Right::Run, &receipt.role)?;
        request.check_repeats(receipt.checksum)?;

        // The first commit may have failed.
        self.commit_request(context).await?;
        Ok(Some(Accepted {
            result: T::from_stored(receipt.result, self, caller)?,
            change: Some(receipt.id),
            warnings: receipt.warnings,
        }))
    }

    /// Commits the changes of the queue with the receipt of their request.
    pub(super) async fn accept<T: Repeatable>(
        &mut self,
        context: &mut Context<Request>,
        change: &Change,
        holder: ReceiptHolder,
        role: &str,
        result: T,
    ) -> Result<Accepted<T>, RequestError> {
        if matches!(holder, ReceiptHolder::Job(_)) {
            self.commit_request(context).await?;
        }

        let stored = result.to_stored();
        let result_bytes = stored.to_string().len();
        let starts_run = T::STARTS_RUN && matches!(holder, ReceiptHolder::Run(_));
        if result_bytes <= RESULT_BYTES_MAX {
            let receipt = Receipt {
                id: change.request.id.clone(),
                checksum: change.request.checksum,
                principal: change.caller.name().map(str::to_owned),
                role: role.to_owned(),
                at_ms: now(),
                verdict: (!starts_run).then(|| Verdict::new(ChangeState::Done, "it is stored")),
                result: stored,
                warnings: change.warnings.clone(),
                bytes: (result_bytes + change.warnings.concat().len()) as u64,
            };
            self.queue.add_receipt(&holder, receipt);
        }
        self.commit_request(context).await?;

        Ok(Accepted {
            result,
            change: Some(change.request.id.clone()),
            warnings: change.warnings.clone(),
        })
    }

    async fn commit_request(&mut self, context: &mut Context<Request>) -> Result<(), RequestError> {
        self.commit()
            .await
            .map_err(|error| RequestError::unavailable(store::describe(&error)))?;
        self.update_roles(context).await;
        self.sync(context).await;
        Ok(())
    }
}
