//! Stalls: violations of the allocator's invariants, which the leader detects.

use super::Millis;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StallKind {
    /// Nothing runs, although declared demand fits and is within its limits.
    Idle,
    /// A role below its fair share still waits, although the tasks in its way have finished.
    Starved,
}

impl StallKind {
    /// The name of its finding.
    pub fn finding(self) -> &'static str {
        match self {
            Self::Idle => "cluster-idle",
            Self::Starved => "role-below-share",
        }
    }
}

/// Declared demand of one framework and role that should have started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    pub kind: StallKind,
    pub role: String,
    pub framework_name: String,
    pub since: Millis,
}
