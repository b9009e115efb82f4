//! Checker: a role below its share whose task fits an agent starts it within the longest run time of the tasks in its way.
//!
//! The *claim* of a queue's first job lasts while its role is below its share, and the job is within its limits and fits
//! beside the long-running tasks. An incident restarts all claims. These tasks are in its way:
//! - those that run when the claim begins;
//! - those of jobs that already wait then, if their role is below its share when they start;
//! - backfill tasks, whose time limits end before that of another task in its way.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshot::Snapshot;
use super::{TOLERANCE_MS, Violation};
use crate::history::TaskRun;
use crate::scenario::{FrameworkKind, Job};

/// Offers and launches that are this recent may be in flight when a claim begins.
const IN_FLIGHT_MS: u64 = 1100;

struct Claim {
    since: u64,
    /// The last end of a task in its way.
    clear_ms: u64,
    /// The last end of a time limit of a task in its way.
    expected_ms: u64,
}

impl Claim {
    fn add_obstacle(&mut self, run: &TaskRun, job: &Job) {
        // A long-running task is never waited for, but the resources have to accumulate anew once it has started.
        let end = if job.framework.is_long_running() {
            run.period.start
        } else {
            run.period.end
        };
        self.clear_ms = self.clear_ms.max(end);
        let limit_end = job.limit_ms.map_or(0, |limit| run.period.start + limit);
        self.expected_ms = self.expected_ms.max(limit_end);
    }

    /// Accounts for the tasks that start between two snapshots.
    fn observe_starts(&mut self, before: &Snapshot<'_>, after: &Snapshot<'_>) {
        let now = after.period.start;
        for (run, job) in after.running.iter().filter(|(run, _)| run.period.start == now) {
            let mut waits = before.waiting.iter().map(|(wait, _)| wait);
            let is_senior = waits.any(|wait| wait.job == run.job && wait.period.start <= self.since + IN_FLIGHT_MS);
            if now <= self.since + IN_FLIGHT_MS || is_senior && before.may_be_below_share(&job.role) {
                after.running.iter().for_each(|(run, job)| self.add_obstacle(run, job));
            } else if job
                .limit_ms
                .is_some_and(|limit| now + limit <= self.expected_ms + IN_FLIGHT_MS)
            {
                self.clear_ms = self.clear_ms.max(run.period.end);
            }
        }
    }
}

pub(super) fn check(snapshots: &[Snapshot<'_>]) -> Result<(), Violation> {
    let mut claims = BTreeMap::<usize, Claim>::new();
    for (index, snapshot) in snapshots.iter().enumerate() {
        let claimants = claimants(snapshot);
        claims.retain(|job, _| claimants.contains(job) && !snapshot.follows_incident());
        for claim in claims.values_mut() {
            claim.observe_starts(&snapshots[index - 1], snapshot);
        }
        for job in claimants {
            let claim = claims.entry(job).or_insert_with(|| begin_claim(snapshot));
            if snapshot.period.end > claim.clear_ms.saturating_add(TOLERANCE_MS) {
                let message = format!(
                    "job {job} still waits at {} ms. Its role is below its share since {}, and the tasks in its way \
                     finished by {}: {:?}",
                    snapshot.period.end, claim.since, claim.clear_ms, snapshot.scenario.jobs[job],
                );
                let checker = "no_starvation";
                return Err(Violation { checker, message });
            }
        }
    }
    Ok(())
}

fn begin_claim(snapshot: &Snapshot<'_>) -> Claim {
    let since = snapshot.period.start;
    let mut claim = Claim {
        since,
        clear_ms: since,
        expected_ms: since,
    };
    for (run, job) in &snapshot.running {
        claim.add_obstacle(run, job);
    }
    claim
}

/// Returns the jobs that have a claim: of each role below its share, the first declared job that can ever start.
fn claimants(snapshot: &Snapshot<'_>) -> BTreeSet<usize> {
    let eventually_free = snapshot.free_beside(|job| job.framework.is_long_running());
    let mut firsts = BTreeMap::new();
    for (wait, job) in &snapshot.waiting {
        if job.framework != FrameworkKind::Undeclared && job.fits(&eventually_free) {
            firsts.entry((&job.role, job.framework)).or_insert((wait.job, *job));
        }
    }
    let has_claim = |job: &Job| {
        let guaranteed: u32 = snapshot.scenario.roles.values().map(|role| role.guarantee).sum();
        job.fits_beside(&eventually_free, guaranteed)
            && snapshot.is_within_limits(&job.role, job.width())
            && snapshot.is_surely_below_share(&job.role)
    };
    let firsts = firsts.into_values().filter(|(_, job)| has_claim(job));
    firsts.map(|(index, _)| index).collect()
}
