//! The *meaning* of a node: what its rows and each of its columns are, in terms of the sources. It does not depend on
//! the names of steps, the positions of columns, or the columns that other queries use. Meanings are interned and never
//! stored, so they need no stable format.

use std::collections::HashMap;
use std::fmt::Debug;

use crate::changes;
use crate::expr::Expr;
use crate::plan::{Aggregate, Kind, Node, Plan, SourceSpec, Step, Window, any_join};

/// An interned term.
pub(super) type Id = usize;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Meaning {
    pub(super) rows: Id,
    /// Each is the value of a column in these rows.
    pub(super) columns: Vec<Id>,
}

impl Meaning {
    pub(super) fn of_columns(&self, columns: &[usize]) -> Vec<Id> {
        columns.iter().map(|column| self.columns[*column]).collect()
    }
}

/// The terms of all plans that are compared.
#[derive(Debug, Default)]
pub(super) struct Terms(HashMap<String, Id>);

impl Terms {
    /// Terms are compared as text, because a plan with a NaN is not equal to itself.
    pub(super) fn id(&mut self, term: impl Debug) -> Id {
        let next = self.0.len();
        *self.0.entry(format!("{term:?}")).or_insert(next)
    }

    pub(super) fn meanings(&mut self, plan: &Plan) -> Vec<Meaning> {
        let mut meanings: Vec<Meaning> = Vec::with_capacity(plan.nodes.len());
        for node in &plan.nodes {
            let inputs: Vec<&Meaning> = node.inputs.iter().map(|input| &meanings[*input]).collect();
            let mut meaning = match &node.kind {
                Kind::Late => Meaning {
                    rows: self.id(("late", inputs[0].rows)),
                    columns: meanings[plan.nodes[node.inputs[0]].inputs[0]].columns.clone(),
                },
                Kind::Rejected => self.computed(("rejected", &plan.nodes[node.inputs[0]].name)),
                _ => self.node(plan, node, &inputs),
            };
            // The remaining columns are those that the node computes.
            for (number, field) in node.schema.fields().iter().skip(meaning.columns.len()).enumerate() {
                meaning.columns.push(match field.name() == changes::OPERATION {
                    true => self.id("operation"),
                    false => self.id((meaning.rows, number, field.data_type())),
                });
            }
            meanings.push(meaning);
        }
        meanings
    }

    fn node(&mut self, plan: &Plan, node: &Node, inputs: &[&Meaning]) -> Meaning {
        let none = Meaning::default();
        let input = inputs.first().copied().unwrap_or(&none);
        match &node.kind {
            Kind::Source(spec) => self.source(spec, node),
            Kind::Filter(condition) => {
                let condition = self.expr(condition, &input.columns);
                self.selection(("filter", condition), input, input.columns.clone())
            }
            Kind::Project(exprs) => Meaning {
                rows: input.rows,
                columns: exprs.iter().map(|expr| self.expr(expr, &input.columns)).collect(),
            },
            Kind::Assign(window) => self.selection(("assign", resolved(*window, input)), input, input.columns.clone()),
            Kind::Unnest {
                column,
                kept,
                outer,
                number,
            } => self.selection(
                ("unnest", input.columns[*column], outer, number),
                input,
                input.of_columns(kept),
            ),
            Kind::Union => {
                let width = changes::without(&node.schema).fields().len();
                let column = |column: usize| inputs.iter().map(|input| input.columns[column]).collect::<Vec<_>>();
                Meaning {
                    rows: self.id(("union", inputs.iter().map(|input| input.rows).collect::<Vec<_>>())),
                    columns: (0..width).map(|index| self.id(column(index))).collect(),
                }
            }
            // The lateness and the state TTL may change without affecting the state.
            Kind::Aggregate {
                window,
                keys,
                aggregates,
                ..
            } => self.group(("aggregate", resolved(*window, input)), keys, aggregates, input),
            Kind::Latest { keys } => {
                let width = node.schema.fields().len();
                self.selection(
                    ("final rows", input.of_columns(keys)),
                    input,
                    input.columns[..width].to_vec(),
                )
            }
            any_join!(left, right, outer, condition) => {
                let at = |side: usize, column: &usize| inputs[side].columns[*column];
                let bounds = match &node.kind {
                    Kind::IntervalJoin {
                        left_time,
                        right_time,
                        lower_ms,
                        upper_ms,
                        ..
                    } => self.id((at(0, left_time), at(1, right_time), lower_ms, upper_ms)),
                    Kind::VersionJoin {
                        left_time, right_time, ..
                    } => self.id((at(0, left_time), at(1, right_time))),
                    Kind::WindowJoin {
                        left_window: left,
                        right_window: right,
                        ..
                    } => self.id([at(0, &left.0), at(0, &left.1), at(1, &right.0), at(1, &right.1)]),
                    kind => self.id(std::mem::discriminant(kind)),
                };
                self.join(plan, node, inputs, [left, right], (bounds, outer), condition.as_ref())
            }
            Kind::Changing(changing) => match &changing.step {
                Step::Group { keys, aggregates, all } => self.group(("group", all), keys, aggregates, input),
                Step::Latest { keys } => {
                    self.selection(("latest", input.of_columns(keys)), input, input.columns.clone())
                }
                Step::First { keys, columns, number } => self.selection(
                    ("first", input.of_columns(keys), number),
                    input,
                    input.of_columns(columns),
                ),
                Step::Join {
                    left_keys,
                    right_keys,
                    outer,
                    condition,
                } => self.join(plan, node, inputs, [left_keys, right_keys], outer, condition.as_ref()),
                Step::BoundedJoin {
                    keys: [left, right],
                    bounded,
                    outer,
                    condition,
                } => self.join(plan, node, inputs, [left, right], (bounded, outer), condition.as_ref()),
                Step::Deliver { .. } | Step::Deletions => input.clone(),
                step @ (Step::Top { .. } | Step::Settle | Step::Pattern(_)) => self.computed((step, input)),
            },
            // Ties are broken by all columns, so these nodes depend on the positions too.
            Kind::TopN { .. } => self.computed((&node.kind, input)),
            Kind::Over { .. } => self.computed((&node.kind, crate::plan::OverSettings::of(node).limit, input)),
            Kind::Sink(_) | Kind::Late | Kind::Rejected => self.computed(&node.name),
        }
    }

