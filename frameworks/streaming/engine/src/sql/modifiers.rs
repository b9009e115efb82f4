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
        over: _,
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
    let takes_null_treatment = picks || ["LAG", "LEAD", "ARRAY_AGG"].contains(&name);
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
            nulls == Some(NullTreatment::IgnoreNulls) && !takes_null_treatment && name != "ANY_VALUE",
            "IGNORE NULLS; filter the rows first",
        ),
        (
            nulls == Some(NullTreatment::RespectNulls) && !takes_null_treatment && aggregates,
            "RESPECT NULLS; it always skips them",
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
