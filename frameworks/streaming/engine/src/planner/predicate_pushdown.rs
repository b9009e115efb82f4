//! Predicate pushdown: filters move towards the sources, so that unwanted rows are not joined, grouped or sent to other workers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::builder::{all, conjuncts};
use super::relation::uses;
use super::volatile::{is_random, is_volatile};
use crate::expr::{Expr, compat};
use crate::plan::{JoinKind, Kind, Node, Plan};

/// Limit on the expression nodes of a pushed condition. Each projection that is inlined into it can double its size.
const INLINED_NODES_MAX: usize = 1_000;

/// Pushes the filters of a plan down. This renumbers the nodes, so the node indexes in `roots` are updated.
pub(super) fn push(plan: Plan, roots: &mut BTreeSet<usize>) -> Plan {
    let mut pushdown = Pushdown { nodes: plan.nodes };
    let mut index = 0;
    // A pushed filter is appended as a new node, so the loop reaches it later and pushes it further.
    while index < pushdown.nodes.len() {
        pushdown.filter(index);
        index += 1;
    }
    pushdown.into_sorted_plan(roots)
}

struct Pushdown {
    nodes: Vec<Node>,
}

/// The conditions that are pushed to one input, over that input's columns.
struct PushedConditions {
    port: usize,
    conditions: Vec<Expr>,
}

impl Pushdown {
    fn filter(&mut self, index: usize) {
        let Kind::Filter(condition) = &self.nodes[index].kind else {
            return;
        };
        let input = self.nodes[index].inputs[0];
        let consumers = self
            .nodes
            .iter()
            .flat_map(|node| &node.inputs)
            .filter(|consumer| **consumer == input);
        if consumers.count() > 1 {
            return;
        }
        let mut conditions = Vec::new();
        conjuncts(condition.clone(), &mut conditions);
        let mut per_input: Vec<PushedConditions> = (0..self.nodes[input].inputs.len())
            .map(|port| PushedConditions {
                port,
                conditions: Vec::new(),
            })
            .collect();
        let mut remaining = Vec::new();
        for condition in conditions {
            let pushed = self.rewrite_for_inputs(input, &condition);
            if pushed.is_empty() {
                remaining.push(condition);
            }
            for (port, condition) in pushed {
                per_input[port].conditions.push(condition);
            }
        }
        for PushedConditions { port, conditions } in per_input {
            self.add_filter(index, input, port, conditions);
        }
        match all(remaining) {
            Some(condition) => self.nodes[index].kind = Kind::Filter(condition),
            None => {
                let consumers = self.nodes.iter_mut().flat_map(|node| &mut node.inputs);
                consumers
                    .filter(|consumer| **consumer == index)
                    .for_each(|consumer| *consumer = input);
            }
        }
    }

    /// Inserts a filter before input `port` of `node`. The new node is named after the node `filter`.
    fn add_filter(&mut self, filter: usize, node: usize, port: usize, conditions: Vec<Expr>) {
        let mut parts = Vec::new();
        conditions
            .into_iter()
            .for_each(|condition| conjuncts(condition, &mut parts));
        let Some(condition) = all(parts) else { return };
        let input = self.nodes[node].inputs[port];
        let mut name = format!("{}.{}", self.nodes[filter].name, port + 1);
        while self.nodes.iter().any(|node| node.name == name) {
            name.push('+');
        }
        self.nodes.push(Node {
            name,
            inputs: vec![input],
            schema: Arc::clone(&self.nodes[input].schema),
            event_time: self.nodes[input].event_time,
            kind: Kind::Filter(condition),
        });
        self.nodes[node].inputs[port] = self.nodes.len() - 1;
    }

    /// Rewrites a condition on a node's output to equivalent conditions on its inputs. Empty if that is not possible.
    fn rewrite_for_inputs(&self, index: usize, condition: &Expr) -> Vec<(usize, Expr)> {
        let node = &self.nodes[index];
        let uses_only = |columns: &dyn Fn(usize) -> bool| !uses(condition, |column| !columns(column));
        let width = |port: usize| self.nodes[node.inputs[port]].schema.fields().len();
        // Do not push down a condition that calls RAND() or UUID(), because it would sample different rows. Nor push
        // one that reads a column computed by RAND(), UUID() or NOW(), because that would evaluate the call twice.
        let is_volatile = |column: usize| matches!(&node.kind, Kind::Project(exprs) if is_volatile(&exprs[column]));
        if (is_random(condition) || uses(condition, is_volatile)) && !compat::is_version_1() {
            return Vec::new();
        }
        let outer = match &node.kind {
            Kind::Project(exprs) => {
                let inlined = condition.transform(&mut |expr| exprs.get(expr.as_column()?).cloned());
                let fits = inlined.size() <= condition.size().max(INLINED_NODES_MAX);
                return if fits { vec![(0, inlined)] } else { Vec::new() };
            }
            Kind::Union => return (0..node.inputs.len()).map(|port| (port, condition.clone())).collect(),
            Kind::Assign(_) | Kind::Unnest { .. } if uses_only(&|column| column < width(0)) => {
                return vec![(0, condition.clone())];
            }
            Kind::TopN { partition, .. } if uses_only(&|column| partition.contains(&column)) => {
                return vec![(0, condition.clone())];
            }
            Kind::Over { partition, .. } if uses_only(&|column| partition.contains(&column)) => {
                return vec![(0, condition.clone())];
            }
            Kind::Latest { keys } if uses_only(&|column| keys.contains(&column)) => {
                return vec![(0, condition.clone())];
            }
            // A constant condition must stay above the aggregate, which may emit a row for empty input.
            Kind::Aggregate { keys, late: false, .. }
                if uses_only(&|column| column < keys.len()) && uses(condition, |_| true) =>
            {
                return vec![(0, condition.remap(&|column| keys[column]))];
            }
            Kind::IntervalJoin { outer, .. }
            | Kind::WindowJoin { outer, .. }
            | Kind::VersionJoin { outer, .. }
            | Kind::TableJoin { outer, .. }
            | Kind::Join { outer, .. } => *outer,
            _ => return Vec::new(),
        };
        let left_width = width(0);
        let is_lookup = matches!(node.kind, Kind::TableJoin { .. } | Kind::VersionJoin { .. });
        if uses_only(&|column| column < left_width) && matches!(outer, JoinKind::Inner | JoinKind::Left) {
            vec![(0, condition.clone())]
        } else if uses_only(&|column| column >= left_width)
            && matches!(outer, JoinKind::Inner | JoinKind::Right)
            && !is_lookup
        {
            vec![(1, condition.remap(&|column| column - left_width))]
        } else {
            Vec::new()
        }
    }

    fn into_sorted_plan(self, roots: &mut BTreeSet<usize>) -> Plan {
        let mut indices = vec![None; self.nodes.len()];
        let mut nodes = Vec::with_capacity(self.nodes.len());
        for index in 0..self.nodes.len() {
            self.visit(index, &mut indices, &mut nodes);
        }
        *roots = roots.iter().filter_map(|root| indices[*root]).collect();
        Plan { nodes }
    }

    fn visit(&self, index: usize, indices: &mut [Option<usize>], nodes: &mut Vec<Node>) -> usize {
        if let Some(new_index) = indices[index] {
            return new_index;
        }
        let mut node = self.nodes[index].clone();
        for input in &mut node.inputs {
            *input = self.visit(*input, indices, nodes);
        }
        nodes.push(node);
        indices[index] = Some(nodes.len() - 1);
        nodes.len() - 1
    }
}
