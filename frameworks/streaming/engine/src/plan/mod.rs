//! Plans: what a job computes, as a graph of nodes between its sources and its sinks. All schemas are known.
//!
//! A column number refers to the schema of the node's input, unless it says otherwise.

mod aggregate;
mod changing;
mod endless;
mod explain;
mod over;
mod properties;

use std::collections::BTreeMap;

pub use self::aggregate::{Aggregate, Function, Order, Statistic};
pub use self::changing::{Changing, Step};
pub use self::endless::Endless;
pub use self::over::{Bound, Due, Frame, OverCall, OverFunction};
pub(crate) use self::properties::{Properties, UpdateMode, Upserts, projected};
use crate::batch::SchemaRef;
use crate::capabilities;
use crate::expr::Expr;
use crate::options::OptionError;

/// What a job computes.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// The nodes: inputs before those who use them.
    pub nodes: Vec<Node>,
}

/// Why a plan cannot be carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LowerError {
    /// The options of a source or a sink are wrong.
    #[error("{name}: {source}")]
    Options {
        /// The source or sink.
        name: String,
        /// What is wrong.
        source: OptionError,
    },
    /// A step is planned that no operator does yet.
    #[error("{node}: {what} is not there yet")]
    NotYet {
        /// The node.
        node: String,
        /// What it is.
        what: &'static str,
    },
}

/// One step of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// A name that no other node of the plan has, and that stays when the job is changed elsewhere: it names the state.
    pub name: String,
    /// The places of its inputs in [`Plan::nodes`].
    pub inputs: Vec<usize>,
    /// What comes out.
    pub schema: SchemaRef,
    /// Which column of what comes out holds the event time, that watermarks are about.
    pub event_time: Option<usize>,
    /// What it does.
    pub kind: Kind,
}

