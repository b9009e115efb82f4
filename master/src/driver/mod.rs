//! The loop around the core and the raft member: receive, step, carry out.
//!
//! One thread owns both. It takes all inputs that wait together, so the proposals of many callers share one sync of the
//! log. It never waits. Messages to agents, schedulers, callers and other masters go into bounded queues, and the log
//! and the applied registry have threads of their own.

pub mod audit_events;
mod backpressure;
mod effects;
mod figures;
mod group;
mod handle;
mod join_tokens;
mod launches;
pub(crate) mod log_entry;
mod probe;
mod raft_outcomes;
mod raft_ticks;
mod registry_writer;
mod requests;
mod run;
mod runtime_load;
mod secret_writes;
mod slow_steps;
pub(crate) mod snapshots;
mod start;
mod subscriber;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use proffer_identity::Authority;
use proffer_master_core::view::View;
use proffer_master_core::{Access, Caller, ConnectionId, Effects, Input, Master, RequestId, StreamId, Timestamp};
use proffer_proto::{link, state};
use proffer_replication::{Member, Outcome};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use backpressure::DrainedStreams;
pub use figures::{Figures, Waiting as WaitingMessages};
use group::Group;
pub use handle::{
    ClosedStream, EventCursor, Handle, MastersCall, MastersError, QUEUED_PER_AGENT_MAX, RegistryBackup, Request,
};
use handle::{QUEUE_LENGTH, Reply, ViewReply};
pub use join_tokens::NotCounted;
use join_tokens::Spending;
pub use launches::DriverLog;
use launches::Launches;
use probe::Prober;
use raft_ticks::Ticks;
use registry_writer::Keeper;
use runtime_load::Turns;
use secret_writes::SecretWrites;
use snapshots::SnapshotPolicy;
pub use start::{Running, start};
pub use subscriber::Subscriber;

use crate::clock::Clock;
use crate::encoded_event::Encoded;
use crate::log::{ADVICE, Failure, Writer};
use crate::peers::{Dial, Me, Peers};
use crate::reply_queue::{Flusher, Ticket};
use crate::stream_queue::Outbox;

/// The driver must stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Replication failed.
    #[error("the replication of the registry failed")]
    Replication(#[source] proffer_replication::Error),
    /// Nothing more can be made durable.
    #[error(transparent)]
    Write(#[from] Failure),
    /// What the log or a snapshot holds was not written by this version.
    #[error("{what} cannot be decoded; it may have been written by a newer version")]
    Undecodable {
        /// What is not understood.
        what: &'static str,
        /// Why not.
        source: prost::DecodeError,
    },
    /// An entry is of an unknown kind.
    #[error("entry {index} of the raft log is of kind {kind}, which this version does not know")]
    UnknownEntry {
        /// Its index.
        index: u64,
        /// Its kind.
        kind: u8,
    },
    /// A change is of an unknown kind.
    #[error(
        "entry {index} of the raft log is a change that this version does not know: a newer version wrote it. \
         Start that version with this work directory"
    )]
    UnknownChange {
        /// The entry's index.
        index: u64,
    },
    /// The registry's level is beyond this master's.
    #[error(
        "the registry is at level {level}, and this master takes part up to level {understood}: start a newer version, or this one \
         with a higher --compatibility or, from level 4 on, with the `cluster.key` of its cluster"
    )]
    Level {
        /// The registry's level.
        level: u32,
        /// This master's.
        understood: u32,
    },
    /// What was acknowledged is not in the log.
    #[error("the raft log ends with entry {last}, but entry {known} was there before: its end is lost. {ADVICE}")]
    LogTooShort {
        /// The last entry.
        last: u64,
        /// What was applied or acknowledged.
        known: u64,
    },
    /// This master is not in the group any more.
    #[error(
        "this master (member {member}) was removed from the group. Remove its work directory to let it join anew as \
         another member"
    )]
    Removed {
        /// Its id.
        member: u64,
    },
    /// No thread could be started.
    #[error("cannot start the driver's threads")]
    Thread(#[source] std::io::Error),
}

