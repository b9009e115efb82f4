//! EXPLAIN: formats a plan as a tree, from each sink to its sources.

use std::fmt::{self, Write};

use super::state_growth::StateGrowth;
use super::{Aggregate, Descending, Function, JoinKind, Kind, Node, Plan, SourceSpec, Window, any_join};
use crate::batch::{Field, Schema};
use crate::capabilities::is_lookup;
use crate::changes;
use crate::expr::{Expr, type_name};

impl Plan {
    /// Formats the plan as a tree, with each node's inputs indented below it. A shared node is shown once.
    pub fn explain(&self) -> String {
        let mut text = String::new();
        let mut unshown: Vec<_> = self.state_growth().into_iter().map(Some).collect();
        for (index, node) in self.nodes.iter().enumerate().rev() {
            if matches!(node.kind, Kind::Sink(_)) {
                self.show(index, 0, &mut unshown, &mut text);
            }
        }
        let unused = |index: usize| self.nodes.iter().all(|node| !node.inputs.contains(&index));
        for index in 0..self.nodes.len() {
            if unshown[index].is_some() && unused(index) {
                self.show(index, 0, &mut unshown, &mut text);
            }
        }
        text
    }

    /// `unshown` has the state growth of each node that is not in `text` yet.
    fn show(&self, index: usize, depth: usize, unshown: &mut [Option<StateGrowth>], text: &mut String) {
        let node = &self.nodes[index];
        let indent = depth * 2;
        let Some(growth) = unshown[index].take() else {
            let _ = writeln!(text, "{:indent$}{}: as above", "", node.name);
            return;
        };
        let description = NodeDescription {
            plan: self,
            node,
            growth,
        };
        let _ = writeln!(text, "{:indent$}{}: {description}", "", node.name);
        for input in &node.inputs {
            self.show(*input, depth + 1, unshown, text);
        }
    }
}

/// The text of one node in EXPLAIN.
pub(super) struct NodeDescription<'a> {
    plan: &'a Plan,
    pub(super) node: &'a Node,
    pub(super) growth: StateGrowth,
}

