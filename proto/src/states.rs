//! The task state machine: terminal states and legal transitions.
//!
//! A task is staging, optionally starting, running, optionally being killed, and then terminal. In between it may
//! become unreachable or unknown. Any state may follow those two.

use crate::v1::TaskState;

impl TaskState {
    /// Returns true if the task has ended and its resources are free.
    pub const fn is_terminal(self) -> bool {
        match self {
            Self::TaskFinished
            | Self::TaskFailed
            | Self::TaskKilled
            | Self::TaskError
            | Self::TaskLost
            | Self::TaskDropped
            | Self::TaskGone
            | Self::TaskGoneByOperator => true,
            Self::TaskStaging
            | Self::TaskStarting
            | Self::TaskRunning
            | Self::TaskKilling
            | Self::TaskUnreachable
            | Self::TaskUnknown => false,
        }
    }

    /// Returns the state's position in the life cycle. A transition to an earlier stage is illegal.
    const fn stage(self) -> Stage {
        match self {
            Self::TaskStaging => Stage::Staging,
            Self::TaskStarting => Stage::Starting,
            Self::TaskRunning => Stage::Running,
            Self::TaskKilling => Stage::Killing,
            Self::TaskUnreachable | Self::TaskUnknown => Stage::Unobserved,
            _ => Stage::Terminal,
        }
    }

    /// Returns true if a transition from this state to `next` is legal.
    ///
    /// Repeating a non-terminal state is legal, because such updates carry check results. A terminal state is final,
    /// except that a lost or gone task can reappear when its agent returns.
    pub const fn may_become(self, next: Self) -> bool {
        match (self.stage(), next.stage()) {
            (Stage::Terminal, Stage::Terminal) => self as i32 == next as i32 || self.is_presumed_lost(),
            (Stage::Terminal, _) => self.is_presumed_lost(),
            (_, Stage::Terminal | Stage::Unobserved) | (Stage::Unobserved, _) => true,
            (before, after) => before as u8 <= after as u8,
        }
    }

    /// Returns true if the state means that contact with the task was lost, and that no exit was observed.
    const fn is_presumed_lost(self) -> bool {
        matches!(self, Self::TaskLost | Self::TaskGone)
    }
}

#[derive(Clone, Copy)]
enum Stage {
    Staging,
    Starting,
    Running,
    Killing,
    Unobserved,
    Terminal,
}

#[cfg(test)]
mod tests {
    use super::TaskState::{self, *};

    const ALL: [TaskState; 14] = [
        TaskStaging,
        TaskStarting,
        TaskRunning,
        TaskKilling,
        TaskFinished,
        TaskFailed,
        TaskKilled,
        TaskError,
        TaskLost,
        TaskDropped,
        TaskUnreachable,
        TaskGone,
        TaskGoneByOperator,
        TaskUnknown,
    ];

    #[test]
    fn legal_state_transitions() {
        let mut table = String::new();
        for from in ALL {
            let row: String = ALL
                .iter()
                .map(|to| if from.may_become(*to) { 'x' } else { '.' })
                .collect();
            let name = from.as_str_name().trim_start_matches("TASK_");
            let over = if from.is_terminal() { "over" } else { "" };
            table += format!("{name:17} {row} {over}").trim_end();
            table += "\n";
        }
        // Columns in the order of the rows.
        let expected = "\
STAGING           xxxxxxxxxxxxxx
STARTING          .xxxxxxxxxxxxx
RUNNING           ..xxxxxxxxxxxx
KILLING           ...xxxxxxxxxxx
FINISHED          ....x......... over
FAILED            .....x........ over
KILLED            ......x....... over
ERROR             .......x...... over
LOST              xxxxxxxxxxxxxx over
DROPPED           .........x.... over
UNREACHABLE       xxxxxxxxxxxxxx
GONE              xxxxxxxxxxxxxx over
GONE_BY_OPERATOR  ............x. over
UNKNOWN           xxxxxxxxxxxxxx
";
        assert_eq!(table, expected, "\n{table}");
    }
}
