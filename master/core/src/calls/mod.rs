//! The top layer of the master's state machine: validates, authorizes and dispatches scheduler calls, operator calls
//! and agent messages.

pub(crate) mod accept;
pub(crate) mod agent_messages;
pub(crate) mod authorization;
pub(crate) mod credential_revocation;
pub(crate) mod decline;
pub(crate) mod explain;
pub(crate) mod framework_state;
pub(crate) mod kill;
pub(crate) mod operations;
pub(crate) mod operator;
pub(crate) mod operator_events;
pub(crate) mod pending_calls;
pub(crate) mod publish;
pub(crate) mod report_event;
pub(crate) mod request_forwarding;
pub(crate) mod resource_request;
pub(crate) mod roles;
pub(crate) mod scheduler;
pub mod view;

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::state::change_queue::ChangeQueue;
use crate::state::input::ProposalId;
use authorization::Access;
use framework_state::StateCalls;
use operator_events::Subscribers;
use pending_calls::Pending;
use request_forwarding::ForwardedRequests;
use roles::RoleUpdate;

/// All state that a leader has besides the registry: the [`Cluster`] and the pending calls. It is rebuilt after an
/// election, from the registry and from reconnecting agents and schedulers.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    pub(crate) cluster: Cluster,
    pub(crate) pending: BTreeMap<ProposalId, Pending>,
    pub(crate) roles: ChangeQueue<RoleUpdate>,
    pub(crate) state: StateCalls,
    pub(crate) subscribers: Subscribers,
    pub(crate) access: Access,
    pub(crate) forwarded: ForwardedRequests,
    /// True if a batch of inputs has changed the state since the last allocation cycle.
    pub(crate) is_cycle_postponed: bool,
}

crate::state::deref_to!(LeaderState, cluster: Cluster);

impl LeaderState {
    pub(crate) fn new(cluster: Cluster) -> Self {
        LeaderState {
            cluster,
            ..Self::default()
        }
    }
}
