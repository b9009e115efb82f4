//! The subcommands, one module each, and the arguments and helpers that they share.

pub(crate) mod access;
pub(crate) mod agents;
mod archive;
pub(crate) mod attach;
pub(crate) mod context;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod frameworks;
#[cfg(feature = "jobs")]
pub(crate) mod job;
pub(crate) mod kill;
pub(crate) mod login;
pub(crate) mod logs;
pub(crate) mod maintenance;
mod maintenance_guard;
pub(crate) mod masters;
pub(crate) mod offers;
pub(crate) mod open;
mod own_framework;
#[cfg(feature = "services")]
pub(crate) mod package;
#[cfg(feature = "pool")]
pub(crate) mod pool;
pub(crate) mod quota;
pub(crate) mod reservations;
mod resources;
pub(crate) mod revocable;
pub(crate) mod roles;
pub(crate) mod run;
pub(crate) mod secret;
#[cfg(feature = "services")]
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod stats;
pub(crate) mod status;
#[cfg(feature = "streaming")]
pub(crate) mod stream;
pub(crate) mod task_search;
pub(crate) mod tasks;
pub(crate) mod terminal;
pub(crate) mod top;
pub(crate) mod volumes;
pub(crate) mod weights;
pub(crate) mod why;
#[cfg(any(feature = "services", feature = "jobs", feature = "streaming"))]
#[cfg_attr(not(any(feature = "services", feature = "streaming")), allow(dead_code))]
pub(crate) mod workload;

use std::io;
use std::path::Path;
use std::time::Duration;

use clap::error::ErrorKind;
use proffer_proto::access::Me;
use proffer_proto::v1::{Task, TaskState, master};
use proffer_sdk::operator::{AccessClient, GroupClient, GroupError, OperatorClient};
use proffer_sdk::state::{State, StateError};
use proffer_sdk::{CallError, Masters};

use crate::cluster_selection::ClusterSelection;
use crate::credentials::DEFAULT_MASTER;
use crate::exit::Failure;
use crate::output::{Format, Row, printable};

/// The resolved target cluster of a command.
#[derive(Debug, Clone)]
pub(crate) struct ClusterArgs {
    /// The masters, with the credential for them.
    pub(crate) master: Masters,
    /// Seconds to wait for a leading master.
    pub(crate) timeout: u64,
    /// The name of the context whose token is used.
    context: Option<String>,
    /// True if a flag or an environment variable selected the cluster.
    is_explicit: bool,
}

impl clap::Args for ClusterArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        ClusterSelection::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        ClusterSelection::augment_args(command)
    }
}

impl clap::FromArgMatches for ClusterArgs {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let selection = ClusterSelection::from_arg_matches(matches)?;
        let invalid = |failure: Failure| clap::Error::raw(ErrorKind::ValueValidation, printable(&failure.message));
        let (master, context) = selection.resolve().map_err(invalid)?;
        Ok(Self {
            master,
            timeout: selection.timeout,
            context,
            is_explicit: selection.is_explicit(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Output options of a list.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct OutputArgs {
    /// Output format.
    #[arg(long, short = 'o', value_parser = Format::parser(), default_value = "table")]
    pub(crate) output: Format,
    /// Refresh the list until Ctrl-C, every 2 seconds by default.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "2",
          value_parser = crate::times::parse_interval)]
    pub(crate) watch: Option<u64>,
}

/// The arguments of a command, and the cluster that it is sent to.
#[derive(Debug, clap::Args)]
pub(crate) struct OnCluster<A: clap::Args> {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) args: A,
}

/// The arguments of a list command without options of its own.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The arguments of a list command with options of its own.
#[derive(Debug, clap::Args)]
pub(crate) struct Listing<A: clap::Args> {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) args: A,
}

/// `--output` for a command that is not repeated with `--watch`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct FormatArgs {
    /// Output format.
    #[arg(long, short = 'o', value_parser = Format::parser(), default_value = "table")]
    pub(crate) output: Format,
}

/// `--output`, with `--json` as a shorthand for `-o json`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct FormatOrJsonArgs {
    #[command(flatten)]
    format: FormatArgs,
    /// The same as `-o json`.
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

impl FormatOrJsonArgs {
    pub(crate) fn get(&self) -> Format {
        if self.json { Format::Json } else { self.format.output }
    }
}

impl ClusterArgs {
    /// Selects these masters, whatever the current context is. `timeout` is in seconds.
    pub(crate) fn explicit(master: Masters, timeout: u64) -> Self {
        Self {
            master,
            timeout,
            context: None,
            is_explicit: true,
        }
    }

    pub(crate) fn operator(&self) -> OperatorClient {
        OperatorClient::new(self.master.clone()).timeout(Duration::from_secs(self.timeout))
    }

