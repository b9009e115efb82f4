//! The parser for type names in DDL and CAST. It extends `sqlparser` with the nested types of other engines.

use sqlparser::ast::{ArrayElemTypeDef, DataType, Ident, MapBracketKind, StructBracketKind, StructField, TimezoneInfo};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::expr::compat;

pub(super) fn parse_type(parser: &mut Parser<'_>) -> Result<DataType, ParserError> {
    let (data_type, closes_enclosing_type) = parse_nested(parser)?;
    match closes_enclosing_type {
        false => Ok(data_type),
        true => parser.expected("matching < and > in the type", parser.peek_token()),
    }
}

/// Peeks at an unquoted word, in upper case. Returns an empty string for any other token.
pub(super) fn word(parser: &Parser<'_>, index: usize) -> String {
    match &parser.peek_nth_token_ref(index).token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_uppercase(),
        _ => String::new(),
    }
}

/// Consumes `words` if they all come next, and returns true if it did.
pub(super) fn skip(parser: &mut Parser<'_>, words: &[&str]) -> bool {
    let is_next = (0..)
        .zip(words)
        .all(|(index, expected)| word(parser, index) == *expected);
    if is_next {
        words.iter().for_each(|_| drop(parser.next_token()));
    }
    is_next
}

/// Parses a type. The returned flag is true if the type ended with `>>`, which also closes the enclosing type.
fn parse_nested(parser: &mut Parser<'_>) -> Result<(DataType, bool), ParserError> {
    let has_parameters = matches!(parser.peek_nth_token_ref(1).token, Token::Lt | Token::LParen);
    let (mut data_type, closes_enclosing_type) = match word(parser, 0).as_str() {
        "ARRAY" if has_parameters => {
            parser.next_token();
            let end = open_bracket(parser);
            let element = element(parser)?;
            let closes_enclosing_type = close_bracket(parser, &end, element.1)?;
            let element = ArrayElemTypeDef::AngleBracket(Box::new(element.0));
            (DataType::Array(element), closes_enclosing_type)
        }
        "ROW" | "STRUCT" if has_parameters => {
            parser.next_token();
            let end = open_bracket(parser);
            let (mut fields, mut inner_closed) = (Vec::new(), false);
            while parser.peek_token_ref().token != end {
                let (field, closed) = field(parser)?;
                fields.push(field);
                inner_closed = closed;
                // After `>>`, a comma belongs to the enclosing list.
                if closed || !parser.consume_token(&Token::Comma) {
                    break;
                }
            }
            let closes_enclosing_type = close_bracket(parser, &end, inner_closed)?;
            (
                DataType::Struct(fields, StructBracketKind::AngleBrackets),
                closes_enclosing_type,
            )
        }
        "MAP" if has_parameters => {
            parser.next_token();
            let end = open_bracket(parser);
            let (key, _) = element(parser)?;
            parser.expect_token(&Token::Comma)?;
            let (value, inner_closed) = element(parser)?;
            let closes_enclosing_type = close_bracket(parser, &end, inner_closed)?;
            let (key, value) = (Box::new(key), Box::new(value));
            (
                DataType::Map(key, value, MapBracketKind::AngleBrackets),
                closes_enclosing_type,
            )
        }
        // All timestamps are UTC, so these are the same as TIMESTAMP.
        "TIMESTAMP_LTZ" | "TIMESTAMP_NTZ" | "TIMESTAMPTZ" => {
            parser.next_token();
            // Planner versions 1 and 2 ignore the precision.
            let precision = parser.parse_optional_precision()?;
            let precision = precision.filter(|digits| (4..=9).contains(digits) || compat::MICROSECONDS.applies());
            (DataType::Timestamp(precision, TimezoneInfo::None), false)
        }
        _ => (parser.parse_data_type()?, false),
    };
    if !closes_enclosing_type {
        if matches!(data_type, DataType::Timestamp(..) | DataType::Time(..)) || !compat::STRICT_SYNTAX.applies() {
            skip(parser, &["WITH", "LOCAL", "TIME", "ZONE"]);
        }
        while skip(parser, &["ARRAY"]) {
            data_type = DataType::Array(ArrayElemTypeDef::AngleBracket(Box::new(data_type)));
        }
    }
    Ok((data_type, closes_enclosing_type))
}

/// Parses an element type. NOT NULL is ignored: elements are always nullable.
fn element(parser: &mut Parser<'_>) -> Result<(DataType, bool), ParserError> {
    let (data_type, closes_enclosing_type) = parse_nested(parser)?;
    if !closes_enclosing_type && !parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]) {
        let _ = parser.parse_keyword(Keyword::NULL);
    }
    Ok((data_type, closes_enclosing_type))
}

/// `name TYPE`, or `name: TYPE`
fn field(parser: &mut Parser<'_>) -> Result<(StructField, bool), ParserError> {
    let name: Ident = parser.parse_identifier()?;
    let _ = parser.consume_token(&Token::Colon);
    let (field_type, closes_enclosing_type) = element(parser)?;
    if !closes_enclosing_type && skip(parser, &["COMMENT"]) {
        let text = parser.next_token();
        if !matches!(text.token, Token::SingleQuotedString(_)) && compat::STRICT_SYNTAX.applies() {
            return parser.expected("a string in single quotes", text);
        }
    }
    let field = StructField {
        field_name: Some(name),
        field_type,
        options: None,
    };
    Ok((field, closes_enclosing_type))
}

/// Consumes an opening bracket and returns the matching closing one.
fn open_bracket(parser: &mut Parser<'_>) -> Token {
    match parser.next_token().token {
        Token::LParen => Token::RParen,
        _ => Token::Gt,
    }
}

/// Consumes a closing bracket, unless it is already `closed`. Returns true if the enclosing type is closed too.
fn close_bracket(parser: &mut Parser<'_>, end: &Token, closed: bool) -> Result<bool, ParserError> {
    if closed {
        return Ok(false);
    }
    if *end == Token::Gt && parser.consume_token(&Token::ShiftRight) {
        return Ok(true);
    }
    parser.expect_token(end)?;
    Ok(false)
}
