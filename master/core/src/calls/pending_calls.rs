//! Calls that wait: for a change of the registry that they proposed, or until no other change of their agent is on its way.

use proffer_proto::access::answer;
use proffer_proto::registry::Event;
use proffer_proto::registry::change::Body;

use crate::calls::framework_state::{self, Write};
use crate::calls::operations::{self, Converting};
use crate::calls::{LeaderState, authorization, roles};
use crate::cluster::deferred::Continuation;
use crate::cluster::{agents, proposals};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::registry::Applied;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// What a change is for that a call proposed.
#[derive(Debug)]
pub(crate) enum Pending {
    /// Operations make other resources of the agent's.
    Convert(AgentSlot, Box<Converting>),
    /// An operator sets quotas or weights of these roles.
    Roles(RequestId, Vec<String>),
    /// A write of the frameworks' state.
    Write(Box<Write>),
    /// An administrator changes who may call; the answer is ready.
    Access(RequestId, Box<answer::Body>),
}

impl Pending {
    fn request(&self) -> Option<RequestId> {
        match self {
            Pending::Convert(_, converting) => converting.request(),
            Pending::Roles(request, _) | Pending::Access(request, _) => Some(*request),
            Pending::Write(write) => Some(write.request),
        }
    }
}

/// Proposes a change for a call.
pub(crate) fn propose(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    body: Body,
    event: Option<Box<Event>>,
    pending: Pending,
) {
    let id = step.propose(body, event);
    leader.pending.insert(id, pending);
}

/// The change is in the registry, by the log entry `index`.
pub(crate) fn committed(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    pending: Pending,
    (index, applied): (u64, &Applied),
) {
    match pending {
        Pending::Convert(agent, converting) => operations::committed(leader, step, agent, *converting),
        Pending::Roles(request, named) => roles::committed(leader, step, request, &named),
        Pending::Write(write) => framework_state::written(leader, step, &write, index, applied),
        Pending::Access(request, answer) => authorization::committed(leader, step, request, *answer),
    }
}

/// The change will not be committed, although this master still leads: whoever waits is told to try again.
pub(crate) fn dropped(leader: &mut LeaderState, step: &mut Step<'_>, pending: Pending) {
    if let Some(request) = pending.request() {
        step.effects.answer(request, Answer::NotLeader);
    }
    match pending {
        Pending::Convert(agent, converting) => {
            operations::dropped(leader, step, agent, *converting);
            agents::retry(leader, step, agent);
        }
        Pending::Roles(..) => roles::run_deferred(leader, step),
        Pending::Write(write) => framework_state::dropped(leader, &write),
        Pending::Access(..) => authorization::run_deferred(leader, step),
    }
}

/// Goes on with the calls that waited for a change of an agent which is settled now.
pub(crate) fn go_on(leader: &mut LeaderState, step: &mut Step<'_>) {
    while let Some((id, continuation)) = leader.due.pop_front() {
        let slot = leader.agent_ids.get(&id).copied();
        if let Some(slot) = slot {
            leader.agents[slot].in_flight = false;
        }
        match continuation {
            Continuation::Accept(parked, pending_accept) => operations::resume(leader, step, parked, pending_accept),
            Continuation::Convert(order) => order.give(leader, step, &id),
        }
        if let Some(slot) = slot.filter(|slot| leader.agents.get(*slot).is_some_and(|agent| !agent.in_flight)) {
            agents::run_deferred(leader, step, slot);
        }
    }
}

/// Every request that waits for something.
pub(crate) fn waiting(leader: &LeaderState) -> impl Iterator<Item = RequestId> {
    let proposed = leader.pending.values().filter_map(Pending::request);
    proposed
        .chain(proposals::waiting(leader))
        .chain(leader.roles.waiting())
        .chain(leader.state.waiting())
        .chain(leader.access.waiting())
        .chain(leader.asks.waiting())
}
