//! The runtime of one worker: runs a job's operators on Timely Dataflow. A *coordinator* outside the worker
//! commits snapshots. The coordinator receives [`Event`]s from the worker, and sends it [`WorkerCommand`]s.
//!
//! ```text
//! sources ── batches, stamped (epoch, watermark) ──▶ stages ── exchanged by key group ──▶ stages ──▶ sinks
//!    │                                                  │                                             │
//!    └── positions ──────────────────────────────▶ tracker ◀── state of the epoch ────── staged files ─┘
//!                                                       │
//!                                                    Event::Snapshot ──▶ coordinator ──▶ WorkerCommand::Committed
//! ```
//!
//! An *epoch* is the interval between two snapshots, and its boundaries act as checkpoint barriers. Snapshots use a
//! two-phase commit. When an epoch ends:
//! 1. Sources write their positions.
//! 2. Each operator writes its state once Timely's progress tracking shows that no more rows of the epoch can arrive.
//! 3. Sinks stage (pre-commit) their output.
//! 4. The worker reports its parts of the snapshot.
//! 5. The coordinator commits the snapshot when it has the parts of all workers. Sinks then commit their staged output.
//!
//! Each worker starts epochs by its own clock, up to [`Settings::epochs_in_flight_max`] + 1 ahead of the last commit.
//! For a savepoint, the coordinator uses this bound to pick an epoch that no worker has ended, and commands all workers
//! to end it.

mod alignment;
mod allocator_tuning;
mod async_stage;
mod backpressure;
mod batch_message;
mod build;
mod cleanup;
mod context;
mod dropped_rows;
mod exchange;
mod former_sinks;
mod graph;
mod metrics;
mod migration;
mod outliers;
pub(crate) mod readiness;
mod reopen;
mod sink;
mod snapshot_tracker;
mod source;
mod source_dependencies;
mod source_progress;
mod source_restore;
mod split;
pub(crate) mod split_status;
mod stage;
mod timestamp;
mod watermark;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use timely::worker::Worker;

pub use self::alignment::PAUSE_PREFIX;
use self::backpressure::Credit;
pub use self::cleanup::clean_up;
pub(crate) use self::cleanup::{OpenedSinks, clean_up_all};
use self::context::{ReadLimit, WorkerContext};
pub use self::dropped_rows::{DroppedRowCounters, DroppedRows};
pub(crate) use self::former_sinks::FormerSink;
use self::former_sinks::FormerSinks;
pub use self::graph::{Body, Edge, EventTimes, Graph, OpenSink, OpenSource, Route, Vertex};
pub use self::metrics::OperatorMetrics;
pub(crate) use self::migration::{DESCRIPTOR, Layouts, Migration};
pub use self::migration::{PROGRESS_PREFIX, Resume, Script, SourceReset};
use self::readiness::Readiness;
pub use self::reopen::retry_opening;
use self::snapshot_tracker::SnapshotTracker;
use self::source::SourceVertex;
pub use self::timestamp::Time;
pub use self::watermark::STALL_PREFIX;
pub(crate) use self::watermark::Trigger;
pub use crate::batch::rejected_schema;
use crate::connect::ConnectError;
#[allow(deprecated)]
pub use crate::deprecated::{Loss, Losses, Measures, Order};
use crate::key;
use crate::state::pieces::Uploads;
pub use crate::state::{LAST, Restore, WrittenEpoch, WrittenPart};

/// The settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The job's id.
    pub job: String,
    /// The sequence number of this run of the job's workers. It increases with each restart.
    pub attempt: u64,
    /// The length of an epoch, which is the snapshot interval.
    pub epoch: Duration,
    /// The maximum number of uncommitted epochs. At the limit, the current epoch is extended.
    pub epochs_in_flight_max: u64,
    /// The maximum bytes in flight to other workers before this worker's sources pause.
    pub credit_bytes: u64,
}

impl Settings {
    /// The defaults: epochs of 1 s, at most 4 uncommitted epochs, and at most 8 MiB in flight to other workers.
    pub fn new(job: impl Into<String>, attempt: u64) -> Settings {
        Settings {
            job: job.into(),
            attempt,
            epoch: Duration::from_secs(1),
            epochs_in_flight_max: 4,
            credit_bytes: 8 << 20,
        }
    }
}

