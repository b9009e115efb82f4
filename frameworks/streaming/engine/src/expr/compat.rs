//! Planner versions. A stored job is one that a scheduler accepted earlier. After an upgrade it must get the same plan
//! as before, or it cannot find its state. So each difference between versions is a named [`Behaviour`] in the table
//! below, and no other code compares versions. The test `golden_plans` pins the plans of each version.
//!
//! Each script is planned on its own thread, and the version is a thread-local of that thread. This avoids a version
//! parameter in the public constructors of `Expr`. Operators must not read the version at run time: every
//! difference between versions is expressed in the plan.

use std::cell::Cell;

use self::Behaviour::{Since, UnlessStoredV1};
use self::PlanVersion::{V1, V2, V3};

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
    pub const CURRENT: PlanVersion = V3;

    /// Returns the version with this number, if this build supports it.
    pub fn from_number(number: u32) -> Option<PlanVersion> {
        let supported = [V1, V2, V3];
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
    VERSION.set(V1);
}

pub(crate) fn is_stored_job() -> bool {
    STORED.get()
}

pub(crate) fn set_planner_version(version: PlanVersion) {
    VERSION.set(version);
}

pub(crate) fn planner_version() -> PlanVersion {
    VERSION.get()
}

/// A rule of the planner that older jobs lack.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Behaviour {
    Since(PlanVersion),
    UnlessStoredV1,
}

impl Behaviour {
    /// Returns true if the script that this thread plans has the behaviour.
    pub(crate) fn applies(self) -> bool {
        self.applies_to(VERSION.get())
    }

    pub(crate) fn applies_to(self, version: PlanVersion) -> bool {
        match self {
            Since(first) => version >= first,
            UnlessStoredV1 => version > V1 || !STORED.get(),
        }
    }
}

// Behaviours that only the stored jobs of version 1 lack. Local runs of that version had them.

/// An invalid constant is rejected: an overflow, a text in IN, a replacement of REGEXP_REPLACE.
pub(crate) const CONSTANT_CHECKS: Behaviour = UnlessStoredV1;
/// A clause or modifier that the plan cannot honour is rejected, not ignored.
pub(crate) const CLAUSE_CHECKS: Behaviour = UnlessStoredV1;
/// The length of a list is limited. This is decided before the version is read, so every stored job is exempt.
pub(crate) const LIST_LIMITS: Behaviour = UnlessStoredV1;
/// `ORDER BY 1` is a position, not a constant.
pub(crate) const ORDER_BY_POSITION: Behaviour = UnlessStoredV1;
/// `FOR SYSTEM_TIME AS OF` an event time is a temporal join, not a plain lookup.
pub(crate) const TEMPORAL_JOINS: Behaviour = UnlessStoredV1;
/// A window over a TABLE follows its updates, or is rejected.
pub(crate) const WINDOWS_OVER_TABLES: Behaviour = UnlessStoredV1;

// Version 2.

/// A DATE literal is a DATE, not a TIMESTAMP.
pub(crate) const DATE_LITERALS: Behaviour = Since(V2);
/// Statistics, ANY_VALUE, FIRST_VALUE and LAST_VALUE have accumulators of their own that keep DECIMALs.
pub(crate) const TYPED_AGGREGATES: Behaviour = Since(V2);
/// Ordered aggregates follow event time, not arrival, also outside of windows.
pub(crate) const EVENT_TIME_AGGREGATES: Behaviour = Since(V2);
/// IGNORE NULLS and RESPECT NULLS override a function's default.
pub(crate) const NULL_TREATMENT: Behaviour = Since(V2);
/// DISTINCT works with every frame of OVER.
pub(crate) const DISTINCT_OVER: Behaviour = Since(V2);
/// A repeated ROW_NUMBER reuses the first call.
pub(crate) const SHARED_ROW_NUMBER: Behaviour = Since(V2);
/// A frame of the whole partition waits for the partition's end.
pub(crate) const WHOLE_PARTITION_FRAMES: Behaviour = Since(V2);
/// A named window can extend another.
pub(crate) const WINDOW_REFERENCES: Behaviour = Since(V2);
/// GROUP BY takes tuples and `()`, and OVER and DISTINCT span all grouping sets.
pub(crate) const STANDARD_GROUPING: Behaviour = Since(V2);
/// A join with a bounded side keeps the other side's event time.
pub(crate) const BOUNDED_JOINS: Behaviour = Since(V2);
/// The planner orders joins, and derives their filters from all conditions.
pub(crate) const JOIN_REORDERING: Behaviour = Since(V2);
/// Null-safe equalities and the branches of an OR become join keys.
pub(crate) const DERIVED_JOIN_KEYS: Behaviour = Since(V2);
/// A comma in FROM binds less tightly than JOIN.
pub(crate) const COMMA_PRECEDENCE: Behaviour = Since(V2);
/// A FULL JOIN merges the columns of USING.
pub(crate) const FULL_JOIN_USING: Behaviour = Since(V2);
/// A TABLE keeps its key through views, and its readers get its current rows where they need them.
pub(crate) const TABLE_VIEWS: Behaviour = Since(V2);
/// All kinds of subquery are decorrelated by the same rules.
pub(crate) const UNIFORM_DECORRELATION: Behaviour = Since(V2);
/// NOT EXISTS with time bounds becomes an interval join.
pub(crate) const INTERVAL_ANTI_JOINS: Behaviour = Since(V2);
/// `NULL NOT IN` an empty subquery is TRUE.
pub(crate) const NULL_AWARE_NOT_IN: Behaviour = Since(V2);
/// A volatile call is evaluated once for each row, where it is written.
pub(crate) const SINGLE_EVALUATION: Behaviour = Since(V2);

