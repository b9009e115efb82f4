//! Runs a whole job in this process: its workers are threads, its snapshots are in a store, and the newest that counts is named
//! by a file beside them. For tests, benchmarks, and jobs that need no cluster.

use std::fs;
use std::io::{self, Write as _};
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use proffer_errors::with_causes;
use timely::CommunicationConfig;

use crate::dataflow::{
    self, End, Event, Graph, Loss, Losses, Measures, OpenedSinks, Order, Restore, Settings, WrittenEpoch,
};
use crate::key;
use crate::modes::PRIVATE;
use crate::sql::{self, PlannerVersion};
use crate::state::manifest::{Gathering, Manifest, Report};
use crate::state::store::{Store, StoreError};

/// Why a job could not be run.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// Its snapshots could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The file that names the newest snapshot could not be read or written.
    #[error("cannot use {path}")]
    Current {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A worker could not go on.
    #[error("{0}")]
    Fault(String),
}

/// How a job ended that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// All of its input was read, and all of its output is there.
    Finished,
    /// It was stopped, and can go on from its newest snapshot.
    Stopped,
}

/// A job that runs in this process.
#[derive(Debug, Clone)]
pub struct Local {
    /// The job's id.
    pub job: String,
    /// How many workers it has.
    pub workers: usize,
    /// How they run; the attempt is numbered by what is found in the store.
    pub settings: Settings,
    /// Where its snapshots are: the path of a directory. Without one there are none, and sinks show what they have at the end.
    pub store: Option<PathBuf>,
    /// Whether rows that one thread sends to another are written to bytes as if it were another process.
    pub through_bytes: bool,
}

/// Stops a job from outside, and says what it has done.
#[derive(Debug, Clone, Default)]
pub struct Handle(Arc<Mutex<Seen>>);

#[derive(Debug, Default)]
struct Seen {
    stop: bool,
    is_killed: bool,
    workers: Vec<(mpsc::Sender<Order>, Option<Thread>)>,
    epochs_in_flight_max: u64,
    measures: Vec<Vec<(String, Measures)>>,
    losses: Vec<Vec<Loss>>,
    committed: u64,
    troubles: Vec<(String, Option<String>)>,
    lasting: Option<(String, String)>,
}

impl Handle {
    /// Stops the job at once, as if its workers had been killed. Their transactions stay open.
    pub fn kill(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_killed = true;
        self.stop();
    }

    /// Stops the job at once. Transactions that its newest snapshot names are committed, and the others are aborted.
    pub fn stop(&self) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.stop = true;
        seen.order(Order::Stop);
    }

    /// Stops the job behind everything that it has read so far.
    pub fn stop_with_savepoint(&self) {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Nobody is past this epoch, and nobody hears of a later commit before this.
        let last = seen.committed.saturating_add(seen.epochs_in_flight_max + 1);
        seen.order(Order::StopBehind(last));
    }

    /// Lets the job finish with what its sources have now.
    pub fn drain(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .order(Order::Drain);
    }

    /// What each vertex has done, added up over the workers.
    pub fn measures(&self) -> Vec<(String, Measures)> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut sums: Vec<(String, Measures)> = Vec::new();
        for (name, measures) in seen.measures.iter().flatten() {
            match sums.iter_mut().find(|(known, _)| known == name) {
                Some((_, sum)) => sum.add(measures),
                None => sums.push((name.clone(), *measures)),
            }
        }
        sums
    }

    /// Which rows did not go on at each vertex, by reason, added up over the workers.
    pub fn losses(&self) -> Vec<Loss> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut sums = Losses::default();
        for loss in seen.losses.iter().flatten() {
            sums.add(&loss.vertex, &loss.reason, loss.rows, || loss.first.clone());
        }
        sums.take_changed().unwrap_or_default()
    }

    /// The newest epoch whose snapshot counts; zero before the first.
    pub fn committed(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).committed
    }

    /// What went wrong at which vertex, in order; none where it mended itself.
    pub fn troubles(&self) -> Vec<(String, Option<String>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).troubles.clone()
    }

    /// The first thing that went wrong and will not mend itself, with its vertex.
    pub fn lasting_trouble(&self) -> Option<(String, String)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).lasting.clone()
    }
}

