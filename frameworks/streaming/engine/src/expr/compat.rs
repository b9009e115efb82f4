//! Planner versions. A stored job is one that a scheduler accepted earlier. After an upgrade it must get the same plan
//! as before, or it cannot find its state. So the planner keeps each old behaviour under a version number.
//!
//! Each script is planned on its own thread, and the version is a thread-local of that thread. This avoids a version
//! parameter in the public constructors of `Expr`. Operators must not read the version at run time: every
//! difference between versions is expressed in the plan.

use std::cell::Cell;

/// A version of the planner. State is identified by node names, so a job keeps the version that it was submitted with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PlanVersion {
    /// Produces the same plans as the releases built from commits 324af63 and 2a75d4a.
    V1 = 1,
    /// Tables keep their key through views, subqueries are decorrelated uniformly, and the planner orders joins.
    V2 = 2,
    /// `TIMESTAMP(6)` keeps microseconds, and a key must keep its precision.
    V3 = 3,
}

impl PlanVersion {
    /// The version of new jobs.
    pub const CURRENT: PlanVersion = PlanVersion::V3;

    /// Returns the version with this number, if this build supports it.
    pub fn from_number(number: u32) -> Option<PlanVersion> {
        let supported = [PlanVersion::V1, PlanVersion::V2, PlanVersion::V3];
        supported.into_iter().find(|version| version.number() == number)
    }

    /// The number that `SET planner_version` takes.
    pub fn number(self) -> u32 {
        self as u32
    }
}

thread_local! {
    static STORED: Cell<bool> = const { Cell::new(false) };
    static VERSION: Cell<PlanVersion> = const { Cell::new(PlanVersion::CURRENT) };
}

/// Marks the script as that of a stored job. Without `SET planner_version`, it predates versions and gets version 1.
pub(crate) fn mark_stored_job() {
    STORED.set(true);
    VERSION.set(PlanVersion::V1);
}

/// Returns true if a cluster's worker is planning a stored job of planner version 1. Validation that was added in later
/// releases is skipped for such a job, so that it can restart.
///
/// Cluster workers of planner version 1 also treated `ORDER BY 1` as a constant, and `FOR SYSTEM_TIME AS OF` as a plain
/// lookup. Local runs of that version did not.
pub(crate) fn is_stored_v1_job() -> bool {
    STORED.get() && is_version_1()
}

pub(crate) fn set_planner_version(version: PlanVersion) {
    VERSION.set(version);
}

pub(crate) fn planner_version() -> PlanVersion {
    VERSION.get()
}

/// Returns true if stateful nodes must keep the names, inputs and layouts of planner version 1.
pub(crate) fn is_version_1() -> bool {
    VERSION.get() == PlanVersion::V1
}

/// Returns true if columns must keep the types and values of planner versions 1 and 2.
pub(crate) fn is_before_version_3() -> bool {
    VERSION.get() < PlanVersion::V3
}
