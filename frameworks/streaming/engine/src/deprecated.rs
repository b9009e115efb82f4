//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use arrow_array::{ArrayRef, new_null_array};

use crate::batch::{RecordBatch, Schema};
use crate::changes::has_operation_column;
use crate::connect::{BoxError, ConnectError, ReadResult};
use crate::dataflow::{DroppedRowCounters, DroppedRows, Edge, Graph, OperatorMetrics};
use crate::expr::compat::PlanVersion;
use crate::expr::{CallError, Expr, TrimSides};
use crate::format::{Columns, DecodeError, LinePosition, Lines};
use crate::local::Handle;
use crate::operators::Output;
use crate::operators::join::JoinSpec;
use crate::operators::join::stream::TimeBounds;
use crate::plan::{BlockingNode, ChangelogNode, Node};
use crate::planner;
use crate::state::Writer;
use crate::state::manifest::{Manifest, PartLocation, SnapshotCollector};
use crate::state::store::{Store, StoreError};
use crate::typed::{Context, Record, Side};

#[deprecated(note = "renamed to `ReadResult`")]
pub type Intake = ReadResult;
#[deprecated(note = "renamed to `ChangelogMode`")]
pub use crate::connect::ChangelogMode as Accepts;
#[deprecated(note = "renamed to `OperatorMetrics`")]
pub type Measures = OperatorMetrics;
#[deprecated(note = "renamed to `DroppedRowCounters`")]
pub type Losses = DroppedRowCounters;
#[deprecated(note = "renamed to `DroppedRows`")]
pub type Loss = DroppedRows;
#[deprecated(note = "renamed to `WorkerCommand`")]
pub use crate::dataflow::WorkerCommand as Order;
#[deprecated(note = "renamed to `TrimSides`")]
pub type Ends = TrimSides;
#[deprecated(note = "renamed to `DecodeError`")]
pub type Unfit = DecodeError;
#[deprecated(note = "renamed to `LinePosition`")]
pub type Mark = LinePosition;
#[deprecated(note = "renamed to `JoinSpec`")]
pub type Shape = JoinSpec;
#[deprecated(note = "renamed to `TimeBounds`")]
pub type Near = TimeBounds;
#[deprecated(note = "renamed to `TopSelection`")]
pub use crate::operators::top::updating::TopSelection as Which;
#[deprecated(note = "renamed to `BlockingNode`")]
pub type Endless = BlockingNode;
#[deprecated(note = "renamed to `ChangelogNode`")]
pub type Changing = ChangelogNode;
#[deprecated(note = "renamed to `OverTrigger`")]
pub use crate::plan::OverTrigger as Due;
#[deprecated(note = "renamed to `PartLocation`")]
pub type PartPlace = PartLocation;
#[deprecated(note = "renamed to `SnapshotCollector`")]
pub type Gathering = SnapshotCollector;

#[deprecated(note = "renamed to `has_operation_column`")]
pub fn are_in(schema: &Schema) -> bool {
    has_operation_column(schema)
}

#[deprecated(note = "moved to `operators`")]
pub mod operator {
    pub use crate::operators::{Combiner, Operator, OperatorError as Fault, Output};
}

#[deprecated(note = "renamed to `lookup`")]
pub mod table {
    pub use crate::operators::join::lookup::LookupJoin as TableJoin;
}

#[deprecated(note = "renamed to `temporal`")]
pub mod versions {
    pub use crate::operators::join::temporal::TemporalJoin as VersionJoin;
}

#[deprecated(note = "renamed to `consolidate`")]
pub mod deliver {
    pub use crate::operators::consolidate::{AdjacentConsolidator as InOrder, BufferedConsolidator as Gathered};
}

#[deprecated(note = "renamed to `deduplicate`")]
pub mod first {
    pub use crate::operators::deduplicate::FirstRows;
}

#[deprecated(note = "renamed to `final_rows`")]
pub mod settle {
    pub use crate::operators::final_rows::FinalRows as Settle;
}

#[deprecated(note = "renamed to `location`")]
pub mod place {
    pub use crate::state::location::StoreLocation as Place;
}

impl ConnectError {
    #[deprecated(note = "renamed to `retriable`")]
    pub fn again(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::retriable(what, source)
    }

    #[deprecated(note = "renamed to `permanent`")]
    pub fn lost(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::permanent(what, source)
    }

    #[deprecated(note = "renamed to `permanent_msg`")]
    pub fn gone(what: impl Into<String>) -> ConnectError {
        ConnectError::permanent_msg(what)
    }

    #[deprecated(note = "renamed to `fatal`")]
    pub fn hopeless(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::fatal(what, source)
    }
}

impl Edge {
    #[deprecated(note = "renamed to `forward`")]
    pub fn here(from: usize) -> Edge {
        Self::forward(from)
    }
}

impl Graph {
    #[deprecated(note = "renamed to `exclude_from_watermark`")]
    pub fn hold_up_nothing(&mut self, source: &str) {
        self.exclude_from_watermark(source);
    }

    #[deprecated(note = "renamed to `mark_lookup_join`")]
    pub fn look_up(&mut self, vertex: &str) {
        self.mark_lookup_join(vertex);
    }
}

impl Expr {
    #[deprecated(note = "renamed to `logical_not`")]
    pub fn opposite(self) -> Result<Expr, CallError> {
        self.logical_not()
    }

    /// Like [`Expr::try_evaluate`], for an expression that calls no [`ScalarFunction`](crate::expr::ScalarFunction). If
    /// one fails, all rows are NULL.
    #[deprecated(note = "use `try_evaluate`, which reports a failed function")]
    pub fn evaluate(&self, batch: &RecordBatch) -> ArrayRef {
        self.try_evaluate(batch)
            .unwrap_or_else(|_| new_null_array(self.data_type(), batch.num_rows()))
    }
}

