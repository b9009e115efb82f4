//! The status icons and labels of agent, framework and task states.

use proffer_proto::exit::Exit;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::subject::Condition;

use crate::model::{AgentState, FrameworkState, Status, Task, is_failed};
use crate::text;

/// A status icon. Each has its own shape and colour, and is always shown with a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Icon {
    /// A diamond.
    Bad,
    /// A triangle.
    Warn,
    /// A half disc.
    Busy,
    /// A ring.
    Away,
    /// A disc.
    Good,
}

impl Icon {
    /// Returns the CSS class.
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "st bad",
            Self::Warn => "st warn",
            Self::Busy => "st busy",
            Self::Away => "st away",
            Self::Good => "st",
        }
    }
}

/// Returns the icon of a workload's health.
pub(crate) fn condition(condition: Condition) -> Icon {
    match condition {
        Condition::Good => Icon::Good,
        Condition::Changing => Icon::Busy,
        Condition::Troubled => Icon::Warn,
        Condition::Bad => Icon::Bad,
        Condition::Away | Condition::Unknown => Icon::Away,
    }
}

/// Returns the icon and label of an agent's state.
pub(crate) fn agent(state: AgentState) -> (Icon, &'static str) {
    match state {
        AgentState::Unreachable => (Icon::Bad, "unreachable"),
        AgentState::Draining => (Icon::Busy, "draining"),
        AgentState::Disconnected => (Icon::Bad, "disconnected"),
        AgentState::DiskFull => (Icon::Bad, "out of disk space"),
        AgentState::Recovered => (Icon::Away, "not reregistered"),
        AgentState::Drained => (Icon::Away, "drained"),
        AgentState::Deactivated => (Icon::Away, "deactivated"),
        AgentState::Active => (Icon::Good, "active"),
    }
}

/// Returns the icon and label of a framework's state.
pub(crate) fn framework(state: FrameworkState) -> (Icon, &'static str) {
    match state {
        FrameworkState::Disconnected => (Icon::Bad, "disconnected"),
        FrameworkState::Throttled => (Icon::Warn, "throttled"),
        FrameworkState::Recovered => (Icon::Away, "not resubscribed"),
        FrameworkState::Removing => (Icon::Busy, "removing"),
        FrameworkState::Active => (Icon::Good, "active"),
    }
}

/// Returns the icon and label of a task's state. Only failures get the `Bad` icon.
pub(crate) fn task(state: TaskState) -> (Icon, &'static str) {
    match state {
        TaskState::TaskStaging | TaskState::TaskStarting => (Icon::Busy, "starting"),
        TaskState::TaskRunning => (Icon::Good, "running"),
        TaskState::TaskKilling => (Icon::Busy, "stopping"),
        TaskState::TaskFinished => (Icon::Away, "finished"),
        TaskState::TaskKilled => (Icon::Away, "killed"),
        TaskState::TaskFailed => (Icon::Bad, "failed"),
        TaskState::TaskError => (Icon::Bad, "refused"),
        TaskState::TaskLost | TaskState::TaskDropped => (Icon::Bad, "lost"),
        TaskState::TaskUnreachable => (Icon::Bad, "unreachable"),
        TaskState::TaskGone | TaskState::TaskGoneByOperator => (Icon::Away, "gone"),
        TaskState::TaskUnknown => (Icon::Away, "unknown"),
    }
}

/// Explains a task's state, such as `it exceeded its memory limit of 512 MiB`. Empty if there is no reason.
pub(crate) fn reason(task: &Task) -> String {
    let Some(status) = task.statuses.last() else {
        return String::new();
    };
    match status.reason {
        "CONTAINER_LIMITATION_MEMORY" => {
            return format!(
                "it exceeded its memory limit of {}",
                text::mebibytes(task.resources.mem)
            );
        }
        "CONTAINER_LIMITATION_DISK" => {
            return format!("it exceeded its disk limit of {}", text::mebibytes(task.resources.disk));
        }
        "MAX_COMPLETION_TIME_REACHED" => return "it exceeded its maximum completion time".to_owned(),
        _ => {}
    }
    match exit(status) {
        Some(exit) if is_failed(task.state) => exit,
        _ => text::plain(&status.message),
    }
}

/// Describes how a task's process exited.
pub(crate) fn exit(status: &Status) -> Option<String> {
    Some(match Exit::from_wait_status(status.exit?)? {
        Exit::Code(code) => format!("its command exited with code {code}"),
        Exit::Signal(9) => "it was killed (signal 9)".to_owned(),
        Exit::Signal(signal) => format!("it was terminated by signal {signal}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_status_is_an_exit_code_or_a_signal() {
        let described = |wait_status| {
            exit(&Status {
                exit: Some(wait_status),
                ..Status::default()
            })
        };
        assert_eq!(described(7 << 8).unwrap(), "its command exited with code 7");
        // With a core dump.
        assert_eq!(described(0x80 | 11).unwrap(), "it was terminated by signal 11");
        // A stopped process has not exited.
        assert_eq!(described(19 << 8 | 0x7f), None);
    }
}
