//! Logical plans: a job as a graph of nodes from its sources to its sinks, with all schemas resolved.
//!
//! A column index refers to the schema of the node's input, unless stated otherwise.

mod aggregate;
mod annotations;
mod automaton;
mod changing;
mod endless;
mod explain;
mod over;
mod pattern;
mod properties;
mod state_growth;

use std::collections::{BTreeMap, BTreeSet};

pub use self::aggregate::{Aggregate, Function, Order, Statistic};
pub(crate) use self::annotations::Annotation;
pub(crate) use self::automaton::{Automaton, Quantifier, Regex, State, VARIABLES_MAX, Variables};
pub use self::changing::{ChangelogNode, Step};
pub use self::endless::BlockingNode;
pub use self::over::{Bound, Frame, OverCall, OverFunction, OverTrigger};
pub(crate) use self::over::{OverSettings, RankLimit, keeps_partitions, lookbehind};
pub use self::pattern::Pattern;
pub(crate) use self::pattern::{
    Access, Condition, Index, Operand, Progress, RowsPerMatch, Rules, Skip, Term, Variable,
};
pub(crate) use self::properties::{Properties, UpdateMode, UpsertHandling, projected};
use crate::batch::SchemaRef;
use crate::capabilities;
#[allow(deprecated)]
pub use crate::deprecated::{Changing, Due, Endless};
use crate::expr::Expr;
use crate::options::OptionError;

/// The logical plan of a job.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// The nodes, in topological order.
    pub nodes: Vec<Node>,
}

/// An error in translating a plan to a dataflow graph.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LowerError {
    /// A source or sink has invalid options.
    #[error("{name}: {source}")]
    Options {
        /// The name of the source or sink.
        name: String,
        /// The invalid option.
        source: OptionError,
    },
    /// The plan has a node that no operator implements.
    #[error("{node}: {what} is not supported")]
    NotYet {
        /// The name of the node.
        node: String,
        /// The unsupported feature.
        what: &'static str,
    },
}

/// A node of a plan.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// A unique name that identifies the node's state. It stays the same when other parts of the job change.
    pub name: String,
    /// The indexes of its inputs in [`Plan::nodes`].
    pub inputs: Vec<usize>,
    /// The output schema.
    pub schema: SchemaRef,
    /// The output column with the event time, to which watermarks refer.
    pub event_time: Option<usize>,
    /// The operation.
    pub kind: Kind,
}

