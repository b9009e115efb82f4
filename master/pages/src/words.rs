//! States are told by a shape, a colour and a word: always one of these.

use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::subject::Condition;

use crate::model::{AgentState, FrameworkState, Status, Task, is_failed};
use crate::text;

/// A state is told by a shape, a colour and a word.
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
    /// Its class in the style sheet.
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

/// How something is that a framework runs.
pub(crate) fn condition(condition: Condition) -> Shape {
    match condition {
        Condition::Good => Shape::Good,
        Condition::Changing => Shape::Busy,
        Condition::Troubled => Shape::Warn,
        Condition::Bad => Shape::Bad,
        Condition::Away | Condition::Unknown => Shape::Away,
    }
}

/// Where an agent stands.
pub(crate) fn agent(state: AgentState) -> (Shape, &'static str) {
    match state {
        AgentState::NoAnswer => (Shape::Bad, "no answer"),
        AgentState::Draining => (Shape::Busy, "draining"),
        AgentState::Disconnected => (Shape::Bad, "disconnected"),
        AgentState::DiskFull => (Shape::Bad, "out of disk space"),
        AgentState::NotBack => (Shape::Away, "not back yet"),
        AgentState::Drained => (Shape::Away, "drained"),
        AgentState::Deactivated => (Shape::Away, "deactivated"),
        AgentState::Works => (Shape::Good, "works"),
    }
}

/// Where a framework stands.
pub(crate) fn framework(state: FrameworkState) -> (Shape, &'static str) {
    match state {
        FrameworkState::Away => (Shape::Bad, "away"),
        FrameworkState::HeldBack => (Shape::Warn, "served last"),
        FrameworkState::NotBack => (Shape::Away, "not back yet"),
        FrameworkState::Ending => (Shape::Busy, "ending"),
        FrameworkState::Works => (Shape::Good, "works"),
    }
}

/// Where a task stands. Only what ended by a fault has failed.
pub(crate) fn task(state: TaskState) -> (Shape, &'static str) {
    match state {
        TaskState::TaskStaging | TaskState::TaskStarting => (Shape::Busy, "starting"),
        TaskState::TaskRunning => (Shape::Good, "running"),
        TaskState::TaskKilling => (Shape::Busy, "ending"),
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

/// Why a task is as it is, such as `it used more memory than its 512 MiB`; nothing where there is nothing to say.
pub(crate) fn reason(task: &Task) -> String {
    let Some(status) = task.statuses.last() else {
        return String::new();
    };
    match status.reason {
        "CONTAINER_LIMITATION_MEMORY" => {
            return format!("it used more memory than its {}", text::space(task.resources.mem));
        }
        "CONTAINER_LIMITATION_DISK" => {
            return format!("it used more disk than its {}", text::space(task.resources.disk));
        }
        "MAX_COMPLETION_TIME_REACHED" => return "it ran for longer than it may".to_owned(),
        _ => {}
    }
    match exit(status) {
        Some(exit) if is_failed(task.state) => exit,
        _ => text::plain(&status.message),
    }
}

/// How the program of a task ended, in words.
pub(crate) fn exit(status: &Status) -> Option<String> {
    let waited = status.exit?;
    let (code, signal) = (waited >> 8 & 0xff, waited & 0x7f);
    Some(match signal {
        0 => format!("its command ended with exit code {code}"),
        9 => "it was killed (signal 9)".to_owned(),
        signal => format!("it was ended by signal {signal}"),
    })
}
