//! The stored form of the queue: JSON values in the masters' replicated state.
//!
//! | key | value |
//! |---|---|
//! | `spec/KEY` | the specification of a run; never changed |
//! | `tasks/KEY/STEP/CHUNK` | the state of up to 256 tasks |
//! | `run/KEY` | the remaining state of a run. The run exists if this key does |
//! | `schedule/NAME` | a schedule with its specification |
//! | `schedule/NAME/TEAM` | the same, if another team had the plain key when it was created |
//! | `number/NAME@TEAM` | the last run number of a job whose latest run and schedule were deleted, and the receipts of deletions. Older releases omit the team |
//! | `run/names-of-several-teams` | exists while two teams use one name. An older release would merge their jobs, and does not start with this key |
//!
//! There are no transactions, so keys are written in the order of [`Key::phase`]. Loading
//! repairs the effects of a crash between two writes. It deletes the keys of runs that lack `run/` or `spec/`, finishes
//! runs whose tasks have finished, and advances each schedule past the runs that it has already started.
//!
//! A retry stores the whole run under a new key, and deletes the old key afterwards. If both exist, the new one is valid.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Queue, RunKey};
use crate::Millis;
use crate::job_id::JobId;
use crate::progress::Progress;
use crate::run::{Run, RunRecord};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::spec::JobSpec;

pub(crate) const UNCLAIMED_PREFIXES: [&str; 2] = ["spec/", "number/"];
pub(crate) const MUTABLE_PREFIXES: [&str; 3] = ["schedule/", "run/", "tasks/"];

const SHARED_NAMES: &str = "names-of-several-teams";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Spec(RunKey),
    /// A run, the position of a step, and a chunk.
    Tasks(RunKey, usize, u32),
    Run(RunKey),
    /// A name, and the team if the key has one.
    Schedule(String, Option<String>),
    /// The team is empty in the keys of older releases.
    Number(JobId),
    SharedNames,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to read the stored key `{key}`: {problem}")]
pub(crate) struct Unreadable {
    key: String,
    problem: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSchedule<S> {
    spec: S,
    state: ScheduleRecord,
}

impl Key {
    /// The number of phases of a commit.
    pub(crate) const PHASES: usize = 6;

    /// The phase in which the key is written or deleted. A phase starts when the earlier ones are durable.
    pub(crate) fn phase(&self, is_deleted: bool) -> usize {
        match (self, is_deleted) {
            (Self::Spec(_) | Self::SharedNames, false) => 0,
            (Self::Tasks(..), false) => 1,
            (Self::Run(_) | Self::Number(_), false) => 2,
            (Self::Schedule(..), _) => 3,
            (Self::Run(_), true) => 4,
            (Self::Spec(_) | Self::Tasks(..) | Self::Number(_) | Self::SharedNames, true) => 5,
        }
    }

    pub(super) fn of_schedule(schedule: &Schedule) -> Self {
        let JobId { name, team } = schedule.spec.job_id();
        Self::Schedule(name, schedule.has_team_key.then_some(team))
    }

    fn parse(text: &str) -> Option<Self> {
        Some(match text.split('/').collect::<Vec<_>>()[..] {
            ["spec", key] => Self::Spec(key.parse().ok()?),
            ["tasks", key, step, chunk] => Self::Tasks(key.parse().ok()?, step.parse().ok()?, chunk.parse().ok()?),
            ["run", SHARED_NAMES] => Self::SharedNames,
            ["run", key] => Self::Run(key.parse().ok()?),
            ["schedule", name] => Self::Schedule(name.to_owned(), None),
            ["schedule", name, team] => Self::Schedule(name.to_owned(), Some(team.to_owned())),
            ["number", job] => {
                let (name, team) = job.split_once('@').unwrap_or((job, ""));
                Self::Number(JobId::new(name, team))
            }
            _ => return None,
        })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spec(key) => write!(f, "spec/{key}"),
            Self::Tasks(key, step, chunk) => write!(f, "tasks/{key}/{step}/{chunk}"),
            Self::Run(key) => write!(f, "run/{key}"),
            Self::Schedule(name, None) => write!(f, "schedule/{name}"),
            Self::Schedule(name, Some(team)) => write!(f, "schedule/{name}/{team}"),
            Self::Number(JobId { name, team }) if team.is_empty() => write!(f, "number/{name}"),
            Self::Number(JobId { name, team }) => write!(f, "number/{name}@{team}"),
            Self::SharedNames => write!(f, "run/{SHARED_NAMES}"),
        }
    }
}

