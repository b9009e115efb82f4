//! Local execution of a job in this process, for tests, benchmarks and jobs without a cluster. Workers are threads, and
//! a marker file beside the snapshots names the latest committed snapshot.
//!
//! An epoch is the interval between two snapshots, and an attempt is one run of the job.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::mpsc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

use proffer_errors::with_causes;
use timely::CommunicationConfig;

use crate::dataflow::{
    self, DroppedRowCounters, DroppedRows, End, Event, Graph, OpenedSinks, OperatorMetrics, PAUSE_PREFIX, Restore,
    Settings, WorkerCommand, WrittenEpoch,
};
use crate::key;
use crate::sql::PlanVersion;
use crate::state::Download;
use crate::state::manifest::{Manifest, Report, SnapshotCollector};
use crate::state::publication::Publication;
use crate::state::store::{Store, StoreError};
use crate::update::descriptor::StateRules;

/// The extensions of a job's marker files: the path of its latest snapshot, and the sequence number of its latest
/// attempt.
const CURRENT_MARKER: &str = "current";
const ATTEMPT_MARKER: &str = "attempt";

/// The error of a local run.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// A snapshot could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The file that names the latest snapshot or attempt could not be read or written.
    #[error("failed to read or write {path}")]
    Current {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A worker failed.
    #[error("{0}")]
    Fault(String),
}

/// The outcome of a run that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// All input was read, and all output is committed.
    Finished,
    /// The job was stopped, and can resume from its latest snapshot.
    Stopped,
}

/// A job that runs in this process.
#[derive(Debug, Clone)]
pub struct Local {
    /// The job's id.
    pub job: String,
    /// The number of workers.
    pub workers: usize,
    /// The worker settings. The attempt number is taken from the store.
    pub settings: Settings,
    /// The snapshot directory. Without one, no snapshots are stored, and sinks publish their output at the end.
    pub store: Option<PathBuf>,
    /// True if batches between threads are serialized, as they are between processes.
    pub through_bytes: bool,
}

/// Controls a running job and reports its metrics.
#[derive(Debug, Clone, Default)]
pub struct Handle(Arc<Mutex<JobStatus>>);

#[derive(Debug, Default)]
struct JobStatus {
    stop: bool,
    is_killed: bool,
    workers: Vec<(mpsc::Sender<WorkerCommand>, Option<Thread>)>,
    epochs_in_flight_max: u64,
    /// The metrics of each worker, by vertex name.
    metrics: Vec<Vec<(String, OperatorMetrics)>>,
    /// The counts of the rows that each worker has dropped.
    dropped_rows: Vec<Vec<DroppedRows>>,
    /// The reason for each paused source, by source and worker.
    paused: BTreeMap<(String, usize), String>,
    committed: u64,
    problems: Vec<(String, Option<String>)>,
    permanent_problem: Option<(String, String)>,
}

impl Handle {
    // A `parking_lot` mutex would make this public type lose `UnwindSafe`.
    fn lock(&self) -> MutexGuard<'_, JobStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the job immediately, as if its workers had been killed. Their transactions stay open.
    pub fn kill(&self) {
        self.lock().is_killed = true;
        self.stop();
    }

    /// Stops the job immediately. The transactions of its latest snapshot are committed, and the others are aborted.
    pub fn stop(&self) {
        let mut status = self.lock();
        status.stop = true;
        status.broadcast(WorkerCommand::Stop);
    }

    /// Takes a savepoint of everything read so far, and stops the job.
    pub fn stop_with_savepoint(&self) {
        let status = self.lock();
        // No worker can have passed the epoch `last`: a worker runs only a limited number of epochs ahead of the latest
        // commit, and it receives this command before any later commit.
        let last = status.committed.saturating_add(status.epochs_in_flight_max + 1);
        status.broadcast(WorkerCommand::StopBehind(last));
    }

    /// Drains the job: it finishes with the data that its sources have now.
    pub fn drain(&self) {
        self.lock().broadcast(WorkerCommand::Drain);
    }

    /// The metrics of each vertex, summed over the workers.
    pub fn metrics(&self) -> Vec<(String, OperatorMetrics)> {
        let status = self.lock();
        let mut sums: Vec<(String, OperatorMetrics)> = Vec::new();
        for (name, measures) in status.metrics.iter().flatten() {
            match sums.iter_mut().find(|(existing, _)| existing == name) {
                Some((_, sum)) => sum.add(measures),
                None => sums.push((name.clone(), *measures)),
            }
        }
        sums
    }

