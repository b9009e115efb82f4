//! The stored form of the queue: JSON values in the masters' replicated state.
//!
//! | key | value |
//! |---|---|
//! | `spec/KEY` | the specification of a run; never changed |
//! | `tasks/KEY/STEP/CHUNK` | the state of up to 256 tasks |
//! | `run/KEY` | the remaining state of a run. The run exists if this key does |
//! | `schedule/NAME` | a schedule with its specification |
//! | `number/NAME` | the last run number of a job whose latest run and schedule were deleted |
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
use crate::progress::Progress;
use crate::run::{Run, RunRecord};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::spec::JobSpec;

pub(crate) const UNCLAIMED_PREFIXES: [&str; 2] = ["spec/", "number/"];
pub(crate) const MUTABLE_PREFIXES: [&str; 3] = ["schedule/", "run/", "tasks/"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Spec(RunKey),
    /// A run, the position of a step, and a chunk.
    Tasks(RunKey, usize, u32),
    Run(RunKey),
    Schedule(String),
    Number(String),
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
            (Self::Spec(_), false) => 0,
            (Self::Tasks(..), false) => 1,
            (Self::Run(_) | Self::Number(_), false) => 2,
            (Self::Schedule(_), _) => 3,
            (Self::Run(_), true) => 4,
            (Self::Spec(_) | Self::Tasks(..) | Self::Number(_), true) => 5,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        Some(match text.split('/').collect::<Vec<_>>()[..] {
            ["spec", key] => Self::Spec(key.parse().ok()?),
            ["tasks", key, step, chunk] => Self::Tasks(key.parse().ok()?, step.parse().ok()?, chunk.parse().ok()?),
            ["run", key] => Self::Run(key.parse().ok()?),
            ["schedule", name] => Self::Schedule(name.to_owned()),
            ["number", name] => Self::Number(name.to_owned()),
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
            Self::Schedule(name) => write!(f, "schedule/{name}"),
            Self::Number(name) => write!(f, "number/{name}"),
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
            Key::Schedule(name) => {
                let Schedule { spec, record, .. } = self.schedules.get(name)?;
                encode(&StoredSchedule {
                    spec: &**spec,
                    state: record.clone(),
                })
            }
            Key::Number(name) => encode(self.last_numbers.get(name)?),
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
                    if let Some(replaced) = queue.key_of(&spec.name, record.number) {
                        queue.delete_run(replaced);
                    }
                    queue.insert(*run, Run::new(Arc::new(spec), record, chunks));
                }
                Key::Schedule(_) => {
                    let StoredSchedule { spec, state } = decode(key, value)?;
                    let schedule = Schedule::new(Arc::new(spec), state)
                        .ok_or_else(|| unreadable(key, "its specification has no `schedule`"))?;
                    queue.load_schedule(schedule);
                }
                Key::Number(name) => drop(queue.last_numbers.insert(name.clone(), decode(key, value)?)),
            }
        }
        for key in queue.unfinished.clone() {
            queue.finish_run_if_done(now, key);
        }
        Ok(queue)
    }

    fn load_schedule(&mut self, mut schedule: Schedule) {
        let name = schedule.spec.name.clone();
        let latest = self.runs_of(&name).next_back().map(|key| &self.runs[&key].record);
        if let Some(run) = latest.filter(|run| run.number > schedule.record.last_run) {
            schedule.record.last_run = run.number;
            schedule.mark_handled_until(run.scheduled_ms.unwrap_or(0));
            self.dirty.insert(Key::Schedule(name.clone()));
        }
        self.schedules.insert(name, schedule);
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
