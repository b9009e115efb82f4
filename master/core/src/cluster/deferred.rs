//! What waits until the change of an agent that is on its way is settled.

use std::collections::{BTreeMap, VecDeque};

use proffer_proto::v1;
use proffer_proto::v1::offer::Operation;

use crate::cluster::agents::Registration;
use crate::cluster::drain;
use crate::cluster::pending_accept::Acceptance;
use crate::state::input::{ConnectionId, RequestId};
use crate::state::sequence_numbers::ParkedNumber;

/// One thing that waits.
#[derive(Debug)]
pub(crate) enum Deferred {
    Register(Box<Registration>),
    Resize(ConnectionId, Vec<v1::Resource>),
    Leave(ConnectionId),
    Gone(Option<RequestId>),
    Order(drain::Order, RequestId),
    /// The status of an operation is acknowledged.
    Forget(Vec<u8>),
    GoOn(Continuation),
}

/// What the calls go on with.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// What is left of an ACCEPT, whose resources are held.
    Accept(ParkedNumber, Box<Acceptance>),
    Convert(Box<ResourceOrder>),
}

/// What an operator wants done with the resources of an agent.
#[derive(Debug)]
pub(crate) struct ResourceOrder {
    pub(crate) request: RequestId,
    pub(crate) operation: Operation,
    /// The field of the call.
    pub(crate) field: &'static str,
}

impl Deferred {
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            Deferred::Gone(request) => *request,
            Deferred::Order(_, request) => Some(*request),
            Deferred::GoOn(Continuation::Convert(order)) => Some(order.request),
            _ => None,
        }
    }
}

/// What waits for each of some, in the order in which it came.
#[derive(Debug)]
pub(crate) struct Queues<K, T>(BTreeMap<K, VecDeque<T>>);

impl<K, T> Default for Queues<K, T> {
    fn default() -> Self {
        Queues(BTreeMap::new())
    }
}

impl<K: Copy + Ord, T> Queues<K, T> {
    pub(crate) fn push(&mut self, key: K, entry: T) {
        self.0.entry(key).or_default().push_back(entry);
    }

    pub(crate) fn pop(&mut self, key: K) -> Option<T> {
        let queue = self.0.get_mut(&key)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.0.remove(&key);
        }
        first
    }

    /// Takes out the first that is wanted.
    pub(crate) fn find(&mut self, key: K, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        let queue = self.0.get_mut(&key)?;
        let at = queue.iter().position(is_wanted)?;
        queue.remove(at)
    }

    /// Takes all that waits for one.
    pub(crate) fn take(&mut self, key: K) -> VecDeque<T> {
        self.0.remove(&key).unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.values().flatten()
    }
}
