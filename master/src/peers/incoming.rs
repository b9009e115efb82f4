//! Validation of raft messages and snapshots from other masters.
//!
//! An envelope is a batch of raft messages with the ids of its sender and recipient. A snapshot arrives as a head,
//! which describes it, followed by pieces of data. Valid messages go to the driver, the thread that runs raft.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::internal::raft::snapshot_piece::Body;
use proffer_proto::internal::raft::{Envelope, SnapshotHead, SnapshotPiece, StreamEnd};
use proffer_replication::eraftpb::{Message, MessageType};
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::PROTOCOL;
use super::leader_probe::StreamGuard;
use super::{Event, LocalMember, Shared, introduce};

/// The receiving side of the peer protocol.
#[derive(Debug, Clone)]
pub struct Incoming {
    shared: Arc<Shared>,
    /// The members that are sending a snapshot.
    receiving: Arc<Mutex<BTreeSet<u64>>>,
}

impl Incoming {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            receiving: Arc::default(),
        }
    }

    /// Returns this master's identity.
    pub fn me(&self) -> &LocalMember {
        &self.shared.me
    }

    /// Looks for other members at these addresses, in addition to those in the registry, until the leader is known.
    pub fn discover_peers(&self, addresses: Vec<String>) {
        tokio::spawn(introduce::at_addresses(self.shared.clone(), addresses));
    }

    /// Records the address that a member reported.
    ///
    /// # Errors
    /// The member was removed.
    pub fn record_address(&self, member: u64, address: &str) -> Result<(), String> {
        self.check_member(member)?;
        self.shared.address_book.record_address(member, address);
        Ok(())
    }

    /// Logs, once, that a master of another cluster made contact.
    pub fn log_foreign_master(&self, address: &str, cluster_id: &str) {
        if self
            .shared
            .address_book
            .is_first_occurrence(&format!("{address} {cluster_id}"))
        {
            tracing::error!(
                address,
                their_cluster_id = cluster_id,
                our_cluster_id = self.shared.me.cluster_id,
                "received messages from a master of another cluster: check the peer addresses of both"
            );
        }
    }

    /// Receives messages until the sender closes the stream. A busy driver applies backpressure.
    ///
    /// # Errors
    /// The stream failed, or this master is stopping.
    pub async fn deliver(
        &self,
        mut stream: impl Stream<Item = Result<Envelope, Status>> + Unpin,
    ) -> Result<StreamEnd, Status> {
        let mut last_sender = None;
        // The server drops this future if the connection breaks.
        let mut guard = None;
        loop {
            let next = tokio::select! {
                next = stream.next() => next,
                () = self.shared.events.closed() => return Err(Status::unavailable("the master is stopping")),
            };
            let Some(envelope) = next.transpose()? else {
                return Ok(StreamEnd::default());
            };
            if let Err(reason) = self.check(&envelope) {
                return Ok(rejection(reason));
            }
            let sender = (envelope.from, envelope.from_address.clone());
            if last_sender.as_ref() != Some(&sender) {
                if !self.shared.address_book.record_address(sender.0, &sender.1) {
                    return Ok(rejection(
                        "too many unregistered masters are sending raft messages".to_owned(),
                    ));
                }
                guard.get_or_insert_with(|| StreamGuard {
                    shared: &self.shared,
                    member: envelope.from,
                });
                last_sender = Some(sender);
            }
            if !envelope.messages.is_empty() && *self.shared.leader.borrow() == Some(envelope.from) {
                self.shared.leader_clock.set(envelope.sent_ms);
            }
            for bytes in &envelope.messages {
                let message = match self.decode(bytes, envelope.from) {
                    Ok(message) if message.get_msg_type() != MessageType::MsgSnapshot => message,
                    Ok(_) => return Ok(rejection("snapshots must be sent with SendSnapshot".to_owned())),
                    Err(reason) => return Ok(rejection(reason)),
                };
                self.forward_to_driver(message).await?;
            }
        }
    }

    /// Receives one snapshot.
    ///
    /// # Errors
    /// The stream failed or stalled, or this master is stopping.
    pub async fn snapshot(
        &self,
        mut pieces: impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin,
    ) -> Result<StreamEnd, Status> {
        let Some(Body::Head(head)) = self.piece(&mut pieces).await? else {
            return Ok(rejection("the first piece of a snapshot must be its head".to_owned()));
        };
        let checked = self
            .check(&envelope_of(&head))
            .and_then(|()| self.snapshot_message(&head));
        let mut message = match checked {
            Ok(message) => message,
            Err(reason) => return Ok(rejection(reason)),
        };
        let Some(_receiving) = TransferGuard::begin(&self.receiving, head.from) else {
            let reason = format!("member {} is already sending a snapshot", head.from);
            return Ok(rejection(reason));
        };
        let mut data = Vec::new();
        while let Some(body) = self.piece(&mut pieces).await? {
            let Body::Data(piece) = body else {
                return Ok(rejection("the snapshot has a second head".to_owned()));
            };
            let remaining = head.data_bytes - data.len() as u64;
            if piece.len() as u64 > remaining {
                return Ok(rejection(format!(
                    "the snapshot is longer than the {} bytes that its head declares",
                    head.data_bytes
                )));
            }
            if !reserve(&mut data, piece.len(), head.data_bytes as usize) {
                return Ok(rejection(format!(
                    "failed to allocate {} bytes for the snapshot",
                    head.data_bytes
                )));
            }
            data.extend_from_slice(&piece);
        }
        if (data.len() as u64) < head.data_bytes {
            return Ok(rejection(format!(
                "the snapshot ends after {} of {} bytes",
                data.len(),
                head.data_bytes
            )));
        }
        if crc32c::crc32c(&data) != head.data_crc {
            return Ok(rejection("snapshot checksum mismatch".to_owned()));
        }
        message.mut_snapshot().data = data.into();
        self.forward_to_driver(message).await?;
        Ok(StreamEnd::default())
    }

    async fn piece(
        &self,
        pieces: &mut (impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin),
    ) -> Result<Option<Body>, Status> {
        let piece = tokio::time::timeout(self.shared.snapshot_timeouts.piece, pieces.next()).await;
        let piece =
            piece.map_err(|_| Status::deadline_exceeded("timed out waiting for the next chunk of the snapshot"))?;
        match piece.transpose()? {
            Some(SnapshotPiece { body: Some(body) }) => Ok(Some(body)),
            Some(SnapshotPiece { body: None }) => Err(Status::invalid_argument(
                "body: a snapshot chunk must contain the snapshot's header or data",
            )),
            None => Ok(None),
        }
    }

    fn snapshot_message(&self, head: &SnapshotHead) -> Result<Message, String> {
        let limit = self.shared.snapshot_bytes_max;
        if head.data_bytes > limit {
            return Err(format!(
                "the snapshot is too large: it has {} bytes, and the limit is {limit}",
                head.data_bytes
            ));
        }
        let message = self.decode(&head.message, head.from)?;
        if message.get_msg_type() != MessageType::MsgSnapshot || !message.get_snapshot().data.is_empty() {
            return Err("the snapshot's message must be a MsgSnapshot without data".to_owned());
        }
        Ok(message)
    }

    fn decode(&self, bytes: &[u8], from: u64) -> Result<Message, String> {
        let message = proffer_replication::decode(bytes).map_err(|reason| reason.to_string())?;
        if message.from != from || message.to != self.shared.me.member {
            return Err(format!(
                "a raft message from member {} to member {} arrived on the wrong stream, which only carries messages \
                 from member {from} to this master",
                message.from, message.to
            ));
        }
        Ok(message)
    }

    fn check(&self, head: &Envelope) -> Result<(), String> {
        let me = &self.shared.me;
        if head.protocol != PROTOCOL {
            return Err(format!(
                "the sender's peer protocol version is {}, but this master uses {PROTOCOL}",
                head.protocol
            ));
        }
        if head.cluster_id != me.cluster_id {
            self.log_foreign_master(&head.from_address, &head.cluster_id);
            return Err(format!(
                "this master belongs to cluster {}, not {}",
                me.cluster_id, head.cluster_id
            ));
        }
        if head.to != me.member {
            return Err(format!(
                "this master is member {}, not {}, which had this address before; remove that member with \
                 `proffer masters rm {}`",
                me.member, head.to, head.to
            ));
        }
        if head.from == 0 || head.from == me.member {
            return Err(format!("from: {} is not a valid peer id", head.from));
        }
        self.check_member(head.from)?;
        crate::config::host_and_port(&head.from_address).map_err(|accepted| format!("from_address: {accepted}"))?;
        Ok(())
    }

    fn check_member(&self, member: u64) -> Result<(), String> {
        if self.shared.address_book.is_removed(member) {
            return Err(format!(
                "member {member} was removed from the group; to rejoin, start it with an empty work directory \
                 and --join"
            ));
        }
        Ok(())
    }

    async fn forward_to_driver(&self, message: Message) -> Result<(), Status> {
        let event = Event::Message(Box::new(message));
        let stopping = |_| Status::unavailable("the master is stopping");
        self.shared.events.send(event).await.map_err(stopping)
    }
}

