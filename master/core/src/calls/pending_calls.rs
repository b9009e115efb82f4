//! Calls that wait for a registry change to be committed: either the change that they proposed, or an earlier pending
//! change of the same agent.

use proffer_proto::access::answer;
use proffer_proto::internal::registry::Event;
use proffer_proto::internal::registry::change::Body;

use crate::calls::framework_state::{self, Write};
use crate::calls::operations::{self, PendingConversion};
use crate::calls::{LeaderState, authorization, roles};
use crate::cluster::deferred::Continuation;
use crate::cluster::{agents, proposals};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::registry::Applied;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// A call that waits for the commit of the change that it proposed.
#[derive(Debug)]
pub(crate) enum Pending {
    /// Operations change the reservations or volumes of this agent.
    Convert(AgentSlot, Box<PendingConversion>),
    /// An operator sets quotas or weights of these roles.
    Roles(RequestId, Vec<String>),
    /// A write to the framework state.
    Write(Box<Write>),
    /// An administrator changes access control. Holds the prepared response.
    Access(RequestId, Box<answer::Body>),
}

impl Pending {
    fn request(&self) -> Option<RequestId> {
        match self {
            Pending::Convert(_, conversion) => conversion.request(),
            Pending::Roles(request, _) | Pending::Access(request, _) => Some(*request),
            Pending::Write(write) => Some(write.request),
        }
    }
}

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

/// Continues a call whose change was committed at log `index`.
pub(crate) fn on_committed(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    pending: Pending,
    (index, applied): (u64, &Applied),
) {
    match pending {
        Pending::Convert(agent, conversion) => operations::on_committed(leader, step, agent, *conversion),
        Pending::Roles(request, role_names) => roles::on_committed(leader, step, request, &role_names),
        Pending::Write(write) => framework_state::on_written(leader, step, &write, index, applied),
        Pending::Access(request, answer) => authorization::on_committed(leader, step, request, *answer),
    }
}

/// Handles a proposed change that was not committed, although this master is still the leader. The client gets
/// `NotLeader`, which makes it retry.
pub(crate) fn on_dropped(leader: &mut LeaderState, step: &mut Step<'_>, pending: Pending) {
    if let Some(request) = pending.request() {
        step.effects.answer(request, Answer::NotLeader);
    }
    match pending {
        Pending::Convert(agent, conversion) => {
            operations::on_dropped(leader, step, *conversion);
            agents::on_proposal_dropped(leader, step, agent);
        }
        Pending::Roles(..) => roles::run_deferred(leader, step),
        Pending::Write(write) => leader.state.pending_writes.end(&write),
        Pending::Access(..) => authorization::run_deferred(leader, step),
    }
}

/// Resumes the calls whose agent no longer has a pending change.
pub(crate) fn resume_deferred(leader: &mut LeaderState, step: &mut Step<'_>) {
    while let Some((id, continuation)) = leader.ready_continuations.pop_front() {
        let slot = leader.agent_ids.get(&id).copied();
        if let Some(slot) = slot {
            leader.agents[slot].change_pending = false;
        }
        match continuation {
            Continuation::Accept(withheld, pending_accept) => {
                operations::resume(leader, step, withheld, pending_accept)
            }
            Continuation::Convert(operation) => operation.start(leader, step, &id),
        }
        if let Some(slot) = slot.filter(|slot| leader.agents.get(*slot).is_some_and(|agent| !agent.change_pending)) {
            agents::run_deferred(leader, step, slot);
        }
    }
}

pub(crate) fn unanswered_requests(leader: &LeaderState) -> impl Iterator<Item = RequestId> {
    let proposed = leader.pending.values().filter_map(Pending::request);
    proposed
        .chain(proposals::unanswered_requests(leader))
        .chain(leader.roles.requests())
        .chain(leader.state.waiting())
        .chain(leader.access.changes.requests())
        .chain(leader.forwarded.waiting())
}
