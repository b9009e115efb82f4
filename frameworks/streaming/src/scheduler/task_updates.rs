//! Conversion of task status updates to job events.

use proffer_sdk::proto::v1::task_status::Reason;
use proffer_sdk::proto::v1::{TaskState, TaskStatus};

use super::failures::{Failure, Fault};
use super::job::TaskEvent;

/// Fragments of the agent's status message for a task that was killed externally. Released agents report this only as
/// text.
const KILLED: [&str; 3] = ["by signal 9 ", "by signal 15 ", "its supervisor died"];

/// Converts an update. Returns `None` while the task is starting.
pub(super) fn to_event(status: &TaskStatus) -> Option<TaskEvent> {
    use TaskState::*;
    let text = match status.message() {
        "" => status.state().as_str_name().to_owned(),
        message => format!("{}: {message}", status.state().as_str_name()),
    };
    let lost = |fault| Some(TaskEvent::Lost(Failure::new(fault, text.clone())));
    match status.state() {
        TaskStaging | TaskStarting => None,
        TaskRunning | TaskKilling => Some(TaskEvent::Running),
        TaskFinished => Some(TaskEvent::Done),
        // The task was never launched, or the master does not know it.
        TaskDropped | TaskUnknown => Some(TaskEvent::NoRoom),
        TaskUnreachable | TaskLost | TaskGone | TaskGoneByOperator => lost(Fault::Agent),
        TaskKilled if status.reason.is_some() && status.reason() == Reason::AgentDraining => lost(Fault::Agent),
        TaskKilled => lost(Fault::Others),
        TaskError => lost(Fault::Own),
        TaskFailed if status.reason() == Reason::ContainerLimitationMemory => lost(Fault::Own),
        TaskFailed => match exit_code(status.message()) {
            Some(code) => Some(TaskEvent::Lost(Failure::exited(code, text))),
            // An external kill is not the job's fault.
            None if KILLED.iter().any(|end| status.message().contains(end)) => lost(Fault::Others),
            None => lost(Fault::Own),
        },
    }
}

/// Parses the exit code from an agent's status message.
fn exit_code(message: &str) -> Option<i32> {
    let (_, code) = message.split_once("exited with code ")?;
    let digits = code.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(state: TaskState, reason: Option<Reason>, message: &str) -> Option<Fault> {
        let status = TaskStatus {
            state: state.into(),
            reason: reason.map(Into::into),
            message: Some(message.to_owned()),
            ..TaskStatus::default()
        };
        match to_event(&status) {
            Some(TaskEvent::Lost(failure)) => Some(failure.fault),
            _ => None,
        }
    }

    #[test]
    fn terminations_are_classified_by_cause() {
        use TaskState::*;
        let failed = |message| fault(TaskFailed, Some(Reason::CommandExecutorFailed), message);
        assert_eq!(failed("exited with code 65"), Some(Fault::Hopeless));
        assert_eq!(failed("exited with code 71"), Some(Fault::Own));
        assert_eq!(failed("exited with code 75"), Some(Fault::Others));
        assert_eq!(failed("ended by signal 9 (SIGKILL)"), Some(Fault::Others));
        assert_eq!(failed("ended by signal 11 (SIGSEGV)"), Some(Fault::Own));
        let oom = "out of memory: the limit is 1.0 MiB; ended by signal 9 (SIGKILL)";
        let limit = Some(Reason::ContainerLimitationMemory);
        assert_eq!(fault(TaskFailed, limit, oom), Some(Fault::Own));
        assert_eq!(fault(TaskKilled, Some(Reason::AgentDraining), ""), Some(Fault::Agent));
        assert_eq!(fault(TaskUnreachable, None, ""), Some(Fault::Agent));
        assert_eq!(fault(TaskFinished, None, ""), None);
    }
}
