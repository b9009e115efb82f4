//! The script parser. `sqlparser` parses queries and expressions; the DDL for sources and sinks has its own grammar.
//!
//! The depth of the syntax tree is limited, so that later passes can recurse safely.

mod dialect;
mod routine;
mod tokens;

use std::collections::HashSet;

use sqlparser::ast::{CastKind, DataType, Expr, Ident, Query};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer};

pub(super) use self::dialect::StreamingDialect;
pub(super) use self::routine::{DeclaredType, FunctionDeclaration, ModelDeclaration};
pub(super) use self::tokens::SESSION_KEYS;
use self::tokens::{
    charge_budget, check_list_lengths, check_nesting_depth, drop_emit_changes, find_setting, parenthesize_values,
    rewrite_window_calls, standard_tokens,
};
use super::dialect_hints::with_dialect_hint;
use super::error::{AtPosition, PlanError, listed, reject_if_strict};
use super::{type_parser, version};
use crate::expr::compat;

pub(super) const BYTES_MAX: usize = 1 << 20;
const RECURSION_MAX: usize = 50;

#[derive(Debug)]
pub(super) enum Statement {
    /// CREATE SOURCE or CREATE TABLE.
    Source(Declaration),
    /// CREATE SINK, with its AS query if it has one.
    Sink(Declaration, Option<Box<Query>>),
    View {
        name: Ident,
        columns: Vec<Ident>,
        options: Vec<Setting>,
        query: Box<Query>,
    },
    Function(Box<FunctionDeclaration>),
    Model(Box<ModelDeclaration>),
    /// SET, which applies to the whole script.
    Set(Setting),
    Insert {
        sink: Ident,
        columns: Vec<Ident>,
        query: Box<Query>,
    },
    /// A query without a sink.
    Query(Box<Query>, Location),
}

/// The declaration of a source, table or sink.
#[derive(Debug, Clone)]
pub(super) struct Declaration {
    pub(super) name: Ident,
    /// True for CREATE TABLE.
    pub(super) is_table: bool,
    pub(super) columns: Vec<Column>,
    pub(super) watermark: Option<WatermarkFor>,
    pub(super) primary_key: Vec<Ident>,
    pub(super) options: Vec<Setting>,
}

impl Declaration {
    /// Returns true for a table that the script inserts into. Other engines declare sinks with CREATE TABLE.
    pub(super) fn is_written(&self, statements: &[Statement]) -> bool {
        self.is_table
            && statements.iter().any(|statement| match statement {
                Statement::Insert { sink, .. } => sink.value.eq_ignore_ascii_case(&self.name.value),
                _ => false,
            })
    }

    pub(super) fn option(&self, key: &str) -> Option<&Setting> {
        self.options.iter().find(|setting| setting.key == key)
    }

    pub(super) fn has_option(&self, key: &str, value: &str) -> bool {
        let mut options = self.options.iter();
        options.any(|setting| setting.key == key && setting.value == value)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Column {
    pub(super) name: Ident,
    pub(super) kind: ColumnKind,
    /// True if `*` omits it.
    pub(super) hidden: bool,
}

impl Column {
    fn new(name: Ident, kind: ColumnKind) -> Column {
        let hidden = false;
        Column { name, kind, hidden }
    }
}

#[derive(Debug, Clone)]
pub(super) enum ColumnKind {
    /// A physical column.
    Plain {
        data_type: DataType,
        not_null: bool,
        at: Location,
    },
    /// `name AS expression`.
    Computed(Box<Expr>),
}

/// `WATERMARK FOR column AS expression`.
#[derive(Debug, Clone)]
pub(super) struct WatermarkFor {
    pub(super) column: Ident,
    pub(super) expr: Expr,
    pub(super) at: Location,
}

/// `key = 'value'` of a WITH clause.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) at: Location,
}

/// A parsed script.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) statements: Vec<Statement>,
    /// The settings of other engines' clients.
    pub(super) session: Vec<Setting>,
    /// The position of the first EXPLAIN.
    pub(super) explain: Option<Location>,
}

