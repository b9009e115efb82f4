//! The log writer thread, which owns the raft log and the snapshots so that the master's event loop (the driver) never
//! blocks on the disk.
//!
//! It uses group commit: all queued writes share one sync. A write that needs no sync is briefly deferred, so that it
//! can join the next group commit. A snapshot that this master takes is saved on its own thread, while log writes
//! continue. The log references the snapshot only once it is saved.
//!
//! Each write has a sequence number, and the driver learns of durability by polling the number of the last synced
//! write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::Mutex;
use proffer_http::metrics::Histogram;
use proffer_replication::eraftpb::Snapshot;
use proffer_replication::{Position, Write, position};
use serde::Serialize;
use tokio::sync::Notify;

use super::disk::is_full;
use super::{Batch, FreeSpace, LogStore};
use crate::log::snapshots::{self, Snapshots};
use crate::{fatal, faults};

/// The size limit of a group commit.
const GROUP_COMMIT_BYTES_MAX: usize = 8 << 20;
/// How long a write that needs no sync is deferred.
const DEFER_MAX: Duration = Duration::from_millis(100);

/// A disk counts as stalled once a write has been pending for this long.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The buckets of the write latency histogram, in seconds: from fast storage to disks slow enough to cause elections.
const LATENCY_BUCKETS: [f64; 12] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0,
];

/// A fatal write failure.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("failed to write the raft log. {ADVICE}")]
    Log(#[from] super::Error),
    #[error("failed to save the registry snapshot. {ADVICE}")]
    Snapshot(#[from] snapshots::Error),
}

const ADVICE: &str =
    "The master is exiting; no acknowledged data is lost. Restart it once the disk works and has free space";

/// Write counters since startup. The ratio of `entries` to `syncs` shows how effective group commit is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    pub syncs: u64,
    pub entries: u64,
    /// The total size of the entries.
    pub bytes: u64,
}

/// The writer's progress, shared with the driver.
#[derive(Debug)]
pub struct WriteProgress {
    number: AtomicU64,
    syncs: AtomicU64,
    entries: AtomicU64,
    bytes: AtomicU64,
    times: Histogram,
    /// The start of the thread's current disk operations. `None` while it waits for jobs.
    busy_since: Mutex<Option<Instant>>,
    free_space: Mutex<Option<FreeSpace>>,
    failure: Mutex<Option<WriteError>>,
    /// Notified on every change.
    notify: Arc<Notify>,
}

impl WriteProgress {
    /// Returns the sequence number of the last durable write, or 0. All earlier writes are durable too.
    ///
    /// # Errors
    /// The writer has failed. The error is returned only once.
    pub fn durable_number(&self) -> Result<u64, WriteError> {
        let number = self.number.load(Ordering::Acquire);
        let failure = self.failure.lock().take();
        failure.map_or(Ok(number), Err)
    }

