//! The life cycles of agents, frameworks, tasks and executors.

pub(crate) mod agents;
pub(crate) mod deferred;
pub(crate) mod drain;
pub(crate) mod event_recording;
pub(crate) mod executors;
pub(crate) mod frameworks;
pub(crate) mod maintenance;
mod oom_events;
pub(crate) mod operation_status;
pub(crate) mod orphans;
pub(crate) mod pending_accept;
pub(crate) mod pending_kills;
pub(crate) mod pending_updates;
pub(crate) mod private_ports;
pub(crate) mod proposals;
pub(crate) mod reconcile;
pub(crate) mod resource_layout;
pub(crate) mod status_updates;
pub(crate) mod tasks;
pub(crate) mod update_replay;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proffer_proto::v1;

use crate::allocation::Allocation;
use crate::state::change_queue::ChangeQueue;
use crate::state::input::{ProposalId, StreamId};
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::time::Timestamp;
use agents::ReregistrationCount;
use deferred::{Continuation, Deferred, Queues};
use drain::Draining;
use frameworks::StreamState;
use maintenance::MaintenanceRequest;
use pending_updates::PendingUpdates;
use proposals::Proposal;
use update_replay::UpdateReplay;

/// The time that a live agent or scheduler needs to find a leader again.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// The life cycle state of agents and frameworks, with their pending registry changes. It contains the [`Allocation`]
/// and dereferences to it.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) allocation: Allocation,
    /// The ids of agents whose admission is proposed.
    admitting: BTreeSet<v1::AgentId>,
    pub(crate) streams: BTreeMap<StreamId, StreamState>,
    pub(crate) proposals: BTreeMap<ProposalId, Proposal>,
    /// Work that waits for an agent's pending change.
    pub(crate) agent_queues: Queues<AgentSlot, Deferred>,
    /// Deferred calls whose agent no longer has a pending change. The `calls` module resumes them at the end of the
    /// step.
    pub(crate) ready_continuations: VecDeque<(v1::AgentId, Continuation)>,
    /// Work that waits for a framework's pending change.
    framework_queues: Queues<FrameworkSlot, frameworks::Deferred>,
    /// The status updates that each framework has not acknowledged.
    pending_updates: BTreeMap<FrameworkSlot, PendingUpdates>,
    pending_kills: pending_kills::PendingKills,
    /// Task statuses that are waiting to be sent, subject to backpressure.
    replays: BTreeMap<FrameworkSlot, UpdateReplay>,
    /// Agents that are draining, or are drained and about to be marked gone.
    draining: BTreeMap<AgentSlot, Draining>,
    maintenance: ChangeQueue<MaintenanceRequest>,
    reregistration: ReregistrationCount,
    oom_events: oom_events::OomEvents,
    private_ports: private_ports::PrivatePorts,
    /// No agent or framework times out before this time. This lets them reconnect after the master process was paused.
    timeouts_resume_at: Timestamp,
}

crate::state::deref_to!(Cluster, allocation: Allocation);

impl Cluster {
    pub(crate) fn new(allocation: Allocation) -> Self {
        Cluster {
            allocation,
            ..Self::default()
        }
    }

    /// Suspends timeouts after the master was paused and so could not be reached.
    pub(crate) fn suspend_timeouts(&mut self, now: Timestamp) {
        self.timeouts_resume_at = now.plus(RECONNECT_GRACE);
    }
}
