//! The update mode and the keys of every plan node, derived from those of its inputs.
//!
//! An upsert is a row that replaces an earlier row with the same key, without a retraction. This file matches every
//! kind of node by name, so a new kind does not compile until its upsert handling and its unique keys are defined.

mod values;

use self::values::{constants, projected_keys};
use super::{JoinKind, Kind, Node, OverFunction, Step, Window, any_join};
use crate::capabilities;
use crate::changes;
use crate::expr::{Expr, compat};

/// Limit on the unique keys that are tracked for one node, because each join multiplies their number.
const KEYS_MAX: usize = 8;

/// The columns of a unique key.
pub(crate) type Key = Vec<usize>;

/// The kind of changes that a node emits, like Flink's changelog mode. A node with several inputs inherits the greatest
/// of their modes, in the order of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpdateMode {
    /// Rows are never changed.
    Append,
    /// A row replaces an earlier one, which is not retracted. The records of a TABLE and the rows of a window with
    /// allowed lateness are upserts.
    Upsert {
        /// True if a row can also disappear without a replacement, through a delete or a filter.
        deletes: bool,
    },
    /// The node emits its result only at the end of the input. If the result is needed earlier, the planner switches
    /// the node to `Retract`.
    AtEnd,
    /// Rows carry [`changes::OPERATION`], and an update retracts the old row.
    Retract,
}

/// The effect of upserts at one input of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpsertHandling {
    /// The node maps rows one by one, so its output rows are upserts too.
    Forwards,
    /// The node keeps the last row of each key itself.
    Applies,
    /// The node would count replaced rows too, so its input must first be reduced to the current row of each key.
    NeedsNormalization,
    /// The node is a sink, whose options decide how upserts are written.
    Writes,
    /// The node has no input, or reads a side output, so upserts do not reach it.
    Ignores,
}

/// The derived properties of a node's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Properties {
    pub(crate) mode: UpdateMode,
    /// The unique keys of the result. For upserts, they are unique once the replaced rows are removed.
    pub(crate) keys: Vec<Key>,
    /// A key for which the retraction of an updated row is directly followed by the new row, in the same batch.
    pub(crate) adjacent_key: Option<Key>,
    /// The index of an unbounded source upstream of the node, if there is one.
    pub(crate) unbounded_source: Option<usize>,
    /// The columns that have the same value in all rows. No unique key needs them.
    constants: Vec<usize>,
}

impl Kind {
    pub(crate) fn upsert_handling(&self, port: usize) -> UpsertHandling {
        match self {
            Kind::Filter(_) | Kind::Project(_) | Kind::Assign(_) | Kind::Unnest { .. } | Kind::Union => {
                UpsertHandling::Forwards
            }
            Kind::TableJoin { .. } | Kind::VersionJoin { .. } if port == 0 => UpsertHandling::Forwards,
            Kind::TableJoin { .. } | Kind::VersionJoin { .. } | Kind::Latest { .. } => UpsertHandling::Applies,
            Kind::Aggregate { .. }
            | Kind::IntervalJoin { .. }
            | Kind::WindowJoin { .. }
            | Kind::Join { .. }
            | Kind::TopN { .. }
            | Kind::Over { .. } => UpsertHandling::NeedsNormalization,
            Kind::Changing(changing) => match changing.step {
                Step::Deletions => UpsertHandling::Forwards,
                Step::Latest { .. } => UpsertHandling::Applies,
                Step::Group { .. }
                | Step::Top { .. }
                | Step::First { .. }
                | Step::Join { .. }
                | Step::BoundedJoin { .. }
                | Step::Pattern(_)
                | Step::Deliver { .. }
                | Step::Settle => UpsertHandling::NeedsNormalization,
            },
            Kind::Sink(_) => UpsertHandling::Writes,
            Kind::Source(_) | Kind::Late | Kind::Rejected => UpsertHandling::Ignores,
        }
    }
}

impl Properties {
    /// Derives the properties of all nodes, which must be in topological order.
    pub(crate) fn derive_all(nodes: &[Node]) -> Vec<Properties> {
        let mut derived = Vec::with_capacity(nodes.len());
        while derived.len() < nodes.len() {
            derived.push(Properties::derive_next(nodes, &derived));
        }
        derived
    }

    /// Derives the properties of `nodes[derived.len()]`. `derived` holds those of all earlier nodes.
    pub(crate) fn derive_next(nodes: &[Node], derived: &[Properties]) -> Properties {
        let node = &nodes[derived.len()];
        let inputs: Vec<&Properties> = node.inputs.iter().map(|input| &derived[*input]).collect();
        let mut keys = keys(node, nodes, &inputs);
        keys.truncate(KEYS_MAX);
        // Keys decide which steps precede a sink, so planner versions 1 and 2 must not find more of them.
        let constants = if compat::DERIVED_UNIQUE_KEYS.applies() {
            constants(node, &inputs)
        } else {
            Vec::new()
        };
        for key in &mut keys {
            key.retain(|column| !constants.contains(column));
        }
        Properties {
            constants,
            mode: mode(node, &inputs),
            keys,
            adjacent_key: adjacent_key(node, &inputs),
            unbounded_source: match &node.kind {
                Kind::Source(spec) if !capabilities::has_end(&spec.options) => Some(derived.len()),
                _ => inputs.iter().find_map(|input| input.unbounded_source),
            },
        }
    }

