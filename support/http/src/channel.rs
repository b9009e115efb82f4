//! gRPC channel construction.
//!
//! The compiler instantiates a whole HTTP/2 client for each connector type, and again in each crate that awaits one.
//! These functions return boxed futures and use a single connector type, so the client is compiled only here.

use std::io;

use http::Uri;
use hyper::rt::{Read, Write};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Error};

use crate::BoxFuture;
use crate::tls::Connector;

/// An open connection of any kind.
pub trait Duplex: Read + Write + Send + Unpin {}

impl<T: Read + Write + Send + Unpin> Duplex for T {}

type Dial = Box<dyn FnMut(Uri) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> + Send>;

/// Opens a channel over TCP, with TLS if there is a connector.
pub fn open(endpoint: Endpoint, tls: Option<Connector>) -> BoxFuture<'static, Result<Channel, Error>> {
    let Some(tls) = tls else {
        return Box::pin(async move { endpoint.connect().await });
    };
    open_by(endpoint, move |address| {
        let tls = tls.clone();
        async move { tls.open(&address).await.map(TokioIo::new) }
    })
}

/// Opens a channel that gets its connections from `dial`.
pub fn open_by<F, S>(
    endpoint: Endpoint,
    mut dial: impl FnMut(Uri) -> F + Send + 'static,
) -> BoxFuture<'static, Result<Channel, Error>>
where
    F: Future<Output = io::Result<S>> + Send + 'static,
    S: Duplex + 'static,
{
    let dial: Dial = Box::new(move |address| {
        let connecting = dial(address);
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn Duplex>) })
    });
    open_with_dialer(endpoint, dial)
}

fn open_with_dialer(endpoint: Endpoint, dial: Dial) -> BoxFuture<'static, Result<Channel, Error>> {
    Box::pin(async move { endpoint.connect_with_connector(tower::service_fn(dial)).await })
}
