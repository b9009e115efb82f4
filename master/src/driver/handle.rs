//! The handle and the request types with which network handlers talk to the driver, the event loop that owns the
//! master's state.
//!
//! The core is the state machine inside the driver. An `Outbox` is the bounded queue of one outgoing stream, and a
//! `Ticket` is the reply handle of one call in a batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use proffer_http::metrics::Histogram;
use proffer_master_core::metrics::PendingMetrics;
use proffer_master_core::view::View;
use proffer_master_core::{Access, Answer, Caller, ConnectionId, Dialect, QuotaCall, RegistrySnapshot, StreamId};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::internal::{link, raft, registry};
use proffer_proto::{access, masters, state, v1};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use super::cut_off::CallerActivity;
use super::join_tokens::SpendError;
use super::queue_delay::QueueDelay;
use super::queues::{self, Queue, Stopped};
use super::subscriber::Subscriber;
use super::{MasterMetrics, audit_events};
use crate::clock::LeaderClock;
use crate::encoded_event::EncodedEvent;
use crate::log::{Position, Totals, WriteProgress};
use crate::reply_queue::Ticket;
use proffer_http::internal::stream_queue::Outbox;

/// The capacity of the queue of events from other masters. Senders wait while it is full.
pub(super) const PEER_EVENTS_LENGTH: usize = 1024;
/// The maximum number of queued messages from one agent, so that it cannot starve others.
pub const QUEUED_PER_AGENT_MAX: u32 = 256;

pub(super) type Reply = oneshot::Sender<Answer>;

/// The reply channel of an operator subscription: the initial view, or the rejection.
pub(super) type ViewReply = oneshot::Sender<Result<Arc<View>, Answer>>;

