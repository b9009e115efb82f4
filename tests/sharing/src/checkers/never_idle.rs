//! Checker: the cluster is never idle while a waiting task or gang fits and is within its limits.
//!
//! Resources may be held only behind tasks that will finish, and only for declared jobs that do not fit yet. So some job
//! must start if one fits beside the most that can be held. In an idle cluster that is nothing.

use super::snapshot::Snapshot;
use super::{TOLERANCE_MS, Violation};
use crate::scenario::{FrameworkKind, Job};

pub(super) fn check(snapshots: &[Snapshot<'_>]) -> Result<(), Violation> {
    let mut since = None;
    for snapshot in snapshots {
        let now = snapshot.period.start;
        if snapshot.follows_incident() || snapshot.running.iter().any(|(run, _)| run.period.start == now) {
            since = None;
        }
        let free = snapshot.free_beside(|_| true);
        let held = held_max(snapshot, &free);
        let mut waiting = snapshot.waiting.iter();
        let Some((wait, job)) = waiting.find(|(_, job)| can_start(snapshot, job, &free, held)) else {
            since = None;
            continue;
        };
        let since = *since.get_or_insert(now);
        if snapshot.period.end > since + TOLERANCE_MS {
            let message = format!(
                "nothing started from {since} to {} ms, with {} running tasks, free CPUs {free:?} and at most {held} \
                 held, although job {} fits: {job:?}",
                snapshot.period.end,
                snapshot.running.len(),
                wait.job,
            );
            let checker = "never_idle";
            return Err(Violation { checker, message });
        }
    }
    Ok(())
}

/// An upper bound of the CPUs that the master has a reason to hold.
fn held_max(snapshot: &Snapshot<'_>, free: &[u32]) -> u32 {
    if snapshot.running.iter().all(|(_, job)| job.framework.is_long_running()) {
        return 0;
    }
    let declared = || {
        let jobs = snapshot.waiting.iter().map(|(_, job)| *job);
        jobs.filter(|job| job.framework != FrameworkKind::Undeclared)
    };
    let blocked = declared().filter(|job| !can_start(snapshot, job, free, 0));
    blocked.map(Job::width).sum()
}

/// Returns true if a job can start wherever `held` CPUs are held, for whichever role, and wherever guarantees are kept.
fn can_start(snapshot: &Snapshot<'_>, job: &Job, free: &[u32], held: u32) -> bool {
    job.fits_beside(free, held + snapshot.headroom(&job.role))
        && snapshot.is_within_limits(&job.role, job.width() + held)
}
