//! Binding of agent certificates to agent ids.
//!
//! The registry binds a certificate to the id of the first agent that registers with it. After that, a machine with a
//! different certificate, or with none, cannot register under this id. Fields
//! named `credential` hold a certificate id.

use proffer_proto::v1::AgentId;

use super::Registration;
use crate::state::step::Step;

/// The first registry level (format version) that supports agent certificates.
const REQUIRED_LEVEL: u32 = 4;
/// A certificate id starts with this many characters that identify the cluster key which signed it.
const KEY_PREFIX_LENGTH: usize = 8;

/// Checks that a registration may use the agent id.
///
/// # Errors
/// Returns the rejection message to send to the agent.
pub(super) fn check(step: &Step<'_>, id: &AgentId, registration: &Registration) -> Result<(), String> {
    let presented = registration.from.credential.as_deref();
    let problem = match (bound_certificate(step, id, presented), presented) {
        (Some(_), None) => "a certificate, but this machine presented none",
        (Some(bound), Some(presented)) if bound != presented => "another certificate",
        _ => return Ok(()),
    };
    Err(format!(
        "agent {id} is bound to {problem}: restore the file `certificate`, or run `proffer agents gone {id}`, after \
         which this machine joins under a new id with its persistent volumes"
    ))
}

/// Returns the id of the certificate that is bound to the agent. Returns `None` if the presented certificate is signed
/// by a different cluster key than the bound one, as happens after a key rotation.
fn bound_certificate<'a>(step: &Step<'a>, id: &AgentId, presented: Option<&str>) -> Option<&'a String> {
    let bound = step.registry.agents.get(id)?.credential.as_ref()?;
    let has_same_key =
        presented.is_none_or(|presented| presented.get(..KEY_PREFIX_LENGTH) == bound.get(..KEY_PREFIX_LENGTH));
    has_same_key.then_some(bound)
}

/// Returns the certificate to bind to a new agent.
pub(super) fn for_new_agent(step: &Step<'_>, registration: &Registration) -> Option<String> {
    let is_supported = step.config.level >= REQUIRED_LEVEL && step.registry.level() >= REQUIRED_LEVEL;
    registration.from.credential.clone().filter(|_| is_supported)
}

/// Returns the certificate to bind to a known agent that has no valid binding yet.
pub(super) fn for_known_agent(step: &Step<'_>, id: &AgentId, registration: &Registration) -> Option<String> {
    for_new_agent(step, registration).filter(|presented| bound_certificate(step, id, Some(presented)).is_none())
}
