//! Validation of the WINDOW clause, and of windows that refine a named one.

use sqlparser::ast::{Ident, NamedWindowDefinition, NamedWindowExpr, WindowSpec};

use super::error::{PlanError, reject_if_strict};
use super::parse::check_distinct;

pub(super) fn check_definitions(named: &[NamedWindowDefinition]) -> Result<(), PlanError> {
    // A correlated subquery gets an internal window, which has no position, for each level of nesting.
    let names = named.iter().map(|NamedWindowDefinition(name, _)| name);
    check_distinct(names.filter(|name| name.span.start.line > 0), "window")?;
    for (index, NamedWindowDefinition(_, window)) in named.iter().enumerate() {
        if let NamedWindowExpr::WindowSpec(spec) = window {
            check_refinement(spec, &named[..index])?;
        }
    }
    Ok(())
}

/// Rejects a window that repeats a clause of the named window that it refers to.
pub(super) fn check_refinement(spec: &WindowSpec, mut named: &[NamedWindowDefinition]) -> Result<(), PlanError> {
    let clauses = |spec: &WindowSpec| {
        let WindowSpec {
            window_name: _,
            partition_by,
            order_by,
            window_frame,
        } = spec;
        [
            (!partition_by.is_empty(), "PARTITION BY"),
            (!order_by.is_empty(), "ORDER BY"),
            (window_frame.is_some(), "a frame"),
        ]
    };
    let mut reference: Option<&Ident> = spec.window_name.as_ref();
    while let Some(name) = reference {
        let mut known = named.iter();
        let Some(index) = known.position(|known| known.0.value.eq_ignore_ascii_case(&name.value)) else {
            break;
        };
        reference = match &named[index].1 {
            NamedWindowExpr::NamedWindow(other) => Some(other),
            NamedWindowExpr::WindowSpec(base) => {
                let mut pairs = clauses(spec).into_iter().zip(clauses(base));
                if let Some(((_, clause), _)) = pairs.find(|(own, inherited)| own.0 && inherited.0) {
                    let message = format!("window `{name}` already has {clause}; write the whole window here");
                    reject_if_strict(name.span, &message)?;
                }
                base.window_name.as_ref()
            }
        };
        named = &named[..index];
    }
    Ok(())
}