    /// The dropped rows of each vertex by reason, summed over the workers.
    pub fn dropped_rows(&self) -> Vec<DroppedRows> {
        let status = self.lock();
        let mut sums = DroppedRowCounters::default();
        for loss in status.dropped_rows.iter().flatten() {
            sums.add(&loss.vertex, &loss.reason, loss.rows, || loss.first.clone());
        }
        sums.take_changed().unwrap_or_default()
    }

    /// The sources that are paused because they are far ahead in event time, each with what it waits for.
    pub fn paused_sources(&self) -> BTreeMap<String, String> {
        let status = self.lock();
        let paused = status.paused.iter();
        paused
            .map(|((source, _), text)| (source.clone(), text.clone()))
            .collect()
    }

    /// The latest committed epoch, or zero before the first commit.
    pub fn committed(&self) -> u64 {
        self.lock().committed
    }

    /// The problems of the vertices, in order. `None` means that a vertex has recovered.
    pub fn problems(&self) -> Vec<(String, Option<String>)> {
        self.lock().problems.clone()
    }

    /// The first permanent problem, with its vertex.
    pub fn permanent_problem(&self) -> Option<(String, String)> {
        self.lock().permanent_problem.clone()
    }
}

impl JobStatus {
    fn broadcast(&self, order: WorkerCommand) {
        for (orders, thread) in &self.workers {
            let _ = orders.send(order);
            thread.iter().for_each(Thread::unpark);
        }
    }
}

/// A message from a worker, or from the snapshot writer, to the coordinating thread.
enum Message {
    /// The planner version of the graph. It is the first message of each worker.
    Planned(PlanVersion),
    Event(usize, Event),
    Report(Result<Report, StoreError>),
    Ended(End),
}

impl Local {
    /// Creates a job with the default settings.
    pub fn new(job: impl Into<String>, workers: usize) -> Local {
        let job = job.into();
        Local {
            settings: Settings::new(job.clone(), 1),
            job,
            workers,
            store: None,
            through_bytes: false,
        }
    }

    /// Runs the job until it finishes or is stopped. `graph` must build the same graph for every worker. Its scripts
    /// get the [planner version of the snapshot](crate::sql::with_version).
    ///
    /// # Errors
    /// A worker failed, or a snapshot could not be written.
    pub fn run(
        self,
        graph: impl Fn() -> Graph + Send + Sync + 'static,
        handle: &Handle,
    ) -> Result<Outcome, LocalError> {
        let store = self.open_store()?;
        store.iter().try_for_each(|store| store.protect(&self.job))?;
        let (snapshot, version) = self.latest_snapshot(store.as_ref())?.unzip();
        let (graph, sinks) = (Arc::new(graph), OpenedSinks::default());
        let build_graph = {
            let (graph, sinks) = (Arc::clone(&graph), sinks.clone());
            move |restore: &mut Restore| {
                let (graph, version) = StateRules::of(restore, version)?.build(|| Ok(graph()))?;
                restore.continue_with(version);
                Ok((sinks.watch(graph.migrate(restore)?), version))
            }
        };
        let mut settings = self.settings.clone();
        settings.attempt = self.next_attempt()?;
        let mut restores = self.restores(snapshot.as_ref())?;
        if let (Some(store), Some(manifest), Some(first)) = (&store, &snapshot, restores.first_mut()) {
            first.publication = store.read_publication(manifest)?;
        }
        let restored = snapshot.as_ref().map_or(0, |manifest| manifest.epoch);
        let (sender, receiver) = mpsc::channel();
        let running = self.start(build_graph, &settings, restores, handle, &sender);
        let collector = SnapshotCollector::new(&*self.job, settings.attempt, self.workers, restored);
        let outcome = self.coordinate(handle, collector, &receiver, &sender, &settings);
        handle.stop();
        running
            .join()
            .map_err(|_| LocalError::Fault("a worker thread panicked".to_owned()))?;
        if let (Some(store), Ok(Outcome::Finished)) = (&store, &outcome) {
            store.write_publication(&self.job, settings.attempt, &Publication::complete(dataflow::LAST))?;
        }
        let is_killed = handle.lock().is_killed;
        if !is_killed && !matches!(outcome, Ok(Outcome::Finished)) {
            for (name, sink) in sinks.graphs(&*graph) {
                if let Err(error) = self.clean_up(sink, store.as_ref(), settings.attempt) {
                    let cause = with_causes(&*error);
                    let problem = format!("failed to close transactions, which stay open until they time out: {cause}");
                    handle.lock().problems.push((name, Some(problem)));
                }
            }
        }
        outcome
    }

