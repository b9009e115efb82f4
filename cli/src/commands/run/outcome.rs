//! The exit code of `proffer run`. It is 0 only if the command succeeded and all of its output was delivered.

use proffer_proto::output_labels;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};

use super::output::CopyResult;
use crate::commands::session::stdio::{BROKEN_PIPE_CODE, WriteError, warn};
use crate::commands::{session, state_name};
use crate::exit::Failure;

/// The exit code that timeout(1) uses when the time limit is reached.
const TIME_LIMIT_CODE: u8 = 124;
/// The wait status of a process killed by SIGKILL.
const KILLED: i32 = 9;

/// Local I/O results and interrupts during the run.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The totals of standard output and standard error.
    copied: CopyResult,
    write_error: Option<WriteError>,
    pub(super) input_failure: Option<Failure>,
    /// True if the user interrupted the command.
    pub(super) is_interrupted: bool,
}

impl Outcome {
    /// Records the result of copying one of the task's output streams.
    pub(super) fn add(&mut self, result: Result<CopyResult, WriteError>) {
        match result {
            Ok(copied) => {
                self.copied.bytes += copied.bytes;
                self.copied.has_loss |= copied.has_loss;
            }
            Err(WriteError::Closed) if self.write_error.is_some() => {}
            Err(error) => self.write_error = Some(error),
        }
    }

    /// Computes the exit code from the task's last status, and warns about lost output.
    pub(super) fn exit_code(self, status: &TaskStatus) -> Result<u8, Failure> {
        match (self.write_error, self.input_failure) {
            (Some(WriteError::Failed(failure)), _) => return Err(failure),
            (Some(WriteError::Closed), _) => return Ok(BROKEN_PIPE_CODE),
            // When forwarding input fails, this process kills the task, and reports the input failure. A task that
            // exited by itself did not need the rest of its input.
            (None, Some(failure)) if status.exit_status == Some(KILLED) => return Err(failure),
            (None, _) => {}
        }
        let code = command_code(status, self.is_interrupted)?;
        let stored = output_labels::count(status, output_labels::BYTES).unwrap_or(0);
        let missing = stored.saturating_sub(self.copied.bytes);
        if missing > 0 && !self.copied.has_loss {
            warn(format_args!(
                "{missing} bytes of output did not arrive; the command may have changed `stdout` or `stderr` in its sandbox"
            ));
        }
        let lost = output_labels::count(status, output_labels::LOST_BYTES);
        if let Some(lost) = lost {
            warn(output_labels::describe_loss(lost));
        }
        let is_complete = missing == 0 && lost.is_none() && !self.copied.has_loss;
        Ok(if code == 0 && !is_complete { 1 } else { code })
    }
}

/// Returns the task's exit code, but never 0 for a task that was stopped early.
fn command_code(status: &TaskStatus, is_interrupted: bool) -> Result<u8, Failure> {
    let (state, reason) = (status.state(), status.reason.map(|_| status.reason()));
    let message = status.message.as_deref().unwrap_or("unknown reason");
    if state == TaskState::TaskFinished {
        return Ok(0);
    }
    let Some(code) = status.exit_status.map(session::exit_code) else {
        let text = format!("the command did not complete ({}): {message}", state_name(state));
        return Err(Failure::failed(text));
    };
    if reason == Some(Reason::CommandExecutorFailed) || state == TaskState::TaskKilled && is_interrupted {
        return Ok(code);
    }
    warn(format_args!("the command was stopped: {message}"));
    Ok(match (code, reason) {
        (0, Some(Reason::MaxCompletionTimeReached)) => TIME_LIMIT_CODE,
        (0, _) => 1,
        (code, _) => code,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_was_stopped_early_does_not_exit_with_0() {
        let code = |state: TaskState, reason: Option<Reason>, exit_status, is_interrupted| {
            let status = TaskStatus {
                state: state.into(),
                reason: reason.map(Into::into),
                exit_status,
                ..TaskStatus::default()
            };
            command_code(&status, is_interrupted).ok()
        };
        let (failed, killed) = (TaskState::TaskFailed, TaskState::TaskKilled);
        let (own, limit) = (
            Some(Reason::CommandExecutorFailed),
            Some(Reason::MaxCompletionTimeReached),
        );
        assert_eq!(code(failed, own, Some(3 << 8), false), Some(3));
        assert_eq!(code(failed, own, Some(15), false), Some(143));
        assert_eq!(code(failed, own, Some(0x80 | 11), false), Some(139), "with a core dump");
        assert_eq!(code(failed, None, None, false), None);
        assert_eq!(code(failed, limit, Some(0), false), Some(124));
        assert_eq!(code(killed, Some(Reason::AgentDraining), Some(0), false), Some(1));
        assert_eq!(code(killed, None, Some(0), false), Some(1));
        assert_eq!(code(killed, None, Some(0), true), Some(0));
    }
}
