//! The limit on the unacknowledged status updates of all executors, which the teams share.

use std::collections::VecDeque;

use proffer_proto::abridge::STATUS_BYTES_MAX;
use proffer_proto::internal::shares::{ShareExceeded, Usage, limit_for_share};
use proffer_proto::internal::task_search::role_of;
use proffer_proto::v1;
use prost::Message as _;

use crate::shares::team;

pub(super) const NAME: &str = "the unacknowledged status updates";
const BYTES_MAX: u64 = limit_for_share(128 << 20);
/// Every task may have this many small updates, so that it can start whatever its team's other tasks do.
const EXEMPT_UPDATES: usize = 4;

/// A task, and its unacknowledged updates.
pub(super) type Pending<'a> = (&'a v1::TaskInfo, &'a VecDeque<v1::TaskStatus>);

/// A small update counts like the largest small one, which bounds their number.
fn cost(status: &v1::TaskStatus) -> u64 {
    status.encoded_len().max(STATUS_BYTES_MAX) as u64
}

/// Checks that a task may queue an update. `all` are the tasks of custom executors.
pub(super) fn check<'a>(
    status: &v1::TaskStatus,
    (task, updates): Pending<'_>,
    all: impl Iterator<Item = Pending<'a>>,
) -> Result<(), ShareExceeded> {
    if status.state().is_terminal() || updates.len() < EXEMPT_UPDATES && cost(status) == STATUS_BYTES_MAX as u64 {
        return Ok(());
    }
    let mut usage = Usage::default();
    for (task, updates) in all {
        usage.add(&team(role_of(&task.resources)), updates.iter().map(cost).sum());
    }
    usage.check(BYTES_MAX, &team(role_of(&task.resources)), cost(status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unacknowledged_updates_of_one_team_leave_room_for_another() {
        let task = |role: &str| v1::TaskInfo {
            resources: vec![v1::Resource {
                allocation_info: Some(v1::resource::AllocationInfo {
                    role: Some(role.into()),
                }),
                ..v1::Resource::default()
            }],
            ..v1::TaskInfo::default()
        };
        let status = |state: v1::TaskState| v1::TaskStatus {
            state: state.into(),
            ..v1::TaskStatus::default()
        };
        let (running, finished) = (status(v1::TaskState::TaskRunning), status(v1::TaskState::TaskFinished));
        let [flood, some, none] = [8192, 10, 0].map(|count| VecDeque::from(vec![running.clone(); count]));
        let flooder = task("b/x");
        let fits =
            |status, role, updates| check(status, (&task(role), updates), [(&flooder, &flood)].into_iter()).is_ok();
        assert!(!fits(&running, "b", &some));
        assert!(fits(&finished, "b", &some) && fits(&running, "b", &none) && fits(&running, "a", &some));
    }
}
