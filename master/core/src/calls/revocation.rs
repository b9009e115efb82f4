//! What ends when the registry says that callers may do less than before: their streams. Tasks run on until the failover timeouts of
//! their frameworks. Agents are told, so that they end what callers do there who were removed.

use crate::calls::access::Lost;
use crate::calls::{Leading, state, subscribers};
use crate::cluster::{agents, frameworks};
use crate::ground::effect::Effect;
use crate::ground::step::Step;

/// Ends the streams that their readers may not have any more. `removed` are principals.
pub(crate) fn review(leading: &mut Leading, step: &mut Step<'_>, removed: &[String]) {
    let attached = leading
        .connections
        .sorted()
        .into_values()
        .flatten()
        .copied()
        .collect::<Vec<_>>();
    for agent in attached {
        agents::tell_of_callers(leading, step, agent, removed);
    }
    let lost = Lost::find(leading, step);
    for stream in lost.schedulers {
        step.effects.push(Effect::CloseStream { stream });
        frameworks::disconnected(leading, step, stream);
    }
    for stream in lost.operators {
        step.effects.push(Effect::CloseStream { stream });
        subscribers::left(leading, stream);
    }
    for stream in lost.watches {
        step.effects.push(Effect::CloseStream { stream });
        state::ended(leading, stream);
    }
}