/// A request to the driver.
#[derive(Debug)]
pub enum Request {
    /// A scheduler's SUBSCRIBE.
    Subscribe {
        caller: Caller,
        /// The master's internal id of the stream.
        stream: StreamId,
        /// The stream id that the scheduler sees.
        stream_id: String,
        /// The API dialect, which applies while the stream is open.
        dialect: Dialect,
        call: Box<v1::scheduler::Call>,
        subscriber: Box<dyn Subscriber>,
        reply: Reply,
    },
    /// Any other call of a scheduler.
    SchedulerCall {
        caller: Caller,
        /// The stream id that the caller sent.
        stream: Option<String>,
        call: Box<v1::scheduler::Call>,
        reply: Reply,
    },
    /// A batch of scheduler calls.
    SchedulerCalls {
        caller: Caller,
        /// The stream id that the caller sent.
        stream: Option<String>,
        calls: Vec<(Ticket, Box<v1::scheduler::Call>)>,
    },
    /// An operator's SUBSCRIBE.
    OperatorSubscribe {
        caller: Caller,
        stream: StreamId,
        outbox: Outbox<EncodedEvent>,
        /// Receives the state before the first event, or the rejection.
        reply: ViewReply,
    },
    /// An operator's call.
    Operator {
        caller: Caller,
        call: Box<v1::master::Call>,
        reply: Reply,
    },
    /// A call about task bounds.
    Quotas {
        caller: Caller,
        call: Box<QuotaCall>,
        reply: Reply,
    },
    /// The first message of an agent's stream.
    AgentRegister {
        connection: ConnectionId,
        register: Box<link::Register>,
        /// The agent's remote address.
        address: String,
        /// The id of the agent's certificate, if it has one.
        credential: Option<String>,
        /// The queue of messages to the agent.
        outbox: Outbox<EncodedEvent>,
        /// Blocks the agent's later messages until it is dropped. They use another queue, so they could otherwise
        /// overtake this request.
        permit: OwnedSemaphorePermit,
    },
    /// Later messages of an agent's stream, in order.
    AgentMessages {
        connection: ConnectionId,
        messages: Vec<Box<link::AgentMessage>>,
        /// Counts against the agent's limit of queued messages until dropped.
        permit: OwnedSemaphorePermit,
    },
    /// The end of a stream.
    Closed(ClosedStream),
    /// A call to the framework state store.
    State {
        caller: Caller,
        call: Box<state::Call>,
        reply: Reply,
    },
    /// A batch of calls to the framework state store.
    StateCalls {
        caller: Caller,
        calls: Vec<(Ticket, state::Call)>,
    },
    /// An access control call.
    Access {
        caller: Caller,
        call: Box<access::Call>,
        reply: Reply,
    },
    /// A watch on the framework state store.
    Watch {
        caller: Caller,
        /// The stream's number.
        stream: StreamId,
        /// The keys to watch.
        watch: Box<state::Watch>,
        /// The event queue.
        outbox: Outbox<state::Event>,
        reply: Reply,
    },
    /// A request for a view of the cluster.
    View {
        /// Receives a view that reflects all answered requests, or `None` if this master is not the leader.
        reply: oneshot::Sender<Option<Arc<View>>>,
    },
    /// An operator's call about the group of masters.
    Masters {
        call: MastersCall,
        /// Receives the resulting list of masters.
        reply: oneshot::Sender<Result<masters::MastersList, MastersError>>,
    },
    /// A request for metrics.
    Metrics {
        reply: oneshot::Sender<MasterMetrics<PendingMetrics>>,
    },
    /// A request for this master's copy of the registry, unless that may be outdated.
    LocalBackup {
        reply: oneshot::Sender<Option<RegistryBackup>>,
    },
    /// A request for a backup of the registry.
    Backup {
        reply: oneshot::Sender<Result<RegistryBackup, MastersError>>,
    },
    /// Another master's handshake.
    Handshake {
        /// The other master.
        peer: raft::Introduction,
        /// Receives this master's handshake.
        reply: oneshot::Sender<raft::Introduction>,
    },
    /// A new master's request to join as a learner.
    Join {
        /// The new master.
        new_member: raft::Introduction,
        reply: oneshot::Sender<raft::JoinAnswer>,
    },
    /// Records one use of a limited-use join token.
    SpendToken {
        /// The token and its use limit.
        spend: registry::SpendToken,
        /// Receives true if the token had a use left.
        reply: oneshot::Sender<Result<bool, SpendError>>,
    },
    /// Sends a message to all connected agents, bypassing the core.
    BroadcastToAgents(Box<link::MasterMessage>),
    /// A refusal because a tenant has reached its share of a limit.
    AtShare {
        tenant: Box<Tenant>,
        limit: &'static str,
        refusal: String,
    },
    /// A probe that the driver sends to itself. It advances the clock for offer timeouts.
    Probe,
    /// Shuts the driver down gracefully.
    Stop,
}

impl Request {
    /// Returns the request's queue. The end of a stream shares the queue of its messages, so it cannot overtake them.
    fn queue(&self) -> Queue {
        match self {
            Self::AgentRegister { .. } => Queue::Registrations,
            Self::AgentMessages { .. } | Self::Closed(ClosedStream::Agent(_)) => Queue::Agents,
            Self::Subscribe { .. }
            | Self::SchedulerCall { .. }
            | Self::SchedulerCalls { .. }
            | Self::State { .. }
            | Self::StateCalls { .. }
            | Self::Watch { .. }
            | Self::Closed(ClosedStream::Scheduler(_) | ClosedStream::Watch(_)) => Queue::Schedulers,
            // A probe must wait as long as a scheduler's response to an offer.
            Self::Probe => Queue::Schedulers,
            _ => Queue::Operators,
        }
    }

    fn caller(&self) -> Option<&Caller> {
        match self {
            Self::Subscribe { caller, .. }
            | Self::SchedulerCall { caller, .. }
            | Self::SchedulerCalls { caller, .. }
            | Self::OperatorSubscribe { caller, .. }
            | Self::Operator { caller, .. }
            | Self::State { caller, .. }
            | Self::StateCalls { caller, .. }
            | Self::Access { caller, .. }
            | Self::Watch { caller, .. } => Some(caller),
            _ => None,
        }
    }

