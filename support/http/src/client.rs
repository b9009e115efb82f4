//! An HTTP/1.1 client that opens one connection per request.
//!
//! It is meant for Proffer's own ports, and uses TLS if it has a [`Connector`]. There is a connect timeout, a response
//! timeout, and a size limit for buffered bodies. See [`crate::pool`] for servers outside the cluster.
//!
//! Both clients leave the protocol to hyper. This one does not use hyper-util's pool: each request brings its own TLS
//! identity, while the pool selects connections by scheme and address alone. Also, [`ClientError::Broken`] owns a
//! `hyper::Error`, which the pool's error only lends.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderValue};
use http::request::Builder;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::body::{Body as HttpBody, Frame};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use proffer_identity::client::speaks_no_tls;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::tls::{self, Connector};
use crate::{BoxFuture, Duplex, channel};

/// The default connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The default size limit of a buffered body.
const BODY_BYTES_MAX: usize = 16 << 20;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The TCP connection failed.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
    /// The TLS handshake failed, for example because the server is not the expected one.
    #[error("{0}")]
    Insecure(String),
    /// The server answered the TLS handshake in plaintext.
    #[error("the server does not use TLS")]
    NoTls,
    /// The connect timeout expired.
    #[error("connection timed out after {0:?}")]
    NoConnection(Duration),
    /// The response timeout expired.
    #[error("no response within {0:?}")]
    NoAnswer(Duration),
    /// The body exceeds the size limit.
    #[error("the response is larger than {0} bytes")]
    TooLong(usize),
    /// The connection was lost, or the server does not speak HTTP.
    #[error("{}", proffer_errors::with_causes(.0))]
    Broken(hyper::Error),
    /// The response body has an unexpected format.
    #[error("unexpected response: {0}")]
    Unexpected(String),
    /// The request is not valid HTTP.
    #[error("invalid request: {0}")]
    Impossible(http::Error),
}

impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable(error) => error,
            ClientError::NoConnection(_) | ClientError::NoAnswer(_) => Self::new(io::ErrorKind::TimedOut, error),
            error => Self::other(error),
        }
    }
}

/// A request builder.
#[derive(Debug)]
pub struct Request {
    address: String,
    connector: Option<Connector>,
    head: Builder,
    body: Bytes,
    connect_timeout: Duration,
    response_timeout: Duration,
    body_bytes_max: usize,
}

impl Request {
    /// Creates a request without a body to `host:port`.
    pub fn new<M>(method: M, address: impl Into<String>, path: impl AsRef<str>) -> Self
    where
        M: TryInto<Method, Error: Into<http::Error>>,
    {
        let address = address.into();
        let head = http::Request::builder()
            .method(method)
            .uri(path.as_ref())
            .header(HOST, &address)
            .header(CONNECTION, HeaderValue::from_static("close"));
        Self {
            address,
            connector: None,
            head,
            body: Bytes::new(),
            connect_timeout: CONNECT_TIMEOUT,
            response_timeout: RESPONSE_TIMEOUT,
            body_bytes_max: BODY_BYTES_MAX,
        }
    }

    /// Creates a GET request.
    pub fn get(address: impl Into<String>, path: impl AsRef<str>) -> Self {
        Self::new(Method::GET, address, path)
    }

    /// Uses TLS if there is a connector.
    pub fn over(mut self, connector: Option<Connector>) -> Self {
        self.connector = connector;
        self
    }

    /// Adds a bearer token.
    pub fn token(mut self, token: &str) -> Self {
        self.head = self.head.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        self
    }

    /// Sets a JSON body.
    pub fn json(mut self, value: &impl Serialize) -> Self {
        let json = HeaderValue::from_static("application/json");
        self.head = self.head.header(CONTENT_TYPE, json);
        self.body = serde_json::to_vec(value)
            .expect("the request body serializes to JSON")
            .into();
        self
    }

    /// Sets a text body, without a `Content-Type`.
    pub fn text(mut self, body: impl Into<String>) -> Self {
        self.body = body.into().into();
        self
    }