// Version 3.

/// Operators, literals and VALUES follow PostgreSQL.
pub(crate) const STANDARD_GRAMMAR: Behaviour = Since(V3);
/// Syntax that would be ignored or misread is rejected.
pub(crate) const STRICT_SYNTAX: Behaviour = Since(V3);
/// `TIMESTAMP(4)` to `TIMESTAMP(9)` keep microseconds.
pub(crate) const MICROSECONDS: Behaviour = Since(V3);
/// The length or precision of a typed literal applies.
pub(crate) const LITERAL_MODIFIERS: Behaviour = Since(V3);
/// A DECIMAL never becomes DOUBLE, arithmetic keeps more places, and a key is not rounded.
pub(crate) const EXACT_DECIMALS: Behaviour = Since(V3);
/// Rounding uses the decimal digits of a DOUBLE, and drops trailing places of a DECIMAL.
pub(crate) const DECIMAL_ROUNDING: Behaviour = Since(V3);
/// `LOG(base, number)` is one function, not a quotient of two.
pub(crate) const EXACT_LOGARITHM: Behaviour = Since(V3);
/// An overflow is counted exactly if a row needs the value, and never in TRY_CAST.
pub(crate) const COUNTED_OVERFLOWS: Behaviour = Since(V3);
/// CONCAT_WS joins the elements of an array.
pub(crate) const CONCAT_OF_ARRAYS: Behaviour = Since(V3);
/// `->>` also returns objects and arrays.
pub(crate) const JSON_MEMBERS: Behaviour = Since(V3);
/// `= ANY` treats NULLs as IN does.
pub(crate) const NULL_AWARE_ANY: Behaviour = Since(V3);
/// IS NULL tests each value of a row constructor.
pub(crate) const ROW_NULL_TESTS: Behaviour = Since(V3);
/// DATE_TRUNC and TUMBLE distinguish the two occurrences of a repeated hour.
pub(crate) const REPEATED_HOURS: Behaviour = Since(V3);
/// USING and NATURAL put the common columns first, and see only their own join.
pub(crate) const STANDARD_USING: Behaviour = Since(V3);
/// Unique keys omit constants, and survive injective projections.
pub(crate) const DERIVED_UNIQUE_KEYS: Behaviour = Since(V3);
/// The tables of an updating join are stored, so that an update can replay them.
pub(crate) const STORED_JOIN_TABLES: Behaviour = Since(V3);
/// An OVER that is not ordered by time emits updates.
pub(crate) const UPDATING_OVER: Behaviour = Since(V3);
/// An OVER of window results follows the windows' ends, and keeps their bounds.
pub(crate) const OVER_KEEPS_WINDOWS: Behaviour = Since(V3);
/// `state_ttl` also applies to OVER and to patterns.
pub(crate) const PARTITION_TTL: Behaviour = Since(V3);
/// The matches of a pattern without WITHIN have an event time.
pub(crate) const PATTERN_EVENT_TIME: Behaviour = Since(V3);
/// Connectors and formats do not default to their `legacy` options.
pub(crate) const CONNECTOR_DEFAULTS: Behaviour = Since(V3);
/// Kafka tables have a default `key`, and Flink's `key.*` options apply.
pub(crate) const KAFKA_KEYS: Behaviour = Since(V3);
/// A snapshot may have bundles of deltas, and parts of earlier attempts.
pub(crate) const SNAPSHOT_CHAINS: Behaviour = Since(V3);
/// State never has the [legacy functions](super::legacy). In earlier versions, that depends on the snapshot.
pub(crate) const CURRENT_FUNCTIONS: Behaviour = Since(V3);
