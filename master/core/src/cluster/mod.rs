//! The life cycles of agents, frameworks, tasks and executors.

pub(crate) mod agents;
pub(crate) mod deferred;
pub(crate) mod drain;
pub(crate) mod event_recording;
pub(crate) mod executors;
pub(crate) mod frameworks;
pub(crate) mod maintenance;
pub(crate) mod operation_status;
pub(crate) mod orphans;
pub(crate) mod pending_accept;
pub(crate) mod proposals;
pub(crate) mod reconcile;
pub(crate) mod resource_layout;
pub(crate) mod status_updates;
pub(crate) mod tasks;
pub(crate) mod update_replay;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use proffer_proto::v1;

use crate::allocation::Allocation;
use crate::state::input::{ProposalId, StreamId};
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::time::Timestamp;
use agents::ReregistrationCount;
use deferred::{Continuation, Deferred, Queues};
use drain::Draining;
use frameworks::StreamState;
use maintenance::Maintenance;
use proposals::Proposal;
use update_replay::Resending;

/// The time that a live agent or scheduler needs to find a leader again.
const RECONNECT: Duration = Duration::from_secs(10);

/// Who comes and goes, and what of that is on its way to the registry. It stands on the market, which it lends to whoever has the
/// cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) allocation: Allocation,
    /// The ids of agents whose admission is proposed.
    admitting: BTreeSet<v1::AgentId>,
    pub(crate) streams: BTreeMap<StreamId, StreamState>,
    pub(crate) proposals: BTreeMap<ProposalId, Proposal>,
    /// What waits until the change of an agent is settled...
    pub(crate) agent_queues: Queues<AgentSlot, Deferred>,
    /// ...and what of that the calls go on with now.
    pub(crate) due: VecDeque<(v1::AgentId, Continuation)>,
    /// What waits until the change of a framework is settled.
    framework_queues: Queues<FrameworkSlot, frameworks::Deferred>,
    /// What frameworks are to be told of their tasks when they have read what they were told before.
    resending: BTreeMap<FrameworkSlot, Resending>,
    /// Agents whose tasks are to end and have not all ended, and those that are then to be gone.
    draining: BTreeMap<AgentSlot, Draining>,
    maintenance: Maintenance,
    reregistration: ReregistrationCount,
    /// No agent or framework times out before then, because this master itself was paused.
    timeouts_resume: Timestamp,
}

impl Deref for Cluster {
    type Target = Allocation;

    fn deref(&self) -> &Allocation {
        &self.allocation
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Allocation {
        &mut self.allocation
    }
}

impl Cluster {
    pub(crate) fn new(allocation: Allocation) -> Self {
        Cluster {
            allocation,
            admitting: BTreeSet::new(),
            streams: BTreeMap::new(),
            proposals: BTreeMap::new(),
            agent_queues: Queues::default(),
            due: VecDeque::new(),
            framework_queues: Queues::default(),
            resending: BTreeMap::new(),
            draining: BTreeMap::new(),
            maintenance: Maintenance::default(),
            reregistration: ReregistrationCount::default(),
            timeouts_resume: Timestamp::default(),
        }
    }

    /// This master runs again after a pause, in which nobody could reach it.
    pub(crate) fn resumed(&mut self, now: Timestamp) {
        self.timeouts_resume = now.plus(RECONNECT);
    }
}
