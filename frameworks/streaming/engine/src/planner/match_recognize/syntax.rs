//! The MATCH_RECOGNIZE clause, converted from the parser's AST.

use sqlparser::ast::{
    AfterMatchSkip, Expr as Ast, MatchRecognizePattern, MatchRecognizeSymbol, Measure, OrderByExpr,
    RepetitionQuantifier, Spanned, SymbolDefinition,
};
use sqlparser::tokenizer::Span;

use super::terms::PatternScope;
use crate::calendar::Length;
use crate::plan::{Quantifier, Regex, Skip, VARIABLES_MAX};
use crate::planner::error::PlanError;
use crate::planner::literal::interval_length;
use crate::planner::parse::find_index;
use crate::planner::table_factor::Alias;

pub(in crate::planner) struct MatchClause<'a> {
    /// The alias of the input.
    pub(in crate::planner) input_alias: Option<Alias<'a>>,
    pub(in crate::planner) partition_by: &'a [Ast],
    pub(in crate::planner) order_by: &'a [OrderByExpr],
    pub(in crate::planner) measures: &'a [Measure],
    pub(in crate::planner) skip: Option<&'a AfterMatchSkip>,
    pub(in crate::planner) pattern: &'a MatchRecognizePattern,
    /// The first entry holds the interval of WITHIN, or NULL: `tokens.rs` inserts it before parsing, because the parser
    /// does not know WITHIN. The other entries are the variable definitions of the DEFINE clause.
    pub(in crate::planner) symbols: &'a [SymbolDefinition],
}

impl MatchClause<'_> {
    pub(super) fn definitions(&self) -> &[SymbolDefinition] {
        &self.symbols[1..]
    }

    /// The position of the end of the pattern.
    pub(super) fn pattern_span(&self) -> Span {
        self.symbols[0].symbol.span
    }

    pub(super) fn within_ms(&self) -> Result<Option<i64>, PlanError> {
        let within = &self.symbols[0].definition;
        let length = match within {
            Ast::Value(null) if null.span == self.pattern_span() => return Ok(None),
            Ast::Interval(interval) => Some(interval_length(interval)?),
            _ => None,
        };
        match length {
            Some(Length::Ms(ms @ 0..)) => Ok(Some(ms)),
            _ => plan_err!(
                within.span(),
                "WITHIN expects an interval of a fixed length that is not negative, such as INTERVAL '10' MINUTE"
            ),
        }
    }

    pub(super) fn skip(&self, scope: &PatternScope) -> Result<Skip, PlanError> {
        Ok(match self.skip {
            None | Some(AfterMatchSkip::PastLastRow) => Skip::PastLastRow,
            Some(AfterMatchSkip::ToNextRow) => Skip::ToNextRow,
            Some(AfterMatchSkip::ToFirst(name)) => Skip::ToFirst(1 << scope.variable(name)?),
            Some(AfterMatchSkip::ToLast(name)) => Skip::ToLast(1 << scope.variable(name)?),
        })
    }

    /// The PATTERN and SKIP clauses as text.
    pub(super) fn text(&self) -> String {
        let skip = match self.skip {
            None | Some(AfterMatchSkip::PastLastRow) => String::new(),
            Some(AfterMatchSkip::ToNextRow) => " skip to next row".to_owned(),
            Some(AfterMatchSkip::ToFirst(name)) => format!(" skip to first {name}"),
            Some(AfterMatchSkip::ToLast(name)) => format!(" skip to last {name}"),
        };
        format!("({}){skip}", self.pattern)
    }
}

/// Converts a pattern, and appends the names of its variables to `variables`.
pub(super) fn regex(pattern: &MatchRecognizePattern, variables: &mut Vec<String>) -> Result<Regex, String> {
    let mut all = |parts: &[MatchRecognizePattern]| {
        let parts = parts.iter().map(|part| regex(part, variables));
        parts.collect::<Result<Vec<_>, _>>()
    };
    Ok(match pattern {
        MatchRecognizePattern::Concat(parts) => Regex::Sequence(all(parts)?),
        MatchRecognizePattern::Alternation(parts) => Regex::Alternatives(all(parts)?),
        MatchRecognizePattern::Group(inner) => regex(inner, variables)?,
        MatchRecognizePattern::Repetition(inner, repetition) => {
            Regex::Repeat(Box::new(regex(inner, variables)?), quantifier(repetition))
        }
        MatchRecognizePattern::Symbol(MatchRecognizeSymbol::Named(name)) => {
            let known = find_index(name, "pattern variable", variables.iter().map(String::as_str));
            if known.is_err() && variables.len() <= VARIABLES_MAX {
                variables.push(name.value.clone());
            }
            Regex::Variable(known.unwrap_or(variables.len() - 1))
        }
        other => return Err(format!("MATCH_RECOGNIZE does not support {other}")),
    })
}

fn quantifier(repetition: &RepetitionQuantifier) -> Quantifier {
    let (min, max) = match *repetition {
        RepetitionQuantifier::ZeroOrMore => (0, None),
        RepetitionQuantifier::OneOrMore => (1, None),
        RepetitionQuantifier::AtMostOne => (0, Some(1)),
        RepetitionQuantifier::Exactly(count) => (count, Some(count)),
        RepetitionQuantifier::AtLeast(min) => (min, None),
        RepetitionQuantifier::AtMost(max) => (0, Some(max)),
        RepetitionQuantifier::Range(min, max) => (min, Some(max)),
        RepetitionQuantifier::Reluctant(ref greedy) => {
            return Quantifier {
                is_greedy: false,
                ..quantifier(greedy)
            };
        }
    };
    Quantifier {
        min,
        max,
        is_greedy: true,
    }
}
