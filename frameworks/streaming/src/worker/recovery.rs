//! Restores the snapshot that an *attempt* (one execution of a job) starts from. The job's *commit entry*, a key in the
//! masters' state, names that snapshot. The entry can be out of date if the masters were restored from a backup.
//!
//! To detect that, worker 0 copies the entry into the snapshot store after each commit. This copy is the attempt's
//! *commit record*. Sinks publish output, and older snapshots are deleted, only after the record is written. So a
//! record names only committed snapshots, and is never older than the published output. An attempt also writes a record
//! when it starts, because it then publishes the output that was staged in its snapshot.
//!
//! Every worker reads the latest record before it writes anything. If the record is newer than the masters' entry,
//! worker 0 corrects the entry and ends the attempt. The next attempt gets the newer snapshot and an unused attempt
//! number.

use std::io::ErrorKind;
use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_stream_engine::dataflow::Restore;
use proffer_stream_engine::internal::sinks;
use proffer_stream_engine::sql::PlanVersion;
use proffer_stream_engine::state::Download;
use proffer_stream_engine::state::manifest::attempt_of;
use proffer_stream_engine::state::store::{Store, StoreError};
use proffer_stream_engine::{internal, job_id, key};
use serde::{Deserialize, Serialize};

use super::event_loop::Shutdown;
use super::snapshots::{SLOW_OPERATION_THRESHOLD, open};
use super::watchdog::{Operation, Watchdog};
use super::{Build, cleanup};
use crate::assignment::{Assignment, CommitEntry, Ended, RESET_VARIABLE};
use crate::report::{DOWNLOAD_PROGRESS, Exit, UNREADABLE_SNAPSHOT};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The time that worker 0 waits for a missing object, because new files can appear with a delay on a shared file
/// system.
const MISSING_TIMEOUT: Duration = Duration::from_secs(3);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A copy of the job's commit entry in the snapshot store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CommitRecord {
    /// The version of the commit entry at the attempt's start. It identifies the attempt even after the masters were
    /// restored from a backup, when attempt numbers can repeat.
    began: u64,
    current: CommitEntry,
}

/// Builds the commit records of an attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommitRecorder {
    began: u64,
    /// The version of the commit entry when a user last reset the job's state. Snapshots of attempts that started
    /// before the reset are ignored. See [`RESET_VARIABLE`].
    reset: u64,
}

/// Progress that the snapshot store has recorded, and that the masters lost when they were restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LostProgress {
    /// An attempt number above all used ones.
    attempt: u64,
    committed: Option<CommitEntry>,
}

/// The result of a restore.
#[derive(Debug)]
pub(super) enum Start {
    /// The attempt starts with this state, and the version of the SQL planner that wrote it (`None` for empty state).
    Restored(Restore, Option<PlanVersion>),
    /// The attempt is outdated, and worker 0 must correct the masters' entry.
    Outdated(LostProgress),
}

impl CommitRecorder {
    /// Returns `None` if [`RESET_VARIABLE`] is not set, as under a scheduler of an earlier release.
    pub(super) fn of(assignment: &Assignment) -> Option<CommitRecorder> {
        Some(CommitRecorder {
            began: assignment.version,
            reset: std::env::var(RESET_VARIABLE).ok()?.parse().ok()?,
        })
    }

    pub(super) fn record(self, current: &CommitEntry) -> Vec<u8> {
        let (began, current) = (self.began, current.clone());
        serde_json::to_vec(&CommitRecord { began, current }).expect("a commit record is serializable")
    }

    /// Returns the progress that the masters have lost, if any. `begin` is their commit entry at this attempt's start.
    /// `highest` is the highest attempt number in the snapshot store, and `record` is the store's newest commit record.
    fn find_lost_progress(
        self,
        begin: &CommitEntry,
        highest: u64,
        record: Option<CommitRecord>,
    ) -> Option<LostProgress> {
        let other = record.filter(|record| record.began != self.began);
        let is_reused = highest > begin.attempt
            || other
                .as_ref()
                .is_some_and(|other| other.current.attempt == begin.attempt);
        let committed = other
            .filter(|other| other.began >= self.reset)
            .map(|other| other.current);
        let committed = committed.filter(|committed| supersedes(committed, begin));
        let attempt = begin.attempt.max(highest.saturating_add(1));
        (is_reused || committed.is_some()).then_some(LostProgress { attempt, committed })
    }
}

