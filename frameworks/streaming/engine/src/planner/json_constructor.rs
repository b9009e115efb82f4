//! JSON_OBJECT and JSON_ARRAY, which have a syntax of their own.

use sqlparser::ast::{
    Expr as Ast, Function as Call, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArgumentList,
    FunctionArguments, Ident, JsonNullClause, ObjectName, Spanned,
};
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::binder::Binder;
use super::error::PlanError;
use super::select::unquoted_name;
use crate::batch::DataType;
use crate::expr::{Expr, Library};

/// The functions whose results are embedded as JSON, not as strings.
const EMBEDDED: [&str; 5] = ["JSON", "JSON_ARRAY", "JSON_OBJECT", "JSON_QUERY", "STR_TO_MAP"];

pub(super) fn is_constructor(name: &str) -> bool {
    name.eq_ignore_ascii_case("JSON_OBJECT") || name.eq_ignore_ascii_case("JSON_ARRAY")
}

/// Parses a constructor, if one comes next. Keys and values become plain arguments, and `x FORMAT JSON` becomes `JSON(x)`.
pub(super) fn parse(parser: &mut Parser<'_>, dialect: &dyn Dialect) -> Option<Result<Ast, ParserError>> {
    let is_constructor_name =
        matches!(&parser.peek_token_ref().token, Token::Word(word) if is_constructor(&word.value));
    (is_constructor_name && parser.peek_nth_token_ref(1).token == Token::LParen).then(|| constructor(parser, dialect))
}

fn constructor(parser: &mut Parser<'_>, dialect: &dyn Dialect) -> Result<Ast, ParserError> {
    let name = parser.parse_identifier()?;
    let has_keys = name.value.eq_ignore_ascii_case("JSON_OBJECT");
    parser.expect_token(&Token::LParen)?;
    let (mut arguments, mut on_null) = (Vec::new(), null_clause(parser));
    let mut has_more = on_null.is_none() && parser.peek_token_ref().token != Token::RParen;
    while has_more {
        if has_keys {
            arguments.push(key(parser, dialect)?);
        }
        let value = parser.parse_expr()?;
        arguments.push(match parser.parse_keywords(&[Keyword::FORMAT, Keyword::JSON]) {
            true => call(Ident::with_span(value.span(), "JSON"), vec![value], None),
            false => value,
        });
        has_more = parser.consume_token(&Token::Comma);
    }
    on_null = on_null.or_else(|| null_clause(parser));
    parser.expect_token(&Token::RParen)?;
    Ok(call(name, arguments, on_null))
}

/// Parses the key of an object member, in one of the forms `[KEY] key VALUE`, `key:` or `key,`.
fn key(parser: &mut Parser<'_>, dialect: &dyn Dialect) -> Result<Ast, ParserError> {
    // `KEY` may also be a column name, so it counts as a keyword only if an expression follows.
    let starts_key = match &parser.peek_nth_token_ref(1).token {
        Token::Word(word) => word.keyword != Keyword::VALUE,
        other => matches!(other, Token::SingleQuotedString(_) | Token::LParen),
    };
    let _ = starts_key && parser.parse_keyword(Keyword::KEY);
    let key = parser.parse_subexpr(dialect.prec_value(Precedence::Colon))?;
    if parser.parse_keyword(Keyword::VALUE)
        || parser.consume_token(&Token::Colon)
        || parser.consume_token(&Token::Comma)
    {
        return Ok(key);
    }
    parser.expected("VALUE after the key", parser.peek_token())
}

fn null_clause(parser: &mut Parser<'_>) -> Option<JsonNullClause> {
    if parser.parse_keywords(&[Keyword::NULL, Keyword::ON, Keyword::NULL]) {
        return Some(JsonNullClause::NullOnNull);
    }
    let is_absent = parser.parse_keywords(&[Keyword::ABSENT, Keyword::ON, Keyword::NULL]);
    is_absent.then_some(JsonNullClause::AbsentOnNull)
}

fn call(name: Ident, arguments: Vec<Ast>, on_null: Option<JsonNullClause>) -> Ast {
    let arguments = arguments.into_iter().map(FunctionArgExpr::Expr);
    Ast::Function(Call {
        name: ObjectName::from(vec![name]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: arguments.map(FunctionArg::Unnamed).collect(),
            clauses: on_null
                .map(FunctionArgumentClause::JsonNullClause)
                .into_iter()
                .collect(),
        }),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

impl Binder<'_> {
    /// Binds a call that [`parse`] produced. By default, JSON_OBJECT keeps NULLs and JSON_ARRAY omits them.
    pub(super) fn json_constructor(&mut self, name: &str, call: &Call) -> Result<Expr, PlanError> {
        let FunctionArguments::List(list) = &call.args else {
            return plan_err!(call.name.span(), "{name} requires an argument list in parentheses");
        };
        let has_keys = name == "JSON_OBJECT";
        let keeps_nulls = match list.clauses.first() {
            Some(FunctionArgumentClause::JsonNullClause(clause)) => *clause == JsonNullClause::NullOnNull,
            _ => has_keys,
        };
        let mut json_texts = Vec::with_capacity(list.args.len());
        for (index, argument) in list.args.iter().enumerate() {
            let FunctionArg::Unnamed(FunctionArgExpr::Expr(ast)) = argument else {
                return plan_err!(argument.span(), "{name} does not support named or wildcard arguments");
            };
            let value = self.bind(ast)?;
            let text = match (has_keys && index % 2 == 0) || is_embedded(ast) {
                true => value.cast(&DataType::Utf8),
                false => Expr::call("JSON_STRING", vec![value]),
            };
            json_texts.push(text.map_err(|error| PlanError::new(ast.span(), error.message))?);
        }
        let function = match has_keys {
            true => Library::JsonObject { keeps_nulls },
            false => Library::JsonArray { keeps_nulls },
        };
        Ok(Expr::json_container(function, json_texts))
    }
}

/// Returns true if the argument is JSON. This depends on the syntax, because JSON has no type of its own.
fn is_embedded(ast: &Ast) -> bool {
    match ast {
        Ast::Nested(inner) => is_embedded(inner),
        Ast::Function(call) => EMBEDDED.contains(&unquoted_name(&call.name).to_ascii_uppercase().as_str()),
        _ => false,
    }
}
