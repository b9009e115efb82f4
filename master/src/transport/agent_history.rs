//! Requests to the agents' histories of finished tasks. They use the agents' links, but bypass the master's event loop.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use proffer_master_core::ConnectionId;
use proffer_proto::internal::link::{MasterMessage, master_message};
use proffer_proto::internal::task_search::AGENTS_TIMEOUT;
use proffer_proto::internal::tasks::missing_agent::Reason;
use proffer_proto::internal::tasks::{AgentRequest, AgentResponse, agent_request};
use tokio::sync::oneshot;

use crate::encoded_event::EncodedEvent;
use proffer_http::internal::stream_queue::SideSender;

/// The links of the agents that have a history.
#[derive(Debug, Default)]
pub(super) struct AgentHistories {
    links: Mutex<HashMap<ConnectionId, Link>>,
    next_request: AtomicU64,
}

#[derive(Debug)]
struct Link {
    sender: Arc<SideSender<EncodedEvent>>,
    pending: Vec<(u64, oneshot::Sender<AgentResponse>)>,
}

impl AgentHistories {
    pub(super) fn attach(&self, connection: ConnectionId, sender: SideSender<EncodedEvent>) {
        let (sender, pending) = (Arc::new(sender), Vec::new());
        self.links.lock().insert(connection, Link { sender, pending });
    }

    pub(super) fn detach(&self, connection: ConnectionId) {
        self.links.lock().remove(&connection);
    }

    pub(super) fn has(&self, connection: ConnectionId) -> bool {
        self.links.lock().contains_key(&connection)
    }

    /// Passes a response to its request. A late one is dropped.
    pub(super) fn deliver(&self, connection: ConnectionId, response: AgentResponse) {
        let reply = self.links.lock().get_mut(&connection).and_then(|link| {
            let index = link.pending.iter().position(|(id, _)| *id == response.id)?;
            Some(link.pending.swap_remove(index).1)
        });
        if let Some(reply) = reply {
            let _ = reply.send(response);
        }
    }

    pub(super) async fn ask(
        &self,
        connection: ConnectionId,
        body: agent_request::Body,
    ) -> Result<AgentResponse, Reason> {
        let id = self.next_request.fetch_add(1, Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        let sender = self.links.lock().get_mut(&connection).map(|link| {
            link.pending.retain(|(_, reply)| !reply.is_closed());
            link.pending.push((id, reply));
            link.sender.clone()
        });
        let request = Box::new(AgentRequest { id, body: Some(body) });
        let body = Some(master_message::Body::HistoryRequest(request));
        let sent = sender
            .ok_or(Reason::Down)?
            .send(EncodedEvent::new(&MasterMessage { body }));
        sent.map_err(|_| Reason::Down)?;
        let response = tokio::time::timeout(AGENTS_TIMEOUT, response).await;
        response.map_err(|_| Reason::TimedOut)?.map_err(|_| Reason::Down)
    }
}
