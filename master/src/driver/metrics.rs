//! Collection of the master's metrics and, on the leader, the cluster's.
//!
//! The master's event loop (`Driver`) only collects cheap inputs (`PendingMetrics`); the requester counts agents and
//! tasks on another thread.

use std::collections::BTreeMap;

use proffer_master_core::metrics::{ClusterMetrics as Cluster, PendingMetrics};
use proffer_proto::masters::MastersList;

use super::{Driver, MemberHealth, Stream};
use crate::log::FreeSpace;

#[derive(Debug, Clone)]
pub struct MasterMetrics<C = Cluster> {
    /// The cluster metrics, on the leader only.
    pub cluster: Option<C>,
    /// The group of masters.
    pub masters: MastersList,
    /// The masters that lag or whose disk hangs, on the leader only.
    pub unhealthy: Vec<MemberHealth>,
    /// The free disk space of the masters, by id.
    pub free_space: BTreeMap<u64, FreeSpace>,
    /// The lengths of the outbound queues.
    pub waiting: QueueLengths,
}

/// The numbers of queued messages, by recipient.
#[derive(Debug, Clone, Copy, Default)]
pub struct QueueLengths {
    pub agents: u64,
    pub schedulers: u64,
    /// For clients that watch the key-value store.
    pub watches: u64,
    /// For subscribed operators.
    pub operators: u64,
}

impl MasterMetrics<PendingMetrics> {
    /// Counts agents and tasks. This is too slow for the driver thread.
    pub fn count(self) -> MasterMetrics {
        MasterMetrics {
            cluster: self.cluster.map(PendingMetrics::count),
            masters: self.masters,
            unhealthy: self.unhealthy,
            free_space: self.free_space,
            waiting: self.waiting,
        }
    }
}

impl Driver {
    pub(super) fn metrics(&self) -> MasterMetrics<PendingMetrics> {
        let mut waiting = QueueLengths::default();
        for outbox in self.agents.values() {
            waiting.agents += outbox.queue_length() as u64;
        }
        for stream in self.streams.open.values() {
            match stream {
                Stream::Scheduler(outbox, _) => waiting.schedulers += outbox.queue_length() as u64,
                Stream::Watch(outbox) => waiting.watches += outbox.queue_length() as u64,
                Stream::Operator(outbox) => waiting.operators += outbox.queue_length() as u64,
            }
        }
        MasterMetrics {
            cluster: self.master.metrics(self.clock.now()),
            masters: self.masters_list(),
            unhealthy: self.unhealthy_members(),
            free_space: self.free_space(),
            waiting,
        }
    }
}
