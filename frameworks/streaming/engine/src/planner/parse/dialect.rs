//! The `sqlparser` dialect of streaming SQL, with its operator precedence.

use sqlparser::ast::{CastKind, Expr, UnaryOperator};
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::planner::json_constructor;
use crate::planner::type_parser::{parse_type, skip, word};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::planner) enum StreamingDialect {
    /// The precedence and the number literals of standard SQL and PostgreSQL.
    Standard,
    /// The defaults of `sqlparser`, which planner versions 1 and 2 have.
    Legacy,
}

impl StreamingDialect {
    fn is_standard(self) -> bool {
        self == StreamingDialect::Standard
    }

    /// Parses CAST, which accepts the same type syntax as DDL.
    fn cast(parser: &mut Parser<'_>, kind: CastKind) -> Result<Expr, ParserError> {
        parser.next_token();
        parser.expect_token(&Token::LParen)?;
        let expr = Box::new(parser.parse_expr()?);
        parser.expect_keyword_is(Keyword::AS)?;
        let data_type = parse_type(parser)?;
        parser.expect_token(&Token::RParen)?;
        Ok(Expr::Cast {
            kind,
            expr,
            data_type,
            format: None,
        })
    }

    /// Parses a NOT before EXISTS like any other. `sqlparser` would bind it more tightly than IS and `=`.
    fn not_exists(self, parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
        parser.next_token();
        Ok(match parser.parse_subexpr(self.prec_value(Precedence::UnaryNot))? {
            Expr::Exists { subquery, negated } => Expr::Exists {
                subquery,
                negated: !negated,
            },
            operand => Expr::UnaryOp {
                op: UnaryOperator::Not,
                expr: Box::new(operand),
            },
        })
    }
}

impl Dialect for StreamingDialect {
    fn is_identifier_start(&self, character: char) -> bool {
        character.is_alphabetic() || character == '_'
    }

    fn is_identifier_part(&self, character: char) -> bool {
        character.is_alphanumeric() || character == '_'
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    fn supports_group_by_expr(&self) -> bool {
        true
    }

    fn supports_window_function_null_treatment_arg(&self) -> bool {
        true
    }

    fn supports_table_versioning(&self) -> bool {
        true
    }

    fn supports_window_clause_named_window_reference(&self) -> bool {
        true
    }

    /// The binder checks the name of the part, which may be `EPOCH_MS`.
    fn allow_extract_custom(&self) -> bool {
        true
    }

    fn supports_match_recognize(&self) -> bool {
        true
    }

    fn supports_numeric_literal_underscores(&self) -> bool {
        self.is_standard()
    }

    fn supports_non_decimal_integer_literals(&self) -> bool {
        self.is_standard()
    }

    fn supports_notnull_operator(&self) -> bool {
        self.is_standard()
    }

    fn supports_comparison_in_between_low_bound(&self) -> bool {
        self.is_standard()
    }

    /// A string is an alias only after AS. Otherwise `'a' 'b'` and `E'a'` would be columns with an alias.
    fn supports_string_literal_column_alias(&self, explicit: bool) -> bool {
        explicit || !self.is_standard()
    }

    fn supports_string_literal_table_alias(&self, explicit: bool) -> bool {
        explicit || !self.is_standard()
    }

    /// An operator with a greater value binds more tightly.
    fn prec_value(&self, precedence: Precedence) -> u8 {
        let (standard, legacy) = match precedence {
            Precedence::Period => (100, 100),
            Precedence::DoubleColon => (50, 50),
            Precedence::AtTz => (41, 41),
            Precedence::MulDivModOp => (40, 40),
            Precedence::PlusMinus => (30, 30),
            // The binder rejects these operators.
            Precedence::Xor | Precedence::Ampersand | Precedence::Caret | Precedence::Pipe => (23, 23),
            Precedence::PgOther => (22, 21),
            // A colon ends a subscript, or a key of JSON_OBJECT.
            Precedence::Colon => (21, 21),
            Precedence::Between => (20, 20),
            Precedence::Like => (20, 19),
            Precedence::Eq => (19, 20),
            Precedence::Is => (17, 17),
            Precedence::UnaryNot => (15, 15),
            Precedence::And => (10, 10),
            Precedence::Or => (5, 5),
        };
        if self.is_standard() { standard } else { legacy }
    }

    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        let precedence = match &parser.peek_token_ref().token {
            _ if !self.is_standard() => return None,
            Token::StringConcat => Precedence::PgOther,
            Token::Word(_) if word(parser, 0) == "ISNULL" => Precedence::Is,
            _ => return None,
        };
        Some(Ok(self.prec_value(precedence)))
    }

    fn parse_infix(&self, parser: &mut Parser<'_>, operand: &Expr, _: u8) -> Option<Result<Expr, ParserError>> {
        skip(parser, &["ISNULL"]).then(|| Ok(Expr::IsNull(Box::new(operand.clone()))))
    }

    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        let Token::Word(first) = &parser.peek_token_ref().token else {
            return None;
        };
        let (keyword, is_call) = (first.keyword, parser.peek_nth_token_ref(1).token == Token::LParen);
        match keyword {
            Keyword::CAST if is_call => Some(Self::cast(parser, CastKind::Cast)),
            Keyword::TRY_CAST if is_call => Some(Self::cast(parser, CastKind::TryCast)),
            Keyword::NOT if self.is_standard() && word(parser, 1) == "EXISTS" => Some(self.not_exists(parser)),
            _ => json_constructor::parse(parser, self),
        }
    }
}
