//! Compatibility with stored jobs: they start again after an upgrade, and find their state.
//!
//! Planning runs on a thread of its own, so the version is thread-local and holds until that thread ends. Operators must not read
//! it: whatever differs between planner versions is written into the plan.

use std::cell::Cell;

/// A version of the planner. State is found by the names of steps, so a job keeps the version that it was accepted with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlannerVersion {
    /// The plans of the releases 324af63 and 2a75d4a.
    V1 = 1,
    /// Tables keep their key behind views, subqueries are decorrelated in one way, and the planner orders joins.
    V2 = 2,
}

impl PlannerVersion {
    /// The version of new jobs.
    pub const CURRENT: PlannerVersion = PlannerVersion::V2;

    /// The version with this number, if this program has it.
    pub fn from_number(number: u32) -> Option<PlannerVersion> {
        let known = [PlannerVersion::V1, PlannerVersion::V2];
        known.into_iter().find(|version| version.number() == number)
    }

    /// The number that `SET planner_version` takes.
    pub fn number(self) -> u32 {
        self as u32
    }
}

thread_local! {
    static STORED: Cell<bool> = const { Cell::new(false) };
    static VERSION: Cell<PlannerVersion> = const { Cell::new(PlannerVersion::CURRENT) };
}

/// Marks the script as that of a stored job. Unless it names a planner version, it is older than version 2.
pub(crate) fn begin() {
    STORED.set(true);
    VERSION.set(PlannerVersion::V1);
}

/// Whether a cluster's worker plans a job of version 1. Checks that were added later do not refuse it.
///
/// The workers of that version also read `ORDER BY 1` as a constant, and `FOR SYSTEM_TIME AS OF` as a plain lookup. Local runs did not.
pub(crate) fn is_accepted() -> bool {
    STORED.get() && is_version_1()
}

pub(crate) fn set_planner_version(version: PlannerVersion) {
    VERSION.set(version);
}

pub(crate) fn planner_version() -> PlannerVersion {
    VERSION.get()
}

/// Whether steps with state must keep the names, inputs and layouts of planner version 1.
pub(crate) fn is_version_1() -> bool {
    VERSION.get() == PlannerVersion::V1
}
