//! The symbols and labels of agent, framework and task states.

use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::subject::Condition;

use crate::model::{AgentState, FrameworkState, Status, Task, is_failed};
use crate::text;

/// A state symbol. Each has its own shape and colour, and is always shown with a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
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

impl Shape {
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

/// Returns the symbol of a workload's health.
pub(crate) fn condition(condition: Condition) -> Shape {
    match condition {
        Condition::Good => Shape::Good,
        Condition::Changing => Shape::Busy,
        Condition::Troubled => Shape::Warn,
        Condition::Bad => Shape::Bad,
        Condition::Away | Condition::Unknown => Shape::Away,
    }
}

/// Returns the symbol and label of an agent's state.
pub(crate) fn agent(state: AgentState) -> (Shape, &'static str) {
    match state {
        AgentState::Unreachable => (Shape::Bad, "unreachable"),
        AgentState::Draining => (Shape::Busy, "draining"),
        AgentState::Disconnected => (Shape::Bad, "disconnected"),
        AgentState::DiskFull => (Shape::Bad, "out of disk space"),
        AgentState::Recovered => (Shape::Away, "not reregistered"),
        AgentState::Drained => (Shape::Away, "drained"),
        AgentState::Deactivated => (Shape::Away, "deactivated"),
        AgentState::Active => (Shape::Good, "active"),
    }
}

/// Returns the symbol and label of a framework's state.
pub(crate) fn framework(state: FrameworkState) -> (Shape, &'static str) {
    match state {
        FrameworkState::Disconnected => (Shape::Bad, "disconnected"),
        FrameworkState::Throttled => (Shape::Warn, "throttled"),
        FrameworkState::Recovered => (Shape::Away, "not resubscribed"),
        FrameworkState::Removing => (Shape::Busy, "removing"),
        FrameworkState::Active => (Shape::Good, "active"),
    }
}

/// Returns the symbol and label of a task's state. Only failures get the `Bad` symbol.
pub(crate) fn task(state: TaskState) -> (Shape, &'static str) {
    match state {
        TaskState::TaskStaging | TaskState::TaskStarting => (Shape::Busy, "starting"),
        TaskState::TaskRunning => (Shape::Good, "running"),
        TaskState::TaskKilling => (Shape::Busy, "stopping"),
        TaskState::TaskFinished => (Shape::Away, "finished"),
        TaskState::TaskKilled => (Shape::Away, "killed"),
        TaskState::TaskFailed => (Shape::Bad, "failed"),
        TaskState::TaskError => (Shape::Bad, "refused"),
        TaskState::TaskLost | TaskState::TaskDropped => (Shape::Bad, "lost"),
        TaskState::TaskUnreachable => (Shape::Bad, "unreachable"),
        TaskState::TaskGone | TaskState::TaskGoneByOperator => (Shape::Away, "gone"),
        TaskState::TaskUnknown => (Shape::Away, "unknown"),
    }
}

/// Explains a task's state, such as `it exceeded its memory limit of 512 MiB`. Empty if there is no reason.
pub(crate) fn reason(task: &Task) -> String {
    let Some(status) = task.statuses.last() else {
        return String::new();
    };
    match status.reason {
        "CONTAINER_LIMITATION_MEMORY" => {
            return format!("it exceeded its memory limit of {}", text::space(task.resources.mem));
        }
        "CONTAINER_LIMITATION_DISK" => {
            return format!("it exceeded its disk limit of {}", text::space(task.resources.disk));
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
    let waited = status.exit?;
    let (code, signal) = (waited >> 8 & 0xff, waited & 0x7f);
    Some(match signal {
        0 => format!("its command exited with code {code}"),
        9 => "it was killed (signal 9)".to_owned(),
        signal => format!("it was terminated by signal {signal}"),
    })
}
