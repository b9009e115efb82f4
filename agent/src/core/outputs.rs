//! The effect of a task's declared outputs on its terminal status.

use proffer_proto::results;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::task_status::Reason;

use super::status_updates::StatusDraft;
use crate::spec::{Exit, OutputsError};

/// Outputs are committed only after an exit with code 0 that no kill has preceded. A later kill does not undo that.
pub(super) fn amend(draft: StatusDraft, exit: &Exit) -> StatusDraft {
    let (reason, problem) = match &exit.outputs {
        Some(Ok(committed)) => {
            return StatusDraft::new(TaskState::TaskFinished)
                .with_label(results::MANIFEST, Some(&committed.manifest))
                .with_label(results::BYTES, Some(committed.bytes));
        }
        _ if draft.state != TaskState::TaskFinished => return draft,
        None => return draft,
        Some(Err(OutputsError::NoRoom(problem))) => (Reason::ContainerLimitationDisk, problem),
        Some(Err(OutputsError::Failed(problem))) => (Reason::CommandExecutorFailed, problem),
    };
    StatusDraft::new(TaskState::TaskFailed)
        .by_agent(reason)
        .with_message(format!("exited with code 0, but {problem}"))
}
