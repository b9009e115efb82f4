//! What the HTTP ports of masters, agents and schedulers share.
//!
//! | module | job |
//! |---|---|
//! | [`client`] | makes requests |
//! | [`channel`] | opens gRPC channels |
//! | [`body`] | reads requests |
//! | [`Encoding`] | reads and writes the messages of the v1 API as JSON or protobuf |
//! | [`guard`] | refuses requests that a foreign web page makes a browser send |
//! | [`listen()`] | opens a port for many callers at once |
//! | [`serve()`] | answers at a port |
//! | [`connection`] | serves one connection, and closes it when it is half open or idle |
//! | [`metrics`] | writes what Prometheus reads |
//! | [`timeout()`] | limits the wait for a peer, not counting pauses of this process |
//! | [`tls`] | opens encrypted connections |
//! | [`first_byte`], [`pending_connections`] | take encrypted connections beside others, and never too many |

#![warn(missing_docs)]

pub mod body;
pub mod channel;
pub mod client;
pub mod connection;
mod encoding;
pub mod first_byte;
pub mod guard;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod leader_search;
mod listen;
pub mod metrics;
pub mod pending_connections;
pub mod pool;
pub mod proxy;
mod serve;
mod timeout;
pub mod tls;

pub use encoding::Encoding;
pub use listen::listen;
pub use serve::serve;
pub use timeout::timeout;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite};

type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A connection, encrypted or not.
trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Why a request is refused: the status of the answer, and a sentence for its reader.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The status of the answer.
    pub status: StatusCode,
    /// What is wrong, and what would be right.
    pub text: String,
}

impl Refusal {
    /// A refusal with this status and text.
    pub fn new(status: StatusCode, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { status, text }
    }
}

/// The former name of [`pending_connections`].
#[deprecated(note = "renamed to `pending_connections`")]
pub mod newcomers {
    pub use super::pending_connections::{PendingConnections as Newcomers, PendingSlot as Place};
}