/// What a node does.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    /// Reads rows. No inputs. Its output has the columns [`SourceSpec::used`] and then the computed ones.
    Source(SourceSpec),
    /// Lets through the rows for which the expression is TRUE.
    Filter(Expr),
    /// Makes the columns of each row from those of its input.
    Project(Vec<Expr>),
    /// Gives each row once for each window in which it lies, with the columns window_start and window_end behind its own.
    /// The window is [`Window::Tumble`] or [`Window::Hop`].
    Assign(Window),
    /// Groups rows by keys and window. Output: the keys; window_start and window_end, if there is a window; the aggregates.
    /// The row of a window is given when the watermark is at its last millisecond, so that the event time of the output is
    /// window_end.
    /// The rows of [`Window::Global`] and [`Window::All`] are given at the end of the input, or, where there are no
    /// aggregates (as for SELECT DISTINCT), each group at once when it first comes.
    Aggregate {
        /// How rows are grouped by time.
        window: Window,
        /// The columns of the key. Keys that are NULL are equal.
        keys: Vec<usize>,
        /// What is computed for each group.
        aggregates: Vec<Aggregate>,
        /// For how long after its end a window still takes late rows, each of which gives the window's row again.
        lateness_ms: i64,
        /// Whether rows that are too late come out at a second output, which a [`Kind::Late`] reads.
        late: bool,
    },
    /// The rows that were too late for its input, an Aggregate, with the schema of that one's input.
    Late,
    /// What its input, a Source, could not make rows of: see [`crate::dataflow::rejected_schema`].
    Rejected,
    /// Pairs rows of two streams whose keys are equal and whose times are near. Output: the left columns, the right ones. Keys
    /// that are NULL are equal to none, here and in all joins.
    ///
    /// A pair is given as soon as both rows have come, and a row without a partner as soon as none can come that is not late.
    /// A late row is paired with those rows that are still kept; where rows without a partner are given, it is given in any
    /// case.
    IntervalJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The left event time.
        left_time: usize,
        /// The right event time.
        right_time: usize,
        /// The least that the right time may be after the left one; negative where it may be before.
        lower_ms: i64,
        /// The most that the right time may be after the left one; not less than `lower_ms`.
        upper_ms: i64,
        /// What happens to rows without a partner.
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Pairs rows of two streams whose keys are equal, within the same window. Output: the left columns, the right ones.
    ///
    /// All of it is given when the watermark is at the window's last millisecond. Rows that come later are dropped, whatever
    /// kind of join it is.
    WindowJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// The left columns with start and end of the window.
        left_window: (usize, usize),
        /// The right columns with start and end of the window.
        right_window: (usize, usize),
        /// What happens to rows without a partner.
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Pairs rows of two streams whose keys are equal. Both are kept for ever. Output: the left columns, the right ones. Where rows
    /// without a partner are wanted, the planner makes a [`Kind::Changing`] of it, since they may find one later.
    Join {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the right key, one for each left one.
        right_keys: Vec<usize>,
        /// What happens to rows without a partner.
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Gives each row of a stream, the left input, the row that a table, the right input, has for its key at that time.
    /// Output: the left columns, the right ones.
    ///
    /// That time is when the row is processed: one that comes before the table's row has no partner.
    TableJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the table's primary key, one for each left one. A later row with the same key replaces the one before.
        right_keys: Vec<usize>,
        /// [`JoinKind::Inner`] or [`JoinKind::Left`].
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Gives each row of a stream, the left input, the row that a table, the right input, had for its key at the event time of the
    /// row. Output: the left columns, the right ones.
    VersionJoin {
        /// The columns of the left key.
        left_keys: Vec<usize>,
        /// The columns of the table's primary key, one for each left one.
        right_keys: Vec<usize>,
        /// The left event time.
        left_time: usize,
        /// The column of the table with the time from which on a row counts.
        right_time: usize,
        /// [`JoinKind::Inner`] or [`JoinKind::Left`].
        outer: JoinKind,
        /// What must also be TRUE, over the output's columns.
        condition: Option<Expr>,
    },
    /// Keeps the first rows of each partition, and of each window in it. Output: the input's columns, and, with `number`, the
    /// number of the row from 1.
    ///
    /// Of rows that are equal in the order, those are first whose columns are less, from the first column on. Rows that come for
    /// a window that was given are dropped.
    TopN {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The columns that say which row comes first. NULLs come last, with [`Descending`] first.
        order: Vec<(usize, Descending)>,
        /// How many rows are kept.
        n: usize,
        /// The columns with start and end of a window, at whose end its rows are given; without them, that is the end of the input.
        window: Option<(usize, usize)>,
        /// Whether the number of the row is a last column, a BIGINT.
        number: bool,
    },
    /// Keeps the last row that came of each key, and gives them at the end of the input: what a table has then.
    Latest {
        /// The columns of the key.
        keys: Vec<usize>,
    },
    /// Gives changes, or takes them.
    Changing(Changing),
    /// Gives a row for each element of an array. Output: some of the input's columns, the element or, if that is a ROW, its fields, and,
    /// with `number`, its place from 1.
    Unnest {
        /// The column of arrays.
        column: usize,
        /// The columns of the input that are kept.
        kept: Vec<usize>,
        /// Whether a row without elements is given, too, with NULL.
        outer: bool,
        /// Whether the place of the element is a last column, a BIGINT.
        number: bool,
    },
    /// Computes something for each row of others in its partition. Output: the input's columns, and one for each call.
    Over {
        /// The columns of the partition.
        partition: Vec<usize>,
        /// The columns that say which row comes first; of rows that are equal in the order, those whose columns are less.
        order: Vec<(usize, Descending)>,
        /// When rows are put in order.
        due: Due,
        /// What is computed.
        calls: Vec<OverCall>,
    },
    /// The rows of all its inputs.
    Union,
    /// Writes rows.
    Sink(SinkSpec),
}

/// A source as it was declared.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceSpec {
    /// Its name.
    pub name: String,
    /// The options of its connector and format.
    pub options: BTreeMap<String, String>,
    /// The columns of its records, all that were declared.
    pub schema: SchemaRef,
    /// The columns of its records that are needed, in order: the first columns of its output.
    pub used: Vec<usize>,
    /// The columns that follow, over the columns before them in the output.
    pub computed: Vec<(String, Expr)>,
    /// How far event time is, if rows have one. Watermarks are taken from all rows.
    pub watermark: Option<Watermark>,
    /// The columns of the output by which a later row replaces one before, for a table.
    pub primary_key: Vec<usize>,
}

