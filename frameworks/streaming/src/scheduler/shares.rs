//! Each team's share of the stored jobs and of the scheduler's roles.
//!
//! A share refuses only a new job, a larger specification and a new role. Any other change of a team at its share drops
//! the job's oldest versions instead.

use std::collections::BTreeSet;

use proffer_sdk::Context;
use proffer_sdk::proto::Rejection;
use proffer_sdk::proto::internal::shares::{ShareExceeded, TASK_STATE_BYTES_MAX, Tenant, Usage, limit_for_share};

use super::event_loop::{Message, Streaming};
use super::record::Record;
use super::stored_job::StoredJob;
use super::worker_options::WorkerOptions;

/// The most that the jobs of one team may count.
const TEAM_BYTES_MAX: u64 = 32 << 20;
/// The roles of all jobs. Their names must fit into the framework's description.
const ROLES_MAX: u64 = limit_for_share(500);
const TEAM_ROLES_MAX: u64 = 100;
/// Earlier versions are dropped above this size, so that scripts and workers still fit into the stored 1 MiB.
const RECORD_BYTES_MAX: u64 = 640 << 10;
/// The growth of a specification is measured in this unit, so that a changed number is not refused.
const BLOCK_BYTES: usize = 4 << 10;

impl Streaming {
    /// Checks that a team may store a job, and drops as many of its earlier versions as that needs.
    pub(super) fn check_shares(&self, context: &Context<Message>, changed: &mut StoredJob) -> Result<(), Rejection> {
        let name = changed.record.name().to_owned();
        let role = self.role_of(&changed.record).to_owned();
        let team = Tenant::of_role(&role);
        let refuse = |field: &str, limit: &str, problem: String| {
            let accepted = "jobs within the team's share; `proffer stream rm NAME` removes one";
            context.publisher().report_share(&team.name(), limit, &problem);
            Rejection::new(field, format!("exceeds a share of {limit}: {problem}"), accepted)
        };
        let others = || self.jobs.iter().filter(|(other, _)| **other != name);
        let former = self.jobs.get(&name);

        let roles: BTreeSet<&str> = others().map(|(_, job)| self.role_of(job.record())).collect();
        if !roles.contains(&*role) && former.is_none_or(|job| self.role_of(job.record()) != role) {
            let mut usage = Usage::default();
            roles.iter().for_each(|role| usage.add(&Tenant::of_role(role), 1));
            check(&usage, ROLES_MAX, TEAM_ROLES_MAX, &team, 1)
                .map_err(|exceeded| refuse("role", "the roles of streaming jobs", exceeded.to_string()))?;
        }

        let mut usage = Usage::default();
        for (other, job) in others() {
            let bytes = self.store.stored_bytes(other) + TASK_STATE_BYTES_MAX;
            usage.add(&Tenant::of_role(self.role_of(job.record())), bytes);
        }
        let grows = former.is_none_or(|job| {
            Tenant::of_role(self.role_of(job.record())) != team
                || blocks(&changed.record, &changed.options) > blocks(job.record(), job.options())
        });
        loop {
            let bytes = self.store.bytes_of(changed);
            let charged = bytes + TASK_STATE_BYTES_MAX;
            let checked = check(&usage, self.capacity.bytes(), TEAM_BYTES_MAX, &team, charged);
            let fits = checked.is_ok() || !grows && bytes <= self.store.stored_bytes(&name);
            if fits && bytes <= RECORD_BYTES_MAX {
                return Ok(());
            }
            if changed.record.versions.history.is_empty() {
                let Some(exceeded) = checked.err().filter(|_| grows) else {
                    return Ok(());
                };
                let problem = format!("{exceeded} bytes, and this job needs {charged}");
                return Err(refuse("", "the stored streaming jobs", problem));
            }
            changed.record.versions.history.remove(0);
        }
    }

    pub(super) fn role_of<'a>(&'a self, record: &'a Record) -> &'a str {
        record.spec().role_or(&self.config.role)
    }
}

/// Checks an amount against a team's share of `limit`, which is at most `team_max`.
fn check(usage: &Usage, limit: u64, team_max: u64, team: &Tenant, amount: u64) -> Result<(), ShareExceeded> {
    let mut alone = Usage::default();
    alone.add(team, usage.of(team));
    alone.check(limit_for_share(team_max), team, amount)?;
    usage.check(limit, team, amount)
}

/// The size of a job's specification.
fn blocks(record: &Record, options: &WorkerOptions) -> usize {
    serde_json::to_vec(&(record.spec(), options)).map_or(0, |json| json.len() / BLOCK_BYTES)
}
