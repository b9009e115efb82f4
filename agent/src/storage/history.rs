//! The history of finished tasks: searches, sandboxes without a record, and the removal of old records.
//!
//! A search reads the files, except those that their [`Summary`] rules out. A record does not change when its sandbox is
//! collected: a search checks whether the directory exists.

mod summary;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use proffer_files::atomic;
use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::internal::task_search::PageBuilder;
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{AgentResponse, Owner, Query, Record, Sandboxes, Search};
use proffer_proto::v1;
use proffer_units::unix_time;
use prost::Message as _;

use crate::shares::team;
use crate::spec::ContainerId;
use crate::storage::checkpoint::history_log::{self, Frame, HistoryLog};
use crate::storage::checkpoint::layout::{Layout, TASKS};
use crate::storage::checkpoint::state::{SavedState, SavedTask};
use crate::storage::file_modes::subdirectories;
use crate::storage::sandbox::is_pod;
use summary::Summary;

/// The retention of a segment after the last of its sandboxes was collected.
const TOMBSTONE_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The size limit of all such segments.
pub const TOMBSTONE_BYTES_MAX: u64 = 32 << 20;
/// The size limit of a response, which shares the link with status updates.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const NO_RECORD: &str = "the agent has no record of this task: it ran under an older version, or the journal was lost";

/// The finished tasks of this agent. Its methods block.
#[derive(Debug, Clone)]
pub struct History {
    layout: Layout,
    log: Arc<HistoryLog>,
    /// The sealed segments as of the last [`Self::remove_old`].
    summaries: Arc<Mutex<HashMap<PathBuf, Arc<Summary>>>>,
}

impl History {
    pub fn new(layout: Layout, log: Arc<HistoryLog>) -> Self {
        Self {
            layout,
            log,
            summaries: Arc::default(),
        }
    }

    /// Searches the stored records and `active`.
    pub fn search(&self, search: &Search, active: Vec<Record>) -> io::Result<AgentResponse> {
        let is_visible = |record: &Record| {
            search
                .scope
                .includes(record.role.as_deref(), record.principal.as_deref())
        };
        let query = &search.query;
        let prefilter = query.prefilter();
        let page = RefCell::new(PageBuilder::new(query.clone()));
        for record in active.into_iter().filter(is_visible) {
            page.borrow_mut().add(record);
        }
        // A full page does not stop the search: adopted records and clock steps break the order by time.
        let is_wanted = |segment: &Path| {
            self.summary(segment)
                .is_none_or(|summary| summary.may_match(query) && summary.may_fill(query, &page.borrow()))
        };
        self.log.visit(is_wanted, |frame| {
            let mut page = page.borrow_mut();
            if page.may_include(frame.ended_us)
                && prefilter(frame.encoded)
                && let Some(record) = frame.decode().filter(is_visible)
            {
                page.add(record);
            }
        })?;
        let (mut records, next_page) = page.into_inner().finish();
        let (found, mut bytes) = (records.len(), 0);
        records.retain(|record| {
            let fits = bytes < RESPONSE_BYTES_MAX;
            bytes += record.encoded_len();
            fits
        });
        for record in records.iter_mut().filter(|record| self.has_sandbox(record)) {
            record.set_sandbox(Sandbox::Available);
        }
        Ok(AgentResponse {
            has_more: Some(next_page.is_some() || records.len() < found),
            records,
            ..AgentResponse::default()
        })
    }

    /// Adds the owners of the finished tasks' sandboxes to those of the active tasks.
    pub(crate) fn owners(&self, sandboxes: &Sandboxes, active: Vec<Owner>) -> io::Result<AgentResponse> {
        let query = Query {
            framework_id: Some(sandboxes.framework_id.clone()),
            id: sandboxes.executor_id.clone(),
            ..Query::default()
        };
        let is_covered = |record: &Record| {
            record.task.framework_id.value == sandboxes.framework_id
                && sandboxes.executor_id.as_ref().is_none_or(|id| id == record.executor())
        };
        let (mut owners, prefilter) = (HashSet::<Owner>::from_iter(active), query.prefilter());
        let is_wanted = |segment: &Path| self.summary(segment).is_none_or(|summary| summary.may_match(&query));
        self.log.visit(is_wanted, |frame| {
            let record = prefilter(frame.encoded).then(|| frame.decode()).flatten();
            if let Some(record) = record.filter(is_covered) {
                let (role, principal) = (record.role.clone(), record.principal.clone());
                let owner = Owner { role, principal };
                if !owners.contains(&owner) && self.has_sandbox(&record) {
                    owners.insert(owner);
                }
            }
        })?;
        Ok(AgentResponse {
            owners: owners.into_iter().collect(),
            ..AgentResponse::default()
        })
    }