    /// Commits or aborts the transactions that the workers of `attempt` have left open.
    fn clean_up(&self, sinks: Graph, store: Option<&Store>, attempt: u64) -> Result<(), Box<dyn std::error::Error>> {
        let latest = store.zip(self.read_marker(CURRENT_MARKER)?);
        let manifest = latest.map(|(store, path)| store.read_manifest(&path)).transpose()?;
        let snapshot = store.zip(manifest.as_ref());
        Ok(dataflow::clean_up(sinks, &self.job, attempt + 1, snapshot)?)
    }

    /// Returns the planner version of the snapshot that a run would resume from. A script that only this version
    /// accepts must be planned [with it](crate::sql::with_version).
    ///
    /// # Errors
    /// The snapshot could not be read.
    pub fn planner_version(&self) -> Result<Option<PlanVersion>, LocalError> {
        let snapshot = self.latest_snapshot(self.open_store()?.as_ref())?;
        Ok(snapshot.map(|(_, version)| version))
    }

    fn latest_snapshot(&self, store: Option<&Store>) -> Result<Option<(Manifest, PlanVersion)>, LocalError> {
        let latest = store.zip(self.read_marker(CURRENT_MARKER)?);
        Ok(latest.map(|(store, path)| store.read_versioned(&path)).transpose()?)
    }

    fn open_store(&self) -> Result<Option<Store>, StoreError> {
        let open = |path: &PathBuf| Store::open(&path.to_string_lossy());
        self.store.as_ref().map(open).transpose()
    }

    fn restores(&self, manifest: Option<&Manifest>) -> Result<Vec<Restore>, LocalError> {
        let store = self.open_store()?.map(Arc::new);
        let restore = |index| {
            let mut restore = Restore::new(0, key::owned(index, self.workers));
            let Some(store) = &store else { return Ok(restore) };
            if let Some(manifest) = manifest {
                restore = store.download(&mut Download::new(manifest, index, self.workers).deferring(), |_| {})?;
            }
            restore.attach(store.clone(), &self.job);
            Ok(restore)
        };
        (0..self.workers).map(restore).collect()
    }

    fn start(
        &self,
        graph: impl Fn(&mut Restore) -> Result<(Graph, PlanVersion), String> + Send + Sync + 'static,
        settings: &Settings,
        restores: Vec<Restore>,
        handle: &Handle,
        sender: &mpsc::Sender<Message>,
    ) -> thread::JoinHandle<()> {
        let mut worker_inputs = Vec::new();
        let mut status = handle.lock();
        status.workers.clear();
        status.paused.clear();
        status.epochs_in_flight_max = settings.epochs_in_flight_max;
        status.committed = restores.first().map_or(0, Restore::epoch);
        status.metrics = vec![Vec::new(); self.workers];
        status.dropped_rows = vec![Vec::new(); self.workers];
        for restore in restores {
            let (order, orders) = mpsc::channel();
            if status.stop {
                let _ = order.send(WorkerCommand::Stop);
            }
            status.workers.push((order, None));
            worker_inputs.push(Some((orders, restore)));
        }
        drop(status);
        let communication = match self.through_bytes {
            true => CommunicationConfig::ProcessBinary(self.workers),
            false => CommunicationConfig::Process(self.workers),
        };
        let config = timely::Config {
            communication,
            worker: timely::WorkerConfig::default(),
        };
        let (settings, handle, sender) = (settings.clone(), handle.clone(), sender.clone());
        let worker_inputs = Mutex::new(worker_inputs);
        thread::spawn(move || {
            let workers = timely::execute(config, move |worker| {
                let index = worker.index();
                let input = worker_inputs.lock().unwrap_or_else(PoisonError::into_inner)[index].take();
                let Some((orders, mut restore)) = input else { return };
                handle.lock().workers[index].1 = Some(thread::current());
                let events = sender.clone();
                let send_event = move |event| drop(events.send(Message::Event(index, event)));
                let run = || match graph(&mut restore) {
                    Ok((graph, version)) => {
                        let _ = sender.send(Message::Planned(version));
                        dataflow::run(worker, graph, &settings, restore, &orders, send_event)
                    }
                    Err(refusal) => End::Fault(refusal),
                };
                let result = panic::catch_unwind(AssertUnwindSafe(run));
                let panicked = |_| End::Fault("a worker panicked; see standard error for details".to_owned());
                let end = result.as_ref().map_or_else(panicked, Clone::clone);
                let _ = sender.send(Message::Ended(end));
                result.map_or_else(|payload| panic::resume_unwind(payload), drop);
            });
            drop(workers.map(timely::communication::WorkerGuards::join));
        })
    }

