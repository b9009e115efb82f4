//! Token rewrites before parsing, which turn the parts of MATCH_RECOGNIZE that `sqlparser` lacks into supported syntax:
//!
//! | written | parsed |
//! |---|---|
//! | `PATTERN (...) WITHIN i DEFINE ...` | `PATTERN (...) DEFINE within AS i, ...` |
//! | `PATTERN (...) [DEFINE ...]` | `PATTERN (...) DEFINE within AS NULL [, ...]` |
//! | `SUBSET u = (a, b)` | the definitions `u AS "<subset>", a AS "<member>", b AS "<member>"` |
//! | `()` in a pattern | `("<empty>")` |
//! | `{- p -}` | `("<exclusion>" (p))` |
//! | `PERMUTE(p, q)` | `("<permutation>" (p) (q))` |
//! | `{,}` | `{0,}` |
//! | `FINAL f(...)`, `RUNNING f(...)` | a call of the function `FINAL f` or `RUNNING f` |
//! | `SKIP TO x` | `SKIP TO LAST x` |
//! | `(SELECT ...) MATCH_RECOGNIZE` | `"<subquery>"((SELECT ...)) MATCH_RECOGNIZE` |
//! | `(VALUES ...) MATCH_RECOGNIZE` | `"<subquery>"((SELECT * FROM (VALUES ...))) MATCH_RECOGNIZE` |

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::planner::aggregate_function::is_aggregate;
use crate::planner::error::PlanError;

/// The name of the table function that wraps a subquery.
pub(in crate::planner) const SUBQUERY: &str = "<subquery>";
pub(super) const SUBSET: &str = "<subset>";
pub(super) const MEMBER: &str = "<member>";
pub(super) const EMPTY: &str = "<empty>";
pub(super) const EXCLUSION: &str = "<exclusion>";
pub(super) const PERMUTATION: &str = "<permutation>";

/// A nesting level: the part of the statement that an unclosed parenthesis or exclusion contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    /// MATCH_RECOGNIZE, up to its pattern.
    Clause,
    Pattern,
    Exclusion,
    Permutation,
    /// The braces of a quantifier.
    Quantifier,
    /// MATCH_RECOGNIZE, from its pattern to DEFINE.
    AfterPattern,
    /// MATCH_RECOGNIZE, from DEFINE on.
    Definitions,
    Other,
}

struct Rewriter<'a> {
    /// The tokens that are not rewritten yet.
    input: &'a [TokenWithSpan],
    output: Vec<TokenWithSpan>,
    /// The open levels, each with its position in `output`.
    levels: Vec<(Level, usize)>,
    /// The positions in `output` of the last two closed pairs of parentheses, as (opening, closing), latest first.
    closed: [(usize, usize); 2],
}

