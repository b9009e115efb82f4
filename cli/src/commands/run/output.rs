//! Copying of the task's output, with backpressure.
//!
//! The agent streams the files `stdout` and `stderr` of the task's sandbox until the container has ended. This process
//! acknowledges the offset up to which it has written the output, and the agent does not delete anything after that
//! offset. So a broken stream can resume where it stopped, also after a restart of the agent.

use std::time::Duration;

use proffer_http::client::{self, ClientError, Request};
use proffer_http::tls::Connector;
use proffer_proto::access::Right;
use proffer_proto::v1::ContainerId;
use proffer_sdk::CallError;
use proffer_sdk::operator::AgentTokens;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::scheduler::TaskLocation;
use crate::commands::session::stdio::{Stream, WriteError, warn};

/// After the agent has been unreachable for this long, a warning is printed, or the copy is abandoned if the task has
/// terminated.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Idle time after which the stream is reopened, because a dead connection looks idle too.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest time between acknowledgements. The agent keeps unacknowledged output only under a lease of one minute,
/// which each acknowledgement renews.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// This many new bytes trigger an immediate acknowledgement. Fewer bytes are acknowledged after
/// [`ACKNOWLEDGEMENT_DELAY`].
const ACKNOWLEDGEMENT_BYTES: u64 = 64 << 10;
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(250);
/// The shortest time between acknowledgements, because each one opens a new connection.
const ACKNOWLEDGEMENT_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Size limit of an error response.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// The address of the task's agent, and the credentials for it.
#[derive(Debug, Clone)]
pub(super) struct AgentEndpoint {
    pub(super) address: String,
    pub(super) tokens: AgentTokens,
    /// The token from the agent's token file. It is used if the masters issue no short-lived tokens for this agent.
    pub(super) token: Option<String>,
}

/// Result of copying output.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct CopyResult {
    pub(super) bytes: u64,
    /// True if part of the output was lost, and a warning about it was printed.
    pub(super) has_loss: bool,
}

/// One output stream of a task.
#[derive(Clone)]
pub(super) struct OutputStream {
    endpoint: AgentEndpoint,
    path: String,
    stream: Stream,
    /// The offset of the next byte.
    offset: watch::Sender<u64>,
    has_task_ended: watch::Receiver<bool>,
}

/// The reason that a stream ended early.
enum StreamError {
    Write(WriteError),
    /// The output before this offset was removed.
    Gap(u64),
    /// The agent has no such file, or does not serve it.
    Rejected(String),
    /// A retry may succeed.
    Disconnected(String),
}

impl From<ClientError> for StreamError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Impossible(_) => StreamError::Rejected(error.to_string()),
            error => StreamError::Disconnected(error.to_string()),
        }
    }
}

impl From<CallError> for StreamError {
    fn from(error: CallError) -> Self {
        match error.is_rejection() {
            true => StreamError::Rejected(error.to_string()),
            false => StreamError::Disconnected(error.to_string()),
        }
    }
}

/// The body of a response with status 410 (Gone): the first offset that the agent still has.
#[derive(serde::Deserialize)]
struct GoneResponse {
    kept_from: u64,
}

impl OutputStream {
    pub(super) fn new(
        location: &TaskLocation,
        container: &ContainerId,
        stream: Stream,
        endpoint: AgentEndpoint,
        has_task_ended: watch::Receiver<bool>,
    ) -> Self {
        let run = match container.value.as_str() {
            "" => "latest",
            id => id,
        };
        OutputStream {
            endpoint,
            path: format!(
                "/frameworks/{}/executors/{}/runs/{run}/{stream}",
                location.framework_id, location.task_id
            ),
            stream,
            offset: watch::Sender::new(0),
            has_task_ended,
        }
    }

