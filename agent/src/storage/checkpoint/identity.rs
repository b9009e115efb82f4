//! The file `identity`: a copy of the agent ID outside the journal. With it, an agent whose journal is lost keeps its ID,
//! and so its reservations and volumes.

use std::io;

use super::layout::Layout;
use super::record::Agent;
use crate::storage::checked_file;

/// The content of the file. The tags never change their meaning.
#[derive(Clone, PartialEq, prost::Message)]
struct Identity {
    #[prost(message, required, tag = "1")]
    agent: Agent,
    #[prost(bool, tag = "2")]
    has_certificate: bool,
}

/// Returns the identity for a new journal. A machine image from which the certificate was removed too is meant to be a
/// new agent.
pub(super) fn read(layout: &Layout) -> io::Result<Option<Agent>> {
    let identity = checked_file::read::<Identity>(&layout.identity())?;
    let identity = identity.filter(|identity| !identity.has_certificate || layout.certificate().exists());
    Ok(identity.map(|identity| identity.agent))
}

/// Updates the file. A failure is only logged, because the journal has the identity.
pub(super) fn store(layout: &Layout, agent: &Agent) {
    let identity = Identity {
        agent: agent.clone(),
        has_certificate: agent.id.is_some() && layout.certificate().exists(),
    };
    let path = layout.identity();
    let is_current = checked_file::read::<Identity>(&path).is_ok_and(|stored| stored.unwrap_or_default() == identity);
    if !is_current && let Err(error) = checked_file::write(&path, &identity) {
        tracing::warn!(path = %path.display(), %error, "failed to store a copy of the agent ID");
    }
}