impl NodeDescription<'_> {
    fn input(&self, port: usize) -> Option<&Node> {
        self.plan.nodes.get(*self.node.inputs.get(port)?)
    }

    /// Returns true if the right input is a lookup table, or a projection of one.
    fn reads_lookup_table(&self) -> bool {
        let mut inputs = std::iter::successors(self.input(1), |node| self.plan.nodes.get(*node.inputs.first()?));
        inputs.any(|node| matches!(&node.kind, Kind::Source(spec) if is_lookup(&spec.options)))
    }

    fn column(&self, port: usize, column: usize) -> &str {
        self.input(port).map_or("?", |node| name(&node.schema, column))
    }

    pub(super) fn columns(&self, port: usize, columns: &[usize]) -> String {
        list(columns.iter().map(|column| self.column(port, *column)))
    }

    /// Writes a keyword and input columns, as in ` by a, b`. Writes nothing without columns.
    pub(super) fn clause(&self, f: &mut fmt::Formatter<'_>, keyword: &str, columns: &[usize]) -> fmt::Result {
        match columns {
            [] => Ok(()),
            _ => write!(f, " {keyword} {}", self.columns(0, columns)),
        }
    }

    fn project(&self, f: &mut fmt::Formatter<'_>, exprs: &[Expr]) -> fmt::Result {
        let visible = |(_, field): &(&Expr, &std::sync::Arc<Field>)| field.name() != changes::OPERATION;
        let shown = exprs.iter().zip(self.node.schema.fields()).filter(visible);
        let shown = shown.map(|(expr, field)| {
            let text = expr.to_string();
            if text == *field.name() {
                text
            } else {
                format!("{text} AS {}", field.name())
            }
        });
        write!(f, "{}", list(shown))
    }

    fn window(&self, window: &Window) -> String {
        match window {
            Window::Tumble {
                time,
                size_ms,
                offset_ms,
            } => {
                let offset = match *offset_ms {
                    0 => String::new(),
                    ms => format!(" with offset {}", duration(ms)),
                };
                format!("tumble {}{offset} of {}", duration(*size_ms), self.column(0, *time))
            }
            Window::Hop {
                time,
                size_ms,
                slide_ms,
            } => format!(
                "hop {} every {} of {}",
                duration(*size_ms),
                duration(*slide_ms),
                self.column(0, *time)
            ),
            Window::Session { time, gap_ms } => {
                format!("session with gap {} of {}", duration(*gap_ms), self.column(0, *time))
            }
            Window::Processing { size_ms } => format!("tumble {} of processing time", duration(*size_ms)),
            Window::Global | Window::All => "group".to_owned(),
        }
    }

    /// Writes the keys and the aggregates of a grouping node.
    pub(super) fn grouping(
        &self,
        f: &mut fmt::Formatter<'_>,
        keys: &[usize],
        window: &Window,
        aggregates: &[Aggregate],
    ) -> fmt::Result {
        self.clause(f, "by", keys)?;
        let bounds = if matches!(window, Window::Global | Window::All) {
            0
        } else {
            2
        };
        for (index, aggregate) in aggregates.iter().enumerate() {
            let separator = if index == 0 { ":" } else { "," };
            let name = name(&self.node.schema, keys.len() + bounds + index);
            write!(f, "{separator} {} AS {name}", self.aggregate(aggregate))?;
        }
        Ok(())
    }

    fn aggregate(&self, aggregate: &Aggregate) -> String {
        let distinct = if aggregate.distinct { "DISTINCT " } else { "" };
        let argument = aggregate.argument.map_or("*", |column| self.column(0, column));
        let parameter = match aggregate.function {
            Function::ApproximatePercentile(fraction) | Function::Percentile(fraction) => format!(", {fraction}"),
            _ => String::new(),
        };
        let filter = match aggregate.filter {
            Some(column) => format!(" FILTER (WHERE {})", self.column(0, column)),
            None => String::new(),
        };
        format!("{}({distinct}{argument}{parameter}){filter}", aggregate.function.name())
    }

    pub(super) fn first_rows(
        &self,
        f: &mut fmt::Formatter<'_>,
        partition: &[usize],
        order: &[(usize, Descending)],
        n: usize,
    ) -> fmt::Result {
        match n {
            usize::MAX => f.write_str("all rows")?,
            n => write!(f, "first {n}")?,
        }
        self.clause(f, "per", partition)?;
        let order = order.iter().map(|(column, descending)| {
            let descending = if descending.0 { " DESC" } else { "" };
            format!("{}{descending}", self.column(0, *column))
        });
        match order.len() {
            0 => Ok(()),
            _ => write!(f, " by {}", list(order)),
        }
    }

    /// Writes the equi-join keys and the residual condition of a join.
    pub(super) fn join_condition(
        &self,
        f: &mut fmt::Formatter<'_>,
        [left, right]: [&[usize]; 2],
        condition: Option<&Expr>,
    ) -> fmt::Result {
        for (index, (left, right)) in left.iter().zip(right).enumerate() {
            let separator = if index == 0 { " on" } else { "," };
            write!(f, "{separator} {} = {}", self.column(0, *left), self.column(1, *right))?;
        }
        condition.map_or(Ok(()), |condition| write!(f, " where {condition}"))
    }
}

impl fmt::Display for NodeDescription<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operation(f)?;
        let is_distinct = matches!(&self.node.kind, Kind::Aggregate { window: Window::Global, aggregates, .. } if aggregates.is_empty());
        match (&self.node.kind, self.growth.note()) {
            (_, None) if is_distinct => f.write_str(" (distinct)"),
            (_, Some(note)) if is_distinct => write!(f, " (distinct, {note})"),
            (Kind::Changing(_) | Kind::Over { .. }, _) | (_, None) => Ok(()),
            (Kind::Join { .. }, Some(note)) => write!(f, " ({note} on both sides)"),
            (_, Some(note)) => write!(f, " ({note})"),
        }
    }
}

