//! Lending: resources that are kept for somebody who does not want them are lent as revocable, and taken back when they
//! are wanted.
//!
//! *Idle* resources are lent: reserved ones that no framework of their role wants, and those kept free for guarantees
//! whose roles do not want them. Frameworks with the capability REVOCABLE_RESOURCES are offered them, as
//! `cpus{revocable}` and so on, and may launch tasks on them. The resources themselves *back* what is held so: see
//! [`backing`].
//!
//! ```text
//! idle --offer accepted--> in use --wanted--> recalled: inverse offer --grace is over--> tasks killed --> free again
//!                             ^                 |
//!                             +-- not wanted ---+
//! ```
//!
//! A loan is wanted back if the allocator would give the resources to somebody if they were free. Unanswered offers of
//! them are rescinded then. The frameworks of tasks are asked to end them, and after the grace period the tasks are
//! killed.
//!
//! Only the leader knows loans. A new one finds them in what agents report, and asks again.

pub(crate) mod backing;
mod offer;
mod preemption;
mod preemption_rate;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use preemption::{due, forget_framework_role, promised};
pub(crate) use preemption_rate::answered;
pub(crate) use status::{Totals, loans_on, status};

use crate::allocation::offers::Made;
use crate::allocation::{Allocation, agent_usage};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// Everything is looked at so often, because what is idle, and who is away, changes with time...
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// ...and not more often than this, whatever happens.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// What is lent, and what of it is wanted back.
#[derive(Debug, Default)]
pub(crate) struct Revocable {
    /// There is something lent, or somebody who would borrow.
    watching: bool,
    /// Agents on which something is lent.
    pub(crate) lending: BTreeSet<AgentSlot>,
    /// Agents at which something changed.
    dirty: BTreeSet<AgentSlot>,
    /// Something changed that may be about any agent.
    demand_changed: bool,
    /// All agents were last looked at then.
    looked: Timestamp,
    /// Where the last look at agents that may lend has ended.
    cursor: Option<AgentSlot>,
    recalls: BTreeMap<AgentSlot, preemption::Recall>,
    paces: BTreeMap<FrameworkRoleSlot, preemption_rate::Pace>,
    pub(crate) totals: Totals,
}

impl Revocable {
    /// What readers need of it.
    pub(super) fn picture(&self) -> Self {
        Revocable {
            lending: self.lending.clone(),
            recalls: self.recalls.clone(),
            totals: self.totals,
            ..Revocable::default()
        }
    }
}

/// What is free or used on an agent changed.
pub(crate) fn touch(allocation: &mut Allocation, agent: AgentSlot) {
    if allocation.revocable.watching {
        allocation.revocable.dirty.insert(agent);
    }
}

/// Tells the allocator what can be had back of what is lent on the agent: not what is promised, for which a claim is charged already.
pub(crate) fn tell_lent(allocation: &mut Allocation, agent: AgentSlot) {
    let mut lent = allocation.agent_usage[agent].backing.clone();
    if let Some(recall) = allocation.revocable.recalls.get(&agent) {
        lent = lent.without(&recall.promised());
    }
    allocation.allocator.set_lent(agent, &lent);
}

/// The time for another look.
pub(crate) fn look(allocation: &mut Allocation) {
    allocation.revocable.demand_changed = true;
}

/// Ends recalls that are done and frees what stands behind nothing any more, before anything is offered.
pub(crate) fn prepare(allocation: &mut Allocation, step: &mut Step<'_>) {
    if !allocation.revocable.dirty.is_empty() {
        let agents = allocation.revocable.dirty.clone();
        preemption::progress(allocation, step, &agents);
        settle(allocation, &agents);
    }
}

/// A look at what is lent, and at what may be.
#[derive(Debug)]
pub(super) struct Look {
    /// The agents at which something changed, or all that lend.
    agents: BTreeSet<AgentSlot>,
    /// It is about all agents, as far as they come next.
    all: bool,
}

