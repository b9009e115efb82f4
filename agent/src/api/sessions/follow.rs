//! Streaming of a task's new output from its log files. Readers do not slow the task down: a stream that falls behind
//! the rotation ends with an error.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::v1::agent::process_io::data;
use tokio::sync::mpsc;
use tonic::Status;

use super::{OUTBOUND_MAX, Outbound, Sender, output, wire};
use crate::container::containerizer::Containerizer;
use crate::spec::ContainerId;
use crate::storage::sandbox::files;

/// The size limit of a message.
const CHUNK_BYTES: u64 = 16 << 10;
/// The minimum and maximum polling intervals.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// Follows a container's output until it exits or the reader disconnects.
pub(crate) fn follow(containerizer: Containerizer, container: ContainerId, sandbox: PathBuf) -> Outbound {
    let (outbound, stream) = mpsc::channel(OUTBOUND_MAX);
    // Take the offsets before responding, so that no later output is missed.
    let mut files = [(data::Type::Stdout, "stdout"), (data::Type::Stderr, "stderr")]
        .map(|(kind, name)| Followed::new(kind, name, &sandbox));
    tokio::spawn(async move {
        let ended = containerizer.wait(&container);
        let gone = async {
            tokio::select! {
                () = outbound.closed() => {}
                () = output::heartbeats(&outbound) => {}
            }
        };
        tokio::pin!(ended, gone);
        let mut pause = INTERVALS.0;
        loop {
            let over = tokio::select! {
                _ = &mut ended => true,
                () = &mut gone => return,
                () = tokio::time::sleep(pause) => false,
            };
            let mut wrote = false;
            for file in &mut files {
                match file.pass(&sandbox, &outbound).await {
                    Ok(some) => wrote |= some,
                    Err(Closed) => return,
                }
            }
            if over {
                return;
            }
            pause = if wrote {
                INTERVALS.0
            } else {
                (pause * 2).min(INTERVALS.1)
            };
        }
    });
    stream
}

struct Closed;

struct Followed {
    kind: data::Type,
    name: &'static str,
    offset: u64,
}

impl Followed {
    fn new(kind: data::Type, name: &'static str, sandbox: &Path) -> Self {
        let offset = files::written(sandbox, name, 0, 0).map_or(0, |part| part.size);
        Followed { kind, name, offset }
    }

    /// Forwards new output, and returns true if there was any.
    async fn pass(&mut self, sandbox: &Path, outbound: &Sender) -> Result<bool, Closed> {
        let mut wrote = false;
        // An unreadable file, such as a symlink in its place, counts as empty.
        while let Ok(part) = files::written(sandbox, self.name, self.offset, CHUNK_BYTES) {
            if part.size < self.offset {
                // The file was truncated or replaced, so start over.
                self.offset = 0;
                continue;
            }
            if let Some(kept_from) = part.kept_from {
                let (bytes, name) = (kept_from - self.offset, self.name);
                let text = format!("{bytes} bytes of {name} were lost: they were removed before they were read");
                let _ = outbound.send(Err(Status::data_loss(text))).await;
                return Err(Closed);
            }
            if part.data.is_empty() {
                break;
            }
            self.offset += part.data.len() as u64;
            wrote = true;
            let sent = outbound.send(Ok(wire::data(self.kind, &part.data))).await;
            sent.map_err(|_| Closed)?;
        }
        Ok(wrote)
    }
}