    /// Rows whose columns are all new.
    fn computed(&mut self, term: impl Debug) -> Meaning {
        let (rows, columns) = (self.id(term), Vec::new());
        Meaning { rows, columns }
    }

    /// Rows that derive from those of `input`, and begin with some of its columns.
    fn selection(&mut self, term: impl Debug, input: &Meaning, columns: Vec<Id>) -> Meaning {
        let rows = self.id((term, input.rows));
        Meaning { rows, columns }
    }

    fn source(&mut self, spec: &SourceSpec, node: &Node) -> Meaning {
        let fields = spec.used.iter().map(|column| spec.schema.field(*column));
        let mut columns: Vec<Id> = fields.map(|field| self.id((field.name(), field.data_type()))).collect();
        for (_, expr) in &spec.computed {
            columns.push(self.expr(expr, &columns));
        }
        let key: Vec<Id> = spec.primary_key.iter().map(|column| columns[*column]).collect();
        let rows = self.id(("source", &node.name, key));
        Meaning { rows, columns }
    }

    fn group(&mut self, term: impl Debug, keys: &[usize], aggregates: &[Aggregate], input: &Meaning) -> Meaning {
        let resolved = aggregates.iter().map(|aggregate| Aggregate {
            argument: aggregate.argument.map(|column| input.columns[column]),
            filter: aggregate.filter.map(|column| input.columns[column]),
            ..aggregate.clone()
        });
        self.computed((term, input.rows, input.of_columns(keys), resolved.collect::<Vec<_>>()))
    }

    fn join(
        &mut self,
        plan: &Plan,
        node: &Node,
        inputs: &[&Meaning],
        keys: [&Vec<usize>; 2],
        term: impl Debug,
        condition: Option<&Expr>,
    ) -> Meaning {
        let mut columns = Vec::new();
        for (side, input) in inputs.iter().enumerate() {
            let width = changes::without(&plan.nodes[node.inputs[side]].schema).fields().len();
            columns.extend(
                input.columns[..width]
                    .iter()
                    .map(|column| self.id(("side", side, column))),
            );
        }
        let sides = [0, 1].map(|side| (inputs[side].rows, inputs[side].of_columns(keys[side])));
        let condition = condition.map(|condition| self.expr(condition, &columns));
        let rows = self.id(("join", term, sides, condition));
        Meaning { rows, columns }
    }

    fn expr(&mut self, expr: &Expr, columns: &[Id]) -> Id {
        if let Some(column) = expr.as_column() {
            return columns[column];
        }
        let arguments = expr.arguments().iter().map(|argument| self.expr(argument, columns));
        let arguments: Vec<Id> = arguments.collect();
        let function = expr.as_call().map(|(function, _)| function);
        self.id((function, expr.as_literal(), arguments, expr.data_type()))
    }
}

/// Returns the window with the meaning of its time column instead of the index.
fn resolved(mut window: Window, input: &Meaning) -> Window {
    window
        .time_mut()
        .into_iter()
        .for_each(|time| *time = input.columns[*time]);
    window
}
