//! Incremental reading of one task's output from its agent.

use std::time::{Duration, SystemTime};

use proffer_proto::access::Right;
use proffer_proto::output_labels;
use proffer_proto::v1::Task;
use proffer_proto::v1::agent::response::ReadFile;
use proffer_sdk::CallError;
use proffer_sdk::operator::{AgentClient, SandboxState, TaskRecord};
use proffer_units::format_duration;

use super::lines::LineFormatter;
use super::time_index::TimeIndex;
use super::{LogOptions, Selected};
use crate::commands::session::stdio::{Stream, WriteError, warn};
use crate::commands::{ClusterArgs, session, task_search};
use crate::exit::{Failure, FailureKind};
use crate::times::unix_milliseconds;

/// Size of one read.
const CHUNK_BYTES: u64 = 64 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A larger error of printed times is reported.
const UNCERTAINTY_MS_MAX: u64 = 1000;

/// An error while copying a task's output from its agent to this process's output.
#[derive(Debug)]
pub(super) enum CopyError {
    /// The message does not name the task, so that tasks with the same problem can be reported together.
    Read(Failure),
    Write(WriteError),
}

impl From<Failure> for CopyError {
    fn from(failure: Failure) -> Self {
        CopyError::Read(failure)
    }
}

/// The result of one pass over a task's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Idle,
    CaughtUp,
    /// A file has grown while it was read.
    Behind,
}

pub(super) struct TaskReader {
    pub(super) record: TaskRecord,
    cluster: ClusterArgs,
    options: LogOptions,
    agent: Option<AgentClient>,
    files: Vec<FileReader>,
}

impl TaskReader {
    pub(super) fn new(cluster: &ClusterArgs, options: &LogOptions, task: Selected) -> Self {
        let (sandbox, id) = (&task.record.sandbox_path, &task.record.task.task_id);
        let file = |(name, destination): (&str, Stream)| FileReader {
            description: format!("{name} of task {id}"),
            path: format!("{sandbox}/{name}"),
            index_path: format!("{sandbox}/.{name}.times"),
            // A task with a terminal has no `stderr`.
            is_optional: name == "stderr" && options.files().len() > 1,
            destination,
            formatter: LineFormatter::new(options, &task, name),
            index: TimeIndex::default(),
            indexed_bytes: 0,
            offset: None,
            has_read: false,
            has_gap: false,
            has_warned: false,
        };
        TaskReader {
            files: options.files().into_iter().map(file).collect(),
            record: task.record,
            cluster: cluster.clone(),
            options: options.clone(),
            agent: None,
        }
    }

    /// Returns true if the last call of [`Self::catch_up`] has succeeded.
    pub(super) fn is_connected(&self) -> bool {
        self.agent.is_some()
    }

    /// Prints each file up to its present end. After a failure, the next call resumes at the same place.
    pub(super) async fn catch_up(&mut self) -> Result<Progress, CopyError> {
        let mut agent = match self.agent.take() {
            Some(agent) => agent,
            None => self.connect().await?,
        };
        let mut progress = Progress::Idle;
        let mut position = 0;
        while let Some(file) = self.files.get_mut(position) {
            let offset = match file.offset {
                Some(offset) => Ok(offset),
                None => file.find_start(&mut agent, &self.options, &self.record).await,
            };
            match offset {
                Ok(offset) => progress = progress.max(file.catch_up(&mut agent, offset).await?),
                Err(failure) if failure.kind != FailureKind::NotFound => return Err(failure.into()),
                Err(_) if file.is_optional => {
                    self.files.remove(position);
                    continue;
                }
                Err(failure) => {
                    let state = task_search::describe_state(&self.record);
                    return Err(Failure::not_found(format!("{failure} (the task's state is {state})")).into());
                }
            }
            position += 1;
        }
        self.agent = Some(agent);
        Ok(progress)
    }

    /// Prints incomplete last lines, and fails if part of the output was lost.
    pub(super) fn finish(&mut self) -> Result<(), CopyError> {
        self.files.iter_mut().try_for_each(FileReader::flush)?;
        if let Some(loss) = describe_loss(&self.record.task).filter(|_| self.options.file.is_none()) {
            return Err(Failure::failed(loss).into());
        }
        match self.files.iter().any(|file| file.has_gap) {
            true => Err(Failure::failed("part of it was discarded before it could be read").into()),
            false => Ok(()),
        }
    }