    /// Collects the workers' reports and commits snapshots, as the scheduler does in a cluster.
    fn coordinate(
        &self,
        handle: &Handle,
        mut collector: SnapshotCollector,
        receiver: &mpsc::Receiver<Message>,
        sender: &mpsc::Sender<Message>,
        settings: &Settings,
    ) -> Result<Outcome, LocalError> {
        let store = self.open_store()?;
        let (snapshot_sender, snapshots) = mpsc::channel::<(usize, WrittenEpoch)>();
        let writer = self.spawn_writer(snapshots, sender.clone(), settings)?;
        let mut running = self.workers;
        let mut outcome = Outcome::Finished;
        let mut version = PlanVersion::CURRENT;
        let result = loop {
            if running == 0 {
                break Ok(outcome);
            }
            match receiver.recv().expect("this thread holds a sender") {
                Message::Planned(planned) => version = planned,
                Message::Event(worker, Event::Snapshot(written)) => drop(snapshot_sender.send((worker, written))),
                Message::Event(worker, Event::Measures { measures, .. }) => handle.lock().metrics[worker] = measures,
                Message::Event(worker, Event::Losses(losses)) => handle.lock().dropped_rows[worker] = losses,
                Message::Event(worker, Event::Trouble { vertex, trouble, .. }) if vertex.starts_with(PAUSE_PREFIX) => {
                    let key = (vertex[PAUSE_PREFIX.len()..].to_owned(), worker);
                    match trouble {
                        Some(text) => handle.lock().paused.insert(key, text),
                        None => handle.lock().paused.remove(&key),
                    };
                }
                Message::Event(
                    _,
                    Event::Trouble {
                        vertex,
                        trouble: problem,
                        lasting: is_permanent,
                    },
                ) => {
                    let mut status = handle.lock();
                    if is_permanent && let Some(problem) = &problem {
                        status
                            .permanent_problem
                            .get_or_insert((vertex.clone(), problem.clone()));
                    }
                    status.problems.push((vertex, problem));
                }
                Message::Report(report) => {
                    if let Some(manifest) = collector.report(report?) {
                        self.commit(handle, &manifest, version, store.as_ref())?;
                    }
                }
                Message::Ended(End::Fault(fault)) => break Err(LocalError::Fault(fault)),
                Message::Ended(end) => {
                    running -= 1;
                    if end == End::Stopped {
                        outcome = Outcome::Stopped;
                    }
                }
            }
        };
        drop(snapshot_sender);
        let _ = writer.join();
        result
    }

    /// Starts a thread that writes snapshots, so that no worker waits for the disk.
    fn spawn_writer(
        &self,
        snapshots: mpsc::Receiver<(usize, WrittenEpoch)>,
        sender: mpsc::Sender<Message>,
        settings: &Settings,
    ) -> Result<thread::JoinHandle<()>, LocalError> {
        let store = self.open_store()?;
        let (job, attempt) = (self.job.clone(), settings.attempt);
        Ok(thread::spawn(move || {
            for (worker, written) in snapshots {
                let report = match &store {
                    Some(store) => store.write(&job, attempt, worker, &written),
                    None => Ok(Report {
                        worker,
                        epoch: written.epoch,
                        parts: Vec::new(),
                    }),
                };
                let _ = sender.send(Message::Report(report));
            }
        }))
    }

    fn commit(
        &self,
        handle: &Handle,
        manifest: &Manifest,
        version: PlanVersion,
        store: Option<&Store>,
    ) -> Result<(), LocalError> {
        if let Some(store) = store {
            self.write_marker(CURRENT_MARKER, &store.write_versioned(manifest, version)?)?;
            store.sweep(manifest, &[])?;
        }
        let mut status = handle.lock();
        status.committed = manifest.epoch;
        status.broadcast(WorkerCommand::Committed(manifest.epoch));
        Ok(())
    }

    fn next_attempt(&self) -> Result<u64, LocalError> {
        let last = self.read_marker(ATTEMPT_MARKER)?.and_then(|last| last.parse().ok());
        let next = last.unwrap_or(0_u64) + 1;
        self.write_marker(ATTEMPT_MARKER, &next.to_string())?;
        Ok(next)
    }

    fn marker_path(&self, name: &str) -> Option<PathBuf> {
        let store = self.store.as_ref()?;
        Some(store.join(format!("{}.{name}", self.job)))
    }

    fn read_marker(&self, name: &str) -> Result<Option<String>, LocalError> {
        let Some(path) = self.marker_path(name) else {
            return Ok(None);
        };
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LocalError::Current { path, source }),
        }
    }

    fn write_marker(&self, name: &str, text: &str) -> Result<(), LocalError> {
        let Some(path) = self.marker_path(name) else {
            return Ok(());
        };
        proffer_files::atomic::write_private(&path, text).map_err(|source| LocalError::Current { path, source })
    }
}
