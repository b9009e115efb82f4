//! The threads that use the snapshot store, so that neither the dataflow nor the control connections wait for a disk.
//!
//! What cannot be written is tried again for as long as the worker lives: the job goes on meanwhile, and its epochs wait.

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

use super::sharing::Witness;
use super::watchdog::Watchdog;
use crate::assignment::Assignment;

const AGAIN_AFTER: Duration = Duration::from_millis(50);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(2);
/// An operation on the store that takes longer is reported.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(5);
const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// Where a worker writes its part of a snapshot, so that a test can make the disk slow.
pub const SNAPSHOT_WRITE: Failpoint = Failpoint("streaming-snapshot-before-write");

/// Retries until it succeeds. The watchdog reports each failure, and an attempt that hangs.
fn insist<T>(watchdog: &Watchdog, mut attempt: impl FnMut() -> Result<T, StoreError>) -> T {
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

/// Starts the thread that writes this worker's parts. `done` hears of each epoch that is durable.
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
            done(insist(&watchdog, || {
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

/// What worker 0 does with whole snapshots.
#[derive(Debug)]
pub(super) enum Chore {
    /// Writes a manifest, and says where it is; or why it would be of no use.
    Keep(Manifest, PlannerVersion, oneshot::Sender<Result<String, String>>),
    /// Writes the attempt's commit record.
    Record(Vec<u8>, oneshot::Sender<()>),
    /// Removes what neither this snapshot needs nor those whose manifests are at these paths.
    Sweep(Manifest, Vec<String>),
}

/// Starts the thread that does chores.
pub(super) fn keeper(
    assignment: &Assignment,
    trouble: impl Fn(Option<String>) + Send + 'static,
) -> mpsc::Sender<Chore> {
    let (sender, chores) = mpsc::channel::<Chore>();
    let (place, job, attempt) = (assignment.store.clone(), assignment.job.clone(), assignment.attempt);
    let mut witness = Witness::new(assignment);
    let watchdog = Watchdog::start(&place, SLOW_AFTER, trouble);
    spawn("manifests", move || {
        let mut store = None;
        let mut kept = BTreeMap::new();
        let mut swept: Option<Instant> = None;
        for chore in chores {
            match chore {
                Chore::Keep(manifest, version, tell) => {
                    let looking = watchdog.begin();
                    let shared = witness.look(&manifest);
                    drop(looking);
                    let _ = tell.send(shared.map(|()| {
                        let write = || open(&mut store, &place)?.write_snapshot(&manifest, version);
                        insist(&watchdog, write)
                    }));
                }
                Chore::Record(record, tell) => {
                    let write = || open(&mut store, &place)?.write_commit_record(&job, attempt, record.clone());
                    insist(&watchdog, write);
                    let _ = tell.send(());
                }
                Chore::Sweep(manifest, savepoints) => {
                    if swept.is_some_and(|swept| swept.elapsed() < SWEEP_EVERY) {
                        continue;
                    }
                    swept = Some(Instant::now());
                    let _sweeping = watchdog.begin();
                    let done =
                        open(&mut store, &place).and_then(|store| sweep(store, &manifest, &savepoints, &mut kept));
                    if let Err(error) = done {
                        tracing::warn!(error = with_causes(&error), "old snapshots could not be removed");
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
