//! Control messages between the coordinator (worker 0) and the other workers: JSON with a 32-bit length prefix. They
//! arrive in order, which the coordinator relies on.

use std::io;

use proffer_stream_engine::state::manifest::Report;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;

use super::encryption::Duplex;
use crate::assignment::Ended;
use crate::diagnostics::Diagnostics;
use crate::report::{Vertex, WorkerProblem};

const MESSAGE_BYTES_MAX: u32 = 64 << 20;

/// A message to worker 0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum ToCoordinator {
    #[serde(rename = "Beat")]
    Heartbeat,
    #[serde(rename = "Tally")]
    Metrics(Box<WorkerMetrics>),
    /// The sender's part of an epoch's snapshot is durable.
    Written(Report),
    /// The sender's dataflow has ended, and its sinks have published all their output.
    Ended(Ended),
    /// The sender will be killed after its grace period.
    Terminated,
}

/// A message from worker 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FromCoordinator {
    #[serde(rename = "Beat")]
    Heartbeat,
    /// The snapshot of this epoch is committed. An epoch is the interval between two snapshots.
    Committed(u64),
    /// End all epochs up to and including this one now.
    EndThrough(u64),
    /// End all epochs up to and including this one now, and stop once this epoch's snapshot is committed.
    #[serde(rename = "StopBehind")]
    StopAfter(u64),
    /// Read the input to its current end, then finish.
    Drain,
    /// Stop immediately.
    Stop,
    /// The job is complete: exit.
    #[serde(rename = "Home")]
    Exit,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct WorkerMetrics {
    pub(super) epoch: u64,
    pub(super) vertices: Vec<Vertex>,
    /// The worker's current problems.
    pub(super) troubles: Vec<WorkerProblem>,
    /// The resident memory of the worker's process.
    pub(super) memory_bytes: u64,
    pub(super) diagnostics: Diagnostics,
}

/// Spawns the reader and writer of a connection. `on_message` gets each message, and `None` when the connection is lost.
pub(super) fn attach<In, Out>(
    stream: Box<dyn Duplex>,
    mut on_message: impl FnMut(Option<In>) + Send + 'static,
) -> mpsc::UnboundedSender<Out>
where
    In: DeserializeOwned + Send + 'static,
    Out: Serialize + Send + 'static,
{
    let (reader, mut writer) = tokio::io::split(stream);
    let (sender, mut messages) = mpsc::unbounded_channel::<Out>();
    tokio::spawn(async move {
        let mut reader = BufReader::new(reader);
        loop {
            match read(&mut reader).await {
                Ok(message) => on_message(Some(message)),
                Err(error) => {
                    tracing::debug!(%error, "control connection closed");
                    return on_message(None);
                }
            }
        }
    });
    tokio::spawn(async move {
        while let Some(message) = messages.recv().await {
            // The reader task reports the lost connection.
            if writer.write_all(&frame(&message)).await.is_err() || writer.flush().await.is_err() {
                break;
            }
        }
    });
    sender
}

fn frame(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, message).expect("a control message is serializable");
    let length = u32::try_from(bytes.len() - 4).expect("a message is smaller than 4 GiB");
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    bytes
}

async fn read<In: DeserializeOwned>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<In> {
    let length = reader.read_u32().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    reader.read_exact(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}
