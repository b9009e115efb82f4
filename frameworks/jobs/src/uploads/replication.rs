//! Replication of uploads (the archives of `--upload`) between the active scheduler and its standbys, and the deletion
//! of expired uploads.
//!
//! A standby is a client of the active scheduler's API, through the masters. If only one of the two has an archive that
//! is in use, the standby copies it to the other. So a formerly active scheduler also supplies the archives that its
//! successor lacks.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::call::Ask;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Masters, State};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{UploadStatus, Uploads, blocking};
use crate::spec::UploadId;

const INTERVAL: Duration = Duration::from_secs(1);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

struct ActiveSchedulerClient {
    operator: OperatorClient,
    state: State,
    framework_id: FrameworkId,
}

/// Runs for the life of the process.
pub(crate) async fn run(uploads: Arc<Uploads>, masters: Masters, namespace: String, is_standby: watch::Receiver<bool>) {
    let mut active = ActiveSchedulerClient {
        operator: OperatorClient::new(masters.clone()),
        state: State::of(masters, &namespace),
        framework_id: FrameworkId::default(),
    };
    let mut last_reading = SystemTime::now();
    let (mut prune_at, mut last_error) = (Instant::now() + PRUNE_INTERVAL, None);
    loop {
        sleep(INTERVAL).await;
        let is_standby = *is_standby.borrow();
        let mut result = match is_standby {
            true => active.replicate(&uploads).await,
            false => Ok(()),
        };
        // Do not prune after a failed replication, because the list of archives in use may be out of date.
        if result.is_ok() && Instant::now() >= prune_at {
            prune_at = Instant::now() + PRUNE_INTERVAL;
            let uploads = uploads.clone();
            // Two readings must agree that an upload has expired, because the clock may be wrong for a while.
            let now = std::mem::replace(&mut last_reading, SystemTime::now()).min(last_reading);
            let pruned = blocking(move || uploads.prune(now)).await;
            result = pruned.context("failed to delete expired uploads");
        }
        let error = result.err().map(|error| format!("{error:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(
                error,
                "failed to replicate --upload archives between schedulers, or to delete expired ones"
            );
        }
        last_error = error;
    }
}

impl ActiveSchedulerClient {
    async fn replicate(&mut self, uploads: &Arc<Uploads>) -> anyhow::Result<()> {
        let stored = self.state.get("framework-id").await?;
        let stored = stored.context("no scheduler has registered yet")?;
        self.framework_id.value = String::from_utf8_lossy(&stored.value).into_owned();
        let listed = self.request("GET", "/v1/uploads".to_owned(), None).await?;
        let listed: Vec<UploadStatus> = serde_json::from_slice(&listed)?;
        uploads.set_in_use(listed.iter().map(|upload| upload.id.clone()).collect());
        let mut result = Ok(());
        for UploadStatus { id, bytes } in listed {
            let copied = match (bytes, uploads.size(&id)) {
                (Some(length), None) => self.pull(uploads, &id, length).await,
                (None, Some(length)) => self.push(uploads, &id, length).await,
                _ => continue,
            };
            match copied {
                Ok(()) => tracing::info!(role = id.role, checksum = id.checksum, "replicated an upload"),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn pull(&mut self, uploads: &Arc<Uploads>, id: &UploadId, length: u64) -> anyhow::Result<()> {
        let mut offset = 0;
        while offset < length {
            let chunk = self.request("GET", id.route(offset), None).await?;
            let (uploads, id) = (uploads.clone(), id.clone());
            let stored = blocking(move || uploads.append(&id, offset, length, &chunk)).await?;
            ensure!(
                stored > offset,
                "failed to copy an upload from the active scheduler: no progress"
            );
            offset = stored;
        }
        Ok(())
    }

    async fn push(&mut self, uploads: &Arc<Uploads>, id: &UploadId, length: u64) -> anyhow::Result<()> {
        let mut offset = 0;
        while offset < length {
            let route = format!("{}&length={length}", id.route(offset));
            let (uploads, id) = (uploads.clone(), id.clone());
            let chunk = blocking(move || uploads.read_chunk(&id, offset)).await?;
            let response: Value = serde_json::from_slice(&self.request("PUT", route, Some(chunk)).await?)?;
            let stored = response["received"].as_u64().filter(|stored| *stored > offset);
            offset = stored.context("failed to copy an upload to the active scheduler: no progress")?;
        }
        Ok(())
    }

    async fn request(&mut self, method: &str, path: String, body: Option<Vec<u8>>) -> anyhow::Result<Vec<u8>> {
        let ask = Ask {
            framework_id: self.framework_id.clone(),
            method: method.to_owned(),
            path,
            body,
            ..Ask::default()
        };
        let response = self.operator.ask(ask, REQUEST_TIMEOUT).await?;
        let (status, body) = (response.status, response.body.unwrap_or_default());
        ensure!(status == 200, "status {status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}
