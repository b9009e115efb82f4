//! The expiry of holds that have stopped growing.
//!
//! A task may run for weeks, and the resources that are held behind it are idle unless they can be lent. So the hold of
//! a request expires in two cases:
//!
//! - It exceeds its role's fair share, and another role below its share has waiting work that cannot borrow from it.
//! - Its start is unknown, and it has kept as much idle as the whole cluster for `gang_wait_max`.
//!
//! The request then holds nothing on each incomplete site until the most lasting task there has finished. Its next hold
//! may last longer, so it starts in the end if all tasks finish.
//!
//! In the first case, the request yields only to the other roles. If it has no other agents, it is *demoted*: it holds
//! what they leave, so that the later requests of its own role cannot delay it further.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::hold::Hold;
use super::queues;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::{FairShare, ResourceVector};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::Lifetime;
use crate::state::time::Timestamp;

/// The first timeout of a hold that keeps another role from its share.
const CONTENDED_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The fair shares of the last pass.
    pub(super) shares: BTreeMap<FrameworkRoleSlot, FairShare>,
    /// The framework roles with waiting work in the last pass, each with a flag that is true if all of it has time limits.
    pub(super) waiting: BTreeMap<FrameworkRoleSlot, bool>,
    pub(super) progress: Vec<Progress>,
}

/// The progress of a request's hold.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) waiter: Waiter,
    /// The largest dominant share that it has held, and since when.
    held: u64,
    since: Timestamp,
    expiries: u32,
    contended_timeout: Duration,
    blockers: BTreeMap<AgentSlot, Blocker>,
}

/// The task that must finish before a request holds resources on an agent again.
#[derive(Debug, Clone, Copy)]
struct Blocker {
    task: TaskSlot,
    launched_at: Timestamp,
    /// True if the hold expired in favour of another role.
    is_contended: bool,
}

impl Blocker {
    fn is_running(&self, allocation: &Allocation) -> bool {
        let task = allocation.tasks.get(self.task);
        task.is_some_and(|task| task.holds_resources && task.launched_at == self.launched_at)
    }
}

/// The sites that a request has yielded to another role.
#[derive(Debug)]
pub(super) struct Yielded {
    pub(super) agents: BTreeSet<AgentSlot>,
    /// The time by which it can hold resources on one of them again, if it is known.
    pub(super) until: Option<Timestamp>,
}

fn blockers<'a>(allocation: &'a Allocation, waiter: &'a Waiter) -> impl Iterator<Item = (&'a AgentSlot, &'a Blocker)> {
    let records = allocation.waiting.expiry.progress.iter();
    records
        .filter(|record| record.waiter.is_same(waiter))
        .flat_map(|record| &record.blockers)
        .filter(|(_, blocker)| blocker.is_running(allocation))
}

/// Returns the agents on which the waiter's hold has expired.
pub(super) fn expired_agents(allocation: &Allocation, waiter: &Waiter) -> BTreeSet<AgentSlot> {
    blockers(allocation, waiter).map(|(agent, _)| *agent).collect()
}

pub(super) fn yielded(allocation: &Allocation, waiter: &Waiter) -> Option<Yielded> {
    let contended = || blockers(allocation, waiter).filter(|(_, blocker)| blocker.is_contended);
    let ends = contended().map(|(_, blocker)| match allocation.tasks[blocker.task].lifetime {
        Lifetime::Until(end) => Some(end),
        _ => None,
    });
    Some(Yielded {
        until: ends.min()?,
        agents: contended().map(|(agent, _)| *agent).collect(),
    })
}

