//! Connectors: where rows come from, and where they go.
//!
//! `WITH (connector = '...')` names a connector. Its other options are its own. [`Options`] is what can be checked when
//! a job is planned. [`Source`] and [`Sink`] run on a worker.

mod blackhole;
mod files;
mod generator;
mod http;
#[cfg(feature = "kafka")]
mod kafka;
mod network;
mod operation;
mod outbox;
mod print;
mod registry;
mod sink;
mod socket;
mod source;
mod table;

pub use self::blackhole::Blackhole;
#[cfg(feature = "parquet")]
pub(crate) use self::files::parquet_fields;
pub(crate) use self::registry::BuiltinConnectors;
pub use self::registry::{check_sink, check_source, open_sink, open_source};
pub use self::sink::{Sink, SinkContext};
pub use self::source::{Discovered, Outlook, Progress, Source, SourceContext, Split, Waker};
pub use crate::capabilities::{Accepts, accepts, asks_for_changes, has_end};
pub use crate::changes::DELETES;
pub use crate::intake::{Intake, Rejected};
pub use crate::options::{OptionError, Options};

/// What failed at a source or a sink.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing is wrong, but it has enough to do: it is asked again within some milliseconds.
    #[error("busy")]
    Busy,
    /// It may work when it is tried again: the other side is away, busy, or slow.
    #[error("{what}")]
    Again {
        /// What was tried, and on what.
        what: String,
        /// Why it failed.
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
    /// It will not work without somebody's help: a position that is no longer there, a permission, a topic that was removed.
    #[error("{what}")]
    Lost {
        /// What was tried, and on what.
        what: String,
        /// Why it failed.
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
    /// It can never work as the job was written, whoever helps: the job ends with it.
    #[error("{what}")]
    Hopeless {
        /// What was tried, and on what.
        what: String,
        /// Why it failed.
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
}

impl ConnectError {
    /// Something failed that may work when it is tried again.
    pub fn again(what: impl Into<String>, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ConnectError {
        ConnectError::Again {
            what: what.into(),
            source: Some(source.into()),
        }
    }

    /// Something failed that will not work without somebody's help.
    pub fn lost(what: impl Into<String>, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ConnectError {
        ConnectError::Lost {
            what: what.into(),
            source: Some(source.into()),
        }
    }

    /// Something is not as it must be, and nothing else failed.
    pub fn gone(what: impl Into<String>) -> ConnectError {
        ConnectError::Lost {
            what: what.into(),
            source: None,
        }
    }

    /// Something that is not what the job takes it for.
    pub fn hopeless(
        what: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> ConnectError {
        ConnectError::Hopeless {
            what: what.into(),
            source: Some(source.into()),
        }
    }
}
