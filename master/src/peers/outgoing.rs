//! The outbound message stream to one master, with reconnection.
//!
//! An envelope is a batch of raft messages with the ids of its sender and recipient. Lost messages are reported to the
//! driver, the thread that runs raft.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use proffer_proto::internal::raft::Envelope;
use proffer_units::backoff::Backoff;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Status;

use super::PROTOCOL;
use super::dial::{self, ConnectError};
use super::send_queue::Queue;
use super::{Event, Shared};
use crate::clock::LeaderClock;

/// The approximate size limit of an envelope.
const ENVELOPE_BYTES: usize = 512 << 10;
/// A stream that stays open this long counts as accepted. The peer sends no acknowledgement: it responds only when it
/// closes the stream.
const ACCEPTANCE_DELAY: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const BACKOFF_FACTOR: f64 = 1.5;

/// The reason why a stream ended.
#[derive(Debug)]
enum Disconnect {
    /// The member's address changed or is unknown.
    Moved,
    /// The connection failed.
    Broken(String),
    /// The peer rejected this master's messages.
    Rejected(String),
    /// The peer belongs to another cluster, so nothing was sent.
    OtherCluster,
}

/// Keeps the stream to a member open, until dropped.
pub(super) async fn maintain(shared: Arc<Shared>, id: u64, queue: Arc<Queue>) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX, BACKOFF_FACTOR, shared.me.member ^ id);
    let mut stream = Outgoing {
        shared,
        id,
        queue,
        is_loss_reported: false,
        is_logged: false,
    };
    loop {
        let activity = stream.shared.address_book.activity(id);
        if let Some(address) = stream.shared.address_book.address(id) {
            let started = Instant::now();
            stream.queue.open();
            let disconnect = stream.run(&address).await;
            stream.queue.close();
            stream.report(&address, disconnect).await;
            if started.elapsed() > 2 * BACKOFF_MAX {
                backoff.reset();
            }
        }
        tokio::select! {
            () = tokio::time::sleep(backoff.next_delay()) => {}
            // The peer made contact, so retry now.
            () = activity.notified() => backoff.reset(),
        }
    }
}

struct Outgoing {
    shared: Arc<Shared>,
    id: u64,
    queue: Arc<Queue>,
    /// True if message loss was reported to the driver since the last connection.
    is_loss_reported: bool,
    /// True if a failure was logged since the last accepted stream.
    is_logged: bool,
}

impl Outgoing {
    /// Runs one connection until it ends.
    async fn run(&mut self, address: &str) -> Disconnect {
        let mut client = match self.shared.dial.connect(address).await {
            Ok(client) => client,
            Err(ConnectError::OtherCluster) => return Disconnect::OtherCluster,
            Err(error) => return Disconnect::Broken(error.to_string()),
        };
        self.is_loss_reported = false;
        let envelopes = Envelopes {
            head: Envelope {
                protocol: PROTOCOL,
                cluster_id: self.shared.me.cluster_id.clone(),
                from: self.shared.me.member,
                to: self.id,
                from_address: self.shared.me.address.clone(),
                ..Envelope::default()
            },
            leader_clock: self.shared.leader_clock.clone(),
            queue: self.queue.clone(),
            is_header_sent: false,
        };
        let activity = self.shared.address_book.activity(self.id);
        let call = client.deliver(envelopes);
        tokio::pin!(call);
        let accepted = tokio::time::sleep(ACCEPTANCE_DELAY);
        tokio::pin!(accepted);
        let mut is_accepted = false;
        loop {
            tokio::select! {
                response = &mut call => return disconnect_reason(response.map(|response| response.into_inner().refusal)),
                () = &mut accepted, if !is_accepted => {
                    tracing::info!(member = self.id, address, "connected to peer");
                    (is_accepted, self.is_logged) = (true, false);
                }
                () = self.queue.overflowed() => {
                    tracing::warn!(member = self.id, address, "peer is reading too slowly; dropping messages");
                    self.shared.emit(Event::Unreachable(self.id)).await;
                }
                () = activity.notified() => {
                    if self.shared.address_book.address(self.id).as_deref() != Some(address) {
                        return Disconnect::Moved;
                    }
                }
            }
        }
    }

    /// Reports a disconnect: to the driver once for each connection, and to the log once for each accepted stream.
    async fn report(&mut self, address: &str, disconnect: Disconnect) {
        let member = self.id;
        match &disconnect {
            Disconnect::Moved => tracing::info!(member, address, "peer's address changed"),
            Disconnect::Rejected(reason) if self.shared.address_book.is_first_occurrence(reason) => {
                tracing::error!(member, address, reason, "peer rejects this master's messages");
            }
            Disconnect::OtherCluster
                if self
                    .shared
                    .address_book
                    .is_first_occurrence(&format!("{address}: {}", ConnectError::OtherCluster)) =>
            {
                let reason = ConnectError::OtherCluster.to_string();
                tracing::error!(member, address, reason, "peer belongs to another cluster");
            }
            Disconnect::OtherCluster => tracing::debug!(member, address, "peer still belongs to another cluster"),
            Disconnect::Broken(reason) if !self.is_logged => {
                tracing::warn!(member, address, reason, "peer is unreachable");
                self.is_logged = true;
            }
            Disconnect::Rejected(reason) | Disconnect::Broken(reason) => {
                tracing::debug!(member, address, reason, "peer is still unreachable")
            }
        }
        if !std::mem::replace(&mut self.is_loss_reported, true) {
            self.shared.emit(Event::Unreachable(member)).await;
        }
    }
}

fn disconnect_reason(response: Result<Option<String>, Status>) -> Disconnect {
    match response {
        Ok(Some(refusal)) => Disconnect::Rejected(refusal),
        Ok(None) => Disconnect::Broken("the peer closed the stream".to_owned()),
        Err(status) if status.code() == tonic::Code::InvalidArgument => {
            Disconnect::Rejected(status.message().to_owned())
        }
        Err(status) => Disconnect::Broken(dial::reason_of(&status)),
    }
}

/// A stream that packs queued messages into envelopes on demand.
struct Envelopes {
    head: Envelope,
    leader_clock: Arc<LeaderClock>,
    queue: Arc<Queue>,
    is_header_sent: bool,
}

impl Stream for Envelopes {
    type Item = Envelope;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Envelope>> {
        if !std::mem::replace(&mut self.is_header_sent, true) {
            // The first envelope is empty, so that the peer learns the sender's id and address immediately.
            return Poll::Ready(Some(self.head.clone()));
        }
        self.queue.poll_take(context, ENVELOPE_BYTES).map(|messages| {
            Some(Envelope {
                messages: messages.iter().map(proffer_replication::encode).collect(),
                sent_ms: Some(self.leader_clock.now_ms()),
                ..self.head.clone()
            })
        })
    }
}
