//! Fair waiting for the resources that all teams share.
//!
//! A resource serves its waiters in order of arrival, so a team with many requests would delay all others. Each team
//! therefore first waits in a *lane* of its own, which lets only a part of its requests into the common line.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::internal::shares::Tenant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The lanes in front of one resource.
#[derive(Debug)]
pub(crate) struct TeamLanes {
    /// The total cost of one tenant's requests in the common line.
    width: u32,
    lanes: Mutex<BTreeMap<Tenant, Arc<Semaphore>>>,
}

impl TeamLanes {
    pub(crate) const fn new(width: u32) -> Self {
        Self {
            width,
            lanes: Mutex::new(BTreeMap::new()),
        }
    }

    /// Waits until a request may join the common line. Drop the permit when it leaves the line. Cancel safe.
    pub(crate) async fn enter(&self, tenant: Tenant, cost: u32) -> Option<OwnedSemaphorePermit> {
        let new_lane = || Arc::new(Semaphore::new(self.width as usize));
        let lane = self.lanes.lock().entry(tenant).or_insert_with(new_lane).clone();
        lane.acquire_many_owned(cost.min(self.width)).await.ok()
    }

    /// Waits for a resource in the tenant's turn.
    pub(crate) async fn acquire<T>(&self, tenant: Tenant, resource: impl Future<Output = T>) -> T {
        let _in_line = self.enter(tenant, 1).await;
        resource.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn teams_take_turns_whatever_their_backlog() {
        let (lanes, resource, order) = (TeamLanes::new(1), Semaphore::new(1), Mutex::new(Vec::new()));
        let request = async |team: &'static str| {
            let _permit = lanes.acquire(Tenant::of_role(team), resource.acquire()).await;
            order.lock().push(team);
            tokio::task::yield_now().await;
        };
        join_all(["b"; 25].into_iter().chain(["a"]).map(request)).await;
        let position = order.lock().iter().position(|team| *team == "a");
        assert!(position.is_some_and(|position| position <= 2), "{position:?}");
    }
}
