//! The parser for type names in DDL and CAST. It extends `sqlparser` with the nested types of other engines.

use sqlparser::ast::{ArrayElemTypeDef, DataType, Ident, MapBracketKind, StructBracketKind, StructField, TimezoneInfo};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

pub(super) fn parse_type(parser: &mut Parser<'_>) -> Result<DataType, ParserError> {
    let (data_type, closes) = part(parser)?;
    match closes {
        false => Ok(data_type),
        true => parser.expected("matching < and > in the type", parser.peek_token()),
    }
}

pub(super) fn word(parser: &Parser<'_>, index: usize) -> String {
    match &parser.peek_nth_token_ref(index).token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_uppercase(),
        _ => String::new(),
    }
}

pub(super) fn skip(parser: &mut Parser<'_>, words: &[&str]) -> bool {
    let there = (0..).zip(words).all(|(index, known)| word(parser, index) == *known);
    if there {
        words.iter().for_each(|_| drop(parser.next_token()));
    }
    there
}

/// Parses a type. Also returns true if a `>>` after it has closed the enclosing type too.
fn part(parser: &mut Parser<'_>) -> Result<(DataType, bool), ParserError> {
    let opens = matches!(parser.peek_nth_token_ref(1).token, Token::Lt | Token::LParen);
    let (mut data_type, mut closes) = match word(parser, 0).as_str() {
        "ARRAY" if opens => {
            parser.next_token();
            let end = open(parser);
            let element = element(parser)?;
            let closes = close(parser, &end, element.1)?;
            let element = ArrayElemTypeDef::AngleBracket(Box::new(element.0));
            (DataType::Array(element), closes)
        }
        "ROW" | "STRUCT" if opens => {
            parser.next_token();
            let end = open(parser);
            let (mut fields, mut inner) = (Vec::new(), false);
            while parser.peek_token_ref().token != end {
                let (field, closed) = field(parser)?;
                fields.push(field);
                inner = closed;
                // After `>>`, a comma belongs to the enclosing list.
                if closed || !parser.consume_token(&Token::Comma) {
                    break;
                }
            }
            let closes = close(parser, &end, inner)?;
            (DataType::Struct(fields, StructBracketKind::AngleBrackets), closes)
        }
        "MAP" if opens => {
            parser.next_token();
            let end = open(parser);
            let (key, _) = element(parser)?;
            parser.expect_token(&Token::Comma)?;
            let (value, inner) = element(parser)?;
            let closes = close(parser, &end, inner)?;
            let (key, value) = (Box::new(key), Box::new(value));
            (DataType::Map(key, value, MapBracketKind::AngleBrackets), closes)
        }
        // All timestamps are UTC, so these are the same as TIMESTAMP.
        "TIMESTAMP_LTZ" | "TIMESTAMP_NTZ" | "TIMESTAMPTZ" => {
            parser.next_token();
            if parser.consume_token(&Token::LParen) {
                parser.next_token();
                parser.expect_token(&Token::RParen)?;
            }
            (DataType::Timestamp(None, TimezoneInfo::None), false)
        }
        _ => (parser.parse_data_type()?, false),
    };
    if !closes {
        skip(parser, &["WITH", "LOCAL", "TIME", "ZONE"]);
        while skip(parser, &["ARRAY"]) {
            data_type = DataType::Array(ArrayElemTypeDef::AngleBracket(Box::new(data_type)));
            closes = false;
        }
    }
    Ok((data_type, closes))
}

/// Parses an element type. NOT NULL is ignored: elements are always nullable.
fn element(parser: &mut Parser<'_>) -> Result<(DataType, bool), ParserError> {
    let (data_type, closes) = part(parser)?;
    if !closes && !parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]) {
        let _ = parser.parse_keyword(Keyword::NULL);
    }
    Ok((data_type, closes))
}

/// `name TYPE`, or `name: TYPE`
fn field(parser: &mut Parser<'_>) -> Result<(StructField, bool), ParserError> {
    let name: Ident = parser.parse_identifier()?;
    let _ = parser.consume_token(&Token::Colon);
    let (field_type, closes) = element(parser)?;
    if !closes && skip(parser, &["COMMENT"]) {
        parser.next_token();
    }
    let field = StructField {
        field_name: Some(name),
        field_type,
        options: None,
    };
    Ok((field, closes))
}

/// Consumes an opening bracket and returns the matching closing one.
fn open(parser: &mut Parser<'_>) -> Token {
    match parser.next_token().token {
        Token::LParen => Token::RParen,
        _ => Token::Gt,
    }
}

/// Consumes a closing bracket, unless it is already `closed`. Returns true if the enclosing type is closed too.
fn close(parser: &mut Parser<'_>, end: &Token, closed: bool) -> Result<bool, ParserError> {
    if closed {
        return Ok(false);
    }
    if *end == Token::Gt && parser.consume_token(&Token::ShiftRight) {
        return Ok(true);
    }
    parser.expect_token(end)?;
    Ok(false)
}
