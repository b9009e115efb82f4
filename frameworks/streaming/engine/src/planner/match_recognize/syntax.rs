//! The MATCH_RECOGNIZE clause, converted from the parser's AST.

use sqlparser::ast::{
    AfterMatchSkip, EmptyMatchesMode, Expr as Ast, Ident, MatchRecognizePattern, MatchRecognizeSymbol, Measure,
    OrderByExpr, RepetitionQuantifier, RowsPerMatch as RowsClause, Spanned, SymbolDefinition,
};
use sqlparser::tokenizer::Span;

use super::terms::PatternScope;
use super::tokens::{EMPTY, EXCLUSION, MEMBER, PERMUTATION, SUBSET};
use crate::calendar::Length;
use crate::plan::{Quantifier, Regex, RowsPerMatch, Skip, VARIABLES_MAX};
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
    pub(in crate::planner) rows_per_match: Option<&'a RowsClause>,
    pub(in crate::planner) skip: Option<&'a AfterMatchSkip>,
    pub(in crate::planner) pattern: &'a MatchRecognizePattern,
    /// The first entry holds the interval of WITHIN, or NULL. Those of SUBSET follow: `tokens.rs` inserts both, because
    /// the parser knows neither. The other entries are the variable definitions of the DEFINE clause.
    pub(in crate::planner) symbols: &'a [SymbolDefinition],
}

impl MatchClause<'_> {
    pub(super) fn definitions(&self) -> impl Iterator<Item = &SymbolDefinition> {
        let symbols = self.symbols[1..].iter();
        symbols.skip_while(|symbol| has_role(symbol, SUBSET) || has_role(symbol, MEMBER))
    }

    /// The name and the members of each SUBSET.
    pub(super) fn subsets(&self) -> impl Iterator<Item = (&Ident, impl Iterator<Item = &Ident>)> {
        let entries = self.symbols[1..].chunk_by(|_, next| has_role(next, MEMBER));
        let subsets = entries.take_while(|entries| has_role(&entries[0], SUBSET));
        subsets.map(|entries| (&entries[0].symbol, entries[1..].iter().map(|member| &member.symbol)))
    }

    pub(super) fn rows_per_match(&self) -> RowsPerMatch {
        match self.rows_per_match {
            None | Some(RowsClause::OneRow) => RowsPerMatch::One,
            Some(RowsClause::AllRows(None | Some(EmptyMatchesMode::Show))) => RowsPerMatch::AllShowEmpty,
            Some(RowsClause::AllRows(Some(EmptyMatchesMode::Omit))) => RowsPerMatch::AllOmitEmpty,
            Some(RowsClause::AllRows(Some(EmptyMatchesMode::WithUnmatched))) => RowsPerMatch::AllWithUnmatched,
        }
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
            Some(AfterMatchSkip::ToFirst(name)) => Skip::ToFirst(scope.variables_named(name)?),
            Some(AfterMatchSkip::ToLast(name)) => Skip::ToLast(scope.variables_named(name)?),
        })
    }

    /// The PATTERN, PER MATCH and SKIP clauses as text.
    pub(super) fn text(&self) -> String {
        let skip = match self.skip {
            None | Some(AfterMatchSkip::PastLastRow) => String::new(),
            Some(AfterMatchSkip::ToNextRow) => " skip to next row".to_owned(),
            Some(AfterMatchSkip::ToFirst(name)) => format!(" skip to first {name}"),
            Some(AfterMatchSkip::ToLast(name)) => format!(" skip to last {name}"),
        };
        let rows = match self.rows_per_match() {
            RowsPerMatch::One => "",
            RowsPerMatch::AllShowEmpty => " all rows",
            RowsPerMatch::AllOmitEmpty => " all rows without empty matches",
            RowsPerMatch::AllWithUnmatched => " all rows with unmatched rows",
        };
        format!("({}){rows}{skip}", text(self.pattern))
    }
}

fn has_role(symbol: &SymbolDefinition, role: &str) -> bool {
    matches!(&symbol.definition, Ast::Identifier(name) if name.value == role)
}