    /// Returns the approximate work for the core, in inputs.
    fn cost(&self) -> usize {
        match self {
            Self::SchedulerCalls { calls, .. } => calls.len(),
            Self::StateCalls { calls, .. } => calls.len(),
            Self::AgentMessages { messages, .. } => messages.len(),
            Self::AgentRegister { register, .. } => 1 + register.tasks.len(),
            _ => 1,
        }
    }

    /// Queues the request, and waits while its queue is full.
    pub(super) async fn enqueue(self, queues: &queues::Sender<Self>) -> Result<(), Stopped> {
        queues.send(self.queue(), self.cost(), self).await
    }
}

/// A consistent snapshot of the registry for a backup.
#[derive(Debug)]
pub struct RegistryBackup {
    /// The index of the last included change, and the leader's term.
    pub position: Position,
    /// The registry.
    pub image: RegistrySnapshot,
}

/// An operator's call about the group of masters.
#[derive(Debug, Clone)]
pub enum MastersCall {
    /// Lists the members that this master knows.
    List,
    /// Promotes a learner to voter.
    Add(masters::AddMaster),
    /// Removes a member.
    Remove(masters::RemoveMaster),
    /// Transfers leadership.
    Transfer(masters::TransferLeadership),
}

/// A failed membership change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MastersError {
    /// Only the leader changes the group; [`Handle::leader`] returns its address.
    #[error("this master is not the leader")]
    NotLeader,
    /// The call is invalid, and a retry will not help.
    #[error("{0}")]
    Invalid(String),
    /// The call is valid, but not possible in the current state.
    #[error("{0}")]
    Refused(String),
    /// The outcome is unknown; check the list of masters.
    #[error("{0}")]
    Uncertain(String),
}

/// A stream that its peer closed.
#[derive(Debug, Clone, Copy)]
pub enum ClosedStream {
    /// An agent's stream.
    Agent(ConnectionId),
    /// A scheduler's stream.
    Scheduler(StreamId),
    /// A state watch.
    Watch(StreamId),
    /// An operator's stream.
    Operator(StreamId),
}

/// The latest cluster event and the leadership status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventCursor {
    /// The sequence number of the latest cluster event.
    pub event: u64,
    /// True if this master is the leader.
    pub is_leader: bool,
}

/// A cloneable handle to the driver.
#[derive(Debug, Clone)]
pub struct Handle {
    pub(super) requests: Arc<queues::Sender<Request>>,
    pub(super) leader: watch::Receiver<Option<String>>,
    pub(super) masters: watch::Receiver<Vec<String>>,
    pub(super) latest: watch::Receiver<EventCursor>,
    pub(super) access: watch::Receiver<Arc<Access>>,
    pub(super) has_registry: watch::Receiver<bool>,
    pub(super) written: Arc<WriteProgress>,
    pub(super) callers: Arc<CallerActivity>,
    pub(super) leader_clock: Arc<LeaderClock>,
    pub(super) next_id: Arc<AtomicU64>,
    pub(super) last_backup: watch::Sender<Option<Duration>>,
}

impl Handle {
    /// Returns the Unix time of this master's newest daily backup, or zero if it has failed to write any. Returns
    /// `None` if it has not tried.
    pub fn last_backup(&self) -> Option<Duration> {
        *self.last_backup.borrow()
    }

    pub(crate) fn record_backup(&self, time: Duration) {
        self.last_backup.send_replace(Some(time));
    }

    /// Sends a request, and waits while its queue is full.
    ///
    /// # Errors
    /// The driver has stopped.
    pub async fn send(&self, mut request: Request) -> Result<(), Stopped> {
        audit_events::record_request(&mut request);
        let tenant = request.caller().map_or(Tenant::System, |caller| self.tenant(caller));
        let (queue, cost) = (request.queue(), request.cost());
        self.requests.send_for(tenant, queue, cost, request).await
    }

