//! A scheduler's verdicts on the changes of a workload. They are the same for all kinds of workload.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of requested changes that a workload remembers, and the number of automatic ones.
const REQUESTED_MAX: usize = 16;
const AUTOMATIC_MAX: usize = 4;
/// The length limit of a stored reason.
const REASON_CHARS_MAX: usize = 1024;

/// The state of a change. Only a pending one can become another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeState {
    /// It is stored, and not proven yet.
    #[default]
    Pending,
    /// It is proven to work.
    Done,
    /// It does not work, and there was no version to return to, or the specification asks for a pause.
    Failed,
    /// It did not work, and the scheduler has undone it.
    RolledBack,
    /// A later change replaced it before it was proven.
    Superseded,
}

/// A state with its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verdict {
    pub state: ChangeState,
    /// What a pending change waits for, what a finished one achieved, or why it did not work.
    pub reason: String,
}

/// One accepted change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ChangeRecord {
    /// The `request_id` of its request, or an id that the scheduler chose.
    pub id: String,
    /// The checksum of its request.
    pub checksum: u32,
    /// The workload's version after it.
    pub version: u64,
    /// When it was accepted.
    pub at_ms: u64,
    /// True if the scheduler made it, for example by autoscaling.
    pub automatic: bool,
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// The latest changes of a workload, oldest first. A change is stored in the same write as its effect, so a repeated
/// request finds it after a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeLog(Vec<ChangeRecord>);

/// The part of a workload's status that clients wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verdicts {
    /// Whether the workload is as desired now: pending, done or failed. Schedulers before 0.1.4 omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    #[serde(skip_serializing_if = "ChangeLog::is_empty")]
    pub changes: ChangeLog,
}

impl Verdict {
    pub fn new(state: ChangeState, reason: impl AsRef<str>) -> Self {
        let reason = reason.as_ref().chars().take(REASON_CHARS_MAX).collect();
        Self { state, reason }
    }

    pub fn is_pending(&self) -> bool {
        self.state == ChangeState::Pending
    }
}

impl ChangeLog {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &ChangeRecord> {
        self.0.iter()
    }

    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut ChangeRecord> {
        self.0.iter_mut()
    }

    pub fn find(&self, id: &str) -> Option<&ChangeRecord> {
        self.iter().find(|change| change.id == id)
    }

    pub fn has_pending(&self) -> bool {
        self.iter().any(|change| change.verdict.is_pending())
    }

    /// Adds a change, and forgets the oldest of its kind. So an autoscaler does not displace the ids of requests.
    pub fn push(&mut self, change: ChangeRecord) {
        let automatic = change.automatic;
        let limit = if automatic { AUTOMATIC_MAX } else { REQUESTED_MAX };
        self.0.push(change);
        let is_same_kind = |other: &ChangeRecord| other.automatic == automatic;
        if self.iter().filter(|other| is_same_kind(other)).count() > limit
            && let Some(oldest) = self.0.iter().position(is_same_kind)
        {
            self.0.remove(oldest);
        }
    }

    /// Gives all pending changes this verdict.
    pub fn decide(&mut self, verdict: &Verdict) {
        for change in self.iter_mut().filter(|change| change.verdict.is_pending()) {
            change.verdict = verdict.clone();
        }
    }
}

impl fmt::Display for ChangeState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Pending => "pending",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::RolledBack => "rolled back",
            Self::Superseded => "superseded",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_final_and_outlasts_automatic_changes() {
        let mut log = ChangeLog::default();
        for number in 0..100 {
            log.push(ChangeRecord {
                id: number.to_string(),
                automatic: number > 0,
                ..ChangeRecord::default()
            });
            log.decide(&Verdict::new(ChangeState::Done, number.to_string()));
        }
        assert_eq!(log.iter().count(), 1 + AUTOMATIC_MAX);
        assert_eq!(log.find("0").unwrap().verdict.reason, "0");
    }
}