/// A command from the coordinator to a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerCommand {
    /// The snapshot of this epoch is committed.
    Committed(u64),
    /// End all epochs up to this one now. No effect if the current epoch is later.
    EndThrough(u64),
    /// End all epochs up to this one, stop reading, and exit once this epoch is committed.
    StopBehind(u64),
    /// Read every source up to its current end, then finish.
    Drain,
    /// Stop immediately, without a snapshot.
    Stop,
}

/// An event from a worker to the coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// This worker's snapshot of an epoch is complete. After the snapshot of the epoch [`LAST`], the worker only waits
    /// for commits.
    Snapshot(WrittenEpoch),
    /// A vertex has a problem, or has recovered from it.
    Trouble {
        /// The name of the vertex.
        vertex: String,
        /// The error message, or `None` on recovery.
        trouble: Option<String>,
        /// True if the problem needs manual intervention. The worker retries anyway.
        lasting: bool,
    },
    /// The cumulative counters of dropped rows, sent whenever they change.
    Losses(Vec<DroppedRows>),
    /// The metrics of all vertices, sent about twice a second.
    Measures {
        /// The current epoch.
        epoch: u64,
        /// The metrics by vertex, in graph order.
        measures: Vec<(String, OperatorMetrics)>,
    },
}

/// The outcome of a worker's run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// All sources have ended, and all output is committed.
    Finished,
    /// The worker was stopped by a command.
    Stopped,
    /// The worker failed, with the vertex and the error.
    Fault(String),
}

const PARK_TIMEOUT: Duration = Duration::from_millis(10);
const METRICS_INTERVAL: Duration = Duration::from_millis(500);
const UNPROVEN_EPOCH_MAX: Duration = Duration::from_secs(1);
const COMMIT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs this worker's share of a job to its end, and passes events to `on_event`. Unpark the thread after sending a
/// command (`Thread::unpark`); otherwise it is noticed within 10 ms. Call [`Graph::migrate`] first.
pub fn run(
    worker: &mut Worker,
    mut graph: Graph,
    settings: &Settings,
    restore: Restore,
    commands: &mpsc::Receiver<WorkerCommand>,
    on_event: impl Fn(Event) + 'static,
) -> End {
    allocator_tuning::raise_trim_threshold();
    let _functions = crate::expr::legacy::scope(graph.migration.has_legacy_functions);
    let credit = Rc::new(Credit::new(settings.credit_bytes));
    let restored = restore.epoch();
    let owned = key::owned(worker.index(), worker.peers());
    let mut tracker = SnapshotTracker::new(restored, owned, restore.is_chained());
    if let Some(store) = restore.store.clone() {
        tracker.upload_with(Uploads::new(store, settings.attempt, worker.index()));
    }
    let dependencies = source_dependencies::dependencies(&graph);
    let shared = WorkerContext {
        job: crate::job_id::name(&settings.job).into(),
        index: worker.index(),
        peers: worker.peers(),
        acknowledge: build::acknowledgements(worker, Rc::clone(&credit), settings.credit_bytes),
        credit,
        tracker: Rc::new(RefCell::new(tracker)),
        blocked: Rc::default(),
        blocked_epoch: Rc::default(),
        gates: Vec::new(),
        epoch: Rc::new(Cell::new(restored + 1)),
        read_limit: Rc::new(Cell::new(ReadLimit::Unlimited)),
        restore: Rc::new(RefCell::new(restore)),
        restored_epoch: restored,
        without_watermark: Rc::new(graph.without_watermark.clone()),
        source_progress: build::source_progress(worker, dependencies),
        migration: Rc::new(std::mem::take(&mut graph.migration)),
        end_epoch_early: Rc::default(),
        meters: Rc::default(),
        dropped_rows: Rc::default(),
        sinks: Rc::default(),
        former_sinks: Rc::default(),
        sources: Rc::default(),
        fatal_error: Rc::default(),
        report_event: Rc::new(on_event),
    };
    shared.former_sinks.replace(FormerSinks::new(settings, &shared));
    let readiness = Arc::clone(&graph.readiness);
    let built = build::build(worker, graph, settings, &shared);
    // The vertices have their state now.
    drop(shared.restore.take());
    shared.source_progress.attach(&shared.meters.borrow());
    // Sources hold a clone of `shared`, so take them out to avoid a reference cycle.
    let sources = shared.sources.take();
    let activators = match built {
        Ok(activators) => activators,
        Err(error) => {
            drop_dataflows(worker);
            return End::Fault(error);
        }
    };
    shared.write_descriptor();
    let mut control = ControlLoop {
        settings,
        is_migrating: shared.migration.pauses_sources(),
        epoch_started_at: Instant::now(),
        awaits_proof: shared.migration.needs_proof,
        readiness,
        shared,
        sources,
        committed: restored,
        first_commit: None,
        to_commit: None,
        commit_at: Instant::now(),
        stop_epoch: None,
        metrics_reported_at: Instant::now(),
        reported_last: false,
    };
    control.report_migration();
    // The first metrics show that the state is restored.
    control.report_metrics();
    let mut last_wake_state = control.wake_state();
    let end = loop {
        worker.step_or_park(Some(PARK_TIMEOUT));
        if let Some(end) = control.poll(commands) {
            break end;
        }
        let wake_state = control.wake_state();
        if std::mem::replace(&mut last_wake_state, wake_state) != wake_state {
            activators.iter().for_each(|activate| activate());
        }
    };
    control.report_metrics();
    control.report_migration();
    drop_dataflows(worker);
    end
}

