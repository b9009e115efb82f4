//! Uploads: archives that a scheduler sends directly to the agent of a task.
//!
//! 1. The scheduler launches a task with [`artifact`] among its URIs.
//! 2. Unless the archive is in its cache, the agent reports `TASK_STARTING`, and repeats that every 10 seconds while no
//!    data arrives.
//! 3. The scheduler answers each such update with [`Destination::send`]. A failed transfer resumes at the next update.
//! 4. The agent verifies the checksum, and extracts the archive into the sandbox. The task fails to start after two
//!    minutes without data.

use std::path::Path;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_http::client::Request;
use proffer_proto::access::Right;
use proffer_proto::v1::command_info::Uri;
use proffer_proto::v1::{AgentId, FrameworkId, TaskId};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::sync::Semaphore;

use crate::calls::CallError;
use crate::masters::Masters;
use crate::operator::AgentTokens;

/// The size limit of an archive that the bundled schedulers accept.
pub const BYTES_MAX: u64 = 256 << 20;

const CHUNK_BYTES: u64 = 4 << 20;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits the chunks in memory, however many agents wait.
static CHUNK_PERMITS: Semaphore = Semaphore::const_new(16);

/// Returns the artifact for a `.tar.gz` file with a checksum of the form `sha256:HEX`. With `cache`, the agent keeps it
/// for other tasks of the same framework and role.
pub fn artifact(checksum: &str, cache: bool) -> Uri {
    Uri {
        value: "upload:///files.tar.gz".to_owned(),
        checksum: Some(checksum.to_owned()),
        cache: Some(cache),
        ..Uri::default()
    }
}

/// A failed transfer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UploadError {
    /// The archive is missing or unreadable.
    #[error("failed to read the upload: {0}")]
    Archive(#[from] std::io::Error),
    /// The masters or the agent denied the transfer.
    #[error("the upload was rejected: {0}")]
    Rejected(String),
    /// A retry may succeed.
    #[error("failed to send the upload: {0}")]
    Unavailable(String),
}

impl From<CallError> for UploadError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Rejected(reason) => Self::Rejected(reason),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

/// The sandbox of a command task that may be waiting for an upload.
#[derive(Debug, Clone)]
pub struct Destination {
    address: String,
    route: String,
    tokens: AgentTokens,
    token: Option<String>,
}

impl Destination {
    /// `address` is the agent's `host:port`. The credential of `masters` must own the framework, or have the permission
    /// `exec` for the task's role.
    pub fn new(masters: &Masters, address: &str, agent: &AgentId, framework: &FrameworkId, task: &TaskId) -> Self {
        let sandbox = format!("/frameworks/{framework}/executors/{task}/runs/latest");
        let encoded = utf8_percent_encode(&sandbox, NON_ALPHANUMERIC);
        Self {
            address: address.to_owned(),
            route: format!("/files/upload?path={encoded}"),
            tokens: AgentTokens::new(masters, agent.clone()).within(framework, &task.value.as_str().into()),
            token: None,
        }
    }

    /// Authenticates with the agent's own token instead of a short-lived scoped token from the masters.
    #[must_use]
    pub fn token(mut self, token: Option<String>) -> Self {
        self.token = token;
        self
    }

    /// Sends the part of the archive that the agent lacks. Does nothing if the task is not waiting for an upload.
    ///
    /// # Errors
    /// Fails if the archive cannot be read, or the agent does not accept it.
    pub async fn send(&self, archive: &Path) -> Result<(), UploadError> {
        let Some(mut offset) = self.put("", Vec::new()).await? else {
            return Ok(());
        };
        let mut file = tokio::fs::File::open(archive).await?;
        let length = file.metadata().await?.len();
        while offset < length {
            let _permit = CHUNK_PERMITS.acquire().await;
            let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
            file.seek(std::io::SeekFrom::Start(offset)).await?;
            file.read_exact(&mut chunk).await?;
            match self.put(&format!("&offset={offset}&length={length}"), chunk).await? {
                Some(received) if received > offset => offset = received,
                // The task was killed, or another sender has finished.
                _ => break,
            }
        }
        Ok(())
    }

    /// Returns the number of bytes that the agent has, or `None` if the task is not waiting.
    async fn put(&self, query: &str, chunk: Vec<u8>) -> Result<Option<u64>, UploadError> {
        #[derive(serde::Deserialize)]
        struct Response {
            received: u64,
        }
        let unavailable = |reason: String| UploadError::Unavailable(format!("agent at {}: {reason}", self.address));
        let mut request = Request::new("PUT", &self.address, format!("{}{query}", self.route))
            .over(self.tokens.connector().await?)
            .within(CHUNK_TIMEOUT)
            .bytes(chunk);
        let token = match &self.token {
            Some(token) => Some(token.clone()),
            None => self.tokens.token(Right::Exec).await?,
        };
        if let Some(token) = token {
            request = request.token(&token);
        }
        let response = request.send().await.map_err(|error| unavailable(error.to_string()))?;
        match response.status.as_u16() {
            200 => {
                let parsed = response.json::<Response>();
                Ok(Some(parsed.map_err(|error| unavailable(error.to_string()))?.received))
            }
            404 | 409 => Ok(None),
            // The scoped token may have expired.
            401 | 408 | 500.. => Err(unavailable(response.text().to_string())),
            _ => Err(UploadError::Rejected(response.text().to_string())),
        }
    }
}
