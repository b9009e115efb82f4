//! Predicate pushdown: filters move towards the sources, so that unwanted rows are not joined, grouped or sent to other workers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::builder::{all, conjuncts};
use super::relation::uses;
use super::volatile::{is_random, is_volatile};
use crate::expr::{Expr, compat};
use crate::plan::{JoinKind, Kind, Node, Plan};

/// Inlining a projection can double the size of a condition. Pushdown stops before it exceeds this many expression
/// nodes.
const INLINED_NODES_MAX: usize = 1_000;

/// Pushes the filters of a plan down. Node indexes may change; `roots` are updated.
pub(super) fn push(plan: Plan, roots: &mut BTreeSet<usize>) -> Plan {
    let mut pushing = Pushdown { nodes: plan.nodes };
    let mut place = 0;
    // A pushed filter is appended as a new node, so the loop visits it again.
    while place < pushing.nodes.len() {
        pushing.filter(place);
        place += 1;
    }
    pushing.ordered(roots)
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
    fn filter(&mut self, place: usize) {
        let Kind::Filter(condition) = &self.nodes[place].kind else {
            return;
        };
        let input = self.nodes[place].inputs[0];
        let users = self
            .nodes
            .iter()
            .flat_map(|node| &node.inputs)
            .filter(|user| **user == input);
        if users.count() > 1 {
            return;
        }
        let mut conditions = Vec::new();
        conjuncts(condition.clone(), &mut conditions);
        let mut below: Vec<PushedConditions> = (0..self.nodes[input].inputs.len())
            .map(|port| PushedConditions {
                port,
                conditions: Vec::new(),
            })
            .collect();
        let mut left = Vec::new();
        for condition in conditions {
            let pushed = self.below(input, &condition);
            if pushed.is_empty() {
                left.push(condition);
            }
            for (port, condition) in pushed {
                below[port].conditions.push(condition);
            }
        }
        for PushedConditions { port, conditions } in below {
            self.add(place, input, port, conditions);
        }
        match all(left) {
            Some(condition) => self.nodes[place].kind = Kind::Filter(condition),
            None => {
                let users = self.nodes.iter_mut().flat_map(|node| &mut node.inputs);
                users.filter(|user| **user == place).for_each(|user| *user = input);
            }
        }
    }

    /// Adds a filter on an input of a node.
    fn add(&mut self, filter: usize, node: usize, port: usize, conditions: Vec<Expr>) {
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
    fn below(&self, place: usize, condition: &Expr) -> Vec<(usize, Expr)> {
        let node = &self.nodes[place];
        let only = |columns: &dyn Fn(usize) -> bool| !uses(condition, |column| !columns(column));
        let width = |port: usize| self.nodes[node.inputs[port]].schema.fields().len();
        // A random condition stays with the rows that it samples, and a volatile column is computed once.
        let is_volatile = |column: usize| matches!(&node.kind, Kind::Project(exprs) if is_volatile(&exprs[column]));
        if (is_random(condition) || uses(condition, is_volatile)) && !compat::is_version_1() {
            return Vec::new();
        }
        let outer = match &node.kind {
            Kind::Project(exprs) => {
                let over = condition.replaced(&mut |expr| exprs.get(expr.as_column()?).cloned());
                let fits = over.size() <= condition.size().max(INLINED_NODES_MAX);
                return if fits { vec![(0, over)] } else { Vec::new() };
            }
            Kind::Union => return (0..node.inputs.len()).map(|port| (port, condition.clone())).collect(),
            Kind::Assign(_) | Kind::Unnest { .. } if only(&|column| column < width(0)) => {
                return vec![(0, condition.clone())];
            }
            Kind::TopN { partition, .. } if only(&|column| partition.contains(&column)) => {
                return vec![(0, condition.clone())];
            }
            Kind::Over { partition, .. } if only(&|column| partition.contains(&column)) => {
                return vec![(0, condition.clone())];
            }
            Kind::Latest { keys } if only(&|column| keys.contains(&column)) => return vec![(0, condition.clone())],
            // A constant condition must stay above the aggregate, which may emit a row for empty input.
            Kind::Aggregate { keys, late: false, .. }
                if only(&|column| column < keys.len()) && uses(condition, |_| true) =>
            {
                return vec![(0, condition.moved(&|column| keys[column]))];
            }
            Kind::IntervalJoin { outer, .. }
            | Kind::WindowJoin { outer, .. }
            | Kind::VersionJoin { outer, .. }
            | Kind::TableJoin { outer, .. }
            | Kind::Join { outer, .. } => *outer,
            _ => return Vec::new(),
        };
        let first = width(0);
        let table = matches!(node.kind, Kind::TableJoin { .. } | Kind::VersionJoin { .. });
        if only(&|column| column < first) && matches!(outer, JoinKind::Inner | JoinKind::Left) {
            vec![(0, condition.clone())]
        } else if only(&|column| column >= first) && matches!(outer, JoinKind::Inner | JoinKind::Right) && !table {
            vec![(1, condition.moved(&|column| column - first))]
        } else {
            Vec::new()
        }
    }

    fn ordered(self, roots: &mut BTreeSet<usize>) -> Plan {
        let mut places = vec![None; self.nodes.len()];
        let mut nodes = Vec::with_capacity(self.nodes.len());
        for place in 0..self.nodes.len() {
            self.visit(place, &mut places, &mut nodes);
        }
        *roots = roots.iter().filter_map(|root| places[*root]).collect();
        Plan { nodes }
    }

    fn visit(&self, place: usize, places: &mut [Option<usize>], nodes: &mut Vec<Node>) -> usize {
        if let Some(known) = places[place] {
            return known;
        }
        let mut node = self.nodes[place].clone();
        for input in &mut node.inputs {
            *input = self.visit(*input, places, nodes);
        }
        nodes.push(node);
        places[place] = Some(nodes.len() - 1);
        nodes.len() - 1
    }
}
