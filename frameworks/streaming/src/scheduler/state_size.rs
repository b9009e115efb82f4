//! The workers that a job's state needs. It is pure.

use proffer_sdk::proto::Rejection;
use proffer_units::format_bytes;

use super::record::Record;
use super::stored_job::StoredJob;
use super::worker_options::WorkerOptions;

/// The memory of a worker without state.
const BASE_BYTES: u64 = 16 << 20;
/// A worker that restores its state also holds the snapshot.
const RESTORE_FACTOR: u64 = 2;
/// A worker's peak memory relative to its state, which grows by doubling, and is copied for a snapshot.
pub(super) const PEAK_FACTOR: u64 = 3;

/// The memory at which a worker is killed.
pub(super) fn limit_bytes(record: &Record, options: &WorkerOptions) -> u64 {
    let resources = options.resources(record.spec());
    (resources.limits.mem.unwrap_or(resources.mem) * f64::from(1 << 20)) as u64
}

/// The fewest workers that can restore the state.
fn workers_to_restore(state_bytes: u64, limit_bytes: u64) -> usize {
    let room = limit_bytes.saturating_sub(BASE_BYTES).max(1);
    state_bytes.saturating_mul(RESTORE_FACTOR).div_ceil(room) as usize
}

/// The fewest workers with which a job starts when resources are scarce.
pub(super) fn least_workers(record: &Record, options: &WorkerOptions, state_bytes: u64) -> usize {
    let needed = workers_to_restore(state_bytes, limit_bytes(record, options));
    needed.max(record.spec().min_workers()).min(record.workers)
}

/// Refuses a change that takes away memory which the state needs.
pub(super) fn check(before: &StoredJob, after: &StoredJob) -> Result<(), Rejection> {
    let total = |job: &StoredJob| limit_bytes(&job.record, &job.options).saturating_mul(job.record.workers as u64);
    let state_bytes = before.rollout.state_bytes;
    let limit = limit_bytes(&after.record, &after.options);
    let workers = after.record.workers;
    let needed = workers_to_restore(state_bytes, limit);
    if workers >= needed || total(after) >= total(before) {
        return Ok(());
    }

    let problem = format!(
        "is {workers}, with {} of memory each, which cannot hold the job's {} of state",
        format_bytes(limit),
        format_bytes(state_bytes)
    );
    let mebibytes = (state_bytes.saturating_mul(PEAK_FACTOR) / workers as u64).div_ceil(1 << 20) + 64;
    Err(Rejection::new(
        "workers",
        problem,
        format!("at least {needed}, or an update with `--mem {mebibytes}MiB`"),
    ))
}