/// Begins a look, where something is lent or somebody would borrow.
pub(super) fn begin(allocation: &mut Allocation, step: &Step<'_>, demand_changed: bool) -> Option<Look> {
    let lends = !allocation.revocable.lending.is_empty();
    let watching = lends || allocation.allocator.has_borrowers();
    let state = &mut allocation.revocable;
    state.demand_changed |= demand_changed || (watching && !state.watching);
    state.watching = watching;
    if !watching {
        allocation.timers.cancel(Timer::Revocable);
        return None;
    }
    let all = state.demand_changed && step.now >= state.looked.plus(LOOK_PAUSE);
    let mut agents = std::mem::take(&mut state.dirty);
    if all {
        state.demand_changed = false;
        state.looked = step.now;
        agents.extend(&state.lending);
    }
    Some(Look { agents, all })
}

/// Ends recalls and frees what stands behind nothing any more; says whether there was any.
pub(super) fn free(allocation: &mut Allocation, step: &mut Step<'_>, look: &Look) -> bool {
    let ended = preemption::progress(allocation, step, &look.agents);
    settle(allocation, &look.agents) || ended
}

/// Recalls what is wanted; says whether some of it is free at once.
pub(super) fn take_back(allocation: &mut Allocation, step: &mut Step<'_>, look: &Look) -> bool {
    preemption::recall(allocation, step, &look.agents) && settle(allocation, &look.agents)
}

/// Lends what is idle; says whether there was any.
pub(super) fn lend(allocation: &mut Allocation, step: &Step<'_>, look: &Look, made: &mut Made) -> bool {
    offer::lend(allocation, step, &look.agents, look.all, made)
}

/// The look is over; sets when the next one is.
pub(super) fn end(allocation: &mut Allocation, step: &Step<'_>) {
    let state = &allocation.revocable;
    let next = state
        .looked
        .plus(if state.demand_changed { LOOK_PAUSE } else { LOOK_EVERY });
    allocation.timers.set(Timer::Revocable, next.max(step.now));
}

/// What holds after every step: behind what is held that is revocable stands as much, where the agent has it.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    for (slot, agent) in allocation.agents.iter() {
        let own = &allocation.agent_usage[slot];
        let held = backing::bare(&own.used.revocable());
        let behind = backing::bare(&own.backing);
        if !held.contains(&behind) && !allocation.revocable.recalls.contains_key(&slot) {
            return Err(format!("agent {}: {behind} stands behind {held}", agent.id));
        }
        let missing = held.without(&behind);
        if !backing::pick(&agent_usage::free(allocation, slot), &missing).is_empty() {
            return Err(format!("agent {}: nothing stands behind {missing}", agent.id));
        }
        if own.lends() && !allocation.revocable.lending.contains(&slot) {
            return Err(format!("agent {} lends something unnoticed", agent.id));
        }
    }
    let unknown = |agent: &&AgentSlot| allocation.agents.get(**agent).is_none();
    if allocation.revocable.recalls.keys().find(unknown).is_some() {
        return Err("something is recalled of an agent that is gone".to_owned());
    }
    Ok(())
}

/// Frees what stands behind nothing any more; says whether there was any.
fn settle(allocation: &mut Allocation, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut freed = false;
    for slot in agents {
        if allocation.agents.get(*slot).is_none() || !allocation.agent_usage[*slot].lends() {
            allocation.revocable.lending.remove(slot);
            continue;
        }
        // What was recalled is given to who wants it in one piece.
        if allocation.revocable.recalls.contains_key(slot) {
            continue;
        }
        let own = &mut allocation.agent_usage[*slot];
        let before = own.backing.clone();
        own.unback();
        if own.backing != before {
            freed = true;
            tell_lent(allocation, *slot);
            agent_usage::refresh(allocation, *slot);
        }
    }
    freed
}