    pub fn totals(&self) -> Totals {
        Totals {
            syncs: self.syncs.load(Ordering::Relaxed),
            entries: self.entries.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns for how long the current write has been pending, or zero if there is none.
    pub fn pending_for(&self) -> Duration {
        self.busy_since.lock().map(|since| since.elapsed()).unwrap_or_default()
    }

    /// Returns for how long the current write has been pending, if the disk counts as stalled.
    pub fn stalled_for(&self) -> Option<Duration> {
        Some(self.pending_for()).filter(|pending| *pending >= STALL_THRESHOLD)
    }

    /// Returns the latest measurement of the free space.
    pub fn free_space(&self) -> Option<FreeSpace> {
        *self.free_space.lock()
    }

    /// Returns the histogram of write latencies, including the sync.
    pub fn latencies(&self) -> &Histogram {
        &self.times
    }

    fn count(&self, batches: &[Batch<'_>]) {
        let entries = batches.iter().flat_map(|batch| batch.entries);
        let (count, bytes) = entries.fold((0, 0), |(count, bytes), entry| {
            (count + 1, bytes + entry.data.len() as u64)
        });
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.entries.fetch_add(count, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn fail(&self, failure: WriteError) {
        *self.failure.lock() = Some(failure);
        self.notify.notify_one();
    }
}

enum Job {
    Write(Write),
    Compact(Snapshot),
    /// The thread that saves this snapshot has finished.
    Saved(Position),
    Stop,
}

/// The driver's handle to the thread. Dropping it finishes all queued writes and stops the thread.
#[derive(Debug)]
pub struct Writer {
    jobs: Sender<Job>,
    written: Arc<WriteProgress>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts the thread. `newest` is the snapshot that the log follows. `notify` is notified after each write.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(
        log: Box<dyn LogStore>,
        snapshots: Snapshots,
        newest: Position,
        notify: Arc<Notify>,
    ) -> io::Result<Self> {
        let (jobs, receiver) = channel();
        let written = Arc::new(WriteProgress {
            number: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            times: Histogram::new(&LATENCY_BUCKETS),
            busy_since: Mutex::default(),
            free_space: Mutex::new(log.free_space()),
            failure: Mutex::default(),
            notify,
        });
        let mut worker = Worker {
            jobs: receiver,
            saved: jobs.clone(),
            log,
            snapshots,
            newest,
            saving: None,
            pending: PendingWrites::default(),
            written: written.clone(),
        };
        let thread = thread::Builder::new().name("log".to_owned()).spawn(move || {
            let _fatal = fatal::OnPanic(fatal::abort);
            if let Err(failure) = worker.run() {
                worker.written.fail(failure);
            }
        })?;
        Ok(Self {
            jobs,
            written,
            thread: Some(thread),
        })
    }

    /// Queues a write. Does nothing after a failure.
    pub fn write(&self, write: Write) {
        let _ = self.jobs.send(Job::Write(write));
    }

    /// Queues a local snapshot and the compaction that follows. Does nothing after a failure.
    pub fn compact(&self, snapshot: Snapshot) {
        let _ = self.jobs.send(Job::Compact(snapshot));
    }

    /// Returns the writer's progress.
    pub fn progress(&self) -> &Arc<WriteProgress> {
        &self.written
    }

    /// Waits until all queued writes are durable, and stops the thread.
    ///
    /// # Errors
    /// A write failed.
    pub fn stop(&mut self) -> Result<(), WriteError> {
        self.join();
        self.written.durable_number().map(drop)
    }

    fn join(&mut self) {
        let _ = self.jobs.send(Job::Stop);
        if let Some(thread) = self.thread.take() {
            // A panic on that thread aborts the process.
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.join();
    }
}

/// Writes that are received but not yet in the log.
#[derive(Default)]
struct PendingWrites {
    writes: Vec<Write>,
    bytes: usize,
    /// The arrival time of the oldest pending write.
    since: Option<Instant>,
}

impl PendingWrites {
    fn push(&mut self, write: Write) {
        self.since.get_or_insert_with(Instant::now);
        self.bytes += write.entries.iter().map(|entry| entry.data.len() + 64).sum::<usize>();
        self.writes.push(write);
    }
}

/// A snapshot that is being saved.
struct PendingSnapshot {
    position: Position,
    bytes: u64,
    thread: JoinHandle<Result<(), snapshots::Error>>,
}

struct Worker {
    jobs: Receiver<Job>,
    saved: Sender<Job>,
    log: Box<dyn LogStore>,
    snapshots: Snapshots,
    /// The latest snapshot that the log references.
    newest: Position,
    saving: Option<PendingSnapshot>,
    pending: PendingWrites,
    written: Arc<WriteProgress>,
}

impl Worker {
    fn run(&mut self) -> Result<(), WriteError> {
        let mut measured_at = Instant::now();
        loop {
            if measured_at.elapsed() >= FREE_SPACE_INTERVAL {
                let free_space = self.log.free_space();
                *self.written.free_space.lock() = free_space;
                measured_at = Instant::now();
            }
            *self.written.busy_since.lock() = None;
            let mut next = self.receive();
            *self.written.busy_since.lock() = Some(Instant::now());
            let mut due = next.is_none();
            let mut stop = false;
            while let Some(job) = next {
                match job {
                    Job::Write(write) => {
                        due |= write.must_sync || write.snapshot.is_some();
                        self.pending.push(write);
                    }
                    Job::Compact(snapshot) => self.save(snapshot)?,
                    Job::Saved(position) => {
                        if self.saving.as_ref().is_some_and(|saving| saving.position == position) {
                            self.finish_saving()?;
                        }
                    }
                    Job::Stop => stop = true,
                }
                if stop || self.pending.bytes >= GROUP_COMMIT_BYTES_MAX {
                    due = true;
                    break;
                }
                next = self.jobs.try_recv().ok();
            }
            let deferred_for = self.pending.since.map(|since| since.elapsed());
            if due || deferred_for.is_some_and(|time| time >= DEFER_MAX) {
                self.write()?;
            }
            if stop {
                return self.finish_saving();
            }
        }
    }

    /// Waits for the next job. Returns `None` when the deferred writes or a measurement of the free space are due.
    fn receive(&self) -> Option<Job> {
        let timeout = match self.pending.since {
            Some(since) => DEFER_MAX.saturating_sub(since.elapsed()),
            None => FREE_SPACE_INTERVAL,
        };
        match self.jobs.recv_timeout(timeout) {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Job::Stop),
        }
    }

    fn write(&mut self) -> Result<(), WriteError> {
        let pending = std::mem::take(&mut self.pending);
        let Some(last) = pending.writes.last() else {
            return Ok(());
        };
        let mut installed = None;
        for snapshot in pending.writes.iter().filter_map(|write| write.snapshot.as_ref()) {
            // The thread of an older snapshot must not still be writing its file.
            self.finish_saving()?;
            self.snapshots.save(snapshot)?;
            installed = Some(position(snapshot));
        }
        let batches: Vec<Batch<'_>> = pending.writes.iter().map(batch).collect();
        let started = Instant::now();
        self.log.append(&batches)?;
        self.written.times.observe(started.elapsed());
        self.written.count(&batches);
        if let Some(position) = installed {
            self.newest = position;
            self.snapshots.remove_others(position);
        }
        self.written.number.store(last.number, Ordering::Release);
        self.written.notify.notify_one();
        Ok(())
    }

    fn save(&mut self, snapshot: Snapshot) -> Result<(), WriteError> {
        self.finish_saving()?;
        let (snapshots, saved) = (self.snapshots.clone(), self.saved.clone());
        let (snapshot_position, bytes) = (position(&snapshot), snapshot.data.len() as u64);
        let thread = thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let _fatal = fatal::OnPanic(fatal::abort);
            let result = snapshots.save(&snapshot);
            // The writer may have stopped.
            let _ = saved.send(Job::Saved(snapshot_position));
            result
        });
        match thread {
            Ok(thread) => {
                let position = snapshot_position;
                self.saving = Some(PendingSnapshot {
                    position,
                    bytes,
                    thread,
                });
            }
            // The log keeps growing until the next attempt.
            Err(error) => tracing::warn!(%error, "failed to spawn a thread to save a snapshot"),
        }
        Ok(())
    }

    /// Waits for the snapshot being saved, and compacts the log.
    fn finish_saving(&mut self) -> Result<(), WriteError> {
        let Some(saving) = self.saving.take() else {
            return Ok(());
        };
        let PendingSnapshot {
            position,
            bytes,
            thread,
        } = saving;
        // A panic on that thread aborts the process.
        let Ok(result) = thread.join() else { return Ok(()) };
        if let Err(snapshots::Error::Io { source, .. }) = &result
            && is_full(source)
        {
            tracing::warn!("the disk is too full for a snapshot; the raft log grows until the next one");
            self.snapshots.remove_others(self.newest);
            return Ok(());
        }
        result?;
        if position.index > self.newest.index {
            self.log.compact(position, bytes)?;
            faults::LOG_COMPACTED.pass();
            self.newest = position;
            self.snapshots.remove_others(position);
        }
        Ok(())
    }
}

fn batch(write: &Write) -> Batch<'_> {
    Batch {
        snapshot: write.snapshot_position(),
        entries: &write.entries,
        hard_state: write.hard_state.as_ref(),
    }
}
