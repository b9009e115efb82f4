//! Fair permits: each team gets its share of a limit on concurrent work.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::internal::shares::{ShareExceeded, Tenant, Usage};
use proffer_proto::permissions::ALL;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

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
    limit: u64,
    usage: Mutex<Usage>,
    released: Notify,
}

/// Counts against its tenant's share until it is dropped.
#[derive(Debug)]
pub struct Permit {
    permits: Arc<Permits>,
    tenant: Tenant,
    amount: u64,
}

impl Permits {
    pub fn new(name: &'static str, limit: u64) -> Arc<Self> {
        Arc::new(Self {
            name,
            limit,
            usage: Mutex::default(),
            released: Notify::new(),
        })
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn try_acquire(self: &Arc<Self>, tenant: &Tenant, amount: u64) -> Result<Permit, ShareExceeded> {
        let mut usage = self.usage.lock();
        usage.check(self.limit, tenant, amount)?;
        usage.add(tenant, amount);
        Ok(Permit {
            permits: self.clone(),
            tenant: tenant.clone(),
            amount,
        })
    }

    /// Waits for one permit. A refusal is also reported to the masters, for `proffer status`.
    pub async fn acquire(self: &Arc<Self>, caller: &Caller, publisher: &Publisher) -> Result<Permit, RequestError> {
        let tenant = tenant_of(caller);
        let deadline = Instant::now() + WAIT_MAX;
        let exceeded = loop {
            let released = self.released.notified();
            let exceeded = match self.try_acquire(&tenant, 1) {
                Ok(permit) => return Ok(permit),
                Err(exceeded) => exceeded,
            };
            if Instant::now() >= deadline || timeout_at(deadline, released).await.is_err() {
                break exceeded;
            }
        };

        let name = self.name;
        let refusal = format!("too many of {name} at once: {exceeded}; try again, with fewer in parallel");
        publisher.report_share(&tenant.name(), name, &refusal);
        Err(RequestError::unavailable(refusal))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.permits.usage.lock().release(&self.tenant, self.amount);
        self.permits.released.notify_waiters();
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
