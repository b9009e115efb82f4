//! The threads that write to the snapshot store, so that neither the dataflow nor the control connections block on I/O.
//! Each worker writes its own part of a snapshot, and worker 0 writes the *manifest* that lists the parts.
//!
//! Failed writes are retried indefinitely. The job keeps running, but commits no snapshot meanwhile.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_faults::Failpoint;
use proffer_stream_engine::dataflow::WrittenEpoch;
use proffer_stream_engine::internal::sinks::record_publication;
use proffer_stream_engine::sql::PlanVersion;
use proffer_stream_engine::state::manifest::{Manifest, Report, attempt_of};
use proffer_stream_engine::state::store::{Store, StoreError};
use tokio::sync::oneshot;

use super::shared_store::SharedStoreCheck;
use super::watchdog::Watchdog;
use crate::assignment::Assignment;

const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// A store operation that takes longer is reported.
pub(super) const SLOW_OPERATION_THRESHOLD: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The failpoint before a worker writes its part of a snapshot.
pub const SNAPSHOT_WRITE: Failpoint = Failpoint("streaming-snapshot-before-write");

/// Retries until the operation succeeds. The watchdog reports failures and hangs.
pub(super) fn retry<T>(watchdog: &Watchdog, mut attempt: impl FnMut() -> Result<T, StoreError>) -> T {
    let mut delay = RETRY_DELAY;
    let operation = watchdog.begin();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => {
                operation.report(with_causes(&error));
                thread::sleep(delay);
                delay = (delay * 2).min(RETRY_DELAY_MAX);
            }
        }
    }
}

/// Starts the thread that writes this worker's part of each snapshot. It calls `done` when a part is durable, and
/// `report_problem` when a problem appears (`Some`) or clears (`None`).
pub(super) fn writer(
    assignment: &Assignment,
    report_problem: impl Fn(Option<String>) + Send + 'static,
    done: impl Fn(Report) + Send + 'static,
) -> mpsc::Sender<WrittenEpoch> {
    let (sender, epochs) = mpsc::channel::<WrittenEpoch>();
    let (location, job) = (assignment.store.clone(), assignment.job.clone());
    let (attempt, index) = (assignment.attempt, assignment.index);
    let watchdog = Watchdog::start(&location, SLOW_OPERATION_THRESHOLD, report_problem);
    spawn("snapshots", move || {
        let mut store = None;
        for written in epochs {
            done(retry(&watchdog, || {
                SNAPSHOT_WRITE.pass();
                let store = open(&mut store, &location)?;
                store.write(&job, attempt, index, &written)
            }));
        }
    });
    sender
}

pub(super) fn open<'a>(store: &'a mut Option<Store>, location: &str) -> Result<&'a Store, StoreError> {
    match store {
        Some(store) => Ok(store),
        none => Ok(none.insert(Store::open(location)?)),
    }
}

/// A store operation of worker 0.
#[derive(Debug)]
pub(super) enum StoreTask {
    /// Write a manifest, and reply with its path, or with an error if the store is not shared.
    WriteManifest(Manifest, PlanVersion, oneshot::Sender<Result<String, String>>),
    /// Write the *commit record*: a copy of the masters' entry that names the latest committed snapshot.
    Record(Vec<u8>, oneshot::Sender<()>),
    /// Write the *publication record*: all output up to this epoch is published.
    Publication(u64, oneshot::Sender<()>),
    /// Delete the files that neither this snapshot nor the savepoints at these paths need.
    Sweep(Manifest, Vec<String>),
}

/// Starts the thread that runs worker 0's store operations.
pub(super) fn manifest_writer(
    assignment: &Assignment,
    report_problem: impl Fn(Option<String>) + Send + 'static,
) -> mpsc::Sender<StoreTask> {
    let (sender, tasks) = mpsc::channel::<StoreTask>();
    let (location, job, attempt) = (assignment.store.clone(), assignment.job.clone(), assignment.attempt);
    let mut shared_check = SharedStoreCheck::new(assignment);
    let watchdog = Watchdog::start(&location, SLOW_OPERATION_THRESHOLD, report_problem);
    spawn("manifests", move || {
        let mut store = None;
        let mut savepoint_manifests = BTreeMap::new();
        let mut last_sweep: Option<Instant> = None;
        for task in tasks {
            match task {
                StoreTask::WriteManifest(manifest, version, reply) => {
                    let operation = watchdog.begin();
                    let shared = shared_check.verify(&manifest);
                    drop(operation);
                    let _ = reply.send(shared.map(|()| {
                        let write = || open(&mut store, &location)?.write_versioned(&manifest, version);
                        retry(&watchdog, write)
                    }));
                }
                StoreTask::Record(record, reply) => {
                    let write = || open(&mut store, &location)?.write_commit_record(&job, attempt, record.clone());
                    retry(&watchdog, write);
                    let _ = reply.send(());
                }
                StoreTask::Publication(epoch, reply) => {
                    retry(&watchdog, || {
                        record_publication(open(&mut store, &location)?, &job, attempt, epoch)
                    });
                    let _ = reply.send(());
                }
                StoreTask::Sweep(manifest, savepoints) => {
                    if last_sweep.is_some_and(|last_sweep| last_sweep.elapsed() < SWEEP_INTERVAL) {
                        continue;
                    }
                    last_sweep = Some(Instant::now());
                    let _sweeping = watchdog.begin();
                    let done = open(&mut store, &location)
                        .and_then(|store| sweep(store, &manifest, &savepoints, &mut savepoint_manifests));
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
    savepoint_manifests: &mut BTreeMap<String, Manifest>,
) -> Result<(), StoreError> {
    savepoint_manifests.retain(|path, _| savepoints.contains(path));
    let mut first_attempt = 0;
    for path in savepoints {
        if savepoint_manifests.contains_key(path) {
            continue;
        }
        match (store.read_manifest(path), attempt_of(path)) {
            (Ok(savepoint), _) => drop(savepoint_manifests.insert(path.clone(), savepoint)),
            // A savepoint that is lost, or in a former store, has no part of a later attempt.
            (Err(_), Some(attempt)) if attempt < manifest.attempt => first_attempt = first_attempt.max(attempt + 1),
            (Err(error), _) => return Err(error),
        }
    }
    let savepoint_manifests: Vec<Manifest> = savepoint_manifests.values().cloned().collect();
    let removed = store.sweep_from(first_attempt, manifest, &savepoint_manifests)?;
    tracing::debug!(removed, epoch = manifest.epoch, "removed old snapshots");
    Ok(())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(work).expect("a thread can be started");
}
