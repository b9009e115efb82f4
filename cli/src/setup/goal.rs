//! The requested result of a set-up.

use std::path::PathBuf;

use proffer_identity::{Kind, Pin, Token};
use proffer_sdk::Masters;

use super::programs::Program;

#[derive(Debug)]
pub(super) enum Goal {
    /// The first server of a new cluster. On an existing server, only what is missing is added.
    Found,
    /// The first server of a restored cluster.
    Restore { backup: PathBuf, key: PathBuf, pin: Pin },
    /// A further server or an agent, according to the kind of the token.
    Join { masters: Masters, token: Token },
}

impl Goal {
    pub(super) fn is_server(&self) -> bool {
        !matches!(self, Self::Join { token, .. } if token.kind == Kind::Agent)
    }

    pub(super) fn programs(&self) -> Vec<Program> {
        if self.is_server() {
            Program::all()
        } else {
            vec![Program::Agent]
        }
    }

    /// Returns the fingerprint of the cluster's key, unless the cluster is new.
    pub(super) fn pin(&self) -> Option<Pin> {
        match self {
            Self::Found => None,
            Self::Restore { pin, .. } => Some(*pin),
            Self::Join { token, .. } => Some(token.pin),
        }
    }
}
