//! The errors of PostgreSQL that the values of a row cause.

use tokio_postgres::Error;

use super::super::connection::describe;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ViolationKind {
    /// A unique or exclusion constraint. It may hold once other rows are written.
    Conflict,
    /// A foreign key. It may hold once other rows are written, also by another sink.
    ForeignKey,
    /// Text that is no value of the column's type.
    Unparsable,
    Other,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) kind: ViolationKind,
    /// The server's message without values, so that rows can be counted by it.
    pub(super) reason: String,
    /// The whole message.
    pub(super) message: String,
}

impl Violation {
    /// Classifies an error, or returns it if no row is its cause.
    pub(super) fn of(error: Error) -> Result<Violation, Error> {
        let Some(cause) = error.as_db_error() else {
            return Err(error);
        };
        // An error of a trigger has a context.
        let is_of_statement = cause.where_().is_none_or(|context| context.starts_with("COPY "));
        let kind = match cause.code().code() {
            "23505" | "23P01" => ViolationKind::Conflict,
            "23503" | "23001" => ViolationKind::ForeignKey,
            "22P02" | "22P05" | "22007" | "22008" | "22021" if is_of_statement => ViolationKind::Unparsable,
            // Keys that are equal only in the table, data exceptions, other constraints, the CHECK OPTION of a view,
            // an index entry that is too large, and the exceptions of triggers.
            code if ["21", "22", "23", "44", "54000", "P0"]
                .iter()
                .any(|class| code.starts_with(class)) =>
            {
                ViolationKind::Other
            }
            _ => return Err(error),
        };
        let reason = match cause.code().code() {
            "22P05" => "a character has no equivalent in the encoding of the database".to_owned(),
            "54000" => "a value is too large, for example for an index".to_owned(),
            code if code.starts_with("22") => without_quoted(cause.message()),
            _ => cause.message().to_owned(),
        };
        let message = describe(cause);
        Ok(Violation { kind, reason, message })
    }
}

/// Removes the quoted value from a message such as `invalid input syntax for type uuid: "x"`.
fn without_quoted(message: &str) -> String {
    match message.split_once(" \"").zip(message.rsplit_once('"')) {
        Some(((before, _), (_, after))) => format!("{}{after}", before.trim_end_matches(':')),
        None => message.to_owned(),
    }
}
