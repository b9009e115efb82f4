//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use std::io;
use std::time::Duration;

use http::{HeaderMap, Uri};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::client::Request;
use crate::proxy::Proxies;
use crate::tls::{Connector, HANDSHAKE_TIMEOUT};
use crate::{Encoding, HttpError};

#[deprecated(note = "renamed to `HttpError`")]
pub type Refusal = HttpError;
#[deprecated(note = "renamed to `HANDSHAKE_TIMEOUT`")]
pub const HANDSHAKE_WITHIN: Duration = HANDSHAKE_TIMEOUT;

#[deprecated(note = "renamed to `pending_connections`")]
pub mod newcomers {
    pub use crate::pending_connections::{PendingConnections as Newcomers, PendingSlot as Place};
}

impl Request {
    #[deprecated(note = "renamed to `body_limit`")]
    pub fn up_to(self, bytes: usize) -> Self {
        self.body_limit(bytes)
    }
}

impl Encoding {
    #[deprecated(note = "renamed to `from_content_type`")]
    pub fn of_body(headers: &HeaderMap) -> Result<Self, HttpError> {
        Self::from_content_type(headers)
    }

    #[deprecated(note = "renamed to `from_accept`")]
    pub fn of_answer(headers: &HeaderMap) -> Result<Self, HttpError> {
        Self::from_accept(headers)
    }
}

impl Proxies {
    #[deprecated(note = "renamed to `from_environment`")]
    pub fn of_environment(variable: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        Self::from_environment(variable)
    }
}

impl Connector {
    #[deprecated(note = "renamed to `handshake`")]
    pub async fn shake_hands<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        self.handshake(stream).await
    }

    #[deprecated(note = "renamed to `open_with_timeout`")]
    pub async fn open_within(&self, address: &Uri, limit: Duration) -> io::Result<TlsStream<TcpStream>> {
        self.open_with_timeout(address, limit).await
    }
}
