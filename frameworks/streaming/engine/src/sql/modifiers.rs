//! The modifiers of a function call, such as DISTINCT and FILTER: each is obeyed or refused, never ignored.

use sqlparser::ast::{
    DuplicateTreatment, Function as Call, FunctionArgumentList, FunctionArguments, NullTreatment, Spanned,
};

use super::aggregate::is_aggregate;
use super::collect::is_collected;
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
        null_treatment,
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
            !clauses.is_empty(),
        ),
        FunctionArguments::None | FunctionArguments::Subquery(_) => (false, false, false),
    };
    let collects = is_collected(name, call);
    let aggregates = collects || is_aggregate(name);
    let skips_nulls = ["FIRST_VALUE", "LAST_VALUE"].contains(&name);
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
            over.is_some() && counts_distinct,
            "distinct values with OVER; count them with GROUP BY, and join the result",
        ),
        (
            *null_treatment == Some(NullTreatment::IgnoreNulls) && !skips_nulls,
            "IGNORE NULLS; filter the rows first",
        ),
        (
            *null_treatment == Some(NullTreatment::RespectNulls) && skips_nulls,
            "RESPECT NULLS; it always skips them",
        ),
        (
            has_arguments && ["ROW_NUMBER", "RANK", "DENSE_RANK"].contains(&name),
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