    pub(crate) fn is_unique_by(&self, columns: &[usize]) -> bool {
        contains_key(&self.keys, columns)
    }

    /// The keys that are unique among all emitted rows, including replaced ones.
    fn row_keys(&self) -> &[Key] {
        match self.mode {
            UpdateMode::Upsert { .. } => &[],
            UpdateMode::Append | UpdateMode::AtEnd | UpdateMode::Retract => &self.keys,
        }
    }
}

fn mode(node: &Node, inputs: &[&Properties]) -> UpdateMode {
    let is_upsert = |input: &&Properties| matches!(input.mode, UpdateMode::Upsert { .. });
    let inherited = inputs.iter().enumerate().map(|(port, input)| {
        match (node.kind.upsert_handling(port), input.mode) {
            (UpsertHandling::Applies | UpsertHandling::Ignores, _) => UpdateMode::Append,
            (UpsertHandling::NeedsNormalization, UpdateMode::Upsert { .. } | UpdateMode::Retract) => UpdateMode::AtEnd,
            // A projection that drops the operation leaves the upserts.
            (UpsertHandling::Forwards, UpdateMode::Retract) => UpdateMode::Upsert { deletes: false },
            (UpsertHandling::Forwards | UpsertHandling::NeedsNormalization | UpsertHandling::Writes, mode) => mode,
        }
    });
    let inherited = inherited.max().unwrap_or(UpdateMode::Append);
    let filtered = match inherited {
        UpdateMode::Upsert { .. } => UpdateMode::Upsert { deletes: true },
        mode => mode,
    };
    // A node that appends columns has the operation column in the middle.
    if node.schema.column_with_name(changes::OPERATION).is_some() {
        // The deletions of a table have the column too, but name only a key.
        let are_table_records =
            inputs.iter().all(is_upsert) && node.kind.upsert_handling(0) == UpsertHandling::Forwards;
        return if are_table_records {
            filtered
        } else {
            UpdateMode::Retract
        };
    }
    match &node.kind {
        Kind::Source(spec) if !spec.primary_key.is_empty() => UpdateMode::Upsert {
            deletes: spec.may_delete(&node.schema),
        },
        Kind::Aggregate { lateness_ms: 1.., .. } => inherited.max(UpdateMode::Upsert { deletes: false }),
        Kind::Latest { .. } => UpdateMode::AtEnd,
        Kind::Join { outer, .. } if *outer != JoinKind::Inner => UpdateMode::AtEnd,
        kind if kind.emits_at_end() => UpdateMode::AtEnd,
        Kind::Filter(_) | Kind::Unnest { .. } | Kind::TableJoin { .. } | Kind::VersionJoin { .. } => filtered,
        Kind::Source(_)
        | Kind::Project(_)
        | Kind::Assign(_)
        | Kind::Union
        | Kind::Aggregate { .. }
        | Kind::IntervalJoin { .. }
        | Kind::WindowJoin { .. }
        | Kind::Join { .. }
        | Kind::TopN { .. }
        | Kind::Over { .. }
        | Kind::Changing(_)
        | Kind::Late
        | Kind::Rejected
        | Kind::Sink(_) => inherited,
    }
}

