//! A limit on connections that have not sent a request yet.
//!
//! Such a connection is called *pending*. The limit keeps a client from locking others out with idle connections. When
//! the limit is reached, the oldest pending connection of the IP address with the most pending connections is evicted.
//!
//! A server that keeps each slot for the life of its connection limits all its connections by the same rule.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

const COUNT_MAX: usize = 4096;

/// The set of pending connections.
#[derive(Debug, Clone, Default)]
pub struct PendingConnections(Arc<Mutex<Registry>>);

#[derive(Debug, Default)]
struct Registry {
    next_id: u64,
    count: usize,
    /// Replaces [`COUNT_MAX`].
    count_max: Option<usize>,
    /// Each address's connections, oldest first.
    queues: BTreeMap<IpAddr, Queue>,
    /// For each IP address: its number of connections, the id of its oldest connection, and the address. The next
    /// eviction takes a connection from the last entry, which has the most connections and, in a tie, the oldest one.
    eviction_order: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
}

type Queue = BTreeMap<u64, oneshot::Sender<()>>;

/// A connection's slot in the set. Dropping it frees the slot.
#[derive(Debug)]
pub struct PendingSlot {
    connections: PendingConnections,
    address: IpAddr,
    id: u64,
    evicted: oneshot::Receiver<()>,
}

impl PendingConnections {
    /// Creates a set with another limit than the default.
    pub fn with_limit(count_max: usize) -> Self {
        let connections = Self::default();
        connections.lock().count_max = Some(count_max);
        connections
    }

    /// Adds a connection, and evicts another one if the set is full.
    pub fn enter(&self, address: IpAddr) -> PendingSlot {
        let (sender, evicted) = oneshot::channel();
        let mut registry = self.lock();
        if registry.count >= registry.count_max.unwrap_or(COUNT_MAX) {
            registry.evict_one();
        }
        let id = registry.next_id;
        registry.next_id += 1;
        registry.update_queue(address, |queue| drop(queue.insert(id, sender)));
        drop(registry);
        PendingSlot {
            connections: self.clone(),
            address,
            id,
            evicted,
        }
    }

    /// Ignores poisoning, because nothing panics under this lock.
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registry {
    fn evict_one(&mut self) {
        if let Some(&(_, _, address)) = self.eviction_order.last() {
            self.update_queue(address, |queue| drop(queue.pop_first()));
        }
    }

    fn update_queue(&mut self, address: IpAddr, change: impl FnOnce(&mut Queue)) {
        let rank = |queue: &Queue| Some((queue.len(), Reverse(*queue.keys().next()?), address));
        let mut queue = self.queues.remove(&address).unwrap_or_default();
        if let Some(rank) = rank(&queue) {
            self.eviction_order.remove(&rank);
        }
        self.count -= queue.len();
        change(&mut queue);
        self.count += queue.len();
        if let Some(rank) = rank(&queue) {
            self.eviction_order.insert(rank);
            self.queues.insert(address, queue);
        }
    }
}

impl PendingSlot {
    /// Waits until this connection is evicted.
    pub async fn lost(&mut self) {
        // Eviction drops the sender.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for PendingSlot {
    fn drop(&mut self) {
        let remove_slot = |queue: &mut Queue| drop(queue.remove(&self.id));
        self.connections.lock().update_queue(self.address, remove_slot);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn whoever_has_most_loses_the_oldest() {
        let pending_connections = PendingConnections::default();
        let (quiet, busy) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut first = pending_connections.enter(quiet);
        let mut others: Vec<PendingSlot> = (1..COUNT_MAX).map(|_| pending_connections.enter(busy)).collect();
        let mut last = pending_connections.enter(quiet);
        let is_lost = |place: &mut PendingSlot| place.lost().now_or_never().is_some();
        assert!(is_lost(&mut others[0]) && !is_lost(&mut others[1]));
        assert!(!is_lost(&mut first) && !is_lost(&mut last));
        drop(others);
        drop((first, last));
        let registry = pending_connections.lock();
        assert!(registry.count == 0 && registry.queues.is_empty() && registry.eviction_order.is_empty());
    }

    #[test]
    fn where_each_has_one_the_oldest_loses() {
        let pending_connections = PendingConnections::default();
        let address = |id: usize| IpAddr::from((id as u32).to_be_bytes());
        let mut connections: Vec<PendingSlot> = (0..COUNT_MAX + 3)
            .map(|id| pending_connections.enter(address(id)))
            .collect();
        let evicted: Vec<usize> = (0..connections.len())
            .filter(|id| connections[*id].lost().now_or_never().is_some())
            .collect();
        assert_eq!(evicted, [0, 1, 2]);
    }
}
