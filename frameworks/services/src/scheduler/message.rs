//! What is asked of the scheduler from elsewhere in the process, and what it answers.

use proffer_proto::Rejection;
use proffer_sdk::{Asker, Forbidden};
use tokio::sync::oneshot;

use crate::agent_metadata::AgentsById;
use crate::plan::agent_outage::AgentLiveness;
use crate::spec::ServiceSpec;
use crate::store::StoreError;
use crate::versions::{Change, Versions};

/// What is asked of the scheduler from elsewhere in the process.
#[derive(Debug)]
pub enum Message {
    /// A service is wanted, or is to change.
    Change(Request, oneshot::Sender<Result<Accepted, ChangeError>>),
    /// Authorizes a specification without applying it. The answer has its defaults filled in.
    Admit(Asker, Box<ServiceSpec>, oneshot::Sender<Result<Admitted, ChangeError>>),
    /// What is remembered of a service.
    Versions(String, oneshot::Sender<Option<Versions>>),
    /// A service is wanted no more.
    Remove(Asker, String, oneshot::Sender<Result<(), ChangeError>>),
    /// An instance has been left by those who found it.
    Drained {
        /// Its task.
        task_id: String,
        /// How long that may take to end, in milliseconds.
        grace_ms: u64,
    },
    /// It was not kept that another side of a service serves: this one still does.
    Unswitched {
        /// The id of the service.
        service: String,
        /// The first index of the side that serves.
        base: u32,
    },
    /// Something else than before is heard of the agents that have instances.
    AgentLiveness(AgentLiveness),
    /// The present names and attributes of the agents that have instances or volumes.
    Agents(AgentsById),
    /// Shows that the event loop runs.
    Heartbeat,
    /// Time has come to look at the plan.
    Wake,
}

/// A change of a service that somebody wants.
#[derive(Debug)]
pub struct Request {
    /// The id of the service.
    pub id: String,
    /// What is to change.
    pub change: Change,
    /// Only where this is its version; 0 is that of a service that is not there.
    pub expected: Option<u64>,
    /// Who wants it, where that was said.
    pub author: Option<String>,
    /// The caller whose permissions count.
    pub asker: Asker,
}

/// An authorized change, and the versions to which it applies.
pub(crate) type Admitted = (Change, Option<Versions>);

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is no such service.
    #[error("no service `{0}`")]
    Unknown(String),
    /// The name belongs to a role that the caller may not list.
    #[error("the name `{0}` is taken; choose another `id`")]
    Taken(String),
    /// The caller or the scheduler lacks a permission.
    #[error("{0}")]
    Forbidden(String),
    /// The masters did not name the framework's user, so the change cannot be authorized.
    #[error("cannot check the Unix user, because the masters do not answer; try again")]
    NoMaster,
    /// Somebody else changed it.
    #[error("`{id}` has the version {found}, not {expected}: somebody else changed it")]
    Conflict {
        /// The id of the service.
        id: String,
        /// The version that was expected.
        expected: u64,
        /// The version that it has; 0 where it is not there.
        found: u64,
    },
    /// It asks for something invalid.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// It could not be kept.
    #[error("cannot save the change")]
    Store(#[from] StoreError),
}

impl From<Forbidden> for ChangeError {
    fn from(forbidden: Forbidden) -> Self {
        Self::Forbidden(forbidden.to_string())
    }
}

/// What became of a change of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Accepted {
    /// The version of the specification.
    pub version: u64,
    /// The version that instances will have: that in which what an instance is changed last.
    pub instance_version: u64,
    /// Whether there was no such service before.
    pub created: bool,
    /// The earlier version that this one is again, where it goes back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub again: Option<u64>,
}
