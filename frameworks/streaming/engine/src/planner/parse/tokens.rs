//! Preprocessing of SQL tokens: limits on nesting and list length, and rewrites of syntax that `sqlparser` lacks.

use sqlparser::ast::{Expr, Query, Select};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::expr::budget;
use crate::planner::error::PlanError;

/// Limit on the nesting of parentheses and operators.
const DEPTH_MAX: usize = 250;

/// Limit on the entries of one comma-separated list, because the planner compares columns and keys pairwise.
const ENTRIES_MAX: usize = 5_000;

/// Counts a token against the memory budget of planning. The estimate covers two copies of the token, the whitespace
/// token after it, and the token's share of the syntax tree.
pub(super) fn charge_budget(token: TokenWithSpan) -> TokenWithSpan {
    let tree_bytes = match &token.token {
        Token::Whitespace(_) => return token,
        Token::Word(word) if matches!(word.keyword, Keyword::SELECT | Keyword::VALUES) => {
            size_of::<Query>() + size_of::<Select>()
        }
        _ => size_of::<Expr>() / 2,
    };
    budget::set_position(token.span.start);
    budget::retain(3 * size_of::<TokenWithSpan>() + tree_bytes);
    token
}

/// The depth that one level of parentheses adds to the syntax tree.
#[derive(Debug, Clone, Copy, Default)]
struct NestingLevel {
    /// One for the parenthesis, plus the operators since the last comma: each makes its left operand one level deeper.
    operators: usize,
    /// The set operators, such as UNION.
    set_operators: usize,
}

/// Rejects deep nesting, by parentheses or by chains of operators.
pub(super) fn check_nesting_depth(tokens: &[TokenWithSpan]) -> Result<(), PlanError> {
    let mut levels = vec![NestingLevel::default()];
    let mut depth = 0;
    for token in tokens {
        let outermost = levels.len() == 1;
        let level = levels.last_mut().expect("the outermost level is never popped");
        let level_depth = level.operators + level.set_operators;
        match &token.token {
            Token::LParen | Token::LBracket => levels.push(NestingLevel {
                operators: 1,
                set_operators: 0,
            }),
            Token::RParen | Token::RBracket if !outermost => drop(levels.pop()),
            Token::SemiColon => *level = NestingLevel::default(),
            Token::Comma => level.operators = usize::from(!outermost),
            Token::Word(word) if matches!(word.keyword, Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT) => {
                level.set_operators += 1;
            }
            Token::Word(word) if !is_nesting_operator(word.keyword) => {}
            Token::Whitespace(_) | Token::Number(..) | Token::Period | Token::SingleQuotedString(_) => {}
            Token::RParen | Token::RBracket => {}
            _ => level.operators += 1,
        }
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if !outermost => depth -= level_depth,
            _ => depth = depth - level_depth + levels.last().map_or(0, |level| level.operators + level.set_operators),
        }
        if depth > DEPTH_MAX {
            return plan_err!(
                token.span,
                "expression is nested too deeply: the maximum is {DEPTH_MAX} chained operators and \
                 parentheses; write many comparisons of one value as `x IN (...)`"
            );
        }
    }
    Ok(())
}

/// Rejects a list with too many entries. The lists of IN and ARRAY are exempt: only the memory budget limits them.
pub(super) fn check_list_lengths(tokens: &[TokenWithSpan]) -> Result<(), PlanError> {
    // The number of commas at each open level, or `None` where they are not counted.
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
            return plan_err!(token.span, "list is too long; the maximum is {ENTRIES_MAX} entries");
        }
        follows_in = keyword == Keyword::IN;
    }
    Ok(())
}

fn is_nesting_operator(keyword: Keyword) -> bool {
    use Keyword::{AND, BETWEEN, COLLATE, ILIKE, IN, IS, LIKE, NOT, OR, XOR};
    matches!(
        keyword,
        AND | OR | XOR | NOT | IS | IN | LIKE | ILIKE | BETWEEN | COLLATE
    )
}

/// Removes the keyword TABLE from calls such as `TUMBLE(TABLE bid, ...)`, where `sqlparser` does not accept it.
pub(super) fn drop_table_keyword(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // Whether the preceding tokens were a window function's name, and its opening parenthesis.
    let (mut after_name, mut after_paren) = (false, false);
    for token in tokens {
        match &token.token {
            Token::Whitespace(_) => {}
            Token::Word(word) if after_paren && word.keyword == Keyword::TABLE => {
                after_paren = false;
                continue;
            }
            Token::Word(word) => {
                after_name = ["TUMBLE", "HOP", "SESSION", "CUMULATE"]
                    .iter()
                    .any(|name| word.value.eq_ignore_ascii_case(name));
                after_paren = false;
            }
            Token::LParen => after_paren = std::mem::take(&mut after_name),
            _ => (after_name, after_paren) = (false, false),
        }
        output.push(token);
    }
    output
}

/// Removes ksqlDB's EMIT CHANGES, which is the default here.
pub(super) fn drop_emit_changes(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_word = |token: &TokenWithSpan, name: &str| matches!(&token.token, Token::Word(word) if word.value.eq_ignore_ascii_case(name));
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        let last = output
            .iter()
            .rposition(|token| !matches!(token.token, Token::Whitespace(_)));
        match last.filter(|last| is_word(&token, "CHANGES") && is_word(&output[*last], "EMIT")) {
            Some(emit) => output.truncate(emit),
            None => output.push(token),
        }
    }
    output
}
