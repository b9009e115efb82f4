//! Forwarding of an exec session's output.

use std::time::Duration;

use proffer_proto::v1::agent::process_io::data;
use tokio::time::timeout;

use super::{Sender, Session, wire};
use crate::container::channel::Channel;

const CHUNK_BYTES: usize = 16 << 10;
/// The interval between heartbeat messages, which detect a client that has disconnected.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Forwards output until the session exits. Kills the session if the reader disconnects.
pub(super) async fn forward_output(
    session: &Session,
    output: Option<Channel>,
    errors: Option<Channel>,
    outbound: Sender,
) {
    let forwarded = async {
        let out = forward(output, data::Type::Stdout, &outbound);
        let err = forward(errors, data::Type::Stderr, &outbound);
        tokio::join!(out, err);
        session.wait().await;
    };
    // Pinning keeps the future, and the pipes that it owns, alive after `select!` until the program has exited.
    tokio::pin!(forwarded);
    tokio::select! {
        () = &mut forwarded => {}
        () = until_disconnected(&outbound) => {
            let _ = session.signal(libc::SIGKILL);
        }
    }
    session.wait().await;
}

async fn forward(channel: Option<Channel>, kind: data::Type, outbound: &Sender) {
    let Some(channel) = channel else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = channel.read(&mut buffer).await {
        if outbound.send(Ok(wire::data(kind, &buffer[..length]))).await.is_err() {
            // Keep the pipe open until the program is killed, so that it does not die of `SIGPIPE`.
            return std::future::pending().await;
        }
    }
}

/// Sends heartbeats until the client disconnects. A heartbeat is skipped if the stream's queue is full.
pub(super) async fn until_disconnected(outbound: &Sender) {
    while timeout(HEARTBEAT_INTERVAL, outbound.closed()).await.is_err() {
        let _ = outbound.try_send(Ok(wire::heartbeat(HEARTBEAT_INTERVAL)));
    }
}
