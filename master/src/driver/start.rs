//! Startup of the driver, which is the event loop that runs the master's state machine and raft. Startup restores the
//! registry from the work directory, and spawns the driver's thread.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, mpsc as blocking};

use proffer_master_core::{Effects, Master};
use proffer_replication::{Member, Start};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::backpressure::DrainedStreams;
use super::cut_off::CutOffDetector;
use super::handle::PEER_EVENTS_LENGTH;
use super::health::DiskReports;
use super::join_tokens::PendingSpends;
use super::launch_audit::LaunchAudit;
use super::overload::OverloadDetector;
use super::probe::Prober;
use super::queues::queues;
use super::raft_ticks::Ticks;
use super::run::Inbox;
use super::secret_audit::SecretWrites;
use super::snapshots::SnapshotPolicy;
use super::{
    Driver, Error, EventCursor, Group, Handle, Publishers, RegistryWriter, Settings, Streams, log_entry, refusal,
};
use crate::applied::AppliedRegistry;
use crate::clock::Clock;
use crate::log::Writer;
use crate::peers::{Incoming, LocalMember, Peers};
use crate::work_directory::Storage;

#[derive(Debug)]
pub struct Running {
    /// The handle with which network handlers send requests to the driver.
    pub handle: Handle,
    /// The receiver for messages from other masters.
    pub incoming: Incoming,
    /// The driver's exit result.
    pub ended: oneshot::Receiver<Result<(), Error>>,
}

/// Starts the driver's thread. On return the registry is restored and, in a cluster of one master, this master is the
/// leader. Call this from the transport's tokio runtime.
///
/// # Errors
/// The contents of the work directory cannot be used.
pub fn start(storage: Storage, mut core: proffer_master_core::Config, settings: Settings) -> Result<Running, Error> {
    let (requests, request_receiver) = queues();
    let requests = Arc::new(requests);
    let (peer_events, peer_event_receiver) = mpsc::channel(PEER_EVENTS_LENGTH);
    let (leader, leader_receiver) = watch::channel(None);
    let (access, access_receiver) = watch::channel(Arc::default());
    let (has_registry, has_registry_receiver) = watch::channel(false);
    let (latest, latest_receiver) = watch::channel(EventCursor::default());
    let (ended, ended_receiver) = oneshot::channel();
    let me = LocalMember {
        cluster_id: storage.identity.cluster_id.clone(),
        cluster: storage.identity.cluster.clone(),
        member: storage.identity.member,
        address: settings.advertise.clone(),
        level: settings.level,
        version: core.version.clone(),
    };
    let peers = Peers::start(me.clone(), peer_events, settings.dial.clone()).map_err(Error::Thread)?;
    let incoming = peers.incoming();
    let masters = peers.watch_addresses();
    let publishers = Publishers {
        leader,
        latest,
        access,
        has_registry,
    };
    let prober = Prober::new(&requests);
    core.probes = prober.is_some();
    let mut driver = Driver::new(storage, core, settings, me, peers, publishers)?;
    driver.prober = prober;
    let written = driver.writer.progress().clone();
    let (callers, leader_clock) = (driver.callers.clone(), driver.peers.leader_clock().clone());
    let inbox = Inbox {
        requests: request_receiver,
        peers: peer_event_receiver,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(Error::Thread)?;
    let (ready, ready_receiver) = blocking::channel();
    std::thread::Builder::new()
        .name("driver".to_owned())
        .spawn(move || {
            let result = runtime.block_on(driver.run(inbox, ready));
            // The receiver may be gone.
            let _ = ended.send(result);
        })
        .map_err(Error::Thread)?;
    let mut running = Running {
        handle: Handle {
            requests,
            leader: leader_receiver,
            masters,
            latest: latest_receiver,
            access: access_receiver,
            has_registry: has_registry_receiver,
            written,
            callers,
            leader_clock,
            last_backup: watch::Sender::new(None),
            next_id: Arc::default(),
        },
        incoming,
        ended: ended_receiver,
    };
    if ready_receiver.recv().is_err()
        && let Ok(result) = running.ended.try_recv()
    {
        result?;
    }
    Ok(running)
}

impl Driver {
    pub(super) fn new(
        storage: Storage,
        core: proffer_master_core::Config,
        settings: Settings,
        me: LocalMember,
        peers: Peers,
        publishers: Publishers,
    ) -> Result<Self, Error> {
        if let Some(reason) = storage.identity.refusal {
            return Err(refusal::refused(&me, reason));
        }
        let mut master = Master::new(core);
        let snapshot_index = storage.recovered.snapshot.index;
        let from_snapshot = || log_entry::decode_registry(storage.snapshot.data.clone());
        let (applied, registry, restored) = match AppliedRegistry::open(&storage.registry) {
            Ok((applied, registry, index)) if index >= snapshot_index => (Some(applied), registry, index),
            Ok((_, _, index)) => {
                tracing::info!(
                    index,
                    snapshot_index,
                    "registry cache is older than the snapshot; rebuilding it"
                );
                (None, from_snapshot()?, snapshot_index)
            }
            Err(error) => {
                tracing::info!(reason = %error, "rebuilding the registry cache from the snapshot and the log");
                (None, from_snapshot()?, snapshot_index)
            }
        };
        master.restore(registry);
        let snapshots = SnapshotPolicy::new(settings.snapshot_entries, storage.snapshot.data.len() as u64);
        let start = Start {
            hard_state: storage.recovered.hard_state,
            snapshot: storage.snapshot,
            entries: storage.recovered.entries,
            committed: restored,
        };
        let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
        let member = Member::start(start, proffer_replication::Settings::new(me.member, seed))
            .map_err(|error| refusal::on_raft_error(&storage.path, &me, error))?;
        let notify = Arc::new(Notify::new());
        let newest = storage.recovered.snapshot;
        let writer =
            Writer::start(Box::new(storage.wal), storage.snapshots, newest, notify.clone()).map_err(Error::Thread)?;
        let is_missing = applied.is_none();
        let mut registry_writer =
            RegistryWriter::start(storage.registry, applied, restored, notify.clone()).map_err(Error::Thread)?;
        if is_missing {
            registry_writer.rebuild(restored, master.image());
        }
        Ok(Self {
            master,
            member,
            writer,
            written: 0,
            registry_writer,
            peers,
            me,
            group: Group::default(),
            leader: None,
            is_leader: settings.is_leader,
            publishers,
            views: Vec::new(),
            authorities: settings.authorities,
            pending_spends: PendingSpends::default(),
            launches: LaunchAudit::new(settings.audit_log.clone()),
            secret_writes: SecretWrites::new(settings.audit_log),
            snapshots,
            ticks: Ticks::start(),
            overload: OverloadDetector::for_current_runtime(),
            disk_reports: DiskReports::default(),
            callers: Arc::default(),
            cut_off: CutOffDetector::new(tokio::time::Instant::now()),
            prober: None,
            restored_index: restored,
            clock: Clock::start(),
            inputs: VecDeque::new(),
            effects: Effects::new(),
            outcomes: Vec::new(),
            proposals: Vec::new(),
            wake_at: None,
            next_request: 0,
            pending_replies: HashMap::new(),
            flushers: Vec::new(),
            readers: Vec::new(),
            transport: tokio::runtime::Handle::try_current().ok(),
            agents: HashMap::new(),
            streams: Streams {
                open: HashMap::new(),
                scheduler_ids: HashMap::new(),
                drained: DrainedStreams::new(notify.clone()),
                lagging: HashSet::new(),
            },
            notify,
            stopping: None,
            work_directory: storage.path,
            _lock: storage.lock,
        })
    }
}
