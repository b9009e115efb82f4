//! Fair permits: each team gets its share of a limit on concurrent work.

use std::sync::Arc;
use std::time::Duration;

use proffer_http::internal::fair_semaphore::FairSemaphore;
pub use proffer_http::internal::fair_semaphore::Permit;
use proffer_proto::internal::shares::{ShareExceeded, Tenant};
use proffer_proto::permissions::ALL;
use tokio::time::timeout;

use super::RequestError;
use crate::caller::Caller;
use crate::publisher::Publisher;

/// How long a request waits for a permit. Clients wait longer for the response.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A limit that teams share.
#[derive(Debug)]
pub struct Permits {
    /// The name in messages and in `proffer status`, such as "the requests for batch jobs".
    name: &'static str,
    semaphore: Arc<FairSemaphore>,
}

impl Permits {
    pub fn new(name: &'static str, limit: u64) -> Arc<Self> {
        let semaphore = FairSemaphore::new(limit);
        Arc::new(Self { name, semaphore })
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn try_acquire(&self, tenant: &Tenant, amount: u64) -> Result<Permit, ShareExceeded> {
        self.semaphore.try_acquire(tenant, amount)
    }

    /// Waits for one permit. A refusal is also reported to the masters, for `proffer status`.
    pub async fn acquire(&self, caller: &Caller, publisher: &Publisher) -> Result<Permit, RequestError> {
        let tenant = tenant_of(caller);
        if let Ok(permit) = timeout(WAIT_MAX, self.semaphore.acquire(tenant.clone())).await {
            return Ok(permit);
        }

        self.try_acquire(&tenant, 1).map_err(|exceeded| {
            let name = self.name;
            let refusal = format!("too many of {name} at once: {exceeded}; try again, with fewer in parallel");
            publisher.report_share(&tenant.name(), name, &refusal);
            RequestError::unavailable(refusal)
        })
    }
}

/// The tenant whose share a caller uses.
pub fn tenant_of(caller: &Caller) -> Tenant {
    match caller.name() {
        // An unauthenticated caller of an open path must not use the reserve.
        None if !caller.runs_in(ALL) => Tenant::Principal("without a token".to_owned()),
        _ => Tenant::from_name(&caller.tenant()),
    }
}
