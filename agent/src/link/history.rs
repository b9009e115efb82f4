//! The master's requests to the history of finished tasks. They run on other threads, so they do not delay launches.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_proto::internal::link::{AgentMessage, agent_message};
use proffer_proto::internal::task_search::AGENTS_TIMEOUT;
use proffer_proto::internal::tasks::agent_request::Body;
use proffer_proto::internal::tasks::{AgentRequest, AgentResponse};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;

use crate::core::Core;
use crate::event::Event;
use crate::storage::history::History;

/// The limit on concurrent requests, each of which uses a thread.
const CONCURRENT_MAX: usize = 2;
/// The journal waits while the disk is full, but the history must stay readable.
const JOURNAL_TIMEOUT: Duration = Duration::from_millis(300);
/// A removal also summarizes the new segments, which speeds up searches.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, Clone)]
pub(crate) struct HistoryService {
    history: History,
    events: mpsc::Sender<Event>,
    permits: Arc<Semaphore>,
}

impl HistoryService {
    pub(crate) fn new(history: History, events: mpsc::Sender<Event>) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self {
            history,
            events,
            permits,
        }
    }

    /// Responds in the background. After a failure there is no response, so the master reports this agent as missing.
    pub(super) fn handle(&self, request: AgentRequest, outbound: mpsc::WeakSender<AgentMessage>) {
        let (service, AgentRequest { id, body }) = (self.clone(), request);
        tokio::spawn(async move {
            let _permit = tokio::time::timeout(AGENTS_TIMEOUT, service.permits.acquire())
                .await
                .ok()?;
            let response = service.respond(body?).await?;
            let response = response.inspect_err(|error| tracing::warn!(%error, "failed to read the finished tasks"));
            let body = Some(agent_message::Body::HistoryResponse(AgentResponse {
                id,
                ..response.ok()?
            }));
            outbound.upgrade()?.try_send(AgentMessage { body }).ok()
        });
    }

    /// Returns `None` if the agent is stopping.
    async fn respond(&self, request: Body) -> Option<io::Result<AgentResponse>> {
        let history = self.history.clone();
        let response = match request {
            Body::Search(search) => {
                let active = self.inspect(Core::unlisted_tasks).await?;
                spawn_blocking(move || history.search(&search, active))
            }
            Body::OwnersOf(sandboxes) => {
                let copy = sandboxes.clone();
                let active = self.inspect(move |core| core.active_owners(&copy)).await?;
                spawn_blocking(move || history.owners(&sandboxes, active))
            }
        };
        response.await.ok()
    }

    /// Reads the active tasks, and waits until those that have finished before are in the history.
    async fn inspect<T: Send + 'static>(&self, query: impl FnOnce(&Core) -> T + Send + 'static) -> Option<T> {
        let (event, response) = Event::inspect(query);
        self.events.send(event).await.ok()?;
        let (gate, journaled) = oneshot::channel();
        self.events.send(Event::JournalBarrier(gate)).await.ok()?;
        let _ = tokio::time::timeout(JOURNAL_TIMEOUT, journaled).await;
        response.await.ok()
    }

    /// Periodically removes old records.
    pub(crate) async fn remove_old_records(self) {
        loop {
            let history = self.history.clone();
            if let Ok(Err(error)) = spawn_blocking(move || history.remove_old(SystemTime::now())).await {
                tracing::warn!(%error, "failed to remove old records of finished tasks");
            }
            tokio::time::sleep(REMOVAL_INTERVAL).await;
        }
    }
}
