//! The limit on concurrent work that teams share, by the rule in [`proffer_proto::internal::shares`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::internal::shares::{ShareExceeded, Tenant, Usage};
use tokio::sync::oneshot;

/// A semaphore with a share for each tenant.
#[derive(Debug)]
pub struct FairSemaphore {
    limit: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    usage: Usage,
    /// Each tenant's waiters in order, with their numbers of arrival.
    waiting: BTreeMap<Tenant, VecDeque<(u64, oneshot::Sender<Permit>)>>,
    arrivals: u64,
}

/// Counts against its tenant's share until it is dropped.
#[derive(Debug)]
pub struct Permit {
    semaphore: Arc<FairSemaphore>,
    tenant: Tenant,
    amount: u64,
}

impl FairSemaphore {
    /// Creates a semaphore with the limit for all tenants together.
    pub fn new(limit: u64) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { limit, state })
    }

    /// Takes `amount` without waiting.
    pub fn try_acquire(self: &Arc<Self>, tenant: &Tenant, amount: u64) -> Result<Permit, ShareExceeded> {
        let mut state = self.state.lock();
        state.usage.check(self.limit, tenant, amount)?;
        Ok(self.grant(&mut state, tenant.clone(), amount))
    }

    /// Waits for one unit. Among waiting tenants, the one that holds least goes first. Cancel safe.
    pub async fn acquire(self: &Arc<Self>, tenant: Tenant) -> Permit {
        let (sender, permit) = oneshot::channel();
        self.change(|state| {
            state.arrivals += 1;
            let queue = state.waiting.entry(tenant).or_default();
            // Waiters that have timed out must not accumulate while no permit is released.
            while queue.front().is_some_and(|(_, waiter)| waiter.is_closed()) {
                queue.pop_front();
            }
            queue.push_back((state.arrivals, sender));
        });
        permit.await.expect("a waiter leaves the queue only with a permit")
    }

    fn grant(self: &Arc<Self>, state: &mut State, tenant: Tenant, amount: u64) -> Permit {
        state.usage.add(&tenant, amount);
        Permit {
            semaphore: Arc::clone(self),
            tenant,
            amount,
        }
    }

    /// Changes the state, and serves the waiters that then fit.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let mut granted = Vec::new();
        while let Some((tenant, waiter)) = state.next_waiter(self.limit) {
            if !waiter.is_closed() {
                granted.push((waiter, self.grant(&mut state, tenant, 1)));
            }
        }
        // A permit that cannot be sent is dropped, which takes the lock.
        drop(state);
        for (waiter, permit) in granted {
            drop(waiter.send(permit));
        }
    }
}

impl State {
    fn next_waiter(&mut self, limit: u64) -> Option<(Tenant, oneshot::Sender<Permit>)> {
        let fitting = self.waiting.iter();
        let fitting = fitting.filter(|(tenant, _)| self.usage.check(limit, tenant, 1).is_ok());
        let next = fitting.min_by_key(|(tenant, queue)| (self.usage.of(tenant), queue.front().map(|first| first.0)));
        let tenant = next?.0.clone();
        let queue = self.waiting.get_mut(&tenant)?;
        let (_, waiter) = queue.pop_front()?;
        if queue.is_empty() {
            self.waiting.remove(&tenant);
        }
        Some((tenant, waiter))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.semaphore
            .change(|state| state.usage.release(&self.tenant, self.amount));
    }
}
