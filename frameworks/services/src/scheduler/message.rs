//! Messages to the scheduler's event loop, and their replies.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use proffer_sdk::Caller;
use proffer_sdk::internal::{Call, RequestId};
use tokio::time::Instant;

use super::Services;
use crate::agent_metadata::{AgentMetadata, AgentsById};
use crate::inventory::Inventory;
use crate::per_agent::AgentList;
use crate::plan::agent_outage::AgentLiveness;
use crate::plan::volume_sets::VolumeSet;
use crate::spec::AutoscaleTarget;
use crate::versions::Change;
pub use proffer_control_api::services::{Accepted, InstanceAccepted};

/// A message to the scheduler.
#[derive(Debug)]
pub enum Message {
    /// A request.
    Call(Call<Services>),
    /// The drain period of an instance is over.
    Drained {
        task_id: String,
        /// The grace period after SIGTERM.
        grace_ms: u64,
    },
    /// The switch of traffic in a blue-green update could not be stored, so the old version still gets the traffic.
    SwitchFailed {
        service: String,
        /// The first instance index of the version that gets the traffic.
        base: u32,
    },
    /// The liveness of agents with instances has changed.
    AgentLiveness(AgentLiveness),
    /// The current metadata of the agents that have instances or volumes.
    Agents(AgentsById),
    /// The list of all agents has changed; `None` once no per-agent service needs it.
    AgentList(Option<Arc<AgentList>>),
    /// The current volumes of all agents.
    Inventory(Arc<Inventory>),
    /// One round of samples of an autoscaled service.
    Load(LoadSamples),
    /// The new set of tasks that the scheduler must stop because their agents are being drained.
    DrainedTasks(BTreeSet<String>),
    /// A periodic message for stall detection.
    Heartbeat,
    /// A timer has expired.
    Wake,
}

impl From<Call<Services>> for Message {
    fn from(call: Call<Services>) -> Self {
        Self::Call(call)
    }
}

/// The load of the ready instances of a service.
#[derive(Debug)]
pub struct LoadSamples {
    pub service: String,
    /// The measured quantity.
    pub target: AutoscaleTarget,
    pub taken_at: Instant,
    /// By task id: the load, or why it is unknown.
    pub values: HashMap<String, Result<f64, String>>,
}

/// A request to change a service. One about an instance is admitted as a restart.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The id of the service.
    pub id: String,
    pub change: Change,
    /// The required current version; 0 if the service must not exist.
    pub expected: Option<u64>,
    /// The author, for the version history.
    pub author: Option<String>,
    /// The caller to authorize.
    pub caller: Caller,
    /// `None` for a change that the scheduler makes by itself.
    pub request_id: Option<RequestId>,
    /// The ids of the services that the caller changes together with this one. References among them are not checked.
    pub companions: Vec<String>,
}

impl Request {
    pub(super) fn is_from_user(&self) -> bool {
        self.request_id.is_some() || matches!(self.change, Change::Spec(_))
    }

    pub(crate) fn automatic(id: &str, change: Change) -> Self {
        Self {
            id: id.to_owned(),
            change,
            expected: None,
            author: None,
            caller: Caller::unrestricted(),
            request_id: None,
            companions: Vec::new(),
        }
    }
}

/// A change of the role that holds a claim.
#[derive(Debug)]
pub(crate) enum ClaimChange {
    /// Restrict it to this role. Only `force` lets it displace a route in use.
    Grant { role: String, force: bool },
    /// Remove the grant to this role. Only `force` lets it displace a route in use.
    Revoke { role: String, force: bool },
    /// Forget that a role keeps it.
    Release,
}

/// A change of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceChange {
    /// Start a new task with the same volumes.
    Restart,
    /// Start a new task with empty volumes. An instance that has volumes needs `destroy_volumes` as a confirmation.
    /// With `force`, the request is not held to protect the quorum.
    Replace { destroy_volumes: bool, force: bool },
    /// Replace all instances of the service at once, whichever the request names.
    Reset { destroy_volumes: bool },
    /// Cancel a replacement that still waits.
    CancelReplace,
}

#[derive(Clone, Debug)]
pub(crate) enum MoveAction {
    Begin(AgentMetadata),
    /// Switch to the target, because the data of the move with this id has been copied.
    Commit(String),
    /// Return to the source, and destroy the target. Once the copy may have begun, that needs `is_confirmed`.
    Cancel {
        is_confirmed: bool,
    },
}

/// The result of an accepted [`MoveAction`].
#[derive(Debug)]
pub(crate) enum MoveOutcome {
    Done,
    /// The cancellation needs a confirmation, because the target of this source may have the only copy.
    Unconfirmed(Box<VolumeSet>),
}