pub(super) fn expire(allocation: &mut Allocation, step: &Step<'_>) {
    let (now, mut records) = (step.now, std::mem::take(&mut allocation.waiting.expiry.progress));
    records.retain(|record| queues::is_requested(allocation, &record.waiter));
    for record in records.iter_mut().filter(|record| !record.blockers.is_empty()) {
        record.blockers.retain(|_, blocker| blocker.is_running(allocation));
        // A timeout of this length would have sufficed.
        record.contended_timeout = record.contended_timeout.max(now.since(record.since));
    }
    let mut has_expired = false;
    for hold in allocation
        .waiting
        .holds
        .iter()
        .filter(|hold| hold.waiter.request().is_some())
    {
        let index = records
            .iter()
            .position(|record| record.waiter.is_same(&hold.waiter))
            .unwrap_or(records.len());
        if index == records.len() {
            records.push(Progress {
                waiter: hold.waiter.clone(),
                held: 0,
                since: now,
                expiries: 0,
                contended_timeout: CONTENDED_TIMEOUT,
                blockers: BTreeMap::new(),
            });
        }
        let record = &mut records[index];
        let resources = hold.sites.values().filter_map(|site| site.held(allocation));
        let amounts: Vec<ResourceVector> = resources.map(|held| allocation.allocator.amounts(held)).collect();
        let held = allocation.allocator.dominant_share(&amounts.iter().sum());
        if held > record.held || held == 0 {
            (record.held, record.since) = (held, now);
        }
        let stalled = now.since(record.since.max(hold.since));
        let is_start_known = hold.sites.values().all(|site| site.start_by.is_some());
        let allowance = step.config.gang_wait_max.as_millis() << (32 + record.expiries.min(16));
        let is_wasteful = !is_start_known && stalled.as_millis() * u128::from(held) > allowance;
        if is_wasteful || (stalled >= record.contended_timeout && is_contended(allocation, hold, held, is_start_known))
        {
            (record.held, record.expiries) = (0, record.expiries + 1);
            record.contended_timeout = record.contended_timeout.saturating_mul(2);
            let sites = hold.sites.iter().filter(|(_, site)| site.placed < site.members.len());
            record.blockers.extend(sites.filter_map(|(agent, _)| {
                let task = most_lasting(allocation, *agent)?;
                let blocker = Blocker {
                    task,
                    launched_at: allocation.tasks[task].launched_at,
                    is_contended: !is_wasteful,
                };
                Some((*agent, blocker))
            }));
            has_expired = true;
        }
    }
    allocation.waiting.expiry.progress = records;
    if has_expired {
        allocation.waiting.mark_stale();
    }
}

/// Returns true if the hold exceeds its role's share, and another role below its share cannot borrow from it.
fn is_contended(allocation: &Allocation, hold: &Hold, held: u64, is_start_known: bool) -> bool {
    let (Expiry { shares, waiting, .. }, own) = (&allocation.waiting.expiry, hold.waiter.framework_role);
    let role = |slot: FrameworkRoleSlot| {
        allocation
            .framework_roles
            .get(slot)
            .map(|framework_role| &framework_role.role)
    };
    let is_below = |slot| {
        shares
            .get(slot)
            .is_some_and(|share: &FairShare| share.current < share.target)
    };
    let mut rivals = waiting
        .iter()
        .filter(|(slot, _)| role(**slot) != role(own) && is_below(slot));
    shares
        .get(&own)
        .is_some_and(|share| share.current + held > share.target && !hold.waiter.is_demoted)
        && rivals.any(|(_, has_time_limits)| !(is_start_known && *has_time_limits))
}

/// Returns the agent's oldest task without a time limit, or else the one whose limit ends last.
fn most_lasting(allocation: &Allocation, agent: AgentSlot) -> Option<TaskSlot> {
    let tasks = allocation.agents[agent]
        .tasks
        .iter()
        .map(|slot| (*slot, &allocation.tasks[*slot]));
    let finite = tasks.filter(|(_, task)| task.will_free_resources());
    let (slot, _) = finite.max_by_key(|(_, task)| match task.lifetime {
        Lifetime::Until(end) => end.0,
        _ => u64::MAX - task.launched_at.0,
    })?;
    Some(slot)
}
