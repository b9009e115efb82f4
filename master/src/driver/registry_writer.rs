//! The background thread that writes committed changes to the registry cache: a copy of the registry in a sled
//! database, which spares the next start from replaying the raft log.
//!
//! Nothing waits for this thread. Changes are batched, and the batching delay grows under load, so the thread uses a
//! small share of a CPU. The thread receives only committed and durable changes, so the cache never gets ahead of the
//! log; anything missing at shutdown is replayed from the log.
//!
//! A cache that fails is immediately rebuilt from the whole registry. A cache that falls behind is discarded, and
//! rebuilt after a delay. An oversized cache is rebuilt at the next snapshot. If rebuilds keep failing, the cache is
//! rebuilt at the next start.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proffer_master_core::RegistrySnapshot;
use tokio::sync::Notify;

use super::log_entry;
use crate::applied::{self, AppliedRegistry};
use crate::{fatal, faults};

/// The bounds of the batching delay.
const BATCH_DELAY_MIN: Duration = Duration::from_millis(100);
const BATCH_DELAY_MAX: Duration = Duration::from_secs(10);
/// The batching delay as a multiple of the last batch's write time.
const BATCH_DELAY_FACTOR: u32 = 10;
const FLUSH_AFTER: Duration = Duration::from_secs(1);
/// If more bytes are queued, the cache is discarded.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// A cache that fell behind is rebuilt at the first snapshot after this delay.
const REBUILD_DELAY: Duration = Duration::from_secs(60);
/// The maximum number of rebuilds after failures. Each leaks the memory of the failed sled handle.
const REBUILDS_MAX: u32 = 3;

#[cfg(test)]
type Inspect = Box<dyn FnOnce(Option<&mut AppliedRegistry>) + Send>;

enum Job {
    /// Encoded changes with their log indexes.
    Apply(Vec<(u64, Bytes)>),
    /// Replaces the cache with the registry as of `index`.
    Rebuild {
        index: u64,
        registry: Box<RegistrySnapshot>,
    },
    /// The same, but only if the cache is oversized.
    Shrink {
        index: u64,
        registry: Box<RegistrySnapshot>,
    },
    Discard,
    /// Runs a closure on the thread.
    #[cfg(test)]
    Inspect(Inspect),
    Stop,
}

#[derive(Debug)]
struct Shared {
    queued_bytes: AtomicUsize,
    failed: AtomicBool,
    /// Notified on failure.
    notify: Arc<Notify>,
}

/// The event loop's handle to the thread. Dropping it writes all queued changes and stops the thread.
pub(super) struct RegistryWriter {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// Changes not yet sent to the thread.
    batch: Vec<(u64, Bytes)>,
    batch_bytes: usize,
    rebuilds_left: u32,
    /// When the cache fell behind and was discarded.
    behind_since: Option<Instant>,
}

impl RegistryWriter {
    /// Starts the thread, with a cache that is applied up to `index`.
    pub(super) fn start(
        path: PathBuf,
        registry: Option<AppliedRegistry>,
        index: u64,
        notify: Arc<Notify>,
    ) -> std::io::Result<Self> {
        let (jobs, receiver) = channel();
        let shared = Arc::new(Shared {
            queued_bytes: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
            notify,
        });
        let mut worker = Worker {
            jobs: receiver,
            path,
            registry,
            index,
            unflushed_since: None,
            shared: shared.clone(),
        };
        let thread = thread::Builder::new().name("registry".to_owned()).spawn(move || {
            let _fatal = fatal::OnPanic(fatal::abort);
            worker.run();
            worker.close();
        })?;
        Ok(Self {
            jobs,
            shared,
            thread: Some(thread),
            batch: Vec::new(),
            batch_bytes: 0,
            rebuilds_left: REBUILDS_MAX,
            behind_since: None,
        })
    }