    /// Stores a record for each sandbox that has none and is not in use. No launch may be under way.
    pub(crate) fn adopt_sandboxes(&self, saved: &SavedState) -> io::Result<()> {
        let tasks = subdirectories(&self.layout.sandboxes()).flat_map(|framework| subdirectories(&framework));
        let runs = tasks.flat_map(|task| subdirectories(&task));
        let mut runs: HashMap<String, PathBuf> = runs.map(|run| (name(&run), run)).collect();
        // An older agent has stored no record of a terminal task that is still in the journal.
        let is_active = |task: &&SavedTask| !task.latest().is_some_and(v1::TaskState::is_terminal);
        for task in saved.tasks.values().filter(is_active) {
            let container = ContainerId(task.launch.container.clone());
            runs.remove(container.pod().unwrap_or(container).as_str());
        }
        for executor in saved.executors.values() {
            runs.remove(&executor.launch.container);
        }
        self.log.visit_while(|frame| {
            if let Some(record) = frame.decode() {
                runs.remove(record.run().unwrap_or_default());
            }
            !runs.is_empty()
        })?;
        self.log.append(runs.values().flat_map(|run| describe_run(run)));
        Ok(())
    }

    /// Returns the team of each of these sandboxes, by container, and the time at which its last task ended.
    pub(crate) fn teams(&self, runs: &HashSet<String>) -> io::Result<HashMap<String, (Tenant, i64)>> {
        let mut teams = HashMap::new();
        self.log.visit_while(|frame| {
            if let Some(record) = frame.decode()
                && let Some(run) = record.run().filter(|run| runs.contains(*run))
            {
                let owner = || (team(record.role.as_deref()), frame.ended_us);
                teams.entry(run.to_owned()).or_insert_with(owner);
            }
            teams.len() < runs.len()
        })?;
        Ok(teams)
    }

    /// Removes the segments whose sandboxes were all collected long ago, and the excess of the other such segments.
    pub(crate) fn remove_old(&self, now: SystemTime) -> io::Result<()> {
        self.remove_beyond(now, TOMBSTONE_BYTES_MAX)
    }

    fn remove_beyond(&self, now: SystemTime, bytes_max: u64) -> io::Result<()> {
        let (mut tombstones, mut usage) = (Vec::new(), Usage::default());
        for path in self.log.sealed_segments()? {
            let summary = self.refresh_summary(&path)?;
            let file = File::open(&path)?;
            let modified = file.metadata()?.modified()?;
            if summary.sandbox.is_some() {
                // The modification time is the last time at which the segment had a sandbox.
                file.set_modified(now)?;
            } else if now.duration_since(modified).unwrap_or_default() > TOMBSTONE_AGE_MAX {
                self.summaries.lock().remove(&path);
                fs::remove_file(&path)?;
            } else {
                summary.usage.iter().for_each(|(team, bytes)| usage.add(team, bytes));
                tombstones.push((path, modified));
            }
        }
        let Some(team_bytes_max) = cap(&usage, bytes_max) else {
            return Ok(());
        };
        let mut seen = Usage::default();
        for (path, modified) in tombstones {
            let bytes = fs::read(&path)?;
            let mut frames = Vec::from_iter(history_log::frames(&bytes));
            frames.reverse();
            frames.retain(|frame| {
                let team = team_of(*frame);
                seen.add(&team, frame.stored_bytes());
                seen.of(&team) <= team_bytes_max
            });
            let mut kept = Vec::new();
            frames.into_iter().rev().for_each(|frame| frame.write(&mut kept));
            if kept.is_empty() {
                self.summaries.lock().remove(&path);
                fs::remove_file(&path)?;
            } else if kept.len() < bytes.len() {
                self.summaries.lock().remove(&path);
                atomic::write_private(&path, kept)?;
                File::open(&path)?.set_modified(modified)?;
            }
        }
        Ok(())
    }

