//! Uploads: artifacts that the task's scheduler sends to the agent in chunks.
//!
//! Only the fetching thread writes the file, so no chunk can change it after its checksum is computed. A chunk is
//! accepted only at the end of the file. Repeated chunks and concurrent senders are therefore harmless.

use std::fs::File;
use std::io::Write as _;

use axum::body::Bytes;
use proffer_images::checksum::Hasher;
use proffer_units::format_bytes;
use tokio::runtime::Handle;

use super::deliveries::Deliveries;
use super::download::{CacheValidators, Downloaded};
use super::{FetchRequest, Fetcher};

/// A part of an upload. One without data only queries the progress.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) offset: u64,
    /// The size of the whole file.
    pub(crate) length: u64,
    pub(crate) data: Bytes,
}

/// The tasks that wait for an upload. The response to a chunk is the number of bytes received.
pub(crate) type Uploads = Deliveries<Chunk, u64>;

/// Requests a task's upload and writes it to a file. Blocks.
pub(super) fn receive(
    fetcher: &Fetcher,
    task: &FetchRequest<'_>,
    runtime: &Handle,
    file: &mut File,
    bytes_max: u64,
) -> Result<Downloaded, String> {
    let (mut inbox, mut hasher, mut bytes) = (fetcher.uploads.open(task, "upload"), Hasher::new(), 0);
    loop {
        let (chunk, reply) = inbox.receive(runtime)?;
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
            fetcher.make_room(chunk.data.len() as u64);
            let written = file.write_all(&chunk.data);
            written.map_err(|error| format!("failed to write the upload: {error}"))?;
            hasher.update(&chunk.data);
            inbox.record_progress();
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