    /// Connects to the task's agent, with a token that may read the task's files.
    async fn connect(&self) -> Result<AgentClient, Failure> {
        let (record, host) = (&self.record, session::host_of(&self.record));
        match record.sandbox {
            SandboxState::Collected => {
                return Err(Failure::not_found(format!(
                    "the sandbox on {host} was garbage-collected"
                )));
            }
            SandboxState::NeverCreated => {
                let state = task_search::describe_state(record);
                return Err(Failure::not_found(format!("the task never started ({state})")));
            }
            _ => {}
        }
        let tokens = session::agent_tokens(&self.cluster, &record.task);
        let agent = session::connect_to_agent(&self.cluster, record, &tokens).await?;
        if let Some(path) = &self.options.token_file {
            return agent.token(&session::read_token(path)?).map_err(session::agent_failure);
        }
        // Fetch the scoped token first: later, a denial would look like a missing file.
        tokens.token(Right::Read).await.map_err(session::token_failure)?;
        Ok(agent)
    }
}

/// Fails if the task's last status reports lost output.
pub(crate) fn check_loss(task: &Task) -> Result<(), Failure> {
    describe_loss(task).map_or(Ok(()), |loss| {
        Err(Failure::failed(format!("task {}: {loss}", task.task_id)))
    })
}

fn describe_loss(task: &Task) -> Option<String> {
    let mut statuses = task.statuses.iter();
    let bytes = statuses.find_map(|status| output_labels::count(status, output_labels::LOST_BYTES));
    bytes.map(output_labels::describe_loss)
}

/// Reads one sandbox file incrementally.
struct FileReader {
    description: String,
    path: String,
    index_path: String,
    is_optional: bool,
    destination: Stream,
    formatter: Option<LineFormatter>,
    index: TimeIndex,
    /// The size of the file before the index was last read.
    indexed_bytes: u64,
    /// The offset of the next read, once the start is known.
    offset: Option<u64>,
    /// True after the first successful read.
    has_read: bool,
    has_gap: bool,
    /// True after a warning about missing or inexact times.
    has_warned: bool,
}

impl FileReader {
    /// Returns the offset at which `--tail` and `--since` start. Fails if the file does not exist.
    async fn find_start(
        &mut self,
        agent: &mut AgentClient,
        options: &LogOptions,
        record: &TaskRecord,
    ) -> Result<u64, Failure> {
        let size = read(agent, &self.path, 0, 0).await?.size;
        let tail = match options.tail {
            Some(lines) => search_backwards(agent, &self.path, size, LastLines::new(lines)).await?,
            None => 0,
        };
        let has_older_output = |since: &SystemTime| size > 0 && record.started_at.is_none_or(|start| start < *since);
        let Some(since) = options.since.filter(has_older_output) else {
            return Ok(tail);
        };
        self.refresh_index(agent, size).await?;
        if self.index.is_empty() {
            return Ok(tail);
        }
        match self.index.offset_since(unix_milliseconds(since)) {
            None if !options.follow => Ok(size),
            offset => {
                let offset = offset.unwrap_or(size).min(size);
                Ok(tail.max(search_backwards(agent, &self.path, offset, LastLines::partial()).await?))
            }
        }
    }

    /// Reads the times of the first `size` bytes.
    async fn refresh_index(&mut self, agent: &mut AgentClient, size: u64) -> Result<(), Failure> {
        self.indexed_bytes = 0;
        with_timeout(self.index.refresh(agent, &self.index_path)).await?;
        self.indexed_bytes = size;
        if self.index.is_empty() {
            self.warn_once(
                "has no recorded times, so no line is left out for its age: an older agent started the task, \
                 it has a terminal, or it removed its time index",
            );
        }
        Ok(())
    }

