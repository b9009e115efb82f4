//! A request's access to the event loop, within its team's share of the concurrent requests.
//!
//! A request above that share waits before its body is read. So one team fills neither the event loop's queue nor the
//! scheduler's memory. Transfers and other requests that wait for agents have a limit of their own.

use std::sync::Arc;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use proffer_proto::internal::shares::limit_for_share;
use proffer_sdk::internal::{Permit, Permits, RequestError, RequestId, call, read};
use proffer_sdk::{Caller, Context, Masters, Publisher, Sender};

use crate::scheduler::{Change, Jobs, Preflight, Repeatable, Request};
use crate::status::Accepted;

const REQUESTS_MAX: u64 = limit_for_share(16);
/// A transfer holds up to 4 MiB.
const TRANSFERS_MAX: u64 = limit_for_share(16);

pub(super) type Pending<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// The state of all handlers.
#[derive(Debug)]
pub(crate) struct Api {
    pub(super) scheduler: Sender<Request>,
    pub(super) masters: Masters,
    pub(super) preflight: Preflight,
    publisher: Publisher,
    requests: Arc<Permits>,
    transfers: Arc<Permits>,
}

pub(super) struct Session {
    pub(super) api: Arc<Api>,
    pub(super) caller: Caller,
    _permit: Permit,
}

/// A [`Session`] that counts as a transfer.
pub(super) struct Transfer(pub(super) Session);

impl Api {
    pub(crate) fn new(scheduler: Sender<Request>, masters: Masters, publisher: Publisher) -> Arc<Self> {
        Arc::new(Self {
            scheduler,
            preflight: Preflight::new(masters.clone()),
            masters,
            publisher,
            requests: Permits::new("the requests for batch jobs", REQUESTS_MAX),
            transfers: Permits::new("the transfers of batch jobs", TRANSFERS_MAX),
        })
    }
}

impl Session {
    async fn open(parts: &mut Parts, api: &Arc<Api>, permits: &Permits) -> Result<Self, Response> {
        let caller = Caller::from_request_parts(parts, api).await;
        let caller = caller.map_err(IntoResponse::into_response)?;
        let permit = permits.acquire(&caller, &api.publisher).await;
        Ok(Self {
            _permit: permit.map_err(IntoResponse::into_response)?,
            api: api.clone(),
            caller,
        })
    }

    pub(super) async fn read<T: Send + 'static>(
        &self,
        function: impl FnOnce(&Jobs, &Caller) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let caller = self.caller.clone();
        read(&self.api.scheduler, move |jobs: &Jobs| function(jobs, &caller)).await
    }

    /// Runs a function that needs a leading master.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        function: impl for<'a> FnOnce(&'a mut Jobs, &'a mut Context<Request>, Caller) -> Pending<'a, T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let caller = self.caller.clone();
        let result = call(&self.api.scheduler, |jobs: &mut Jobs, context| {
            Box::pin(async move {
                Jobs::require_master(context)?;
                function(jobs, context, caller).await
            })
        });
        result.await
    }

    /// Runs a function that changes a job, unless the request is a repetition.
    pub(super) async fn change<T: Repeatable, F>(
        &self,
        request: RequestId,
        function: F,
    ) -> Result<Json<Accepted<T>>, RequestError>
    where
        F: for<'a> FnOnce(&'a mut Jobs, &'a mut Context<Request>, Change) -> Pending<'a, Accepted<T>> + Send + 'static,
    {
        let accepted = self.call(|jobs, context, caller| {
            Box::pin(async move {
                if let Some(earlier) = jobs.repeat(context, &caller, &request).await? {
                    return Ok(earlier);
                }
                let change = Change {
                    caller,
                    request,
                    warnings: Vec::new(),
                };
                function(jobs, context, change).await
            })
        });
        accepted.await.map(Json)
    }
}

impl FromRequestParts<Arc<Api>> for Session {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Response> {
        Self::open(parts, api, &api.requests).await
    }
}

impl FromRequestParts<Arc<Api>> for Transfer {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Response> {
        Session::open(parts, api, &api.transfers).await.map(Self)
    }
}
