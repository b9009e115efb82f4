//! The JSON bodies of the agent's endpoints `/files/outputs`, `/files/inputs` and `/files/results`, and the status
//! label of a task that never started.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The size limit of an encoded [`Manifest`].
pub const MANIFEST_BYTES_MAX: usize = 8 << 20;

/// The label of a terminal status whose task certainly never started: [`ABORTED`] or [`OVERLOADED`].
pub const NOT_STARTED: &str = "proffer/not-started";
/// The launch has failed, or was stopped, as by the task's time limit or a drain.
pub const ABORTED: &str = "aborted";
/// The agent has no capacity for the task until others finish.
pub const OVERLOADED: &str = "overloaded";

/// The value of [`NOT_STARTED`].
pub fn not_started(status: &crate::v1::TaskStatus) -> Option<&str> {
    crate::output_labels::value(status.labels.as_ref(), NOT_STARTED)
}

/// The files of a task's outputs, sorted by path. Its *digest* is the first [`Self::DIGEST_DIGITS`] hexadecimal digits
/// of the SHA-256 of its JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub files: Vec<OutputFile>,
}

impl Manifest {
    pub const DIGEST_DIGITS: usize = 16;

    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputFile {
    /// Relative to the sandbox.
    pub path: String,
    pub bytes: u64,
    /// `sha256:HEX`.
    pub checksum: String,
    pub is_executable: bool,
}

/// The request of `/files/inputs`.
#[derive(Debug, Serialize, Deserialize)]
pub struct InputRequest {
    /// The number of the task's inputs.
    pub count: u64,
    /// An input and its position. Without one, the request only queries the progress.
    pub input: Option<(u64, Input)>,
}

/// The outputs of another task, and the access to them.
#[derive(Serialize, Deserialize)]
pub struct Input {
    /// The destination, relative to the directory of the inputs.
    pub directory: String,
    /// The `host:port` of the other task's agent.
    pub address: String,
    /// The id of that agent's certificate. Without it, the connection has no TLS.
    pub certificate: Option<String>,
    /// A scoped token that may read the other task's sandbox.
    pub token: Option<String>,
    /// The virtual path of that sandbox.
    pub sandbox: String,
    /// The digest of its manifest, if the scheduler knows it.
    pub manifest: Option<String>,
}

impl std::fmt::Debug for Input {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Input({} at {})", self.sandbox, self.address)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct InputResponse {
    /// The number of complete inputs, which is the position of the next one.
    pub received: u64,
    pub problem: Option<InputProblem>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputProblem {
    /// The outputs were removed, have changed, or were never recorded.
    Gone(String),
    /// Another attempt may succeed.
    Unavailable(String),
}

/// The request of `/files/results`, which concerns one framework.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResultsRequest {
    /// For each group, the seconds from now for which it is kept. 0 leaves it to garbage collection.
    pub leases: BTreeMap<String, u64>,
    /// The groups whose sandboxes are removed at once.
    pub remove: Vec<String>,
    /// The ids of the tasks whose sandboxes are removed at once. Agents before 0.1.4 ignore this and `list`.
    pub discard: BTreeSet<String>,
    /// The groups whose tasks with outputs are listed.
    pub list: BTreeSet<String>,
    /// The tasks whose outputs are checked, by id, with the digests of their manifests.
    pub check: BTreeMap<String, Option<String>>,
    /// The roles whose space is checked. Only schedulers before 0.1.4 ask.
    pub roles: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResultsResponse {
    /// The framework's groups after the request.
    pub groups: BTreeMap<String, Group>,
    pub removed_bytes: u64,
    /// For each listed group, the ids of its tasks with outputs.
    pub tasks: BTreeMap<String, Vec<String>>,
    /// The checked tasks whose outputs are gone or have changed.
    pub lost: BTreeSet<String>,
    /// The checked roles whose tasks with outputs are refused.
    pub full_roles: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub role: String,
    pub bytes: u64,
    /// The rest of its lease.
    pub seconds: u64,
}