pub(in crate::planner) fn rewrite_tokens(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, PlanError> {
    if !tokens.iter().any(|token| is_word(&token.token, "MATCH_RECOGNIZE")) {
        return Ok(tokens);
    }
    let mut rewriter = Rewriter {
        input: &tokens,
        output: Vec::new(),
        levels: Vec::new(),
        closed: Default::default(),
    };
    while let Some((first, rest)) = rewriter.input.split_first() {
        rewriter.input = rest;
        let rewritten = match (rewriter.level(), &first.token) {
            (_, Token::Whitespace(_)) => vec![first.token.clone()],
            (Level::Pattern | Level::Exclusion | Level::Permutation | Level::Quantifier, _) => {
                rewriter.pattern_token(first)?
            }
            _ => rewriter.token(first)?,
        };
        rewriter.emit(rewritten, first.span);
    }
    Ok(rewriter.output)
}

impl<'a> Rewriter<'a> {
    fn level(&self) -> Level {
        self.levels.last().map_or(Level::Other, |(level, _)| *level)
    }

    fn peek(&self, offset: usize) -> &'a Token {
        const EOF: &Token = &Token::EOF;
        significant(self.input).nth(offset).unwrap_or(EOF)
    }

    /// Consumes the next token that is not whitespace.
    fn take(&mut self) -> TokenWithSpan {
        while let Some((first, rest)) = self.input.split_first() {
            self.input = rest;
            if !matches!(first.token, Token::Whitespace(_)) {
                return first.clone();
            }
        }
        TokenWithSpan::new(Token::EOF, self.output.last().map_or(Span::empty(), |last| last.span))
    }

    fn emit(&mut self, tokens: impl IntoIterator<Item = Token>, span: Span) {
        let tokens = tokens.into_iter().map(|token| TokenWithSpan::new(token, span));
        self.output.extend(tokens);
    }

    fn open(&mut self, level: Level) {
        self.levels.push((level, self.output.len()));
    }

    fn set_level(&mut self, level: Level) {
        self.levels.last_mut().expect("the clause is open").0 = level;
    }

    /// Rewrites a token outside of a pattern.
    fn token(&mut self, TokenWithSpan { token, span }: &TokenWithSpan) -> Result<Vec<Token>, PlanError> {
        let (level, next) = (self.level(), self.peek(0));
        let mut tokens = vec![token.clone()];
        match (level, token) {
            (Level::Clause, Token::LParen) if self.follows("PATTERN") => {
                self.open(Level::Pattern);
                tokens.extend((*next == Token::RParen).then(|| marker(EMPTY)));
            }
            (_, Token::LParen) if self.follows("MATCH_RECOGNIZE") => self.open(Level::Clause),
            (_, Token::LParen) => self.open(Level::Other),
            (_, Token::RParen) => {
                let opening = self.levels.pop().map_or(0, |(_, opening)| opening);
                self.closed = [(opening, self.output.len()), self.closed[0]];
            }
            (Level::AfterPattern, _) if is_word(token, "WITHIN") => tokens.clear(),
            (Level::AfterPattern, _) if is_word(token, "SUBSET") => {
                self.subsets()?;
                tokens.clear();
            }
            (Level::AfterPattern, _) if is_word(token, "DEFINE") => {
                self.set_level(Level::Definitions);
                tokens = vec![Token::Comma];
            }
            (Level::Clause, _) if is_word(token, "TO") && self.follows("SKIP") => {
                let is_complete = ["NEXT", "FIRST", "LAST"].iter().any(|word| is_word(next, word));
                tokens.extend((!is_complete).then(|| Token::make_keyword("LAST")));
            }
            _ if is_word(token, "MATCH_RECOGNIZE") && *next == Token::LParen => self.wrap_subquery(*span),
            _ if (is_word(token, "RUNNING") || is_word(token, "FINAL")) && self.precedes_pattern_function() => {
                tokens = vec![Token::make_word(&format!("{token} {}", self.take().token), None)];
            }
            _ => {}
        }
        Ok(tokens)
    }

    fn pattern_token(&mut self, TokenWithSpan { token, span }: &TokenWithSpan) -> Result<Vec<Token>, PlanError> {
        let (level, next) = (self.level(), self.peek(0));
        let mut tokens = match (level, token, next) {
            (Level::Quantifier, Token::RBrace, _) => {
                self.levels.pop();
                vec![Token::RBrace]
            }
            (Level::Quantifier, ..) => return Ok(vec![token.clone()]),
            (_, Token::LBrace, Token::Minus) => {
                self.take();
                self.open(Level::Exclusion);
                vec![Token::LParen, marker(EXCLUSION), Token::LParen]
            }
            (Level::Exclusion, Token::Minus, Token::RBrace) => {
                self.take();
                self.levels.pop();
                vec![Token::RParen, Token::RParen]
            }
            (Level::Exclusion, Token::RParen, _) => return plan_err!(*span, "expected `-}}`, found `)`"),
            (_, Token::LBrace, _) => {
                self.open(Level::Quantifier);
                let has_no_bounds = *next == Token::Comma && *self.peek(1) == Token::RBrace;
                let zero = has_no_bounds.then(|| Token::Number("0".to_owned(), false));
                std::iter::once(Token::LBrace).chain(zero).collect()
            }
            (_, _, Token::LParen) if is_word(token, "PERMUTE") => {
                self.take();
                self.open(Level::Permutation);
                vec![Token::LParen, marker(PERMUTATION), Token::LParen]
            }
            (Level::Permutation, Token::Comma, _) => vec![Token::RParen, Token::LParen],
            (_, Token::LParen, _) => {
                self.open(Level::Pattern);
                let empty = (*next == Token::RParen).then(|| marker(EMPTY));
                std::iter::once(Token::LParen).chain(empty).collect()
            }
            (_, Token::RParen, _) => {
                self.levels.pop();
                vec![Token::RParen; if level == Level::Permutation { 2 } else { 1 }]
            }
            // The tokenizer reads `$A` as one placeholder.
            (_, Token::Placeholder(text), _)
                if let Some(name) = text.strip_prefix('$').filter(|name| !name.is_empty()) =>
            {
                vec![Token::Placeholder("$".to_owned()), Token::make_word(name, None)]
            }
            _ => vec![token.clone()],
        };
        if self.level() == Level::Clause {
            self.set_level(Level::AfterPattern);
            tokens.extend(["DEFINE", "within", "AS"].map(Token::make_keyword));
            tokens.extend((!is_word(next, "WITHIN")).then(|| Token::make_keyword("NULL")));
        }
        Ok(tokens)
    }

    /// Rewrites the list after SUBSET.
    fn subsets(&mut self) -> Result<(), PlanError> {
        loop {
            self.subset_name(SUBSET)?;
            self.expect_in_subset(|token| *token == Token::Eq)?;
            self.expect_in_subset(|token| *token == Token::LParen)?;
            self.subset_name(MEMBER)?;
            while self
                .expect_in_subset(|token| matches!(token, Token::Comma | Token::RParen))?
                .token
                == Token::Comma
            {
                self.subset_name(MEMBER)?;
            }
            if *self.peek(0) == Token::RParen || is_word(self.peek(0), "DEFINE") {
                return Ok(());
            }
            self.expect_in_subset(|token| *token == Token::Comma)?;
        }
    }

    fn subset_name(&mut self, role: &str) -> Result<(), PlanError> {
        let TokenWithSpan { token, span } = self.expect_in_subset(|token| matches!(token, Token::Word(_)))?;
        self.emit([Token::Comma, token, Token::make_keyword("AS"), marker(role)], span);
        Ok(())
    }

    fn expect_in_subset(&mut self, is_expected: impl Fn(&Token) -> bool) -> Result<TokenWithSpan, PlanError> {
        let found = self.take();
        match is_expected(&found.token) {
            true => Ok(found),
            false => plan_err!(
                found.span,
                "expected SUBSET name = (variable, ...), ..., found `{}`",
                found.token
            ),
        }
    }

    fn follows(&self, word: &str) -> bool {
        significant(&self.output)
            .next_back()
            .is_some_and(|last| is_word(last, word))
    }

    /// Returns true if a call of FIRST, LAST or an aggregate follows, inside MATCH_RECOGNIZE.
    fn precedes_pattern_function(&self) -> bool {
        let is_clause = |(level, _): &(Level, usize)| matches!(level, Level::Clause | Level::Definitions);
        let name = self.peek(0).to_string().to_ascii_uppercase();
        let is_function = name == "FIRST" || name == "LAST" || is_aggregate(&name);
        is_function && *self.peek(1) == Token::LParen && self.levels.iter().any(is_clause)
    }

    /// Wraps the subquery that the output ends with, apart from an alias and its column names.
    fn wrap_subquery(&mut self, span: Span) {
        let [last, before] = std::mem::take(&mut self.closed);
        let between = |start: usize, end: usize| significant(self.output.get(start + 1..end).unwrap_or_default());
        let is_query = |(opening, closing): (usize, usize)| {
            let first = between(opening, closing).find(|token| **token != Token::LParen);
            matches!(first, Some(Token::Word(word)) if matches!(word.keyword, Keyword::SELECT | Keyword::WITH | Keyword::VALUES))
        };
        let is_alias = |start: usize, end: usize| match between(start, end).take(3).collect::<Vec<_>>()[..] {
            [] | [Token::Word(_)] => true,
            [keyword, Token::Word(_)] => is_word(keyword, "AS"),
            _ => false,
        };
        let (opening, closing) = match between(last.1, self.output.len()).next() {
            _ if is_query(last) && is_alias(last.1, self.output.len()) => last,
            None if is_query(before) && before.1 < last.0 && is_alias(before.1, last.0) => before,
            _ => return,
        };
        let (mut call, mut ends) = (vec![marker(SUBQUERY), Token::LParen], vec![Token::RParen]);
        // The parser accepts only these queries as arguments.
        if !between(opening, closing)
            .next()
            .is_some_and(|first| is_word(first, "SELECT") || is_word(first, "WITH"))
        {
            call.extend([
                Token::LParen,
                Token::make_keyword("SELECT"),
                Token::Mul,
                Token::make_keyword("FROM"),
            ]);
            ends.push(Token::RParen);
        }
        for (position, tokens, span) in [(closing, ends, span), (opening, call, self.output[opening].span)] {
            let tokens = tokens.into_iter().map(|token| TokenWithSpan::new(token, span));
            self.output.splice(position..position, tokens);
        }
    }
}

fn marker(name: &str) -> Token {
    Token::make_word(name, Some('"'))
}

fn significant(tokens: &[TokenWithSpan]) -> impl DoubleEndedIterator<Item = &Token> {
    let tokens = tokens.iter().map(|token| &token.token);
    tokens.filter(|token| !matches!(token, Token::Whitespace(_)))
}

fn is_word(token: &Token, name: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(name))
}
