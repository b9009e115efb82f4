//! How the transport reaches the driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proffer_http::metrics::Histogram;
use proffer_master_core::metrics::PendingMetrics;
use proffer_master_core::view::View;
use proffer_master_core::{Access, Answer, Caller, ConnectionId, Dialect, RegistrySnapshot, StreamId};
use proffer_proto::{access, link, masters, raft, registry, state, v1};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use super::join_tokens::NotCounted;
use super::subscriber::Subscriber;
use super::{Figures, deeds};
use crate::encoded_event::Encoded;
use crate::log::{Position, Totals, Written};
use crate::reply_queue::Ticket;
use crate::stream_queue::Outbox;

/// How many requests wait for the driver before their senders wait too.
pub(super) const QUEUE_LENGTH: usize = 4096;
/// How many messages of other masters wait for the driver before more are dropped.
pub(super) const PEER_EVENTS_LENGTH: usize = 1024;
/// How many of them are messages of one agent: however much it says, others are heard in between.
pub const WAITING_OF_ONE_AGENT: usize = 256;

/// Where an answer goes.
pub(super) type Reply = oneshot::Sender<Answer>;

/// Where the view goes with which a stream of events begins, or the answer that says why there is none.
pub(super) type ViewReply = oneshot::Sender<Result<Arc<View>, Answer>>;

/// What the transport asks of the driver.
#[derive(Debug)]
pub enum Request {
    /// A scheduler's SUBSCRIBE.
    Subscribe {
        /// Who calls.
        caller: Caller,
        /// The stream's number.
        stream: StreamId,
        /// What the scheduler will call it.
        text: String,
        /// The rules for the framework as long as the stream is open.
        dialect: Dialect,
        /// The call.
        call: Box<v1::scheduler::Call>,
        /// Where the events go.
        subscriber: Box<dyn Subscriber>,
        /// The answer.
        reply: Reply,
    },
    /// Any other call of a scheduler.
    SchedulerCall {
        /// Who calls.
        caller: Caller,
        /// The stream that the caller named.
        stream: Option<String>,
        /// The call.
        call: Box<v1::scheduler::Call>,
        /// The answer.
        reply: Reply,
    },
    /// Calls of a scheduler that came in one message.
    SchedulerCalls {
        /// Who calls.
        caller: Caller,
        /// The stream that the caller named.
        stream: Option<String>,
        /// The calls.
        calls: Vec<(Ticket, Box<v1::scheduler::Call>)>,
    },
    /// An operator's SUBSCRIBE.
    OperatorSubscribe {
        /// Who calls.
        caller: Caller,
        /// The stream's number.
        stream: StreamId,
        /// Where the events go.
        outbox: Outbox<Encoded>,
        /// The cluster before the first event, or why there are none.
        reply: ViewReply,
    },
    /// An operator's call.
    Operator {
        /// Who calls.
        caller: Caller,
        /// The call.
        call: Box<v1::master::Call>,
        /// The answer.
        reply: Reply,
    },
    /// The first message of an agent's stream.
    AgentRegister {
        /// The stream's number.
        connection: ConnectionId,
        /// The message.
        register: Box<link::Register>,
        /// Where the stream comes from.
        address: String,
        /// The id of the agent's certificate, if it has one.
        credential: Option<String>,
        /// Where messages to the agent go.
        outbox: Outbox<link::MasterMessage>,
    },
    /// A later message of an agent's stream.
    AgentMessage {
        /// The stream's number.
        connection: ConnectionId,
        /// The message.
        message: Box<link::AgentMessage>,
        /// The message's place among those of its stream that wait; free again when this is dropped.
        place: OwnedSemaphorePermit,
    },
    /// A call about the frameworks' state.
    State {
        /// Who calls.
        caller: Caller,
        /// The call.
        call: Box<state::Call>,
        /// The answer.
        reply: Reply,
    },
    /// Calls about the frameworks' state that came in one message.
    StateCalls {
        /// Who calls.
        caller: Caller,
        /// The calls.
        calls: Vec<(Ticket, state::Call)>,
    },
    /// A call about who may call.
    Access {
        /// Who calls.
        caller: Caller,
        /// The call.
        call: Box<access::Call>,
        /// The answer.
        reply: Reply,
    },
    /// A watch of the frameworks' state.
    Watch {
        /// Who calls.
        caller: Caller,
        /// The stream's number.
        stream: StreamId,
        /// What is watched.
        watch: Box<state::Watch>,
        /// Where the events go.
        outbox: Outbox<state::Event>,
        /// The answer.
        reply: Reply,
    },
    /// Somebody reads.
    View {
        /// The cluster after all that was asked before; none where this master does not lead.
        reply: oneshot::Sender<Option<Arc<View>>>,
    },
    /// An operator's call about the group of masters.
    Masters {
        /// The call.
        call: MastersCall,
        /// The answer: the group as it is then.
        reply: oneshot::Sender<Result<masters::MastersList, MastersError>>,
    },
    /// Somebody watches whether the cluster is well.
    Figures {
        /// The answer.
        reply: oneshot::Sender<Figures<PendingMetrics>>,
    },
    /// An operator wants everything that the masters keep.
    Backup {
        /// The answer.
        reply: oneshot::Sender<Result<Kept, MastersError>>,
    },
    /// Another master says who it is.
    Introduce {
        /// Who.
        who: raft::Introduction,
        /// Who this one is.
        reply: oneshot::Sender<raft::Introduction>,
    },
    /// A new master wants to become a learner.
    Join {
        /// Who.
        newcomer: raft::Introduction,
        /// Whether it may.
        reply: oneshot::Sender<raft::JoinAnswer>,
    },
    /// A machine joins with a token that only so many may use.
    SpendToken {
        /// The token, and how many may.
        spend: registry::SpendToken,
        /// Whether it was valid once more.
        reply: oneshot::Sender<Result<bool, NotCounted>>,
    },
    /// Sends a message that is not the core's to all agents that are connected.
    TellAgents(Box<link::MasterMessage>),
    /// A probe of the driver's own, which advances the offer clock.
    Probe,
    /// Stop in order.
    Stop,
}

