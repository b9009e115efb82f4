//! The lock that keeps a backup from saving half of a restore, and an action from running twice at once.

use std::pin::pin;
use std::time::Duration;

use proffer_packages::Action;
use proffer_packages::steps::BackupAccess;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::commands::service::path;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::{Failure, FailureKind};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The scheduler forgets a lock after 30 s. The action gets the difference to stop.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(25);
const METHOD_NOT_ALLOWED: u16 = 405;
const CONFLICT: u16 = 409;

pub(super) struct Lock<'a> {
    client: &'a SchedulerClient,
    service_path: String,
    path: String,
    query: String,
    /// True for a caller without `run`, who cannot take the lock. Its action stops when another one takes it.
    only_watches: bool,
}

impl<'a> Lock<'a> {
    /// Describes the lock of one run. `service` is any service of the installation.
    pub(super) fn new(client: &'a SchedulerClient, service: &str, action: &Action, run_id: &str) -> Self {
        let is_exclusive = action.backup == Some(BackupAccess::Read);
        Self {
            client,
            service_path: path(service),
            path: format!("{}/locks/{run_id}", path(service)),
            query: format!("action={}&exclusive={is_exclusive}", action.name),
            only_watches: false,
        }
    }

    /// Waits for the lock, and holds it during the work. If it is lost, the work gets the reason in `loss`, and must stop.
    pub(super) async fn during<T>(
        mut self,
        loss: watch::Sender<String>,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut taken = self.wait().await;
        if taken
            .as_ref()
            .is_err_and(|failure| failure.kind == FailureKind::Rejected)
        {
            self.only_watches = true;
            taken = self.wait().await;
        }
        let taken_at = match taken {
            Ok(taken_at) => taken_at,
            Err(failure) if failure.kind == FailureKind::NotFound => {
                self.client.request("GET", &self.service_path, None).await?;
                eprintln!("warning: the scheduler is too old for locks; other actions may run at the same time");
                return work.await;
            }
            Err(failure) => {
                return Err(Failure::new(
                    failure.kind,
                    format!("failed to take the action's lock: {failure}"),
                ));
            }
        };

        let mut work = pin!(work);
        let cause = tokio::select! {
            biased;
            cause = self.renew_until_lost(taken_at) => cause,
            result = &mut work => {
                // After a failure, the lock expires.
                if !self.only_watches { let _ = self.client.request("DELETE", &self.path, None).await; }
                return result;
            }
        };
        loss.send_replace(cause);
        work.await?;
        Err(Failure::failed(
            "the action has lost its lock, and may be incomplete; run it again",
        ))
    }

    /// Returns a time before the start of the lease.
    async fn wait(&self) -> Result<Instant, Failure> {
        let mut printed = String::new();
        loop {
            let sent_at = Instant::now();
            let Some(conflict) = self.take(false).await? else {
                return Ok(sent_at);
            };
            if conflict != printed {
                eprintln!("waiting, because {conflict}");
                printed = conflict;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn renew_until_lost(&self, mut renewed_at: Instant) -> String {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let sent_at = Instant::now();
            match timeout_at(renewed_at + RENEWAL_TIMEOUT, self.take(true)).await {
                Ok(Ok(None)) => renewed_at = sent_at,
                Ok(Ok(Some(conflict))) => return conflict,
                Ok(Err(failure)) if failure.kind == FailureKind::Rejected => return failure.message,
                Ok(Err(_)) if renewed_at.elapsed() < RENEWAL_TIMEOUT => {}
                _ => return "the scheduler has not renewed the lock in time".to_owned(),
            }
        }
    }

    /// Returns the conflict, if there is one.
    async fn take(&self, is_renewal: bool) -> Result<Option<String>, Failure> {
        let method = if self.only_watches { "GET" } else { "PUT" };
        let path = format!(
            "{}?{}&renew={}",
            self.path,
            self.query,
            is_renewal && !self.only_watches
        );
        let response = self.client.request_bytes(method, &path, None).await?;
        if response.status() == METHOD_NOT_ALLOWED {
            return Err(Failure::not_found("the scheduler cannot check a lock"));
        }
        let is_conflict = response.status() == CONFLICT;
        match response.bytes() {
            Err(failure) if is_conflict => Ok(Some(failure.message)),
            result => result.map(|_| None),
        }
    }
}
