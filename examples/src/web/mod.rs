//! A small HTTP/1.1 server with keep-alive, an access log and graceful shutdown.
//!
//! Every request except those to `/health` and `/bind` is written to the access log *before* its response is sent, so a
//! client that has a response knows that the line exists. If the line cannot be written, the connection is closed
//! without a response.

pub mod access_log;
mod routes;

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use proffer_files::atomic::write_atomically;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::task::LocalSet;

use access_log::AccessLog;

/// Connections served at a time; more wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 1_024;

/// How long requests in flight may take to complete after SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for reading a request's headers, which is also the idle timeout of a connection.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(75);

/// A small web server with an access log
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "web", version)]
pub struct Args {
    /// TCP port to listen on; 0 lets the kernel choose
    #[arg(long, env = "PORT0")]
    pub port: u16,
    /// Address to listen on
    #[arg(long, default_value = "0.0.0.0")]
    pub host: IpAddr,
    /// File to which one JSON line per request is appended
    #[arg(long, default_value = "access.log")]
    pub access_log: PathBuf,
    /// Name of this instance in the access log
    #[arg(long, env = "INSTANCE", default_value = "web")]
    pub instance: String,
    /// File into which the address is written once the server listens
    #[arg(long)]
    pub address_file: Option<PathBuf>,
}

/// Runs the server until SIGTERM or SIGINT, on a runtime of its own with a single thread.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, run(args))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let log = AccessLog::open(&args.access_log, args.instance)
        .with_context(|| format!("failed to open the access log {}", args.access_log.display()))?;
    let address = SocketAddr::new(args.host, args.port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("failed to listen on {address}"))?;
    let address = listener.local_addr()?;
    tracing::info!(%address, "web server is listening");
    if let Some(path) = &args.address_file {
        write_atomically(path, address.to_string()).with_context(|| format!("failed to write {}", path.display()))?;
    }
    serve(listener, log, async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
    .await;
    tracing::info!("web server stopped");
    Ok(())
}

/// Serves connections until `shutdown` completes, then drains the requests in flight.
///
/// Must run inside a [`LocalSet`].
pub async fn serve(listener: TcpListener, log: AccessLog, shutdown: impl Future<Output = ()>) {
    let log = Rc::new(log);
    let graceful = GracefulShutdown::new();
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let permit = tokio::select! {
            permit = permits.clone().acquire_owned() => permit.expect("the semaphore is never closed"),
            () = &mut shutdown => break,
        };
        let stream = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                }
            },
            () = &mut shutdown => break,
        };
        let _ = stream.set_nodelay(true);
        let log = log.clone();
        let service = service_fn(move |request| routes::handle(log.clone(), request));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_READ_TIMEOUT)
            .max_buf_size(16 * 1024)
            .serve_connection(TokioIo::new(stream), service);
        let connection = graceful.watch(connection);
        tokio::task::spawn_local(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection closed with an error");
            }
            drop(permit);
        });
    }
    drop(listener);
    if tokio::time::timeout(DRAIN_TIMEOUT, graceful.shutdown()).await.is_err() {
        tracing::warn!("shutdown timed out; aborting requests in flight");
    }
}

#[cfg(test)]
mod tests;