fn keys(node: &Node, nodes: &[Node], inputs: &[&Properties]) -> Vec<Key> {
    let leading_columns = |count: usize| vec![(0..count).collect()];
    let top_n_keys = |partition: Key, n: usize, number: bool| {
        let mut keys = inputs[0].row_keys().to_vec();
        if n == 1 {
            keys.insert(0, partition);
        } else if number {
            keys.push([partition, vec![width(node) - 1]].concat());
        }
        keys
    };
    let join_output_keys = |left: &[usize], right: &[usize], outer: JoinKind| {
        let sides = [inputs[0].row_keys(), inputs[1].row_keys()];
        let left_width = width(&nodes[node.inputs[0]]);
        let mut keys = join_keys(sides, left_width, [left, right], outer);
        if outer == JoinKind::Full {
            // An unmatched row of each side has the same key if all of its columns are NULL.
            let is_nullable = |column: &usize| match column.checked_sub(left_width) {
                None => nodes[node.inputs[0]].schema.field(*column).is_nullable(),
                Some(column) => nodes[node.inputs[1]].schema.field(column).is_nullable(),
            };
            keys.retain(|key| !key.iter().all(is_nullable));
        }
        keys
    };
    match &node.kind {
        Kind::Source(spec) if spec.primary_key.is_empty() => Vec::new(),
        Kind::Source(spec) => vec![spec.primary_key.clone()],
        Kind::Filter(_) => inputs[0].keys.clone(),
        Kind::Over { partition, calls, .. } => {
            let columns = calls.iter().zip(width(node).saturating_sub(calls.len())..);
            let numbers = columns.filter(|(call, _)| call.function == OverFunction::Number && node.emits_changelog());
            let numbers = numbers.map(|(_, column)| [&partition[..], &[column]].concat());
            inputs[0].row_keys().iter().cloned().chain(numbers).collect()
        }
        Kind::Project(exprs) => projected_keys(&inputs[0].keys, exprs),
        Kind::Aggregate { window, keys, .. } => match window {
            Window::Global | Window::All => leading_columns(keys.len()),
            Window::Tumble { .. } | Window::Hop { .. } | Window::Processing { .. } | Window::Session { .. } => {
                // One bound identifies the window of a group.
                let with_bounds = |bounds: &[usize]| (0..keys.len()).chain(bounds.iter().copied()).collect();
                vec![with_bounds(&[keys.len()]), with_bounds(&[keys.len() + 1])]
            }
        },
        Kind::Latest { keys } => vec![keys.clone()],
        Kind::TopN {
            partition,
            n,
            window,
            number,
            ..
        } => {
            let bounds = window.iter().flat_map(|(start, end)| [start, end]);
            top_n_keys(partition.iter().chain(bounds).copied().collect(), *n, *number)
        }
        any_join!(left_keys, right_keys, outer, _) => match node.kind {
            Kind::TableJoin { .. } | Kind::VersionJoin { .. } => inputs[0].keys.clone(),
            _ => join_output_keys(left_keys, right_keys, *outer),
        },
        Kind::Changing(changing) => match &changing.step {
            Step::Group { keys, .. } => leading_columns(keys.len()),
            Step::Latest { keys } => vec![keys.clone()],
            Step::First { keys, columns, .. } => {
                let index = |key: &usize| columns.iter().position(|column| column == key);
                keys.iter().map(index).collect::<Option<Key>>().into_iter().collect()
            }
            Step::Top {
                partition, n, number, ..
            } => top_n_keys(partition.clone(), *n, *number),
            Step::Join {
                left_keys,
                right_keys,
                outer,
                ..
            } => join_output_keys(left_keys, right_keys, *outer),
            Step::BoundedJoin { keys, outer, .. } => join_output_keys(&keys[0], &keys[1], *outer),
            Step::Pattern(_) => Vec::new(),
            Step::Deliver { .. } | Step::Settle | Step::Deletions => inputs[0].keys.clone(),
        },
        Kind::Assign(_) | Kind::Unnest { .. } | Kind::Union | Kind::Late | Kind::Rejected | Kind::Sink(_) => Vec::new(),
    }
}

/// The keys of a join whose left side has `width` columns, and which compares the columns `on`.
fn join_keys([left, right]: [&[Key]; 2], width: usize, on: [&[usize]; 2], outer: JoinKind) -> Vec<Key> {
    let shift = |key: &Key| key.iter().map(|column| column + width).collect::<Key>();
    let mut keys = Vec::new();
    if contains_key(right, on[1]) && matches!(outer, JoinKind::Inner | JoinKind::Left) {
        keys.extend(left.iter().cloned());
    }
    if contains_key(left, on[0]) && matches!(outer, JoinKind::Inner | JoinKind::Right) {
        keys.extend(right.iter().map(shift));
    }
    for left_key in left {
        keys.extend(right.iter().map(|other| [left_key.clone(), shift(other)].concat()));
    }
    if outer == JoinKind::Inner {
        // A compared column can stand for its partner.
        let pairs = || on[0].iter().zip(on[1]).map(|(left, right)| (*left, right + width));
        let partner = |&column: &usize| {
            let mut both_ways = pairs().chain(pairs().map(|(left, right)| (right, left)));
            both_ways
                .find(|(from, _)| *from == column)
                .map_or(column, |(_, other)| other)
        };
        let swapped: Vec<Key> = keys.iter().map(|key| key.iter().map(partner).collect()).collect();
        keys.extend(swapped);
    }
    keys
}

fn adjacent_key(node: &Node, inputs: &[&Properties]) -> Option<Key> {
    match &node.kind {
        Kind::Filter(_) => inputs[0].adjacent_key.clone(),
        Kind::Project(exprs) => projected_keys(inputs[0].adjacent_key.as_slice(), exprs)
            .into_iter()
            .next(),
        Kind::Changing(changing) => match &changing.step {
            Step::Group { keys, .. } => Some((0..keys.len()).collect()),
            Step::Latest { keys } => Some(keys.clone()),
            Step::Top { partition, n: 1, .. } => Some(partition.clone()),
            _ => None,
        },
        _ => None,
    }
}

/// Maps a key through a projection, if that keeps all of its columns.
pub(crate) fn projected(key: &[usize], exprs: &[Expr]) -> Option<Key> {
    let index = |column: &usize| exprs.iter().position(|expr| expr.as_column() == Some(*column));
    key.iter().map(index).collect()
}

fn contains_key(keys: &[Key], columns: &[usize]) -> bool {
    keys.iter().any(|key| key.iter().all(|column| columns.contains(column)))
}

fn width(node: &Node) -> usize {
    changes::without(&node.schema).fields().len()
}
