//! The driver: the event loop around the core (the master's state machine, without I/O) and the raft member. It
//! receives inputs, steps both, and executes their effects.
//!
//! One thread owns the core and the raft member. It handles queued inputs in batches, so the proposals of many
//! callers share one log sync. It never blocks: outbound messages go into bounded queues, and the log and the registry
//! cache have their own threads.

pub mod audit_events;
mod backpressure;
mod coalescing;
mod cut_off;
mod effects;
mod group;
mod handle;
mod health;
mod join_tokens;
mod launch_audit;
pub(crate) mod log_entry;
mod metrics;
mod overload;
mod probe;
mod queue_delay;
mod queues;
mod raft_outcomes;
mod raft_ticks;
mod refusal;
mod registry_writer;
mod requests;
mod run;
mod secret_audit;
mod slow_steps;
pub(crate) mod snapshots;
mod start;
mod subscriber;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Waker;

use proffer_identity::Authority;
use proffer_master_core::view::View;
use proffer_master_core::{Access, Caller, ConnectionId, Effects, Input, Master, RequestId, StreamId, Timestamp};
use proffer_proto::state;
use proffer_replication::{Member, Outcome};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use backpressure::DrainedStreams;
pub use cut_off::CallerActivity;
use cut_off::CutOffDetector;
use group::Group;
pub use handle::{
    ClosedStream, EventCursor, Handle, MastersCall, MastersError, QUEUED_PER_AGENT_MAX, RegistryBackup, Request,
};
use handle::{Reply, ViewReply};
use health::DiskReports;
pub use health::MemberHealth;
use join_tokens::PendingSpends;
pub use join_tokens::SpendError;
use launch_audit::LaunchAudit;
pub use launch_audit::{AuditSink, DriverEvent};
pub use metrics::{MasterMetrics, QueueLengths};
use overload::OverloadDetector;
use probe::Prober;
pub use queue_delay::{QueueDelay, StandingDelay};
use raft_ticks::Ticks;
use registry_writer::RegistryWriter;
use secret_audit::SecretWrites;
use snapshots::SnapshotPolicy;
pub use start::{Running, start};
pub use subscriber::Subscriber;

use crate::clock::Clock;
use crate::encoded_event::EncodedEvent;
use crate::log::{WriteError, Writer};
use crate::peers::{Dial, LocalMember, Peers};
use crate::reply_queue::{Flusher, Ticket};
use proffer_http::internal::stream_queue::Outbox;

/// A fatal error of the driver.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Replication failed.
    #[error("registry replication failed")]
    Replication(#[source] proffer_replication::Error),
    /// A write to the log failed.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A log entry or snapshot cannot be decoded.
    #[error("failed to decode {object}; a newer version may have written it")]
    Undecodable {
        /// The kind of data.
        object: &'static str,
        source: prost::DecodeError,
    },
    /// An entry is of an unknown kind.
    #[error("raft log entry {index} has unknown type {kind}")]
    UnknownEntry { index: u64, kind: u8 },
    /// A change is of an unknown kind.
    #[error(
        "raft log entry {index} was written by a newer version and contains an unknown change; start that \
         version with this work directory"
    )]
    UnknownChange { index: u64 },
    /// The registry's level, which is the version of its format, is higher than this master supports.
    #[error(
        "the registry format is at level {level}, but this master supports only level {supported}: upgrade this \
         master. If --compatibility is set, raise it. From level 4 on, the master also needs the cluster's \
         `cluster.key`"
    )]
    Level {
        level: u32,
        /// The highest level that this master supports.
        supported: u32,
    },
    /// This master or its group has lost acknowledged entries.
    #[error("{reason}. {advice}")]
    Refused { reason: String, advice: String },
    /// This master was removed from the group.
    #[error(
        "this master (member {member}) was removed from the group; delete its work directory to rejoin as a \
         new member"
    )]
    Removed { member: u64 },
    /// A thread could not be spawned.
    #[error("failed to start the threads of the master's event loop")]
    Thread(#[source] std::io::Error),
}