    /// Sets a binary body, without a `Content-Type`.
    pub fn bytes(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets the response timeout, and caps the connect timeout at the same value.
    pub fn within(mut self, limit: Duration) -> Self {
        self.connect_timeout = self.connect_timeout.min(limit);
        self.response_timeout = limit;
        self
    }

    /// Sets the size limit of the response body, in bytes.
    pub fn body_limit(mut self, bytes: usize) -> Self {
        self.body_bytes_max = bytes;
        self
    }

    /// Sends the request and buffers the response.
    ///
    /// # Errors
    /// The connection fails, a timeout expires, or the body is too large.
    pub async fn send(self) -> Result<Answer, ClientError> {
        let (limit, bytes_max) = (self.response_timeout, self.body_bytes_max);
        let connection = self.connect().await?;
        let response = async {
            let mut stream = self.exchange(connection, None).await?;
            let body = stream.rest(bytes_max).await?;
            Ok(Answer {
                status: stream.status,
                body,
            })
        };
        let response = tokio::time::timeout(limit, response).await;
        response.unwrap_or(Err(ClientError::NoAnswer(limit)))
    }

    /// Sends the request and streams the response body. The timeout applies to the headers only.
    ///
    /// # Errors
    /// The connection fails, or a timeout expires.
    pub async fn open(self) -> Result<Stream, ClientError> {
        let limit = self.response_timeout;
        let connection = self.connect().await?;
        let response = tokio::time::timeout(limit, self.exchange(connection, None)).await;
        response.unwrap_or(Err(ClientError::NoAnswer(limit)))
    }

    /// Streams the request body from a channel, and then the response body. There is no response timeout.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn upload(self, chunks: mpsc::Receiver<Bytes>) -> Result<Stream, ClientError> {
        let connection = self.connect().await?;
        self.exchange(connection, Some(Body::new(ChannelBody(chunks)))).await
    }

    async fn connect(&self) -> Result<Box<dyn Duplex>, ClientError> {
        let limit = self.connect_timeout;
        let connecting = async {
            let connection = TcpStream::connect(&self.address).await?;
            connection.set_nodelay(true)?;
            let Some(connector) = &self.connector else {
                return Ok(Box::new(connection) as Box<dyn Duplex>);
            };
            match connector.handshake(connection).await {
                Ok(connection) => Ok(Box::new(connection) as Box<dyn Duplex>),
                Err(error) if speaks_no_tls(&error) => Err(ClientError::NoTls),
                Err(error) => Err(ClientError::Insecure(tls::reason(&self.address, &error))),
            }
        };
        let connected = tokio::time::timeout(limit, connecting).await;
        connected.unwrap_or(Err(ClientError::NoConnection(limit)))
    }

    async fn exchange(self, connection: Box<dyn Duplex>, streamed: Option<Body>) -> Result<Stream, ClientError> {
        let body = streamed.unwrap_or_else(|| self.body.into());
        let request = self.head.body(body).map_err(ClientError::Impossible)?;
        let response = send_once(TokioIo::new(connection), request).await;
        let (head, body) = response.map_err(ClientError::Broken)?.into_parts();
        let status = head.status;
        Ok(Stream { status, body })
    }
}

/// A request body that ends when its channel is closed.
struct ChannelBody(mpsc::Receiver<Bytes>);

impl HttpBody for ChannelBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0.poll_recv(context).map(|chunk| chunk.map(Frame::data).map(Ok))
    }
}

/// A response body that owns its connection. Dropping it closes the connection.
pub type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// Sends one request on a connection that the caller has opened, and waits for the response headers without a timeout.
///
/// # Errors
/// The connection fails, or the response is not HTTP.
pub async fn send_once(
    connection: impl channel::Duplex + 'static,
    request: http::Request<Body>,
) -> Result<http::Response<ResponseBody>, hyper::Error> {
    send_once_boxed(Box::new(connection), request).await
}

// Not generic and boxed, so that it is compiled here and not in each crate that awaits it.
#[inline(never)]
fn send_once_boxed(
    connection: Box<dyn channel::Duplex>,
    request: http::Request<Body>,
) -> BoxFuture<'static, Result<http::Response<ResponseBody>, hyper::Error>> {
    Box::pin(async move {
        let (mut sender, connection) = http1::handshake(connection).await?;
        // Connection errors also reach the response. The Tokio task is aborted when the set is dropped.
        let mut task = JoinSet::new();
        task.spawn(connection);
        let response = sender.send_request(request).await?;
        let owning_task = move |error| {
            let _ = &task;
            error
        };
        Ok(response.map(|body| body.map_err(owning_task).boxed()))
    })
}

/// A buffered response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body.
    pub body: Bytes,
}

impl Answer {
    /// Parses the body as JSON.
    ///
    /// # Errors
    /// The body is not JSON of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::Unexpected(error.to_string()))
    }

    /// Returns the body as trimmed text, for messages.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }
}

/// A streaming response. Dropping it closes the connection.
#[derive(Debug)]
pub struct Stream {
    /// The HTTP status.
    pub status: StatusCode,
    body: ResponseBody,
}

impl Stream {
    /// Returns the number of unread bytes, if the server has announced the body's length.
    pub fn remaining_bytes(&self) -> Option<u64> {
        self.body.size_hint().exact()
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = self.body.frame().await {
            if let Ok(data) = frame.map_err(ClientError::Broken)?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads the rest of the body, up to `bytes_max` bytes.
    ///
    /// # Errors
    /// The connection was lost, or the body is too large.
    pub async fn rest(&mut self, bytes_max: usize) -> Result<Bytes, ClientError> {
        let mut body = BytesMut::new();
        while let Some(chunk) = self.next().await? {
            if body.len() + chunk.len() > bytes_max {
                return Err(ClientError::TooLong(bytes_max));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.freeze())
    }
}

#[cfg(test)]
mod tests;
