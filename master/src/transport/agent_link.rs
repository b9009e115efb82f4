//! The gRPC `AgentLink` service: one bidirectional stream for each agent.
//!
//! Messages are forwarded in order between the agent and the master's event loop (the driver). HTTP/2 flow control
//! confines backpressure to the affected agent. An agent that floods the master is throttled, because only a limited
//! number of its messages can be queued for the event loop.
//!
//! The driver must see the registration, then the messages, then the end of the stream. The messages and the end share
//! one queue, but the registration uses a different one. Nothing more is therefore read from the agent until the driver
//! has taken the registration.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::{Stream, StreamExt as _};
use proffer_master_core::ConnectionId;
use proffer_proto::internal::address::MEMBERS_METADATA;
use proffer_proto::internal::api::agent_link_server::AgentLink;
use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{AgentMessage, MasterMessage};
use proffer_proto::internal::task_search::TASK_HISTORY;
use proffer_proto::metadata::RETRIES_UPDATES;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::agent_history::AgentHistories;
use super::client_certificate::Peer;
use super::encoded_stream::{self, Placeholder};
use super::{membership, status};
use crate::driver::{self, ClosedStream, Handle, QUEUED_PER_AGENT_MAX};
use crate::encoded_event::EncodedEvent;
use proffer_http::internal::stream_queue::{Outbox, QueueLimits, outbox};

/// The maximum number of messages in one request to the driver.
const BATCH_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Service {
    handle: Handle,
    /// This master's advertised address.
    address: String,
    limits: QueueLimits,
    histories: Arc<AgentHistories>,
    membership: membership::Service,
}

impl Service {
    pub(super) fn new(
        handle: Handle,
        address: String,
        limits: QueueLimits,
        histories: Arc<AgentHistories>,
        membership: membership::Service,
    ) -> Self {
        Self {
            handle,
            address,
            limits,
            histories,
            membership,
        }
    }
}

#[tonic::async_trait]
impl AgentLink for Service {
    type AttachStream = Placeholder<MasterMessage>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Placeholder<MasterMessage>>, Status> {
        // On a follower, the master's state machine would close the stream without giving a reason. Reject the call
        // now, so that the agent learns the leader's address.
        let leader = self.handle.leader();
        if leader.as_ref() != Some(&self.address) {
            return Err(status::not_leader(leader));
        }
        let caller = request.extensions().get::<Peer>();
        let address = caller.map_or_else(String::new, |caller| caller.address.to_string());
        let credential = caller.and_then(Peer::credential).map(str::to_owned);
        let connection = self.handle.new_connection();
        let (close_sender, closed) = oneshot::channel::<()>();
        let handle = self.handle.clone();
        let (outbox, reader) = outbox(self.limits, move || {
            drop(close_sender);
            handle.report_closed(ClosedStream::Agent(connection));
        });
        if request.metadata().contains_key(TASK_HISTORY) {
            self.histories.attach(connection, outbox.side_sender());
        }
        let link = Link {
            histories: self.histories.clone(),
            handle: self.handle.clone(),
            connection,
            address,
            credential,
            permits: Arc::new(Semaphore::new(QUEUED_PER_AGENT_MAX as usize)),
        };
        let wants_members = request.metadata().contains_key(MEMBERS_METADATA);
        let send_members = self.membership.clone().send_to_agent(outbox.side_sender());
        // Respond before the first message, because some clients send it only after the response.
        tokio::spawn(async move {
            tokio::select! {
                () = link.read(request.into_inner(), outbox) => {}
                () = send_members, if wants_members => {}
                _ = closed => {}
            }
        });
        let mut response = encoded_stream::response(reader);
        let yes = MetadataValue::from_static("true");
        response.metadata_mut().insert(RETRIES_UPDATES, yes);
        Ok(response)
    }
}

struct Link {
    histories: Arc<AgentHistories>,
    handle: Handle,
    connection: ConnectionId,
    address: String,
    credential: Option<String>,
    /// Limits the agent's messages that are queued for the driver.
    permits: Arc<Semaphore>,
}

/// Notifies the event loop that the agent has disconnected when the Tokio task that reads from the agent ends for any
/// reason, including a panic.
impl Drop for Link {
    fn drop(&mut self) {
        self.histories.detach(self.connection);
        self.handle.report_closed(ClosedStream::Agent(self.connection));
    }
}

impl Link {
    async fn read(&self, mut incoming: Streaming<AgentMessage>, outbox: Outbox<EncodedEvent>) {
        let connection = self.connection;
        let register = match incoming.message().await {
            Ok(Some(AgentMessage {
                body: Some(Body::Register(register)),
            })) => Box::new(register),
            Ok(Some(_)) => {
                outbox.fail(Status::invalid_argument(
                    "body: the first message of a stream must be `register`",
                ));
                return;
            }
            Ok(None) => return,
            Err(status) => {
                outbox.fail(status);
                return;
            }
        };
        let register = driver::Request::AgentRegister {
            connection,
            register,
            address: self.address.clone(),
            credential: self.credential.clone(),
            outbox,
            permit: self.acquire(QUEUED_PER_AGENT_MAX).await,
        };
        if self.handle.send(register).await.is_ok() {
            drop(self.acquire(1).await);
            self.forward(incoming).await;
        }
    }

    /// Forwards messages until the stream ends. All that have arrived are handed over as one request.
    async fn forward(&self, mut incoming: impl Stream<Item = Result<AgentMessage, Status>> + Unpin) {
        let connection = self.connection;
        let mut is_open = true;
        while is_open {
            let mut messages = Vec::new();
            is_open = poll_fn(|context| {
                while messages.len() < BATCH_MAX {
                    match incoming.poll_next_unpin(context) {
                        Poll::Ready(Some(Ok(AgentMessage {
                            body: Some(Body::HistoryResponse(response)),
                        }))) => self.histories.deliver(connection, response),
                        Poll::Ready(Some(Ok(message))) => messages.push(Box::new(message)),
                        Poll::Ready(Some(Err(status))) => {
                            tracing::debug!(%connection, %status, "agent stream failed");
                            return Poll::Ready(false);
                        }
                        Poll::Ready(None) => return Poll::Ready(false),
                        Poll::Pending if messages.is_empty() => return Poll::Pending,
                        Poll::Pending => break,
                    }
                }
                Poll::Ready(true)
            })
            .await;
            if messages.is_empty() {
                return;
            }
            let request = driver::Request::AgentMessages {
                connection,
                permit: self.acquire(messages.len() as u32).await,
                messages,
            };
            is_open &= self.handle.send(request).await.is_ok();
        }
    }

    /// Waits until the agent may queue this many messages.
    async fn acquire(&self, messages: u32) -> OwnedSemaphorePermit {
        let permit = self.permits.clone().acquire_many_owned(messages).await;
        permit.expect("an agent link's semaphore is never closed")
    }
}
