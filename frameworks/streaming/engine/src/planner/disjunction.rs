//! Rewrites of OR conditions: factoring out common conjuncts, and deriving implied filters for one table.

use super::builder::{conjunction, conjuncts};
use crate::expr::{Comparison, Expr, Function};

/// The branches of an OR, each as its conjuncts. Any other condition has one branch.
pub(super) fn branches(condition: &Expr) -> Vec<Vec<Expr>> {
    let (mut result, mut stack) = (Vec::new(), vec![condition]);
    while let Some(expr) = stack.pop() {
        match expr.as_call() {
            Some((Function::Or, both)) => stack.extend(both.iter().rev()),
            _ => result.push(conjuncts(expr.clone())),
        }
    }
    result
}

/// Rewrites each `(a AND b) OR (a AND c)` to the two conjuncts `a` and `b OR c`, so that `a` can be a join key.
pub(super) fn factored(conditions: Vec<Expr>) -> Vec<Expr> {
    let mut result = Vec::with_capacity(conditions.len());
    for condition in conditions {
        let mut branches = branches(&condition);
        let contains = |parts: &[Expr], part: &Expr| parts.iter().any(|other| is_same(part, other));
        let is_common = |part: &&Expr| branches.iter().all(|branch| contains(branch, part));
        let common: Vec<Expr> = branches[0].iter().filter(is_common).cloned().collect();
        if branches.len() == 1 || common.is_empty() {
            result.push(condition);
            continue;
        }
        for branch in &mut branches {
            branch.retain(|part| !contains(&common, part));
        }
        result.extend(common);
        result.extend(any(branches));
    }
    result
}

/// Derives a weaker condition from the branches of an OR, by dropping the conjuncts that `keep` rejects. Returns `None`
/// if a branch loses all of its conjuncts.
pub(super) fn implied(branches: &[Vec<Expr>], keep: impl Fn(&Expr) -> bool) -> Option<Expr> {
    let kept = |branch: &Vec<Expr>| branch.iter().filter(|part| keep(part)).cloned().collect();
    any(branches.iter().map(kept).collect())
}

/// Combines branches with OR. Returns `None` if a branch is empty, and so always TRUE.
fn any(branches: Vec<Vec<Expr>>) -> Option<Expr> {
    let mut branches = branches.into_iter().map(conjunction);
    let first = branches.next()??;
    branches.try_fold(first, |any, branch| Expr::or(any, branch?).ok())
}

/// Returns true if two conditions are equal, ignoring the order of the operands of `=`.
fn is_same(left: &Expr, other: &Expr) -> bool {
    const EQUAL: Function = Function::Compare(Comparison::Equal);
    match (left.as_call(), other.as_call()) {
        (Some((&EQUAL, [a, b])), Some((&EQUAL, [c, d]))) => (a, b) == (c, d) || (a, b) == (d, c),
        _ => left == other,
    }
}
