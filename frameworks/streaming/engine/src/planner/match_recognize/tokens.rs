//! Token rewrites before parsing, which turn the parts of MATCH_RECOGNIZE that `sqlparser` lacks into supported syntax:
//!
//! | written | parsed |
//! |---|---|
//! | `PATTERN (...) WITHIN i DEFINE ...` | `PATTERN (...) DEFINE within AS i, ...` |
//! | `PATTERN (...) [DEFINE ...]` | `PATTERN (...) DEFINE within AS NULL [, ...]` |
//! | `SKIP TO x` | `SKIP TO LAST x` |
//! | `(SELECT ...) MATCH_RECOGNIZE` | `"<subquery>"((SELECT ...)) MATCH_RECOGNIZE` |

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::planner::error::PlanError;

/// The name of the table function that wraps a subquery.
pub(in crate::planner) const SUBQUERY: &str = "<subquery>";

/// A nesting level: the part of the statement that an unclosed parenthesis contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    /// MATCH_RECOGNIZE, up to its pattern.
    Clause,
    Pattern,
    /// MATCH_RECOGNIZE, from its pattern to DEFINE.
    AfterPattern,
    Other,
}

#[derive(Default)]
struct Rewriter {
    output: Vec<TokenWithSpan>,
    /// The open parentheses, each with its position in `output`.
    levels: Vec<(Level, usize)>,
    /// The positions in `output` of the last `)` and its matching `(`, as (opening, closing).
    last_closed: (usize, usize),
}

pub(in crate::planner) fn rewrite_tokens(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, PlanError> {
    if !tokens.iter().any(|token| is_word(&token.token, "MATCH_RECOGNIZE")) {
        return Ok(tokens);
    }
    let mut rewriter = Rewriter::default();
    for (index, token) in tokens.iter().enumerate() {
        match token.token {
            Token::Whitespace(_) => rewriter.output.push(token.clone()),
            _ => rewriter.token(token, significant(&tokens[index + 1..]).next().unwrap_or(&Token::EOF))?,
        }
    }
    Ok(rewriter.output)
}

impl Rewriter {
    fn token(&mut self, TokenWithSpan { token, span }: &TokenWithSpan, next: &Token) -> Result<(), PlanError> {
        let level = self.levels.last().map_or(Level::Other, |(level, _)| *level);
        if let Some(feature) = unsupported(level, token, next) {
            return plan_err!(*span, "MATCH_RECOGNIZE does not support {feature}");
        }
        let mut tokens = vec![token.clone()];
        match (level, token) {
            (_, Token::LParen) => self.open(level),
            (_, Token::RParen) => {
                let opening = self.levels.pop().map_or(0, |(_, opening)| opening);
                self.last_closed = (opening, self.output.len());
                if let (Level::Pattern, Some((outer @ Level::Clause, _))) = (level, self.levels.last_mut()) {
                    *outer = Level::AfterPattern;
                    tokens.extend(["DEFINE", "within", "AS"].map(Token::make_keyword));
                    tokens.extend((!is_word(next, "WITHIN")).then(|| Token::make_keyword("NULL")));
                }
            }
            (Level::AfterPattern, _) if is_word(token, "WITHIN") => tokens.clear(),
            (Level::AfterPattern, _) if is_word(token, "DEFINE") => {
                self.levels.last_mut().expect("the clause is open").0 = Level::Other;
                tokens = vec![Token::Comma];
            }
            (Level::Clause, _) if is_word(token, "TO") && self.follows("SKIP") => {
                let is_complete = ["NEXT", "FIRST", "LAST"].iter().any(|word| is_word(next, word));
                tokens.extend((!is_complete).then(|| Token::make_keyword("LAST")));
            }
            _ if is_word(token, "MATCH_RECOGNIZE") && *next == Token::LParen => self.wrap_subquery(*span),
            _ => {}
        }
        self.output
            .extend(tokens.into_iter().map(|token| TokenWithSpan::new(token, *span)));
        Ok(())
    }

    fn open(&mut self, outer: Level) {
        let level = match outer {
            Level::Pattern => Level::Pattern,
            Level::Clause if self.follows("PATTERN") => Level::Pattern,
            _ if self.follows("MATCH_RECOGNIZE") => Level::Clause,
            _ => Level::Other,
        };
        self.levels.push((level, self.output.len()));
    }

    fn follows(&self, word: &str) -> bool {
        significant(&self.output)
            .next_back()
            .is_some_and(|last| is_word(last, word))
    }

    /// Wraps the subquery that the output ends with, apart from an alias.
    fn wrap_subquery(&mut self, span: Span) {
        let (opening, closing) = std::mem::take(&mut self.last_closed);
        let after_opening = self.output.get(opening + 1..closing).unwrap_or_default();
        let is_query = significant(after_opening).next().is_some_and(
            |first| matches!(first, Token::Word(word) if matches!(word.keyword, Keyword::SELECT | Keyword::WITH)),
        );
        let after_closing = self.output.get(closing + 1..).unwrap_or_default();
        let is_adjacent = match significant(after_closing).take(3).collect::<Vec<_>>()[..] {
            [] | [Token::Word(_)] => true,
            [keyword, Token::Word(_)] => is_word(keyword, "AS"),
            _ => false,
        };
        if is_query && is_adjacent {
            self.output.insert(closing, TokenWithSpan::new(Token::RParen, span));
            let span = self.output[opening].span;
            let call = [Token::make_word(SUBQUERY, Some('"')), Token::LParen];
            self.output
                .splice(opening..opening, call.map(|token| TokenWithSpan::new(token, span)));
        }
    }
}

fn unsupported(level: Level, token: &Token, next: &Token) -> Option<&'static str> {
    match (level, token, next) {
        (Level::Pattern, Token::Caret, _) => Some("the anchor ^"),
        (Level::Pattern, Token::Placeholder(text), _) if text.starts_with('$') => Some("the anchor $"),
        (Level::Pattern, Token::LBrace, Token::Minus) => Some("exclusions, {- ... -}"),
        (Level::Pattern, _, Token::LParen) if is_word(token, "PERMUTE") => {
            Some("PERMUTE; write the orders as alternatives, as in (A B | B A)")
        }
        (Level::AfterPattern, ..) if is_word(token, "SUBSET") => Some("SUBSET"),
        (Level::Clause, ..) if is_word(token, "ALL") && is_word(next, "ROWS") => {
            Some("ALL ROWS PER MATCH; use ONE ROW PER MATCH")
        }
        _ => None,
    }
}

fn significant(tokens: &[TokenWithSpan]) -> impl DoubleEndedIterator<Item = &Token> {
    let tokens = tokens.iter().map(|token| &token.token);
    tokens.filter(|token| !matches!(token, Token::Whitespace(_)))
}

fn is_word(token: &Token, name: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(name))
}
