//! Asks an HTTP server, with one connection for each request.
//!
//! It is for the ports of Proffer's own programs: HTTP/1.1, over TLS where a [`Connector`] is given. Nothing waits for ever: there is a limit
//! for the connection, one for the answer, and one for the length of a body that is read whole.

use std::io;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderValue};
use http::request::Builder;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::tls::{self, Connector};
use crate::{BoxFuture, Duplex, channel};

/// How long a connection may take unless told otherwise.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an answer may take unless told otherwise.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest body that is read whole unless told otherwise.
const BODY_BYTES_MAX: usize = 16 << 20;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// Nobody takes the connection.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
    /// Somebody else answers there than who is meant, or the connection broke before it was encrypted.
    #[error("{0}")]
    Insecure(String),
    /// The connection was not made in time.
    #[error("connection timed out after {0:?}")]
    NoConnection(Duration),
    /// The answer did not come in time.
    #[error("no response within {0:?}")]
    NoAnswer(Duration),
    /// The body is longer than it may be.
    #[error("the response is larger than {0} bytes")]
    TooLong(usize),
    /// The connection broke, or the server speaks something else.
    #[error("{}", proffer_errors::with_causes(.0))]
    Broken(hyper::Error),
    /// The answer is not what was expected.
    #[error("unexpected response: {0}")]
    Unexpected(String),
    /// The request cannot be written as HTTP.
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

/// A request that was not sent yet.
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
    /// A request without a body to `host:port`.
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

    /// A GET.
    pub fn get(address: impl Into<String>, path: impl AsRef<str>) -> Self {
        Self::new(Method::GET, address, path)
    }

    /// Sends it over TLS, if there is a connector.
    pub fn over(mut self, connector: Option<Connector>) -> Self {
        self.connector = connector;
        self
    }

    /// Shows a token.
    pub fn token(mut self, token: &str) -> Self {
        self.head = self.head.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        self
    }

    /// Sends a value as JSON.
    pub fn json(mut self, value: &impl Serialize) -> Self {
        let json = HeaderValue::from_static("application/json");
        self.head = self.head.header(CONTENT_TYPE, json);
        self.body = serde_json::to_vec(value)
            .expect("the request body serializes to JSON")
            .into();
        self
    }

    /// Sends a text, whose kind the server has to know.
    pub fn text(mut self, body: impl Into<String>) -> Self {
        self.body = body.into().into();
        self
    }

    /// Waits so long for the connection, and then so long for the answer.
    pub fn within(mut self, limit: Duration) -> Self {
        self.connect_timeout = self.connect_timeout.min(limit);
        self.response_timeout = limit;
        self
    }

    /// Reads a body of up to so many bytes.
    pub fn up_to(mut self, bytes: usize) -> Self {
        self.body_bytes_max = bytes;
        self
    }

    /// Sends it, and reads the whole answer.
    ///
    /// # Errors
    /// There is no answer, or it takes too long, or is too long.
    pub async fn send(self) -> Result<Answer, ClientError> {
        let (limit, bytes_max) = (self.response_timeout, self.body_bytes_max);
        let connection = self.connect().await?;
        let response = async {
            let mut stream = self.exchange(connection).await?;
            let body = stream.rest(bytes_max).await?;
            Ok(Answer {
                status: stream.status,
                body,
            })
        };
        let response = tokio::time::timeout(limit, response).await;
        response.unwrap_or(Err(ClientError::NoAnswer(limit)))
    }

    /// Sends it, and leaves the body of the answer to be read as it comes. The time limit is for the head alone.
    ///
    /// # Errors
    /// There is no answer, or it takes too long.
    pub async fn open(self) -> Result<Stream, ClientError> {
        let limit = self.response_timeout;
        let connection = self.connect().await?;
        let response = tokio::time::timeout(limit, self.exchange(connection)).await;
        response.unwrap_or(Err(ClientError::NoAnswer(limit)))
    }

    async fn connect(&self) -> Result<Box<dyn Duplex>, ClientError> {
        let limit = self.connect_timeout;
        let connecting = async {
            let connection = TcpStream::connect(&self.address).await?;
            connection.set_nodelay(true)?;
            let Some(connector) = &self.connector else {
                return Ok(Box::new(connection) as Box<dyn Duplex>);
            };
            match connector.shake_hands(connection).await {
                Ok(connection) => Ok(Box::new(connection) as Box<dyn Duplex>),
                Err(error) => Err(ClientError::Insecure(tls::reason(&self.address, &error))),
            }
        };
        let connected = tokio::time::timeout(limit, connecting).await;
        connected.unwrap_or(Err(ClientError::NoConnection(limit)))
    }

    async fn exchange(self, connection: Box<dyn Duplex>) -> Result<Stream, ClientError> {
        let request = self.head.body(self.body.into()).map_err(ClientError::Impossible)?;
        let response = send_once(TokioIo::new(connection), request).await;
        let (head, body) = response.map_err(ClientError::Broken)?.into_parts();
        let status = head.status;
        Ok(Stream { status, body })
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
        // Connection errors also reach the response. The task is aborted when the set is dropped.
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

/// An answer that was read whole.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: Bytes,
}

impl Answer {
    /// The body, which is JSON.
    ///
    /// # Errors
    /// It is something else.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::Unexpected(error.to_string()))
    }

    /// The body as text for people.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }
}

/// An answer whose body comes piece by piece. Dropping it ends the connection.
#[derive(Debug)]
pub struct Stream {
    /// The status of the answer.
    pub status: StatusCode,
    body: ResponseBody,
}

impl Stream {
    /// The next piece of the body; `None` at its end.
    ///
    /// # Errors
    /// The connection broke before the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = self.body.frame().await {
            if let Ok(data) = frame.map_err(ClientError::Broken)?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// What is left of the body, up to so many bytes.
    ///
    /// # Errors
    /// The connection broke before the end, or the body is longer.
    pub async fn rest(&mut self, bytes_max: usize) -> Result<Bytes, ClientError> {
        let mut body = BytesMut::new();
        while let Some(piece) = self.next().await? {
            if body.len() + piece.len() > bytes_max {
                return Err(ClientError::TooLong(bytes_max));
            }
            body.extend_from_slice(&piece);
        }
        Ok(body.freeze())
    }
}

#[cfg(test)]
mod tests;