impl Columns {
    #[deprecated(note = "renamed to `field_indices`")]
    pub fn places<'a>(&self, found: impl IntoIterator<Item = &'a str>) -> Result<Vec<Option<usize>>, DecodeError> {
        self.field_indices(found)
    }
}

impl Lines {
    #[deprecated(note = "renamed to `position`")]
    pub fn mark(&self) -> LinePosition {
        self.position()
    }

    #[deprecated(note = "renamed to `read_offset`")]
    pub fn read_to(&self) -> u64 {
        self.read_offset()
    }

    #[deprecated(note = "renamed to `shrink_buffer`")]
    pub fn rest(&mut self) {
        self.shrink_buffer();
    }
}

impl Handle {
    #[deprecated(note = "renamed to `metrics`")]
    pub fn measures(&self) -> Vec<(String, OperatorMetrics)> {
        self.metrics()
    }

    #[deprecated(note = "renamed to `dropped_rows`")]
    pub fn losses(&self) -> Vec<DroppedRows> {
        self.dropped_rows()
    }

    #[deprecated(note = "renamed to `problems`")]
    pub fn troubles(&self) -> Vec<(String, Option<String>)> {
        self.problems()
    }

    #[deprecated(note = "renamed to `permanent_problem`")]
    pub fn lasting_trouble(&self) -> Option<(String, String)> {
        self.permanent_problem()
    }
}

impl Output {
    #[deprecated(note = "renamed to `emit`")]
    pub fn give(&mut self, batch: RecordBatch) {
        self.emit(batch);
    }

    #[deprecated(note = "renamed to `emit_to`")]
    pub fn give_at(&mut self, port: usize, batch: RecordBatch) {
        self.emit_to(port, batch);
    }
}

impl Node {
    #[deprecated(note = "renamed to `emits_changelog`")]
    pub fn gives_changes(&self) -> bool {
        self.emits_changelog()
    }
}

impl Writer {
    #[deprecated(note = "renamed to `force_base`")]
    pub fn replace(&mut self) {
        self.force_base();
    }

    #[deprecated(note = "renamed to `common_for_owners`")]
    pub fn for_owners(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.common_for_owners(write);
    }
}

impl<K, O: Record> Context<'_, K, O> {
    #[deprecated(note = "renamed to `emit`")]
    pub fn give(&mut self, record: &O) {
        self.emit(record);
    }

    #[deprecated(note = "renamed to `emit_to`")]
    pub fn give_to<S: Record>(&mut self, side: Side<S>, record: &S) {
        self.emit_to(side, record);
    }
}

#[allow(deprecated)]
pub use self::planner_version::{PlannerVersion, VersionMismatch, for_state, pin_version};

/// The interface of planner versions 1 and 2, whose enum cannot grow. Jobs that use it get no later version.
#[allow(deprecated)]
mod planner_version {
    use super::{Manifest, PlanVersion, Store, StoreError, planner};

    #[deprecated(note = "replaced by `PlanVersion`, which has the later versions")]
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PlannerVersion {
        V1 = 1,
        V2 = 2,
    }

    impl PlannerVersion {
        pub const CURRENT: PlannerVersion = PlannerVersion::V2;

        pub fn from_number(number: u32) -> Option<PlannerVersion> {
            let supported = [PlannerVersion::V1, PlannerVersion::V2];
            supported.into_iter().find(|version| version.number() == number)
        }

        pub fn number(self) -> u32 {
            self as u32
        }

        fn nearest(version: PlanVersion) -> PlannerVersion {
            PlannerVersion::from_number(version.number()).unwrap_or(PlannerVersion::V2)
        }

        fn plan_version(self) -> PlanVersion {
            match self {
                PlannerVersion::V1 => PlanVersion::V1,
                PlannerVersion::V2 => PlanVersion::V2,
            }
        }
    }

    #[deprecated(note = "replaced by `VersionConflict`")]
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct VersionMismatch {
        pub state: PlannerVersion,
        pub script: PlannerVersion,
    }

    impl std::fmt::Display for VersionMismatch {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            let (state, script) = (self.state.plan_version(), self.script.plan_version());
            planner::VersionConflict { state, script }.fmt(f)
        }
    }

    impl std::error::Error for VersionMismatch {}

    #[deprecated(note = "replaced by `pin`")]
    pub fn pin_version(script: &str, version: PlannerVersion) -> String {
        planner::pin(script, version.plan_version())
    }

    #[deprecated(note = "replaced by `with_version`")]
    pub fn for_state<T>(
        state: Option<PlannerVersion>,
        build: impl FnOnce() -> T,
    ) -> Result<(T, PlannerVersion), VersionMismatch> {
        match planner::with_version_up_to(PlanVersion::V2, state.map(PlannerVersion::plan_version), build) {
            Ok((built, version)) => Ok((built, PlannerVersion::nearest(version))),
            Err(conflict) => Err(VersionMismatch {
                state: PlannerVersion::nearest(conflict.state),
                script: PlannerVersion::nearest(conflict.script),
            }),
        }
    }

    impl Store {
        #[deprecated(note = "replaced by `write_versioned`")]
        pub fn write_snapshot(&self, manifest: &Manifest, version: PlannerVersion) -> Result<String, StoreError> {
            self.write_versioned(manifest, version.plan_version())
        }

        #[deprecated(note = "replaced by `read_versioned`; this reports every later planner version as 2")]
        pub fn read_snapshot(&self, path: &str) -> Result<(Manifest, PlannerVersion), StoreError> {
            let (manifest, version) = self.read_versioned(path)?;
            Ok((manifest, PlannerVersion::nearest(version)))
        }
    }
}