/// Everything that the masters keep, as it was at one moment.
#[derive(Debug)]
pub struct Kept {
    /// The last change that is in it, and the leader's term.
    pub position: Position,
    /// The registry.
    pub image: RegistrySnapshot,
}

/// What an operator asks of the group of masters.
#[derive(Debug, Clone)]
pub enum MastersCall {
    /// Who is in the group, as far as this master knows.
    List,
    /// A learner shall vote.
    Add(masters::AddMaster),
    /// A member shall leave.
    Remove(masters::RemoveMaster),
    /// Another shall lead.
    Transfer(masters::TransferLeadership),
}

/// Why the group of masters is not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MastersError {
    /// Only the leader changes the group; [`Handle::leader`] says where it is.
    #[error("this master does not lead")]
    NotLeader,
    /// The call is wrong; sent again it will be wrong again.
    #[error("{0}")]
    Wrong(String),
    /// The call is right, but cannot be granted as things are.
    #[error("{0}")]
    Refused(String),
    /// The change may take place or not; the list of masters tells.
    #[error("{0}")]
    Uncertain(String),
}

/// A stream that its peer ended.
#[derive(Debug, Clone, Copy)]
pub enum Ended {
    /// An agent's.
    Agent(ConnectionId),
    /// A scheduler's.
    Scheduler(StreamId),
    /// A watch of the frameworks' state.
    Watch(StreamId),
    /// An operator's.
    Operator(StreamId),
}

/// What is known to have happened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Latest {
    /// The number of the latest event that operators are told of.
    pub event: u64,
    /// Whether this master leads.
    pub leads: bool,
}

/// The driver, for the transport.
#[derive(Debug, Clone)]
pub struct Handle {
    requests: mpsc::Sender<Request>,
    /// Not bounded, because a destructor cannot wait; there is one message for each stream.
    ended: mpsc::UnboundedSender<Ended>,
    leader: watch::Receiver<Option<String>>,
    latest: watch::Receiver<Latest>,
    access: watch::Receiver<Arc<Access>>,
    written: Arc<Written>,
    numbers: Arc<AtomicU64>,
}

/// The driver has stopped.
#[derive(Debug, thiserror::Error)]
#[error("the master is stopping")]
pub struct Stopped;

impl Handle {
    pub(super) fn new(
        requests: mpsc::Sender<Request>,
        ended: mpsc::UnboundedSender<Ended>,
        leader: watch::Receiver<Option<String>>,
        latest: watch::Receiver<Latest>,
        access: watch::Receiver<Arc<Access>>,
        written: Arc<Written>,
    ) -> Self {
        Self {
            requests,
            ended,
            leader,
            latest,
            access,
            written,
            numbers: Arc::default(),
        }
    }

    /// Hands a request over; waits while too many others wait.
    ///
    /// # Errors
    /// The driver has stopped.
    pub async fn send(&self, mut request: Request) -> Result<(), Stopped> {
        deeds::note(&mut request);
        self.requests.send(request).await.map_err(|_| Stopped)
    }

    /// Waits until the driver has stopped.
    pub async fn stopped(&self) {
        self.requests.closed().await;
    }

    /// Tells that a stream ended.
    pub fn end(&self, ended: Ended) {
        // A driver that has stopped has no streams.
        let _ = self.ended.send(ended);
    }

    /// Where the leader is, `host:port`, as far as is known.
    pub fn leader(&self) -> Option<String> {
        self.leader.borrow().clone()
    }

    /// The cluster after all that was asked before; none where this master does not lead.
    ///
    /// # Errors
    /// The driver has stopped.
    pub async fn view(&self) -> Result<Option<Arc<View>>, Stopped> {
        let (reply, answered) = oneshot::channel();
        self.send(Request::View { reply }).await?;
        answered.await.map_err(|_| Stopped)
    }

    /// Hears of each event, and of the leadership's ends.
    pub fn latest(&self) -> watch::Receiver<Latest> {
        self.latest.clone()
    }

    /// Who may call the cluster, as far as this master knows.
    pub fn access(&self) -> Arc<Access> {
        self.access.borrow().clone()
    }

    /// What the log has taken since this master was started.
    pub fn log(&self) -> Totals {
        self.written.totals()
    }

    /// How long each write of the log took since this master was started.
    pub fn write_times(&self) -> &Histogram {
        self.written.times()
    }

    /// How many requests wait for the driver.
    pub fn requests_waiting(&self) -> usize {
        self.requests.max_capacity() - self.requests.capacity()
    }

    /// A number for an agent's stream.
    pub fn new_connection(&self) -> ConnectionId {
        ConnectionId(self.numbers.fetch_add(1, Ordering::Relaxed))
    }

    /// A number for the stream of a scheduler or a watch.
    pub fn new_stream(&self) -> StreamId {
        StreamId(self.numbers.fetch_add(1, Ordering::Relaxed))
    }
}
