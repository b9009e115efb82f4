//! Connectors: the [`Source`] and [`Sink`] traits, and the built-in implementations.
//!
//! In SQL, `WITH (connector = '...')` selects a connector, which defines all other options. [`Options`] are validated
//! when a job is planned. Sources and sinks run on the workers.

mod blackhole;
pub(crate) mod files;
mod generator;
mod http;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
pub(crate) mod lookup;
mod network;
mod operation_column;
mod outbox;
#[cfg(feature = "postgres")]
mod postgres;
mod print;
mod print_table;
pub(crate) mod probe;
mod registry;
mod rejection;
mod retry;
#[cfg_attr(not(any(feature = "kafka", feature = "postgres", feature = "s3")), allow(unused))]
pub(crate) mod secret;
mod sink;
mod socket;
mod source;
pub(crate) mod tls;

pub use self::blackhole::Blackhole;
#[cfg(feature = "parquet")]
pub(crate) use self::files::parquet_fields;
#[cfg(fuzzing)]
pub use self::postgres::fuzzing as postgres_fuzzing;
pub(crate) use self::print::open_preview;
pub(crate) use self::registry::{BuiltinConnectors, invalid_options, probe_sink, probe_source};
pub use self::registry::{check_sink, check_source, open_sink, open_source};
use self::sink::SinkFactory;
pub use self::sink::{Sink, SinkContext};
use self::source::SourceFactory;
pub use self::source::{Discovered, EndReason, Growth, Progress, Source, SourceContext, Split, Waker};
pub use crate::capabilities::{ChangelogMode, accepts, asks_for_changes, has_end, needs_cleanup};
pub use crate::changes::DELETES;
#[allow(deprecated)]
pub use crate::deprecated::{Accepts, Intake};
pub use crate::options::{OptionError, Options};
pub use crate::read_result::{ReadResult, Rejected};

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error of a source or sink, classified by how to handle it.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Backpressure, not a failure. The call is repeated within a few milliseconds.
    #[error("busy")]
    Busy,
    /// A retriable error: the peer is down, overloaded or slow.
    #[error("{what}")]
    Again {
        /// The failed operation and its object.
        what: String,
        /// The cause.
        source: Option<BoxError>,
    },
    /// A permanent error, which needs manual intervention: for example an expired offset, a missing permission or a
    /// deleted topic.
    #[error("{what}")]
    Lost {
        /// The failed operation and its object.
        what: String,
        /// The cause.
        source: Option<BoxError>,
    },
    /// A fatal error: the job cannot work as it is written, and fails.
    #[error("{what}")]
    Hopeless {
        /// The failed operation and its object.
        what: String,
        /// The cause.
        source: Option<BoxError>,
    },
}

impl ConnectError {
    /// Creates a retriable error.
    pub fn retriable(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::Again {
            what: what.into(),
            source: Some(source.into()),
        }
    }

    /// Like [`ConnectError::retriable`], without an underlying cause.
    pub fn retriable_msg(what: impl Into<String>) -> ConnectError {
        ConnectError::Again {
            what: what.into(),
            source: None,
        }
    }

    /// Creates an error that needs manual intervention.
    pub fn permanent(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::Lost {
            what: what.into(),
            source: Some(source.into()),
        }
    }

    /// Like [`ConnectError::permanent`], without an underlying cause.
    pub fn permanent_msg(what: impl Into<String>) -> ConnectError {
        ConnectError::Lost {
            what: what.into(),
            source: None,
        }
    }

    /// Creates a fatal error.
    pub fn fatal(what: impl Into<String>, source: impl Into<BoxError>) -> ConnectError {
        ConnectError::Hopeless {
            what: what.into(),
            source: Some(source.into()),
        }
    }
}
