//! The limits on stored runs of jobs. They apply to each *team*: a top-level role with the roles below it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::roles::team;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::progress::chunks_of;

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
    /// Checks that a team has room for another run or schedule of `size` bytes. The schedule named `replaced` is left
    /// out of the totals.
    pub(super) fn check_capacity(&self, role: &str, size: u64, replaced: &str) -> Result<(), Rejection> {
        let runs = self.unfinished().map(|(_, run)| (run.spec.role(), run.size()));
        let schedules = self
            .schedules
            .values()
            .filter(|schedule| schedule.spec.name != replaced);
        let all = runs.chain(schedules.map(|schedule| (schedule.spec.role(), schedule.size)));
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
        Err(Rejection::new("role", "has too many unfinished jobs", accepted))
    }

    /// Deletes the oldest finished runs that exceed a limit.
    pub(super) fn prune(&mut self, now: Millis) {
        self.prune_at = now + PRUNE_INTERVAL_MS;
        let finished = self
            .runs
            .iter()
            .filter_map(|(key, run)| Some((run.record.finished?.1, *key, run)));
        let mut finished: Vec<_> = finished.collect();
        // A time in the future is from a wrong clock, and must not displace later runs.
        let is_past = |time: Millis| time <= now + RESULT_GRACE_MS;
        finished.sort_by_key(|(time, key, _)| Reverse((is_past(*time).then_some(*time), *key)));
        let is_clock_steady = self.is_clock_steady(now);
        let (mut teams, mut jobs) = (BTreeMap::<&str, (usize, u64)>::new(), BTreeMap::<&str, usize>::new());
        let mut expired = Vec::new();
        for (time, key, run) in finished {
            let of_job = jobs.entry(&run.spec.name).or_default();
            *of_job += 1;
            let is_surplus = *of_job > FINISHED_PER_JOB_MAX && (now - time).abs() > RESULT_GRACE_MS;
            // The latest result of a schedule is its health, however seldom it runs.
            if *of_job == 1 && self.schedules.contains_key(&run.spec.name) {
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
            let (spec, number) = (self.runs[&key].spec.clone(), self.runs[&key].record.number);
            self.delete_run(key);
            self.keep_number(now, &spec.name, number);
        }
    }

    pub(super) fn delete_run(&mut self, key: RunKey) {
        let Some(run) = self.runs.remove(&key) else { return };
        self.unfinished.remove(&key);
        if let Some(runs) = self.by_name.get_mut(&run.spec.name) {
            // After a retry, the number belongs to another key.
            runs.retain(|_, other| *other != key);
            if runs.is_empty() {
                self.by_name.remove(&run.spec.name);
            }
        }
        self.dirty.extend([Key::Spec(key), Key::Run(key)]);
        for (step, spec) in run.spec.steps.iter().enumerate() {
            let chunks = chunks_of(&spec.indices()).into_iter();
            self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        }
    }
}
