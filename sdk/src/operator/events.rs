//! Operator calls that read the cluster's event log.

use std::time::Duration;

use proffer_proto::v1::master::response::{GetEvents, Incomplete};
use proffer_proto::v1::{TimeInfo, master};

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Returns the retained events with a sequence number above `after` and a time no earlier than `since`. If there
    /// are none, the master waits up to `wait` for one. The response contains the value of `after` for the next call.
    pub async fn get_events(
        &mut self,
        after: u64,
        since: Option<TimeInfo>,
        wait: Duration,
    ) -> Result<GetEvents, CallError> {
        let payload = master::call::GetEvents {
            after: Some(after),
            since,
            wait: Some(crate::task::duration(wait)),
        };
        let call = api_call!(master, GetEvents, get_events, payload);
        self.submit(call).await?.get_events.ok_or_else(|| missing("get_events"))
    }

    /// Returns what was missing from the last response, or `None` if it was complete. Responses are incomplete after a
    /// leader election, until all agents have reregistered.
    pub fn incomplete(&self) -> Option<&Incomplete> {
        self.incomplete.as_ref()
    }
}
