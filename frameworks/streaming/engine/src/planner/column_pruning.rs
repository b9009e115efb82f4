//! Column pruning, after merging duplicate nodes and predicate pushdown: sources read, and joins store, only the
//! columns that are used.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::predicate_pushdown::push;
use crate::batch::{Field, Schema, SchemaRef};
use crate::expr::Expr;
use crate::plan::{Aggregate, Kind, Node, Plan, SourceSpec, Watermark, Window, any_join};

/// Optimizes a plan. `roots` are the nodes whose output is needed besides the sinks; their new indexes are returned.
pub(super) fn trim(mut plan: Plan, roots: &[usize]) -> (Plan, Vec<usize>) {
    let mut roots: BTreeSet<usize> = roots.iter().copied().collect();
    merge(&mut plan, &roots);
    let plan = push(plan, &mut roots);
    let mut pruning = Pruning::new(&plan, &roots);
    for place in 0..plan.nodes.len() {
        if pruning.wanted[place] {
            pruning.node(&plan, place);
        }
    }
    let roots = roots.iter().map(|root| pruning.places[*root]).collect();
    (Plan { nodes: pruning.nodes }, roots)
}

/// Merges identical nodes of one statement. Nodes of different statements stay separate, so that changing one statement
/// does not affect the state of the others.
fn merge(plan: &mut Plan, roots: &BTreeSet<usize>) {
    let statement = |node: &Node| node.name.split('.').next().map(str::to_owned);
    for place in 0..plan.nodes.len() {
        let node = &plan.nodes[place];
        let fixed = matches!(node.kind, Kind::Source(_) | Kind::Sink(_) | Kind::Late | Kind::Rejected)
            || matches!(node.kind, Kind::Aggregate { late: true, .. });
        if fixed || roots.contains(&place) {
            continue;
        }
        let written = plan
            .nodes
            .iter()
            .any(|user| matches!(user.kind, Kind::Sink(_)) && user.inputs.contains(&place));
        let same = plan.nodes[..place].iter().position(|other| {
            other.inputs == node.inputs
                && other.kind == node.kind
                && statement(other) == statement(node)
                && (!written || other.schema == node.schema)
        });
        if let Some(same) = same {
            for user in &mut plan.nodes {
                user.inputs
                    .iter_mut()
                    .filter(|input| **input == place)
                    .for_each(|input| *input = same);
            }
        }
    }
}

type Columns = BTreeSet<usize>;

struct Pruning {
    /// The columns of each node that are used.
    needs: Vec<Columns>,
    /// True for each node whose output is used at all.
    wanted: Vec<bool>,
    /// True for each node whose event time is used downstream.
    timed: Vec<bool>,
    /// The new plan.
    nodes: Vec<Node>,
    /// The new index of each node.
    places: Vec<usize>,
    /// The remaining columns of each node, in order.
    left: Vec<Vec<usize>>,
}

fn columns_of(expr: &Expr, columns: &mut Columns) {
    expr.each_column(&mut |column| {
        columns.insert(column);
    });
}

fn index_of(columns: &[usize], column: usize) -> usize {
    columns.iter().position(|known| *known == column).unwrap_or(0)
}

