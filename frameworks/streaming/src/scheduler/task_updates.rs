//! Conversion of Mesos task status updates to [`TaskEvent`]s for the job's state machine.
//!
//! `TaskEvent::Lost` covers every failure of a worker. Its [`Fault`] names the cause: `Own` is an error in the job
//! itself, `PERMANENT` is such an error that no retry can fix, `Agent` is a lost or drained agent, and `Others` is any
//! other external cause, such as a kill.

use proffer_sdk::outcome::{self, Interruption, Outcome};
use proffer_sdk::proto::exit::Exit;
use proffer_sdk::proto::v1::{TaskState, TaskStatus};

use super::failures::{Failure, Fault};
use super::job::TaskEvent;

const KILL_SIGNALS: [i32; 2] = [9, 15];

/// Converts an update. Returns `None` while the task is starting.
pub(super) fn to_event(status: &TaskStatus) -> Option<TaskEvent> {
    let Some(outcome) = Outcome::of(status) else {
        let has_started = matches!(status.state(), TaskState::TaskRunning | TaskState::TaskKilling);
        return has_started.then_some(TaskEvent::Running);
    };
    let text = match status.message() {
        "" => status.state().as_str_name().to_owned(),
        message => format!("{}: {message}", status.state().as_str_name()),
    };
    let lost = |fault| Some(TaskEvent::Lost(Failure::new(fault, text.clone())));
    match outcome {
        Outcome::Succeeded => Some(TaskEvent::Done),
        // The worker has used its grace period for a savepoint. This update can overtake the commit entry.
        Outcome::Killed | Outcome::Interrupted(_) if status.exit_status == Some(0) => Some(TaskEvent::Done),
        // `NOT_LAUNCHED` makes the job look for new resources.
        Outcome::NeverRan => Some(TaskEvent::NOT_LAUNCHED),
        // A member of a gang that was never placed has no agent that could be lost.
        Outcome::Lost if status.agent_id.is_none() && status.state() == TaskState::TaskUnknown => {
            Some(TaskEvent::NOT_LAUNCHED)
        }
        Outcome::Killed | Outcome::Interrupted(Interruption::Preemption) => lost(Fault::Others),
        Outcome::Lost | Outcome::Interrupted(_) => lost(Fault::Agent),
        Outcome::Failed(outcome::Failure::Exit(Exit::Code(code))) => Some(TaskEvent::Lost(Failure::exited(code, text))),
        // An external kill is not the job's fault, and neither is the death of the task's supervisor.
        Outcome::Failed(outcome::Failure::Exit(Exit::Signal(signal))) if KILL_SIGNALS.contains(&signal) => {
            lost(Fault::Others)
        }
        Outcome::Failed(outcome::Failure::Executor) => lost(Fault::Others),
        _ => lost(Fault::Own),
    }
}

#[cfg(test)]
mod tests {
    use proffer_sdk::proto::v1::task_status::Reason;

    use super::*;

    fn fault(state: TaskState, reason: Option<Reason>, message: &str) -> Option<Fault> {
        let status = TaskStatus {
            state: state.into(),
            reason: reason.map(Into::into),
            message: Some(message.to_owned()),
            ..TaskStatus::default()
        };
        fault_of(&status)
    }

    fn fault_of(status: &TaskStatus) -> Option<Fault> {
        match to_event(status) {
            Some(TaskEvent::Lost(failure)) => Some(failure.fault),
            _ => None,
        }
    }

    #[test]
    fn the_exit_status_takes_precedence_over_the_message() {
        let failed = |exit_status| {
            fault_of(&TaskStatus {
                state: TaskState::TaskFailed.into(),
                message: Some("exited with code 71".to_owned()),
                exit_status: Some(exit_status),
                ..TaskStatus::default()
            })
        };
        assert_eq!(failed(65 << 8), Some(Fault::PERMANENT));
        assert_eq!(failed(9), Some(Fault::Others));
        assert_eq!(failed(11), Some(Fault::Own));
        let supervisor_died = fault(TaskState::TaskFailed, Some(Reason::ExecutorTerminated), "");
        assert_eq!(supervisor_died, Some(Fault::Others));
    }

    #[test]
    fn terminations_are_classified_by_cause() {
        use TaskState::*;
        let failed = |message| fault(TaskFailed, Some(Reason::CommandExecutorFailed), message);
        assert_eq!(failed("exited with code 65"), Some(Fault::PERMANENT));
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