impl From<proffer_replication::Error> for Error {
    fn from(error: proffer_replication::Error) -> Self {
        match error {
            proffer_replication::Error::LogTooShort { last, known } => Self::LogTooShort { last, known },
            error => Self::Replication(error),
        }
    }
}

/// What the driver needs to know beside the core's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// A snapshot is taken after so many entries, if not before.
    pub snapshot_entries: u64,
    /// Where this master is reached, `host:port`; told to the other masters and to those who look for the leader.
    pub advertise: String,
    /// The newest level of the registry that this master takes part in.
    pub level: u32,
    /// How the other masters are reached.
    pub dial: Dial,
    /// The keys with which secrets are read: that of the cluster, and the one before it.
    pub authorities: Vec<Arc<Authority>>,
    /// The audit log, for launches and changes of secrets.
    pub audit_log: Option<DriverLog>,
    /// Told whether this master leads, and anew whenever the leader is heard.
    pub leads: watch::Sender<bool>,
}

/// A caller who waits.
enum Waiting {
    /// For an answer.
    Alone(Reply),
    /// For the answer that opens a stream: SUBSCRIBE, or a watch.
    ForStream(Reply, StreamId),
    /// For the view with which an operator's stream begins.
    ForEvents(ViewReply, StreamId),
    /// On a stream of calls.
    Batched(Ticket),
}

/// A stream of events.
enum Stream {
    /// A scheduler's, with its text.
    Scheduler(Box<dyn Subscriber>, String),
    /// A watch of the frameworks' state.
    Watch(Outbox<state::Event>),
    /// An operator's.
    Operator(Outbox<Encoded>),
}

/// A stop that is under way.
struct Stopping {
    /// Another master is to lead first.
    hands_over: bool,
    /// When it stops in any case.
    at: Instant,
}

/// What the transport hears without asking.
struct Told {
    leader: watch::Sender<Option<String>>,
    latest: watch::Sender<EventCursor>,
    access: watch::Sender<Arc<Access>>,
}

struct Driver {
    master: Master,
    member: Member,
    writer: Writer,
    /// The highest write that the member was told to be durable.
    written: u64,
    registry_writer: Keeper,
    peers: Peers,
    me: Me,
    group: Group,
    /// Who leads, as far as the member knows.
    leader: Option<u64>,
    leader_address: watch::Sender<Option<String>>,
    leads: watch::Sender<bool>,
    /// For those who wait for the next event.
    latest: watch::Sender<EventCursor>,
    /// Who waits for a view; all get the same at the end of the turn.
    views: Vec<oneshot::Sender<Option<Arc<View>>>>,
    /// For the transport, which asks at every request who may call.
    access: watch::Sender<Arc<Access>>,
    /// Reads the secrets that tasks name.
    authorities: Vec<Arc<Authority>>,
    spending: Spending,
    launches: Launches,
    secret_writes: SecretWrites,
    snapshots: SnapshotPolicy,
    ticks: Ticks,
    turns: Turns,
    /// None without a transport.
    prober: Option<Prober>,
    /// Changes up to here were restored and are not told to the core again.
    restored: u64,
    clock: Clock,
    inputs: VecDeque<Input>,
    effects: Effects,
    outcomes: Vec<Outcome>,
    /// What the core wants to be in the log, encoded; proposed before the member is driven.
    proposals: Vec<(u64, Vec<u8>)>,
    wake: Option<Timestamp>,
    next_request: u64,
    waiting: HashMap<RequestId, Waiting>,
    /// Of the streams of calls that have answers.
    flushers: Vec<Flusher>,
    /// Of streams that have messages; woken all together, so that what is sent in one turn leaves together.
    readers: Vec<Waker>,
    agents: HashMap<ConnectionId, Outbox<link::MasterMessage>>,
    streams: HashMap<StreamId, Stream>,
    /// With who subscribed: no other calls on the stream.
    stream_ids: HashMap<String, (StreamId, Caller)>,
    /// Rung by the threads that write.
    notify: Arc<Notify>,
    drained: DrainedStreams,
    /// Streams of schedulers that do not keep up.
    behind: HashSet<StreamId>,
    /// While it stops.
    stopping: Option<Stopping>,
    /// Held as long as the work directory is used; the last to be dropped.
    _lock: std::fs::File,
}
