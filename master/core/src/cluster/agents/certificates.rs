//! Certificates of agents: each belongs to one agent, which is one machine.
//!
//! The registry binds a certificate to the id of the agent that first registers with it. From then on nobody else registers under this
//! id: no machine with another certificate, and none without. A copy of a whole work directory has the same certificate. It shows by its
//! machine's boot while the original is attached.

use proffer_proto::v1::AgentId;

use super::Registration;
use crate::cluster::Cluster;
use crate::state::step::Step;

/// The level that introduced them.
const LEVEL: u32 = 4;
/// The part of a certificate's id that tells the key of the cluster that has signed it.
const KEY_LENGTH: usize = 8;

/// Whether it may be the agent that it says.
///
/// # Errors
/// Who it is not.
pub(super) fn check(
    cluster: &Cluster,
    step: &Step<'_>,
    id: &AgentId,
    registration: &Registration,
) -> Result<(), String> {
    let shown = &registration.from.credential;
    let Some(known) = bound(step, id, shown.as_deref()) else {
        return Ok(());
    };
    match shown {
        None => Err(format!(
            "agent {id} has a certificate, and this one shows none: empty the work directory to join as a new agent"
        )),
        Some(credential) if credential != known => Err(format!(
            "agent {id} has another certificate: empty the work directory to join as a new agent"
        )),
        Some(_) => check_boot(cluster, id, registration),
    }
}

/// The certificate that an agent has, as far as it counts: one that an earlier key of the cluster has signed does not, for a machine that
/// shows one of the present key.
fn bound<'a>(step: &Step<'a>, id: &AgentId, shown: Option<&str>) -> Option<&'a String> {
    let known = step.registry.agents.get(id)?.credential.as_ref()?;
    let is_of_same_key = shown.is_none_or(|shown| shown.get(..KEY_LENGTH) == known.get(..KEY_LENGTH));
    is_of_same_key.then_some(known)
}

/// An agent that lost its stream comes back from the same boot, or after its old stream was found dead.
fn check_boot(cluster: &Cluster, id: &AgentId, registration: &Registration) -> Result<(), String> {
    let agent = cluster.agent_ids.get(id).map(|&slot| &cluster.agents[slot]);
    let attached = agent.filter(|agent| agent.connection().is_some());
    match attached.map(|agent| (agent, &agent.boot_id, &registration.register.boot_id)) {
        Some((agent, Some(own), Some(other))) if own != other => Err(format!(
            "this is a copy of agent {id}, which runs at {}: empty the work directory to join as a new one",
            agent.address
        )),
        _ => Ok(()),
    }
}

/// The certificate to admit a new agent with.
pub(super) fn to_admit(step: &Step<'_>, registration: &Registration) -> Option<String> {
    let is_understood = step.config.level >= LEVEL && step.registry.level() >= LEVEL;
    registration.from.credential.clone().filter(|_| is_understood)
}

/// The certificate that a known agent has now, and had not before.
pub(super) fn to_bind(step: &Step<'_>, id: &AgentId, registration: &Registration) -> Option<String> {
    to_admit(step, registration).filter(|shown| bound(step, id, Some(shown)).is_none())
}
