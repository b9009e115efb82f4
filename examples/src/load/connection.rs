//! The keep-alive connections of one driver, which is a task of the load generator that sends one request at a time. A
//! driver has at most one connection to each endpoint.
//!
//! The pooling client of `proffer_http` does not fit: it resends requests, and does not report whether a failed request
//! was written.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::RequestKind;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of one attempt to send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Nothing was sent, so it is safe to retry elsewhere.
    NotSent,
    /// The server may have received it, but no complete response arrived.
    Ambiguous,
    /// A complete response arrived, with this status.
    Answered(u16),
}

#[derive(Debug)]
pub(super) struct Connections {
    endpoints: watch::Receiver<Vec<String>>,
    open: HashMap<String, Connection>,
    /// Round-robin position in the endpoints.
    cursor: usize,
}

#[derive(Debug)]
struct Connection {
    requests: SendRequest<Full<Bytes>>,
    io: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.io.abort();
    }
}

impl Connections {
    pub(super) fn new(endpoints: watch::Receiver<Vec<String>>, cursor: usize) -> Self {
        Self {
            endpoints,
            open: HashMap::new(),
            cursor,
        }
    }

    /// Sends one request to the next endpoint.
    pub(super) async fn send(
        &mut self,
        kind: &RequestKind,
        number: u64,
        id: &str,
        response_timeout: Duration,
    ) -> Outcome {
        let Some(endpoint) = self.next_endpoint() else {
            return Outcome::NotSent;
        };
        let Ok(request) = kind.request(number, id, &endpoint) else {
            return Outcome::NotSent;
        };
        let Some(mut connection) = self.take_connection(&endpoint).await else {
            return Outcome::NotSent;
        };
        match timeout(response_timeout, exchange(&mut connection.requests, request)).await {
            Ok(outcome) => {
                if let Outcome::Answered(_) = outcome {
                    self.open.insert(endpoint, connection);
                }
                outcome
            }
            Err(_) => Outcome::Ambiguous,
        }
    }

    fn next_endpoint(&mut self) -> Option<String> {
        let endpoints = self.endpoints.borrow_and_update();
        self.open.retain(|endpoint, _| endpoints.contains(endpoint));
        self.cursor = self.cursor.wrapping_add(1);
        endpoints.get(self.cursor % endpoints.len().max(1)).cloned()
    }

    /// Takes the open connection to an endpoint, or opens one.
    async fn take_connection(&mut self, endpoint: &str) -> Option<Connection> {
        if let Some(mut connection) = self.open.remove(endpoint)
            && connection.requests.ready().await.is_ok()
        {
            return Some(connection);
        }
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint))
            .await
            .ok()?
            .ok()?;
        stream.set_nodelay(true).ok()?;
        let (requests, io) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        let io = tokio::spawn(async move {
            if let Err(error) = io.await {
                tracing::debug!(%error, "a load connection closed with an error");
            }
        });
        Some(Connection { requests, io })
    }
}

async fn exchange(requests: &mut SendRequest<Full<Bytes>>, request: hyper::Request<Full<Bytes>>) -> Outcome {
    let response = match requests.try_send_request(request).await {
        Ok(response) => response,
        // Hyper returns the request only if it had not begun to write it.
        Err(mut error) => return error.take_message().map_or(Outcome::Ambiguous, |_| Outcome::NotSent),
    };
    let status = response.status().as_u16();
    match response.into_body().collect().await {
        Ok(_) => Outcome::Answered(status),
        Err(_) => Outcome::Ambiguous,
    }
}
