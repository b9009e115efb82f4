//! Enforces revoked permissions and credentials.
//!
//! The streams that a caller may no longer read are closed. If that disconnects a scheduler, its tasks keep running
//! until the framework's failover timeout. Agents are notified, so that they close the sessions of removed principals.

use proffer_proto::internal::revocation::holder;

use crate::calls::authorization::RevokedStreams;
use crate::calls::{LeaderState, framework_state, operator_events};
use crate::cluster::{agents, frameworks};
use crate::state::effect::Effect;
use crate::state::registry::Access;
use crate::state::step::Step;

/// Returns the names that the scoped tokens of these principals carry. An older agent compares them literally.
pub(crate) fn holders(access: &Access, principals: &[String]) -> Vec<String> {
    let known = principals.iter().filter_map(|name| access.principal(name));
    let holders = known.flat_map(|principal| principal.tokens.iter().map(|token| holder(&principal.name, &token.id)));
    principals.iter().cloned().chain(holders).collect()
}

/// Closes the streams that are no longer authorized. `removed` has the [`holders`] of deleted principals.
pub(crate) fn enforce(leader: &mut LeaderState, step: &mut Step<'_>, removed: &[String]) {
    for agent in leader.connections.sorted().into_values().flatten() {
        agents::send_access_policy(leader, step, *agent, removed);
    }
    let revoked = RevokedStreams::find(leader, step);
    for stream in revoked.schedulers {
        step.effects.push(Effect::CloseStream { stream });
        frameworks::on_disconnected(leader, step, stream);
    }
    for stream in revoked.operators {
        step.effects.push(Effect::CloseStream { stream });
        operator_events::unsubscribe(leader, stream);
    }
    for stream in revoked.watches {
        step.effects.push(Effect::CloseStream { stream });
        framework_state::on_stream_closed(leader, stream);
    }
}