impl SourceSpec {
    /// Whether its records may delete rows, if it has this schema: those of Debezium, and records of Kafka without a value where the
    /// table's key is the records' key.
    pub(crate) fn may_delete(&self, schema: &SchemaRef) -> bool {
        let is = |key: &str, value: &str| self.options.get(key).is_some_and(|text| text == value);
        let by_key = || matches!(self.primary_key[..], [key] if schema.field(key).name() == "kafka_key");
        !self.primary_key.is_empty() && (is("format", DEBEZIUM) || is("connector", "kafka") && by_key())
    }
}

/// The format of records that say how rows of a database have changed.
pub(crate) const DEBEZIUM: &str = "debezium";

/// How far event time is known to be from the rows that were seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// The column of the source's output that holds the event time.
    pub column: usize,
    /// How far the watermark is behind the greatest event time that was seen.
    pub delay_ms: i64,
}

/// A sink as it was declared.
#[derive(Debug, Clone, PartialEq)]
pub struct SinkSpec {
    /// Its name.
    pub name: String,
    /// The options of its connector and format.
    pub options: BTreeMap<String, String>,
    /// The columns of its records; those of the input are the same.
    pub schema: SchemaRef,
}

impl SinkSpec {
    /// How many rows are wanted, if not all are.
    pub fn rows_wanted(&self) -> Option<u64> {
        let is_table = self
            .options
            .get("format")
            .is_some_and(|format| format == capabilities::TABLE_FORMAT);
        self.options
            .get(capabilities::ROWS_OPTION)
            .filter(|_| is_table)?
            .parse()
            .ok()
    }
}

/// How rows are grouped by time. Windows hold their start and not their end, and begin at multiples since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Window {
    /// Each row lies in one window of a fixed size.
    Tumble {
        /// The column of the event time.
        time: usize,
        /// How long a window is: more than 0.
        size_ms: i64,
        /// How much later windows begin: from 0 to less than the size.
        offset_ms: i64,
    },
    /// Windows of a fixed size, of which one begins every slide.
    Hop {
        /// The column of the event time.
        time: usize,
        /// How long a window is: more than 0.
        size_ms: i64,
        /// The time from one window to the next: more than 0. Where it is more than the size, some rows lie in no window.
        slide_ms: i64,
    },
    /// Rows of a key that are at most the gap apart. A window ends one gap after its last row, and is given then.
    Session {
        /// The column of the event time.
        time: usize,
        /// How long no row must come: more than 0.
        gap_ms: i64,
    },
    /// Tumbling windows by the wall clock, when a row is processed.
    Processing {
        /// How long a window is: more than 0.
        size_ms: i64,
    },
    /// No window.
    Global,
    /// No window, and all rows in one group: it is there though none comes.
    All,
}

impl Window {
    /// The column of the event time, if the window is of one.
    pub(crate) fn time(mut self) -> Option<usize> {
        self.time_mut().copied()
    }

    /// The same, to be changed.
    pub(crate) fn time_mut(&mut self) -> Option<&mut usize> {
        match self {
            Window::Tumble { time, .. } | Window::Hop { time, .. } | Window::Session { time, .. } => Some(time),
            Window::Processing { .. } | Window::Global | Window::All => None,
        }
    }
}

/// What a join does with rows that have no partner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    /// Drops them.
    Inner,
    /// Gives those of the left side, with NULL for the right columns.
    Left,
    /// Gives those of the right side, with NULL for the left columns.
    Right,
    /// Gives those of both sides.
    Full,
}

/// Whether the greatest value comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descending(pub bool);

impl Node {
    /// How far the watermark behind the node is behind that of its inputs, because its rows may be older than those that made them.
    pub fn watermark_delay_ms(&self) -> i64 {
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