fn drop_dataflows(worker: &mut Worker) {
    for dataflow in worker.installed_dataflows() {
        worker.drop_dataflow(dataflow);
    }
}

/// The control loop beside the dataflow: commands, epochs, commits and metrics.
struct ControlLoop<'a> {
    settings: &'a Settings,
    shared: WorkerContext,
    sources: Vec<Rc<RefCell<SourceVertex>>>,
    committed: u64,
    /// The first epoch that this attempt has committed.
    first_commit: Option<u64>,
    /// The epoch up to which sinks must commit their staged output.
    to_commit: Option<u64>,
    commit_at: Instant,
    epoch_started_at: Instant,
    /// True until a changed job has worked. Its epochs are short meanwhile, because the scheduler waits for that.
    awaits_proof: bool,
    readiness: Arc<Readiness>,
    /// The epoch after which the worker stops.
    stop_epoch: Option<u64>,
    metrics_reported_at: Instant,
    reported_last: bool,
    /// True until the sinks have committed the output of a migration.
    is_migrating: bool,
}

impl ControlLoop<'_> {
    /// The values whose change must wake the sources at once.
    fn wake_state(&self) -> (u64, ReadLimit, u64) {
        let shared = &self.shared;
        (
            shared.epoch.get(),
            shared.read_limit.get(),
            shared.source_progress.changes(),
        )
    }

    fn poll(&mut self, commands: &mpsc::Receiver<WorkerCommand>) -> Option<End> {
        self.shared.former_sinks.borrow_mut().advance(&self.shared);
        if let Some(error) = self.shared.fatal_error.borrow_mut().take() {
            return Some(End::Fault(error));
        }
        loop {
            match commands.try_recv() {
                Ok(WorkerCommand::Committed(epoch)) => {
                    self.committed = self.committed.max(epoch);
                    self.first_commit.get_or_insert(epoch);
                    let sources = self.sources.iter();
                    sources.for_each(|source| source.borrow_mut().committed(self.committed));
                    self.to_commit = Some(self.committed);
                }
                Ok(WorkerCommand::EndThrough(epoch)) => self.end_through(epoch),
                Ok(WorkerCommand::StopBehind(epoch)) => {
                    self.stop_epoch = Some(epoch);
                    self.shared.read_limit.set(ReadLimit::Stop);
                    self.end_through(epoch);
                }
                Ok(WorkerCommand::Drain) if self.stop_epoch.is_none() => self.shared.read_limit.set(ReadLimit::Drain),
                Ok(WorkerCommand::Drain) => {}
                // Without a coordinator, no further work could be committed.
                Ok(WorkerCommand::Stop) | Err(mpsc::TryRecvError::Disconnected) => return Some(End::Stopped),
                Err(mpsc::TryRecvError::Empty) => break,
            }
        }
        if let Some(error) = self.shared.tracker.borrow().upload_error() {
            return Some(End::Fault(error));
        }
        let next = || self.shared.tracker.borrow_mut().complete();
        while let Some(written) = next() {
            self.reported_last |= written.epoch == LAST;
            (self.shared.report_event)(Event::Snapshot(written));
        }
        self.commit();
        self.shared.source_progress.exchange_backlogs();
        let are_metrics_due = self.metrics_reported_at.elapsed() >= METRICS_INTERVAL;
        let has_readiness_changed = (are_metrics_due || !self.readiness.is_working()) && self.update_readiness();
        if are_metrics_due || has_readiness_changed {
            self.report_metrics();
            self.report_migration();
            self.check_expiry();
        } else if self.has_migrated() {
            self.report_migration();
        }
        if self.to_commit.is_none() {
            if self.reported_last && self.committed == LAST {
                return Some(End::Finished);
            }
            if self.stop_epoch.is_some_and(|stop_epoch| self.committed >= stop_epoch) {
                return Some(End::Stopped);
            }
        }
        self.end_epoch_if_due();
        None
    }

    /// Returns true if the readiness has changed.
    fn update_readiness(&mut self) -> bool {
        let sinks = self.shared.sinks.borrow();
        let is_published = |first: u64| {
            let mut staged = sinks.iter().filter_map(|sink| Some(sink.borrow().handles.first()?.0));
            staged.all(|epoch| epoch > first)
        };
        if !self.first_commit.is_some_and(is_published) {
            return false;
        }

        let is_working = self.sources.iter().all(|source| source.borrow().is_working())
            && sinks.iter().all(|sink| !sink.borrow().is_failing);
        self.awaits_proof &= !is_working;
        self.readiness.record_publication(is_working)
    }

    fn has_migrated(&self) -> bool {
        self.committed > self.shared.restored_epoch && self.to_commit.is_none()
    }

    fn report_migration(&mut self) {
        if self.is_migrating {
            self.is_migrating = !self.has_migrated();
            self.shared.report_migration(!self.is_migrating);
        }
    }

    fn end_epoch_if_due(&mut self) {
        let epoch = self.shared.epoch.get();
        let may_advance = epoch.saturating_sub(self.committed) <= self.settings.epochs_in_flight_max;
        let length = if self.awaits_proof {
            self.settings.epoch.min(UNPROVEN_EPOCH_MAX)
        } else {
            self.settings.epoch
        };
        let is_over = self.epoch_started_at.elapsed() >= length || self.shared.end_epoch_early.get();
        if may_advance && self.stop_epoch.is_none() && is_over {
            self.end_through(epoch);
        }
    }

    fn end_through(&mut self, epoch: u64) {
        if self.shared.epoch.get() <= epoch {
            self.shared.epoch.set(epoch.saturating_add(1));
            self.shared.end_epoch_early.set(false);
            self.epoch_started_at = Instant::now();
        }
    }

    fn commit(&mut self) {
        let Some(epoch) = self.to_commit else { return };
        if Instant::now() < self.commit_at {
            return;
        }
        let mut retry_delay = None;
        for sink in self.shared.sinks.borrow().iter() {
            let sink = &mut *sink.borrow_mut();
            match sink.commit(epoch) {
                Ok(()) if sink.is_failing => {
                    sink.is_failing = false;
                    self.shared.report_problem(&sink.name, None);
                }
                Ok(()) => {}
                Err(ConnectError::Busy) => retry_delay = retry_delay.or(Some(Duration::ZERO)),
                Err(error) => {
                    retry_delay = Some(COMMIT_RETRY_INTERVAL);
                    sink.is_failing = true;
                    self.shared.report_error(&sink.name, "failed to commit: ", &error);
                }
            }
        }
        match retry_delay {
            None => self.to_commit = None,
            Some(delay) => self.commit_at = Instant::now() + delay,
        }
    }

    fn check_expiry(&self) {
        for pending in self.shared.sinks.borrow().iter() {
            let pending = &mut *pending.borrow_mut();
            if let Err(error) = pending.sink.check_expiry() {
                self.shared.fail(&pending.name, error);
            }
        }
    }

    fn report_metrics(&mut self) {
        self.metrics_reported_at = Instant::now();
        let splits = self.sources.iter().flat_map(|source| source.borrow_mut().list_splits());
        *self.readiness.splits.lock() = splits.collect();
        if let Some(dropped_rows) = self.shared.dropped_rows.borrow_mut().take_changed() {
            (self.shared.report_event)(Event::Losses(dropped_rows));
        }
        let meters = self.shared.meters.borrow();
        let measures = meters.iter().map(|(name, meter)| (name.clone(), meter.metrics()));
        let measures = measures.collect();
        (self.shared.report_event)(Event::Measures {
            epoch: self.shared.epoch.get(),
            measures,
        });
    }
}
