//! The teams' shares of the requests that are handled at once.
//!
//! A request above its team's share waits before its body is read. So one team fills neither the event loop's queue nor
//! the scheduler's memory. Transfers and other requests that wait for agents have a pool of their own.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use parking_lot::Mutex;
use proffer_proto::internal::shares::{ShareExceeded, Tenant, Usage, limit_for_share};
use proffer_proto::permissions::ALL;
use proffer_sdk::http_api::error_response;
use proffer_sdk::{Caller, Publisher};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

const REQUESTS_MAX: u64 = limit_for_share(16);
/// A transfer holds up to 4 MiB.
const TRANSFERS_MAX: u64 = limit_for_share(16);
const WAIT_MAX: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct RequestShares {
    requests: Pool,
    transfers: Pool,
    publisher: Publisher,
}

#[derive(Debug)]
struct Pool {
    /// The name in `proffer status`.
    name: &'static str,
    limit: u64,
    usage: Mutex<Usage>,
    released: Notify,
}

#[derive(Debug)]
struct Permit<'a> {
    pool: &'a Pool,
    tenant: &'a Tenant,
}

impl RequestShares {
    pub(crate) fn new(publisher: Publisher) -> Arc<Self> {
        Arc::new(Self {
            requests: Pool::new("the requests for batch jobs", REQUESTS_MAX),
            transfers: Pool::new("the transfers of batch jobs", TRANSFERS_MAX),
            publisher,
        })
    }
}

impl Pool {
    fn new(name: &'static str, limit: u64) -> Self {
        Self {
            name,
            limit,
            usage: Mutex::default(),
            released: Notify::new(),
        }
    }

    async fn acquire<'a>(&'a self, tenant: &'a Tenant, deadline: Instant) -> Result<Permit<'a>, ShareExceeded> {
        loop {
            let released = self.released.notified();
            let exceeded = match self.try_acquire(tenant) {
                Ok(permit) => return Ok(permit),
                Err(exceeded) => exceeded,
            };
            if Instant::now() >= deadline || timeout_at(deadline, released).await.is_err() {
                return Err(exceeded);
            }
        }
    }

    fn try_acquire<'a>(&'a self, tenant: &'a Tenant) -> Result<Permit<'a>, ShareExceeded> {
        let mut usage = self.usage.lock();
        usage.check(self.limit, tenant, 1)?;
        usage.add(tenant, 1);
        Ok(Permit { pool: self, tenant })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.pool.usage.lock().release(self.tenant, 1);
        self.pool.released.notify_waiters();
    }
}

/// Middleware that holds a permit while a request is handled.
pub(crate) async fn admit(
    State(shares): State<Arc<RequestShares>>,
    caller: Caller,
    request: Request,
    next: Next,
) -> Response {
    let pool = match Vec::from_iter(request.uri().path().split('/').skip(1).take(5))[..] {
        ["health"] => None,
        ["v1", "uploads", _] | ["v1", "jobs", _, "outputs", _] => Some(&shares.transfers),
        ["v1", "jobs", _, .., "retry" | "clean"] => Some(&shares.transfers),
        _ if request.method() == Method::DELETE => Some(&shares.transfers),
        _ => Some(&shares.requests),
    };
    let Some(pool) = pool else {
        return next.run(request).await;
    };
    let tenant = match caller.name() {
        // An unauthenticated caller of an open path must not use the reserve.
        None if !caller.runs_in(ALL) => Tenant::Principal("without a token".to_owned()),
        _ => Tenant::from_name(&caller.tenant()),
    };
    match pool.acquire(&tenant, Instant::now() + WAIT_MAX).await {
        Ok(_permit) => next.run(request).await,
        Err(exceeded) => {
            let refusal = format!(
                "too many of {} at once: {exceeded}; try again, with fewer in parallel",
                pool.name
            );
            shares.publisher.report_share(&tenant.name(), pool.name, &refusal);
            error_response(StatusCode::SERVICE_UNAVAILABLE, &refusal)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_team_at_its_share_waits_while_others_are_served() {
        let shares = RequestShares::new(Publisher::default());
        let [a, b, system] = [Tenant::of_role("a"), Tenant::of_role("b"), Tenant::System];
        for pool in [&shares.requests, &shares.transfers] {
            let mut held = Vec::from_iter((0..100).map_while(|_| pool.try_acquire(&b).ok()));
            let refusal = pool.acquire(&b, Instant::now()).await.unwrap_err();
            assert_eq!(refusal.to_string(), "the team b uses 16 of its share of 16");
            let mut waiting = pin!(pool.acquire(&b, Instant::now() + WAIT_MAX));
            assert!(waiting.as_mut().now_or_never().is_none());
            assert!(pool.try_acquire(&a).is_ok() && pool.try_acquire(&system).is_ok());
            held.pop();
            assert!(waiting.await.is_ok());
        }
    }
}