impl Queue {
    /// The current value of a key; `None` if it must not exist.
    pub(crate) fn value(&self, key: &Key) -> Option<Vec<u8>> {
        Some(match key {
            Key::Spec(key) => self.runs.get(key)?.spec.encode(),
            Key::Tasks(key, step, chunk) => encode(&self.runs.get(key)?.steps[*step].chunk(*chunk)),
            Key::Run(key) => encode(&self.runs.get(key)?.record),
            Key::Schedule(name, team) => {
                let schedule = match team {
                    Some(team) => self.schedules.get(&JobId::new(name, team)),
                    None => self.schedules.get(self.with_plain_key(name)?),
                };
                let Schedule { spec, record, .. } = schedule.filter(|found| Key::of_schedule(found) == *key)?;
                encode(&StoredSchedule {
                    spec: &**spec,
                    state: record.clone(),
                })
            }
            Key::Number(job) => encode(self.last_numbers.get(job)?),
            Key::SharedNames => self.has_shared_names.then(|| b"{}".to_vec())?,
        })
    }

    pub(crate) fn load<'a>(
        now: Millis,
        entries: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Self, Unreadable> {
        let entries =
            entries.map(|(key, value)| Ok((Key::parse(key).ok_or_else(|| unreadable(key, "unknown key"))?, value)));
        let entries: BTreeMap<Key, &[u8]> = entries.collect::<Result<_, _>>()?;
        let mut queue = Self::default();
        let mut specs: BTreeMap<RunKey, JobSpec> = BTreeMap::new();
        let mut chunks: BTreeMap<(RunKey, usize), Vec<Progress>> = BTreeMap::new();
        for (key, value) in &entries {
            if let Key::Spec(run) | Key::Tasks(run, ..) | Key::Run(run) = key {
                queue.last_key = queue.last_key.max(*run);
                if !entries.contains_key(&Key::Run(*run)) || !entries.contains_key(&Key::Spec(*run)) {
                    if matches!(key, Key::Run(_)) {
                        tracing::warn!(
                            %key,
                            "deleting a run without a specification: a takeover interrupted its submission, or a \
                             restore from a backup lost it"
                        );
                    }
                    queue.dirty.insert(key.clone());
                    continue;
                }
            }
            match key {
                Key::Spec(run) => drop(specs.insert(*run, decode(key, value)?)),
                Key::Tasks(run, step, _) => chunks.entry((*run, *step)).or_default().push(decode(key, value)?),
                Key::Run(run) => {
                    let spec = specs
                        .remove(run)
                        .ok_or_else(|| unreadable(key, "its specification is missing"))?;
                    let record: RunRecord = decode(key, value)?;
                    let chunks = |step| chunks.remove(&(*run, step)).unwrap_or_default();
                    if let Some(replaced) = queue.key_of(&spec.job_id(), record.number) {
                        queue.delete_run(replaced);
                    }
                    queue.insert(*run, Run::new(Arc::new(spec), record, chunks));
                }
                Key::Schedule(_, team) => {
                    let StoredSchedule { spec, state } = decode(key, value)?;
                    let mut schedule = Schedule::new(Arc::new(spec), state)
                        .ok_or_else(|| unreadable(key, "its specification has no `schedule`"))?;
                    schedule.has_team_key = team.is_some();
                    queue.load_schedule(schedule);
                }
                Key::Number(job) => drop(queue.last_numbers.insert(job.clone(), decode(key, value)?)),
                Key::SharedNames => queue.has_shared_names = true,
            }
        }
        for key in queue.unfinished.clone() {
            queue.finish_run_if_done(now, key);
        }
        queue.update_shared_names();
        Ok(queue)
    }

    fn load_schedule(&mut self, mut schedule: Schedule) {
        let job = schedule.spec.job_id();
        let latest = self.runs_of(&job).next_back().map(|key| &self.runs[&key].record);
        if let Some(run) = latest.filter(|run| run.number > schedule.record.last_run) {
            schedule.record.last_run = run.number;
            schedule.mark_handled_until(run.scheduled_ms.unwrap_or(0));
            self.dirty.insert(Key::of_schedule(&schedule));
        }
        // A crash may have interrupted the deletion of the job's earlier schedule under the other key.
        if let Some(other) = self.schedules.remove(&job) {
            let is_older = other.record.submitted_ms <= schedule.record.submitted_ms;
            let stale = if is_older {
                other
            } else {
                std::mem::replace(&mut schedule, other)
            };
            self.dirty.insert(Key::of_schedule(&stale));
        }
        self.schedules.insert(job, schedule);
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of all maps are strings or numbers")
}

fn decode<T: DeserializeOwned>(key: &Key, value: &[u8]) -> Result<T, Unreadable> {
    serde_json::from_slice(value).map_err(|error| unreadable(key, error))
}

fn unreadable(key: impl fmt::Display, problem: impl fmt::Display) -> Unreadable {
    Unreadable {
        key: key.to_string(),
        problem: problem.to_string(),
    }
}
