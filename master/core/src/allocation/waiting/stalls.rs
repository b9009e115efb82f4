//! The detection of work that waits although the allocator's invariants say that it should have started.

use std::time::Duration;

use proffer_proto::v1;

use super::pass::Pass;
use super::queues;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::state::slots::FrameworkRoleSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The time between two checks, which visit all tasks.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a violation must last to be reported.
const GRACE: Duration = Duration::from_secs(30);

/// A framework role whose work should have started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    pub kind: StallKind,
    pub role: String,
    pub framework_id: v1::FrameworkId,
    pub framework_name: String,
    pub since: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StallKind {
    /// A waiting task or gang fits and is within its limits, but only long-running tasks run.
    Idle,
    /// A role below its fair share still waits, although every task that ran when it began to wait has finished.
    Starved,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Stalls {
    pub(crate) reported: Vec<Stall>,
    /// The violations of the last check, each with the time of its first one.
    suspected: Vec<(FrameworkRoleSlot, StallKind, Timestamp)>,
    checked_at: Timestamp,
    /// The number of launched tasks at the last check.
    launches: u64,
    /// The role whose hold had the highest precedence at the last check, and since when.
    first: Option<(FrameworkRoleSlot, Timestamp)>,
}

pub(super) fn detect(allocation: &mut Allocation, step: &mut Step<'_>) {
    let (now, previous) = (step.now, allocation.waiting.stalls.clone());
    if now.0.abs_diff(previous.checked_at.0) < INTERVAL.as_millis() as u64 {
        return;
    }
    let oldest = allocation
        .tasks
        .values()
        .filter(|task| task.will_free_resources())
        .map(|task| task.launched_at)
        .min();
    let launches = allocation.counters.tasks;
    let mut violations = Vec::new();
    if oldest.is_none() && launches == previous.launches {
        violations.extend(
            could_start(allocation, step)
                .into_iter()
                .map(|slot| (slot, StallKind::Idle)),
        );
    }
    let hold = allocation.waiting.holds.first().filter(|hold| hold.is_entitled);
    let first = hold.map(|hold| {
        let same = previous.first.filter(|(slot, _)| *slot == hold.waiter.framework_role);
        (
            hold.waiter.framework_role,
            same.map_or(now, |(_, since)| since.max(hold.since)),
        )
    });
    let has_promise = hold.is_some_and(|hold| hold.sites.values().any(|site| site.start_by > Some(now)));
    if let Some((slot, _)) = first.filter(|(_, since)| !has_promise && oldest > Some(*since)) {
        violations.push((slot, StallKind::Starved));
    }
    let with_time = |(slot, kind)| {
        let same = previous
            .suspected
            .iter()
            .find(|suspected| (suspected.0, suspected.1) == (slot, kind));
        (slot, kind, same.map_or(now, |(.., since)| *since))
    };
    let suspected: Vec<_> = violations.into_iter().map(with_time).collect();
    let lasting = suspected.iter().filter(|(.., since)| now.since(*since) >= GRACE);
    allocation.waiting.stalls = Stalls {
        reported: lasting
            .map(|(slot, kind, since)| describe(allocation, *slot, *kind, *since))
            .collect(),
        suspected,
        checked_at: now,
        launches,
        first,
    };
}

/// Returns the framework roles with a waiter that fits beside the long-running tasks. A framework may have constraints
/// that the master does not know: those of a plain request, and those that relate a task to its running ones.
fn could_start(allocation: &mut Allocation, step: &mut Step<'_>) -> Vec<FrameworkRoleSlot> {
    let (mut queues, mut agents) = (queues::collect(allocation, None), allocation.agents.keys());
    agents.sort_unstable();
    let mut pass = Pass::new(allocation, step);
    let mut fits = |waiter: &Waiter| {
        let (needed, tasks) = (
            waiter.minimum.unwrap_or(1),
            &pass.allocation.frameworks[waiter.framework].tasks,
        );
        !waiter.is_plain()
            && !tasks.iter().any(|task| pass.allocation.tasks[task].holds_resources)
            && pass.fits_quota(waiter, needed)
            && pass.search(waiter, needed, &agents, None, false).assigned >= needed
    };
    queues.retain(|_, waiters| waiters.iter().any(&mut fits));
    pass.finish();
    queues.into_keys().collect()
}

fn describe(allocation: &Allocation, slot: FrameworkRoleSlot, kind: StallKind, since: Timestamp) -> Stall {
    let framework_role = &allocation.framework_roles[slot];
    let framework = &allocation.frameworks[framework_role.framework];
    Stall {
        kind,
        role: framework_role.role.clone(),
        framework_id: framework.id.clone(),
        framework_name: framework.info.name.clone(),
        since,
    }
}
