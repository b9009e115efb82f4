//! The recording of contacts with agents and clients, from which the leader learns that they cannot reach it.
//!
//! Only authenticated calls that need the leader count. Health checks, metrics and requests of other masters may still
//! arrive at a leader that is cut off. After such a call, all data on its connection counts too, because an idle agent
//! sends only HTTP/2 pings.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::StatusCode;
use proffer_identity::Machine;
use proffer_proto::metadata::LEADER;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::client_certificate::Peer;
use super::operator_http::forward::FORWARDED_BY;
use super::{authentication, held_calls};
use crate::driver::{CallerActivity, Handle};

/// The call whose redirects are in the response's body.
const BATCHED_STATE_CALLS: &str = "/proffer.api.v1.State/SubmitMany";

/// A request extension that marks the request's connection as that of an agent or client.
#[derive(Debug, Clone, Default)]
pub(super) struct CallerMark(Arc<OnceLock<Arc<CallerActivity>>>);

/// Middleware that records the calls of agents and clients, and their redirects.
pub(super) async fn record(State(handle): State<Handle>, request: Request, next: Next) -> Response {
    if !held_calls::needs_leader(request.uri().path()) || !is_caller(&handle, &request) {
        return next.run(request).await;
    }
    handle.callers().record_contact();
    if let Some(CallerMark(mark)) = request.extensions().get() {
        mark.get_or_init(|| handle.callers().clone());
    }
    let is_batched = request.uri().path() == BATCHED_STATE_CALLS;
    let response = next.run(request).await;
    if response.status() == StatusCode::TEMPORARY_REDIRECT
        || response.headers().contains_key(LEADER)
        || is_batched && !handle.watch_events().borrow().is_leader
    {
        handle.callers().record_redirect();
    }
    response
}

fn is_caller(handle: &Handle, request: &Request) -> bool {
    let peer = request.extensions().get::<Peer>();
    match peer.and_then(|peer| peer.machine.as_ref()) {
        Some(machine) => matches!(machine, Machine::Agent { .. }),
        None if request.headers().contains_key(FORWARDED_BY) => false,
        None => !authentication::caller(request.extensions()).is_unknown() || !handle.access().is_closed(),
    }
}

/// A connection that records each read as a contact, once it is marked.
#[derive(Debug)]
pub(super) struct ObservedStream<S> {
    pub(super) stream: S,
    pub(super) mark: CallerMark,
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        if let Some(callers) = self.mark.0.get().filter(|_| into.filled().len() > before) {
            callers.record_contact();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
