//! Token passes before parsing: limits on nesting and list length, and rewrites of syntax that `sqlparser` lacks.

use sqlparser::ast::{Expr, Query, Select};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::expr::budget;
use crate::planner::error::Refusal;

/// How deep parentheses and operators may be nested.
const DEPTH_MAX: usize = 250;

/// The most entries of the lists at one level of parentheses. The planner compares columns and keys with each other.
const ENTRIES_MAX: usize = 5_000;

/// Counts what a token becomes for the budget: two copies of it, the blanks around it, and its share of the syntax tree.
pub(super) fn charged(token: TokenWithSpan) -> TokenWithSpan {
    let tree_bytes = match &token.token {
        Token::Whitespace(_) => return token,
        Token::Word(word) if matches!(word.keyword, Keyword::SELECT | Keyword::VALUES) => {
            size_of::<Query>() + size_of::<Select>()
        }
        _ => size_of::<Expr>() / 2,
    };
    budget::at(token.span.start);
    budget::retain(3 * size_of::<TokenWithSpan>() + tree_bytes);
    token
}

/// What is open at one level of parentheses.
#[derive(Debug, Clone, Copy, Default)]
struct Open {
    /// Itself, and the operators since the last comma: each nests what is before it.
    operators: usize,
    /// The queries that are joined by UNION and its like.
    queries: usize,
}

/// Refuses what is nested deeply: parentheses, and operators that follow each other.
pub(super) fn shallow(tokens: &[TokenWithSpan]) -> Result<(), Refusal> {
    let mut open = vec![Open::default()];
    let mut depth = 0;
    for token in tokens {
        let outermost = open.len() == 1;
        let here = open.last_mut().expect("the outermost stays");
        let before = here.operators + here.queries;
        match &token.token {
            Token::LParen | Token::LBracket => open.push(Open {
                operators: 1,
                queries: 0,
            }),
            Token::RParen | Token::RBracket if !outermost => drop(open.pop()),
            Token::SemiColon => *here = Open::default(),
            Token::Comma => here.operators = usize::from(!outermost),
            Token::Word(word) if matches!(word.keyword, Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT) => {
                here.queries += 1;
            }
            Token::Word(word) if !nests(word.keyword) => {}
            Token::Whitespace(_) | Token::Number(..) | Token::Period | Token::SingleQuotedString(_) => {}
            Token::RParen | Token::RBracket => {}
            _ => here.operators += 1,
        }
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if !outermost => depth -= before,
            _ => depth = depth - before + open.last().map_or(0, |here| here.operators + here.queries),
        }
        if depth > DEPTH_MAX {
            let message = format!(
                "this is nested too deeply: at most {DEPTH_MAX} operators and parentheses follow each other; many \
                 comparisons of one value are written `x IN (...)`"
            );
            return Err(Refusal::new(token.span, message));
        }
    }
    Ok(())
}

/// Refuses a list with too many entries. Only the budget limits the values of IN and of ARRAY.
pub(super) fn short_lists(tokens: &[TokenWithSpan]) -> Result<(), Refusal> {
    // The commas at each open level; none where they are not counted.
    let mut levels = vec![Some(0)];
    let mut follows_in = false;
    for token in tokens {
        let keyword = match &token.token {
            Token::Whitespace(_) => continue,
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        };
        let innermost = levels.len() - 1;
        match &token.token {
            Token::LParen => levels.push((!follows_in).then_some(0)),
            Token::LBracket => levels.push(None),
            Token::RParen | Token::RBracket if innermost > 0 => levels.truncate(innermost),
            Token::Comma => levels[innermost] = levels[innermost].map(|commas| commas + 1),
            Token::SemiColon => levels[innermost] = Some(0),
            _ if keyword == Keyword::SELECT => levels[innermost] = Some(0),
            _ => {}
        }
        if levels.last().is_some_and(|commas| *commas >= Some(ENTRIES_MAX)) {
            let message = format!("this list is too long: it has at most {ENTRIES_MAX} entries");
            return Err(Refusal::new(token.span, message));
        }
        follows_in = keyword == Keyword::IN;
    }
    Ok(())
}

fn nests(keyword: Keyword) -> bool {
    use Keyword::{AND, BETWEEN, COLLATE, ILIKE, IN, IS, LIKE, NOT, OR, XOR};
    matches!(
        keyword,
        AND | OR | XOR | NOT | IS | IN | LIKE | ILIKE | BETWEEN | COLLATE
    )
}

/// In `TUMBLE(TABLE bid, ...)` and its like drops the word TABLE, which sqlparser does not know there.
pub(super) fn within_windows(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut kept: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // Whether the last tokens were the name of a window and a parenthesis.
    let (mut named, mut opened) = (false, false);
    for token in tokens {
        match &token.token {
            Token::Whitespace(_) => {}
            Token::Word(word) if opened && word.keyword == Keyword::TABLE => {
                opened = false;
                continue;
            }
            Token::Word(word) => {
                named = ["TUMBLE", "HOP", "SESSION", "CUMULATE"]
                    .iter()
                    .any(|name| word.value.eq_ignore_ascii_case(name));
                opened = false;
            }
            Token::LParen => opened = std::mem::take(&mut named),
            _ => (named, opened) = (false, false),
        }
        kept.push(token);
    }
    kept
}

/// Drops EMIT CHANGES, which ksqlDB wants: rows go on as they come.
pub(super) fn without_emit(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is = |token: &TokenWithSpan, name: &str| matches!(&token.token, Token::Word(word) if word.value.eq_ignore_ascii_case(name));
    let mut kept: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        let last = kept
            .iter()
            .rposition(|token| !matches!(token.token, Token::Whitespace(_)));
        match last.filter(|last| is(&token, "CHANGES") && is(&kept[*last], "EMIT")) {
            Some(emit) => kept.truncate(emit),
            None => kept.push(token),
        }
    }
    kept
}
