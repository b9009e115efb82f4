//! Truncation of large tasks, executors and statuses, for lists whose size must stay bounded.
//!
//! Ids, states and resources are always kept. The removed fields are used only for display.

use prost::Message as _;

use crate::rejection::shorten;
use crate::v1::{ExecutorInfo, Task, TaskStatus};

/// The largest status that is listed without truncation.
pub const STATUS_BYTES_MAX: usize = 16 << 10;

/// Truncates a task status: removes `data` and shortens `message`. If the status is still too large, its labels are
/// removed, and then its container status and limitation.
pub fn status(status: &mut TaskStatus) {
    status.data = None;
    status.message = status.message.take().map(shorten);
    if status.encoded_len() > STATUS_BYTES_MAX {
        status.labels = None;
    }
    if status.encoded_len() > STATUS_BYTES_MAX {
        (status.container_status, status.limitation) = (None, None);
    }
}

/// Truncates a task: removes its labels, discovery, container, health check, and all statuses but the last.
pub fn task(task: &mut Task) {
    task.name = shorten(std::mem::take(&mut task.name));
    task.user = task.user.take().map(shorten);
    (task.labels, task.discovery, task.container, task.health_check) = (None, None, None, None);
    task.statuses = task.statuses.pop().into_iter().collect();
    task.statuses.iter_mut().for_each(status);
}

/// Truncates an executor to its ids, type and resources.
pub fn executor(executor: &mut ExecutorInfo) {
    let original = std::mem::take(executor);
    *executor = ExecutorInfo {
        r#type: original.r#type,
        executor_id: original.executor_id,
        framework_id: original.framework_id,
        resources: original.resources,
        ..ExecutorInfo::default()
    };
}
