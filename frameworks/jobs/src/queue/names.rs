//! The resolution of `[TEAM/]NAME[.RUN]`.
//!
//! A name alone means the job on which the caller has the strongest permission: `run`, then `read`, then `list`. If the
//! jobs of several teams tie, the name is ambiguous. The run number never decides between teams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_proto::permissions::shell_word;
use proffer_proto::roles::{is_within, team};
use proffer_sdk::Caller;
use proffer_sdk::internal::RequestError;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::job_id::JobId;
use crate::run::Run;
use crate::spec::JobSpec;
use crate::status::JobStatus;

/// The number of teams that the refusal of an ambiguous name lists.
const LISTED_TEAMS_MAX: usize = 10;

/// The job or run that an id names.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) job: JobId,
    /// The specification of the run, or else of the schedule.
    pub(crate) spec: Arc<JobSpec>,
    /// The named run, or the job's latest.
    pub(crate) run: Option<RunKey>,
    /// True if the id has no run number.
    pub(super) is_whole_job: bool,
}

impl Target {
    /// The key of the run. Fails for a schedule that has none yet.
    pub(crate) fn run_key(&self) -> Result<RunKey, RequestError> {
        let no_run = || RequestError::conflict(format!("the job `{}` has not run yet", self.spec.name));
        self.run.ok_or_else(no_run)
    }
}

/// The strength of a caller's permission for a role. Zero means that the caller must not learn of its jobs.
fn rank(caller: &Caller, role: &str) -> u8 {
    u8::from(caller.lists_in(role)) + u8::from(caller.reads_in(role)) + u8::from(caller.runs_in(role))
}

/// The entries of all teams for a name.
fn named<'a, T>(map: &'a BTreeMap<JobId, T>, name: &str) -> impl Iterator<Item = (&'a JobId, &'a T)> {
    map.range(JobId::new(name, "")..)
        .take_while(move |(job, _)| job.name == name)
}

impl Queue {
    /// Finds a job or a run. One that the caller may not list is reported as unknown.
    pub(crate) fn find(&self, caller: &Caller, id: &str) -> Result<Target, RequestError> {
        let not_found =
            || RequestError::not_found(format!("no job or run is named `{id}`; `proffer job ls` lists them"));
        let (scope, plain) = id
            .rsplit_once('/')
            .map_or((None, id), |(scope, plain)| (Some(scope), plain));
        let (name, number) = plain
            .split_once('.')
            .map_or((plain, None), |(name, run)| (name, Some(run)));
        let mut roles = self.roles_named(name);
        roles.retain(|role| caller.lists_in(role) && scope.is_none_or(|scope| is_within(role, scope)));
        let strongest = roles.iter().map(|role| rank(caller, role)).max();
        roles.retain(|role| Some(rank(caller, role)) == strongest);
        let job = match roles[..] {
            [] => return Err(not_found()),
            [role] => JobId::new(name, team(role)),
            _ => {
                return Err(ambiguous(name, &roles, |role| {
                    shell_word(&format!("{}/{plain}", team(role)))
                }));
            }
        };
        let run = match number {
            Some(number) => {
                let key = number.parse().ok().and_then(|number| self.key_of(&job, number));
                Some(key.ok_or_else(not_found)?)
            }
            None => self.runs_of(&job).next_back(),
        };
        Ok(Target {
            spec: run.map_or_else(|| self.schedules[&job].spec.clone(), |key| self.runs[&key].spec.clone()),
            job,
            run,
            is_whole_job: number.is_none(),
        })
    }

    /// The role for a submission that names none: that of the job with this name which the caller may run.
    pub(crate) fn previous_role(&self, caller: &Caller, name: &str) -> Result<Option<String>, RequestError> {
        let mut roles = self.roles_named(name);
        roles.retain(|role| caller.runs_in(role));
        match roles[..] {
            [] | [_] => Ok(roles.pop().map(str::to_owned)),
            _ => Err(ambiguous(name, &roles, |role| format!("--role {}", shell_word(role)))),
        }
    }

