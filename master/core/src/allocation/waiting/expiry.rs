//! The expiry of holds behind tasks that do not finish.
//!
//! A task without a time limit may run for weeks, and nothing can be lent behind it. So a hold that stops growing may
//! keep as much idle as the whole cluster for `gang_wait_max`. Then the tasks in its way count as long-running, and its
//! resources are released. The allowance doubles each time, so the waiter starts in the end if all tasks finish.

use super::hold::Hold;
use super::queues;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::state::step::Step;
use crate::state::task::Lifetime;
use crate::state::time::Timestamp;

/// The progress of a request's hold whose start is unknown.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) waiter: Waiter,
    /// The dominant share that it holds, and since when.
    held: u64,
    since: Timestamp,
    expiries: u32,
}

pub(super) fn expire(allocation: &mut Allocation, step: &Step<'_>) {
    let mut records = std::mem::take(&mut allocation.waiting.progress);
    records.retain(|record| queues::remaining(allocation, &record.waiter, step.now) > 0);
    let mut blocked = Vec::new();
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
        let held = held_without_start(allocation, hold);
        if index == records.len() {
            records.push(Progress {
                waiter: hold.waiter.clone(),
                held,
                since: step.now,
                expiries: 0,
            });
        }
        let record = &mut records[index];
        if held > record.held || held == 0 {
            (record.held, record.since) = (held, step.now);
        }
        let idle = step.now.since(record.since.max(hold.since)).as_millis() * u128::from(held);
        if idle > step.config.gang_wait_max.as_millis() << (32 + record.expiries.min(16)) {
            (record.held, record.expiries) = (0, record.expiries + 1);
            let sites = hold.sites.iter().filter(|(_, site)| site.placed < site.members.len());
            blocked.extend(sites.flat_map(|(agent, _)| allocation.agents[*agent].tasks.iter().copied()));
        }
    }
    for task in blocked {
        if allocation.tasks[task].lifetime == Lifetime::Unknown {
            allocation.tasks[task].lifetime = Lifetime::LongRunning;
            allocation.waiting.mark_stale();
        }
    }
    allocation.waiting.progress = records;
}

/// Returns the dominant share of the resources that are held at sites without an expected start.
fn held_without_start(allocation: &Allocation, hold: &Hold) -> u64 {
    let sites = hold.sites.values().filter(|site| site.start_by.is_none());
    let mut sum = ResourceVector::default();
    for held in sites.filter_map(|site| site.held(allocation)) {
        sum.add(&allocation.allocator.amounts(held));
    }
    allocation.allocator.dominant_share(&sum)
}
