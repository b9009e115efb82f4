//! What ends when the registry says that callers may do less than before: their streams. Tasks run on until the failover timeouts of
//! their frameworks. Agents are told, so that they end what callers do there who were removed.

use crate::calls::authorization::Lost;
use crate::calls::{LeaderState, framework_state, operator_events};
use crate::cluster::{agents, frameworks};
use crate::state::effect::Effect;
use crate::state::step::Step;

/// Ends the streams that their readers may not have any more. `removed` are principals.
pub(crate) fn review(leader: &mut LeaderState, step: &mut Step<'_>, removed: &[String]) {
    let attached = leader
        .connections
        .sorted()
        .into_values()
        .flatten()
        .copied()
        .collect::<Vec<_>>();
    for agent in attached {
        agents::send_access_policy(leader, step, agent, removed);
    }
    let lost = Lost::find(leader, step);
    for stream in lost.schedulers {
        step.effects.push(Effect::CloseStream { stream });
        frameworks::disconnected(leader, step, stream);
    }
    for stream in lost.operators {
        step.effects.push(Effect::CloseStream { stream });
        operator_events::left(leader, stream);
    }
    for stream in lost.watches {
        step.effects.push(Effect::CloseStream { stream });
        framework_state::ended(leader, stream);
    }
}
