//! The access policy with which agents protect their own API. The master sends it to each agent that has a certificate.
//! The policy says whether authentication is required (`closed`), and lists the tokens that may read metrics
//! (`figures`).

use proffer_proto::internal::link::Access;
use proffer_proto::internal::link::master_message::Body as ToAgent;

use crate::cluster::Cluster;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Sends the policy to a connected agent. `removed` lists the principals that were deleted since the last message.
pub(crate) fn send(cluster: &Cluster, step: &mut Step<'_>, slot: AgentSlot, removed: &[String]) {
    let agent = &cluster.agents[slot];
    let Some(connection) = agent.connection() else { return };
    let stored = step.registry.agents.get(&agent.id);
    if stored.is_none_or(|stored| stored.credential.is_none()) {
        return;
    }
    let access = Access {
        closed: step.registry.access.is_closed(),
        now_ms: step.now.as_millis_i64(),
        figures: step.registry.access.metrics_tokens().collect(),
        removed: removed.to_vec(),
    };
    step.effects.send_agent(connection, ToAgent::Access(access));
}
