//! Predicate pushdown: filters move towards the sources, so that unwanted rows are not joined, grouped or sent to other workers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::builder::{conjunction, conjuncts, replace_input, unused_name};
use super::relation::{inlined, uses};
use super::volatile::{is_random, is_volatile};
use crate::expr::{Expr, compat};
use crate::plan::{Kind, Node, Plan, any_join};

/// Limit on the expression nodes of a pushed condition. Each projection that is inlined into it can double its size.
const INLINED_NODES_MAX: usize = 1_000;

/// Pushes the filters of a plan down. This renumbers the nodes, so the node indexes in `roots` are updated.
pub(super) fn push_down(plan: Plan, roots: &mut BTreeSet<usize>) -> Plan {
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

impl Pushdown {
    fn filter(&mut self, index: usize) {
        let Kind::Filter(condition) = &self.nodes[index].kind else {
            return;
        };
        let input = self.nodes[index].inputs[0];
        let inputs = self.nodes.iter().flat_map(|node| &node.inputs);
        if inputs.filter(|other| **other == input).count() > 1 {
            return;
        }
        let mut per_input = vec![Vec::new(); self.nodes[input].inputs.len()];
        let mut remaining = Vec::new();
        for condition in conjuncts(condition.clone()) {
            let pushed = self.rewrite_for_inputs(input, &condition);
            if pushed.is_empty() {
                remaining.push(condition);
            }
            for (port, condition) in pushed {
                per_input[port].extend(conjuncts(condition));
            }
        }
        for (port, conditions) in per_input.into_iter().enumerate() {
            self.add_filter(index, input, port, conditions);
        }
        match conjunction(remaining) {
            Some(condition) => self.nodes[index].kind = Kind::Filter(condition),
            None => replace_input(&mut self.nodes, index, input),
        }
    }

    /// Inserts a filter before input `port` of `node`. The new node is named after the node `filter`.
    fn add_filter(&mut self, filter: usize, node: usize, port: usize, conditions: Vec<Expr>) {
        let Some(condition) = conjunction(conditions) else {
            return;
        };
        let input = self.nodes[node].inputs[port];
        let name = format!("{}.{}", self.nodes[filter].name, port + 1);
        self.nodes.push(Node {
            name: unused_name(&self.nodes, name),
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
        if (is_random(condition) || uses(condition, is_volatile)) && compat::SINGLE_EVALUATION.applies() {
            return Vec::new();
        }
        let outer = match &node.kind {
            Kind::Project(exprs) => {
                let inlined = inlined(condition, exprs);
                let fits = inlined.size() <= condition.size().max(INLINED_NODES_MAX);
                return if fits { vec![(0, inlined)] } else { Vec::new() };
            }
            Kind::Union => return (0..node.inputs.len()).map(|port| (port, condition.clone())).collect(),
            Kind::Assign(_) | Kind::Unnest { .. } if uses_only(&|column| column < width(0)) => {
                return vec![(0, condition.clone())];
            }
            Kind::TopN { partition: keys, .. } | Kind::Over { partition: keys, .. } | Kind::Latest { keys }
                if uses_only(&|column| keys.contains(&column)) =>
            {
                return vec![(0, condition.clone())];
            }
            // A constant condition must stay above the aggregate, which may emit a row for empty input.
            Kind::Aggregate { keys, late: false, .. }
                if uses_only(&|column| column < keys.len()) && uses(condition, |_| true) =>
            {
                return vec![(0, condition.remap(&|column| keys[column]))];
            }
            any_join!(_, _, outer, _) => *outer,
            _ => return Vec::new(),
        };
        let left_width = width(0);
        let is_lookup = matches!(node.kind, Kind::TableJoin { .. } | Kind::VersionJoin { .. });
        if uses_only(&|column| column < left_width) && !outer.is_outer(1) {
            vec![(0, condition.clone())]
        } else if uses_only(&|column| column >= left_width) && !outer.is_outer(0) && !is_lookup {
            vec![(1, condition.remap(&|column| column - left_width))]
        } else {
            Vec::new()
        }
    }

    /// Restores the topological order of the nodes.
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