/// Returns true if the record has a later commit than the entry. Attempts are compared before epochs, because a later
/// attempt may have started from an older savepoint.
fn supersedes(record: &CommitEntry, entry: &CommitEntry) -> bool {
    let written_by = entry.manifest.as_deref().and_then(attempt_of).unwrap_or(0);
    record.manifest != entry.manifest && (record.attempt, record.epoch) > (written_by, entry.epoch)
}

/// Returns the manifest path of the last snapshot that was committed before this cleanup task. Only the store knows it
/// if the masters were restored from a backup, or if the job was about to return to a savepoint.
pub(super) fn manifest_for_cleanup(assignment: &Assignment, store: &Store) -> Result<Option<String>, StoreError> {
    let (_, record) = store.read_commit_record::<CommitRecord>(&assignment.job)?;
    let recorded = record.map(|record| record.current);
    let newer =
        recorded.filter(|recorded| recorded.attempt < assignment.attempt && supersedes(recorded, &assignment.begin));
    Ok(newer.as_ref().unwrap_or(&assignment.begin).manifest.clone())
}

impl LostProgress {
    /// Corrects the masters' entry.
    pub(super) fn apply(&self, entry: &mut CommitEntry) {
        if let Some(committed) = self.committed.as_ref().filter(|committed| supersedes(committed, entry)) {
            entry.clone_from(committed);
            // Keep only `Finished`: whether a stopped job runs again is up to the scheduler.
            entry.ended = entry.ended.filter(|ended| *ended == Ended::Finished);
        }
        entry.attempt = self.attempt;
    }
}

/// Reads the manifest and the small parts of the attempt's snapshot. Blocks while the store fails or is slow, and
/// reports that through `report_problem`.
pub(super) fn restore(
    assignment: &Assignment,
    deadline: Instant,
    build: &Build,
    report_problem: impl Fn(Option<String>) + Send + 'static,
) -> Result<Start, Shutdown> {
    let watchdog = Watchdog::start(&assignment.store, SLOW_OPERATION_THRESHOLD, report_problem);
    let operation = watchdog.begin();
    let is_coordinator = assignment.index == 0;
    let mut store = None;
    let mut download = None;
    loop {
        let read = || {
            try_restore(
                assignment,
                open(&mut store, &assignment.store)?,
                build,
                &mut download,
                &operation,
            )
        };
        match retry_reading(assignment, deadline, &operation, read)? {
            Start::Outdated(_) if !is_coordinator && Instant::now() >= deadline => return Err(Exit::Fenced.into()),
            // Keep waiting: exiting now would make worker 0 exit before it has corrected the masters' commit entry.
            Start::Outdated(_) if !is_coordinator => thread::sleep(RETRY_DELAY),
            start => return Ok(start),
        }
    }
}

