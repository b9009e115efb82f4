//! Planner errors and their positions in the script.

use std::fmt;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Location, Span};

use crate::batch::Schema;
use crate::expr::{CallError, compat};

/// An error in a script. It is displayed with the offending line and a caret under the position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct SqlError {
    /// The problem and, where possible, a hint.
    pub message: String,
    /// The line number, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// The text of the line.
    text: String,
}

/// The number of characters of the line that are shown on each side of the caret.
const CONTEXT_CHARS: usize = 100;

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = self.column - 1;
        let first_shown = before.saturating_sub(CONTEXT_CHARS);
        let shown = |character: char| if character.is_control() { ' ' } else { character };
        let characters = self.text.chars().skip(first_shown).take(2 * CONTEXT_CHARS);
        let text: String = characters.map(shown).collect();
        writeln!(f, "line {}, column {}: {}", self.line, self.column, self.message)?;
        writeln!(f, "  {}", text.trim_end())?;
        write!(f, "  {:width$}^", "", width = before - first_shown)
    }
}

/// An error at a position. [`PlanError::with_script`] adds the line's text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PlanError {
    pub(super) message: String,
    pub(super) at: Location,
    /// The column name that could not be resolved, if that caused the error. In a subquery, the name may belong to the
    /// enclosing query.
    pub(super) unresolved: Option<Vec<Ident>>,
}

impl PlanError {
    pub(super) fn new(at: impl Into<Position>, message: impl Into<String>) -> PlanError {
        PlanError {
            message: message.into(),
            at: at.into().0,
            unresolved: None,
        }
    }

    pub(super) fn unresolved(mut self, path: &[Ident]) -> PlanError {
        self.unresolved = Some(path.to_vec());
        self
    }

    /// Sets the position, unless the error already has one.
    pub(super) fn or_at(mut self, at: impl Into<Position>) -> PlanError {
        if self.at.line == 0 {
            self.at = at.into().0;
        }
        self
    }

    pub(super) fn with_script(self, script: &str) -> SqlError {
        let lines = script.split('\n').count();
        let line = (self.at.line as usize).clamp(1, lines);
        let text = script.split('\n').nth(line - 1).unwrap_or_default();
        let column = (self.at.column as usize).clamp(1, text.chars().count() + 1);
        SqlError {
            message: self.message,
            line,
            column,
            text: text.to_owned(),
        }
    }
}

impl From<CallError> for PlanError {
    /// The result has no position: see [`PlanError::or_at`].
    fn from(error: CallError) -> PlanError {
        PlanError::new(Span::empty(), error.message)
    }
}

/// Rejects syntax that planner versions 1 and 2 ignore or read as something else. Their jobs must be able to restart.
pub(super) fn reject_if_strict(at: impl Into<Position>, message: &str) -> Result<(), PlanError> {
    if compat::STRICT_SYNTAX.applies() {
        Err(PlanError::new(at, message))
    } else {
        Ok(())
    }
}

/// A position in a script, converted from a `Location` or a `Span`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position(Location);

impl From<Location> for Position {
    fn from(location: Location) -> Position {
        Position(location)
    }
}

impl From<Span> for Position {
    fn from(span: Span) -> Position {
        Position(span.start)
    }
}

/// Formats names as a comma-separated list for an error message, truncated if it is long.
pub(super) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    const NAMES_MAX: usize = 30;
    let names: Vec<T> = names.into_iter().collect();
    let mut shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    shown.extend((names.len() > NAMES_MAX).then_some("..."));
    shown.join(", ")
}

/// Lists the names of some columns of a schema.
pub(super) fn column_names(schema: &Schema, columns: &[usize]) -> String {
    listed(columns.iter().map(|column| schema.field(*column).name()))
}

impl From<String> for PlanError {
    /// The result has no position: see [`PlanError::or_at`].
    fn from(message: String) -> PlanError {
        PlanError::new(Span::empty(), message)
    }
}

/// Converts the error of a result to a [`PlanError`] at a position, unless it already has one.
pub(super) trait AtPosition<T> {
    fn at(self, at: impl Into<Position>) -> Result<T, PlanError>;
}

impl<T, E: Into<PlanError>> AtPosition<T> for Result<T, E> {
    fn at(self, at: impl Into<Position>) -> Result<T, PlanError> {
        self.map_err(|error| error.into().or_at(at))
    }
}
