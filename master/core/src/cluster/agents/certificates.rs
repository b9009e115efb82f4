//! Binding of agent certificates to agent ids.
//!
//! The registry binds a certificate to the id of the first agent that registers with it. After that, a machine with a
//! different certificate, or with none, cannot register under this id. A machine with a cloned work directory has the
//! same certificate. Such a clone is detected by its different boot id, as long as the original agent is connected.
//! Fields named `credential` hold a certificate id.

use proffer_proto::v1::AgentId;

use super::Registration;
use crate::cluster::Cluster;
use crate::state::step::Step;

/// The first registry level (format version) that supports agent certificates.
const REQUIRED_LEVEL: u32 = 4;
/// A certificate id starts with this many characters that identify the cluster key which signed it.
const KEY_PREFIX_LENGTH: usize = 8;

/// Checks that a registration may use the agent id.
///
/// # Errors
/// Returns the rejection message to send to the agent.
pub(super) fn check(
    cluster: &Cluster,
    step: &Step<'_>,
    id: &AgentId,
    registration: &Registration,
) -> Result<(), String> {
    let presented = &registration.from.credential;
    let Some(bound) = bound_certificate(step, id, presented.as_deref()) else {
        return Ok(());
    };
    match presented {
        None => Err(format!(
            "agent {id} is bound to a certificate, but this machine presented none: empty the work directory \
             to join as a new agent"
        )),
        Some(credential) if credential != bound => Err(format!(
            "agent {id} is bound to another certificate: empty the work directory to join as a new agent"
        )),
        Some(_) => check_boot(cluster, id, registration),
    }
}

/// Returns the id of the certificate that is bound to the agent. Returns `None` if the presented certificate is signed
/// by a different cluster key than the bound one, as happens after a key rotation.
fn bound_certificate<'a>(step: &Step<'a>, id: &AgentId, presented: Option<&str>) -> Option<&'a String> {
    let bound = step.registry.agents.get(id)?.credential.as_ref()?;
    let has_same_key =
        presented.is_none_or(|presented| presented.get(..KEY_PREFIX_LENGTH) == bound.get(..KEY_PREFIX_LENGTH));
    has_same_key.then_some(bound)
}

/// Rejects a registration with a different boot id while the agent is still connected.
fn check_boot(cluster: &Cluster, id: &AgentId, registration: &Registration) -> Result<(), String> {
    let agent = cluster.agent_ids.get(id).map(|&slot| &cluster.agents[slot]);
    let attached = agent.filter(|agent| agent.connection().is_some());
    match attached.map(|agent| (agent, &agent.boot_id, &registration.register.boot_id)) {
        Some((agent, Some(attached_boot), Some(new_boot))) if attached_boot != new_boot => Err(format!(
            "this agent's work directory is a copy of agent {id}, which runs at {}: empty the work directory to join \
             as a new agent",
            agent.address
        )),
        _ => Ok(()),
    }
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