impl Seen {
    fn order(&self, order: Order) {
        for (orders, thread) in &self.workers {
            let _ = orders.send(order);
            thread.iter().for_each(Thread::unpark);
        }
    }
}

enum Told {
    /// The planner version of the graph; before any other message of that worker.
    Planned(PlannerVersion),
    Event(usize, Event),
    Report(Result<Report, StoreError>),
    Ended(End),
}

fn panicked() -> End {
    End::Fault("a worker panicked; it said why on standard error".to_owned())
}

impl Local {
    /// A job with the usual settings.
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

    /// Runs the job until it has finished or is stopped. `graph` makes the same graph for every worker; its scripts get the
    /// [planner version of the snapshot](sql::for_state).
    ///
    /// # Errors
    /// A worker failed, or a snapshot could not be written.
    pub fn run(
        self,
        graph: impl Fn() -> Graph + Send + Sync + 'static,
        handle: &Handle,
    ) -> Result<Outcome, LocalError> {
        let store = self
            .store
            .as_ref()
            .map(|path| Store::open(&path.to_string_lossy()))
            .transpose()?;
        store.iter().try_for_each(|store| store.protect(&self.job))?;
        let (begun, version) = match (&store, self.current()?) {
            (Some(store), Some(path)) => Some(store.read_snapshot(&path)?),
            _ => None,
        }
        .unzip();
        let (graph, sinks) = (Arc::new(graph), OpenedSinks::default());
        let watched = {
            let (graph, sinks) = (Arc::clone(&graph), sinks.clone());
            move || sql::for_state(version, || sinks.watch(graph()))
        };
        let mut settings = self.settings.clone();
        settings.attempt = self.next_attempt()?;
        let restores = self.restores(store.as_ref(), begun.as_ref())?;
        let restored = begun.as_ref().map_or(0, |manifest| manifest.epoch);
        let (tell, told) = mpsc::channel();
        let running = self.start(watched, &settings, restores, handle, &tell);
        let gathering = Gathering::new(&*self.job, settings.attempt, self.workers, restored);
        let outcome = self.follow(handle, gathering, &told, &tell, &settings);
        handle.stop();
        running
            .join()
            .map_err(|_| LocalError::Fault("a thread panicked".to_owned()))?;
        let is_killed = handle.0.lock().unwrap_or_else(PoisonError::into_inner).is_killed;
        if !is_killed && !matches!(outcome, Ok(Outcome::Finished)) {
            for (name, sink) in sinks.graphs(&*graph) {
                if let Err(error) = self.clean_up(sink, store.as_ref(), settings.attempt) {
                    let trouble = format!("transactions stay open until they time out: {}", with_causes(&*error));
                    let mut seen = handle.0.lock().unwrap_or_else(PoisonError::into_inner);
                    seen.troubles.push((name, Some(trouble)));
                }
            }
        }
        outcome
    }

    /// Ends the transactions that the workers of `attempt` have left.
    fn clean_up(&self, sinks: Graph, store: Option<&Store>, attempt: u64) -> Result<(), Box<dyn std::error::Error>> {
        let newest = store
            .zip(self.current()?)
            .map(|(store, path)| store.read_manifest(&path));
        let manifest = newest.transpose()?;
        Ok(dataflow::clean_up(
            sinks,
            &self.job,
            attempt + 1,
            store.zip(manifest.as_ref()),
        )?)
    }

    fn restores(&self, store: Option<&Store>, manifest: Option<&Manifest>) -> Result<Vec<Restore>, LocalError> {
        let restore = |index| match (store, manifest) {
            (Some(store), Some(manifest)) => Ok(store.restore(manifest, index, self.workers)?),
            _ => Ok(Restore::new(0, key::owned(index, self.workers))),
        };
        (0..self.workers).map(restore).collect()
    }