    /// Copies until the container has ended, and prints a message for each loss.
    pub(super) async fn copy(self) -> Result<CopyResult, WriteError> {
        // A separate Tokio task, because the lease must be renewed while a write blocks. Dropping the set aborts it.
        let mut acknowledger = JoinSet::new();
        acknowledger.spawn(self.clone().acknowledge());
        let (stream, address) = (self.stream, &self.endpoint.address);
        let mut has_loss = false;
        // Start of the current outage, and whether it was reported.
        let mut outage = None;
        loop {
            let followed = match self.open().await {
                Ok(response) => {
                    outage = None;
                    self.follow(response).await
                }
                Err(error) => Err(error),
            };
            let reason = match followed {
                Ok(()) => break,
                Err(StreamError::Write(error)) => return Err(error),
                Err(StreamError::Gap(kept_from)) => {
                    let bytes = kept_from.saturating_sub(self.offset.send_replace(kept_from));
                    warn(format_args!(
                        "{bytes} bytes of {stream} were lost: they were removed before they were read"
                    ));
                    has_loss = true;
                    continue;
                }
                Err(StreamError::Rejected(reason)) => reason,
                Err(StreamError::Disconnected(reason)) => {
                    let (since, is_reported) = outage.get_or_insert((Instant::now(), false));
                    let is_overdue = since.elapsed() > AGENT_TIMEOUT;
                    let reason = format!("the agent at {address} does not respond ({reason})");
                    if !is_overdue || !*self.has_task_ended.borrow() {
                        if is_overdue && !std::mem::replace(is_reported, true) {
                            warn(format_args!("waiting for {stream}: {reason}"));
                        }
                        sleep(if is_overdue {
                            10 * RETRY_INTERVAL
                        } else {
                            RETRY_INTERVAL
                        })
                        .await;
                        continue;
                    }
                    reason
                }
            };
            warn(format_args!("the rest of {stream} is missing: {reason}"));
            has_loss = true;
            break;
        }
        let bytes = self.offset();
        Ok(CopyResult { bytes, has_loss })
    }

    fn offset(&self) -> u64 {
        *self.offset.borrow()
    }

    async fn follow(&self, mut response: client::Stream) -> Result<(), StreamError> {
        loop {
            let reopen = async {
                sleep(IDLE_TIMEOUT).await;
                self.open().await
            };
            tokio::select! {
                biased;
                bytes = response.next() => {
                    let Some(bytes) = bytes? else { return Ok(()) };
                    self.stream.write(&bytes).map_err(StreamError::Write)?;
                    self.offset.send_modify(|offset| *offset += bytes.len() as u64);
                }
                reopened = reopen => match reopened {
                    // The old connection may still be alive while no master can issue a token for a new one.
                    Err(StreamError::Disconnected(_)) if !*self.has_task_ended.borrow() => {}
                    reopened => response = reopened?,
                },
            }
        }
    }

    async fn open(&self) -> Result<client::Stream, StreamError> {
        let connector = self.endpoint.tokens.connector().await?;
        let route = format!("/files/follow?path={}&offset={}&exact=true", self.path, self.offset());
        let mut response = self.request("GET", route, connector).await?.open().await?;
        let status = response.status;
        if status.is_success() {
            return Ok(response);
        }
        let body = response.rest(ERROR_BYTES_MAX).await?;
        let reason = format!("{status}: {}", String::from_utf8_lossy(&body));
        Err(match (status.as_u16(), serde_json::from_slice(&body)) {
            (410, Ok(GoneResponse { kept_from })) => StreamError::Gap(kept_from),
            // The scoped token may have expired, or the agent may not know the masters' key yet.
            (401 | 500.., _) => StreamError::Disconnected(reason),
            _ => StreamError::Rejected(reason),
        })
    }

    /// Reports the offset to the agent until it is aborted. A failure only lets the lease expire, and any loss then shows as a gap.
    async fn acknowledge(self) {
        let mut progress = self.offset.subscribe();
        let (mut acknowledged, mut connector) = (0, None);
        loop {
            let _ = timeout(RENEWAL_INTERVAL, progress.wait_for(|offset| *offset > acknowledged)).await;
            let step = acknowledged + ACKNOWLEDGEMENT_BYTES;
            let _ = timeout(ACKNOWLEDGEMENT_DELAY, progress.wait_for(|offset| *offset >= step)).await;
            let offset = self.offset();
            if connector.is_none() {
                connector = self.endpoint.tokens.connector().await.ok();
            }
            let sent = async {
                let route = format!("/files/acknowledge?path={}&offset={offset}", self.path);
                let request = self.request("POST", route, connector.clone()?).await.ok()?;
                // The agent refuses a POST without a content type.
                let response = request.json(&()).within(RENEWAL_INTERVAL).send().await.ok()?;
                response.status.is_success().then_some(())
            };
            if sent.await.is_some() {
                acknowledged = offset;
                sleep(ACKNOWLEDGEMENT_INTERVAL_MIN).await;
            } else {
                connector = None;
                sleep(10 * RETRY_INTERVAL).await;
            }
        }
    }

    async fn request(
        &self,
        method: &'static str,
        route: String,
        connector: Option<Connector>,
    ) -> Result<Request, CallError> {
        let AgentEndpoint { address, tokens, token } = &self.endpoint;
        let token = match token {
            Some(token) => Some(token.clone()),
            None => tokens.token(Right::Read).await?,
        };
        let request = Request::new(method, address, route).over(connector);
        Ok(match token {
            Some(token) => request.token(&token),
            None => request,
        })
    }
}
