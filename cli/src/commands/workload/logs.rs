//! `proffer service logs` and `proffer stream logs`: the merged output of one or all instances of a service, or workers
//! of a job.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::v1::{Task, TaskState};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::SchedulerClient;
use super::instances::{InstanceSelector, SidecarArgs, latest, no_task_failure, task_history};
use super::{SchedulerArgs, percent_encoded};
use crate::commands::is_active;
use crate::commands::logs::{CopyError, LogOptions, copy};
use crate::commands::session::stdio::{Stream, warn};
use crate::exit::Failure;

/// Polling interval for new instances.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Longer lines are split, so that an endless line needs bounded memory.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Prints the output of the selected instances, or of their sidecar if `sidecar` names one. With `--follow`, it
/// also prints the output of replacement tasks, until it is interrupted.
pub(crate) async fn run(
    scheduler: &SchedulerArgs,
    selector: &InstanceSelector,
    sidecar: &SidecarArgs,
    options: &LogOptions,
) -> Result<(), Failure> {
    let history = task_history(scheduler, selector, sidecar).await?;
    if history.is_empty() {
        let failure = no_task_failure(scheduler, selector, sidecar);
        if !options.follow || !exists(scheduler, &selector.service).await {
            return Err(failure);
        }
        warn(format_args!("{failure}; waiting for one"));
    }
    // A *copy* prints the output of one task. Only this function polls the task list, and shares it with all copies.
    let (active, _) = watch::channel(active_ids(&history));
    let start_copy = |copies: &mut JoinSet<_>, (index, task): (u32, Task), options: &LogOptions| {
        // With several instances, each line is prefixed with the instance's name.
        let name = selector
            .index
            .is_none()
            .then(|| format!("{}.{index}", selector.service));
        let (scheduler, options) = (scheduler.clone(), options.clone());
        copies.spawn(copy_task(scheduler, task, options, name, active.subscribe()));
    };
    let mut copies = JoinSet::new();
    let mut seen = SeenTasks::default();
    let history = if options.follow {
        seen.take_new(history)
    } else {
        history
    };
    for task in latest(history) {
        start_copy(&mut copies, task, options);
    }
    if !options.follow {
        return join_all(&mut copies).await;
    }
    // Tasks that start later are printed from their beginning.
    let mut options = options.clone();
    options.tail = None;
    let mut is_outage_reported = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        while let Some(copied) = copies.try_join_next() {
            match copied {
                Ok(Err(CopyError::Read(failure))) => warn(failure),
                Ok(Err(error)) => return error.into_result(),
                _ => {}
            }
        }
        let polled = task_history(scheduler, selector, sidecar).await;
        active.send_replace(active_ids(polled.as_deref().unwrap_or_default()));
        match polled {
            Ok(history) => {
                is_outage_reported = false;
                for task in seen.take_new(history) {
                    start_copy(&mut copies, task, &options);
                }
            }
            Err(failure) if !std::mem::replace(&mut is_outage_reported, true) => warn(failure),
            Err(_) => {}
        }
    }
}

fn active_ids(tasks: &[(u32, Task)]) -> BTreeSet<String> {
    let active = tasks.iter().filter(|(_, task)| is_active(task));
    active.map(|(_, task)| task.task_id.value.clone()).collect()
}

/// Returns true if the scheduler knows the service or job.
async fn exists(scheduler: &SchedulerArgs, name: &str) -> bool {
    let path = format!("/v1/{}s/{}", scheduler.noun, percent_encoded(name));
    match SchedulerClient::find_registered(scheduler).await {
        Ok(client) => client.request("GET", &path, None).await.is_ok(),
        Err(_) => false,
    }
}

/// The ids of the tasks that a follower has handled.
#[derive(Default)]
struct SeenTasks(BTreeSet<String>);

impl SeenTasks {
    /// Returns the unseen tasks, including those that started and ended since the last call. A task that is still
    /// starting has no output files yet, and is returned by a later call.
    fn take_new(&mut self, mut tasks: Vec<(u32, Task)>) -> Vec<(u32, Task)> {
        tasks.retain(|(_, task)| {
            let is_starting = matches!(task.state(), TaskState::TaskStaging | TaskState::TaskStarting);
            !is_starting && self.0.insert(task.task_id.value.clone())
        });
        tasks
    }
}

