//! Lowering (translation of plan nodes to dataflow operators) of the nodes that produce or consume changelogs.

use std::sync::Arc;

use super::Lowering;
use crate::batch::{Schema, SchemaRef};
use crate::changes;
use crate::connect::{self, ChangelogMode};
use crate::dataflow::Route;
use crate::key;
use crate::operators::Operator;
use crate::operators::aggregate::updating::UpdatingAggregate;
use crate::operators::consolidate::{AdjacentConsolidator, BufferedConsolidator};
use crate::operators::deduplicate::FirstRows;
use crate::operators::final_rows::FinalRows;
use crate::operators::join::deferred::DeferredJoin;
use crate::operators::join::stream::StreamJoin;
use crate::operators::join::updating::UpdatingJoin;
use crate::operators::pattern::{Expressions, PatternMatcher};
use crate::operators::top::updating::{TopSelection, UpdatingTop};
use crate::operators::upsert::UpsertMaterializer;
use crate::plan::{ChangelogNode, Kind, Node, Step};

/// Returns the partitioning columns that send equal rows to the same worker.
fn all_hashable_columns(schema: &Schema) -> Vec<usize> {
    let fields = schema.fields().iter().enumerate();
    let fields = fields.filter(|(_, field)| field.name() != changes::OPERATION && key::can_be_key(field.data_type()));
    fields.map(|(column, _)| column).collect()
}

impl Lowering<'_> {
    pub(super) fn changelog_node(&mut self, index: usize, node: &Node, changing: &ChangelogNode) {
        let input: Vec<SchemaRef> = node
            .inputs
            .iter()
            .map(|input| Arc::clone(&self.plan.nodes[*input].schema))
            .collect();
        let (schema, ttl_ms) = (Arc::clone(&node.schema), changing.ttl_ms);
        let (operator, route): (Box<dyn Operator>, Vec<usize>) = match &changing.step {
            Step::Group { keys, aggregates, all } => {
                let group = UpdatingAggregate::new(&input[0], schema, keys, aggregates, *all, ttl_ms);
                (Box::new(group), keys.clone())
            }
            Step::Top {
                partition,
                order,
                n,
                number,
            } => {
                let selection = TopSelection::First(*n);
                let top = UpdatingTop::new(&input[0], schema, partition, order, selection, *number, ttl_ms);
                (Box::new(top), partition.clone())
            }
            Step::Latest { keys } => (Box::new(UpsertMaterializer::new(schema, keys)), keys.clone()),
            Step::First { keys, columns, number } => {
                let first = FirstRows::new(&input[0], schema, keys, columns.clone(), *number, ttl_ms);
                (Box::new(first), keys.clone())
            }
            Step::Join {
                left_keys,
                right_keys,
                outer,
                condition,
            } => {
                let spec = self.join_spec(node, [left_keys, right_keys], *outer, condition.as_ref());
                // The state TTL does not apply to a changelog input, because the upstream node retracts expired rows.
                let ttl_ms = [0, 1].map(|side| ttl_ms.filter(|_| !changes::has_operation_column(&input[side])));
                let join = Box::new(UpdatingJoin::new(&spec, ttl_ms));
                return self.vertex(index, node, spec.keys.map(Route::ByKey).into(), join, &[]);
            }
            Step::BoundedJoin {
                keys,
                bounded,
                outer,
                condition,
            } => {
                let spec = self.join_spec(node, [&keys[0], &keys[1]], *outer, condition.as_ref());
                let join = StreamJoin::with_bounded(&spec, *bounded);
                let join: Box<dyn Operator> = match *bounded == [true; 2] && !keys[0].is_empty() {
                    true => Box::new(DeferredJoin::new(join)),
                    false => Box::new(join),
                };
                return self.vertex(index, node, spec.keys.map(Route::ByKey).into(), join, &[]);
            }
            // `Deliver` consolidates a changelog to its net changes for a sink.
            Step::Deliver {
                keys: Some(keys),
                in_order: true,
            } => return self.stateless(index, node, Box::new(AdjacentConsolidator::new(&schema, keys))),
            Step::Deliver { keys, .. } => {
                let route = keys.clone().unwrap_or_else(|| all_hashable_columns(&schema));
                let allows_duplicates = self.plan.nodes.iter().any(|consumer| match &consumer.kind {
                    Kind::Sink(spec) if consumer.inputs.contains(&index) => {
                        matches!(connect::accepts(&spec.schema, &spec.options), ChangelogMode::Changes)
                    }
                    _ => false,
                });
                let consolidator = BufferedConsolidator::new(&schema, keys.as_deref());
                (Box::new(consolidator.allowing_duplicates(allows_duplicates)), route)
            }
            // `Settle` reduces a changelog to its final rows, at the end of the input.
            Step::Settle => {
                let route = all_hashable_columns(&schema);
                (Box::new(FinalRows::new(schema, route.clone())), route)
            }
            Step::Pattern(pattern) => {
                let (keys, rules) = (&pattern.partition, pattern.rules.clone());
                let expressions = Expressions::new(&input[0], schema, pattern);
                let matcher = PatternMatcher::new(&input[0], keys, pattern.time, rules, expressions, ttl_ms);
                (Box::new(matcher), keys.clone())
            }
            Step::Deletions => return self.deletions(index, node),
        };
        self.keyed(index, node, &route, operator);
    }
}