/// Returns an empty envelope with the sender and recipient of a snapshot.
fn envelope_of(head: &SnapshotHead) -> Envelope {
    Envelope {
        protocol: head.protocol,
        cluster_id: head.cluster_id.clone(),
        from: head.from,
        to: head.to,
        from_address: head.from_address.clone(),
        ..Envelope::default()
    }
}

/// A guard that allows one snapshot transfer for each member.
struct TransferGuard {
    active: Arc<Mutex<BTreeSet<u64>>>,
    from: u64,
}

impl TransferGuard {
    fn begin(active: &Arc<Mutex<BTreeSet<u64>>>, from: u64) -> Option<Self> {
        let is_first = active.lock().insert(from);
        is_first.then(|| Self {
            active: active.clone(),
            from,
        })
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.active.lock().remove(&self.from);
    }
}

fn rejection(reason: String) -> StreamEnd {
    StreamEnd { refusal: Some(reason) }
}

/// Reserves space for a piece. Memory grows with the data received, not with the declared size, and never exceeds the
/// declared size.
fn reserve(data: &mut Vec<u8>, piece: usize, declared: usize) -> bool {
    let needed = data.len() + piece;
    if needed <= data.capacity() {
        return true;
    }
    let capacity = (data.capacity() * 2).clamp(needed, declared.max(needed));
    data.try_reserve_exact(capacity - data.len()).is_ok()
}
