//! The outputs of tasks: the files that a step lists in `outputs`. They stay in the tasks' sandboxes.
//!
//! The scheduler reads them from the agent on behalf of the API client. The client may be unable to read them itself:
//! it gets a scoped token only for a task that the masters still list.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::v1::FileInfo;
use proffer_sdk::operator::{AgentClient, AgentTokens};
use proffer_sdk::{CallError, Masters};
use serde::{Deserialize, Serialize};

use crate::request::RequestError;

/// The size of the chunks in which a file is returned. A shorter chunk is the last.
pub const CHUNK_BYTES: usize = 4 << 20;

/// The limit on the files and directories of one task. It is below the 10,000 at which an agent truncates a listing.
const ENTRIES_MAX: usize = 5000;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A step that declares outputs.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepOutputs {
    pub name: String,
    /// True if the step's tasks have indices: it is a task array, or a gang (tasks that are launched together).
    pub is_indexed: bool,
    /// The indices of the tasks that have succeeded.
    pub succeeded: Vec<u32>,
    /// The indices of the other tasks, except those of a skipped step.
    pub incomplete: Vec<u32>,
}

/// The outputs of one task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaskOutputs {
    /// Maps each file's path in the sandbox to whether the file is executable.
    pub files: BTreeMap<String, bool>,
    /// The declared outputs that do not exist.
    pub missing: Vec<String>,
}

/// The sandbox of a task that has succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Sandbox {
    pub(crate) address: String,
    pub(crate) agent_id: String,
    pub(crate) framework_id: String,
    pub(crate) task_id: String,
    pub(crate) outputs: Vec<String>,
}

impl Sandbox {
    pub(crate) async fn list(&self, masters: &Masters) -> Result<TaskOutputs, RequestError> {
        self.with_timeout(async {
            let mut agent = self.connect(masters).await?;
            let root = agent.list_files(&self.path("")).await.map_err(|error| match error {
                CallError::Rejected(reason) => RequestError::Conflict(format!(
                    "the agent has removed the task's sandbox, or does not serve it ({reason})"
                )),
                error => self.error(error),
            })?;
            let (mut outputs, mut pending) = (TaskOutputs::default(), Vec::new());
            for output in &self.outputs {
                let siblings = match output.rsplit_once('/') {
                    None => root.clone(),
                    Some((parent, _)) => match agent.list_files(&self.path(parent)).await {
                        Err(CallError::Rejected(_)) => Vec::new(),
                        listed => listed.map_err(|error| self.error(error))?,
                    },
                };
                match siblings.into_iter().find(|entry| entry.path == self.path(output)) {
                    Some(entry) => pending.push(entry),
                    None => outputs.missing.push(output.clone()),
                }
            }
            self.walk(&mut agent, pending, &mut outputs).await?;
            Ok(outputs)
        })
        .await
    }

    /// Adds files and the contents of directories. A symlink counts as a file, and the agent resolves it when it is read.
    async fn walk(
        &self,
        agent: &mut AgentClient,
        mut pending: Vec<FileInfo>,
        outputs: &mut TaskOutputs,
    ) -> Result<(), RequestError> {
        let (root, mut count) = (self.path(""), 0);
        while let Some(entry) = pending.pop() {
            count += 1;
            if count + pending.len() > ENTRIES_MAX {
                return Err(RequestError::Conflict(format!(
                    "the outputs have more than {ENTRIES_MAX} files and directories; let the task write an archive"
                )));
            }
            match entry.mode() & 0o170_000 {
                0o040_000 => pending.extend(agent.list_files(&entry.path).await.map_err(|error| self.error(error))?),
                kind => {
                    let path = entry.path.strip_prefix(&root).unwrap_or(&entry.path).to_owned();
                    outputs
                        .files
                        .insert(path, kind == 0o100_000 && entry.mode() & 0o100 != 0);
                }
            }
        }
        Ok(())
    }

    /// Reads up to [`CHUNK_BYTES`] of a file that is, or is within, a declared output.
    pub(crate) async fn read(&self, masters: &Masters, file: &str, offset: u64) -> Result<Vec<u8>, RequestError> {
        let is_within = |output: &String| std::path::Path::new(file).starts_with(output);
        if file.split('/').any(|name| name == "..") || !self.outputs.iter().any(is_within) {
            return Err(Rejection::new("path", "is not an output", "a path within the step's `outputs`").into());
        }
        self.with_timeout(async {
            let (mut agent, path, mut data) = (self.connect(masters).await?, self.path(file), Vec::new());
            loop {
                let (start, length) = (offset.saturating_add(data.len() as u64), CHUNK_BYTES - data.len());
                let part = agent.read_file(&path, start, Some(length as u64)).await;
                let part = part.map_err(|error| self.error(error))?;
                if part.kept_from.is_some() {
                    return Err(RequestError::Conflict(
                        "cannot read the output file: log rotation has removed a part of it".to_owned(),
                    ));
                }
                data.extend_from_slice(&part.data);
                if part.data.is_empty() || data.len() >= CHUNK_BYTES || start + part.data.len() as u64 >= part.size {
                    return Ok(data);
                }
            }
        })
        .await
    }

    fn path(&self, file: &str) -> String {
        let (framework_id, task_id) = (&self.framework_id, &self.task_id);
        format!("/frameworks/{framework_id}/executors/{task_id}/runs/latest/{file}")
    }

    async fn connect(&self, masters: &Masters) -> Result<AgentClient, RequestError> {
        let tokens = AgentTokens::new(masters, self.agent_id.as_str().into());
        let tokens = tokens.within(&self.framework_id.as_str().into(), &self.task_id.as_str().into());
        let connected = AgentClient::connect_with(&self.address, tokens).await;
        connected.map_err(|error| self.error(error))
    }

    async fn with_timeout<T>(&self, read: impl Future<Output = Result<T, RequestError>>) -> Result<T, RequestError> {
        let expired = |_| self.error(CallError::Disconnected("timed out".to_owned()));
        tokio::time::timeout(TIMEOUT, read).await.map_err(expired)?
    }

    fn error(&self, error: CallError) -> RequestError {
        match error {
            CallError::Rejected(reason) => RequestError::Conflict(reason.replace(&self.path(""), "")),
            CallError::NotSubscribed(reason) | CallError::Disconnected(reason) => {
                RequestError::Unavailable(format!("the agent at {} does not respond: {reason}", self.address))
            }
        }
    }
}
