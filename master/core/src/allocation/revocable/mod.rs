//! Revocable resources: idle reservations, and resources that are kept free for quota guarantees, are lent to other
//! frameworks. They are preempted when their owner wants them.
//!
//! Resources are *idle* if they are reserved and no framework of their role wants them, or are kept free for a
//! guarantee that its role does not use. Idle resources are offered as `cpus{revocable}` and so on, to frameworks with
//! the REVOCABLE_RESOURCES capability. The real resources that are set aside for revocable ones are their *backing*:
//! see [`backing`].
//!
//! ```text
//! idle --offer accepted--> in use --wanted--> preempting: inv. offer  --grace is over--> tasks killed --> free again
//!                             ^                 |
//!                             +-- not wanted ---+
//! ```
//!
//! Preemption starts when the allocator would grant the resources to a framework if they were free. Outstanding
//! revocable offers are rescinded. Frameworks with tasks get an inverse offer, and the tasks are killed after the grace
//! period.
//!
//! This state is not replicated. A new leader rebuilds it from the agents' reports, and sends new inverse offers.

pub(crate) mod backing;
mod offer;
mod preemption;
mod preemption_rate;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use offer::lend;
pub(crate) use preemption::{forget_framework_role, on_deadline, promised_to};
pub(crate) use preemption_rate::on_answered;
pub(crate) use status::{Totals, allocations_on, status};

use crate::allocation::{Allocation, agent_usage};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// The interval of full scans, which look for resources to lend or preempt. They are periodic because resources can
/// become idle by the passage of time alone.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between full scans, which applies after demand has changed.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct RevocableState {
    /// True if resources are lent, or a framework accepts revocable resources.
    enabled: bool,
    /// Agents with lent resources.
    pub(crate) lending: BTreeSet<AgentSlot>,
    /// Agents that changed since the last scan.
    dirty: BTreeSet<AgentSlot>,
    /// True after a change that may affect any agent, which makes a full scan due.
    demand_changed: bool,
    last_full_scan: Timestamp,
    /// The agent at which the last scan for idle resources stopped.
    cursor: Option<AgentSlot>,
    preemptions: BTreeMap<AgentSlot, preemption::Preemption>,
    rates: BTreeMap<FrameworkRoleSlot, preemption_rate::PreemptionRate>,
    pub(crate) totals: Totals,
}

impl RevocableState {
    /// Returns the part that read-only views need.
    pub(super) fn snapshot(&self) -> Self {
        RevocableState {
            lending: self.lending.clone(),
            preemptions: self.preemptions.clone(),
            totals: self.totals,
            ..RevocableState::default()
        }
    }
}

/// Marks an agent dirty after its free or used resources changed.
pub(crate) fn mark_dirty(allocation: &mut Allocation, agent: AgentSlot) {
    if allocation.revocable.enabled {
        allocation.revocable.dirty.insert(agent);
    }
}

/// Passes the agent's lent resources to the allocator. Excludes the resources that are already being preempted, because
/// they count towards the allocation of the framework that preempts them.
pub(crate) fn update_lent(allocation: &mut Allocation, agent: AgentSlot) {
    let mut lent = allocation.agent_usage[agent].backing.clone();
    if let Some(preemption) = allocation.revocable.preemptions.get(&agent) {
        lent = lent.without(&preemption.promised());
    }
    allocation.allocator.set_lent(agent, &lent);
}

pub(crate) fn request_scan(allocation: &mut Allocation) {
    allocation.revocable.demand_changed = true;
}

/// Finishes completed preemptions and releases excess backing. Runs before offers are made.
pub(crate) fn prepare(allocation: &mut Allocation, step: &mut Step<'_>) {
    if !allocation.revocable.dirty.is_empty() {
        let agents = allocation.revocable.dirty.clone();
        preemption::advance(allocation, step, &agents);
        release_backing(allocation, &agents);
    }
}

/// The scope of one scan.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The dirty agents, plus all lending agents in a full scan.
    agents: BTreeSet<AgentSlot>,
    /// True for a full scan, which also searches the next batch of agents for idle resources.
    is_full: bool,
}