    /// Sends a request that has a reply channel, and waits for the reply.
    ///
    /// # Errors
    /// The driver has stopped.
    pub async fn call<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, Stopped> {
        let (reply, response) = oneshot::channel();
        self.send(request(reply)).await?;
        response.await.map_err(|_| Stopped)
    }

    /// Waits until the driver has stopped.
    pub async fn stopped(&self) {
        self.requests.closed().await;
    }

    /// Reports a closed stream. It never waits, so that destructors can call it. This bypasses the queue's limit, which
    /// is safe because each stream is reported at most twice.
    pub fn report_closed(&self, ended: ClosedStream) {
        let request = Request::Closed(ended);
        // A stopped driver has no streams.
        let _ = self.requests.force(request.queue(), request);
    }

    /// Returns the tenant whose shares a caller uses.
    pub fn tenant(&self, caller: &Caller) -> Tenant {
        self.access.borrow().tenant(caller)
    }

    /// Makes `proffer status` name a tenant that has reached its share of a limit. It never waits: the note is dropped
    /// if the queue is full.
    pub fn note_share(&self, tenant: &Tenant, limit: &'static str, refusal: &str) {
        let (tenant, refusal) = (Box::new(tenant.clone()), refusal.to_owned());
        let request = Request::AtShare {
            tenant: tenant.clone(),
            limit,
            refusal,
        };
        let _ = self
            .requests
            .send_for(*tenant, request.queue(), 1, request)
            .now_or_never();
    }

    /// Returns the leader's `host:port`, if known.
    pub fn leader(&self) -> Option<String> {
        self.leader.borrow().clone()
    }

    /// Subscribes to the leader's `host:port`.
    pub fn watch_leader(&self) -> watch::Receiver<Option<String>> {
        self.leader.clone()
    }

    /// Subscribes to the `host:port` of all voters and learners.
    pub fn watch_masters(&self) -> watch::Receiver<Vec<String>> {
        self.masters.clone()
    }

    /// Returns a view that reflects all answered requests, or `None` if this master is not the leader.
    ///
    /// # Errors
    /// The driver has stopped.
    pub async fn view(&self) -> Result<Option<Arc<View>>, Stopped> {
        self.call(|reply| Request::View { reply }).await
    }

    /// Subscribes to new cluster events and leadership changes.
    pub fn watch_events(&self) -> watch::Receiver<EventCursor> {
        self.latest.clone()
    }

    /// Returns this master's copy of the access rules.
    pub fn access(&self) -> Arc<Access> {
        self.access.borrow().clone()
    }

    /// Returns true once this master has applied the registry up to its own record. Until then it is joining, and its
    /// access rules may lack any credential.
    pub fn has_registry(&self) -> bool {
        *self.has_registry.borrow()
    }

    /// Returns the log's write totals since startup.
    pub fn log_totals(&self) -> Totals {
        self.written.totals()
    }

    /// Returns the log's write latencies since startup.
    pub fn write_times(&self) -> &Histogram {
        self.written.latencies()
    }

    /// Returns the progress of the log's writer.
    pub fn log_progress(&self) -> &WriteProgress {
        &self.written
    }

    /// Returns the record of this master's contacts with agents and clients.
    pub fn callers(&self) -> &Arc<CallerActivity> {
        &self.callers
    }

    /// Returns the Unix time by the leader's clock, which agents use to check the expiry of scoped tokens.
    pub fn leader_time(&self) -> Duration {
        Duration::from_millis(self.leader_clock.now_ms())
    }

    /// Returns the number of queued requests.
    pub fn queued_requests(&self) -> usize {
        self.requests.queue_length()
    }

    /// Returns the name and the delay of each of the driver's queues.
    pub fn queue_delays(&self) -> Vec<(&'static str, &QueueDelay)> {
        self.requests.delays()
    }

    /// Allocates an id for an agent's stream.
    pub fn new_connection(&self) -> ConnectionId {
        ConnectionId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Allocates an id for a scheduler's stream or a watch.
    pub fn new_stream(&self) -> StreamId {
        StreamId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }
}
