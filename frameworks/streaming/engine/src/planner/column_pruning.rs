//! Column pruning: sources read only the columns that are used downstream, and joins store only those.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::builder::{replace_input, unused_name};
use super::predicate_pushdown::push_down;
use crate::batch::{Schema, SchemaRef};
use crate::expr::Expr;
use crate::plan::{Kind, Node, Plan, SourceSpec, Watermark, any_join};

/// Merges duplicate nodes, pushes predicates down and prunes columns. `roots` are the nodes of queries without a sink;
/// their new indexes are returned.
pub(super) fn optimize(mut plan: Plan, roots: &[usize]) -> (Plan, Vec<usize>) {
    let mut roots: BTreeSet<usize> = roots.iter().copied().collect();
    merge_duplicates(&mut plan, &roots);
    let plan = push_down(plan, &mut roots);
    let mut pruning = Pruning::new(&plan, &roots);
    for index in 0..plan.nodes.len() {
        if pruning.is_used[index] {
            pruning.node(&plan, index);
        }
    }
    let roots = roots.iter().map(|root| pruning.new_indices[*root]).collect();
    (Plan { nodes: pruning.nodes }, roots)
}

/// Merges identical nodes of one statement. Nodes of different statements stay separate, so that changing one statement
/// does not affect the state of the others.
fn merge_duplicates(plan: &mut Plan, roots: &BTreeSet<usize>) {
    let statement = |node: &Node| node.name.split('.').next().map(str::to_owned);
    for index in 0..plan.nodes.len() {
        let node = &plan.nodes[index];
        let is_pinned = matches!(node.kind, Kind::Source(_) | Kind::Sink(_) | Kind::Late | Kind::Rejected)
            || matches!(node.kind, Kind::Aggregate { late: true, .. });
        if is_pinned || roots.contains(&index) {
            continue;
        }
        let feeds_sink = plan
            .nodes
            .iter()
            .any(|consumer| matches!(consumer.kind, Kind::Sink(_)) && consumer.inputs.contains(&index));
        let duplicate = plan.nodes[..index].iter().position(|other| {
            other.inputs == node.inputs
                && other.kind == node.kind
                && (other.event_time == node.event_time || !matches!(node.kind, Kind::IntervalJoin { .. }))
                && statement(other) == statement(node)
                && (!feeds_sink || other.schema == node.schema)
        });
        if let Some(duplicate) = duplicate {
            replace_input(&mut plan.nodes, index, duplicate);
        }
    }
}

type Columns = BTreeSet<usize>;

struct Pruning {
    /// The columns of each node that are used.
    required: Vec<Columns>,
    /// True for each node whose output is used at all.
    is_used: Vec<bool>,
    /// True for each node whose event time is used downstream.
    uses_event_time: Vec<bool>,
    nodes: Vec<Node>,
    /// The new index of each node.
    new_indices: Vec<usize>,
    /// For each node of the old plan, the columns that remain after pruning, in order.
    retained: Vec<Vec<usize>>,
}

fn collect_columns(expr: &Expr, columns: &mut Columns) {
    expr.visit_columns(&mut |column| {
        columns.insert(column);
    });
}

fn index_of(columns: &[usize], column: usize) -> usize {
    columns.iter().position(|other| *other == column).unwrap_or(0)
}

