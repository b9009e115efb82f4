//! Who makes a call, as the transport has found out.

use std::net::IpAddr;
use std::sync::Arc;

use proffer_proto::permissions::ADMINISTRATOR;
use proffer_proto::v1;

/// A caller. What it may do is looked up at each call, so that a change holds at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Whoever shows no credential, and from where. It may do everything as long as the cluster is open.
    Unknown(Option<IpAddr>),
    /// The principal of this name.
    Principal(Arc<str>),
    /// Whoever can read a master's work directory. It may do everything.
    Administrator,
    /// A task of a framework, which uses a part of the framework's state.
    Task(Arc<TaskScope>),
}

/// What a task may use of the masters' state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskScope {
    /// Whose task it is.
    pub framework: v1::FrameworkId,
    /// The namespace,
    pub namespace: String,
    /// and its keys there.
    pub keys: Vec<String>,
}

impl Default for Caller {
    fn default() -> Self {
        Caller::Unknown(None)
    }
}

impl Caller {
    /// Whether it shows no credential.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Caller::Unknown(_))
    }

    /// Whether the two are the same caller. Those without a credential cannot be told apart.
    pub fn is_same(&self, other: &Caller) -> bool {
        self.is_unknown() && other.is_unknown() || self == other
    }

    /// What it is called in messages.
    pub fn name(&self) -> &str {
        match self {
            Caller::Unknown(_) => "a caller without a credential",
            Caller::Principal(name) => name,
            Caller::Administrator => ADMINISTRATOR,
            Caller::Task(_) => "a task",
        }
    }
}
