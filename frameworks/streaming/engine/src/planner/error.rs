//! Why a script cannot be planned, shown at the place.

use std::fmt;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Location, Span};

use crate::expr::CallError;

/// Why a script cannot be planned. Its text shows the line, with a caret below the place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct SqlError {
    /// What is wrong, and what would be accepted.
    pub message: String,
    /// The line, from 1.
    pub line: usize,
    /// The character in the line, from 1.
    pub column: usize,
    /// The line itself.
    text: String,
}

/// How many characters of a line are shown on each side of the place.
const SHOWN: usize = 100;

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = self.column - 1;
        let from = before.saturating_sub(SHOWN);
        let shown = |character: char| if character.is_control() { ' ' } else { character };
        let text: String = self.text.chars().skip(from).take(2 * SHOWN).map(shown).collect();
        writeln!(f, "line {}, column {}: {}", self.line, self.column, self.message)?;
        writeln!(f, "  {}", text.trim_end())?;
        write!(f, "  {:width$}^", "", width = before - from)
    }
}

/// What is wrong at a place of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) message: String,
    pub(super) at: Location,
    /// The name that is no column here, if that is the cause. It may be one of an outer query.
    pub(super) unresolved: Option<Vec<Ident>>,
}

impl Refusal {
    /// What is wrong, and where.
    pub(super) fn new(at: impl Into<Place>, message: impl Into<String>) -> Refusal {
        Refusal {
            message: message.into(),
            at: at.into().0,
            unresolved: None,
        }
    }

    /// The same, caused by a name that is no column here.
    pub(super) fn unresolved(mut self, path: &[Ident]) -> Refusal {
        self.unresolved = Some(path.to_vec());
        self
    }

    /// The same place, unless there was none: then that one.
    pub(super) fn or_at(mut self, at: impl Into<Place>) -> Refusal {
        if self.at.line == 0 {
            self.at = at.into().0;
        }
        self
    }

    /// As whoever wrote the script sees it.
    pub(super) fn shown(self, script: &str) -> SqlError {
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

impl From<CallError> for Refusal {
    /// A refusal without a place: see [`Refusal::or_at`].
    fn from(error: CallError) -> Refusal {
        Refusal::new(Span::empty(), error.message)
    }
}

/// A place of a script.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place(Location);

impl From<Location> for Place {
    fn from(location: Location) -> Place {
        Place(location)
    }
}

impl From<Span> for Place {
    fn from(span: Span) -> Place {
        Place(span.start)
    }
}

/// Names, as a sentence about what would be accepted has them.
pub(super) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    const MOST: usize = 30;
    let names: Vec<T> = names.into_iter().collect();
    let mut text = names
        .iter()
        .take(MOST)
        .map(AsRef::as_ref)
        .collect::<Vec<_>>()
        .join(", ");
    if names.len() > MOST {
        text.push_str(", ...");
    }
    text
}
