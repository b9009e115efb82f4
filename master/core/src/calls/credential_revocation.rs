//! Enforces revoked permissions and credentials.
//!
//! The streams that a caller may no longer read are closed. If that disconnects a scheduler, its tasks keep running
//! until the framework's failover timeout. Agents are notified, so that they close the sessions of removed principals.

use crate::calls::authorization::RevokedStreams;
use crate::calls::{LeaderState, framework_state, operator_events};
use crate::cluster::{agents, frameworks};
use crate::state::effect::Effect;
use crate::state::step::Step;

/// Closes the streams that are no longer authorized. `removed` lists deleted principals.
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
