//! The identity of an API caller, as authenticated by the HTTP or gRPC server.

use std::net::IpAddr;
use std::sync::Arc;

use proffer_proto::permissions::ADMINISTRATOR;
use proffer_proto::v1;

/// An authenticated or anonymous caller. Permissions are looked up on every call, so changes apply immediately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// An unauthenticated caller and its address. It has all permissions unless authentication is required.
    Unknown(Option<IpAddr>),
    Principal(Arc<str>),
    /// The local administrator: anyone who can read a master's work directory. It has all permissions.
    Administrator,
    /// A task with a token for part of its framework's state.
    Task(Arc<TaskScope>),
}

/// The part of the framework state that a task may access.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskScope {
    pub framework: v1::FrameworkId,
    pub namespace: String,
    pub keys: Vec<String>,
}

impl Default for Caller {
    fn default() -> Self {
        Caller::Unknown(None)
    }
}

impl Caller {
    pub fn is_unknown(&self) -> bool {
        matches!(self, Caller::Unknown(_))
    }

    /// Returns true if both are the same caller. All unauthenticated callers count as one.
    pub fn is_same(&self, other: &Caller) -> bool {
        self.is_unknown() && other.is_unknown() || self == other
    }

    /// Returns the caller's name for messages.
    pub fn name(&self) -> &str {
        match self {
            Caller::Unknown(_) => "a caller without a credential",
            Caller::Principal(name) => name,
            Caller::Administrator => ADMINISTRATOR,
            Caller::Task(_) => "a task",
        }
    }
}