    /// Adds the team to the id, unless the name alone selects this job for the caller.
    pub(crate) fn qualify(&self, caller: &Caller, mut status: JobStatus) -> JobStatus {
        let (role, own_rank) = (&status.role, rank(caller, &status.role));
        let qualified = format!("{}/{}", team(role), status.id);
        let mut others = self.roles_named(&status.name).into_iter();
        if others.any(|other| team(other) != team(role) && rank(caller, other) >= own_rank) {
            status.id.clone_from(&qualified);
        }
        status.qualified_id = Some(qualified);
        status
    }

    /// The shortest id that selects a job for every caller.
    pub(crate) fn unique_name(&self, job: &JobId) -> String {
        match self.is_shared(job) {
            true => job.to_string(),
            false => job.name.clone(),
        }
    }

    /// The same for a run, quoted for a suggested command.
    pub(crate) fn run_argument(&self, run: &Run) -> String {
        shell_word(&format!(
            "{}.{}",
            self.unique_name(&run.spec.job_id()),
            run.record.number
        ))
    }

    /// Returns true if another team has a job with the same name.
    pub(super) fn is_shared(&self, job: &JobId) -> bool {
        named(&self.by_job, &job.name).any(|(other, _)| other != job)
            || named(&self.schedules, &job.name).any(|(other, _)| other != job)
    }

    /// The specification of a job's schedule, or else of its latest run.
    pub(crate) fn current_spec(&self, job: &JobId) -> Option<&Arc<JobSpec>> {
        let scheduled = self.schedules.get(job).map(|schedule| &schedule.spec);
        scheduled.or_else(|| Some(&self.runs[&self.runs_of(job).next_back()?].spec))
    }

    /// The role of each team's job with a name.
    fn roles_named(&self, name: &str) -> Vec<&str> {
        let jobs = named(&self.by_job, name).map(|(job, _)| job);
        let jobs = BTreeSet::from_iter(jobs.chain(named(&self.schedules, name).map(|(job, _)| job)));
        let specs = jobs.into_iter().filter_map(|job| self.current_spec(job));
        specs.map(|spec| spec.role()).collect()
    }

    /// The runs of all teams with the id `NAME.NUMBER`.
    pub(super) fn runs_with_id(&self, name: &str, number: u64) -> impl Iterator<Item = RunKey> {
        named(&self.by_job, name).filter_map(move |(_, runs)| runs.get(&number).copied())
    }

    /// Finds a run by its id without a team, and its time of submission.
    pub(crate) fn find_submitted(&self, name: &str, number: u64, submitted_ms: Millis) -> Option<RunKey> {
        self.runs_with_id(name, number)
            .find(|key| self.runs[key].record.submitted_ms == submitted_ms)
    }

    /// The schedule whose stored key has only this name.
    pub(super) fn with_plain_key(&self, name: &str) -> Option<&JobId> {
        let found = named(&self.schedules, name).find(|(_, schedule)| !schedule.has_team_key);
        found.map(|(job, _)| job)
    }

    /// Creates or deletes [`Key::SharedNames`], if the dirty keys require that. Call it before each commit.
    pub(crate) fn mark_shared_names(&mut self) {
        if self
            .dirty
            .iter()
            .any(|key| matches!(key, Key::Spec(_) | Key::Schedule(..)))
        {
            self.update_shared_names();
        }
    }

    pub(super) fn update_shared_names(&mut self) {
        let jobs = BTreeSet::from_iter(self.by_job.keys().chain(self.schedules.keys()));
        let is_shared = jobs
            .iter()
            .zip(jobs.iter().skip(1))
            .any(|(job, next)| job.name == next.name);
        if std::mem::replace(&mut self.has_shared_names, is_shared) != is_shared {
            self.dirty.insert(Key::SharedNames);
        }
    }
}

fn ambiguous(name: &str, roles: &[&str], choice: impl Fn(&str) -> String) -> RequestError {
    let choices = Vec::from_iter(roles.iter().take(LISTED_TEAMS_MAX).map(|role| choice(role)));
    RequestError::conflict(format!(
        "the name `{name}` is ambiguous: {} teams have such a job; choose one with {}",
        roles.len(),
        choices.join(" or ")
    ))
}
