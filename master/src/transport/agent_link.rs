//! The gRPC `AgentLink` service: one bidirectional stream for each agent.
//!
//! Messages are forwarded in order between the agent and the master's event loop (the driver). HTTP/2 flow control
//! confines backpressure to the affected agent. An agent that floods the master is throttled, because only a limited
//! number of its messages can be queued for the event loop.

use std::sync::Arc;

use proffer_master_core::ConnectionId;
use proffer_proto::api::agent_link_server::AgentLink;
use proffer_proto::link::agent_message::Body;
use proffer_proto::link::{AgentMessage, MasterMessage};
use tokio::sync::{Semaphore, oneshot};
use tonic::{Request, Response, Status, Streaming};

use super::client_certificate::Caller;
use super::status;
use crate::driver::{self, ClosedStream, Handle};
use crate::stream_queue::{Outbox, QueueLimits, Reader, outbox};

#[derive(Debug)]
pub(super) struct Service {
    handle: Handle,
    /// This master's advertised address.
    address: String,
    limits: QueueLimits,
}

impl Service {
    pub(super) fn new(handle: Handle, address: String, limits: QueueLimits) -> Self {
        Self {
            handle,
            address,
            limits,
        }
    }
}

#[tonic::async_trait]
impl AgentLink for Service {
    type AttachStream = Reader<MasterMessage>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Reader<MasterMessage>>, Status> {
        // On a follower, the master's state machine would close the stream without giving a reason. Reject the call
        // now, so that the agent learns the leader's address.
        let leader = self.handle.leader();
        if leader.as_ref() != Some(&self.address) {
            return Err(status::not_leader(leader));
        }
        let caller = request.extensions().get::<Caller>();
        let address = caller.map_or_else(String::new, |caller| caller.address.to_string());
        let credential = caller.and_then(Caller::credential).map(str::to_owned);
        let connection = self.handle.new_connection();
        let (close_sender, closed) = oneshot::channel::<()>();
        let handle = self.handle.clone();
        let (outbox, reader) = outbox(self.limits, move || {
            drop(close_sender);
            handle.end(ClosedStream::Agent(connection));
        });
        let link = Link {
            handle: self.handle.clone(),
            connection,
            address,
            credential,
            permits: Arc::new(Semaphore::new(driver::QUEUED_PER_AGENT_MAX)),
        };
        // Respond before the first message, because some clients send it only after the response.
        tokio::spawn(async move {
            tokio::select! {
                () = link.read(request.into_inner(), outbox) => {}
                _ = closed => {}
            }
        });
        Ok(Response::new(reader))
    }
}

struct Link {
    handle: Handle,
    connection: ConnectionId,
    address: String,
    credential: Option<String>,
    /// Limits the agent's messages that are queued for the driver.
    permits: Arc<Semaphore>,
}

/// Notifies the event loop that the agent has disconnected when the task that reads from the agent ends for any reason,
/// including a panic.
impl Drop for Link {
    fn drop(&mut self) {
        self.handle.end(ClosedStream::Agent(self.connection));
    }
}

impl Link {
    async fn read(&self, mut incoming: Streaming<AgentMessage>, outbox: Outbox<MasterMessage>) {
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
        };
        if self.handle.send(register).await.is_err() {
            return;
        }
        loop {
            match incoming.message().await {
                Ok(Some(message)) => {
                    let Ok(permit) = self.permits.clone().acquire_owned().await else {
                        break;
                    };
                    let message = driver::Request::AgentMessage {
                        connection,
                        message: Box::new(message),
                        permit,
                    };
                    if self.handle.send(message).await.is_err() {
                        break;
                    }
                }
                Ok(None) => break,
                Err(status) => {
                    tracing::debug!(%connection, %status, "agent stream failed");
                    break;
                }
            }
        }
    }
}
