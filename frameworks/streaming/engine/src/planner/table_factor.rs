//! Table references and join operators in FROM, converted from the parser's AST. The patterns in this file list every
//! AST field, so that each one is either used or rejected. Only wholly unsupported variants are matched with `..`.

use sqlparser::ast::{
    Expr as Ast, FunctionArguments, Ident, Join, JoinConstraint, JoinOperator, Query, Spanned, TableAlias,
    TableAliasColumnDef, TableFactor, TableFunctionArgs, TableVersion, TableWithJoins,
};
use sqlparser::ast::{FunctionArg, FunctionArgExpr, ObjectName};
use sqlparser::tokenizer::Span;

use super::call_modifiers;
use super::error::{PlanError, reject_if_strict};
use super::join_order::Constraint;
use super::match_recognize::{MatchClause, SUBQUERY};
use super::select::unquoted_name;
use crate::expr::compat;
use crate::plan::JoinKind;

pub(super) struct TableRef<'a> {
    pub(super) rows: TableKind<'a>,
    pub(super) alias: Option<Alias<'a>>,
    pub(super) span: Span,
    /// A MATCH_RECOGNIZE clause over `rows`. The alias then belongs to its result.
    pub(super) pattern: Option<MatchClause<'a>>,
}

/// The kind of a FROM item.
pub(super) enum TableKind<'a> {
    /// A source, table or view, with the expression of FOR SYSTEM_TIME AS OF.
    Named {
        name: &'a Ident,
        as_of: Option<&'a Ast>,
    },
    /// A table function, such as TUMBLE.
    Function {
        name: &'a ObjectName,
        arguments: &'a [FunctionArg],
    },
    Query {
        query: &'a Query,
        lateral: bool,
    },
    /// `UNNEST(array) [WITH ORDINALITY]`
    Unnest {
        array: &'a Ast,
        with_ordinality: bool,
    },
    /// Joins in parentheses.
    Joins(&'a TableWithJoins),
}

/// `AS name (columns)`
#[derive(Debug)]
pub(super) struct Alias<'a> {
    pub(super) name: &'a str,
    pub(super) columns: Vec<Ident>,
}

/// Rejects the first clause whose flag is true. Stored jobs of planner version 1 are exempt: earlier releases ignored
/// these clauses, and such jobs must be able to restart.
fn reject_unsupported(span: Span, clauses: &[(bool, &str)]) -> Result<(), PlanError> {
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) if compat::CLAUSE_CHECKS.applies() => {
            plan_err!(span, "FROM does not support {clause}")
        }
        _ => Ok(()),
    }
}

const SAMPLE: &str = "TABLESAMPLE; use WHERE RAND() < 0.1";