    fn summary(&self, segment: &Path) -> Option<Arc<Summary>> {
        self.summaries.lock().get(segment).cloned()
    }

    /// Reads a sealed segment only if it is new, or its latest sandbox has been collected.
    fn refresh_summary(&self, segment: &Path) -> io::Result<Arc<Summary>> {
        if let Some(summary) = self.summary(segment)
            && summary.sandbox.as_deref().is_none_or(may_exist)
        {
            return Ok(summary);
        }
        let summary = Arc::new(Summary::new(&fs::read(segment)?, |record| {
            self.existing_sandbox(record)
        }));
        self.summaries.lock().insert(segment.to_owned(), Arc::clone(&summary));
        Ok(summary)
    }

    fn has_sandbox(&self, record: &Record) -> bool {
        self.existing_sandbox(record).is_some()
    }

    fn existing_sandbox(&self, record: &Record) -> Option<PathBuf> {
        let (framework, task) = (&record.task.framework_id.value, &record.task.task_id.value);
        let (executor, run) = (record.executor(), record.run().unwrap_or_default());
        let path = match record.is_in_pod() {
            true => self.layout.task_in_pod(framework, executor, run, task),
            false => self.layout.sandbox(framework, executor, run),
        };
        path.ok().filter(|path| may_exist(path))
    }
}

/// A sandbox that cannot be checked counts as existing.
fn may_exist(sandbox: &Path) -> bool {
    sandbox.try_exists().unwrap_or(true)
}

fn team_of(frame: Frame<'_>) -> Tenant {
    team(frame.decode().and_then(|record| record.role).as_deref())
}

/// Returns the size to which the largest teams must shrink so that all fit into `limit`, if they do not fit yet.
fn cap(usage: &Usage, mut limit: u64) -> Option<u64> {
    let mut sizes = Vec::from_iter(usage.iter().map(|(_, bytes)| bytes));
    sizes.sort_unstable();
    for (index, size) in sizes.iter().enumerate() {
        let equal_part = limit / (sizes.len() - index) as u64;
        if *size > equal_part {
            return Some(equal_part);
        }
        limit -= size;
    }
    None
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Builds records from the path of a container's or a pod's sandbox.
fn describe_run(run: &Path) -> Vec<Record> {
    let ancestor = |level: usize| run.ancestors().nth(level).map(name).unwrap_or_default();
    let (container, executor, framework) = (ancestor(0), ancestor(1), ancestor(2));
    let modified = run.metadata().and_then(|directory| directory.modified());
    let ended = modified.map(unix_time::from_system_time).unwrap_or_default();
    let record = |task: &str, container: ContainerId| {
        let status = v1::TaskStatus {
            task_id: task.into(),
            state: v1::TaskState::TaskUnknown.into(),
            message: Some(NO_RECORD.to_owned()),
            container_status: Some(v1::ContainerStatus {
                container_id: Some(container.to_wire()),
                ..v1::ContainerStatus::default()
            }),
            ..v1::TaskStatus::default()
        };
        let task = v1::Task {
            name: task.to_owned(),
            task_id: task.into(),
            framework_id: framework.as_str().into(),
            executor_id: container.pod().map(|_| executor.as_str().into()),
            state: status.state,
            statuses: vec![status],
            ..v1::Task::default()
        };
        Record {
            task,
            ended_us: i64::try_from(ended.as_micros()).ok(),
            sandbox: Some(Sandbox::Collected.into()),
            ..Record::default()
        }
    };
    if !is_pod(run) {
        return vec![record(&executor, ContainerId(container))];
    }
    let tasks = subdirectories(&run.join(TASKS));
    let in_pod = || ContainerId(format!("{container}.unknown"));
    tasks.map(|task| record(&name(&task), in_pod())).collect()
}