/// Retries a read until it succeeds or fails for good. Workers other than 0 wait until `deadline` for missing objects.
pub(super) fn retry_reading<T>(
    assignment: &Assignment,
    deadline: Instant,
    operation: &Operation<'_>,
    mut read: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, Shutdown> {
    let is_coordinator = assignment.index == 0;
    let mut missing_since = None;
    loop {
        match read() {
            Ok(value) => return Ok(value),
            Err(error) if error.is_not_found() => {
                let since = *missing_since.get_or_insert_with(Instant::now);
                if is_coordinator && since.elapsed() >= MISSING_TIMEOUT {
                    return Err(unreadable_snapshot(assignment, Exit::Usage, &error));
                } else if !is_coordinator && Instant::now() >= deadline.max(since + MISSING_TIMEOUT) {
                    return Err(unreadable_snapshot(assignment, Exit::Restore, &error));
                }
            }
            Err(ref error @ StoreError::Broken { ref path, .. }) if path.ends_with("/committed") => {
                return Err(corrupt_commit_record(assignment, path, error));
            }
            Err(error @ StoreError::Broken { .. }) => return Err(unreadable_snapshot(assignment, Exit::Usage, &error)),
            Err(error) if is_permanent(&error) => return Err(Shutdown::fatal(Exit::Restore, describe(&error))),
            Err(error) => operation.report(describe(&error)),
        }
        thread::sleep(RETRY_DELAY);
    }
}

fn try_restore(
    assignment: &Assignment,
    store: &Store,
    build: &Build,
    download: &mut Option<(Download, PlanVersion)>,
    operation: &Operation<'_>,
) -> Result<Start, StoreError> {
    let Assignment { job, begin, index, .. } = assignment;
    let peers = assignment.peers.len();
    if *index == 0 {
        match store.protect(job) {
            Err(error) if is_permanent(&error) => return Err(error),
            Err(error) => tracing::warn!(
                error = with_causes(&error),
                "failed to restrict the file permissions of the job's existing snapshots; other users may be able to \
                 read them"
            ),
            Ok(()) => {}
        }
    }
    let recorder = CommitRecorder::of(assignment);
    if let Some(recorder) = recorder {
        let (highest, record) = store.read_commit_record::<CommitRecord>(job)?;
        if let Some(lost_progress) = recorder.find_lost_progress(begin, highest, record.clone()) {
            return Ok(Start::Outdated(lost_progress));
        }
        // This attempt's own record will hide the latest snapshot.
        if let Some(record) = record.filter(|record| *index == 0 && record.began != recorder.began) {
            let abandoned = record
                .current
                .manifest
                .as_deref()
                .filter(|_| supersedes(&record.current, begin));
            cleanup::before_start(assignment, store, abandoned, build)?;
        }
    }
    if let (None, Some(path)) = (&download, &begin.manifest) {
        let (manifest, version) = store.read_versioned(path)?;
        let mut planned = internal::deferring_download(&manifest, *index, peers);
        if *index == 0 {
            sinks::restore_publication(store, &manifest, &mut planned)?;
        }
        *download = Some((planned, version));
    }
    if let Some(recorder) = recorder.filter(|_| *index == 0) {
        store.write_commit_record(job, assignment.attempt, recorder.record(begin))?;
    }
    let Some((download, version)) = download else {
        return Ok(Start::Restored(Restore::new(0, key::owned(*index, peers)), None));
    };
    Ok(Start::Restored(
        finish_download(store, download, operation)?,
        Some(*version),
    ))
}

/// Continues a download to its end, and reports its progress if it is slow.
pub(super) fn finish_download(
    store: &Store,
    download: &mut Download,
    operation: &Operation<'_>,
) -> Result<Restore, StoreError> {
    let mut report_at = Instant::now() + PROGRESS_INTERVAL;
    store.download(download, |download| {
        if Instant::now() >= report_at {
            report_at = Instant::now() + PROGRESS_INTERVAL;
            let (received, total) = download.progress();
            operation.report(format!("{DOWNLOAD_PROGRESS}: {received} of {total} bytes"));
        }
    })
}

/// Adds the remedy for a directory that the task may not write.
fn describe(error: &StoreError) -> String {
    let text = with_causes(error);
    match error {
        StoreError::Directory { source, .. }
            if matches!(
                source.kind(),
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            format!("{text}; on each agent, create the store with mode 1733, and name it in the agent's `writable`")
        }
        _ => text,
    }
}

fn is_permanent(error: &StoreError) -> bool {
    match error {
        StoreError::Place { .. } => true,
        StoreError::Directory { source, .. } => source.kind() == ErrorKind::PermissionDenied,
        _ => false,
    }
}

/// Every start reads the commit record, so neither a savepoint nor empty state is a remedy.
fn corrupt_commit_record(assignment: &Assignment, path: &str, error: &StoreError) -> Shutdown {
    let (name, store) = (job_id::name(&assignment.job), assignment.store.trim_end_matches('/'));
    let text = format!(
        "cannot read the commit record: {error}. Delete {store}/{path} and run `proffer stream restart {name}`. If the \
         masters were restored from a backup since the job's last commit, results may then be repeated"
    );
    Shutdown::fatal(Exit::Usage, text)
}

fn unreadable_snapshot(assignment: &Assignment, exit: Exit, error: &StoreError) -> Shutdown {
    let (name, store) = (job_id::name(&assignment.job), &assignment.store);
    let savepoint = match assignment.begin.savepoints.last() {
        Some(savepoint) if assignment.begin.manifest.as_ref() != Some(&savepoint.manifest) => {
            format!(
                "`proffer stream restart {name} --savepoint {}` repeats later results, and ",
                savepoint.epoch
            )
        }
        _ => String::new(),
    };
    let text = format!(
        "{UNREADABLE_SNAPSHOT}, and {store} has no newer committed one: {}. If the store was moved or is \
         not mounted, bring it back and run `proffer stream restart {name}`. Otherwise {savepoint}`proffer \
         stream run` starts the job without state",
        with_causes(error)
    );
    Shutdown::fatal(exit, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entry of `attempt`, with the snapshot of `epoch` from the attempt `written_by`.
    fn entry(attempt: u64, written_by: u64, epoch: u64) -> CommitEntry {
        CommitEntry {
            attempt,
            epoch,
            manifest: (epoch > 0).then(|| format!("job/attempt-{written_by}/{epoch}.json")),
            ..CommitEntry::default()
        }
    }

    /// The corrected entry for an attempt that starts at version 900, after a user reset the state at version 100.
    fn corrected(mut begin: CommitEntry, highest: u64, began: u64, current: CommitEntry) -> Option<CommitEntry> {
        let recorder = CommitRecorder { began: 900, reset: 100 };
        recorder
            .find_lost_progress(&begin, highest, Some(CommitRecord { began, current }))?
            .apply(&mut begin);
        Some(begin)
    }

    #[test]
    fn masters_that_lost_nothing_are_not_corrected() {
        // The record is from the same commit, the previous one, a failed start, and this attempt.
        assert_eq!(corrected(entry(4, 3, 50), 3, 200, entry(3, 3, 50)), None);
        assert_eq!(corrected(entry(4, 3, 50), 3, 200, entry(3, 3, 49)), None);
        assert_eq!(corrected(entry(5, 3, 50), 4, 200, entry(4, 3, 50)), None);
        assert_eq!(corrected(entry(4, 3, 50), 4, 900, entry(4, 4, 51)), None);
        // A user reset the job to a savepoint, and to empty state.
        assert_eq!(corrected(entry(4, 1, 7), 3, 99, entry(3, 3, 50)), None);
        assert_eq!(corrected(entry(4, 0, 0), 3, 99, entry(3, 3, 50)), None);
    }

    #[test]
    fn restored_masters_get_the_newest_commit_and_an_unused_attempt() {
        let backup = || entry(4, 3, 50);
        assert_eq!(corrected(backup(), 3, 200, entry(3, 3, 60)), Some(entry(4, 3, 60)));
        assert_eq!(corrected(backup(), 4, 300, entry(4, 3, 50)), Some(entry(5, 3, 50)));
        assert_eq!(corrected(backup(), 8, 300, entry(7, 7, 90)), Some(entry(9, 7, 90)));
        assert_eq!(corrected(entry(2, 0, 0), 1, 100, entry(1, 1, 5)), Some(entry(2, 1, 5)));
        // After the backup, a user reset the job to a savepoint.
        assert_eq!(corrected(backup(), 6, 300, entry(6, 1, 7)), Some(entry(7, 1, 7)));
        // A user did so after the restore.
        assert_eq!(corrected(entry(4, 1, 7), 6, 99, entry(6, 6, 90)), Some(entry(7, 1, 7)));
    }

    #[test]
    fn a_recorded_commit_record_is_read() {
        let record: CommitRecord = serde_json::from_str(include_str!("../../tests/fixtures/committed-1.json")).unwrap();
        assert_eq!((record.began, record.current), (12, entry(2, 2, 40)));
    }
}
