//! The raft transport between masters.
//!
//! The master's event loop (the driver) owns one [`Peers`] and never blocks on it. A message is queued or dropped, as
//! raft allows, and each loss is reported once ([`Event::Unreachable`]). Incoming messages reach the driver as
//! [`Event`]s on a bounded queue. Each master opens a one-way stream to each peer. Snapshots use separate connections.

mod addresses;
mod dial;
mod incoming;
mod introduce;
mod leader_probe;
mod outgoing;
mod send_queue;
mod send_snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_replication::eraftpb::{Message, MessageType};
use tokio::runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use addresses::AddressBook;
use introduce::Report;
use send_queue::{Queue, QueueLimits};

use crate::clock::LeaderClock;
use crate::log::FreeSpace;

pub use dial::Dial;
pub(crate) use dial::reason_of;
pub use incoming::Incoming;

/// The version of the peer protocol.
pub const PROTOCOL: u32 = 1;

/// The largest snapshot that is accepted.
const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;

/// This master's identity in the group.
#[derive(Debug, Clone)]
pub struct LocalMember {
    /// The cluster's random id.
    pub cluster_id: String,
    /// The cluster's display name.
    pub cluster: String,
    /// This master's id in the group.
    pub member: u64,
    /// The advertised `host:port`.
    pub address: String,
    /// The newest registry format (level) that this master supports.
    pub level: u32,
    pub version: String,
}

/// An event from the peer transport to the driver.
#[derive(Debug)]
pub enum Event {
    /// A well-formed message addressed to this master. The raft member may still reject it.
    Message(Box<Message>),
    /// Messages to this member were lost. Reported once for each disconnect and each queue overflow.
    Unreachable(u64),
    /// This member was the leader, and its process has exited: its stream closed, and its port refuses connections.
    Down(u64),
    /// The result of sending a snapshot. Every `MsgSnapshot` causes one such event.
    SnapshotSent {
        id: u64,
        /// True if the recipient accepted the whole snapshot.
        succeeded: bool,
    },
}

/// The timeouts of a snapshot transfer.
#[derive(Debug, Clone, Copy)]
struct SnapshotTimeouts {
    /// For sending or receiving one piece.
    piece: Duration,
    /// For the response after the last piece.
    answer: Duration,
}

/// The state that all connections share.
#[derive(Debug)]
struct Shared {
    me: LocalMember,
    dial: Dial,
    address_book: AddressBook,
    events: mpsc::Sender<Event>,
    leader: watch::Sender<Option<u64>>,
    leader_clock: Arc<LeaderClock>,
    report: watch::Sender<Report>,
    /// The last leader whose incoming stream closed.
    closed_leader: watch::Sender<u64>,
    snapshot_timeouts: SnapshotTimeouts,
    snapshot_bytes_max: u64,
}

/// The outbound connections to the other masters. Dropping this closes them.
#[derive(Debug)]
pub struct Peers {
    shared: Arc<Shared>,
    /// `None` outside a runtime, where no connections are made.
    runtime: Option<runtime::Handle>,
    peers: Mutex<BTreeMap<u64, Peer>>,
    addresses: watch::Sender<Vec<String>>,
    _tasks: Option<[AbortOnDrop; 2]>,
    _runtime: Option<BackgroundRuntime>,
}

/// The queues and tasks of one peer.
#[derive(Debug)]
struct Peer {
    queue: Arc<Queue>,
    snapshots: mpsc::UnboundedSender<Message>,
    _tasks: [AbortOnDrop; 2],
}

