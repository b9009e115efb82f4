//! `proffer logs`: prints and follows the output of a task.

use std::path::PathBuf;
use std::time::Duration;

use proffer_proto::access::Right;
use proffer_proto::output_labels;
use proffer_proto::v1::Task;
use proffer_sdk::CallError;
use proffer_sdk::operator::{AgentClient, AgentTokens, OperatorClient};

use super::session::stdio::{Stream, WriteError, warn};
use super::{ClusterArgs, OrFail, agents, all_tasks, is_active, session};
use crate::exit::{Failure, FailureKind};

/// Size of one read.
const CHUNK_BYTES: u64 = 64 * 1024;
/// Polling interval for a followed file.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between attempts to reach an agent while its task is followed.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for asking the master whether the task has ended; the request is then retried.
const TASK_STATE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct LogsArgs {
    /// Task: its id or a unique prefix of it.
    task: String,
    /// Framework of the task, if several frameworks have a task with this id.
    #[arg(long)]
    framework: Option<String>,
    #[command(flatten)]
    options: LogOptions,
}

/// Selects which of a task's output to print.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LogOptions {
    /// Keep printing new output. For a single task, stop when it has ended.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Print only standard output. By default the task's standard error is printed too, to standard error.
    #[arg(long, conflicts_with_all = ["stderr", "file"])]
    stdout: bool,
    /// Print only standard error, to standard output.
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print another file of the sandbox.
    #[arg(long, value_name = "PATH")]
    file: Option<String>,
    /// Start with the last LINES lines of each stream.
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u64>,
    /// File with the agent's token; needed only inside containers and for unauthenticated callers.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl LogOptions {
    /// The files to print, each with its destination.
    fn files(&self) -> Vec<(&str, Stream)> {
        match &self.file {
            Some(file) => vec![(file.as_str(), Stream::Stdout)],
            None if self.stderr => vec![("stderr", Stream::Stdout)],
            None if self.stdout => vec![("stdout", Stream::Stdout)],
            None => vec![("stdout", Stream::Stdout), ("stderr", Stream::Stderr)],
        }
    }
}

/// An error while copying a task's output from its agent to this process's output.
#[derive(Debug)]
pub(crate) enum CopyError {
    Read(Failure),
    Write(WriteError),
}

impl CopyError {
    /// Converts the error to the command's result. A closed output pipe, as with `| head`, counts as success.
    pub(crate) fn into_result(self) -> Result<(), Failure> {
        match self {
            CopyError::Read(failure) | CopyError::Write(WriteError::Failed(failure)) => Err(failure),
            CopyError::Write(WriteError::Closed) => Ok(()),
        }
    }
}

impl From<Failure> for CopyError {
    fn from(failure: Failure) -> Self {
        CopyError::Read(failure)
    }
}

/// Returns true if the task's sandbox is nested in that of a pod.
fn is_in_pod(task: &Task) -> bool {
    let statuses = task.statuses.iter().flat_map(|status| &status.container_status);
    let mut containers = statuses.flat_map(|status| &status.container_id);
    containers.any(|container| container.parent.is_some())
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &LogsArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let framework = args.framework.as_deref();
    let task = cluster.task(&mut operator, &args.task, framework).await?;
    let copied = copy(cluster, &task, &args.options, || false, Stream::write).await;
    copied.or_else(CopyError::into_result)
}

