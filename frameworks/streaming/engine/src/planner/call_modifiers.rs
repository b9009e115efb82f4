//! Validation of call modifiers such as DISTINCT and FILTER: each is applied or rejected, never ignored.

use sqlparser::ast::{
    DuplicateTreatment, Expr as Ast, Function as Call, FunctionArgumentClause, FunctionArgumentList, FunctionArguments,
    NullTreatment, Spanned,
};

use super::aggregate_function::{is_aggregate, is_ordered};
use super::binder::arguments;
use super::error::{PlanError, reject_if_strict};
use crate::expr::compat;

/// Rejects a modifier that the function `name` would ignore.
pub(super) fn check(name: &str, call: &Call) -> Result<(), PlanError> {
    // The pattern lists every field, so that a new field in the parser's AST causes a compile error.
    let Call {
        name: _,
        uses_odbc_syntax: _,
        parameters,
        args,
        within_group,
        filter,
        null_treatment: _,
        over,
    } = call;
    let (is_distinct, has_arguments, has_clauses) = match args {
        FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment,
            args,
            clauses,
        }) => (
            *duplicate_treatment == Some(DuplicateTreatment::Distinct),
            !args.is_empty(),
            clauses
                .iter()
                .any(|clause| !matches!(clause, FunctionArgumentClause::IgnoreOrRespectNulls(_))),
        ),
        FunctionArguments::None | FunctionArguments::Subquery(_) => (false, false, false),
    };
    let is_order = |clause: &FunctionArgumentClause| matches!(clause, FunctionArgumentClause::OrderBy(_));
    let has_order = matches!(args, FunctionArguments::List(list) if list.clauses.iter().any(is_order));
    let (accepts_order, is_aggregate_call, nulls) = (is_ordered(name), is_aggregate(name), null_treatment(call));
    let is_positional = ["FIRST_VALUE", "LAST_VALUE", "NTH_VALUE"].contains(&name);
    let can_skip_nulls = is_positional
        || name == "ANY_VALUE"
        || ["LAG", "LEAD", "ARRAY_AGG"].contains(&name) && compat::NULL_TREATMENT.applies();
    let can_keep_nulls = if is_positional {
        compat::NULL_TREATMENT.applies()
    } else {
        !is_aggregate_call || name == "ARRAY_AGG"
    };
    let counts_distinct = name == "APPROX_COUNT_DISTINCT" || is_distinct && !["MIN", "MAX"].contains(&name);
    let unsupported = [
        (*parameters != FunctionArguments::None, "a second argument list"),
        (
            !within_group.is_empty() && !accepts_order,
            "WITHIN GROUP, which is for functions such as PERCENTILE_CONT and LISTAGG",
        ),
        (
            has_clauses && !accepts_order,
            "ORDER BY or other clauses in its arguments",
        ),
        (
            has_order && !within_group.is_empty() && compat::STRICT_SYNTAX.applies(),
            "both ORDER BY in its arguments and WITHIN GROUP",
        ),
        (
            filter.is_some() && !is_aggregate_call,
            "FILTER, because it is not an aggregate function",
        ),
        (
            is_distinct && !is_aggregate_call,
            "DISTINCT, because it is not an aggregate function",
        ),
        (
            over.is_some() && counts_distinct && !compat::DISTINCT_OVER.applies(),
            "DISTINCT with OVER in planner version 1",
        ),
        (
            nulls == Some(NullTreatment::IgnoreNulls) && !can_skip_nulls,
            "IGNORE NULLS; filter the rows first",
        ),
        (
            nulls == Some(NullTreatment::RespectNulls) && !can_keep_nulls,
            "RESPECT NULLS",
        ),
        (
            has_arguments && ["ROW_NUMBER", "RANK", "DENSE_RANK", "PERCENT_RANK", "CUME_DIST"].contains(&name),
            "arguments; put the ordering in OVER",
        ),
    ];
    match unsupported.iter().find(|(is_present, _)| *is_present) {
        Some((_, modifier)) if compat::CLAUSE_CHECKS.applies() => {
            plan_err!(call.name.span(), "{name} does not support {modifier}")
        }
        _ => Ok(()),
    }
}

/// Rejects every modifier of a call that the binder does not see, such as a window in GROUP BY.
pub(super) fn check_plain(call: &Call) -> Result<(), PlanError> {
    let name = call.name.to_string().to_ascii_uppercase();
    if call.over.is_some() || null_treatment(call).is_some() {
        let message = format!("{name} does not support OVER, IGNORE NULLS or RESPECT NULLS");
        reject_if_strict(call.name.span(), &message)?;
    }
    check(&name, call).or_else(|error| reject_if_strict(error.at, &error.message))
}

/// Returns the arguments of a call that must have no modifier.
pub(super) fn plain_arguments(call: &Call) -> Result<Vec<&Ast>, PlanError> {
    check_plain(call)?;
    arguments(call)
}

/// Returns IGNORE NULLS or RESPECT NULLS, from inside or after the parentheses.
pub(super) fn null_treatment(call: &Call) -> Option<NullTreatment> {
    let FunctionArguments::List(list) = &call.args else {
        return call.null_treatment;
    };
    let inside = list.clauses.iter().find_map(|clause| match clause {
        FunctionArgumentClause::IgnoreOrRespectNulls(treatment) => Some(*treatment),
        _ => None,
    });
    inside.or(call.null_treatment)
}
