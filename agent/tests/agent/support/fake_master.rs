//! A fake master that implements `AgentLink` and admits every agent. The containerizer benchmark includes this file too.

use std::sync::{Arc, Mutex};

use proffer_proto::internal::api::agent_link_server::{AgentLink, AgentLinkServer};
use proffer_proto::internal::link::{self, AgentMessage, MasterMessage, agent_message, master_message};
use proffer_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// The id of an agent that registers without one.
pub(crate) const AGENT: &str = "agent-1";

/// The state of a fake master, and its reactions to the agent.
pub(crate) trait Handler: Send + 'static {
    /// Handles a registration, which is already confirmed.
    fn registered(&mut self, register: link::Register, stream: Stream);

    /// Handles a later message of that stream.
    fn received(&mut self, message: agent_message::Body, stream: &Stream);
}

/// The stream to a registered agent.
#[derive(Clone)]
pub(crate) struct Stream(pub(crate) mpsc::UnboundedSender<Result<MasterMessage, Status>>);

impl Stream {
    pub(crate) fn send(&self, body: master_message::Body) -> anyhow::Result<()> {
        let sent = self.0.send(Ok(MasterMessage { body: Some(body) }));
        sent.map_err(|_| anyhow::anyhow!("the agent has disconnected"))
    }

    /// Acknowledges an update, unless the agent has disconnected.
    pub(crate) fn acknowledge(&self, update: &link::StatusUpdate) {
        let _ = self.send(master_message::Body::Acknowledge(link::Acknowledge {
            framework_id: update.framework_id.clone(),
            task_id: update.status.task_id.clone(),
            uuid: update.status.uuid.clone().unwrap_or_default(),
        }));
    }
}

/// A fake master on a loopback port.
pub(crate) struct FakeMaster<H> {
    pub(crate) address: String,
    handler: Arc<Mutex<H>>,
}

impl<H: Handler> FakeMaster<H> {
    pub(crate) async fn serve(handler: H) -> anyhow::Result<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let master = Self {
            address: listener.local_addr()?.to_string(),
            handler: Arc::new(Mutex::new(handler)),
        };
        let service = AgentLinkServer::new(master.clone()).max_decoding_message_size(64 << 20);
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))),
        );
        Ok(master)
    }

    pub(crate) fn look<T>(&self, look: impl FnOnce(&mut H) -> T) -> T {
        look(&mut self.handler.lock().expect("no test panics while it holds the lock"))
    }
}

impl<H> Clone for FakeMaster<H> {
    fn clone(&self) -> Self {
        Self {
            address: self.address.clone(),
            handler: Arc::clone(&self.handler),
        }
    }
}

#[tonic::async_trait]
impl<H: Handler> AgentLink for FakeMaster<H> {
    type AttachStream = UnboundedReceiverStream<Result<MasterMessage, Status>>;

    async fn attach(&self, request: Request<Streaming<AgentMessage>>) -> Result<Response<Self::AttachStream>, Status> {
        let mut messages = request.into_inner();
        let Some(agent_message::Body::Register(register)) = messages.message().await?.and_then(|m| m.body) else {
            return Err(Status::invalid_argument("register: must be the first message"));
        };
        let (sender, receiver) = mpsc::unbounded_channel();
        let stream = Stream(sender);
        let _ = stream.send(master_message::Body::Registered(link::Registered {
            agent_id: register.agent.id.clone().unwrap_or_else(|| AGENT.into()),
            ping_interval_seconds: 60.0,
        }));
        self.look(|handler| handler.registered(register, stream.clone()));
        let master = self.clone();
        tokio::spawn(async move {
            while let Ok(Some(message)) = messages.message().await {
                if let Some(body) = message.body {
                    master.look(|handler| handler.received(body, &stream));
                }
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(receiver)))
    }
}

pub(crate) fn scalar(name: &str, value: f64) -> v1::Resource {
    v1::Resource {
        name: name.into(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value }),
        ..Default::default()
    }
}