/// Passes the output of a task to `write`. If part of the output was lost, it prints a message, continues, and fails at
/// the end. While `is_known_active` returns true, it does not ask the masters whether the task has ended.
pub(crate) async fn copy(
    cluster: &ClusterArgs,
    task: &Task,
    args: &LogOptions,
    is_known_active: impl Fn() -> bool,
    mut write: impl FnMut(Stream, &[u8]) -> Result<(), WriteError>,
) -> Result<(), CopyError> {
    let mut operator = cluster.operator();
    let mut agent = connect_for_reading(cluster, &mut operator, task, args).await?;
    let executor = super::executor_id(task);
    let pod_subdirectory = if is_in_pod(task) {
        format!("tasks/{}/", task.task_id)
    } else {
        String::new()
    };
    let sandbox = format!(
        "/frameworks/{}/executors/{executor}/runs/latest/{pod_subdirectory}",
        task.framework_id
    );
    let mut readers = Vec::new();
    for (name, destination) in args.files() {
        let path = format!("{sandbox}{name}");
        let offset = match last_lines(&mut agent, &path, args.tail).await {
            // A task with a terminal has no `stderr`.
            Err(failure) if destination == Stream::Stderr && failure.kind == FailureKind::NotFound => continue,
            offset => offset?,
        };
        readers.push(FileReader {
            description: format!("{name} of task {}", task.task_id),
            path,
            destination,
            offset,
            has_read: false,
            has_gap: false,
        });
    }
    // While no master leads, the agent still serves the output.
    let mut operator = operator.timeout(TASK_STATE_TIMEOUT);
    let (mut is_outage_reported, mut is_agent_down) = (false, false);
    let mut task = task.clone();
    loop {
        // Checked before the files are read, so that the last output is not missed.
        let is_finished = match args.follow {
            true if is_known_active() => Ok(false),
            true => has_ended(&mut operator, &mut task).await,
            false => Ok(true),
        };
        let is_finished = match is_finished {
            Err(error) if error.is_rejection() => return Err(cluster.failure(error).into()),
            Err(error) => {
                if !std::mem::replace(&mut is_outage_reported, true) {
                    warn(format_args!(
                        "no leading master, so the end of the task will be noticed late ({error})"
                    ));
                }
                false
            }
            Ok(is_finished) => is_finished,
        };
        let is_behind = match catch_up(&mut readers, &mut agent, &mut write).await {
            // Tasks outlive a restart of their agent.
            Err(CopyError::Read(failure)) if failure.kind == FailureKind::Unreachable && !is_finished => {
                if !std::mem::replace(&mut is_agent_down, true) {
                    warn(format_args!(
                        "the agent of task {} does not respond; retrying",
                        task.task_id
                    ));
                }
                tokio::time::sleep(RECONNECT_INTERVAL).await;
                if let Ok(reconnected) = connect_for_reading(cluster, &mut operator, &task, args).await {
                    agent = reconnected;
                }
                continue;
            }
            is_behind => is_behind?,
        };
        is_agent_down = false;
        if is_finished {
            break;
        }
        if !is_behind {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
    }
    if args.file.is_none() {
        check_loss(&task)?;
    }
    match readers.iter().find(|reader| reader.has_gap) {
        Some(reader) => Err(Failure::failed(format!(
            "{} is incomplete: part of the file was discarded before it could be read",
            reader.description
        ))
        .into()),
        None => Ok(()),
    }
}

/// Connects to the task's agent, with a token that may read the task's files.
async fn connect_for_reading(
    cluster: &ClusterArgs,
    operator: &mut OperatorClient,
    task: &Task,
    args: &LogOptions,
) -> Result<AgentClient, Failure> {
    let tokens = session::agent_tokens(cluster, task);
    let agent = connect_to_agent(cluster, operator, task, &tokens).await?;
    if let Some(path) = &args.token_file {
        return agent.token(&session::read_token(path)?).map_err(session::agent_failure);
    }
    // Fetch the scoped token first: later, a denial would look like a missing file.
    tokens.token(Right::Read).await.map_err(session::token_failure)?;
    Ok(agent)
}

/// Copies each file up to its present end, and returns whether one has grown meanwhile.
async fn catch_up(
    readers: &mut [FileReader],
    agent: &mut AgentClient,
    write: &mut impl FnMut(Stream, &[u8]) -> Result<(), WriteError>,
) -> Result<bool, CopyError> {
    let mut is_behind = false;
    for reader in readers {
        is_behind |= reader.catch_up(agent, write).await?;
    }
    Ok(is_behind)
}

/// Fails if the task's last status reports lost output.
pub(crate) fn check_loss(task: &Task) -> Result<(), Failure> {
    let mut statuses = task.statuses.iter();
    match statuses.find_map(|status| output_labels::count(status, output_labels::LOST_BYTES)) {
        Some(bytes) => {
            let text = format!("task {}: {}", task.task_id, output_labels::describe_loss(bytes));
            Err(Failure::failed(text))
        }
        None => Ok(()),
    }
}

/// Reads one sandbox file incrementally.
struct FileReader {
    description: String,
    path: String,
    destination: Stream,
    offset: u64,
    /// True after the first successful read.
    has_read: bool,
    has_gap: bool,
}

impl FileReader {
    /// Copies up to the present end of the file, and returns whether the file has grown meanwhile.
    async fn catch_up(
        &mut self,
        agent: &mut AgentClient,
        write: &mut impl FnMut(Stream, &[u8]) -> Result<(), WriteError>,
    ) -> Result<bool, CopyError> {
        let mut end = None;
        loop {
            let chunk = agent.read_file(&self.path, self.offset, Some(CHUNK_BYTES)).await;
            let chunk = chunk.map_err(|error| read_failure(&self.path, error))?;
            let end = *end.get_or_insert(chunk.size);
            if chunk.size < self.offset {
                warn(format_args!(
                    "{} was truncated; printing it from the start",
                    self.description
                ));
                (self.offset, self.has_gap) = (0, true);
            } else if let Some(kept_from) = chunk.kept_from {
                self.skip_to(kept_from);
            } else if chunk.data.is_empty() && self.offset < chunk.size {
                let text = format!("the agent cannot read {} at offset {}", self.description, self.offset);
                return Err(Failure::failed(text).into());
            } else {
                self.offset += chunk.data.len() as u64;
                self.has_read = true;
                write(self.destination, &chunk.data).map_err(CopyError::Write)?;
                if chunk.data.is_empty() || self.offset >= end {
                    return Ok(self.offset < chunk.size);
                }
            }
        }
    }

    /// Skips bytes removed by log rotation. Before the first read that is normal retention; afterwards it is a gap.
    fn skip_to(&mut self, kept_from: u64) {
        let (bytes, file) = (kept_from.saturating_sub(self.offset), &self.description);
        match self.has_read {
            true => warn(format_args!(
                "{bytes} bytes of {file} were lost: they were removed before they were read"
            )),
            false => warn(format_args!("the oldest {bytes} bytes of {file} are no longer kept")),
        }
        self.has_gap |= self.has_read;
        self.offset = kept_from;
    }
}

pub(crate) async fn connect_to_agent(
    cluster: &ClusterArgs,
    operator: &mut OperatorClient,
    task: &Task,
    tokens: &AgentTokens,
) -> Result<AgentClient, Failure> {
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let agent = agents::registered(&agents, &task.agent_id)
        .ok_or_else(|| Failure::not_found(format!("the task's agent {} is not connected", task.agent_id)))?;
    let address = agents::address(agent);
    let connected = AgentClient::connect_with(&address, tokens.clone()).await;
    connected.map_err(|error| match error {
        CallError::Disconnected(cause) => Failure::unreachable(cause + &session::loopback_hint(agent)),
        error => session::token_failure(error),
    })
}

/// Returns the offset of the last `lines` lines, reading the file backwards, or 0 without a limit. Fails if the file
/// does not exist.
async fn last_lines(agent: &mut AgentClient, path: &str, lines: Option<u64>) -> Result<u64, Failure> {
    let read = async |agent: &mut AgentClient, offset, length| {
        let chunk = agent.read_file(path, offset, Some(length)).await;
        chunk.map_err(|error| read_failure(path, error))
    };
    let mut end = read(agent, 0, 0).await?.size;
    let Some(lines) = lines else { return Ok(0) };
    let mut counter = LastLines::new(lines);
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES);
        let chunk = read(agent, begin, end - begin).await?;
        // Earlier data was rotated away, or the file has shrunk since its size was read.
        if let Some(kept_from) = chunk.kept_from.filter(|kept_from| *kept_from < end) {
            let chunk = read(agent, kept_from, end - kept_from).await?;
            return Ok(kept_from + counter.find_in(&chunk.data).unwrap_or(0) as u64);
        }
        if chunk.kept_from.is_some() || chunk.data.is_empty() {
            return Ok(end);
        }
        if let Some(offset) = counter.find_in(&chunk.data) {
            return Ok(begin + offset as u64);
        }
        end = begin;
    }
    Ok(0)
}