/// The operation of a node.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    /// Reads rows. Has no inputs. Output: the columns [`SourceSpec::used`], then the computed ones.
    Source(SourceSpec),
    /// Keeps the rows for which the expression is TRUE.
    Filter(Expr),
    /// Computes each output column from the input row.
    Project(Vec<Expr>),
    /// Window assignment: emits a row once for each window that contains it, with window_start and window_end appended.
    /// The window is [`Window::Tumble`] or [`Window::Hop`].
    Assign(Window),
    /// Groups rows by keys and window. Output: the keys; window_start and window_end, if there is a window; the
    /// aggregates.
    ///
    /// A window is emitted when the watermark reaches its last millisecond, so the output's event time is window_end.
    /// [`Window::Global`] and [`Window::All`] are emitted at the end of the input. If there are no aggregates, as in
    /// SELECT DISTINCT, they emit each group as soon as it first appears.
    Aggregate {
        /// The window.
        window: Window,
        /// The key columns. NULL keys are equal.
        keys: Vec<usize>,
        /// The aggregates of each group.
        aggregates: Vec<Aggregate>,
        /// The allowed lateness: how long after its end a window accepts late rows. Each late row makes the window emit
        /// an updated result.
        lateness_ms: i64,
        /// True if rows beyond the lateness go to a side output, which a [`Kind::Late`] reads.
        late: bool,
    },
    /// The late rows of an Aggregate, which is this node's input. They have the schema of the Aggregate's input.
    Late,
    /// The records that a Source could not decode, or the rows that a Sink rejected. That Source or Sink is this node's
    /// input. See [`crate::dataflow::rejected_schema`].
    Rejected,
    /// Joins rows of two streams with equal keys and event times within an interval. Output: the left columns, then the
    /// right ones. NULL keys never match, here and in all joins.
    ///
    /// A pair is emitted as soon as both rows have arrived. An unmatched row is emitted once the watermark rules out a
    /// match. A late row is joined with the rows that are still stored. A late row of an outer side is emitted even
    /// without a match.
    IntervalJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The left event time.
        left_time: usize,
        /// The right event time.
        right_time: usize,
        /// The minimum of the right time minus the left time. May be negative.
        lower_ms: i64,
        /// The maximum of the right time minus the left time. At least `lower_ms`.
        upper_ms: i64,
        /// The join type.
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// Joins rows of two streams with equal keys in the same window. Output: the left columns, then the right ones.
    ///
    /// All results are emitted when the watermark reaches the window's last millisecond. Later rows are dropped, for
    /// every join type.
    WindowJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The left columns with start and end of the window.
        left_window: (usize, usize),
        /// The right columns with start and end of the window.
        right_window: (usize, usize),
        /// The join type.
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// A regular equi-join, which stores both inputs forever. Output: the left columns, then the right ones. The
    /// planner turns an outer join into a [`Kind::Changing`], because an unmatched row may find a match later.
    Join {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The join type.
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// A lookup join: joins each row of a stream (left) with the current row of a table (right). Output: the left
    /// columns, then the right ones.
    ///
    /// It uses processing time: a row that arrives before the table's row has no match.
    ///
    /// If the right input is a source with `lookup = 'true'`, the join queries that table by key instead of reading it.
    TableJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the table's primary key, one for each left one. A later row with the same key replaces the one before.
        right_keys: Vec<usize>,
        /// [`JoinKind::Inner`] or [`JoinKind::Left`].
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// A temporal join: joins each row of a stream (left) with the version of a table's row (right) at its event time.
    /// Output: the left columns, then the right ones.
    VersionJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the table's primary key, one for each left one.
        right_keys: Vec<usize>,
        /// The left event time.
        left_time: usize,
        /// The table's column with the time from which a version is valid.
        right_time: usize,
        /// [`JoinKind::Inner`] or [`JoinKind::Left`].
        outer: JoinKind,
        /// The residual condition, over the output columns.
        condition: Option<Expr>,
    },
    /// Keeps the top N rows of each partition and window. Output: the input's columns and, with `number`, the row
    /// number from 1.
    ///
    /// Ties are broken by comparing all columns from the first on, ascending. Rows for a window that was already
    /// emitted are dropped.
    TopN {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The sort keys. NULLs sort last, and first with [`Descending`].
        order: Vec<(usize, Descending)>,
        /// The number of rows to keep.
        n: usize,
        /// The start and end columns of the window, at whose end the rows are emitted. `None` for the end of the input.
        window: Option<(usize, usize)>,
        /// True if the row number is appended as a BIGINT column.
        number: bool,
    },
    /// Keeps the latest row of each key, and emits these rows at the end of the input.
    Latest {
        /// The columns of the key.
        keys: Vec<usize>,
    },
    /// Produces or consumes a changelog, or is one of the append-only operations of [`Step`].
    Changing(ChangelogNode),
    /// Emits a row for each element of an array. Output: some input columns; the element or, for a ROW, its fields;
    /// with `number`, its position from 1.
    Unnest {
        /// The column of arrays.
        column: usize,
        /// The columns of the input that are kept.
        kept: Vec<usize>,
        /// True if a row without elements is emitted too, with NULL.
        outer: bool,
        /// True if the element's position is appended as a BIGINT column.
        number: bool,
    },
    /// Computes window functions (OVER). Output: the input's columns, then one for each call.
    ///
    /// If the node's schema ends with the operation column, it emits the changes of its results after each epoch, and
    /// its input may be a changelog.
    Over {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The sort keys. Ties are broken by comparing all columns, ascending.
        order: Vec<(usize, Descending)>,
        /// When rows are sorted and emitted.
        due: OverTrigger,
        /// The window function calls.
        calls: Vec<OverCall>,
    },
    /// The rows of all its inputs.
    Union,
    /// Writes rows.
    Sink(SinkSpec),
}

/// A pattern for every join [`Kind`], which binds the fields that they share.
macro_rules! any_join {
    ($left:pat, $right:pat, $outer:pat, $condition:pat) => {
        Kind::IntervalJoin {
            left_keys: $left,
            right_keys: $right,
            outer: $outer,
            condition: $condition,
            ..
        } | Kind::WindowJoin {
            left_keys: $left,
            right_keys: $right,
            outer: $outer,
            condition: $condition,
            ..
        } | Kind::Join {
            left_keys: $left,
            right_keys: $right,
            outer: $outer,
            condition: $condition,
        } | Kind::VersionJoin {
            left_keys: $left,
            right_keys: $right,
            outer: $outer,
            condition: $condition,
            ..
        } | Kind::TableJoin {
            left_keys: $left,
            right_keys: $right,
            outer: $outer,
            condition: $condition,
        }
    };
}
pub(crate) use any_join;

/// The declaration of a source.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceSpec {
    /// Its name.
    pub name: String,
    /// The options of its connector and format.
    pub options: BTreeMap<String, String>,
    /// All declared physical columns.
    pub schema: SchemaRef,
    /// The physical columns that are read, in order. They are the first output columns.
    pub used: Vec<usize>,
    /// The computed columns that follow, each over the output columns before it.
    pub computed: Vec<(String, Expr)>,
    /// The watermark, if rows have an event time. It is generated from all rows.
    pub watermark: Option<Watermark>,
    /// The output columns of a table's primary key. A later row replaces an earlier one with the same key.
    pub primary_key: Vec<usize>,
}

