//! Runs the operators of a job on timely dataflow: one worker of it.
//!
//! ```text
//! sources ── batches, stamped (epoch, watermark) ──▶ stages ── exchanged by key group ──▶ stages ──▶ sinks
//!    │                                                  │                                             │
//!    └── positions ──────────────────────────────▶ tracker ◀── state of the epoch ────── staged files ─┘
//!                                                       │
//!                                                    Event::Snapshot ──▶ whoever knows all workers ──▶ Order::Committed
//! ```
//!
//! An epoch ends when its time is over:
//! 1. Sources say how far they have read.
//! 2. Each operator writes its state when nothing of the epoch can come any more. Timely's progress tracking tells
//!    this.
//! 3. Sinks stage what they were given.
//! 4. The worker gives out its part of the snapshot.
//! 5. The snapshot counts when somebody outside has the parts of all workers, and says so. Then sinks show what they
//!    have staged.
//!
//! Workers begin their epochs by their own clocks. None is further than [`Settings::epochs_in_flight_max`] + 1 epochs
//! ahead of the last one that counts, unless an order made it go there. An order to end the epoch on all workers names
//! one that none of them can have passed.

mod build;
mod cleanup;
mod credit;
mod graph;
mod losses;
mod memory;
mod meter;
mod parcel;
mod relations;
mod reopen;
mod route;
mod sink;
mod snapshots;
mod source;
mod split;
mod stage;
mod standings;
mod time;
mod watermark;
mod worker;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use timely::worker::Worker;

pub(crate) use self::cleanup::OpenedSinks;
pub use self::cleanup::clean_up;
pub use self::graph::{Body, Edge, EventTimes, Graph, OpenSink, OpenSource, Route, Vertex};
pub use self::losses::{Loss, Losses};
pub use self::meter::Measures;
pub use self::reopen::retry_opening;
use self::snapshots::Tracker;
use self::source::SourceVertex;
pub use self::time::Time;
pub use self::watermark::STALL_PREFIX;
pub(crate) use self::watermark::Trigger;
use self::worker::{Reach, Shared};
pub use crate::batch::rejected_schema;
use crate::connect::ConnectError;
use crate::key;
pub use crate::state::{LAST, Restore, WrittenEpoch, WrittenPart};

/// How a worker runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The job's id.
    pub job: String,
    /// The attempt.
    pub attempt: u64,
    /// How long an epoch is.
    pub epoch: Duration,
    /// How many epochs may have begun that do not count yet, before the present one goes on for longer.
    pub epochs_in_flight_max: u64,
    /// How many bytes a worker may have under way to others before its sources wait.
    pub credit_bytes: u64,
}

impl Settings {
    /// The usual settings: an epoch of 1 s, 4 of them in flight, 8 MiB of credit.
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

/// What a worker is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The snapshot of this epoch counts.
    Committed(u64),
    /// End all epochs through this one now. Where the present one is later, nothing is to be done.
    EndThrough(u64),
    /// The same, and nothing that belongs to a later one is read. The worker ends when this epoch counts.
    StopBehind(u64),
    /// Read every source to where it ends now, and finish.
    Drain,
    /// End at once, in the middle of things.
    Stop,
}

/// What a worker tells.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// An epoch is complete here. After that of [`LAST`] nothing more follows but commits.
    Snapshot(WrittenEpoch),
    /// Something is wrong at a vertex; or no longer is.
    Trouble {
        /// The vertex.
        vertex: String,
        /// What is wrong.
        trouble: Option<String>,
        /// Whether somebody must mend it. The worker tries again all the same.
        lasting: bool,
    },
    /// Rows did not go on: all of this worker so far, whenever there are more.
    Losses(Vec<Loss>),
    /// What the vertices have done so far; about twice a second.
    Measures {
        /// The present epoch.
        epoch: u64,
        /// By vertex, in the order of the graph.
        measures: Vec<(String, Measures)>,
    },
}

/// How a worker ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// All sources have ended, and all of it is committed.
    Finished,
    /// It was told to stop, at once or behind an epoch.
    Stopped,
    /// It cannot go on: what is wrong, and where.
    Fault(String),
}

const PARK: Duration = Duration::from_millis(10);
const MEASURES_EVERY: Duration = Duration::from_millis(500);
const COMMIT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Runs this worker's share of a job until it ends; `tell` hears what happens. Wake the thread after an order was sent
/// (`Thread::unpark`), or it is noticed within 10 ms.
pub fn run(
    worker: &mut Worker,
    graph: Graph,
    settings: &Settings,
    restore: Restore,
    orders: &mpsc::Receiver<Order>,
    tell: impl Fn(Event) + 'static,
) -> End {
    memory::keep_freed();
    let acknowledge = build::acknowledgements(worker, settings.credit_bytes);
    let restored = restore.epoch();
    let owned = key::owned(worker.index(), worker.peers());
    let shared = Shared {
        index: worker.index(),
        peers: worker.peers(),
        credit: Rc::clone(&acknowledge.credit),
        tracker: Rc::new(RefCell::new(Tracker::new(restored, owned))),
        held: Rc::default(),
        epoch: Rc::new(Cell::new(restored + 1)),
        reach: Rc::new(Cell::new(Reach::All)),
        restore: Rc::new(restore),
        timeless: Rc::new(graph.timeless.clone()),
        standings: build::standings(worker, relations::relations(&graph)),
        hurry: Rc::default(),
        meters: Rc::default(),
        losses: Rc::default(),
        sinks: Rc::default(),
        sources: Rc::default(),
        acknowledge: Rc::clone(&acknowledge.tell),
        fault: Rc::default(),
        tell: Rc::new(tell),
    };
    let built = build::build(worker, graph, settings, &shared);
    // They share this themselves.
    let sources = shared.sources.take();
    let activators = match built {
        Ok(activators) => activators,
        Err(fault) => {
            drop_dataflows(worker);
            return End::Fault(fault);
        }
    };
    let mut running = Running {
        settings,
        shared,
        sources,
        committed: restored,
        to_commit: None,
        commit_at: Instant::now(),
        epoch_ends: Instant::now() + settings.epoch,
        last: None,
        measured: Instant::now(),
        told_last: false,
    };
    let mut known = running.moment();
    let end = loop {
        worker.step_or_park(Some(PARK));
        if let Some(end) = running.look(orders) {
            break end;
        }
        let moment = running.moment();
        if std::mem::replace(&mut known, moment) != moment {
            activators.iter().for_each(|activate| activate());
        }
    };
    running.measure();
    drop(acknowledge);
    drop_dataflows(worker);
    end
}