/// Waits until the output of every task is copied. Prints each failure but the last, which it returns.
async fn join_all(copies: &mut JoinSet<Result<(), CopyError>>) -> Result<(), Failure> {
    let mut last = None;
    while let Some(copied) = copies.join_next().await {
        if let Err(failure) = copied.map_err(anyhow::Error::from)?.or_else(CopyError::into_result)
            && let Some(earlier) = last.replace(failure)
        {
            warn(earlier);
        }
    }
    last.map_or(Ok(()), Err)
}

/// Prints the output of one task, with `name` before each line. `active` has the ids of tasks that are known to be active.
pub(crate) async fn copy_task(
    scheduler: SchedulerArgs,
    task: Task,
    options: LogOptions,
    name: Option<String>,
    active: watch::Receiver<BTreeSet<String>>,
) -> Result<(), CopyError> {
    let is_known_active = || active.borrow().contains(&task.task_id.value);
    let Some(name) = name else {
        return copy(&scheduler.cluster, &task, &options, is_known_active, Stream::write).await;
    };
    let (mut output, mut errors) = (LinePrefixer::new(name.clone()), LinePrefixer::new(name));
    let write = |stream: Stream, bytes: &[u8]| match stream {
        Stream::Stdout => stream.write(&output.take(bytes)),
        Stream::Stderr => stream.write(&errors.take(bytes)),
    };
    let copied = copy(&scheduler.cluster, &task, &options, is_known_active, write).await;
    Stream::Stdout.write(&output.end()).map_err(CopyError::Write)?;
    Stream::Stderr.write(&errors.end()).map_err(CopyError::Write)?;
    copied
}

/// Splits bytes into lines and prefixes each with a name.
struct LinePrefixer {
    prefix: Vec<u8>,
    partial_line: Vec<u8>,
}

impl LinePrefixer {
    fn new(name: String) -> Self {
        Self {
            prefix: format!("{name} | ").into_bytes(),
            partial_line: Vec::new(),
        }
    }

    /// Adds bytes and returns the lines that are now complete.
    fn take(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut lines = Vec::new();
        for segment in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(segment);
            if segment.ends_with(b"\n") || self.partial_line.len() >= LINE_BYTES_MAX {
                lines.append(&mut self.end());
            }
        }
        lines
    }

    /// Flushes the incomplete line.
    fn end(&mut self) -> Vec<u8> {
        if self.partial_line.is_empty() {
            return Vec::new();
        }
        let mut line = [&self.prefix[..], &self.partial_line].concat();
        self.partial_line.clear();
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_gets_each_task_once_as_soon_as_it_has_started() {
        let mut seen = SeenTasks::default();
        let mut poll = |tasks: &[(&str, TaskState)]| -> String {
            let task = |(id, state): &(&str, TaskState)| Task {
                task_id: (*id).into(),
                state: (*state).into(),
                ..Task::default()
            };
            let new = seen.take_new(tasks.iter().map(|listed| (0, task(listed))).collect());
            new.into_iter().map(|(_, task)| task.task_id.value).collect()
        };
        let (running, failed) = (TaskState::TaskRunning, TaskState::TaskFailed);
        assert_eq!(poll(&[("a", running)]), "a");
        assert_eq!(poll(&[("a", failed), ("b", TaskState::TaskStaging)]), "");
        assert_eq!(
            poll(&[("a", failed), ("b", failed), ("c", failed), ("d", running)]),
            "bcd"
        );
    }

    #[test]
    fn every_line_has_its_name_however_it_came() {
        let mut lines = LinePrefixer::new("web.0".to_owned());
        let mut said = Vec::new();
        for segment in ["one\ntw", "", "o\n\nthr", "ee"] {
            said.extend(lines.take(segment.as_bytes()));
        }
        said.extend(lines.end());
        said.extend(lines.end());
        let said = String::from_utf8(said).unwrap();
        assert_eq!(said, "web.0 | one\nweb.0 | two\nweb.0 | \nweb.0 | three\n");
        let long = lines.take(&vec![b'x'; 3 * LINE_BYTES_MAX]);
        assert!(long.len() >= 3 * LINE_BYTES_MAX && lines.partial_line.is_empty());
    }
}
