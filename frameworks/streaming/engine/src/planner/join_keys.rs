//! Hash keys for join conditions that are not plain equalities, and checks for joins without any key.

use super::builder::Planner;
use crate::batch::DataType;
use crate::capabilities;
use crate::expr::{Comparison, Expr, Function, Value};
use crate::plan::{Kind, SourceSpec, Window};
use crate::timestamp::is_timestamp;

/// Returns the two operands if the condition is `=` or IS NOT DISTINCT FROM.
pub(super) fn equality_operands(condition: &Expr) -> Option<(&Expr, &Expr)> {
    match condition.as_call()? {
        (Function::Compare(Comparison::Equal) | Function::Distinct { not: true }, [left, right]) => Some((left, right)),
        _ => None,
    }
}

/// Rewrites `left IS NOT DISTINCT FROM right` to two pairs of equi-join keys: `COALESCE(x, placeholder)` and `x IS
/// NULL`, for each side `x`. Returns `None` if the type has no placeholder value.
pub(super) fn null_safe(left: Expr, right: Expr) -> Option<Vec<(Expr, Expr)>> {
    let placeholder = placeholder(left.data_type())?;
    if !left.nullable() || !right.nullable() {
        return Some(vec![(left, right)]);
    }
    let coalesce = |expr: &Expr| Expr::call("COALESCE", vec![expr.clone(), placeholder.clone()]).ok();
    let values = (coalesce(&left)?, coalesce(&right)?);
    Some(vec![values, (left.is_null(), right.is_null())])
}

fn placeholder(data_type: &DataType) -> Option<Expr> {
    let value = match data_type {
        DataType::Boolean => Value::Boolean(false),
        DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Decimal128(..) => Value::Int(0),
        DataType::Utf8 => Value::Text(String::new()),
        DataType::Date32 => Value::Date(0),
        other if is_timestamp(other) => Value::Timestamp(0),
        _ => return None,
    };
    Some(Expr::literal(value).cast_to(data_type))
}

/// Returns constant keys for a join without an equality. They are equal if `can_match` is true, so that every pair of
/// rows is compared, and differ otherwise.
pub(super) fn constant(can_match: bool) -> (Expr, Expr) {
    let key = |number: i32| Expr::literal(Value::Int(number));
    (key(1), key(i32::from(can_match)))
}

pub(super) fn is_always_false(condition: &Expr) -> bool {
    matches!(condition.as_literal(), Some(Value::Boolean(false) | Value::Null))
}

impl Planner {
    pub(super) fn is_bounded(&self, node: usize) -> bool {
        let is_unbounded = |spec: &SourceSpec| !capabilities::has_end(&spec.options);
        self.find_source(node, |_| true, is_unbounded).is_none()
    }

    /// Returns the name of an unbounded source that makes the node's output grow without limit. Tables, non-windowed
    /// aggregates and non-windowed top-N nodes are assumed to have small outputs.
    pub(super) fn growing_source(&self, node: usize) -> Option<&str> {
        let grows = |kind: &Kind| {
            !matches!(
                kind,
                Kind::Aggregate {
                    window: Window::Global | Window::All,
                    ..
                } | Kind::TopN { window: None, .. }
                    | Kind::Latest { .. }
            )
        };
        let is_stream = |spec: &SourceSpec| spec.primary_key.is_empty() && !capabilities::has_end(&spec.options);
        self.find_source(node, grows, is_stream).map(|spec| &*spec.name)
    }

    /// Finds a source upstream of a node, passing only through nodes that `traverses` accepts.
    fn find_source(
        &self,
        node: usize,
        traverses: impl Fn(&Kind) -> bool,
        is_wanted: impl Fn(&SourceSpec) -> bool,
    ) -> Option<&SourceSpec> {
        let mut seen = vec![false; self.nodes.len()];
        let mut stack = vec![node];
        while let Some(index) = stack.pop() {
            let node = &self.nodes[index];
            match &node.kind {
                _ if std::mem::replace(&mut seen[index], true) => {}
                Kind::Source(spec) if is_wanted(spec) => return Some(spec),
                kind if traverses(kind) => stack.extend(node.inputs.iter().rev()),
                _ => {}
            }
        }
        None
    }
}