    fn start(
        &self,
        graph: impl Fn() -> Result<(Graph, PlannerVersion), sql::VersionMismatch> + Send + Sync + 'static,
        settings: &Settings,
        restores: Vec<Restore>,
        handle: &Handle,
        tell: &mpsc::Sender<Told>,
    ) -> thread::JoinHandle<()> {
        let mut ends = Vec::new();
        let mut seen = handle.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.workers.clear();
        seen.epochs_in_flight_max = settings.epochs_in_flight_max;
        seen.committed = restores.first().map_or(0, Restore::epoch);
        seen.measures = vec![Vec::new(); self.workers];
        seen.losses = vec![Vec::new(); self.workers];
        for restore in restores {
            let (order, orders) = mpsc::channel();
            if seen.stop {
                let _ = order.send(Order::Stop);
            }
            seen.workers.push((order, None));
            ends.push(Some((orders, restore)));
        }
        drop(seen);
        let communication = match self.through_bytes {
            true => CommunicationConfig::ProcessBinary(self.workers),
            false => CommunicationConfig::Process(self.workers),
        };
        let config = timely::Config {
            communication,
            worker: timely::WorkerConfig::default(),
        };
        let (settings, handle, tell) = (settings.clone(), handle.clone(), tell.clone());
        let ends = Mutex::new(ends);
        let tell = Mutex::new(tell);
        thread::spawn(move || {
            let workers = timely::execute(config, move |worker| {
                let index = worker.index();
                let taken = ends.lock().unwrap_or_else(PoisonError::into_inner)[index].take();
                let Some((orders, restore)) = taken else { return };
                let tell = tell.lock().unwrap_or_else(PoisonError::into_inner).clone();
                handle.0.lock().unwrap_or_else(PoisonError::into_inner).workers[index].1 = Some(thread::current());
                let events = tell.clone();
                let tell_event = move |event| drop(events.send(Told::Event(index, event)));
                let run = || match graph() {
                    Ok((graph, version)) => {
                        let _ = tell.send(Told::Planned(version));
                        dataflow::run(worker, graph, &settings, restore, &orders, tell_event)
                    }
                    Err(mismatch) => End::Fault(mismatch.to_string()),
                };
                let ended = panic::catch_unwind(AssertUnwindSafe(run));
                let end = ended.as_ref().map_or_else(|_| panicked(), Clone::clone);
                let _ = tell.send(Told::Ended(end));
                ended.map_or_else(|payload| panic::resume_unwind(payload), drop);
            });
            drop(workers.map(timely::communication::WorkerGuards::join));
        })
    }