impl<'a> TableRef<'a> {
    pub(super) fn of(factor: &'a TableFactor) -> Result<TableRef<'a>, PlanError> {
        let span = factor.span();
        let mut pattern = None;
        let (rows, alias) = match factor {
            TableFactor::Table {
                name,
                alias,
                args,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_directives,
                inheritance,
            } => {
                let clauses = [
                    (!with_hints.is_empty(), "table hints"),
                    (!partitions.is_empty(), "PARTITION; filter with WHERE"),
                    (json_path.is_some(), "a JSON path after a table; use UNNEST"),
                    (sample.is_some(), SAMPLE),
                    (!index_directives.is_empty(), "index hints"),
                    (inheritance.is_some(), "table inheritance (ONLY or *)"),
                ];
                reject_unsupported(span, &clauses)?;
                let rows = table(name, args.as_ref(), version.as_ref(), *with_ordinality, span)?;
                (rows, alias)
            }
            TableFactor::Derived {
                lateral,
                subquery,
                alias,
                sample,
            } => {
                reject_unsupported(span, &[(sample.is_some(), SAMPLE)])?;
                let (query, lateral) = (&**subquery, *lateral);
                (TableKind::Query { query, lateral }, alias)
            }
            TableFactor::TableFunction { expr, alias } => (wrapped_function(expr, span)?, alias),
            // UNNEST may reference the preceding tables with or without LATERAL.
            TableFactor::Function {
                lateral: _,
                name,
                args,
                with_ordinality,
                alias,
            } => (function(name, args, *with_ordinality, span)?, alias),
            TableFactor::UNNEST {
                alias,
                array_exprs,
                with_offset,
                with_offset_alias,
                with_ordinality,
            } => {
                let has_offset = *with_offset || with_offset_alias.is_some();
                reject_unsupported(
                    span,
                    &[(has_offset, "WITH OFFSET; use WITH ORDINALITY, which counts from 1")],
                )?;
                let [array] = &array_exprs[..] else {
                    return Err(PlanError::new(span, ONE_ARRAY));
                };
                let with_ordinality = *with_ordinality;
                (TableKind::Unnest { array, with_ordinality }, alias)
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => (TableKind::Joins(table_with_joins), alias),
            TableFactor::MatchRecognize {
                table,
                partition_by,
                order_by,
                measures,
                rows_per_match,
                after_match_skip,
                pattern: regex,
                symbols,
                alias,
            } => {
                let input = TableRef::of(table)?;
                if matches!(
                    input.rows,
                    TableKind::Unnest { .. } | TableKind::Named { as_of: Some(_), .. }
                ) {
                    return plan_err!(span, "MATCH_RECOGNIZE cannot follow UNNEST or FOR SYSTEM_TIME AS OF");
                }
                pattern = Some(MatchClause {
                    input_alias: input.alias,
                    partition_by,
                    order_by,
                    measures,
                    rows_per_match: rows_per_match.as_ref(),
                    skip: after_match_skip.as_ref(),
                    pattern: regex,
                    symbols,
                });
                (input.rows, alias)
            }
            TableFactor::Pivot { .. } | TableFactor::Unpivot { .. } | TableFactor::UnpivotExpr { .. } => {
                return plan_err!(
                    span,
                    "PIVOT and UNPIVOT are not supported; use aggregates with FILTER (WHERE ...), or UNION ALL"
                );
            }
            TableFactor::JsonTable { .. }
            | TableFactor::OpenJsonTable { .. }
            | TableFactor::XmlTable { .. }
            | TableFactor::SemanticView { .. } => {
                return plan_err!(
                    span,
                    "unsupported item in FROM; expected a source, table, view, subquery, TUMBLE, HOP or SESSION"
                );
            }
        };
        let alias = alias.as_ref().map(Alias::of).transpose()?;
        Ok(TableRef {
            rows,
            alias,
            span,
            pattern,
        })
    }
}

const ONE_ARRAY: &str = "UNNEST expects exactly one array";

/// Converts a table name or a call of a table function.
fn table<'a>(
    name: &'a ObjectName,
    args: Option<&'a TableFunctionArgs>,
    version: Option<&'a TableVersion>,
    with_ordinality: bool,
    span: Span,
) -> Result<TableKind<'a>, PlanError> {
    let as_of = match version {
        None => None,
        Some(TableVersion::ForSystemTimeAsOf(time)) => Some(time),
        Some(_) => {
            return plan_err!(span, "unsupported table version clause; use FOR SYSTEM_TIME AS OF");
        }
    };
    if let Some(TableFunctionArgs { args, settings }) = args {
        let clauses = [
            (settings.is_some(), "SETTINGS"),
            (as_of.is_some(), "FOR SYSTEM_TIME AS OF after a table function"),
        ];
        reject_unsupported(span, &clauses)?;
        return function(name, args, with_ordinality, span);
    }
    reject_unsupported(span, &[(with_ordinality, ORDINALITY)])?;
    match &name.0[..] {
        [part] if let Some(name) = part.as_ident() => Ok(TableKind::Named { name, as_of }),
        _ => plan_err!(name.span(), "qualified table names are not supported"),
    }
}

const ORDINALITY: &str = "WITH ORDINALITY, except after UNNEST";

fn function<'a>(
    name: &'a ObjectName,
    arguments: &'a [FunctionArg],
    with_ordinality: bool,
    span: Span,
) -> Result<TableKind<'a>, PlanError> {
    if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Ast::Subquery(query)))] = arguments
        && unquoted_name(name) == SUBQUERY
        && !with_ordinality
    {
        return Ok(TableKind::Query { query, lateral: false });
    }
    if !unquoted_name(name).eq_ignore_ascii_case("UNNEST") {
        reject_unsupported(span, &[(with_ordinality, ORDINALITY)])?;
        return Ok(TableKind::Function { name, arguments });
    }
    match arguments {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(array))] => Ok(TableKind::Unnest { array, with_ordinality }),
        _ => Err(PlanError::new(span, ONE_ARRAY)),
    }
}

/// `TABLE(TUMBLE(...))`
fn wrapped_function(expr: &Ast, span: Span) -> Result<TableKind<'_>, PlanError> {
    if let Ast::Function(call) = expr
        && let FunctionArguments::List(list) = &call.args
    {
        call_modifiers::check(&unquoted_name(&call.name).to_ascii_uppercase(), call)?;
        reject_unsupported(span, &[(call.over.is_some(), "OVER after a table function")])?;
        return function(&call.name, &list.args, false, span);
    }
    plan_err!(span, "TABLE(...) must contain a call of TUMBLE, HOP or SESSION")
}

