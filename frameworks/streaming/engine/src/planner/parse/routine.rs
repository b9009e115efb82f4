//! The grammar of CREATE FUNCTION and CREATE MODEL.

use sqlparser::ast::{DataType, Expr, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Token};

use super::{ScriptParser, Setting, Statement};
use crate::planner::error::PlanError;
use crate::planner::type_parser::parse_type;

/// A type, and its position in the script.
pub(in crate::planner) type DeclaredType = (DataType, Location);

/// `CREATE FUNCTION name (parameters) [RETURNS type] RETURN body`
#[derive(Debug)]
pub(in crate::planner) struct FunctionDeclaration {
    pub(in crate::planner) name: Ident,
    pub(in crate::planner) parameters: Vec<(Ident, DeclaredType)>,
    pub(in crate::planner) returns: Option<DeclaredType>,
    pub(in crate::planner) body: Expr,
}

/// `CREATE MODEL name (features) RETURNS type WITH (options)`
#[derive(Debug)]
pub(in crate::planner) struct ModelDeclaration {
    pub(in crate::planner) name: Ident,
    pub(in crate::planner) features: Vec<(Ident, DeclaredType)>,
    pub(in crate::planner) returns: DeclaredType,
    pub(in crate::planner) options: Vec<Setting>,
}

impl ScriptParser<'_> {
    pub(super) fn function(&mut self, name: Ident) -> Result<Statement, PlanError> {
        let parameters = self.parameters()?;
        let returns = self.skip(&["RETURNS"]).then(|| self.declared_type()).transpose()?;
        self.skip(&["LANGUAGE", "SQL"]);
        if self.skip(&["AS"]) {
            // Other engines quote the body, or name a class here. Neither may pass as a constant string.
            if let Token::SingleQuotedString(_) | Token::DollarQuotedString(_) = self.parser.peek_token_ref().token {
                return plan_err!(
                    self.position(),
                    "the body of a function must be an expression without quotes: RETURN expression"
                );
            }
        } else if !self.skip(&["RETURN"]) {
            return Err(self.unexpected("RETURN and an expression"));
        }
        let body = self.expr()?;
        Ok(Statement::Function(Box::new(FunctionDeclaration {
            name,
            parameters,
            returns,
            body,
        })))
    }

    pub(super) fn model(&mut self, name: Ident) -> Result<Statement, PlanError> {
        let features = self.parameters()?;
        self.keyword(Keyword::RETURNS)?;
        let returns = self.declared_type()?;
        if !self.parser.parse_keyword(Keyword::WITH) {
            return Err(self.unexpected("WITH (path = '...')"));
        }
        let options = self.settings()?;
        Ok(Statement::Model(Box::new(ModelDeclaration {
            name,
            features,
            returns,
            options,
        })))
    }

    fn parameters(&mut self) -> Result<Vec<(Ident, DeclaredType)>, PlanError> {
        self.token(&Token::LParen, "parameters: (name TYPE, ...)")?;
        if self.parser.consume_token(&Token::RParen) {
            return Ok(Vec::new());
        }
        self.list(|parser| Ok((parser.ident("the name of a parameter")?, parser.declared_type()?)))
    }

    pub(super) fn declared_type(&mut self) -> Result<DeclaredType, PlanError> {
        let at = self.position();
        let data_type = parse_type(&mut self.parser).map_err(|error| self.parse_error(error))?;
        Ok((data_type, at))
    }
}