pub(super) fn parse(script: &str) -> Result<Script, PlanError> {
    if script.len() > BYTES_MAX {
        return plan_err!(
            Location::new(1, 1),
            "script is too long: {} bytes, the maximum is {BYTES_MAX}",
            script.len()
        );
    }
    let mut tokens = Vec::new();
    Tokenizer::new(&StreamingDialect::Legacy, script)
        .tokenize_with_location_into_buf_with_mapper(&mut tokens, charge_budget)
        .map_err(|error| PlanError::new(error.location, error.message))?;
    let limits_lists = compat::LIST_LIMITS.applies();
    // The grammar depends on the planner version, which the script may set anywhere.
    version::select(find_setting(&tokens, version::SETTING))?;
    let mut dialect = StreamingDialect::Legacy;
    if compat::STANDARD_GRAMMAR.applies() {
        drop(tokens);
        (dialect, tokens) = (StreamingDialect::Standard, standard_tokens(script)?);
    }
    let end = tokens.last().map_or(Location::new(1, 1), |token| token.span.end);
    // Every space is a token, so indentation would take more memory than the statements.
    let is_blank = |token: &TokenWithSpan| matches!(token.token, Token::Whitespace(_));
    tokens.dedup_by(|next, previous| is_blank(next) && is_blank(previous));
    tokens.shrink_to_fit();
    check_nesting_depth(&tokens)?;
    if limits_lists {
        check_list_lengths(&tokens)?;
    }
    let parser = Parser::new(&dialect).with_recursion_limit(RECURSION_MAX);
    let mut script_parser = ScriptParser {
        parser: parser.with_tokens_with_locations(super::match_recognize::rewrite_tokens(drop_emit_changes(
            rewrite_window_calls(parenthesize_values(tokens.clone())),
        ))?),
        end,
        explain: None,
        session: Vec::new(),
    };
    let mut statements = script_parser
        .statements()
        .map_err(|error| with_dialect_hint(error, &tokens))?;
    super::flink_options::apply_session(&script_parser.session, &mut statements);
    Ok(Script {
        statements,
        session: script_parser.session,
        explain: script_parser.explain,
    })
}

struct ScriptParser<'a> {
    parser: Parser<'a>,
    /// The end of the script.
    end: Location,
    explain: Option<Location>,
    session: Vec<Setting>,
}