/// Finds the start of the last lines in chunks that are read from the end of a file.
struct LastLines {
    /// Number of newlines still to skip.
    remaining: u64,
    /// True once the file's last byte was seen. A newline there does not start a line.
    has_seen_last_byte: bool,
}

impl LastLines {
    fn new(lines: u64) -> Self {
        Self {
            remaining: lines,
            has_seen_last_byte: false,
        }
    }

    /// Returns the offset in this chunk at which the lines start, if they start in it.
    fn find_in(&mut self, chunk: &[u8]) -> Option<usize> {
        for (offset, byte) in chunk.iter().enumerate().rev() {
            let is_last = !std::mem::replace(&mut self.has_seen_last_byte, true);
            if self.remaining == 0 {
                return Some(offset + 1);
            }
            if *byte == b'\n' && !is_last {
                self.remaining -= 1;
                if self.remaining == 0 {
                    return Some(offset + 1);
                }
            }
        }
        None
    }
}

/// Returns true if the task has ended, and refreshes `task`.
async fn has_ended(operator: &mut OperatorClient, task: &mut Task) -> Result<bool, CallError> {
    let mut tasks = all_tasks(operator.get_tasks().await?).into_iter();
    let Some(latest) = tasks.find(|other| other.task_id == task.task_id && other.framework_id == task.framework_id)
    else {
        // A new leader does not know an agent's tasks until the agent reregisters.
        return Ok(operator.incomplete().is_none());
    };
    *task = latest;
    Ok(!is_active(task))
}

fn read_failure(path: &str, error: CallError) -> Failure {
    let kind = if error.is_rejection() {
        FailureKind::NotFound
    } else {
        FailureKind::Unreachable
    };
    Failure::new(kind, format!("cannot read {path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last lines of a text that is read in chunks of `size`.
    fn last(text: &str, lines: u64, size: usize) -> &str {
        let mut counter = LastLines::new(lines);
        let mut end = text.len();
        while end > 0 {
            let begin = end.saturating_sub(size);
            if let Some(offset) = counter.find_in(&text.as_bytes()[begin..end]) {
                return &text[begin + offset..];
            }
            end = begin;
        }
        text
    }

    #[test]
    fn the_last_lines_are_found_however_they_are_read() {
        for size in 1..9 {
            for (text, lines, expected) in [
                ("one\ntwo\nthree\n", 1, "three\n"),
                ("one\ntwo\nthree\n", 2, "two\nthree\n"),
                ("one\ntwo\nthree\n", 9, "one\ntwo\nthree\n"),
                ("one\ntwo", 1, "two"),
                ("one\n\n\n", 2, "\n\n"),
                ("one\n", 0, ""),
                ("one", 0, ""),
                ("", 3, ""),
            ] {
                assert_eq!(last(text, lines, size), expected, "{text:?} {lines} {size}");
            }
        }
    }
}