    /// Queues a committed change.
    pub(super) fn apply(&mut self, index: u64, data: Bytes) {
        if self.behind_since.is_some() {
            return;
        }
        self.batch_bytes += data.len();
        self.batch.push((index, data));
    }

    /// Sends the queued changes to the thread.
    pub(super) fn submit(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let changes = std::mem::take(&mut self.batch);
        let bytes = std::mem::take(&mut self.batch_bytes);
        let waiting = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if waiting > QUEUED_BYTES_MAX {
            tracing::info!("registry cache fell behind the log; discarding it, to be rebuilt later");
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.behind_since = Some(Instant::now());
            self.send(Job::Discard);
            return;
        }
        self.send(Job::Apply(changes));
    }

    /// Returns true, once for each failure, if the cache needs a rebuild.
    pub(super) fn has_failed(&mut self) -> bool {
        if !self.shared.failed.load(Ordering::Relaxed) {
            return false;
        }
        self.shared.failed.store(false, Ordering::Relaxed);
        if self.rebuilds_left == 0 {
            tracing::warn!("registry cache keeps failing; continuing without it until the master restarts");
            return false;
        }
        self.rebuilds_left -= 1;
        true
    }

    /// Rebuilds the cache.
    pub(super) fn rebuild(&mut self, index: u64, registry: RegistrySnapshot) {
        let registry = Box::new(registry);
        self.batch.clear();
        self.batch_bytes = 0;
        self.behind_since = None;
        self.send(Job::Rebuild { index, registry });
    }

    /// Rebuilds the cache if it is oversized, or if it fell behind and the delay has passed.
    pub(super) fn rebuild_if_due(&mut self, index: u64, registry: RegistrySnapshot) {
        if self.behind_since.is_some_and(|since| since.elapsed() >= REBUILD_DELAY) {
            self.rebuild(index, registry);
        } else {
            let registry = Box::new(registry);
            self.send(Job::Shrink { index, registry });
        }
    }

    /// Flushes all queued changes and stops the thread.
    pub(super) fn stop(&mut self) {
        self.submit();
        self.send(Job::Stop);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic on that thread aborts the process.
            let _ = thread.join();
        }
    }

    fn send(&self, job: Job) {
        // The thread may have stopped.
        let _ = self.jobs.send(job);
    }

    #[cfg(test)]
    pub(super) fn inspect<T: Send + 'static>(
        &mut self,
        inspect: impl FnOnce(Option<&mut AppliedRegistry>) -> T + Send + 'static,
    ) -> T {
        self.submit();
        let (answer, answered) = channel();
        self.send(Job::Inspect(Box::new(move |registry| {
            answer.send(inspect(registry)).unwrap()
        })));
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
        answered.recv().unwrap()
    }
}

impl Drop for RegistryWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Worker {
    jobs: Receiver<Job>,
    path: PathBuf,
    /// `None` after a failure.
    registry: Option<AppliedRegistry>,
    /// The applied index.
    index: u64,
    /// The time of the oldest unflushed write.
    unflushed_since: Option<Instant>,
    shared: Arc<Shared>,
}

impl Worker {
    fn run(&mut self) {
        let mut changes = Vec::new();
        let mut delay = BATCH_DELAY_MIN;
        while let Some(first) = self.receive() {
            if matches!(first, Job::Apply(_)) {
                thread::park_timeout(delay);
            }
            let started = Instant::now();
            let mut next = Some(first);
            while let Some(job) = next {
                match job {
                    Job::Apply(received) => changes.extend(received),
                    Job::Shrink { .. } if !self.is_oversized() => {}
                    Job::Rebuild { index, registry } | Job::Shrink { index, registry } => {
                        self.drop_changes(&mut changes);
                        self.rebuild(index, &registry);
                    }
                    Job::Discard => {
                        self.drop_changes(&mut changes);
                        self.discard();
                    }
                    #[cfg(test)]
                    Job::Inspect(inspect) => {
                        self.apply(&mut changes);
                        inspect(self.registry.as_mut());
                    }
                    Job::Stop => {
                        self.apply(&mut changes);
                        self.flush();
                        return;
                    }
                }
                next = self.jobs.try_recv().ok();
            }
            self.apply(&mut changes);
            if self.unflushed_since.is_some_and(|since| since.elapsed() >= FLUSH_AFTER) {
                self.flush();
            }
            delay = (started.elapsed() * BATCH_DELAY_FACTOR).clamp(BATCH_DELAY_MIN, BATCH_DELAY_MAX);
        }
    }