fn select_columns(schema: &Schema, columns: &[usize]) -> SchemaRef {
    let fields = columns.iter().map(|column| Arc::clone(&schema.fields()[*column]));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

impl Pruning {
    fn new(plan: &Plan, roots: &BTreeSet<usize>) -> Pruning {
        let count = plan.nodes.len();
        let mut pruning = Pruning {
            required: vec![Columns::new(); count],
            is_used: vec![false; count],
            uses_event_time: vec![false; count],
            nodes: Vec::new(),
            new_indices: vec![0; count],
            retained: vec![Vec::new(); count],
        };
        for (index, node) in plan.nodes.iter().enumerate().rev() {
            if matches!(node.kind, Kind::Sink(_)) || roots.contains(&index) {
                pruning.is_used[index] = true;
                pruning.required[index] = (0..node.schema.fields().len()).collect();
            }
            if pruning.is_used[index] {
                pruning.inputs(plan, index);
            }
        }
        pruning
    }

    /// Marks the columns that a node needs from its inputs as required.
    fn inputs(&mut self, plan: &Plan, index: usize) {
        let node = &plan.nodes[index];
        if let (true, Some(time)) = (self.uses_event_time[index], node.event_time) {
            self.required[index].insert(time);
        }
        let outputs = self.required[index].clone();
        let uses_event_time = self.uses_event_time[index]
            || match &node.kind {
                Kind::Aggregate { window, .. } => window.time().is_some(),
                Kind::IntervalJoin { .. } | Kind::WindowJoin { .. } | Kind::VersionJoin { .. } => true,
                Kind::TopN { window, .. } => window.is_some(),
                Kind::Over { due, .. } => { *due }.column().is_some(),
                kind => kind.pattern().is_some(),
            };
        let required = required_columns(plan, node, &outputs);
        for (port, (&input, required)) in node.inputs.iter().zip(required).enumerate() {
            self.is_used[input] = true;
            let is_side_input = match node.kind {
                Kind::Late | Kind::Rejected => true,
                // A stream does not wait for the table that it is joined with.
                Kind::TableJoin { .. } | Kind::VersionJoin { .. } => port == 1,
                _ => false,
            };
            self.uses_event_time[input] |= uses_event_time && !is_side_input;
            self.required[input].extend(required);
        }
        // Late rows have the columns of the aggregate's input.
        if let Kind::Late = node.kind {
            let aggregate = node.inputs[0];
            let input = plan.nodes[aggregate].inputs[0];
            self.required[input].extend(outputs);
        }
    }

    fn remap(&self, node: usize, column: usize) -> usize {
        index_of(&self.retained[node], column)
    }

    /// Adds the pruned version of node `index`, which has the columns `retained` of `old`.
    fn add(&mut self, index: usize, old: &Node, retained: Vec<usize>, kind: Kind) -> &mut Node {
        let node = Node {
            name: old.name.clone(),
            inputs: old.inputs.iter().map(|input| self.new_indices[*input]).collect(),
            schema: select_columns(&old.schema, &retained),
            event_time: retained.iter().position(|column| Some(*column) == old.event_time),
            kind,
        };
        self.new_indices[index] = self.nodes.len();
        self.retained[index] = retained;
        self.nodes.push_mut(node)
    }

    fn node(&mut self, plan: &Plan, index: usize) {
        let node = &plan.nodes[index];
        let Some(&first) = node.inputs.first() else {
            return self.source(index, node);
        };
        let remap = |column: usize| self.remap(first, column);
        let width = node.schema.fields().len();
        let required: Vec<usize> = self.required[index].iter().copied().collect();
        let mut kind = node.kind.clone();
        let retained = match &mut kind {
            Kind::Source(_) => unreachable!("a source has no inputs"),
            Kind::Sink(_) | Kind::Rejected | Kind::Changing(_) => (0..width).collect(),
            Kind::Filter(condition) => {
                *condition = condition.remap(&remap);
                self.retained[first].clone()
            }
            Kind::Late => self.retained[plan.nodes[first].inputs[0]].clone(),
            Kind::Project(exprs) => {
                *exprs = required.iter().map(|column| exprs[*column].remap(&remap)).collect();
                required
            }
            Kind::Assign(window) => {
                window.time_mut().into_iter().for_each(|time| *time = remap(*time));
                [&self.retained[first][..], &[width - 2, width - 1]].concat()
            }
            Kind::Unnest { column, kept, .. } => {
                // Drop unused columns: the array would otherwise be copied once for each element.
                let input_width = plan.nodes[first].schema.fields().len();
                let used = required.into_iter().filter(|column| *column < input_width);
                *column = remap(*column);
                *kept = used.clone().map(remap).collect();
                used.chain(input_width..width).collect()
            }
            Kind::Aggregate {
                window,
                keys,
                aggregates,
                ..
            } => {
                let inputs = aggregates
                    .iter_mut()
                    .flat_map(|aggregate| aggregate.argument.iter_mut().chain(&mut aggregate.filter));
                for column in keys.iter_mut().chain(window.time_mut()).chain(inputs) {
                    *column = remap(*column);
                }
                (0..width).collect()
            }
            Kind::Union => {
                let inputs = node
                    .inputs
                    .iter()
                    .map(|input| self.narrow(plan, *input, &required, node));
                let inputs = inputs.collect();
                self.add(index, node, required, Kind::Union).inputs = inputs;
                return;
            }
            Kind::TopN { .. } | Kind::Over { .. } | Kind::Latest { .. } => {
                return self.prune_stateful(plan, index, node);
            }
            any_join!(_, _, _, _) => return self.join(plan, index, node),
        };
        self.add(index, node, retained, kind);
    }

    /// Returns a node with exactly these columns of an input, adding a projection if necessary.
    fn narrow(&mut self, plan: &Plan, input: usize, columns: &[usize], consumer: &Node) -> usize {
        if self.retained[input] == columns {
            return self.new_indices[input];
        }
        let index = self.new_indices[input];
        let schema = Arc::clone(&self.nodes[index].schema);
        let positions: Vec<usize> = columns.iter().map(|column| self.remap(input, *column)).collect();
        let exprs = positions.iter().map(|column| Expr::column(&schema, *column)).collect();
        let event_time = plan.nodes[input].event_time;
        let port = index_of(&consumer.inputs, input);
        let name = format!("{}.{}", consumer.name, ["left", "right"].get(port).unwrap_or(&"more"));
        self.nodes.push(Node {
            name: unused_name(&self.nodes, name),
            inputs: vec![index],
            schema: select_columns(&schema, &positions),
            event_time: event_time.and_then(|time| columns.iter().position(|column| *column == time)),
            kind: Kind::Project(exprs),
        });
        self.nodes.len() - 1
    }

    /// Prunes a node that stores its input rows, which are narrowed first.
    fn prune_stateful(&mut self, plan: &Plan, index: usize, node: &Node) {
        let input = node.inputs[0];
        let mut retained = Vec::from_iter(required_columns(plan, node, &self.required[index]).remove(0));
        let narrow = self.narrow(plan, input, &retained, node);
        let new_position = |column: usize| index_of(&retained, column);
        let remap = |column: &mut usize| *column = new_position(*column);
        let width = node.schema.fields().len();
        let mut kind = node.kind.clone();
        let appended = match &mut kind {
            Kind::TopN {
                partition,
                order,
                window,
                number,
                ..
            } => {
                partition.iter_mut().for_each(remap);
                order.iter_mut().for_each(|(column, _)| remap(column));
                *window = window.map(|(start, end)| (new_position(start), new_position(end)));
                usize::from(*number)
            }
            Kind::Over {
                partition,
                order,
                due,
                calls,
            } => {
                partition.iter_mut().for_each(remap);
                order.iter_mut().for_each(|(column, _)| remap(column));
                due.column().into_iter().for_each(remap);
                *calls = calls.iter().map(|call| call.remap(&new_position)).collect();
                width - plan.nodes[input].schema.fields().len()
            }
            Kind::Latest { keys } => {
                keys.iter_mut().for_each(remap);
                0
            }
            _ => 0,
        };
        retained.extend(width - appended..width);
        self.add(index, node, retained, kind).inputs = vec![narrow];
    }

    fn join(&mut self, plan: &Plan, index: usize, node: &Node) {
        let left_width = plan.nodes[node.inputs[0]].schema.fields().len();
        let required = required_columns(plan, node, &self.required[index]);
        let sides: Vec<Vec<usize>> = required.into_iter().map(Vec::from_iter).collect();
        let inputs = [0, 1]
            .map(|side| self.narrow(plan, node.inputs[side], &sides[side], node))
            .into();
        let mut retained = sides[0].clone();
        retained.extend(sides[1].iter().map(|column| column + left_width));
        let new_position = |side: usize, column: usize| index_of(&sides[side], column);
        let mut kind = node.kind.clone();
        match &mut kind {
            Kind::IntervalJoin {
                left_time, right_time, ..
            }
            | Kind::VersionJoin {
                left_time, right_time, ..
            } => (*left_time, *right_time) = (new_position(0, *left_time), new_position(1, *right_time)),
            Kind::WindowJoin {
                left_window,
                right_window,
                ..
            } => {
                *left_window = (new_position(0, left_window.0), new_position(0, left_window.1));
                *right_window = (new_position(1, right_window.0), new_position(1, right_window.1));
            }
            _ => {}
        }
        if let any_join!(left_keys, right_keys, _, condition) = &mut kind {
            left_keys.iter_mut().for_each(|key| *key = new_position(0, *key));
            right_keys.iter_mut().for_each(|key| *key = new_position(1, *key));
            let moved = |column: usize| index_of(&retained, column);
            *condition = condition.as_ref().map(|condition| condition.remap(&moved));
        }
        self.add(index, node, retained, kind).inputs = inputs;
    }

    fn source(&mut self, index: usize, node: &Node) {
        let Kind::Source(spec) = &node.kind else { return };
        let physical_count = spec.schema.fields().len();
        let watermark = spec.watermark.filter(|_| self.uses_event_time[index]);
        let mut required = self.required[index].clone();
        required.extend(watermark.map(|watermark| watermark.column));
        required.extend(&spec.primary_key);
        for (number, (_, expr)) in spec.computed.iter().enumerate().rev() {
            if required.contains(&(physical_count + number)) {
                collect_columns(expr, &mut required);
            }
        }
        // Keep one column, of fixed width if possible, so that rows can still be counted.
        if required.iter().all(|column| *column >= physical_count) {
            let mut fields = spec.schema.fields().iter();
            let fixed_width = fields.position(|field| field.data_type().primitive_width().is_some());
            required.insert(fixed_width.unwrap_or(0));
        }
        let retained: Vec<usize> = required.into_iter().collect();
        let new_position = |column: usize| index_of(&retained, column);
        // The physical columns come first.
        let (used, computed) = retained.split_at(retained.partition_point(|column| *column < physical_count));
        let computed = computed.iter().map(|column| &spec.computed[column - physical_count]);
        let mut options = spec.options.clone();
        for (column, field) in spec.schema.fields().iter().enumerate() {
            if !retained.contains(&column) {
                // Drop the generator options of a pruned column.
                let prefix = format!("fields.{}.", field.name());
                options.retain(|key, _| !key.starts_with(&prefix));
            }
        }
        let pruned = SourceSpec {
            name: spec.name.clone(),
            options,
            schema: Arc::clone(&spec.schema),
            used: used.to_vec(),
            computed: computed
                .map(|(name, expr)| (name.clone(), expr.remap(&new_position)))
                .collect(),
            watermark: watermark.map(|watermark| Watermark {
                column: new_position(watermark.column),
                ..watermark
            }),
            primary_key: spec.primary_key.iter().map(|column| new_position(*column)).collect(),
        };
        let uses_event_time = self.uses_event_time[index];
        let added = self.add(index, node, retained, Kind::Source(pruned));
        added.event_time = added.event_time.filter(|_| uses_event_time);
    }
}

/// Returns the columns that a node needs from each input to produce the columns `outputs`.
fn required_columns(plan: &Plan, node: &Node, outputs: &Columns) -> Vec<Columns> {
    let mut required = vec![Columns::new(); node.inputs.len()];
    let width = |port: usize| plan.nodes[node.inputs[port]].schema.fields().len();
    match &node.kind {
        Kind::Source(_) | Kind::Late | Kind::Rejected => {}
        // This is MATCH_RECOGNIZE, whose input has only the columns that it reads. The other kinds of `ChangelogNode`
        // are added after pruning.
        Kind::Changing(_) => required[0].extend(0..width(0)),
        Kind::Sink(_) | Kind::Union => required.iter_mut().for_each(|required| required.clone_from(outputs)),
        Kind::Filter(condition) => {
            required[0].clone_from(outputs);
            collect_columns(condition, &mut required[0]);
        }
        Kind::Project(exprs) => outputs
            .iter()
            .for_each(|column| collect_columns(&exprs[*column], &mut required[0])),
        Kind::Assign(window) => {
            required[0].extend(outputs.range(..width(0)));
            required[0].extend(window.time());
        }
        Kind::Over {
            partition,
            order,
            due,
            calls,
        } => {
            required[0].extend(outputs.range(..width(0)));
            required[0].extend(partition);
            required[0].extend(order.iter().map(|(column, _)| column));
            required[0].extend({ *due }.column().map(|column| *column));
            required[0].extend(calls.iter().flat_map(|call| call.columns()));
        }
        Kind::Unnest { column, .. } => {
            required[0].extend(outputs.range(..width(0)));
            required[0].insert(*column);
        }
        Kind::Aggregate {
            window,
            keys,
            aggregates,
            ..
        } => {
            required[0].extend(keys);
            required[0].extend(window.time());
            for aggregate in aggregates {
                required[0].extend(aggregate.argument.iter().chain(&aggregate.filter));
            }
        }
        Kind::TopN {
            partition,
            order,
            window,
            ..
        } => {
            required[0].extend(outputs.range(..width(0)));
            required[0].extend(partition);
            required[0].extend(order.iter().map(|(column, _)| column));
            required[0].extend(window.iter().flat_map(|(start, end)| [start, end]));
        }
        Kind::IntervalJoin {
            left_time, right_time, ..
        }
        | Kind::VersionJoin {
            left_time, right_time, ..
        } => {
            required[0].insert(*left_time);
            required[1].insert(*right_time);
        }
        Kind::WindowJoin {
            left_window,
            right_window,
            ..
        } => {
            required[0].extend([left_window.0, left_window.1]);
            required[1].extend([right_window.0, right_window.1]);
        }
        Kind::Latest { keys } => {
            required[0].clone_from(outputs);
            required[0].extend(keys);
        }
        Kind::Join { .. } | Kind::TableJoin { .. } => {}
    }
    if let any_join!(left_keys, right_keys, _, condition) = &node.kind {
        let mut both = outputs.clone();
        condition
            .iter()
            .for_each(|condition| collect_columns(condition, &mut both));
        required[0].extend(both.range(..width(0)));
        required[1].extend(both.range(width(0)..).map(|column| column - width(0)));
        required[0].extend(left_keys);
        required[1].extend(right_keys);
    }
    required
}