impl SourceSpec {
    pub(crate) fn has_option(&self, key: &str, value: &str) -> bool {
        capabilities::has_option(&self.options, key, value)
    }

    /// Returns true if records can delete rows, given this output schema: CDC records, and Kafka tombstones if the
    /// primary key is the record key.
    pub(crate) fn may_delete(&self, schema: &SchemaRef) -> bool {
        let is_keyed_by_record_key = || {
            let record_key = self.options.get("key").map_or("kafka_key", String::as_str);
            let primary_key = self.primary_key.iter().map(|key| schema.field(*key).name().as_str());
            record_key.split(',').map(str::trim).collect::<BTreeSet<_>>() == primary_key.collect()
        };
        !self.primary_key.is_empty()
            && (self.is_cdc() || self.has_option("connector", "kafka") && is_keyed_by_record_key())
    }

    /// Returns true for change data capture (CDC): Debezium records, and logical replication from PostgreSQL.
    pub(crate) fn is_cdc(&self) -> bool {
        self.has_option("format", DEBEZIUM)
            || self.has_option("connector", "postgres")
                && !self.has_option("bounded", "true")
                && !self.has_option("lookup", "true")
    }
}

/// The format name of Debezium change data capture records.
pub(crate) const DEBEZIUM: &str = "debezium";

/// A bounded out-of-orderness watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// The column of the source's output that holds the event time.
    pub column: usize,
    /// The distance of the watermark behind the greatest event time seen.
    pub delay_ms: i64,
}

/// The declaration of a sink.
#[derive(Debug, Clone, PartialEq)]
pub struct SinkSpec {
    /// Its name.
    pub name: String,
    /// The options of its connector and format.
    pub options: BTreeMap<String, String>,
    /// The columns of its records, which equal those of its input.
    pub schema: SchemaRef,
}

impl SinkSpec {
    /// The row limit of a printed table, if it has one.
    pub fn rows_wanted(&self) -> Option<u64> {
        let is_table = capabilities::has_option(&self.options, "format", capabilities::TABLE_FORMAT);
        let rows = self.options.get(capabilities::ROWS_OPTION).filter(|_| is_table)?;
        rows.parse().ok()
    }
}

/// A window definition. Windows include their start, exclude their end, and are aligned to the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Window {
    /// Non-overlapping windows of a fixed size.
    Tumble {
        /// The column of the event time.
        time: usize,
        /// The window size. Positive.
        size_ms: i64,
        /// The offset of the window starts, from 0 to less than the size.
        offset_ms: i64,
    },
    /// Sliding windows of a fixed size.
    Hop {
        /// The column of the event time.
        time: usize,
        /// The window size. Positive.
        size_ms: i64,
        /// The distance between window starts. Positive. If it exceeds the size, some rows are in no window.
        slide_ms: i64,
    },
    /// Session windows: rows of a key that are at most the gap apart. A session ends, and is emitted, one gap after its
    /// last row.
    Session {
        /// The column of the event time.
        time: usize,
        /// The inactivity gap. Positive.
        gap_ms: i64,
    },
    /// Tumbling windows in processing time.
    Processing {
        /// The window size. Positive.
        size_ms: i64,
    },
    /// No window.
    Global,
    /// No window and no keys: one group, which exists even for empty input.
    All,
}

impl Window {
    pub(crate) fn time(mut self) -> Option<usize> {
        self.time_mut().copied()
    }

    pub(crate) fn time_mut(&mut self) -> Option<&mut usize> {
        match self {
            Window::Tumble { time, .. } | Window::Hop { time, .. } | Window::Session { time, .. } => Some(time),
            Window::Processing { .. } | Window::Global | Window::All => None,
        }
    }
}

/// The join type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    /// Drops unmatched rows.
    Inner,
    /// Keeps unmatched left rows, with NULL for the right columns.
    Left,
    /// Keeps unmatched right rows, with NULL for the left columns.
    Right,
    /// Keeps unmatched rows of both sides.
    Full,
}

/// True if a sort key is descending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descending(pub bool);

impl Node {
    /// How far the node holds back its output watermark, because it may emit rows that are older than the input that
    /// triggered them.
    pub fn watermark_delay_ms(&self) -> i64 {
        if let Some(pattern) = self.kind.pattern() {
            return pattern.rules.watermark_delay_ms();
        }
        let Kind::IntervalJoin {
            left_time,
            lower_ms,
            upper_ms,
            ..
        } = &self.kind
        else {
            return 0;
        };
        let delay = if self.event_time == Some(*left_time) {
            *upper_ms
        } else {
            lower_ms.saturating_neg()
        };
        delay.max(0)
    }
}
