//! The reasons why a session of the PostgreSQL source returns early.

use crate::connect::ConnectError;

/// The remedy for every stop of the source.
pub(super) fn reload_remedy(job: &str, table: &str) -> String {
    format!("run `proffer stream reload {job} {table}`, or add `--reload {table}` to `stream try`")
}

#[derive(Debug)]
pub(super) enum Halt {
    /// An error that a later session may not have.
    Failed(ConnectError),
    /// The reason why the job's rows may differ from the table. The source stays stopped until a reload.
    Diverged(String),
    /// A column has another type, so the session's decoders are outdated.
    Outdated,
}

impl From<ConnectError> for Halt {
    fn from(error: ConnectError) -> Halt {
        Halt::Failed(error)
    }
}
