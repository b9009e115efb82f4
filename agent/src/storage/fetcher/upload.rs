//! Uploads: artifacts that the task's scheduler sends to the agent in chunks.
//!
//! Only the fetching thread writes the file, so no chunk can change it after its checksum is computed. A chunk is
//! accepted only at the end of the file. Repeated chunks and concurrent senders are therefore harmless.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use parking_lot::Mutex;
use proffer_images::checksum::Hasher;
use proffer_units::{format_bytes, format_duration};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::FetchRequest;
use super::download::{CacheValidators, Downloaded};

/// The time without data after which the scheduler is asked again. It may have failed over.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A part of an upload. One without data only queries the progress.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) offset: u64,
    /// The size of the whole file.
    pub(crate) length: u64,
    pub(crate) data: Bytes,
}

/// A chunk, and the channel for the number of bytes received.
type Delivery = (Chunk, oneshot::Sender<u64>);

/// The tasks that wait for an upload, by sandbox.
#[derive(Debug, Default)]
pub(crate) struct Uploads(Mutex<HashMap<PathBuf, mpsc::Sender<Delivery>>>);

impl Uploads {
    /// Passes a chunk to a task's fetch. Returns the bytes received so far, or `None` if the task is not waiting.
    pub(crate) async fn put(&self, sandbox: &Path, chunk: Chunk) -> Option<u64> {
        let sender = self.0.lock().get(sandbox).cloned()?;
        let (reply, received) = oneshot::channel();
        sender.send((chunk, reply)).await.ok()?;
        received.await.ok()
    }

    /// Requests a task's upload and writes it to a file. Blocks.
    pub(super) fn receive(
        &self,
        task: &FetchRequest<'_>,
        runtime: &Handle,
        file: &mut File,
        bytes_max: u64,
    ) -> Result<Downloaded, String> {
        let (sender, chunks) = mpsc::channel(1);
        self.0.lock().insert(task.sandbox.to_owned(), sender);
        let result = write_chunks(task, runtime, chunks, file, bytes_max);
        self.0.lock().remove(task.sandbox);
        result
    }
}

fn write_chunks(
    task: &FetchRequest<'_>,
    runtime: &Handle,
    mut chunks: mpsc::Receiver<Delivery>,
    file: &mut File,
    bytes_max: u64,
) -> Result<Downloaded, String> {
    let (mut hasher, mut bytes, mut cancelled) = (Hasher::new(), 0, task.cancelled.clone());
    let (mut request_at, mut deadline) = (Instant::now(), Instant::now() + STALL_TIMEOUT);
    loop {
        if Instant::now() >= deadline {
            return Err(format!(
                "the scheduler sent no data for {}; it must be running, and able to reach this agent's port",
                format_duration(STALL_TIMEOUT)
            ));
        }
        if Instant::now() >= request_at {
            (task.report_progress)("waiting for the upload");
            request_at = Instant::now() + REQUEST_INTERVAL;
        }
        let next = runtime.block_on(async {
            tokio::select! {
                next = chunks.recv() => Ok(next),
                () = tokio::time::sleep_until(request_at.into()) => Ok(None),
                _ = cancelled.wait_for(|cancelled| *cancelled) => Err("the upload was cancelled"),
            }
        });
        let Some((chunk, reply)) = next? else { continue };
        let is_next = chunk.offset == bytes && !chunk.data.is_empty();
        if is_next {
            bytes += chunk.data.len() as u64;
            if bytes.max(chunk.length) > bytes_max {
                return Err(format!(
                    "the upload is larger than {}, the task's fetch limit, which is set by `disk` and \
                     --fetch-bytes-max",
                    format_bytes(bytes_max)
                ));
            }
            let written = file.write_all(&chunk.data);
            written.map_err(|error| format!("failed to write the upload: {error}"))?;
            hasher.update(&chunk.data);
            (request_at, deadline) = (Instant::now() + REQUEST_INTERVAL, Instant::now() + STALL_TIMEOUT);
        }
        // The sender may have disconnected.
        let _ = reply.send(bytes);
        if is_next && bytes >= chunk.length {
            return Ok(Downloaded {
                checksum: hasher.finish(),
                bytes,
                version: CacheValidators::default(),
            });
        }
    }
}