fn chosen(node: &Node, columns: &[usize]) -> SchemaRef {
    let fields = columns.iter().map(|column| Arc::clone(&node.schema.fields()[*column]));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

impl Pruning {
    fn new(plan: &Plan, roots: &BTreeSet<usize>) -> Pruning {
        let count = plan.nodes.len();
        let mut pruning = Pruning {
            needs: vec![Columns::new(); count],
            wanted: vec![false; count],
            timed: vec![false; count],
            nodes: Vec::new(),
            places: vec![0; count],
            left: vec![Vec::new(); count],
        };
        for (place, node) in plan.nodes.iter().enumerate().rev() {
            if matches!(node.kind, Kind::Sink(_)) || roots.contains(&place) {
                pruning.wanted[place] = true;
                pruning.needs[place] = (0..node.schema.fields().len()).collect();
            }
            if pruning.wanted[place] {
                pruning.inputs(plan, place);
            }
        }
        pruning
    }

    /// Propagates the requirements of a node to its inputs.
    fn inputs(&mut self, plan: &Plan, place: usize) {
        let node = &plan.nodes[place];
        if let (true, Some(time)) = (self.timed[place], node.event_time) {
            self.needs[place].insert(time);
        }
        let own = self.needs[place].clone();
        let timed = self.timed[place]
            || match &node.kind {
                Kind::Aggregate { window, .. } => window.time().is_some(),
                Kind::IntervalJoin { .. } | Kind::WindowJoin { .. } | Kind::VersionJoin { .. } => true,
                Kind::TopN { window, .. } => window.is_some(),
                Kind::Over { due, .. } => { *due }.column().is_some(),
                _ => false,
            };
        let needs = needs_of(plan, node, &own);
        for (port, (&input, needs)) in node.inputs.iter().zip(needs).enumerate() {
            self.wanted[input] = true;
            let aside = match node.kind {
                Kind::Late | Kind::Rejected => true,
                // A stream does not wait for the table that it is joined with.
                Kind::TableJoin { .. } | Kind::VersionJoin { .. } => port == 1,
                _ => false,
            };
            self.timed[input] |= timed && !aside;
            self.needs[input].extend(needs);
        }
        // Late rows have the columns of the aggregate's input.
        if let Kind::Late = node.kind {
            let aggregate = node.inputs[0];
            let input = plan.nodes[aggregate].inputs[0];
            self.needs[input].extend(own);
        }
    }

    fn moved(&self, node: usize, column: usize) -> usize {
        index_of(&self.left[node], column)
    }

    fn add(&mut self, place: usize, old: &Node, schema: SchemaRef, left: Vec<usize>, kind: Kind) {
        let event_time = old
            .event_time
            .and_then(|time| left.iter().position(|column| *column == time));
        let inputs = old.inputs.iter().map(|input| self.places[*input]).collect();
        self.nodes.push(Node {
            name: old.name.clone(),
            inputs,
            schema,
            event_time,
            kind,
        });
        self.places[place] = self.nodes.len() - 1;
        self.left[place] = left;
    }

    fn node(&mut self, plan: &Plan, place: usize) {
        let node = &plan.nodes[place];
        let Some(&first) = node.inputs.first() else {
            return self.source(place, node);
        };
        let expr = |pruning: &Pruning, expr: &Expr| expr.moved(&|column| pruning.moved(first, column));
        let window = |pruning: &Pruning, mut window: Window| {
            if let Some(time) = window.time_mut() {
                *time = pruning.moved(first, *time);
            }
            window
        };
        match &node.kind {
            Kind::Source(_) | Kind::Changing(_) => {
                unreachable!("a source has no inputs, and changelog nodes are added later")
            }
            Kind::Sink(_) | Kind::Rejected => {
                let all = (0..node.schema.fields().len()).collect();
                self.add(place, node, Arc::clone(&node.schema), all, node.kind.clone());
            }
            Kind::Filter(condition) => {
                let left = self.left[first].clone();
                let kind = Kind::Filter(expr(self, condition));
                self.add(place, node, chosen(node, &left), left, kind);
            }
            Kind::Late => {
                let input = plan.nodes[first].inputs[0];
                let left = self.left[input].clone();
                self.add(place, node, chosen(node, &left), left, Kind::Late);
            }
            Kind::Project(exprs) => {
                let left: Vec<usize> = self.needs[place].iter().copied().collect();
                let kept = left.iter().map(|column| expr(self, &exprs[*column])).collect();
                self.add(place, node, chosen(node, &left), left, Kind::Project(kept));
            }
            Kind::Assign(of) => {
                let count = node.schema.fields().len();
                let mut left = self.left[first].clone();
                left.extend([count - 2, count - 1]);
                let kind = Kind::Assign(window(self, *of));
                self.add(place, node, chosen(node, &left), left, kind);
            }
            Kind::Unnest {
                column, outer, number, ..
            } => {
                // Drop unused columns: the array would otherwise be copied once for each element.
                let width = plan.nodes[first].schema.fields().len();
                let kept = self.needs[place].iter().copied().filter(|column| *column < width);
                let mut left: Vec<usize> = kept.collect();
                let kept = left.iter().map(|column| self.moved(first, *column)).collect();
                left.extend(width..node.schema.fields().len());
                let kind = Kind::Unnest {
                    column: self.moved(first, *column),
                    kept,
                    outer: *outer,
                    number: *number,
                };
                self.add(place, node, chosen(node, &left), left, kind);
            }
            Kind::Aggregate {
                window: of,
                keys,
                aggregates,
                lateness_ms,
                late,
            } => {
                let kind = Kind::Aggregate {
                    window: window(self, *of),
                    keys: keys.iter().map(|key| self.moved(first, *key)).collect(),
                    aggregates: aggregates
                        .iter()
                        .map(|aggregate| self.aggregate(first, aggregate))
                        .collect(),
                    lateness_ms: *lateness_ms,
                    late: *late,
                };
                let all = (0..node.schema.fields().len()).collect();
                self.add(place, node, Arc::clone(&node.schema), all, kind);
            }
            Kind::Union => {
                let wanted: Vec<usize> = self.needs[place].iter().copied().collect();
                let inputs = node
                    .inputs
                    .iter()
                    .map(|input| self.narrow(plan, *input, &wanted, node))
                    .collect();
                self.add(place, node, chosen(node, &wanted), wanted, Kind::Union);
                self.nodes.last_mut().expect("a node was just added").inputs = inputs;
            }
            Kind::TopN { .. } | Kind::Over { .. } | Kind::Latest { .. } => self.keyed(plan, place, node),
            any_join!(_, _, _, _) => self.join(plan, place, node),
        }
    }

    fn aggregate(&self, input: usize, aggregate: &Aggregate) -> Aggregate {
        Aggregate {
            argument: aggregate.argument.map(|column| self.moved(input, column)),
            filter: aggregate.filter.map(|column| self.moved(input, column)),
            ..aggregate.clone()
        }
    }

    /// Returns a node with exactly these columns of an input, adding a projection if necessary.
    fn narrow(&mut self, plan: &Plan, input: usize, wanted: &[usize], user: &Node) -> usize {
        if self.left[input] == wanted {
            return self.places[input];
        }
        let place = self.places[input];
        let schema = Arc::clone(&self.nodes[place].schema);
        let exprs: Vec<Expr> = wanted
            .iter()
            .map(|column| Expr::column(&schema, self.moved(input, *column)))
            .collect();
        let fields: Vec<Field> = wanted
            .iter()
            .map(|column| schema.field(self.moved(input, *column)).clone())
            .collect();
        let event_time = plan.nodes[input].event_time;
        let port = index_of(&user.inputs, input);
        let mut name = format!("{}.{}", user.name, ["left", "right"].get(port).unwrap_or(&"more"));
        while self.nodes.iter().any(|node| node.name == name) {
            name.push('+');
        }
        self.nodes.push(Node {
            name,
            inputs: vec![place],
            schema: Arc::new(Schema::new(fields)),
            event_time: event_time.and_then(|time| wanted.iter().position(|column| *column == time)),
            kind: Kind::Project(exprs),
        });
        self.nodes.len() - 1
    }

    /// Prunes a node that stores its input rows, which are narrowed first.
    fn keyed(&mut self, plan: &Plan, place: usize, node: &Node) {
        let input = node.inputs[0];
        let mut left: Vec<usize> = needs_of(plan, node, &self.needs[place]).remove(0).into_iter().collect();
        let narrow = self.narrow(plan, input, &left, node);
        let at = |column: usize| index_of(&left, column);
        let remap = |column: &mut usize| *column = at(*column);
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
                *window = window.map(|(start, end)| (at(start), at(end)));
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
                *calls = calls.iter().map(|call| call.moved(&at)).collect();
                width - plan.nodes[input].schema.fields().len()
            }
            Kind::Latest { keys } => {
                keys.iter_mut().for_each(remap);
                0
            }
            _ => 0,
        };
        left.extend(width - appended..width);
        self.add(place, node, chosen(node, &left), left, kind);
        self.nodes.last_mut().expect("a node was just added").inputs = vec![narrow];
    }

    fn join(&mut self, plan: &Plan, place: usize, node: &Node) {
        let first = plan.nodes[node.inputs[0]].schema.fields().len();
        let needs = needs_of(plan, node, &self.needs[place]);
        let sides: Vec<Vec<usize>> = needs.into_iter().map(|needs| needs.into_iter().collect()).collect();
        let inputs = vec![
            self.narrow(plan, node.inputs[0], &sides[0], node),
            self.narrow(plan, node.inputs[1], &sides[1], node),
        ];
        let left: Vec<usize> = sides[0]
            .iter()
            .copied()
            .chain(sides[1].iter().map(|column| column + first))
            .collect();
        let at = |side: usize, column: usize| index_of(&sides[side], column);
        let all =
            |side: usize, columns: &mut Vec<usize>| columns.iter_mut().for_each(|column| *column = at(side, *column));
        let mut kind = node.kind.clone();
        match &mut kind {
            Kind::IntervalJoin {
                left_time, right_time, ..
            }
            | Kind::VersionJoin {
                left_time, right_time, ..
            } => (*left_time, *right_time) = (at(0, *left_time), at(1, *right_time)),
            Kind::WindowJoin {
                left_window,
                right_window,
                ..
            } => {
                *left_window = (at(0, left_window.0), at(0, left_window.1));
                *right_window = (at(1, right_window.0), at(1, right_window.1));
            }
            _ => {}
        }
        if let any_join!(left_keys, right_keys, _, condition) = &mut kind {
            all(0, left_keys);
            all(1, right_keys);
            let moved = |column: usize| index_of(&left, column);
            *condition = condition.as_ref().map(|condition| condition.moved(&moved));
        }
        self.add(place, node, chosen(node, &left), left, kind);
        self.nodes.last_mut().expect("a node was just added").inputs = inputs;
    }

    fn source(&mut self, place: usize, node: &Node) {
        let Kind::Source(spec) = &node.kind else { return };
        let plain = spec.schema.fields().len();
        let watermark = spec.watermark.filter(|_| self.timed[place]);
        let mut needs = self.needs[place].clone();
        needs.extend(watermark.map(|watermark| watermark.column));
        needs.extend(&spec.primary_key);
        for (number, (_, expr)) in spec.computed.iter().enumerate().rev() {
            if needs.contains(&(plain + number)) {
                columns_of(expr, &mut needs);
            }
        }
        // Keep one column, of fixed width if possible, so that rows can still be counted.
        if needs.iter().all(|column| *column >= plain) {
            let small = spec
                .schema
                .fields()
                .iter()
                .position(|field| field.data_type().primitive_width().is_some());
            needs.insert(small.unwrap_or(0));
        }
        let left: Vec<usize> = needs.into_iter().collect();
        let at = |column: usize| index_of(&left, column);
        let computed = spec
            .computed
            .iter()
            .enumerate()
            .filter(|(number, _)| left.contains(&(plain + number)));
        let mut options = spec.options.clone();
        for (column, field) in spec.schema.fields().iter().enumerate() {
            if !left.contains(&column) {
                // Drop the generator options of a pruned column.
                let prefix = format!("fields.{}.", field.name());
                options.retain(|key, _| !key.starts_with(&prefix));
            }
        }
        let trimmed = SourceSpec {
            name: spec.name.clone(),
            options,
            schema: Arc::clone(&spec.schema),
            used: left.iter().copied().filter(|column| *column < plain).collect(),
            computed: computed
                .map(|(_, (name, expr))| (name.clone(), expr.moved(&at)))
                .collect(),
            watermark: watermark.map(|watermark| Watermark {
                column: at(watermark.column),
                ..watermark
            }),
            primary_key: spec.primary_key.iter().map(|column| at(*column)).collect(),
        };
        self.add(place, node, chosen(node, &left), left, Kind::Source(trimmed));
        if !self.timed[place] {
            self.nodes.last_mut().expect("a node was just added").event_time = None;
        }
    }
}