/// The driver's own settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The number of entries after which a snapshot is taken.
    pub snapshot_entries: u64,
    /// The `host:port` advertised to other masters and to clients that look for the leader.
    pub advertise: String,
    /// The highest registry level that this master supports.
    pub level: u32,
    /// The connector for other masters.
    pub dial: Dial,
    /// The keys that decrypt secrets: the current cluster key and the earlier ones.
    pub authorities: Vec<Arc<Authority>>,
    /// The audit log, for launches and changes of secrets.
    pub audit_log: Option<AuditSink>,
    /// Publishes whether this master is the leader. It is also updated on each message from the leader.
    pub is_leader: watch::Sender<bool>,
}

/// A caller that waits for the core's reply.
enum PendingReply {
    /// A single call.
    Single(Reply),
    /// A call that opens a stream: SUBSCRIBE or a watch.
    ForStream(Reply, StreamId),
    /// An operator subscription, which starts with a view.
    ForEvents(ViewReply, StreamId),
    /// A call on a batched stream.
    Batched(Ticket),
}

/// A stream of events.
enum Stream {
    /// A scheduler's stream, with its stream id.
    Scheduler(Box<dyn Subscriber>, String),
    /// A state watch.
    Watch(Outbox<state::Event>),
    /// An operator's stream.
    Operator(Outbox<EncodedEvent>),
}

/// A graceful shutdown in progress.
struct Stopping {
    /// True if leadership is transferred first.
    transfers_leadership: bool,
    /// The deadline.
    at: Instant,
}

/// The watch channels through which the driver publishes its state.
struct Publishers {
    /// The leader's address.
    leader: watch::Sender<Option<String>>,
    /// Wakes callers that wait for the next cluster event.
    latest: watch::Sender<EventCursor>,
    /// The access rules, which the transport checks on every request.
    access: watch::Sender<Arc<Access>>,
    /// See [`Handle::has_registry`].
    has_registry: watch::Sender<bool>,
}

/// The open event streams of schedulers, state watches and operators.
struct Streams {
    open: HashMap<StreamId, Stream>,
    /// For each stream id that a scheduler was given: the stream, and the caller that subscribed. Only that caller may
    /// make calls on the stream.
    scheduler_ids: HashMap<String, (StreamId, Caller)>,
    drained: DrainedStreams,
    /// The streams of schedulers that have fallen behind.
    lagging: HashSet<StreamId>,
}

struct Driver {
    master: Master,
    member: Member,
    writer: Writer,
    /// The highest write reported to the raft member as durable.
    written: u64,
    registry_writer: RegistryWriter,
    peers: Peers,
    me: LocalMember,
    group: Group,
    /// The leader, as far as the raft member knows.
    leader: Option<u64>,
    is_leader: watch::Sender<bool>,
    publishers: Publishers,
    /// The pending view requests. All get the same view at the end of the loop iteration.
    views: Vec<oneshot::Sender<Option<Arc<View>>>>,
    /// The keys that decrypt task secrets.
    authorities: Vec<Arc<Authority>>,
    pending_spends: PendingSpends,
    launches: LaunchAudit,
    secret_writes: SecretWrites,
    snapshots: SnapshotPolicy,
    ticks: Ticks,
    overload: OverloadDetector,
    disk_reports: DiskReports,
    callers: Arc<CallerActivity>,
    cut_off: CutOffDetector,
    /// None without a transport.
    prober: Option<Prober>,
    /// Changes up to this index were restored, and are not applied again.
    restored_index: u64,
    clock: Clock,
    inputs: VecDeque<Input>,
    effects: Effects,
    outcomes: Vec<Outcome>,
    /// The core's encoded proposals, submitted before the raft member is driven.
    proposals: Vec<(u64, Vec<u8>)>,
    wake_at: Option<Timestamp>,
    next_request: u64,
    pending_replies: HashMap<RequestId, PendingReply>,
    /// The batched streams that have replies to flush.
    flushers: Vec<Flusher>,
    /// The tasks that write streams to their connections (the readers), for streams with new messages. They are woken
    /// together, so that the output of one iteration is batched.
    readers: Vec<Waker>,
    /// The runtime of those readers. None without a transport.
    transport: Option<tokio::runtime::Handle>,
    agents: HashMap<ConnectionId, Outbox<EncodedEvent>>,
    streams: Streams,
    /// Notified by the background threads.
    notify: Arc<Notify>,
    /// Set during shutdown.
    stopping: Option<Stopping>,
    work_directory: PathBuf,
    /// The work directory's lock, dropped last.
    _lock: std::fs::File,
}
