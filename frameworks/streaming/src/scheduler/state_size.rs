//! The workers that a job's state needs. It is pure.

use proffer_sdk::proto::Rejection;
use proffer_units::format_bytes;

use super::record::Record;
use super::stored_job::StoredJob;
use super::worker_options::WorkerOptions;

/// The memory of a worker without state.
const BASE_BYTES: u64 = 16 << 20;
/// The memory for the pieces of a snapshot that are being read or written. A smaller state needs only its own size.
const PIECES_BYTES: u64 = 16 << 20;
/// A worker's peak memory relative to its state, which grows by doubling, and is copied by a compaction.
pub(super) const PEAK_FACTOR: u64 = 2;

/// The memory at which a worker is killed.
pub(super) fn limit_bytes(record: &Record, options: &WorkerOptions) -> u64 {
    let resources = options.resources(record.spec());
    (resources.limits.mem.unwrap_or(resources.mem) * f64::from(1 << 20)) as u64
}

/// The fewest workers that can hold the state.
fn workers_to_hold(state_bytes: u64, limit_bytes: u64) -> usize {
    let free = limit_bytes.saturating_sub(BASE_BYTES);
    let room = free - PIECES_BYTES.min(free / 2);
    state_bytes.div_ceil(room.max(1)) as usize
}

/// The fewest workers with which a job starts when resources are scarce.
pub(super) fn least_workers(record: &Record, options: &WorkerOptions, state_bytes: u64) -> usize {
    let needed = workers_to_hold(state_bytes.saturating_mul(PEAK_FACTOR), limit_bytes(record, options));
    needed.max(record.spec().min_workers()).min(record.workers)
}

/// Refuses a change that takes away memory which the state needs.
pub(super) fn check(before: &StoredJob, after: &StoredJob) -> Result<(), Rejection> {
    let total = |job: &StoredJob| limit_bytes(&job.record, &job.options).saturating_mul(job.record.workers as u64);
    let state_bytes = before.rollout.state_bytes;
    let limit = limit_bytes(&after.record, &after.options);
    let workers = after.record.workers;
    let needed = workers_to_hold(state_bytes, limit);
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