impl ScriptParser<'_> {
    fn statements(&mut self) -> Result<Vec<Statement>, PlanError> {
        let mut statements = Vec::new();
        loop {
            while self.parser.consume_token(&Token::SemiColon) || self.skip_ignored_statement()? {}
            if self.parser.peek_token_ref().token == Token::EOF {
                return Ok(statements);
            }
            statements.push(self.statement()?);
            self.expect_statement_end()?;
        }
    }

    /// Skips a statement that other engines need and that has no effect here. Returns true if there was one:
    /// - statement set delimiters, because a script is always one job
    /// - DROP ... IF EXISTS, because a script starts with an empty catalog
    /// - DROP VIEW, because views do not outlive the script
    fn skip_ignored_statement(&mut self) -> Result<bool, PlanError> {
        const IGNORED_PREFIXES: [&[&str]; 7] = [
            &["EXECUTE", "STATEMENT", "SET", "BEGIN"],
            &["EXECUTE", "STATEMENT", "SET"],
            &["BEGIN", "STATEMENT", "SET"],
            &["BEGIN"],
            &["END"],
            &["COMMIT"],
            &["SET"],
        ];
        let words: Vec<String> = (0..7).map(|index| self.word(index)).collect();
        let starts_with = |expected: &[&str]| expected.iter().zip(&words).all(|(expected, word)| expected == word);
        if words[0] == "DROP" {
            let is_condition = |last: &usize| words[last - 1] == "IF" && !words[..*last].contains(&String::new());
            let exists = words.iter().position(|word| word == "EXISTS");
            let exists = exists.filter(|last| is_condition(last) || !compat::STRICT_SYNTAX.applies());
            let Some(last) = (words[1] == "VIEW" && words[2] != "IF").then_some(1).or(exists) else {
                return Ok(false);
            };
            (0..=last).for_each(|_| drop(self.parser.next_token()));
            self.ident("a name")?;
            return self.expect_statement_end().map(|()| true);
        }
        let Some(prefix) = IGNORED_PREFIXES.iter().find(|prefix| starts_with(prefix)) else {
            return Ok(false);
        };
        if prefix[0] == "SET" {
            let is_native = match &self.parser.peek_nth_token_ref(1).token {
                Token::Word(_) => self.parser.peek_nth_token_ref(2).token == Token::Eq,
                Token::SingleQuotedString(key) => !key.contains('.') || key == super::flink_options::STATE_TTL,
                _ => false,
            };
            if is_native {
                return Ok(false);
            }
            return self.session_setting().map(|()| true);
        }
        prefix.iter().for_each(|_| drop(self.parser.next_token()));
        // No semicolon is needed after the start of a statement set.
        match prefix[0] {
            "END" | "COMMIT" => self.expect_statement_end().map(|()| true),
            _ => Ok(true),
        }
    }

    /// Parses `SET 'key' = 'value'` of the Flink and ksqlDB clients.
    fn session_setting(&mut self) -> Result<(), PlanError> {
        let at = self.position();
        self.parser.next_token();
        let Setting { key, value, .. } = self.setting()?;
        super::flink_options::session(&key, &value).at(at)?;
        self.session.push(Setting { key, value, at });
        self.expect_statement_end()
    }

    /// Peeks at an unquoted word, in upper case. Returns an empty string for any other token.
    fn word(&self, index: usize) -> String {
        type_parser::word(&self.parser, index)
    }

    fn expect_statement_end(&self) -> Result<(), PlanError> {
        match self.parser.peek_token_ref().token {
            Token::SemiColon | Token::EOF => Ok(()),
            _ => Err(self.unexpected("`;` or the end of the script")),
        }
    }

    /// Consumes these words if they come next.
    fn skip(&mut self, words: &[&str]) -> bool {
        type_parser::skip(&mut self.parser, words)
    }

    fn statement(&mut self) -> Result<Statement, PlanError> {
        let at = self.position();
        if self.parser.parse_keyword(Keyword::EXPLAIN) {
            self.skip(&["PLAN", "FOR"]);
            self.explain.get_or_insert(at);
        }
        let at = self.position();
        match self
            .parser
            .parse_one_of_keywords(&[Keyword::CREATE, Keyword::INSERT, Keyword::SET])
        {
            Some(Keyword::CREATE) => self.create(),
            Some(Keyword::INSERT) => self.insert(),
            Some(_) => self.setting().map(Statement::Set),
            None if ["SELECT", "WITH"].contains(&self.word(0).as_str()) => Ok(Statement::Query(self.query()?, at)),
            None => Err(self.unexpected(STATEMENTS)),
        }
    }

    fn create(&mut self) -> Result<Statement, PlanError> {
        self.skip(&["OR", "REPLACE"]);
        // TEMPORARY and MATERIALIZED make no difference: everything that a script declares lives as long as its job.
        let _ = self.skip(&["TEMPORARY"]) || self.skip(&["TEMP"]);
        if self.word(1) == "VIEW" {
            self.skip(&["MATERIALIZED"]);
        }
        let word = self.word(0);
        let expected = "SOURCE, TABLE, SINK, VIEW, FUNCTION or MODEL";
        if !["SOURCE", "TABLE", "SINK", "VIEW", "FUNCTION", "MODEL"].contains(&word.as_str()) {
            return Err(self.unexpected(expected));
        }
        self.parser.next_token();
        self.skip(&["IF", "NOT", "EXISTS"]);
        let name = self.ident("a name")?;
        match word.as_str() {
            "FUNCTION" => self.function(name),
            "MODEL" => self.model(name),
            "VIEW" => {
                let columns = self.names()?;
                let options = match self.parser.parse_keyword(Keyword::WITH) {
                    true => self.settings()?,
                    false => Vec::new(),
                };
                self.keyword(Keyword::AS)?;
                let query = self.query()?;
                Ok(Statement::View {
                    name,
                    columns,
                    options,
                    query,
                })
            }
            "SINK" => {
                let declaration = self.declaration(name, false)?;
                let query = self.skip(&["AS"]).then(|| self.query()).transpose()?;
                Ok(Statement::Sink(declaration, query))
            }
            word => {
                let declaration = self.declaration(name, word == "TABLE")?;
                // CREATE TABLE ... AS SELECT declares a sink.
                match declaration.is_table && self.parser.parse_keyword(Keyword::AS) {
                    true => Ok(Statement::Sink(declaration, Some(self.query()?))),
                    false => Ok(Statement::Source(declaration)),
                }
            }
        }
    }

    fn insert(&mut self) -> Result<Statement, PlanError> {
        self.keyword(Keyword::INTO)?;
        let sink = self.ident("the name of a sink")?;
        let columns = self.names()?;
        check_distinct(&columns, "column")?;
        let query = self.query()?;
        Ok(Statement::Insert { sink, columns, query })
    }

    fn declaration(&mut self, name: Ident, is_table: bool) -> Result<Declaration, PlanError> {
        let mut declaration = Declaration {
            name,
            is_table,
            columns: Vec::new(),
            watermark: None,
            primary_key: Vec::new(),
            options: Vec::new(),
        };
        if self.parser.consume_token(&Token::LParen) {
            self.list(|parser| parser.element(&mut declaration))?;
        }
        self.comment()?;
        let at = self.position();
        if self.skip(&["PARTITIONED", "BY"]) {
            let columns = self.key_columns()?;
            let value = columns.iter().map(|column| column.value.as_str()).collect::<Vec<_>>();
            declaration.options.push(Setting {
                key: super::flink_options::PARTITIONED_BY.to_owned(),
                value: value.join(","),
                at,
            });
        }
        if !self.parser.parse_keyword(Keyword::WITH) {
            return Err(self.unexpected("WITH (connector = '...', ...)"));
        }
        declaration.options.extend(self.settings()?);
        Ok(declaration)
    }

    fn settings(&mut self) -> Result<Vec<Setting>, PlanError> {
        self.token(&Token::LParen, "(")?;
        let settings = self.list(Self::setting)?;
        let key = |setting: &Setting| Ident::with_quote_and_span('`', Span::new(setting.at, setting.at), &setting.key);
        check_distinct(&settings.iter().map(key).collect::<Vec<_>>(), "option")?;
        Ok(settings)
    }

    /// Parses one entry of a column list: a column, a watermark or a primary key.
    fn element(&mut self, declaration: &mut Declaration) -> Result<(), PlanError> {
        let at = self.position();
        if self.skip(&["CONSTRAINT"]) {
            self.ident("the name of a constraint")?;
            if self.word(0) != "PRIMARY" && compat::STRICT_SYNTAX.applies() {
                return Err(self.unexpected("PRIMARY KEY"));
            }
        }
        if self.skip(&["WATERMARK", "FOR"]) {
            let column = self.ident("a column")?;
            self.keyword(Keyword::AS)?;
            let expr = self.expr()?;
            if declaration.watermark.is_some() {
                return plan_err!(at, "a source can have only one watermark");
            }
            declaration.watermark = Some(WatermarkFor { column, expr, at });
        } else if self.skip(&["PRIMARY", "KEY"]) {
            let columns = self.key_columns()?;
            self.primary_key(declaration, columns, at)?;
        } else {
            let column = self.column(declaration)?;
            declaration.columns.push(column);
        }
        Ok(())
    }

    fn column(&mut self, declaration: &mut Declaration) -> Result<Column, PlanError> {
        let name = self.ident("a column, WATERMARK FOR, or PRIMARY KEY")?;
        if self.parser.parse_keyword(Keyword::AS) {
            let kind = ColumnKind::Computed(Box::new(self.expr()?));
            self.comment()?;
            return Ok(Column::new(name, kind));
        }
        let (data_type, at) = self.declared_type()?;
        if self.skip(&["METADATA"]) {
            return self.metadata(name, data_type, declaration);
        }
        let (mut not_null, mut null) = (false, false);
        loop {
            self.comment()?;
            if self.parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]) {
                not_null = true;
            } else if self.parser.parse_keywords(&[Keyword::PRIMARY, Keyword::KEY]) {
                self.primary_key(declaration, vec![name.clone()], name.span.start)?;
            } else if self.parser.parse_keyword(Keyword::NULL) {
                null = true;
            } else {
                break;
            }
        }
        if null && not_null {
            reject_if_strict(name.span, "a column cannot be both NULL and NOT NULL")?;
        }
        let kind = ColumnKind::Plain {
            data_type,
            not_null,
            at,
        };
        Ok(Column::new(name, kind))
    }

    /// Parses the metadata column `name TYPE METADATA [FROM 'key'] [VIRTUAL]`.
    fn metadata(
        &mut self,
        name: Ident,
        data_type: DataType,
        declaration: &mut Declaration,
    ) -> Result<Column, PlanError> {
        let at = self.position();
        let key = match self.parser.parse_keyword(Keyword::FROM) {
            false => name.value.clone(),
            true => self.string()?,
        };
        self.skip(&["VIRTUAL"]);
        let (column, column_type) = super::flink_options::metadata(&key).at(at)?;
        let column = Ident::with_span(name.span, column.to_owned());
        if declaration.columns.iter().all(|other| other.name.value != column.value) {
            let kind = ColumnKind::Plain {
                data_type: column_type,
                not_null: false,
                at,
            };
            let name = column.clone();
            declaration.columns.push(Column {
                name,
                kind,
                hidden: true,
            });
        }
        let kind = ColumnKind::Computed(Box::new(Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(Expr::Identifier(column)),
            data_type,
            format: None,
        }));
        Ok(Column::new(name, kind))
    }

    /// `COMMENT 'text'`
    fn comment(&mut self) -> Result<(), PlanError> {
        if self.skip(&["COMMENT"]) {
            self.string()?;
        }
        Ok(())
    }

    fn string(&mut self) -> Result<String, PlanError> {
        let Token::SingleQuotedString(text) = self.parser.peek_token().token else {
            return Err(self.unexpected("a string in single quotes"));
        };
        self.parser.next_token();
        Ok(text)
    }

    /// Parses comma-separated items and the closing parenthesis.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T, PlanError>) -> Result<Vec<T>, PlanError> {
        let mut items = vec![item(self)?];
        while self.parser.consume_token(&Token::Comma) {
            items.push(item(self)?);
        }
        self.token(&Token::RParen, "`,` or `)`")?;
        Ok(items)
    }

    /// Sets the primary key, and skips NOT ENFORCED, which other engines require after it.
    fn primary_key(&mut self, declaration: &mut Declaration, key: Vec<Ident>, at: Location) -> Result<(), PlanError> {
        if !std::mem::replace(&mut declaration.primary_key, key).is_empty() {
            let message = "a table can have only one primary key; write several columns as PRIMARY KEY (a, b)";
            reject_if_strict(at, message)?;
        }
        self.skip(&["NOT", "ENFORCED"]);
        Ok(())
    }

    /// Parses the columns of PRIMARY KEY or PARTITIONED BY.
    fn key_columns(&mut self) -> Result<Vec<Ident>, PlanError> {
        let columns = self.names()?;
        if columns.is_empty() && compat::STRICT_SYNTAX.applies() {
            return Err(self.unexpected("a list of columns in parentheses"));
        }
        check_distinct(&columns, "column").map(|()| columns)
    }

    /// `key = 'value'`. The key may have dots, and may be quoted.
    fn setting(&mut self) -> Result<Setting, PlanError> {
        let (mut key, at) = (String::new(), self.position());
        let mut follows_name = false;
        while self.parser.peek_token_ref().token != Token::Eq {
            let is_name = matches!(
                self.parser.peek_token_ref().token,
                Token::Word(_) | Token::SingleQuotedString(_)
            );
            if std::mem::replace(&mut follows_name, is_name) && is_name && compat::STRICT_SYNTAX.applies() {
                return Err(self.unexpected("="));
            }
            match self.parser.next_token().token {
                Token::Word(word) => key.push_str(&word.value),
                Token::SingleQuotedString(text) => key.push_str(&text),
                Token::Period => key.push('.'),
                Token::Minus => key.push('-'),
                Token::Number(number, _) => key.push_str(&number),
                _ => {
                    self.parser.prev_token();
                    return Err(self.unexpected("an option: key = 'value'"));
                }
            }
        }
        self.token(&Token::Eq, "=")?;
        let value = match self.parser.next_token().token {
            Token::SingleQuotedString(text) => text,
            Token::Number(number, _) => number,
            Token::Word(word) if matches!(word.keyword, Keyword::TRUE | Keyword::FALSE) => {
                word.value.to_ascii_lowercase()
            }
            _ => {
                self.parser.prev_token();
                return Err(self.unexpected("a string in single quotes, a number, TRUE or FALSE"));
            }
        };
        Ok(Setting { key, value, at })
    }

    fn names(&mut self) -> Result<Vec<Ident>, PlanError> {
        if !self.parser.consume_token(&Token::LParen) {
            return Ok(Vec::new());
        }
        self.list(|parser| parser.ident("a column"))
    }

    fn ident(&mut self, expected: &str) -> Result<Ident, PlanError> {
        let token = self.parser.peek_token_ref().clone();
        match token.token {
            Token::Word(word) => {
                self.parser.next_token();
                Ok(word.into_ident(token.span))
            }
            _ => Err(self.unexpected(expected)),
        }
    }

    fn token(&mut self, token: &Token, expected: &str) -> Result<(), PlanError> {
        match self.parser.consume_token(token) {
            true => Ok(()),
            false => Err(self.unexpected(expected)),
        }
    }

    fn keyword(&mut self, keyword: Keyword) -> Result<(), PlanError> {
        match self.parser.parse_keyword(keyword) {
            true => Ok(()),
            false => Err(self.unexpected(&format!("{keyword:?}"))),
        }
    }

    fn expr(&mut self) -> Result<Expr, PlanError> {
        let expr = self.parser.parse_expr();
        expr.map_err(|error| self.parse_error(error))
    }

    fn query(&mut self) -> Result<Box<Query>, PlanError> {
        let query = self.parser.parse_query();
        query.map_err(|error| self.parse_error(error))
    }

    fn position(&self) -> Location {
        let token = self.parser.peek_token_ref();
        match token.token {
            Token::EOF => self.end,
            _ => token.span.start,
        }
    }

    fn unexpected(&self, expected: &str) -> PlanError {
        let found = match &self.parser.peek_token_ref().token {
            Token::EOF => "the end of the script".to_owned(),
            token => format!("`{token}`"),
        };
        PlanError::new(self.position(), format!("expected {expected}, found {found}"))
    }

    /// Converts a `sqlparser` error, which has its position at the end of the message.
    fn parse_error(&self, error: ParserError) -> PlanError {
        let text = match error {
            ParserError::ParserError(text) | ParserError::TokenizerError(text) => text,
            ParserError::RecursionLimitExceeded => {
                let message = format!("query is nested too deeply; the maximum is {RECURSION_MAX} levels");
                return PlanError::new(self.position(), message);
            }
        };
        let (message, position) = text.rsplit_once(" at Line: ").unwrap_or((&text, ""));
        let location =
            |(line, column): (&str, &str)| Some(Location::new(line.trim().parse().ok()?, column.trim().parse().ok()?));
        let at = position.split_once(", Column: ").and_then(location).unwrap_or(self.end);
        let expected = message.strip_prefix("Expected: ");
        let message = match expected.and_then(|rest| rest.rsplit_once(", found: ")) {
            Some((expected, "EOF")) => format!("expected {expected}, found the end of the script"),
            Some((expected, found)) => format!("expected {expected}, found `{found}`"),
            None if message.starts_with("No infix parser") => "unsupported operator".to_owned(),
            None => message.to_owned(),
        };
        PlanError::new(at, message)
    }
}