impl NodeDescription<'_> {
    fn operation(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node.kind {
            Kind::Source(spec) => source(f, spec, self.node),
            Kind::Filter(expr) => write!(f, "filter {expr}"),
            Kind::Project(exprs) => {
                f.write_str("project ")?;
                self.project(f, exprs)
            }
            Kind::Assign(window) => write!(f, "assign windows: {}", self.window(window)),
            Kind::Aggregate {
                window,
                keys,
                aggregates,
                lateness_ms,
                late,
            } => {
                f.write_str(&self.window(window))?;
                self.grouping(f, keys, window, aggregates)?;
                if self.node.kind.emits_at_end() {
                    f.write_str(" (emitted at the end of the input)")?;
                }
                if *lateness_ms > 0 {
                    write!(f, ", lateness {}", duration(*lateness_ms))?;
                }
                f.write_str(if *late { ", late rows to a side output" } else { "" })
            }
            Kind::Late => f.write_str("late rows"),
            Kind::Rejected => f.write_str("rejected records"),
            any_join!(left_keys, right_keys, outer, condition) => {
                let name = match self.node.kind {
                    Kind::IntervalJoin { .. } => "interval join",
                    Kind::WindowJoin { .. } => "window join",
                    Kind::Join { .. } => "join",
                    Kind::TableJoin { .. } if self.reads_lookup_table() => "async lookup join",
                    _ => "table join",
                };
                write!(f, "{}{name}", outer.prefix())?;
                self.join_condition(f, [left_keys, right_keys], condition.as_ref())?;
                match self.node.kind {
                    Kind::IntervalJoin {
                        left_time,
                        right_time,
                        lower_ms,
                        upper_ms,
                        ..
                    } => {
                        let (left, right) = (self.column(0, left_time), self.column(1, right_time));
                        let (from, to) = (with_offset(lower_ms, left), with_offset(upper_ms, left));
                        write!(f, ", right {right} from {from} to {to}")
                    }
                    Kind::VersionJoin { left_time, .. } => write!(f, ", as of {}", self.column(0, left_time)),
                    _ => Ok(()),
                }
            }
            Kind::TopN {
                partition,
                order,
                n,
                window,
                ..
            } => {
                self.first_rows(f, partition, order, *n)?;
                match window {
                    Some(_) => f.write_str(", in each window"),
                    None => f.write_str(" (emitted at the end of the input)"),
                }
            }
            Kind::Latest { keys } => write!(f, "latest row per {}", self.columns(0, keys)),
            Kind::Changing(changing) => self.changelog_node(f, changing),
            Kind::Over {
                partition,
                order,
                due,
                calls,
            } => self.over(f, partition, order, *due, calls),
            Kind::Unnest { column, .. } => write!(f, "unnest {}", self.column(0, *column)),
            Kind::Union => f.write_str("union"),
            Kind::Sink(spec) => {
                let columns = columns(spec.schema.fields().iter().map(AsRef::as_ref));
                write!(f, "sink {} {columns}", connector(&spec.options))
            }
        }
    }
}

fn source(f: &mut fmt::Formatter<'_>, spec: &SourceSpec, node: &Node) -> fmt::Result {
    let kind = match spec.primary_key.is_empty() {
        true => "source",
        false if is_lookup(&spec.options) => "lookup table",
        false => "table",
    };
    let used = spec.used.iter().filter_map(|column| spec.schema.fields().get(*column));
    let columns = columns(used.map(AsRef::as_ref));
    write!(f, "{kind} {} {columns}", connector(&spec.options))?;
    for (name, expr) in &spec.computed {
        write!(f, ", {name} AS {expr}")?;
    }
    if let Some(watermark) = &spec.watermark {
        let column = name(&node.schema, watermark.column);
        write!(f, ", watermark {} behind {column}", duration(watermark.delay_ms))?;
    }
    Ok(())
}

fn connector(options: &std::collections::BTreeMap<String, String>) -> &str {
    options.get("connector").map_or("?", String::as_str)
}

fn columns<'a>(fields: impl Iterator<Item = &'a Field>) -> String {
    let describe = |field: &Field| {
        let not_null = if field.is_nullable() { "" } else { " NOT NULL" };
        format!("{} {}{not_null}", field.name(), type_name(field.data_type()))
    };
    format!("({})", list(fields.map(describe)))
}

