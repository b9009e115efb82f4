//! HTTP clients and servers shared by masters, agents and schedulers.
//!
//! | module | purpose |
//! |---|---|
//! | [`client`], [`pool`], [`proxy`] | HTTP clients for Proffer's own ports and for external servers |
//! | [`channel`], [`leader_search`] | gRPC channels, and discovery of the leading master |
//! | [`body`] | request body timeout and size limit |
//! | [`Encoding`] | JSON and protobuf encodings of the v1 API |
//! | [`guard`] | protection against cross-site requests and DNS rebinding |
//! | [`listen()`] | a listener with a large backlog |
//! | [`serve()`], [`serve_with_tls()`] | the accept loop |
//! | [`local_host`] | the addresses of this host |
//! | [`connection`] | header and idle timeouts of a server connection |
//! | [`revocation`] | termination of a stream whose caller is no longer authorized |
//! | [`metrics`] | the Prometheus text format |
//! | [`timeout()`] | a timeout that tolerates pauses of this process |
//! | [`tls`] | TLS connections within a cluster |
//! | [`first_byte`], [`pending_connections`] | TLS detection, and a limit on connections without a request |

#![warn(missing_docs)]

pub mod body;
pub mod channel;
pub mod client;
pub mod connection;
mod deprecated;
mod encoding;
pub mod first_byte;
pub mod guard;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
#[doc(hidden)]
pub mod internal;
pub mod leader_search;
mod listen;
pub mod local_host;
pub mod metrics;
pub mod pending_connections;
pub mod pool;
pub mod proxy;
pub mod revocation;
mod serve;
mod timeout;
pub mod tls;

#[allow(deprecated)]
pub use deprecated::{Refusal, newcomers};
pub use encoding::Encoding;
pub use listen::listen;
pub use serve::{serve, serve_with_tls};
pub use timeout::timeout;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite};

type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A connection, encrypted or not.
trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A rejected request: the HTTP status and an error message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct HttpError {
    /// The HTTP status.
    pub status: StatusCode,
    /// The error message.
    pub text: String,
}

impl HttpError {
    /// Creates a rejection.
    pub fn new(status: StatusCode, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { status, text }
    }
}