const STATEMENTS: &str = "CREATE SOURCE, CREATE TABLE, CREATE SINK, CREATE VIEW, INSERT INTO ... SELECT, or EXPLAIN";

/// Validates a declared name, which is used in the names of files, metrics and state.
pub(super) fn validated_name(ident: &Ident) -> Result<String, PlanError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || character == '_' || character == '-';
    if ident.value.len() <= 100 && !ident.value.is_empty() && ident.value.chars().all(is_allowed) {
        return Ok(ident.value.clone());
    }
    plan_err!(
        ident.span,
        "invalid name {ident}: use at most 100 characters from a-z, A-Z, 0-9, _ and -"
    )
}

/// Rejects a list that has a name twice. Two names that differ in case are distinct only if one of them is quoted.
pub(super) fn check_distinct<'a>(names: impl IntoIterator<Item = &'a Ident>, kind: &str) -> Result<(), PlanError> {
    let (mut exact, mut folded) = (HashSet::new(), HashSet::new());
    for name in names {
        if !exact.insert(&name.value) || name.quote_style.is_none() && !folded.insert(name.value.to_lowercase()) {
            let message = format!("{kind} `{}` is specified more than once", name.value);
            return reject_if_strict(name.span, &message);
        }
    }
    Ok(())
}

/// Like [`find`], but returns the index of the name.
pub(super) fn find_index<'a>(
    ident: &Ident,
    kind: &str,
    names: impl Iterator<Item = &'a str> + Clone,
) -> Result<usize, PlanError> {
    find(ident, kind, names.zip(0..))
}

/// Resolves an identifier: by an exact match or, unless it is quoted, case-insensitively.
pub(super) fn find<'a, T>(
    ident: &Ident,
    kind: &str,
    candidates: impl Iterator<Item = (&'a str, T)> + Clone,
) -> Result<T, PlanError> {
    let exact = candidates.clone().find(|(name, _)| *name == ident.value);
    if let Some((_, found)) = exact {
        return Ok(found);
    }
    let lower = ident.value.to_lowercase();
    let case_insensitive = candidates.clone().find(|(name, _)| name.to_lowercase() == lower);
    match case_insensitive {
        Some((_, found)) if ident.quote_style.is_none() => Ok(found),
        _ => {
            let names = listed(candidates.map(|(name, _)| name));
            let message = match (names.is_empty(), kind) {
                (true, "sink") => {
                    format!(
                        "unknown sink `{ident}`; declare it first, as in CREATE SINK {ident} WITH (connector = \
                     'print')"
                    )
                }
                (true, _) => format!("unknown {kind} `{ident}`; none is declared"),
                (false, _) => format!("unknown {kind} `{ident}`; available: {names}"),
            };
            Err(PlanError::new(ident.span, message))
        }
    }
}
