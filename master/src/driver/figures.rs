//! Numbers about this master and, where it leads, about the cluster.

use proffer_master_core::metrics::{ClusterMetrics as Cluster, PendingMetrics};
use proffer_proto::masters::MastersList;

use super::{Driver, Stream};

/// What the driver knows at one moment.
#[derive(Debug, Clone)]
pub struct Figures<C = Cluster> {
    /// The cluster's; only the leader has them.
    pub cluster: Option<C>,
    /// The group of masters.
    pub masters: MastersList,
    /// Messages that were made for agents, schedulers, operators and watches of the frameworks' state, and are not sent yet.
    pub waiting: Waiting,
}

/// How many messages wait for their readers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Waiting {
    /// For agents.
    pub agents: u64,
    /// For schedulers.
    pub schedulers: u64,
    /// For watches of the frameworks' state.
    pub watches: u64,
    /// For operators who subscribed.
    pub operators: u64,
}

impl Figures<PendingMetrics> {
    /// Counts agents and tasks, which takes too long for the driver.
    pub fn count(self) -> Figures {
        Figures {
            cluster: self.cluster.map(PendingMetrics::count),
            masters: self.masters,
            waiting: self.waiting,
        }
    }
}

impl Driver {
    pub(super) fn figures(&self) -> Figures<PendingMetrics> {
        let mut waiting = Waiting::default();
        for outbox in self.agents.values() {
            waiting.agents += outbox.waiting() as u64;
        }
        for stream in self.streams.values() {
            match stream {
                Stream::Scheduler(outbox, _) => waiting.schedulers += outbox.waiting() as u64,
                Stream::Watch(outbox) => waiting.watches += outbox.waiting() as u64,
                Stream::Operator(outbox) => waiting.operators += outbox.waiting() as u64,
            }
        }
        Figures {
            cluster: self.master.metrics(self.clock.now()),
            masters: self.masters_list(),
            waiting,
        }
    }
}
