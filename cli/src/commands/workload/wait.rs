//! The one wait of the workload commands. The scheduler decides when a change is done; this only polls and reports.

use std::time::Duration;

use proffer_control_api::changes::{ChangeRecord, ChangeState, Verdict, Verdicts};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

use super::client::SchedulerClient;
use super::unexpected;
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

/// The range of the polling interval. A status can have hundreds of kilobytes, so a long wait polls less often.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A wait fails if the masters or the scheduler are unavailable for this long, even if it has more time.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// The result of one look at a status.
pub(crate) enum Progress<T> {
    /// The text is what the workload waits for.
    Pending(String),
    Done(T),
}

/// The subject of a wait for a verdict.
#[derive(Clone, Debug)]
pub(crate) enum Awaited {
    /// The change with this id.
    Change(String),
    /// The latest requested change, and then [`Self::Current`].
    Latest,
    /// The workload as it is desired now, whatever became of earlier changes.
    Current,
}

/// A timeout, which several waits in a row can share.
#[derive(Clone, Copy)]
pub(crate) struct Wait<'a> {
    client: &'a SchedulerClient,
    started: Instant,
    timeout: Duration,
}

impl<'a> Wait<'a> {
    pub(crate) fn new(client: &'a SchedulerClient, timeout_seconds: u64) -> Self {
        Self {
            client,
            started: Instant::now(),
            timeout: Duration::from_secs(timeout_seconds),
        }
    }

    /// Adds a delay that the workload's specification asks for to the timeout.
    #[cfg(feature = "services")]
    pub(crate) fn extended(self, delay: Duration) -> Self {
        Self {
            timeout: self.timeout.saturating_add(delay),
            ..self
        }
    }

    /// Polls the status at `path` until `check` is done or fails. It outlasts elections and takeovers. A workload that
    /// does not exist gives [`FailureKind::NotFound`].
    pub(crate) async fn until<T>(
        &self,
        name: &str,
        path: &str,
        mut check: impl FnMut(Value) -> Result<Progress<T>, Failure>,
    ) -> Result<T, Failure> {
        let mut outage_since: Option<Instant> = None;
        loop {
            let response = self.client.request("GET", path, None).await;
            let has_timed_out = self.started.elapsed() >= self.timeout;
            match response {
                Ok(status) => match check(status)? {
                    Progress::Done(result) => return Ok(result),
                    Progress::Pending(reason) if has_timed_out => {
                        let seconds = self.timeout.as_secs();
                        let reason = printable(&reason);
                        return Err(Failure::failed(format!("{name}: not done after {seconds} s: {reason}")));
                    }
                    Progress::Pending(_) => outage_since = None,
                },
                Err(failure) if failure.kind == FailureKind::NotFound || self.client.is_denied(&failure).await => {
                    return Err(failure);
                }
                Err(failure) if has_timed_out || outage_since.is_some_and(|since| since.elapsed() >= OUTAGE_MAX) => {
                    return Err(Failure::unreachable(format!(
                        "{failure}; the state of {name} is unknown"
                    )));
                }
                Err(failure) if outage_since.is_none() => {
                    eprintln!("{failure}; retrying");
                    outage_since = Some(Instant::now());
                }
                Err(_) => {}
            }
            tokio::time::sleep((self.started.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }
}

impl Awaited {
    /// The change in a scheduler's response. A request that changed nothing has none.
    pub(crate) fn of(change: Option<String>) -> Self {
        change.map_or(Self::Current, Self::Change)
    }

    /// Reads the verdict in a status, and fails unless it is pending or done. Returns `None` if the scheduler is too
    /// old to publish one.
    pub(crate) fn progress(&self, name: &str, status: &Value) -> Result<Option<Progress<String>>, Failure> {
        let Verdicts { verdict, changes } = Verdicts::deserialize(status).map_err(unexpected)?;
        let Some(current) = verdict else { return Ok(None) };
        let change: Option<&ChangeRecord> = match self {
            Self::Change(id) => Some(changes.find(id).ok_or_else(|| {
                Failure::failed(format!(
                    "{name} no longer has the change {id}, so its verdict is unknown"
                ))
            })?),
            Self::Latest => changes
                .iter()
                .rfind(|change| !change.automatic)
                .filter(|change| matches!(change.verdict.state, ChangeState::Pending | ChangeState::RolledBack)),
            Self::Current => None,
        };

        let subject = change.map_or(name.to_owned(), |change| format!("{name}: version {}", change.version));
        let Verdict { state, reason } = change.map_or(current, |change| change.verdict.clone());
        let failed = |verb: &str| Err(Failure::failed(format!("{subject} {verb}: {}", printable(&reason))));
        match state {
            ChangeState::Pending => Ok(Some(Progress::Pending(reason))),
            ChangeState::Done => Ok(Some(Progress::Done(reason))),
            ChangeState::Failed => failed("failed"),
            ChangeState::RolledBack => failed("was rolled back"),
            ChangeState::Superseded => failed("was superseded"),
        }
    }
}
