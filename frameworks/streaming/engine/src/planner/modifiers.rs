//! The modifiers of a function call, such as DISTINCT and FILTER: each is obeyed or refused, never ignored.

use sqlparser::ast::{
    DuplicateTreatment, Function as Call, FunctionArgumentClause, FunctionArgumentList, FunctionArguments,
    NullTreatment, Spanned,
};

use super::aggregate::{is_aggregate, is_ordered};
use super::error::Refusal;
use crate::expr::accepted;

/// Refuses a modifier that the function `name` would ignore.
pub(super) fn check(name: &str, call: &Call) -> Result<(), Refusal> {
    // No `..`: a field that the parser gains must be decided here.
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
    let (collects, aggregates, nulls) = (is_ordered(name), is_aggregate(name), null_treatment(call));
    let picks = ["FIRST_VALUE", "LAST_VALUE", "NTH_VALUE"].contains(&name);
    // The state of version 1 has no room for distinct values with OVER, nor for the other treatment of NULLs.
    let is_version_1 = accepted::is_version_1();
    let can_skip_nulls = picks || name == "ANY_VALUE" || ["LAG", "LEAD", "ARRAY_AGG"].contains(&name) && !is_version_1;
    let can_keep_nulls = if picks {
        !is_version_1
    } else {
        !aggregates || name == "ARRAY_AGG"
    };
    let counts_distinct = name == "APPROX_COUNT_DISTINCT" || is_distinct && !["MIN", "MAX"].contains(&name);
    let ignored = [
        (*parameters != FunctionArguments::None, "a second list of arguments"),
        (
            !within_group.is_empty() && !collects,
            "WITHIN GROUP; PERCENTILE_CONT and LISTAGG do",
        ),
        (
            has_clauses && !collects,
            "ORDER BY or another clause among its arguments",
        ),
        (filter.is_some() && !aggregates, "FILTER; aggregates do"),
        (is_distinct && !aggregates, "DISTINCT; aggregates do"),
        (
            over.is_some() && counts_distinct && is_version_1,
            "distinct values with OVER in planner version 1",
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
            "arguments; the order is in OVER",
        ),
    ];
    match ignored.iter().find(|(is_there, _)| *is_there) {
        Some((_, what)) if !accepted::is_accepted() => {
            Err(Refusal::new(call.name.span(), format!("{name} does not take {what}")))
        }
        _ => Ok(()),
    }
}

/// IGNORE NULLS or RESPECT NULLS, behind the parentheses or between them.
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