fn drop_dataflows(worker: &mut Worker) {
    for dataflow in worker.installed_dataflows() {
        worker.drop_dataflow(dataflow);
    }
}

/// What goes on beside the dataflow.
struct Running<'a> {
    settings: &'a Settings,
    shared: Shared,
    sources: Vec<Rc<RefCell<SourceVertex>>>,
    committed: u64,
    /// Up to which epoch sinks are to show what they have staged.
    to_commit: Option<u64>,
    commit_at: Instant,
    epoch_ends: Instant,
    /// The epoch behind which the worker is to end.
    last: Option<u64>,
    measured: Instant,
    told_last: bool,
}

impl Running<'_> {
    /// What sources want to know of at once when it changes.
    fn moment(&self) -> (u64, Reach, u64) {
        let Shared {
            epoch,
            reach,
            standings,
            ..
        } = &self.shared;
        (epoch.get(), reach.get(), standings.changes())
    }

    fn look(&mut self, orders: &mpsc::Receiver<Order>) -> Option<End> {
        if let Some(fault) = self.shared.fault.borrow_mut().take() {
            return Some(End::Fault(fault));
        }
        loop {
            match orders.try_recv() {
                Ok(Order::Committed(epoch)) => {
                    self.committed = self.committed.max(epoch);
                    let sources = self.sources.iter();
                    sources.for_each(|source| source.borrow_mut().committed(self.committed));
                    self.to_commit = Some(self.committed);
                }
                Ok(Order::EndThrough(epoch)) => self.end_through(epoch),
                Ok(Order::StopBehind(epoch)) => {
                    self.last = Some(epoch);
                    self.shared.reach.set(Reach::Nothing);
                    self.end_through(epoch);
                }
                Ok(Order::Drain) if self.last.is_none() => self.shared.reach.set(Reach::Present),
                Ok(Order::Drain) => {}
                // Whoever gives orders is gone: nothing this worker did from now on would count.
                Ok(Order::Stop) | Err(mpsc::TryRecvError::Disconnected) => return Some(End::Stopped),
                Err(mpsc::TryRecvError::Empty) => break,
            }
        }
        let next = || self.shared.tracker.borrow_mut().complete();
        while let Some(written) = next() {
            self.told_last |= written.epoch == LAST;
            (self.shared.tell)(Event::Snapshot(written));
        }
        self.commit();
        if self.measured.elapsed() >= MEASURES_EVERY {
            self.measure();
            self.check_expiry();
        }
        if self.to_commit.is_none() {
            if self.told_last && self.committed == LAST {
                return Some(End::Finished);
            }
            if self.last.is_some_and(|last| self.committed >= last) {
                return Some(End::Stopped);
            }
        }
        self.tick();
        None
    }

    fn tick(&mut self) {
        let epoch = self.shared.epoch.get();
        let may = epoch.saturating_sub(self.committed) <= self.settings.epochs_in_flight_max;
        let is_over = Instant::now() >= self.epoch_ends || self.shared.hurry.get();
        if may && self.last.is_none() && is_over {
            self.end_through(epoch);
        }
    }

    fn end_through(&mut self, epoch: u64) {
        if self.shared.epoch.get() <= epoch {
            self.shared.epoch.set(epoch.saturating_add(1));
            self.shared.hurry.set(false);
            self.epoch_ends = Instant::now() + self.settings.epoch;
        }
    }

    fn commit(&mut self) {
        let Some(epoch) = self.to_commit else { return };
        if Instant::now() < self.commit_at {
            return;
        }
        let mut again = None;
        for sink in self.shared.sinks.borrow().iter() {
            let sink = &mut *sink.borrow_mut();
            match sink.commit(epoch) {
                Ok(()) if sink.troubled => {
                    sink.troubled = false;
                    self.shared.trouble(&sink.name, None);
                }
                Ok(()) => {}
                Err(ConnectError::Busy) => again = again.or(Some(Duration::ZERO)),
                Err(error) => {
                    again = Some(COMMIT_AGAIN_AFTER);
                    sink.troubled = true;
                    self.shared.error(&sink.name, "cannot commit: ", &error);
                }
            }
        }
        match again {
            None => self.to_commit = None,
            Some(after) => self.commit_at = Instant::now() + after,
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

    fn measure(&mut self) {
        self.measured = Instant::now();
        if let Some(losses) = self.shared.losses.borrow_mut().take_changed() {
            (self.shared.tell)(Event::Losses(losses));
        }
        let meters = self.shared.meters.borrow();
        let measures = meters.iter().map(|(name, meter)| (name.clone(), meter.measures()));
        let measures = measures.collect();
        (self.shared.tell)(Event::Measures {
            epoch: self.shared.epoch.get(),
            measures,
        });
    }
}