/// Returns the columns that a node needs from each input to produce the columns `own`.
fn needs_of(plan: &Plan, node: &Node, own: &Columns) -> Vec<Columns> {
    let mut needs = vec![Columns::new(); node.inputs.len()];
    let width = |port: usize| plan.nodes[node.inputs[port]].schema.fields().len();
    match &node.kind {
        Kind::Source(_) | Kind::Late | Kind::Rejected | Kind::Changing(_) => {}
        Kind::Sink(_) | Kind::Union => needs.iter_mut().for_each(|needs| needs.clone_from(own)),
        Kind::Filter(condition) => {
            needs[0].clone_from(own);
            columns_of(condition, &mut needs[0]);
        }
        Kind::Project(exprs) => own.iter().for_each(|column| columns_of(&exprs[*column], &mut needs[0])),
        Kind::Assign(window) => {
            needs[0].extend(own.iter().filter(|column| **column < width(0)));
            needs[0].extend(window.time());
        }
        Kind::Over {
            partition,
            order,
            due,
            calls,
        } => {
            needs[0].extend(own.iter().filter(|column| **column < width(0)));
            needs[0].extend(partition);
            needs[0].extend(order.iter().map(|(column, _)| column));
            needs[0].extend({ *due }.column().map(|column| *column));
            needs[0].extend(calls.iter().flat_map(|call| call.columns()));
        }
        Kind::Unnest { column, .. } => {
            needs[0].extend(own.iter().filter(|column| **column < width(0)));
            needs[0].insert(*column);
        }
        Kind::Aggregate {
            window,
            keys,
            aggregates,
            ..
        } => {
            needs[0].extend(keys);
            needs[0].extend(window.time());
            for aggregate in aggregates {
                needs[0].extend(aggregate.argument.iter().chain(&aggregate.filter));
            }
        }
        Kind::TopN {
            partition,
            order,
            window,
            ..
        } => {
            needs[0].extend(own.iter().filter(|column| **column < width(0)));
            needs[0].extend(partition);
            needs[0].extend(order.iter().map(|(column, _)| column));
            needs[0].extend(window.iter().flat_map(|(start, end)| [start, end]));
        }
        Kind::IntervalJoin {
            left_time, right_time, ..
        }
        | Kind::VersionJoin {
            left_time, right_time, ..
        } => {
            needs[0].insert(*left_time);
            needs[1].insert(*right_time);
        }
        Kind::WindowJoin {
            left_window,
            right_window,
            ..
        } => {
            needs[0].extend([left_window.0, left_window.1]);
            needs[1].extend([right_window.0, right_window.1]);
        }
        Kind::Latest { keys } => {
            needs[0].clone_from(own);
            needs[0].extend(keys);
        }
        Kind::Join { .. } | Kind::TableJoin { .. } => {}
    }
    if let any_join!(left_keys, right_keys, _, condition) = &node.kind {
        let mut both = own.clone();
        condition.iter().for_each(|condition| columns_of(condition, &mut both));
        let first = width(0);
        needs[0].extend(both.iter().filter(|column| **column < first));
        needs[1].extend(
            both.iter()
                .filter(|column| **column >= first)
                .map(|column| column - first),
        );
        needs[0].extend(left_keys);
        needs[1].extend(right_keys);
    }
    needs
}
