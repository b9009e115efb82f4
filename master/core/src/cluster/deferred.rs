//! Deferred work: queues for requests that wait for a pending registry change of the same agent or framework.

use std::collections::{BTreeMap, VecDeque};

use proffer_proto::internal::link;
use proffer_proto::v1;
use proffer_proto::v1::offer::Operation;

use crate::cluster::agents::Registration;
use crate::cluster::drain;
use crate::cluster::pending_accept::PendingAccept;
use crate::state::input::{ConnectionId, RequestId};
use crate::state::sequence_numbers::WithheldNumber;

/// Work that waits for an agent's pending change.
#[derive(Debug)]
pub(crate) enum Deferred {
    Register(Box<Registration>),
    Resize(ConnectionId, Vec<v1::Resource>),
    Unregister(ConnectionId),
    MarkGone(Option<RequestId>),
    Drain(drain::DrainRequest, RequestId),
    /// Removes an operation whose status was acknowledged.
    RemoveOperation(Vec<u8>),
    /// Records the volumes that the agent had created when it applied this version of its layout.
    ConfirmVolumes(u64, Vec<link::VolumeName>),
    Continue(Continuation),
}

/// A deferred API call. The `calls` module resumes it, because `cluster` must not depend on `calls`.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// The remaining operations of an ACCEPT. Its offered resources are withheld from other offers meanwhile.
    Accept(WithheldNumber, Box<PendingAccept>),
    Convert(Box<OperatorOperation>),
}

/// An operator's request to change an agent's reservations or volumes.
#[derive(Debug)]
pub(crate) struct OperatorOperation {
    pub(crate) request: RequestId,
    pub(crate) operation: Operation,
    /// The name of the call's field, for error messages.
    pub(crate) field: &'static str,
}

impl Deferred {
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            Deferred::MarkGone(request) => *request,
            Deferred::Drain(_, request) => Some(*request),
            Deferred::Continue(Continuation::Convert(operation)) => Some(operation.request),
            _ => None,
        }
    }
}

/// One FIFO queue per key.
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

    /// Removes and returns the first matching entry.
    pub(crate) fn remove_first(&mut self, key: K, predicate: impl Fn(&T) -> bool) -> Option<T> {
        let queue = self.0.get_mut(&key)?;
        let index = queue.iter().position(predicate)?;
        queue.remove(index)
    }

    pub(crate) fn take(&mut self, key: K) -> VecDeque<T> {
        self.0.remove(&key).unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.values().flatten()
    }
}
