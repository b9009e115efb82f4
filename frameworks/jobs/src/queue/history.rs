//! The limits on stored runs of jobs. They apply to each *team*: a top-level role with the roles below it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::shares::{STATE_ENTRY_BYTES, Tenant, Usage};
use proffer_proto::roles::team;
use proffer_sdk::internal::RequestError;
use proffer_units::format_bytes;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::job_id::JobId;

/// The name of these limits in `proffer status`.
pub(crate) const STORED_JOBS: &str = "the stored batch jobs";

/// The approximate size of a run's record and keys in the masters' state.
const RUN_OVERHEAD_BYTES: u64 = 3 * STATE_ENTRY_BYTES + 320;

/// The limits on the unfinished runs and the schedules of a team.
const UNFINISHED_MAX: usize = 1000;
const UNFINISHED_BYTES_MAX: u64 = 16 << 20;
const ROLES_MAX: usize = 100;

/// The limits on the finished runs of a team.
const FINISHED_MAX: usize = 1000;
const FINISHED_BYTES_MAX: u64 = 8 << 20;
const FINISHED_PER_JOB_MAX: usize = 20;
const RETENTION_MS: Millis = 7 * 86_400_000;

/// The time for which a finished run is exempt from `FINISHED_PER_JOB_MAX`, so that a waiting client sees its result.
const RESULT_GRACE_MS: Millis = 60_000;

const PRUNE_INTERVAL_MS: Millis = 60_000;

impl Queue {
    /// Checks that a team's share of the masters' state has room for a run or a schedule of `size` bytes, in place of one
    /// of `replaced` bytes. An administrator may also use the reserve.
    pub(crate) fn check_share(
        &self,
        role: &str,
        size: u64,
        replaced: Option<u64>,
        is_administrator: bool,
    ) -> Result<(), RequestError> {
        let runs = self.runs.values().map(|run| (run.spec.role(), run.size()));
        // A schedule includes the room for one run, which is never refused.
        let schedules = self
            .schedules
            .values()
            .map(|schedule| (schedule.spec.role(), 2 * schedule.size));
        let mut by_team: BTreeMap<&str, u64> = BTreeMap::new();
        for (role, size) in runs.chain(schedules) {
            *by_team.entry(team(role)).or_default() += size + RUN_OVERHEAD_BYTES;
        }
        let mut usage = Usage::default();
        for (team, bytes) in by_team {
            usage.add(&Tenant::of_role(team), bytes);
        }
        let tenant = if is_administrator {
            Tenant::System
        } else {
            Tenant::of_role(role)
        };
        let growth = replaced.map_or(size + RUN_OVERHEAD_BYTES, |replaced| size.saturating_sub(replaced));
        usage.check(self.capacity.bytes(), &tenant, growth).map_err(|exceeded| {
            let [used, share, growth] = [exceeded.used, exceeded.share, growth].map(format_bytes);
            let problem = format!("needs {growth} of the masters' state, and {tenant} uses {used} for batch jobs");
            let accepted = format!(
                "up to its share of {share}; `proffer job rm` frees some, or an administrator can raise --state-bytes-max"
            );
            self.refuse(tenant.name(), Rejection::new("role", problem, accepted))
        })
    }

    /// Checks that a team has room for another run or schedule of `size` bytes. The schedule of the job `replaced` is
    /// left out of the totals.
    pub(super) fn check_capacity(&self, role: &str, size: u64, replaced: &JobId) -> Result<(), RequestError> {
        let runs = self.unfinished().map(|(_, run)| (run.spec.role(), run.size()));
        let schedules = self.schedules.iter().filter(|(job, _)| *job != replaced);
        let all = runs.chain(schedules.map(|(_, schedule)| (schedule.spec.role(), schedule.size)));
        let all = all.filter(|(other, _)| team(other) == team(role)).chain([(role, size)]);
        let (mut roles, sizes): (Vec<&str>, Vec<u64>) = all.unzip();
        roles.sort_unstable();
        roles.dedup();
        if sizes.len() <= UNFINISHED_MAX
            && sizes.iter().sum::<u64>() <= UNFINISHED_BYTES_MAX
            && roles.len() <= ROLES_MAX
        {
            return Ok(());
        }
        let accepted = format!(
            "up to {UNFINISHED_MAX} unfinished runs and schedules, with {} MiB and {ROLES_MAX} roles, in the role {} and below it",
            UNFINISHED_BYTES_MAX >> 20,
            team(role)
        );
        let rejection = Rejection::new("role", "has too many unfinished jobs", accepted);
        Err(self.refuse(team(role).to_owned(), rejection))
    }

    /// Rejects a request of a team at its share, and keeps the refusal for `proffer status`.
    fn refuse(&self, team: String, rejection: Rejection) -> RequestError {
        self.refusals.lock().insert(team, rejection.to_string());
        rejection.into()
    }

    /// Deletes the oldest finished runs that exceed a limit.
    pub(super) fn prune(&mut self, now: Millis) {
        self.prune_at = now + PRUNE_INTERVAL_MS;
        self.expire_receipts(now);
        let finished = self
            .runs
            .iter()
            .filter_map(|(key, run)| Some((run.record.finished?.1, *key, run)));
        let mut finished: Vec<_> = finished.collect();
        // A time in the future is from a wrong clock, and must not displace later runs.
        let is_past = |time: Millis| time <= now + RESULT_GRACE_MS;
        finished.sort_by_key(|(time, key, _)| Reverse((is_past(*time).then_some(*time), *key)));
        let is_clock_steady = self.is_clock_steady(now);
        let (mut teams, mut jobs) = (BTreeMap::<&str, (usize, u64)>::new(), BTreeMap::<JobId, usize>::new());
        let mut expired = Vec::new();
        for (time, key, run) in finished {
            let of_job = jobs.entry(run.spec.job_id()).or_default();
            *of_job += 1;
            let is_surplus = *of_job > FINISHED_PER_JOB_MAX && (now - time).abs() > RESULT_GRACE_MS;
            // The latest result of a schedule is its health, however seldom it runs.
            if *of_job == 1 && self.schedules.contains_key(&run.spec.job_id()) {
                continue;
            }
            if is_surplus || is_clock_steady && now - time > RETENTION_MS {
                expired.push(key);
                continue;
            }
            let (count, bytes) = teams.entry(team(run.spec.role())).or_default();
            (*count, *bytes) = (*count + 1, *bytes + run.size());
            expired.extend((*count > FINISHED_MAX || *bytes > FINISHED_BYTES_MAX).then_some(key));
        }
        for key in expired {
            self.forget_run(now, key);
        }
    }

    /// Deletes a run, and keeps its number.
    pub(super) fn forget_run(&mut self, now: Millis, key: RunKey) {
        let (job, number) = (self.runs[&key].spec.job_id(), self.runs[&key].record.number);
        self.delete_run(key);
        self.keep_number(now, &job, number);
    }

    pub(super) fn delete_run(&mut self, key: RunKey) {
        let Some(run) = self.runs.remove(&key) else { return };
        self.unfinished.remove(&key);
        let job = run.spec.job_id();
        if let Some(runs) = self.by_job.get_mut(&job) {
            // After a retry, the number belongs to another key.
            runs.retain(|_, other| *other != key);
            if runs.is_empty() {
                self.by_job.remove(&job);
            }
        }
        self.dirty.extend([Key::Spec(key), Key::Run(key)]);
        for (step, (progress, spec)) in run.steps.iter().zip(&run.spec.steps).enumerate() {
            let chunks = progress.stored_chunks(spec).into_iter();
            self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        }
    }
}
