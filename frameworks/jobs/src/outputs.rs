//! The outputs of tasks: the files that a step lists in `outputs`. They stay in the tasks' sandboxes, and each agent
//! records their sizes and checksums in a *manifest*. The scheduler stores only its digest.
//!
//! The scheduler reads outputs from the agent on behalf of the API client, which then needs no route to the agents.

mod agent;
pub(crate) mod inputs;
pub(crate) mod ledger;
mod results;

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::results::Manifest;
use proffer_proto::v1::{FileInfo, TaskStatus};
use proffer_sdk::internal::RequestError;
use proffer_sdk::operator::AgentClient;
use proffer_sdk::{CallError, Masters};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::agent::{Endpoints, TIMEOUT, sandbox_path};

pub(crate) use self::agent::KnownAgent;
pub(crate) use self::results::{Removal, call_agents, lost};

/// The size of the chunks in which a file is returned. A shorter chunk is the last.
pub const CHUNK_BYTES: usize = 4 << 20;

/// The limit on the files and directories of a task without a manifest. It is below the 10,000 at which an agent truncates a listing.
const ENTRIES_MAX: usize = 5000;

/// A step that declares outputs.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskOutputs {
    /// Maps each file's path in the sandbox to whether the file is executable.
    pub files: BTreeMap<String, bool>,
    /// The declared outputs that do not exist.
    pub missing: Vec<String>,
    /// Maps each file's path to its size and its checksum `sha256:HEX`. It is empty if the task's agent was of an older
    /// release.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "BTreeMap<String, Vec<serde_json::Value>>"))]
    pub recorded: BTreeMap<String, (u64, String)>,
}

/// The outcome of `job clean`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Cleaned {
    /// The run's id.
    pub id: String,
    pub bytes: u64,
    /// The agents on which results may remain.
    pub problems: Vec<String>,
}

/// The results that agents keep for the roles that the caller may list.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct KeptResults {
    /// Their size on all agents. A role's size does not include the roles below it.
    pub bytes_by_role: BTreeMap<String, u64>,
    /// The ids of the runs with results on the requested agent, newest first.
    pub runs: Vec<String>,
}

/// The digest of the manifest that a terminal status reports.
pub(crate) fn manifest(status: &TaskStatus) -> Option<String> {
    let digest = proffer_proto::results::manifest(status).filter(|digest| digest.len() == Manifest::DIGEST_DIGITS);
    digest.map(str::to_owned)
}

/// The sandbox of a task that has succeeded.
#[derive(Debug)]
pub(crate) struct Sandbox {
    pub(crate) address: String,
    pub(crate) agent_id: String,
    pub(crate) framework_id: String,
    pub(crate) task_id: String,
    pub(crate) outputs: Vec<String>,
    /// The digest of its manifest.
    pub(crate) manifest: Option<String>,
}

impl Sandbox {
    pub(crate) async fn list(&self, masters: &Masters) -> Result<TaskOutputs, RequestError> {
        let response = self.endpoints(masters).request(("GET", "outputs"), None, TIMEOUT).await;
        let response = response.map_err(|error| self.error(error))?;
        match response.status.as_u16() {
            200 => {}
            404 | 410 if self.manifest.is_none() => return self.list_unrecorded(masters).await,
            410 => return Err(RequestError::conflict(format!("they are gone: {}", response.text()))),
            _ => return Err(self.error(CallError::Rejected(response.text()))),
        }
        let digest = proffer_units::hex(&Sha256::digest(&response.body));
        let is_intact = self
            .manifest
            .as_ref()
            .is_none_or(|expected| digest.starts_with(expected));
        let manifest = response.json::<Manifest>().ok().filter(|_| is_intact);
        let manifest = manifest.ok_or_else(|| RequestError::conflict("their manifest has changed".to_owned()))?;
        let mut outputs = TaskOutputs::default();
        for file in manifest.files {
            outputs.files.insert(file.path.clone(), file.is_executable);
            outputs.recorded.insert(file.path, (file.bytes, file.checksum));
        }
        Ok(outputs)
    }

    /// Lists the outputs of a task that has no manifest, because its agent was of an older release.
    async fn list_unrecorded(&self, masters: &Masters) -> Result<TaskOutputs, RequestError> {
        self.with_timeout(async {
            let mut agent = self.connect(masters).await?;
            let root = agent.list_files(&self.path("")).await.map_err(|error| match error {
                CallError::Rejected(reason) => RequestError::conflict(format!(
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
                return Err(RequestError::conflict(format!(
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
                    return Err(RequestError::conflict(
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
        format!("{}/{file}", sandbox_path(&self.framework_id, &self.task_id))
    }

    fn endpoints(&self, masters: &Masters) -> Endpoints {
        Endpoints::new(
            masters,
            (&self.agent_id, &self.address),
            &self.framework_id,
            &self.task_id,
        )
    }

    async fn connect(&self, masters: &Masters) -> Result<AgentClient, RequestError> {
        let connected = AgentClient::connect_with(&self.address, self.endpoints(masters).tokens).await;
        connected.map_err(|error| self.error(error))
    }

    async fn with_timeout<T>(&self, read: impl Future<Output = Result<T, RequestError>>) -> Result<T, RequestError> {
        let expired = |_| self.error(CallError::Disconnected("timed out".to_owned()));
        tokio::time::timeout(TIMEOUT, read).await.map_err(expired)?
    }

    fn error(&self, error: CallError) -> RequestError {
        match error {
            CallError::Rejected(reason) => RequestError::conflict(reason.replace(&self.path(""), "")),
            CallError::NotSubscribed(reason) | CallError::Disconnected(reason) => {
                RequestError::unavailable(format!("the agent at {} does not respond: {reason}", self.address))
            }
        }
    }
}