    /// Does what the scheduler of a job does: says which snapshots count.
    fn follow(
        &self,
        handle: &Handle,
        mut gathering: Gathering,
        told: &mpsc::Receiver<Told>,
        tell: &mpsc::Sender<Told>,
        settings: &Settings,
    ) -> Result<Outcome, LocalError> {
        let store = self
            .store
            .as_ref()
            .map(|path| Store::open(&path.to_string_lossy()))
            .transpose()?;
        let (write, writing) = mpsc::channel::<(usize, WrittenEpoch)>();
        let writer = self.writer(writing, tell.clone(), settings)?;
        let mut running = self.workers;
        let mut outcome = Outcome::Finished;
        let mut version = PlannerVersion::CURRENT;
        let ended = loop {
            if running == 0 {
                break Ok(outcome);
            }
            match told.recv_timeout(Duration::from_secs(3_600)) {
                Ok(Told::Planned(planned)) => version = planned,
                Ok(Told::Event(worker, Event::Snapshot(written))) => drop(write.send((worker, written))),
                Ok(Told::Event(worker, Event::Measures { measures, .. })) => {
                    handle.0.lock().unwrap_or_else(PoisonError::into_inner).measures[worker] = measures;
                }
                Ok(Told::Event(worker, Event::Losses(losses))) => {
                    handle.0.lock().unwrap_or_else(PoisonError::into_inner).losses[worker] = losses;
                }
                Ok(Told::Event(
                    _,
                    Event::Trouble {
                        vertex,
                        trouble,
                        lasting,
                    },
                )) => {
                    let mut seen = handle.0.lock().unwrap_or_else(PoisonError::into_inner);
                    if let (true, None, Some(trouble)) = (lasting, &seen.lasting, &trouble) {
                        seen.lasting = Some((vertex.clone(), trouble.clone()));
                    }
                    seen.troubles.push((vertex, trouble));
                }
                Ok(Told::Report(report)) => {
                    if let Some(manifest) = gathering.report(report?) {
                        self.commit(handle, &manifest, version, store.as_ref())?;
                    }
                }
                Ok(Told::Ended(End::Fault(fault))) => break Err(LocalError::Fault(fault)),
                Ok(Told::Ended(end)) => {
                    running -= 1;
                    if end == End::Stopped {
                        outcome = Outcome::Stopped;
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
            }
        };
        drop(write);
        let _ = writer.join();
        ended
    }

    /// A thread that writes snapshots, so that no worker waits for a disk.
    fn writer(
        &self,
        writing: mpsc::Receiver<(usize, WrittenEpoch)>,
        tell: mpsc::Sender<Told>,
        settings: &Settings,
    ) -> Result<thread::JoinHandle<()>, LocalError> {
        let store = self
            .store
            .as_ref()
            .map(|path| Store::open(&path.to_string_lossy()))
            .transpose()?;
        let (job, attempt) = (self.job.clone(), settings.attempt);
        Ok(thread::spawn(move || {
            for (worker, written) in writing {
                let report = match &store {
                    Some(store) => store.write(&job, attempt, worker, &written),
                    None => Ok(Report {
                        worker,
                        epoch: written.epoch,
                        parts: Vec::new(),
                    }),
                };
                let _ = tell.send(Told::Report(report));
            }
        }))
    }

    fn commit(
        &self,
        handle: &Handle,
        manifest: &Manifest,
        version: PlannerVersion,
        store: Option<&Store>,
    ) -> Result<(), LocalError> {
        if let Some(store) = store {
            let path = store.write_snapshot(manifest, version)?;
            self.set_current(&path)?;
            store.sweep(manifest, &[])?;
        }
        let mut seen = handle.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.committed = manifest.epoch;
        seen.order(Order::Committed(manifest.epoch));
        Ok(())
    }

    /// The name of the newest snapshot that counts.
    fn current(&self) -> Result<Option<String>, LocalError> {
        self.note("current")
    }

    fn set_current(&self, manifest: &str) -> Result<(), LocalError> {
        self.set_note("current", manifest)
    }

    /// A number that no earlier attempt had.
    fn next_attempt(&self) -> Result<u64, LocalError> {
        let last: u64 = self.note("attempt")?.and_then(|last| last.parse().ok()).unwrap_or(0);
        self.set_note("attempt", &(last + 1).to_string())?;
        Ok(last + 1)
    }

    fn note_path(&self, name: &str) -> Option<PathBuf> {
        let store = self.store.as_ref()?;
        Some(store.join(format!("{}.{name}", self.job)))
    }

    fn note(&self, name: &str) -> Result<Option<String>, LocalError> {
        let Some(path) = self.note_path(name) else {
            return Ok(None);
        };
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LocalError::Current { path, source }),
        }
    }

    fn set_note(&self, name: &str, text: &str) -> Result<(), LocalError> {
        let Some(path) = self.note_path(name) else {
            return Ok(());
        };
        let new = path.with_extension("new");
        let written = PRIVATE
            .open(fs::File::options().create(true).truncate(true), &new)
            .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
            .and_then(|()| fs::rename(&new, &path));
        written.map_err(|source| LocalError::Current { path, source })
    }
}
