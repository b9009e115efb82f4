//! Why a container cannot join a network.

use std::io;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No network has this name.
    #[error("no network {name:?} on this agent; available networks: {}", .there.join(", "))]
    Unknown {
        /// The name.
        name: String,
        /// Those that there are.
        there: Vec<String>,
    },
    /// A request that no network grants.
    #[error("network {network}: {problem}")]
    Refused {
        /// The network.
        network: String,
        /// What is wrong, and what would be accepted.
        problem: String,
    },
    /// The network cannot be used now.
    #[error("network {network}: {problem}")]
    Failed {
        /// The network.
        network: String,
        /// Why.
        problem: String,
    },
    /// The system refused something.
    #[error("network setup: failed to {attempted}")]
    System {
        /// What was attempted.
        attempted: String,
        /// Why it failed.
        source: io::Error,
    },
}

impl Error {
    /// Whether the request is at fault, and not the host.
    pub fn is_invalid_request(&self) -> bool {
        matches!(self, Error::Unknown { .. } | Error::Refused { .. })
    }

    pub(crate) fn failed(network: &str, problem: impl Into<String>) -> Self {
        Error::Failed {
            network: network.to_owned(),
            problem: problem.into(),
        }
    }
}

pub(crate) fn system<E: Into<io::Error>>(attempted: impl Into<String>) -> impl FnOnce(E) -> Error {
    let attempted = attempted.into();
    move |source| Error::System {
        attempted,
        source: source.into(),
    }
}
