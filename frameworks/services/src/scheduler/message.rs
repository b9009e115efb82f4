//! Messages to the scheduler's event loop, and their replies.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_sdk::{Caller, Forbidden};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::agent_metadata::{AgentMetadata, AgentsById};
use crate::claims::{Claim, ListedClaim};
use crate::inventory::Inventory;
use crate::per_agent::AgentList;
use crate::plan::InstanceId;
use crate::plan::agent_outage::AgentLiveness;
use crate::plan::volume_sets::VolumeSet;
use crate::spec::{AutoscaleTarget, ServiceSpec};
use crate::store::StoreError;
use crate::versions::{Change, Versions};
pub use proffer_control_api::services::{Accepted, InstanceAccepted};

/// A message to the scheduler.
#[derive(Debug)]
pub enum Message {
    /// Creates or changes a service.
    Change(Request, oneshot::Sender<Result<Accepted, ChangeError>>),
    /// Authorizes a specification without applying it. The reply has the specification with its defaults filled in.
    Admit(Caller, Box<ServiceSpec>, oneshot::Sender<Result<Admitted, ChangeError>>),
    /// Restarts or replaces one instance.
    ChangeInstance(InstanceRequest, oneshot::Sender<Result<InstanceAccepted, ChangeError>>),
    /// Begins, commits or cancels the move of an instance.
    Move(MoveRequest, oneshot::Sender<Result<MoveOutcome, ChangeError>>),
    /// Fetches the version history of a service.
    Versions(String, oneshot::Sender<Option<Versions>>),
    /// Removes a service.
    Remove(Caller, String, oneshot::Sender<Result<(), ChangeError>>),
    ChangeClaim(
        Caller,
        Claim,
        ClaimChange,
        oneshot::Sender<Result<Vec<ListedClaim>, ChangeError>>,
    ),
    /// Links the references of the first service to the second one. The reply has the role of the second.
    Link(Caller, String, String, oneshot::Sender<Result<String, ChangeError>>),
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
    /// The current versions of the secrets, by name.
    SecretVersions(BTreeMap<String, u64>),
    /// A periodic message for stall detection.
    Heartbeat,
    /// A timer has expired.
    Wake,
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

/// A request to change a service.
#[derive(Debug)]
pub struct Request {
    /// The id of the service.
    pub id: String,
    pub change: Change,
    /// The required current version; 0 if the service must not exist.
    pub expected: Option<u64>,
    /// The author, for the version history.
    pub author: Option<String>,
    /// The caller to authorize.
    pub caller: Caller,
}

/// A change of the role that holds a claim.
#[derive(Debug)]
pub enum ClaimChange {
    /// Restrict it to this role. Only `force` lets it displace a route in use.
    Grant { role: String, force: bool },
    /// Remove the grant to this role. Only `force` lets it displace a route in use.
    Revoke { role: String, force: bool },
    /// Forget that a role keeps it.
    Release,
}

/// A request about one instance.
#[derive(Debug)]
pub struct InstanceRequest {
    pub instance: InstanceId,
    pub change: InstanceChange,
    /// The required current version of the service.
    pub expected: Option<u64>,
    /// The caller to authorize.
    pub caller: Caller,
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

/// A request about the move of an instance to another agent.
#[derive(Debug)]
pub struct MoveRequest {
    pub instance: InstanceId,
    pub action: MoveAction,
    /// The caller to authorize.
    pub caller: Caller,
}

#[derive(Clone, Debug)]
pub enum MoveAction {
    Begin(AgentMetadata),
    /// Switch to the target, because the data of the move with this id has been copied.
    Commit(String),
    /// Return to the source, and destroy the target. Once the copy may have begun, that needs `is_confirmed`.
    Cancel {
        is_confirmed: bool,
    },
}

/// The result of an accepted [`MoveRequest`].
#[derive(Debug)]
pub enum MoveOutcome {
    Done,
    /// The cancellation needs a confirmation, because the target of this source may have the only copy.
    Unconfirmed(Box<VolumeSet>),
}

/// An authorized change, and the versions to which it applies.
pub(crate) type Admitted = (Change, Option<Versions>);

/// A refused or failed change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("no service `{0}`")]
    Unknown(String),
    /// A service with this id exists in a role that the caller may not list.
    #[error("the name `{0}` is taken; choose another `id`, or for a package another --name")]
    Taken(String),
    /// A host name, listener, name or port belongs to another role.
    #[error("{message}")]
    Claimed { field: &'static str, message: String },
    /// The caller or the scheduler lacks a permission.
    #[error("{0}")]
    Forbidden(String),
    /// The masters did not return the framework's user or the version of a secret, so the change cannot be checked.
    #[error("failed to validate the change to the service because the masters did not respond; try again")]
    NoMaster,
    /// A concurrent change came first.
    #[error("`{id}` is at version {found}, not {expected}: it was changed concurrently")]
    Conflict {
        id: String,
        expected: u64,
        /// The actual version; 0 if the service does not exist.
        found: u64,
    },
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("failed to store the change")]
    Store(#[from] StoreError),
}

impl From<Forbidden> for ChangeError {
    fn from(forbidden: Forbidden) -> Self {
        Self::Forbidden(forbidden.to_string())
    }
}