    /// Waits for the next job, and flushes when idle.
    fn receive(&mut self) -> Option<Job> {
        if let Some(since) = self.unflushed_since {
            match self.jobs.recv_timeout(FLUSH_AFTER.saturating_sub(since.elapsed())) {
                Err(RecvTimeoutError::Timeout) => self.flush(),
                received => return received.ok(),
            }
        }
        self.jobs.recv().ok()
    }

    fn apply(&mut self, changes: &mut Vec<(u64, Bytes)>) {
        let bytes: usize = changes.iter().map(|(_, data)| data.len()).sum();
        let index = self.index;
        let decoded: Vec<_> = changes
            .drain(..)
            .filter(|(entry_index, _)| *entry_index > index)
            // The driver has already decoded them successfully.
            .filter_map(|(entry_index, data)| Some((entry_index, log_entry::decode(entry_index, &data).ok()?)))
            .collect();
        self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let (Some(registry), Some((last, _))) = (&mut self.registry, decoded.last()) else {
            return;
        };
        self.index = *last;
        faults::KEEPER_BEFORE_BATCH.pass();
        match registry.apply_all(&decoded) {
            Ok(()) => {
                self.unflushed_since.get_or_insert_with(Instant::now);
            }
            Err(error) => self.handle_failure(&error),
        }
    }

    fn drop_changes(&self, changes: &mut Vec<(u64, Bytes)>) {
        let bytes: usize = changes.drain(..).map(|(_, data)| data.len()).sum();
        self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// A failure to measure the files counts as false, and the next snapshot tries again.
    fn is_oversized(&self) -> bool {
        let registry = self.registry.as_ref();
        registry.is_some_and(|registry| registry.is_oversized().unwrap_or(false))
    }

    fn rebuild(&mut self, index: u64, registry: &RegistrySnapshot) {
        // sled must release the files before they are reopened.
        self.close();
        self.unflushed_since = Some(Instant::now());
        self.index = index;
        match AppliedRegistry::rebuild(&self.path, &registry.to_wire(), index) {
            Ok(rebuilt) => {
                self.registry = Some(rebuilt);
                tracing::info!(index, "rebuilt the registry cache");
            }
            Err(error) => tracing::warn!(%error, "failed to rebuild the registry cache; continuing without it"),
        }
    }

    fn flush(&mut self) {
        self.unflushed_since = None;
        let Some(registry) = &mut self.registry else { return };
        faults::KEEPER_BEFORE_FLUSH.pass();
        if let Err(error) = registry.flush() {
            self.handle_failure(&error);
        }
        faults::KEEPER_FLUSHED.pass();
    }

    fn handle_failure(&mut self, error: &applied::Error) {
        tracing::warn!(%error, "registry cache failed; discarding it");
        self.discard();
        self.shared.failed.store(true, Ordering::Relaxed);
        self.shared.notify.notify_one();
    }

    /// Closes the cache, unless its disk has failed: sled panics if its last sync does.
    fn close(&mut self) {
        if let Some(registry) = self.registry.take()
            && File::open(&self.path).and_then(|cache| cache.sync_all()).is_err()
        {
            registry.abandon();
        }
    }

    fn discard(&mut self) {
        if let Some(registry) = self.registry.take() {
            registry.abandon();
        }
        if let Err(error) = applied::remove(&self.path) {
            tracing::warn!(%error, "failed to remove the registry cache");
        }
    }
}
