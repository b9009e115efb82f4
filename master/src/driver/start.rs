//! From a work directory to a running driver.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, mpsc as blocking};

use proffer_master_core::{Effects, Master};
use proffer_replication::{Member, Start};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::backpressure::DrainedStreams;
use super::handle::PEER_EVENTS_LENGTH;
use super::join_tokens::Spending;
use super::launches::Launches;
use super::probe::Prober;
use super::raft_ticks::Ticks;
use super::run::Inbox;
use super::runtime_load::Turns;
use super::secret_writes::SecretWrites;
use super::snapshots::SnapshotPolicy;
use super::{Driver, Error, EventCursor, Group, Handle, Keeper, QUEUE_LENGTH, Settings, Told, log_entry};
use crate::applied::AppliedRegistry;
use crate::clock::Clock;
use crate::log::Writer;
use crate::peers::{Incoming, Me, Peers};
use crate::work_directory::Home;

/// A started driver.
#[derive(Debug)]
pub struct Running {
    /// For the transport.
    pub handle: Handle,
    /// Where the transport hands over what comes from other masters.
    pub incoming: Incoming,
    /// How it ended.
    pub ended: oneshot::Receiver<Result<(), Error>>,
}

/// Starts the driver's thread. When this returns, the registry is restored; and the master leads if it is alone. To be called
/// within the tokio runtime that serves.
///
/// # Errors
/// What is in the work directory cannot be used.
pub fn start(home: Home, mut core: proffer_master_core::Config, settings: Settings) -> Result<Running, Error> {
    let (requests, requests_of_driver) = mpsc::channel(QUEUE_LENGTH);
    let (ended_streams, ended_streams_of_driver) = mpsc::unbounded_channel();
    let (peer_events, peer_events_of_driver) = mpsc::channel(PEER_EVENTS_LENGTH);
    let (leader, leader_of_handle) = watch::channel(None);
    let (access, access_of_handle) = watch::channel(Arc::default());
    let (latest, latest_of_handle) = watch::channel(EventCursor::default());
    let (ended, ended_of_caller) = oneshot::channel();
    let me = Me {
        cluster_id: home.identity.cluster_id.clone(),
        cluster: home.identity.cluster.clone(),
        member: home.identity.member,
        address: settings.advertise.clone(),
        level: settings.level,
        version: core.version.clone(),
    };
    let peers = Peers::start(me.clone(), peer_events, settings.dial.clone()).map_err(Error::Thread)?;
    let incoming = peers.incoming();
    let told = Told { leader, latest, access };
    let prober = Prober::new(&requests);
    core.probes = prober.is_some();
    let mut driver = Driver::new(home, core, settings, me, peers, told)?;
    driver.prober = prober;
    let written = driver.writer.written().clone();
    let inbox = Inbox {
        requests: requests_of_driver,
        ended: ended_streams_of_driver,
        peers: peer_events_of_driver,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(Error::Thread)?;
    let (ready, ready_of_caller) = blocking::channel();
    std::thread::Builder::new()
        .name("driver".to_owned())
        .spawn(move || {
            let result = runtime.block_on(driver.run(inbox, ready));
            // Nobody may be left to hear it.
            let _ = ended.send(result);
        })
        .map_err(Error::Thread)?;
    let mut running = Running {
        handle: Handle::new(
            requests,
            ended_streams,
            leader_of_handle,
            latest_of_handle,
            access_of_handle,
            written,
        ),
        incoming,
        ended: ended_of_caller,
    };
    if ready_of_caller.recv().is_err()
        && let Ok(result) = running.ended.try_recv()
    {
        result?;
    }
    Ok(running)
}

impl Driver {
    pub(super) fn new(
        home: Home,
        core: proffer_master_core::Config,
        settings: Settings,
        me: Me,
        peers: Peers,
        told: Told,
    ) -> Result<Self, Error> {
        let mut master = Master::new(core);
        let snapshot_index = home.recovered.snapshot.index;
        let last = snapshot_index + home.recovered.entries.len() as u64;
        let (applied, registry, restored) = match AppliedRegistry::open(&home.registry) {
            Ok((_, _, index)) if index > last => return Err(Error::LogTooShort { last, known: index }),
            Ok((applied, registry, index)) if index >= snapshot_index => (Some(applied), registry, index),
            Ok((_, _, index)) => {
                tracing::info!(index, snapshot_index, "the applied registry is older than the snapshot");
                (
                    None,
                    log_entry::decode_registry(home.snapshot.data.clone())?,
                    snapshot_index,
                )
            }
            Err(error) => {
                tracing::info!(reason = %error, "the applied registry is made anew from snapshot and log");
                (
                    None,
                    log_entry::decode_registry(home.snapshot.data.clone())?,
                    snapshot_index,
                )
            }
        };
        master.restore(registry);
        let snapshots = SnapshotPolicy::new(settings.snapshot_entries, home.snapshot.data.len() as u64);
        let start = Start {
            hard_state: home.recovered.hard_state,
            snapshot: home.snapshot,
            entries: home.recovered.entries,
            committed: restored,
        };
        let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
        let member = Member::start(start, proffer_replication::Settings::new(me.member, seed))?;
        let notify = Arc::new(Notify::new());
        let newest = home.recovered.snapshot;
        let writer =
            Writer::start(Box::new(home.wal), home.snapshots, newest, notify.clone()).map_err(Error::Thread)?;
        let is_missing = applied.is_none();
        let mut registry_writer =
            Keeper::start(home.registry, applied, restored, notify.clone()).map_err(Error::Thread)?;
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
            leader_address: told.leader,
            leads: settings.leads,
            latest: told.latest,
            views: Vec::new(),
            access: told.access,
            authorities: settings.authorities,
            spending: Spending::default(),
            launches: Launches::new(settings.audit_log.clone()),
            secret_writes: SecretWrites::new(settings.audit_log),
            snapshots,
            ticks: Ticks::start(),
            turns: Turns::of_current(),
            prober: None,
            restored,
            clock: Clock::start(),
            inputs: VecDeque::new(),
            effects: Effects::new(),
            outcomes: Vec::new(),
            proposals: Vec::new(),
            wake: None,
            next_request: 0,
            waiting: HashMap::new(),
            flushers: Vec::new(),
            readers: Vec::new(),
            agents: HashMap::new(),
            streams: HashMap::new(),
            stream_ids: HashMap::new(),
            drained: DrainedStreams::new(notify.clone()),
            behind: HashSet::new(),
            notify,
            stopping: None,
            _lock: home.lock,
        })
    }
}
