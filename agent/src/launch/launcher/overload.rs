//! Detection of an agent that runs more tasks than its limit of open files allows.

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::container::cgroups::LOW_OPEN_FILE_LIMIT;
use crate::core::{FailureKind, LaunchFailure};

/// The descriptors that are left for the journal, for results, and for the launches in progress.
const RESERVE: u64 = 96;

/// Refuses a task that would use up the reserve. Counting takes time, so an agent with a high limit counts only after a
/// launch has failed.
pub(super) fn admit() -> Result<(), LaunchFailure> {
    let limit = getrlimit(Resource::Nofile)
        .current
        .filter(|limit| *limit <= LOW_OPEN_FILE_LIMIT);
    limit.and_then(shortage).map_or(Ok(()), Err)
}

/// Attributes a failed launch to the agent, if it is short of descriptors.
pub(super) fn explain(failure: LaunchFailure) -> LaunchFailure {
    let limit = getrlimit(Resource::Nofile)
        .current
        .filter(|_| failure.kind == FailureKind::Failed);
    match limit.and_then(shortage) {
        Some(LaunchFailure { kind, message }) => LaunchFailure {
            kind,
            message: format!("{}; {message}", failure.message),
        },
        None => failure,
    }
}

fn shortage(limit: u64) -> Option<LaunchFailure> {
    let is_short = match std::fs::read_dir("/proc/self/fd") {
        Ok(open) => open.count() as u64 + RESERVE.min(limit / 2) > limit,
        Err(error) => matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)),
    };
    is_short.then(|| LaunchFailure {
        kind: FailureKind::Overloaded,
        message: format!("the agent is near its limit of {limit} open files; an administrator can raise `LimitNOFILE`"),
    })
}
