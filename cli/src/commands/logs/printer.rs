//! Printing of the output of several tasks, and the report of what could not be read.

use std::collections::BTreeMap;
use std::time::SystemTime;

use proffer_proto::v1::AgentId;
use proffer_sdk::operator::TaskRecord;

use super::LogOptions;
use super::cursor::Cursor;
use super::reader::{CopyError, TaskReader};
use crate::commands::session::stdio::{WriteError, warn};
use crate::commands::{ClusterArgs, abbreviated_list};
use crate::exit::{Failure, FailureKind};

/// A task whose output is printed.
pub(crate) struct Selected {
    /// The prefix of its lines.
    pub(crate) name: Option<String>,
    pub(crate) record: TaskRecord,
}

impl Selected {
    pub(super) fn unnamed(record: TaskRecord) -> Self {
        Selected { name: None, record }
    }
}

/// Prints the output of tasks. It continues after a task that cannot be read, and fails at the end.
pub(crate) struct Printer {
    pub(super) cluster: ClusterArgs,
    pub(super) options: LogOptions,
    pub(super) cursor: Option<Cursor>,
    /// A time before the first search.
    pub(super) created_at: SystemTime,
    /// For each problem, its kind and the ids of the tasks that have it.
    problems: BTreeMap<String, (FailureKind, Vec<String>)>,
    /// The result of the command, once it cannot continue.
    abort: Option<Result<(), Failure>>,
}

impl Printer {
    /// Must be called before the tasks are searched.
    pub(crate) fn new(cluster: &ClusterArgs, options: &LogOptions) -> Self {
        Printer {
            cluster: cluster.clone(),
            options: options.clone(),
            cursor: None,
            created_at: SystemTime::now(),
            problems: BTreeMap::new(),
            abort: None,
        }
    }

    pub(super) fn with_cursor(self, cursor: Option<Cursor>) -> Self {
        Printer { cursor, ..self }
    }

    /// Prints the present output of one task after another.
    pub(crate) async fn print(&mut self, tasks: impl IntoIterator<Item = Selected>) {
        // Each attempt to reach an agent can take seconds.
        let mut outages: BTreeMap<AgentId, String> = BTreeMap::new();
        for task in tasks {
            let mut reader = TaskReader::new(&self.cluster, &self.options, task);
            let agent = reader.record.task.agent_id.clone();
            let result = match outages.get(&agent) {
                Some(problem) => Err(Failure::unreachable(problem).into()),
                None => reader.catch_up().await.map(drop),
            };
            if let Err(CopyError::Read(failure)) = &result
                && failure.kind == FailureKind::Unreachable
            {
                outages.insert(agent, failure.message.clone());
            }
            self.complete(reader, result);
            if self.is_aborted() {
                return;
            }
        }
    }

    /// Finishes the output of a task, and records the result of reading it.
    pub(super) fn complete(&mut self, mut reader: TaskReader, result: Result<(), CopyError>) {
        match result.and(reader.finish()) {
            Ok(()) => {}
            Err(CopyError::Read(Failure { kind, message })) => {
                let (_, tasks) = self.problems.entry(message).or_insert((kind, Vec::new()));
                tasks.push(reader.record.task.task_id.value);
            }
            // A closed pipe, as with `| head`, counts as success.
            Err(CopyError::Write(WriteError::Closed)) => self.abort(Ok(())),
            Err(CopyError::Write(WriteError::Failed(failure))) => self.abort(Err(failure)),
        }
    }

    pub(super) fn abort(&mut self, result: Result<(), Failure>) {
        self.abort.get_or_insert(result);
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.abort.is_some()
    }

    /// Returns true if the output of a task was denied since the last call of [`Self::take_failures`].
    pub(super) fn has_denial(&self) -> bool {
        self.problems.values().any(|(kind, _)| *kind == FailureKind::Rejected)
    }

    /// Returns a failure for each problem since the last call.
    pub(super) fn take_failures(&mut self) -> Vec<Failure> {
        let failure = |(problem, (kind, tasks)): (String, (FailureKind, Vec<String>))| {
            let noun = if tasks.len() == 1 { "task" } else { "tasks" };
            let tasks = abbreviated_list(tasks.iter().map(String::as_str)).unwrap_or_default();
            Failure::new(kind, format!("cannot read all output of {noun} {tasks}: {problem}"))
        };
        std::mem::take(&mut self.problems).into_iter().map(failure).collect()
    }

    /// Returns the command's result. `completeness` is an error if the search may have missed tasks.
    pub(crate) fn finish(mut self, completeness: Result<(), Failure>) -> Result<(), Failure> {
        let mut failures = self.take_failures();
        match self.abort {
            Some(Ok(())) => return Ok(()),
            Some(Err(failure)) => failures.push(failure),
            None => failures.extend(completeness.err()),
        }
        let last = failures.pop();
        failures.into_iter().for_each(warn);
        last.map_or(Ok(()), Err)
    }
}
