//! Checkers of the allocator's liveness invariants. They know nothing of the allocator, and read only the history.

mod never_idle;
mod no_starvation;
mod snapshot;
pub mod successors_start;

use std::fmt;

use crate::history::History;
use crate::scenario::Scenario;

/// The time that a start may take once it is due. It covers an offer filter of 5 s, a failover, and an elastic task's
/// notice period.
const TOLERANCE_MS: u64 = 8000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub checker: &'static str,
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

/// Returns the first violation of each rule of fair sharing. CPUs must be the only scarce resource.
pub fn check(scenario: &Scenario, history: &History) -> Vec<Violation> {
    let snapshots = snapshot::all(scenario, history);
    let results = [never_idle::check(&snapshots), no_starvation::check(&snapshots)];
    results.into_iter().filter_map(Result::err).collect()
}
