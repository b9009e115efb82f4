//! Labels that control and report the capture of a task's stdout and stderr. An *attached* task has output
//! backpressure: the agent keeps its output until a reader acknowledges it. The task's terminal status reports how many
//! bytes were stored and lost.

use crate::v1;

/// The task label that enables output backpressure if its value is `true`.
pub const ATTACHED: &str = "output_attached";
/// The status label with the number of bytes of `stdout` and `stderr` that an attached task has stored.
pub const BYTES: &str = "output_bytes";
/// The label of a task's terminal status, with the bytes that could not be stored.
pub const LOST_BYTES: &str = "output_lost_bytes";

/// Parses the value of a status label as a number.
pub fn count(status: &v1::TaskStatus, key: &str) -> Option<u64> {
    value(status.labels.as_ref(), key)?.parse().ok()
}

/// Describes a loss of output for a status message.
pub fn describe_loss(bytes: u64) -> String {
    format!("{bytes} bytes of output were lost: the task's or the agent's disk is full or failed")
}

/// Returns true if the task asks for output backpressure.
pub fn is_attached(task: &v1::TaskInfo) -> bool {
    task_label(task, ATTACHED) == Some("true")
}

/// Returns the value of any label of a task.
pub fn task_label<'a>(task: &'a v1::TaskInfo, key: &str) -> Option<&'a str> {
    value(task.labels.as_ref(), key)
}

pub(crate) fn value<'a>(labels: Option<&'a v1::Labels>, key: &str) -> Option<&'a str> {
    labels?.labels.iter().find(|label| label.key == key)?.value.as_deref()
}
