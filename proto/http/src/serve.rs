//! Serves a router at a listener of any kind. Each kind would otherwise compile HTTP/1.1 and HTTP/2 once more.

use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::serve::{IncomingStream, Listener};
use tokio::task::JoinHandle;
use tower::{ServiceExt as _, service_fn};

use crate::Duplex;

/// Answers until the task is aborted. Handlers get what `caller` says of their connection as [`ConnectInfo`].
pub fn serve<L, C>(listener: L, router: Router, caller: fn(&L::Io, L::Addr) -> C) -> JoinHandle<()>
where
    L: Listener,
    C: Clone + Send + Sync + 'static,
{
    spawn(AnyListener(Box::new((listener, caller))), router)
}

fn spawn(listener: AnyListener, router: Router) -> JoinHandle<()> {
    // This makes the routes once, and not for each request.
    let router: Router = router.with_state(());
    let services = service_fn(move |stream: IncomingStream<'_, AnyListener>| {
        let Introduce(introduce) = stream.remote_addr().clone();
        let service = router.clone().map_request(move |request| introduce(request));
        ready(Ok::<_, Infallible>(service))
    });
    // It has no errors and no end: a listener tries again.
    tokio::spawn(async move { drop(axum::serve(listener, services).await) })
}

/// Adds to a request who makes it.
#[derive(Clone)]
struct Introduce(Arc<dyn Fn(Request) -> Request + Send + Sync>);

impl fmt::Debug for Introduce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a caller")
    }
}

type Accepted = (Box<dyn Duplex>, Introduce);

trait Accept: Send {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Accepted> + Send + '_>>;
}

impl<L: Listener, C: Clone + Send + Sync + 'static> Accept for (L, fn(&L::Io, L::Addr) -> C) {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Accepted> + Send + '_>> {
        Box::pin(async {
            let (connection, address) = self.0.accept().await;
            let caller = ConnectInfo(self.1(&connection, address));
            let introduce = move |mut request: Request| {
                request.extensions_mut().insert(caller.clone());
                request
            };
            (Box::new(connection) as Box<dyn Duplex>, Introduce(Arc::new(introduce)))
        })
    }
}

struct AnyListener(Box<dyn Accept>);

impl Listener for AnyListener {
    type Io = Box<dyn Duplex>;
    type Addr = Introduce;

    async fn accept(&mut self) -> Accepted {
        self.0.next().await
    }

    fn local_addr(&self) -> io::Result<Introduce> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