/// Returns the marker and the operands of a form that `tokens.rs` has rewritten to a group.
fn rewritten(pattern: &MatchRecognizePattern) -> Option<(&str, &[MatchRecognizePattern])> {
    let (first, operands) = match pattern {
        MatchRecognizePattern::Concat(parts) => parts.split_first()?,
        single => (single, &[][..]),
    };
    let MatchRecognizePattern::Symbol(MatchRecognizeSymbol::Named(name)) = first else {
        return None;
    };
    let is_marker = match &*name.value {
        EMPTY => operands.is_empty(),
        EXCLUSION | PERMUTATION => !operands.is_empty(),
        _ => false,
    };
    is_marker.then_some((&name.value, operands))
}

fn text(pattern: &MatchRecognizePattern) -> String {
    let joined =
        |parts: &[MatchRecognizePattern], separator| parts.iter().map(text).collect::<Vec<_>>().join(separator);
    let operand = |operand: &MatchRecognizePattern| match operand {
        MatchRecognizePattern::Group(inner) => text(inner),
        other => text(other),
    };
    match pattern {
        MatchRecognizePattern::Group(inner) if let Some((marker, operands)) = rewritten(inner) => {
            let operands = operands.iter().map(operand).collect::<Vec<_>>().join(", ");
            match marker {
                EXCLUSION => format!("{{- {operands} -}}"),
                PERMUTATION => format!("PERMUTE({operands})"),
                _ => "()".to_owned(),
            }
        }
        _ if matches!(rewritten(pattern), Some((EMPTY, _))) => String::new(),
        MatchRecognizePattern::Group(inner) => format!("( {} )", text(inner)),
        MatchRecognizePattern::Concat(parts) => joined(parts, " "),
        MatchRecognizePattern::Alternation(parts) => joined(parts, " | "),
        MatchRecognizePattern::Repetition(inner, repetition) => format!("{}{repetition}", text(inner)),
        other => other.to_string(),
    }
}

/// Converts a pattern, and appends its variables to `variables`.
pub(super) fn regex(pattern: &MatchRecognizePattern, variables: &mut Vec<Ident>) -> Result<Regex, String> {
    let mut all = |parts: &[MatchRecognizePattern]| {
        let parts = parts.iter().map(|part| regex(part, variables));
        parts.collect::<Result<Vec<_>, _>>()
    };
    Ok(match pattern {
        _ if let Some((marker, operands)) = rewritten(pattern) => match marker {
            EXCLUSION => Regex::Exclusion(Box::new(Regex::Sequence(all(operands)?))),
            PERMUTATION => Regex::Permutation(all(operands)?),
            _ => Regex::Sequence(Vec::new()),
        },
        MatchRecognizePattern::Concat(parts) => Regex::Sequence(all(parts)?),
        MatchRecognizePattern::Alternation(parts) => Regex::Alternatives(all(parts)?),
        MatchRecognizePattern::Group(inner) => regex(inner, variables)?,
        MatchRecognizePattern::Repetition(inner, repetition) => {
            Regex::Repeat(Box::new(regex(inner, variables)?), quantifier(repetition))
        }
        MatchRecognizePattern::Symbol(MatchRecognizeSymbol::Start) => Regex::PartitionStart,
        MatchRecognizePattern::Symbol(MatchRecognizeSymbol::End) => Regex::PartitionEnd,
        MatchRecognizePattern::Symbol(MatchRecognizeSymbol::Named(name)) => {
            let known = find_index(name, "pattern variable", variables.iter().map(|known| &*known.value));
            if known.is_err() && variables.len() <= VARIABLES_MAX {
                variables.push(name.clone());
            }
            Regex::Variable(known.unwrap_or(variables.len() - 1))
        }
        // `tokens.rs` has rewritten these.
        MatchRecognizePattern::Exclude(_) | MatchRecognizePattern::Permute(_) => {
            return Err(format!("unexpected {pattern} in a pattern"));
        }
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
