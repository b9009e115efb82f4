//! Errors from connecting a container to a network.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no network {name:?} on this agent; available networks: {}", .available.join(", "))]
    Unknown {
        name: String,
        /// The available networks.
        available: Vec<String>,
    },
    /// The request is invalid for this network.
    #[error("network {network}: {problem}")]
    Rejected {
        network: String,
        /// The reason, and how to correct the request.
        problem: String,
    },
    /// The network is currently unusable.
    #[error("network {network}: {problem}")]
    Failed { network: String, problem: String },
    /// A system call failed.
    #[error("network setup: failed to {attempted}")]
    System {
        /// The operation that failed.
        attempted: String,
        source: io::Error,
    },
}

impl Error {
    /// Returns true if the request is at fault rather than the host.
    pub fn is_invalid_request(&self) -> bool {
        matches!(self, Error::Unknown { .. } | Error::Rejected { .. })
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
