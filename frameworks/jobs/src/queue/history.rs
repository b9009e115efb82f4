//! The limits on stored runs of jobs. They apply to each *team*: a top-level role with the roles below it.
//!
//! A run with results stays until they expire. At a limit, runs without results are deleted, and then new work is refused.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::shares::{STATE_ENTRY_BYTES, Tenant, Usage, share};
use proffer_proto::roles::team;
use proffer_sdk::internal::RequestError;
use proffer_units::format_bytes;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::job_id::JobId;
use crate::run::Run;
use crate::spec::RETENTION;

/// The name of these limits in `proffer status`.
pub(crate) const STORED_JOBS: &str = "the stored batch jobs";

/// The approximate size of a run's record and keys in the masters' state.
const RUN_OVERHEAD_BYTES: u64 = 3 * STATE_ENTRY_BYTES + 320;

/// The limits on the unfinished runs and the schedules of a team.
const UNFINISHED_MAX: usize = 1000;
const UNFINISHED_BYTES_MAX: u64 = 16 << 20;
const ROLES_MAX: usize = 100;

/// The limits on the finished runs of a team that have no results.
const FINISHED_MAX: usize = 1000;
const FINISHED_BYTES_MAX: u64 = 8 << 20;
const FINISHED_PER_JOB_MAX: usize = 20;
const RETENTION_MS: Millis = RETENTION.as_millis() as Millis;

/// The time for which a finished run is exempt from these limits, so that a waiting client sees its result.
const RESULT_GRACE_MS: Millis = 60_000;

const PRUNE_INTERVAL_MS: Millis = 60_000;

/// The interval while runs finish or results expire.
pub(super) const PRUNE_INTERVAL_MIN_MS: Millis = 2000;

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
        let usage = self.usage(self.runs.values());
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
                "up to its share of {share}; `proffer job rm` frees some, `keep_results` lets new runs expire sooner, or \
                 an administrator can raise --state-bytes-max"
            );
            self.refuse(tenant.name(), Rejection::new("role", problem, accepted))
        })
    }

    /// The bytes of the masters' state that each team uses for its schedules and for these runs.
    fn usage<'a>(&'a self, runs: impl Iterator<Item = &'a Run>) -> Usage {
        let runs = runs.map(|run| (run.spec.role(), run.size()));
        // A schedule includes the room for one run.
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
        usage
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

    /// Deletes the results and runs that have expired, and the oldest runs without results that exceed a limit.
    pub(super) fn prune(&mut self, now: Millis) {
        self.prune_at = now + PRUNE_INTERVAL_MS;
        self.expire_receipts(now);
        self.expire_results(now);

        let mut expired = Vec::new();
        let mut without_results = Vec::new();
        for (job, runs) in &self.by_job {
            let newest_first = runs.values().rev().filter(|key| !self.is_held(self.run(**key)));
            let finished = newest_first.filter_map(|key| Some((self.runs[key].record.finished?.1, *key)));
            // The latest result of a schedule is its health, however seldom it runs.
            for (time, key) in finished.skip(usize::from(self.schedules.contains_key(job))) {
                if self.clock.has_elapsed(now, time, RETENTION_MS) {
                    expired.push(key);
                } else if !self.runs[&key].has_results() {
                    without_results.push((time, key));
                }
            }
        }
        expired.extend(self.surplus_runs(now, without_results));
        for key in expired {
            self.forget_run(now, key);
        }
    }

    /// Releases the results whose `keep_results` has passed.
    fn expire_results(&mut self, now: Millis) {
        let mut expired = Vec::new();
        for (key, run) in &self.runs {
            if run.record.is_cleaned || self.is_held(run) {
                continue;
            }
            let Some((seconds, (_, time))) = run.spec.keep_results.zip(run.record.finished) else {
                continue;
            };
            let period_ms = (seconds * 1000.0) as Millis;
            if self.clock.has_elapsed(now, time, period_ms) {
                expired.push(*key);
            } else {
                self.prune_at = self.prune_at.min((time + period_ms).max(now) + PRUNE_INTERVAL_MIN_MS);
            }
        }
        for key in expired {
            self.release_results(key);
        }
    }

    /// Selects the runs without results that exceed a limit. Each is given with the time at which it finished.
    fn surplus_runs(&self, now: Millis, mut runs: Vec<(Millis, RunKey)>) -> Vec<RunKey> {
        // A time in the future is from a wrong clock, and must not displace later runs.
        let is_past = |time: Millis| time <= now + RESULT_GRACE_MS;
        runs.sort_by_key(|(time, key)| Reverse((is_past(*time).then_some(*time), *key)));

        // These runs get half of what the others leave of a team's share, so that they give way to new work.
        let all = self.usage(self.runs.values());
        let required = self.usage(self.runs.values().filter(|run| !run.is_finished() || run.has_results()));
        let bytes_max = |tenant: &Tenant| {
            let share = share(self.capacity.bytes(), tenant, all.total() - all.of(tenant));
            FINISHED_BYTES_MAX.min(share.saturating_sub(required.of(tenant)) / 2)
        };

        let mut teams: BTreeMap<Tenant, (usize, u64)> = BTreeMap::new();
        let mut jobs: BTreeMap<JobId, usize> = BTreeMap::new();
        let mut surplus = Vec::new();
        for (time, key) in runs {
            let run = &self.runs[&key];
            let tenant = Tenant::of_role(run.spec.role());
            let of_job = jobs.entry(run.spec.job_id()).or_default();
            let (count, bytes) = teams.entry(tenant.clone()).or_default();
            let size = run.size() + RUN_OVERHEAD_BYTES;
            let fits = *of_job < FINISHED_PER_JOB_MAX && *count < FINISHED_MAX && *bytes + size <= bytes_max(&tenant);
            if fits || (now - time).abs() <= RESULT_GRACE_MS {
                *of_job += 1;
                *count += 1;
                *bytes += size;
            } else {
                surplus.push(key);
            }
        }
        surplus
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
            if runs.get(&run.record.number) == Some(&key) {
                runs.remove(&run.record.number);
            }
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