/// Starts a scan, unless nothing is lent and no framework would borrow.
pub(super) fn begin_scan(allocation: &mut Allocation, step: &Step<'_>, demand_changed: bool) -> Option<Scan> {
    let is_lending = !allocation.revocable.lending.is_empty();
    let enabled = is_lending || allocation.allocator.has_borrowers();
    let state = &mut allocation.revocable;
    state.demand_changed |= demand_changed || (enabled && !state.enabled);
    state.enabled = enabled;
    if !enabled {
        allocation.timers.cancel(Timer::Revocable);
        return None;
    }
    let is_full = state.demand_changed && step.now >= state.last_full_scan.plus(SCAN_INTERVAL_MIN);
    let mut agents = std::mem::take(&mut state.dirty);
    if is_full {
        state.demand_changed = false;
        state.last_full_scan = step.now;
        agents.extend(&state.lending);
    }
    Some(Scan { agents, is_full })
}

/// Finishes completed preemptions and releases excess backing. Returns true if resources were freed.
pub(super) fn release_unused(allocation: &mut Allocation, step: &mut Step<'_>, scan: &Scan) -> bool {
    let ended = preemption::advance(allocation, step, &scan.agents);
    release_backing(allocation, &scan.agents) || ended
}

/// Starts preemptions. Returns true if resources were freed immediately.
pub(super) fn preempt(allocation: &mut Allocation, step: &mut Step<'_>, scan: &Scan) -> bool {
    preemption::preempt(allocation, step, &scan.agents) && release_backing(allocation, &scan.agents)
}

/// Schedules the next scan.
pub(super) fn end_scan(allocation: &mut Allocation, step: &Step<'_>) {
    let state = &allocation.revocable;
    let next = state.last_full_scan.plus(if state.demand_changed {
        SCAN_INTERVAL_MIN
    } else {
        SCAN_INTERVAL
    });
    allocation.timers.set(Timer::Revocable, next.max(step.now));
}

/// Checks that revocable resources in use are fully backed, as far as the agent has the resources.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    for (slot, agent) in allocation.agents.iter() {
        let usage = &allocation.agent_usage[slot];
        let held = backing::normalize(&usage.used.revocable());
        let backed = backing::normalize(&usage.backing);
        if !held.contains(&backed) && !allocation.revocable.preemptions.contains_key(&slot) {
            return Err(format!(
                "agent {}: more regular resources are withheld to back revocable allocations ({backed}) than these \
                 allocations use ({held})",
                agent.id
            ));
        }
        let missing = held.without(&backed);
        if !backing::select_backing(&agent_usage::free(allocation, slot), &missing).is_empty() {
            return Err(format!(
                "agent {}: no regular resources are withheld to back the revocable allocation {missing}, although \
                 suitable ones are free",
                agent.id
            ));
        }
        if usage.is_lending() && !allocation.revocable.lending.contains(&slot) {
            return Err(format!(
                "agent {} has revocable allocations, or resources withheld to back them, but is missing from the \
                 `lending` index",
                agent.id
            ));
        }
    }
    let unknown = |agent: &&AgentSlot| allocation.agents.get(**agent).is_none();
    if allocation.revocable.preemptions.keys().find(unknown).is_some() {
        return Err("a preemption refers to a removed agent".to_owned());
    }
    Ok(())
}

/// Releases excess backing. Returns true if there was any.
fn release_backing(allocation: &mut Allocation, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut freed = false;
    for slot in agents {
        if allocation.agents.get(*slot).is_none() || !allocation.agent_usage[*slot].is_lending() {
            allocation.revocable.lending.remove(slot);
            continue;
        }
        // Preempted resources are released together, so that the preemptor gets them in one offer.
        if allocation.revocable.preemptions.contains_key(slot) {
            continue;
        }
        let usage = &mut allocation.agent_usage[*slot];
        let old_backing = usage.backing.clone();
        usage.release_excess_backing();
        if usage.backing != old_backing {
            freed = true;
            update_lent(allocation, *slot);
            agent_usage::refresh(allocation, *slot);
        }
    }
    freed
}
