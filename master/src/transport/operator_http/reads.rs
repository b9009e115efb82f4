//! Read-only calls whose responses are built in memory. Responses that grow with the cluster are instead streamed by
//! [`crate::view`].
//!
//! EXPLAIN is the call that reports why a framework gets no offers.

use std::time::{Duration, Instant};

use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::{Answer, Caller, view};
use proffer_proto::v1::master::call::{GetEvents, Type};
use proffer_proto::v1::master::{Call, Response, response};
use tokio::time::timeout_at;

use super::{Context, core_requests, local_calls};
use crate::team_lanes::TeamLanes;

/// The longest that a call waits for the next event.
const WAIT_MAX: Duration = Duration::from_secs(10);

static EXPLAIN_LANES: TeamLanes = TeamLanes::new(1);

/// The latest EXPLAIN response.
#[derive(Debug)]
pub(super) struct CachedExplanation {
    started: Instant,
    /// The response depends on the caller's visibility.
    caller: Caller,
    call: Call,
    response: Response,
}

impl Context {
    /// Handles a read-only call. Returns `None` for any other call, which the master's state machine must handle.
    pub(in crate::transport) async fn read(&self, call: &Call) -> Option<Result<Response, HttpError>> {
        match call.r#type() {
            Type::GetEvents => Some(self.events(call.get_events.unwrap_or_default()).await),
            Type::Explain => Some(self.explain(call).await),
            kind if view::is_read(kind) => Some(self.get(kind).await),
            _ => None,
        }
    }

    /// Handles a read-only call without parameters.
    pub(super) async fn get(&self, kind: Type) -> Result<Response, HttpError> {
        let permit = match kind {
            Type::GetHealth | Type::GetVersion | Type::GetMaster | Type::GetWeights | Type::GetMaintenanceSchedule => {
                None
            }
            _ => Some(self.reader_permit().await),
        };
        let view = self.view().await?;
        let read = move || view.read(kind).unwrap_or_default();
        let mut response = match permit {
            Some(permit) => permit.run(read).await?,
            None => read(),
        };
        local_calls::add_process_fields(self, &mut response);
        Ok(response)
    }

    /// Handles EXPLAIN. The call is expensive and runs on the master's event loop, so only one runs at a time, and
    /// identical waiting calls share the result.
    async fn explain(&self, call: &Call) -> Result<Response, HttpError> {
        let requested_at = Instant::now();
        let mut latest = EXPLAIN_LANES.acquire(self.tenant(), self.explain_cache.lock()).await;
        if let Some(cached) = latest
            .as_ref()
            .filter(|cached| cached.started >= requested_at && cached.caller == self.caller && cached.call == *call)
        {
            return Ok(cached.response.clone());
        }
        let started = Instant::now();
        let Answer::Response(response) = core_requests::call(self, call.clone()).await? else {
            return Ok(Response::default());
        };
        *latest = Some(CachedExplanation {
            started,
            caller: self.caller.clone(),
            call: call.clone(),
            response: (*response).clone(),
        });
        Ok(*response)
    }

    /// Returns the matching events, waiting for new ones if the caller asks to.
    async fn events(&self, call: GetEvents) -> Result<Response, HttpError> {
        let deadline = tokio::time::Instant::now() + wait(&call)?;
        let mut latest = self.handle.watch_events();
        let found = loop {
            latest.mark_unchanged();
            let found = self.view().await?.events(&call);
            if !found.events.is_empty() || timeout_at(deadline, latest.changed()).await.is_err() {
                break found;
            }
        };
        Ok(Response {
            r#type: Some(response::Type::GetEvents as i32),
            get_events: Some(found),
            ..Response::default()
        })
    }
}

/// Returns how long a call waits for the next event.
fn wait(call: &GetEvents) -> Result<Duration, HttpError> {
    let nanoseconds = call.wait.map_or(0, |wait| wait.nanoseconds);
    let wait = u64::try_from(nanoseconds).map(Duration::from_nanos).map_err(|_| {
        let text = format!("`get_events.wait.nanoseconds` is {nanoseconds}; accepted: 0 or more");
        HttpError::new(StatusCode::BAD_REQUEST, text)
    })?;
    Ok(wait.min(WAIT_MAX))
}
