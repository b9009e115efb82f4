//! The threads that write to the snapshot store, so that neither the dataflow nor the control connections block on I/O.
//!
//! Failed writes are retried indefinitely. The job keeps running, and its epochs stay uncommitted.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_faults::Failpoint;
use proffer_stream_engine::dataflow::WrittenEpoch;
use proffer_stream_engine::sql::PlannerVersion;
use proffer_stream_engine::state::manifest::{Manifest, Report};
use proffer_stream_engine::state::store::{Store, StoreError};
use tokio::sync::oneshot;

use super::shared_store::SharedStoreCheck;
use super::watchdog::Watchdog;
use crate::assignment::Assignment;

const AGAIN_AFTER: Duration = Duration::from_millis(50);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(2);
/// A store operation that takes longer is reported.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(5);
const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// The failpoint before a worker writes its part of a snapshot.
pub const SNAPSHOT_WRITE: Failpoint = Failpoint("streaming-snapshot-before-write");

/// Retries until the operation succeeds. The watchdog reports failures and hangs.
fn retry<T>(watchdog: &Watchdog, mut attempt: impl FnMut() -> Result<T, StoreError>) -> T {
    let mut after = AGAIN_AFTER;
    let operation = watchdog.begin();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => {
                operation.report(with_causes(&error));
                thread::sleep(after);
                after = (after * 2).min(AGAIN_AFTER_MAX);
            }
        }
    }
}

/// Starts the thread that writes this worker's parts. `done` is called for each durable epoch.
pub(super) fn writer(
    assignment: &Assignment,
    trouble: impl Fn(Option<String>) + Send + 'static,
    done: impl Fn(Report) + Send + 'static,
) -> mpsc::Sender<WrittenEpoch> {
    let (sender, epochs) = mpsc::channel::<WrittenEpoch>();
    let (place, job) = (assignment.store.clone(), assignment.job.clone());
    let (attempt, index) = (assignment.attempt, assignment.index);
    let watchdog = Watchdog::start(&place, SLOW_AFTER, trouble);
    spawn("snapshots", move || {
        let mut store = None;
        for written in epochs {
            done(retry(&watchdog, || {
                SNAPSHOT_WRITE.pass();
                let store = open(&mut store, &place)?;
                store.write(&job, attempt, index, &written)
            }));
        }
    });
    sender
}

pub(super) fn open<'a>(store: &'a mut Option<Store>, place: &str) -> Result<&'a Store, StoreError> {
    match store {
        Some(store) => Ok(store),
        none => Ok(none.insert(Store::open(place)?)),
    }
}

/// A store operation of worker 0.
#[derive(Debug)]
pub(super) enum StoreTask {
    /// Write a manifest, and reply with its path, or with an error if the store is not shared.
    Keep(Manifest, PlannerVersion, oneshot::Sender<Result<String, String>>),
    /// Write the attempt's commit record.
    Record(Vec<u8>, oneshot::Sender<()>),
    /// Delete the files that neither this snapshot nor the savepoints at these paths need.
    Sweep(Manifest, Vec<String>),
}

/// Starts the thread that runs worker 0's store operations.
pub(super) fn manifest_writer(
    assignment: &Assignment,
    trouble: impl Fn(Option<String>) + Send + 'static,
) -> mpsc::Sender<StoreTask> {
    let (sender, chores) = mpsc::channel::<StoreTask>();
    let (place, job, attempt) = (assignment.store.clone(), assignment.job.clone(), assignment.attempt);
    let mut shared_check = SharedStoreCheck::new(assignment);
    let watchdog = Watchdog::start(&place, SLOW_AFTER, trouble);
    spawn("manifests", move || {
        let mut store = None;
        let mut kept = BTreeMap::new();
        let mut swept: Option<Instant> = None;
        for chore in chores {
            match chore {
                StoreTask::Keep(manifest, version, tell) => {
                    let looking = watchdog.begin();
                    let shared = shared_check.look(&manifest);
                    drop(looking);
                    let _ = tell.send(shared.map(|()| {
                        let write = || open(&mut store, &place)?.write_snapshot(&manifest, version);
                        retry(&watchdog, write)
                    }));
                }
                StoreTask::Record(record, tell) => {
                    let write = || open(&mut store, &place)?.write_commit_record(&job, attempt, record.clone());
                    retry(&watchdog, write);
                    let _ = tell.send(());
                }
                StoreTask::Sweep(manifest, savepoints) => {
                    if swept.is_some_and(|swept| swept.elapsed() < SWEEP_EVERY) {
                        continue;
                    }
                    swept = Some(Instant::now());
                    let _sweeping = watchdog.begin();
                    let done =
                        open(&mut store, &place).and_then(|store| sweep(store, &manifest, &savepoints, &mut kept));
                    if let Err(error) = done {
                        tracing::warn!(error = with_causes(&error), "failed to delete old snapshots");
                    }
                }
            }
        }
    });
    sender
}

fn sweep(
    store: &Store,
    manifest: &Manifest,
    savepoints: &[String],
    kept: &mut BTreeMap<String, Manifest>,
) -> Result<(), StoreError> {
    kept.retain(|path, _| savepoints.contains(path));
    for path in savepoints {
        if !kept.contains_key(path) {
            kept.insert(path.clone(), store.read_manifest(path)?);
        }
    }
    let kept: Vec<Manifest> = kept.values().cloned().collect();
    let removed = store.sweep(manifest, &kept)?;
    tracing::debug!(removed, epoch = manifest.epoch, "removed old snapshots");
    Ok(())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(work).expect("a thread can be started");
}