    fn warn_once(&mut self, problem: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            warn(format_args!("{} {problem}", self.description));
        }
    }

    /// Copies from `offset` up to the present end of the file.
    async fn catch_up(&mut self, agent: &mut AgentClient, mut offset: u64) -> Result<Progress, CopyError> {
        let (start, mut end) = (offset, None);
        loop {
            self.offset = Some(offset);
            let chunk = read(agent, &self.path, offset, CHUNK_BYTES).await?;
            let end = *end.get_or_insert(chunk.size);
            if chunk.size < offset {
                self.flush()?;
                let file = &self.description;
                warn(format_args!("{file} was truncated; printing it from the start"));
                (offset, self.has_gap) = (0, true);
            } else if let Some(kept_from) = chunk.kept_from {
                self.flush()?;
                self.report_skipped(kept_from.saturating_sub(offset));
                offset = kept_from;
            } else if chunk.data.is_empty() && offset < chunk.size {
                let text = format!("the agent cannot read {} at offset {offset}", self.path);
                return Err(Failure::failed(text).into());
            } else {
                self.print(agent, &chunk, offset).await?;
                offset += chunk.data.len() as u64;
                (self.offset, self.has_read) = (Some(offset), true);
                match offset >= end || chunk.data.is_empty() {
                    true if offset < chunk.size => return Ok(Progress::Behind),
                    true if offset == start => return Ok(Progress::Idle),
                    true => return Ok(Progress::CaughtUp),
                    false => {}
                }
            }
        }
    }

    async fn print(&mut self, agent: &mut AgentClient, chunk: &ReadFile, offset: u64) -> Result<(), CopyError> {
        let has_timestamps = self.formatter.as_ref().is_some_and(LineFormatter::has_timestamps);
        if has_timestamps && !chunk.data.is_empty() && offset + chunk.data.len() as u64 > self.indexed_bytes {
            self.refresh_index(agent, chunk.size).await?;
        }
        let Some(formatter) = &mut self.formatter else {
            return self.destination.write(&chunk.data).map_err(CopyError::Write);
        };
        let lines = formatter.take(&chunk.data, offset, &self.index);
        if formatter.uncertainty_ms > UNCERTAINTY_MS_MAX {
            let error = format_duration(Duration::from_millis(formatter.uncertainty_ms));
            self.warn_once(&format!("has inexact times for its older lines: up to {error} early"));
        }
        self.destination.write(&lines).map_err(CopyError::Write)
    }

    /// Prints an incomplete line.
    fn flush(&mut self) -> Result<(), CopyError> {
        let mut line = Vec::new();
        if let Some(formatter) = &mut self.formatter {
            formatter.flush(&mut line);
        }
        self.destination.write(&line).map_err(CopyError::Write)
    }

    /// Reports bytes that log rotation has removed. Before the first read that is normal retention, and afterwards a gap.
    fn report_skipped(&mut self, bytes: u64) {
        let file = &self.description;
        match self.has_read {
            true => warn(format_args!(
                "{bytes} bytes of {file} were lost: they were removed before they were read"
            )),
            false => warn(format_args!("the oldest {bytes} bytes of {file} are no longer kept")),
        }
        self.has_gap |= self.has_read;
    }
}

async fn read(agent: &mut AgentClient, path: &str, offset: u64, length: u64) -> Result<ReadFile, Failure> {
    with_timeout(agent.read_file(path, offset, Some(length))).await
}

async fn with_timeout<T>(read: impl Future<Output = Result<T, CallError>>) -> Result<T, Failure> {
    match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(CallError::Rejected(text))) => Err(Failure::not_found(text)),
        Ok(Err(error)) => Err(session::token_failure(error)),
        Err(_) => Err(Failure::unreachable("the agent does not respond")),
    }
}

/// Returns the offset at which the last lines before `end` start.
async fn search_backwards(
    agent: &mut AgentClient,
    path: &str,
    mut end: u64,
    mut counter: LastLines,
) -> Result<u64, Failure> {
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES);
        let chunk = read(agent, path, begin, end - begin).await?;
        // Earlier data was rotated away, or the file has shrunk since its size was read.
        if let Some(kept_from) = chunk.kept_from.filter(|kept_from| *kept_from < end) {
            let chunk = read(agent, path, kept_from, end - kept_from).await?;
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

    /// Finds the start of a last line that has no newline yet.
    fn partial() -> Self {
        Self {
            remaining: 1,
            has_seen_last_byte: true,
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
