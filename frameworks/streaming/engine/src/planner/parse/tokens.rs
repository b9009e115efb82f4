//! Preprocessing of SQL tokens: number literals, limits on nesting and list length, and rewrites of syntax that
//! `sqlparser` lacks.

use sqlparser::ast::{Expr, Query, Select};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};

use super::{Setting, StreamingDialect};
use crate::expr::{budget, compat};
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
    if let Token::Word(word) = &token.token {
        budget::check_name(&word.value);
    }
    budget::retain(3 * size_of::<TokenWithSpan>() + tree_bytes);
    token
}

/// Finds the first `SET key = value`.
pub(super) fn find_setting(tokens: &[TokenWithSpan], key: &str) -> Option<Setting> {
    let text = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => word.value.clone(),
        Token::SingleQuotedString(text) => text.clone(),
        other => other.to_string(),
    };
    let mut starts = (0..tokens.len()).filter(|index| is_keyword(&tokens[*index], Keyword::SET));
    starts.find_map(|start| {
        let mut rest = significant(&tokens[start + 1..]);
        let (name, equals, value) = (rest.next()?, rest.next()?, rest.next()?);
        (text(name) == key && equals.token == Token::Eq).then(|| Setting {
            key: key.to_owned(),
            value: text(value),
            at: name.span.start,
        })
    })
}

/// Tokenizes a script that the legacy dialect accepts. Every number becomes decimal and loses its underscores.
pub(super) fn standard_tokens(script: &str) -> Result<Vec<TokenWithSpan>, PlanError> {
    const FORMS: &str = "expected a form such as 1000, 1_000, 1.5, 1e3, 0x1F, 0o17 or 0b11";
    let mut tokens = Tokenizer::new(&StreamingDialect::Standard, script)
        .tokenize_with_location()
        .map_err(|error| PlanError::new(error.location, format!("invalid number; {FORMS}")))?;
    for index in 0..tokens.len() {
        let (token, rest) = tokens[index..].split_first_mut().expect("the index is in range");
        match &mut token.token {
            Token::Number(text, is_long) => {
                let suffix = match rest.first().map(|next| &next.token) {
                    _ if *is_long => "L",
                    Some(Token::Word(word)) if word.quote_style.is_none() => &word.value,
                    Some(Token::Number(digits, _)) if !digits.starts_with('.') => digits,
                    _ => "",
                };
                if !suffix.is_empty() {
                    return plan_err!(token.span, "invalid number `{text}{suffix}`; {FORMS}");
                }
                let Some(number) = decimal(text) else {
                    return plan_err!(token.span, "number {text} is out of range");
                };
                *text = number;
            }
            Token::Whitespace(Whitespace::MultiLineComment(text)) if let Some(hint) = semantic_hint(text) => {
                return plan_err!(
                    token.span,
                    "the hint {hint} is not supported; set options in the WITH clause of the source, view or sink"
                );
            }
            _ => {}
        }
    }
    Ok(tokens)
}

fn decimal(number: &str) -> Option<String> {
    let number = number.replace('_', "");
    let radix = match number.get(..2) {
        Some("0x" | "0X") => 16,
        Some("0o" | "0O") => 8,
        Some("0b" | "0B") => 2,
        _ if number.contains(['e', 'E']) && number.parse().is_ok_and(f64::is_infinite) => return None,
        _ => return Some(number),
    };
    Some(u128::from_str_radix(&number[2..], radix).ok()?.to_string())
}

/// Returns the name of a Flink hint in a comment, if it would change the result of a query.
fn semantic_hint(comment: &str) -> Option<&'static str> {
    let hints = comment.strip_prefix('+')?.replace(char::is_whitespace, "");
    let hints = hints.to_ascii_uppercase();
    let mut names = ["OPTIONS", "STATE_TTL"].into_iter();
    names.find(|name| hints.contains(&format!("{name}(")))
}

fn significant(tokens: &[TokenWithSpan]) -> impl Iterator<Item = &TokenWithSpan> {
    let tokens = tokens.iter();
    tokens.filter(|token| !matches!(token.token, Token::Whitespace(_)))
}