/// A runtime that shuts down without blocking, because it is dropped inside another runtime.
#[derive(Debug)]
struct BackgroundRuntime(Option<runtime::Runtime>);

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A Tokio task that is aborted on drop.
#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Peers {
    /// Starts with no peers. Outbound traffic has its own thread, because a heartbeat that waits behind the traffic of
    /// ten thousand agents could cause an election. `events` is the driver's queue; senders wait while it is full.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(me: LocalMember, events: mpsc::Sender<Event>, dial: Dial) -> io::Result<Self> {
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("peers")
            .enable_all()
            .build()?;
        let guard = runtime.enter();
        let peers = Self::with_dial(me, events, dial);
        drop(guard);
        Ok(Self {
            _runtime: Some(BackgroundRuntime(Some(runtime))),
            ..peers
        })
    }

    /// Like [`Peers::start`], but on the caller's runtime.
    pub fn with_dial(me: LocalMember, events: mpsc::Sender<Event>, dial: Dial) -> Self {
        let snapshot_timeouts = SnapshotTimeouts {
            piece: Duration::from_secs(10),
            answer: Duration::from_secs(60),
        };
        Self::with(Shared {
            me,
            dial,
            address_book: AddressBook::default(),
            events,
            leader: watch::Sender::new(None),
            leader_clock: Arc::default(),
            report: watch::Sender::default(),
            closed_leader: watch::Sender::default(),
            snapshot_timeouts,
            snapshot_bytes_max: SNAPSHOT_BYTES_MAX,
        })
    }

    fn with(shared: Shared) -> Self {
        let shared = Arc::new(shared);
        let runtime = runtime::Handle::try_current().ok();
        let tasks = runtime.as_ref().map(|runtime| {
            [
                AbortOnDrop(runtime.spawn(introduce::to_leaders(shared.clone()))),
                AbortOnDrop(runtime.spawn(leader_probe::run(shared.clone()))),
            ]
        });
        Self {
            shared,
            runtime,
            peers: Mutex::default(),
            addresses: watch::Sender::default(),
            _tasks: tasks,
            _runtime: None,
        }
    }

    /// Returns the receiving side.
    pub fn incoming(&self) -> Incoming {
        Incoming::new(self.shared.clone())
    }

    /// Subscribes to the registered addresses of all members, including this master.
    pub fn watch_addresses(&self) -> watch::Receiver<Vec<String>> {
        self.addresses.subscribe()
    }

    /// Sets the members and their addresses from the registry. The map may include this master.
    pub fn set(&self, mut members: BTreeMap<u64, String>) {
        let addresses = Vec::from_iter(members.values().cloned());
        if *self.addresses.borrow() != addresses {
            self.addresses.send_replace(addresses);
        }

        members.remove(&self.shared.me.member);
        let member_ids = self.shared.address_book.set(members);
        let mut peers = self.peers.lock();
        peers.retain(|id, _| member_ids.contains(id));
        for id in member_ids {
            self.open(&mut peers, id);
        }
    }

    /// Sets the removed members, whose messages are rejected from now on.
    pub fn set_removed(&self, members: Vec<u64>) {
        self.peers.lock().retain(|id, _| !members.contains(id));
        self.shared.address_book.set_removed(members.into_iter().collect());
    }

    /// Sets the known leader, to which this master introduces itself. Call it at startup and on each change.
    pub fn leader(&self, leader: Option<u64>) {
        self.shared.leader.send_replace(leader);
    }

    /// Returns the leader's clock. The leader sets it itself, and its messages set it on the other masters.
    pub fn leader_clock(&self) -> &Arc<LeaderClock> {
        &self.shared.leader_clock
    }

    /// Sets what this master reports to the leader: for how long its disk has been stalled, its free space, and how
    /// many callers it has redirected since startup.
    pub fn report(&self, disk_stalled_for: Option<Duration>, free_space: Option<FreeSpace>, redirects: u64) {
        let report = Report {
            disk_stalled_seconds: disk_stalled_for.map(|duration| duration.as_secs()),
            free_space,
            redirects,
        };
        self.shared
            .report
            .send_if_modified(|current| std::mem::replace(current, report).urgent() != report.urgent());
    }

    /// Queues a message for its recipient, or drops it. Never blocks.
    pub fn send(&self, message: Message) {
        let id = message.to;
        let mut peers = self.peers.lock();
        if !peers.contains_key(&id) && self.shared.address_book.address(id).is_some() {
            self.open(&mut peers, id);
        }
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        match peers.get(&id) {
            Some(peer) if !is_snapshot => peer.queue.push(message),
            Some(peer) if peer.snapshots.send(message).is_ok() => {}
            _ => {
                tracing::debug!(member = id, "dropping a message for a master with no known address");
                if is_snapshot {
                    self.emit_later(Event::SnapshotSent { id, succeeded: false });
                }
            }
        }
    }

    fn open(&self, peers: &mut BTreeMap<u64, Peer>, id: u64) {
        let Some(runtime) = &self.runtime else { return };
        peers.entry(id).or_insert_with(|| {
            let queue = Arc::new(Queue::new(QueueLimits::default()));
            // Accept messages while the first connection is being opened.
            queue.open();
            let (snapshots, to_send) = mpsc::unbounded_channel();
            let messages = outgoing::maintain(self.shared.clone(), id, queue.clone());
            let snapshots_sent = send_snapshot::send_all(self.shared.clone(), id, to_send);
            Peer {
                queue,
                snapshots,
                _tasks: [
                    AbortOnDrop(runtime.spawn(messages)),
                    AbortOnDrop(runtime.spawn(snapshots_sent)),
                ],
            }
        });
    }

    /// Sends an event from a new task, because the calling driver must not wait on its own queue.
    fn emit_later(&self, event: Event) {
        let shared = self.shared.clone();
        if let Some(runtime) = &self.runtime {
            runtime.spawn(async move { shared.emit(event).await });
        }
    }
}

impl Shared {
    async fn emit(&self, event: Event) {
        // The driver may have stopped.
        let _ = self.events.send(event).await;
    }
}
