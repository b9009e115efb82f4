//! The list of recent unauthenticated callers. It shows an administrator who would be locked out if the cluster
//! required authentication.

use std::time::Duration;

use proffer_proto::access::UnknownCaller;
use proffer_proto::internal::registry::Agent;

use crate::calls::LeaderState;
use crate::state::caller::Caller;
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// Callers last seen longer ago are not listed.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the unauthenticated frameworks and agents of the last day, followed by `seen`: the other unauthenticated
/// callers, which the HTTP and gRPC servers have recorded.
pub(super) fn list(leader: &LeaderState, step: &Step<'_>, seen: &[UnknownCaller]) -> Vec<UnknownCaller> {
    let now = step.now;
    let frameworks = leader.frameworks.iter().filter_map(|(_, framework)| {
        let Some(Caller::Unknown(address)) = &framework.caller else {
            return None;
        };
        let connected = framework.stream().is_some();
        let last_seen = if connected { now } else { framework.disconnected_at };
        (now.since(last_seen) < RETENTION).then(|| UnknownCaller {
            name: format!("framework {}", framework.info.name),
            address: address.map(|address| address.to_string()),
            last_ms: last_seen.as_millis_i64(),
            connected,
        })
    });
    let agents = summarize_agents(step.registry.agents.values().map(AsRef::as_ref), now);
    frameworks.chain(agents).chain(seen.iter().cloned()).collect()
}

/// Summarizes the agents without a certificate as one caller, since there may be thousands.
fn summarize_agents<'a>(agents: impl Iterator<Item = &'a Agent>, now: Timestamp) -> Option<UnknownCaller> {
    let mut agents = agents.filter(|agent| agent.credential.is_none() && agent.unreachable_ms.is_none());
    let first = agents.next()?;
    let name = match agents.count() {
        0 => format!("agent {}", first.info.hostname),
        others => format!("agent {} and {others} others without certificates", first.info.hostname),
    };
    Some(UnknownCaller {
        name,
        address: None,
        last_ms: now.as_millis_i64(),
        connected: true,
    })
}