    /// Returns true if the current context, rather than a flag, selected masters on other machines.
    #[cfg_attr(
        not(any(feature = "services", feature = "jobs", feature = "streaming")),
        allow(dead_code)
    )]
    pub(crate) fn is_implicitly_remote(&self) -> bool {
        let is_local = self.master.addresses().iter().any(|address| address == DEFAULT_MASTER);
        self.context.is_some() && !self.is_explicit && !is_local
    }

    pub(crate) fn access(&self) -> AccessClient {
        AccessClient::new(self.master.clone()).timeout(Duration::from_secs(self.timeout))
    }

    pub(crate) fn group(&self) -> GroupClient {
        GroupClient::new(self.master.clone()).timeout(Duration::from_secs(self.timeout))
    }

    pub(crate) fn state(&self, namespace: impl Into<String>) -> State {
        State::of(self.master.clone(), namespace.into()).timeout(Duration::from_secs(self.timeout))
    }

    pub(crate) fn has_credential(&self) -> bool {
        matches!(self.master.credential(), Ok(Some(_)))
    }

    /// The caller's name and permissions.
    pub(crate) async fn whoami(&self) -> Result<Me, Failure> {
        self.access().whoami().await.or_fail(self)
    }

    /// Polls until the task has ended. Returns `None` if the master no longer lists it.
    pub(crate) async fn wait_for_end(&self, task: &Task) -> Result<Option<Task>, Failure> {
        let mut operator = self.operator();
        loop {
            let tasks = all_tasks(operator.get_tasks().await.or_fail(self)?);
            let is_same = |other: &Task| other.task_id == task.task_id && other.framework_id == task.framework_id;
            match tasks.into_iter().find(is_same) {
                Some(latest) if is_active(&latest) => tokio::time::sleep(Duration::from_millis(50)).await,
                ended => return Ok(ended),
            }
        }
    }

    /// Converts a call error to a failure with an exit code.
    pub(crate) fn failure(&self, error: CallError) -> Failure {
        match error {
            CallError::Rejected(text) => Failure::rejected(text),
            other => self.unreachable(other),
        }
    }

    /// Builds the failure for when no leading master of the credential's cluster responded.
    pub(crate) fn unreachable(&self, cause: impl std::fmt::Display) -> Failure {
        if self.master.have_key_mismatch() {
            let text = format!("{cause}; check the address, or get a new token and run `proffer login`");
            return Failure::rejected(text);
        }
        Failure::unreachable(format!(
            "no leading master answered at {} within {} s ({cause}){}",
            self.master,
            self.timeout,
            match self.master.to_string() == DEFAULT_MASTER {
                true =>
                    "; is one running there? `proffer dev` starts one; for another cluster use --master, or `proffer login --master HOST`",
                false => "",
            }
        ))
    }
}

/// Converts the error of a call to the masters to a failure with an exit code.
pub(crate) trait OrFail<T> {
    fn or_fail(self, cluster: &ClusterArgs) -> Result<T, Failure>;
}

impl<T> OrFail<T> for Result<T, CallError> {
    fn or_fail(self, cluster: &ClusterArgs) -> Result<T, Failure> {
        self.map_err(|error| cluster.failure(error))
    }
}

impl<T> OrFail<T> for Result<T, GroupError> {
    fn or_fail(self, cluster: &ClusterArgs) -> Result<T, Failure> {
        self.map_err(|error| match error {
            GroupError::Rejected(text) | GroupError::Refused(text) => Failure::rejected(text),
            GroupError::Unavailable(text) => cluster.unreachable(text),
            GroupError::Uncertain(_) => Failure::failed(format!("{error}; see `proffer masters ls`")),
        })
    }
}

impl<T> OrFail<T> for Result<T, StateError> {
    fn or_fail(self, cluster: &ClusterArgs) -> Result<T, Failure> {
        self.map_err(|error| match error {
            StateError::Unavailable(text) => cluster.unreachable(text),
            StateError::Unknown(_) => Failure::failed(error),
            _ => Failure::rejected(error),
        })
    }
}

/// Prints rows that came from the masters, and warns if they are incomplete.
pub(crate) fn print_list(args: &OutputArgs, rows: &[impl Row], operator: &OperatorClient) -> Result<(), Failure> {
    crate::output::print(args.output, rows)?;
    warn_incomplete(operator);
    Ok(())
}

/// Warns on standard error if the last response was incomplete, because agents are still reregistering after an
/// election.
pub(crate) fn warn_incomplete(operator: &OperatorClient) {
    if let Some(incomplete) = operator.incomplete() {
        eprintln!(
            "{} of {} agents have not reconnected yet, so this list is incomplete",
            incomplete.agents_missing, incomplete.agents
        );
    }
}

/// Parses a flag's `NAME=VALUE`.
pub(crate) fn name_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Percent-encodes a name for a path segment or a query value.
pub(crate) fn percent_encoded(name: &str) -> String {
    let encoded = name.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'-' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    encoded.collect()
}

/// Reads a text file, or standard input for `-`.
pub(crate) fn read_file_or_stdin(file: &Path) -> io::Result<String> {
    match file == Path::new("-") {
        true => io::read_to_string(io::stdin()),
        false => std::fs::read_to_string(file),
    }
}

/// Returns the id of a task's executor, which for a command task is the task's own id.
pub(crate) fn executor_id(task: &Task) -> &str {
    task.executor_id.as_ref().map_or(&task.task_id.value, |id| &id.value)
}

/// Returns the state without its prefix: `RUNNING` for `TASK_RUNNING`.
pub(crate) fn state_name(state: TaskState) -> &'static str {
    state.as_str_name().trim_start_matches("TASK_")
}

/// Returns true if the task is not in a terminal state.
pub(crate) fn is_active(task: &Task) -> bool {
    !proffer_sdk::is_terminal(task.state())
}

/// Every task that the master lists, active ones first.
pub(crate) fn all_tasks(tasks: master::response::GetTasks) -> Vec<Task> {
    [tasks.tasks, tasks.unreachable_tasks, tasks.completed_tasks].concat()
}

/// Returns the message for a name or id prefix that matches several objects. It lists the first eight.
fn describe_ambiguity(text: &str, objects: &str, matches: impl ExactSizeIterator<Item = String>) -> String {
    let (count, first) = (matches.len(), Vec::from_iter(matches.take(8)));
    format!("`{text}` matches {count} {objects}: {}", first.join(", "))
}

/// Lists the first five names, and counts the others. Returns `None` if there are none.
fn abbreviated_list<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = names.by_ref().take(5).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => (!first.is_empty()).then_some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
