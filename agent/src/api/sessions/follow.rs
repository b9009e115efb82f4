//! Streaming of a task's new output from its log files. Readers do not slow the task down: if log rotation removes
//! output that a reader has not received yet, the stream ends with an error.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::v1::agent::process_io::data;
use tokio::sync::mpsc;
use tonic::Status;

use super::{OUTPUT_QUEUE_MAX, OutputStream, Sender, output, wire};
use crate::container::containerizer::Containerizer;
use crate::shares::Permit;
use crate::spec::ContainerId;
use crate::storage::sandbox::files;

const CHUNK_BYTES: u64 = 16 << 10;
/// The minimum and maximum polling intervals.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// Streams a container's output until the container exits or the reader disconnects.
pub(crate) fn follow(
    containerizer: Containerizer,
    container: ContainerId,
    sandbox: PathBuf,
    permit: Permit,
) -> OutputStream {
    let (outbound, stream) = mpsc::channel(OUTPUT_QUEUE_MAX);
    // Record the files' current sizes before responding, so that the client misses no later output.
    let mut files = [(data::Type::Stdout, "stdout"), (data::Type::Stderr, "stderr")]
        .map(|(kind, name)| FollowedFile::new(kind, name, &sandbox));
    tokio::spawn(async move {
        let _permit = permit;
        let exited = containerizer.wait(&container);
        let disconnected = output::until_disconnected(&outbound);
        tokio::pin!(exited, disconnected);
        let mut poll_interval = POLL_INTERVALS.0;
        loop {
            let has_exited = tokio::select! {
                _ = &mut exited => true,
                () = &mut disconnected => return,
                () = tokio::time::sleep(poll_interval) => false,
            };
            let mut forwarded = false;
            for file in &mut files {
                match file.forward(&sandbox, &outbound).await {
                    Ok(had_data) => forwarded |= had_data,
                    Err(ReaderGone) => return,
                }
            }
            if has_exited {
                return;
            }
            poll_interval = if forwarded {
                POLL_INTERVALS.0
            } else {
                (poll_interval * 2).min(POLL_INTERVALS.1)
            };
        }
    });
    stream
}

struct ReaderGone;

struct FollowedFile {
    kind: data::Type,
    name: &'static str,
    offset: u64,
}

impl FollowedFile {
    fn new(kind: data::Type, name: &'static str, sandbox: &Path) -> Self {
        let offset = files::read_task_output(sandbox, name, 0, 0).map_or(0, |chunk| chunk.size);
        FollowedFile { kind, name, offset }
    }

    /// Forwards new output, and returns true if there was any.
    async fn forward(&mut self, sandbox: &Path, outbound: &Sender) -> Result<bool, ReaderGone> {
        let mut forwarded = false;
        // If the file is unreadable, for example because a symlink replaced it, it counts as empty.
        while let Ok(chunk) = files::read_task_output(sandbox, self.name, self.offset, CHUNK_BYTES) {
            if chunk.size < self.offset {
                // The file was truncated or replaced, so start over.
                self.offset = 0;
                continue;
            }
            if let Some(kept_from) = chunk.kept_from {
                let (bytes, name) = (kept_from - self.offset, self.name);
                let text = format!("{bytes} bytes of {name} were lost: they were removed before they were read");
                let _ = outbound.send(Err(Status::data_loss(text))).await;
                return Err(ReaderGone);
            }
            if chunk.data.is_empty() {
                break;
            }
            self.offset += chunk.data.len() as u64;
            forwarded = true;
            let sent = outbound.send(Ok(wire::data(self.kind, &chunk.data))).await;
            sent.map_err(|_| ReaderGone)?;
        }
        Ok(forwarded)
    }
}
