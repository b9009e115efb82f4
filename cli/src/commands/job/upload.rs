//! The transfer of a job's `--upload` archive to the scheduler, in chunks small enough for the masters to forward.

use std::fs::File;
use std::time::Duration;

use proffer_files::platform::FileExt as _;
use proffer_jobs::spec::UploadId;

use super::{JobScheduler, decode};
use crate::commands::archive::Archive;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

/// The limit on requests that fail or make no progress, as in a failover or while the masters are busy.
const RETRIES_MAX: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(serde::Deserialize)]
struct Response {
    /// The number of bytes that the scheduler has, and so the offset of the next chunk.
    received: u64,
}

pub(super) async fn send(scheduler: &JobScheduler, role: String, archive: &Archive) -> Result<(), Failure> {
    let checksum = archive.checksum.clone();
    let (id, file) = (UploadId { role, checksum }, File::open(archive.path())?);
    let client = SchedulerClient::find(&scheduler.args()).await?;
    let (length, mut offset, mut retries) = (file.metadata()?.len(), 0, 0);
    while offset < length {
        let mut chunk = vec![0; UploadId::CHUNK_BYTES.min(length - offset) as usize];
        file.read_exact_at(&mut chunk, offset)?;
        let route = format!("{}&length={length}", id.route(offset));
        let failure = match client.request_bytes("PUT", &route, Some(chunk)).await {
            Ok(response) => {
                let Response { received } = decode(response.json()?)?;
                if received > std::mem::replace(&mut offset, received) {
                    continue;
                }
                Failure::failed("the upload makes no progress: the scheduler did not store the last chunk")
            }
            Err(failure) => failure,
        };
        retries += 1;
        if retries > RETRIES_MAX {
            return Err(failure);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