fn is_keyword(token: &TokenWithSpan, keyword: Keyword) -> bool {
    matches!(&token.token, Token::Word(word) if word.keyword == keyword)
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
            Token::Word(word) if !is_nesting_operator(word.keyword) && !is_rare_operator(token) => {}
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

/// Returns true for the operators that planner versions 1 and 2 do not count.
fn is_rare_operator(token: &TokenWithSpan) -> bool {
    let names = ["ISNULL", "NOTNULL", "ZONE", "SIMILAR", "RLIKE", "REGEXP"];
    compat::STANDARD_GRAMMAR.applies() && names.iter().any(|name| is_word(token, name))
}

/// Puts the rows of `VALUES 1, 2` into the parentheses that `sqlparser` requires. The first must start with a literal,
/// because `values` can also be a name.
pub(super) fn parenthesize_values(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    use Keyword::{CAST, EXCEPT, FALSE, FETCH, INTERSECT, LIMIT, NULL, ORDER, TRUE, UNION, VALUES};
    let starts_with_literal = |tokens: &[TokenWithSpan]| {
        let mut next = significant(tokens).map(|token| &token.token);
        match (next.next(), next.next()) {
            (Some(Token::Number(..) | Token::SingleQuotedString(_)), _) => true,
            (Some(Token::Word(word)), Some(Token::SingleQuotedString(_))) => {
                matches!(word.keyword, Keyword::DATE | Keyword::TIME | Keyword::TIMESTAMP)
            }
            (Some(Token::Word(word)), _) => matches!(word.keyword, CAST | NULL | TRUE | FALSE),
            _ => false,
        }
    };
    let mut output = Vec::with_capacity(tokens.len());
    // The current nesting depth, and the depth of each such VALUES that has not ended.
    let (mut depth, mut lists) = (0_usize, Vec::new());
    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        let span = token.span;
        let parenthesis = |token: Token| TokenWithSpan::new(token, span);
        let is_in_list = lists.last() == Some(&depth);
        let is_separator = is_in_list && token.token == Token::Comma;
        let is_end = is_in_list
            && (matches!(token.token, Token::RParen | Token::SemiColon)
                || [UNION, EXCEPT, INTERSECT, ORDER, LIMIT, FETCH]
                    .iter()
                    .any(|word| is_keyword(&token, *word)));
        let is_start =
            is_keyword(&token, VALUES) && starts_with_literal(tokens.as_slice()) && compat::STANDARD_GRAMMAR.applies();
        lists.truncate(lists.len() - usize::from(is_end));
        lists.extend(is_start.then_some(depth));
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            _ => {}
        }
        output.extend((is_separator || is_end).then(|| parenthesis(Token::RParen)));
        output.push(token);
        output.extend((is_separator || is_start).then(|| parenthesis(Token::LParen)));
        if tokens.as_slice().is_empty() && !lists.is_empty() {
            output.push(parenthesis(Token::RParen));
        }
    }
    output
}

/// The name of the argument that holds the PARTITION BY of a window function.
pub(in crate::planner) const SESSION_KEYS: &str = "PARTITION BY";

/// Rewrites the table argument of calls such as `SESSION(TABLE bid PARTITION BY k, ...)`, which `sqlparser` does not
/// accept, to `SESSION(bid, "PARTITION BY" => k, ...)`.
pub(super) fn rewrite_window_calls(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each open parenthesis, whether it belongs to a window function.
    let mut levels = Vec::new();
    for token in tokens {
        let is_in_call = levels.last() == Some(&true);
        let last = last_significant(&output);
        let follows = |matches: &dyn Fn(&TokenWithSpan) -> bool| last.is_some_and(|last| matches(&output[last]));
        match &token.token {
            Token::LParen => levels.push(follows(&|last| {
                let names = ["TUMBLE", "HOP", "SESSION", "CUMULATE"];
                names.iter().any(|name| is_word(last, name))
            })),
            Token::RParen => drop(levels.pop()),
            _ if !is_in_call => {}
            _ if is_keyword(&token, Keyword::TABLE) && follows(&|last| last.token == Token::LParen) => continue,
            _ if is_keyword(&token, Keyword::BY) && follows(&|last| is_keyword(last, Keyword::PARTITION)) => {
                let start = last.unwrap_or_default();
                let span = output[start].span;
                let argument = [Token::Comma, Token::make_word(SESSION_KEYS, Some('"')), Token::RArrow];
                output.truncate(start);
                output.extend(argument.map(|token| TokenWithSpan::new(token, span)));
                continue;
            }
            _ => {}
        }
        output.push(token);
    }
    output
}

/// Removes ksqlDB's EMIT CHANGES, which is the default here, from the end of a query.
pub(super) fn drop_emit_changes(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        let ends_query = || {
            significant(tokens.as_slice()).next().is_none_or(|next| {
                matches!(next.token, Token::SemiColon | Token::RParen) || is_keyword(next, Keyword::LIMIT)
            })
        };
        let is_clause = |last: &usize| {
            is_word(&token, "CHANGES")
                && is_word(&output[*last], "EMIT")
                && (!compat::STANDARD_GRAMMAR.applies() || ends_query())
        };
        match last_significant(&output).filter(is_clause) {
            Some(emit) => output.truncate(emit),
            None => output.push(token),
        }
    }
    output
}

fn last_significant(tokens: &[TokenWithSpan]) -> Option<usize> {
    let mut tokens = tokens.iter();
    tokens.rposition(|token| !matches!(token.token, Token::Whitespace(_)))
}

fn is_word(token: &TokenWithSpan, name: &str) -> bool {
    matches!(&token.token, Token::Word(word) if word.value.eq_ignore_ascii_case(name))
}