fn name(schema: &Schema, column: usize) -> &str {
    schema.fields().get(column).map_or("?", |field| field.name())
}

pub(super) fn list<T: AsRef<str>>(texts: impl Iterator<Item = T>) -> String {
    let mut joined = String::new();
    for text in texts {
        if !joined.is_empty() {
            joined.push_str(", ");
        }
        joined.push_str(text.as_ref());
    }
    joined
}

fn with_offset(ms: i64, column: &str) -> String {
    match ms {
        0 => column.to_owned(),
        1.. => format!("{column} + {}", duration(ms)),
        _ => format!("{column} - {}", duration(ms.saturating_neg())),
    }
}

/// Formats a duration exactly, in the largest unit that divides it.
pub(super) fn duration(ms: i64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    match units.iter().find(|(unit, _)| ms != 0 && ms % unit == 0) {
        Some((unit, name)) => format!("{} {name}", ms / unit),
        None if ms == 0 => "0 s".to_owned(),
        None => format!("{ms} ms"),
    }
}

impl JoinKind {
    pub(super) fn prefix(self) -> &'static str {
        match self {
            JoinKind::Inner => "",
            JoinKind::Left => "left ",
            JoinKind::Right => "right ",
            JoinKind::Full => "full ",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::batch::{DataType, EVENT_TIME, SchemaRef};
    use crate::plan::{SinkSpec, Watermark};

    fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
        let fields = columns.iter().map(|(name, kind)| Field::new(*name, kind.clone(), true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    fn options(connector: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("connector".to_owned(), connector.to_owned())])
    }

    #[test]
    fn explain_starts_at_sinks_and_shows_shared_nodes_once() {
        let bid = schema(&[
            ("auction", DataType::Int64),
            ("extra", DataType::Utf8),
            ("at", EVENT_TIME),
        ]);
        let used = schema(&[("auction", DataType::Int64), ("at", EVENT_TIME)]);
        let counts = schema(&[
            ("auction", DataType::Int64),
            ("window_start", EVENT_TIME),
            ("window_end", EVENT_TIME),
            ("num", DataType::Int64),
        ]);
        let sink = |name: &str, input: usize, schema: &SchemaRef| Node {
            name: name.into(),
            inputs: vec![input],
            schema: schema.clone(),
            event_time: None,
            kind: Kind::Sink(SinkSpec {
                name: name.into(),
                options: options("blackhole"),
                schema: schema.clone(),
            }),
        };
        let plan = Plan {
            nodes: vec![
                Node {
                    name: "bid".into(),
                    inputs: vec![],
                    schema: used.clone(),
                    event_time: Some(1),
                    kind: Kind::Source(SourceSpec {
                        name: "bid".into(),
                        options: options("generator"),
                        schema: bid,
                        used: vec![0, 2],
                        computed: vec![],
                        watermark: Some(Watermark {
                            column: 1,
                            delay_ms: 4_000,
                        }),
                        primary_key: vec![],
                    }),
                },
                Node {
                    name: "window_1".into(),
                    inputs: vec![0],
                    schema: counts.clone(),
                    event_time: Some(2),
                    kind: Kind::Aggregate {
                        window: Window::Hop {
                            time: 1,
                            size_ms: 10_000,
                            slide_ms: 2_500,
                        },
                        keys: vec![0],
                        aggregates: vec![Aggregate {
                            function: Function::Count,
                            argument: None,
                            distinct: false,
                            filter: None,
                            data_type: DataType::Int64,
                        }],
                        lateness_ms: 0,
                        late: false,
                    },
                },
                sink("raw", 0, &used),
                sink("counts", 1, &counts),
            ],
        };
        assert_eq!(
            plan.explain(),
            "\
counts: sink blackhole (auction BIGINT, window_start TIMESTAMP, window_end TIMESTAMP, num BIGINT)
  window_1: hop 10 s every 2500 ms of at by auction: COUNT(*) AS num
    bid: source generator (auction BIGINT, at TIMESTAMP), watermark 4 s behind at
raw: sink blackhole (auction BIGINT, at TIMESTAMP)
  bid: as above
"
        );
    }
}