impl<'a> Alias<'a> {
    pub(super) fn of(alias: &'a TableAlias) -> Result<Alias<'a>, PlanError> {
        let TableAlias {
            explicit,
            name,
            columns,
            at,
        } = alias;
        // The parser reads POSITIONAL JOIN as an alias followed by a cross join.
        let is_positional = !explicit && name.quote_style.is_none() && name.value.eq_ignore_ascii_case("POSITIONAL");
        let clauses = [
            (at.is_some(), "AT after an alias; use WITH ORDINALITY"),
            (
                is_positional,
                "POSITIONAL JOIN; to use this word as an alias, write AS before it",
            ),
        ];
        reject_unsupported(name.span, &clauses)?;
        let is_reserved = |word: &&str| name.quote_style.is_none() && name.value.eq_ignore_ascii_case(word);
        if let Some(word) = ["ALL", "ANY", "SOME"]
            .into_iter()
            .find(is_reserved)
            .filter(|_| !explicit)
        {
            let message = format!("{word} JOIN is not supported; to use this word as an alias, write AS before it");
            reject_if_strict(name.span, &message)?;
        }
        let column = |TableAliasColumnDef { name, data_type }: &TableAliasColumnDef| {
            let typed = (data_type.is_some(), "types in a list of column names; use CAST");
            reject_unsupported(name.span, &[typed]).map(|()| name.clone())
        };
        Ok(Alias {
            name: &name.value,
            columns: columns.iter().map(column).collect::<Result<_, _>>()?,
        })
    }
}

pub(super) fn join_kind_and_constraint(join: &Join) -> Result<(JoinKind, Constraint<'_>), PlanError> {
    // GLOBAL is only a placement hint for other engines.
    let Join {
        relation,
        global: _,
        join_operator,
    } = join;
    let reject = |message: &str| Err(PlanError::new(relation.span(), message));
    let (kind, constraint) = match join_operator {
        JoinOperator::Join(constraint) | JoinOperator::Inner(constraint) | JoinOperator::CrossJoin(constraint) => {
            (JoinKind::Inner, constraint)
        }
        JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) => (JoinKind::Left, constraint),
        JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => (JoinKind::Right, constraint),
        JoinOperator::FullOuter(constraint) => (JoinKind::Full, constraint),
        JoinOperator::Semi(_)
        | JoinOperator::LeftSemi(_)
        | JoinOperator::RightSemi(_)
        | JoinOperator::Anti(_)
        | JoinOperator::LeftAnti(_)
        | JoinOperator::RightAnti(_) => {
            return reject(
                "SEMI JOIN and ANTI JOIN are not supported; use WHERE EXISTS (...) or WHERE NOT EXISTS (...)",
            );
        }
        JoinOperator::CrossApply | JoinOperator::OuterApply => {
            return reject("APPLY is not supported; use CROSS JOIN LATERAL (...) or LEFT JOIN LATERAL (...) ON TRUE");
        }
        JoinOperator::AsOf { .. } => {
            return reject("ASOF JOIN is not supported; join a TABLE with FOR SYSTEM_TIME AS OF");
        }
        JoinOperator::ArrayJoin | JoinOperator::LeftArrayJoin | JoinOperator::InnerArrayJoin => {
            return reject("ARRAY JOIN is not supported; use CROSS JOIN UNNEST(...)");
        }
        JoinOperator::StraightJoin(_) => return reject("STRAIGHT_JOIN is not supported; use JOIN"),
    };
    let constraint = match constraint {
        JoinConstraint::None => {
            // The arguments of UNNEST and the WHERE of a lateral subquery take the place of a condition.
            let is_lateral = matches!(
                TableRef::of(relation)?.rows,
                TableKind::Unnest { .. } | TableKind::Query { lateral: true, .. }
            );
            if !is_lateral && !matches!(join_operator, JoinOperator::CrossJoin(_)) {
                let message = "JOIN requires ON or USING; to combine all rows, use CROSS JOIN";
                reject_if_strict(relation.span(), message)?;
            }
            Constraint::None
        }
        JoinConstraint::On(on) => Constraint::On(on),
        JoinConstraint::Natural => Constraint::Natural,
        JoinConstraint::Using(names) => {
            let is_qualified = names.iter().any(|name| name.0.len() > 1);
            reject_unsupported(relation.span(), &[(is_qualified, "qualified names in USING")])?;
            let idents = names.iter().filter_map(|name| name.0.first()?.as_ident().cloned());
            Constraint::Using(idents.collect())
        }
        JoinConstraint::UsingAlias(..) => return reject("USING (...) does not support an alias"),
    };
    Ok((kind, constraint))
}
