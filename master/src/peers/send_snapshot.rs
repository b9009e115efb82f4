//! Snapshot transfer to one peer: one at a time, in chunks, on a separate connection so that messages are not delayed.
//!
//! A transfer is a header (`SnapshotHead`), which describes the snapshot, followed by chunks ("pieces") of data. The
//! result goes to the driver, the thread that runs raft.

use std::sync::Arc;

use proffer_proto::internal::raft::snapshot_piece::Body;
use proffer_proto::internal::raft::{SnapshotHead, SnapshotPiece};
use proffer_replication::eraftpb::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::PROTOCOL;
use super::{Event, Shared, dial};

const CHUNK_BYTES: usize = 256 << 10;

/// Sends each queued snapshot, and reports the result.
pub(super) async fn send_all(shared: Arc<Shared>, id: u64, mut messages: mpsc::UnboundedReceiver<Message>) {
    while let Some(mut message) = messages.recv().await {
        let data = std::mem::take(&mut message.mut_snapshot().data);
        let index = message.get_snapshot().get_metadata().index;
        let bytes = data.len();
        tracing::info!(member = id, index, bytes, "sending a snapshot to peer");
        let result = send(&shared, id, &message, &data).await;
        match &result {
            Ok(()) => tracing::info!(member = id, index, "peer received the snapshot"),
            Err(reason) => tracing::warn!(member = id, index, reason, "failed to send a snapshot"),
        }
        let succeeded = result.is_ok();
        shared.emit(Event::SnapshotSent { id, succeeded }).await;
    }
}

async fn send(shared: &Shared, id: u64, message: &Message, data: &[u8]) -> Result<(), String> {
    let address = shared
        .address_book
        .address(id)
        .ok_or("the peer's address is not known")?;
    let mut client = shared.dial.connect(&address).await?;
    let head = SnapshotHead {
        protocol: PROTOCOL,
        cluster_id: shared.me.cluster_id.clone(),
        from: shared.me.member,
        to: id,
        from_address: shared.me.address.clone(),
        message: proffer_replication::encode(message),
        data_bytes: data.len() as u64,
        data_crc: crc32c::crc32c(data),
    };
    let (pieces, body) = mpsc::channel(2);
    let piece_timeout = shared.snapshot_timeouts.piece;
    let feed = async move {
        let head = std::iter::once(Body::Head(head));
        let data = data.chunks(CHUNK_BYTES).map(|piece| Body::Data(piece.to_vec()));
        for body in head.chain(data) {
            let piece = SnapshotPiece { body: Some(body) };
            match tokio::time::timeout(piece_timeout, pieces.send(piece)).await {
                Ok(Ok(())) => {}
                // The call has ended, and its result has the reason.
                Ok(Err(_)) => std::future::pending().await,
                Err(_) => return false,
            }
        }
        true
    };
    let call = client.send_snapshot(ReceiverStream::new(body));
    tokio::pin!(call);
    let is_complete = tokio::select! {
        response = &mut call => return transfer_result(response),
        is_complete = feed => is_complete,
    };
    if !is_complete {
        return Err("the snapshot transfer stalled: the peer stopped reading".to_owned());
    }
    match tokio::time::timeout(shared.snapshot_timeouts.answer, call).await {
        Ok(response) => transfer_result(response),
        Err(_) => Err("timed out waiting for the peer to acknowledge the snapshot".to_owned()),
    }
}

fn transfer_result(response: Result<Response<proffer_proto::internal::raft::StreamEnd>, Status>) -> Result<(), String> {
    match response {
        Ok(response) => response.into_inner().refusal.map_or(Ok(()), Err),
        Err(status) => Err(dial::reason_of(&status)),
    }
}
