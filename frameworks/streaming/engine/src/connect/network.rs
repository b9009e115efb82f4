//! Shared code of the network connectors: TCP and Unix socket addresses, timeouts and background threads.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use super::{ConnectError, OptionError, Options};
use crate::options::{OptionSpec, table};
use crate::platform::{UnixListener, connect_unix};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    Tcp(String),
    Unix(PathBuf),
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl Address {
    /// Takes the option `address`.
    pub(super) fn from_options(options: &mut Options, option: &OptionSpec) -> Result<Address, OptionError> {
        Address::parse(option.name, &options.string(option)?)
    }

    /// Parses `tcp://HOST:PORT` or `unix:///PATH`.
    pub(super) fn parse(key: &'static str, text: &str) -> Result<Address, OptionError> {
        let tcp = |rest: &str| {
            let (host, port) = rest.rsplit_once(':')?;
            let port: u16 = port.parse().ok()?;
            (!host.is_empty()).then(|| Address::Tcp(format!("{host}:{port}")))
        };
        let address = match text.split_once("://") {
            Some(("tcp", rest)) => tcp(rest),
            Some(("unix", path)) if path.starts_with('/') => Some(Address::Unix(path.into())),
            _ => None,
        };
        address.ok_or_else(|| OptionError::new(key, "tcp://HOST:PORT or unix:///PATH"))
    }

    pub(super) async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Address::Tcp(address) => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Address::Unix(path) => Box::new(connect_unix(path).await?),
        })
    }

    /// Binds the address. Replaces a stale Unix socket file.
    pub(super) async fn listen(&self) -> io::Result<Listener> {
        match self {
            Address::Tcp(address) => TcpListener::bind(address).await.map(Listener::Tcp),
            Address::Unix(path) => {
                let listener = match UnixListener::bind(path) {
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                        if connect_unix(path).await.is_ok() {
                            return Err(error);
                        }
                        std::fs::remove_file(path)?;
                        UnixListener::bind(path)
                    }
                    bound => bound,
                };
                Ok(Listener::Unix(listener?, path.clone()))
            }
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => write!(f, "tcp://{address}"),
            Address::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl Listener {
    /// Accepts a connection, and returns it with the name of its peer.
    pub(super) async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok((Box::new(stream), peer.to_string()))
            }
            Listener::Unix(listener, path) => {
                let (stream, _) = listener.accept().await?;
                Ok((Box::new(stream), path.display().to_string()))
            }
        }
    }
}

/// The last error of a background task, which the worker reports as retriable until it is cleared. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct LastError(Arc<Mutex<Option<(String, String)>>>);

impl LastError {
    pub(super) fn set(&self, message: String, cause: &dyn fmt::Display) {
        *self.0.lock() = Some((message, cause.to_string()));
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn check(&self) -> Result<(), ConnectError> {
        match self.0.lock().clone() {
            Some((message, cause)) => Err(ConnectError::retriable(message, io::Error::other(cause))),
            None => Ok(()),
        }
    }
}

/// Takes the option `timeout_ms`, the timeout of one request.
pub(super) fn parse_timeout(options: &mut Options) -> Result<Duration, OptionError> {
    options.value(table::http::TIMEOUT_MS).map(Duration::from_millis)
}

/// A background runtime with one thread, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct Background(Option<Runtime>);

impl Background {
    /// Runs a future until it completes or the result is dropped.
    pub(super) fn start(
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Background, ConnectError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(name)
            .enable_all()
            .build()
            .map_err(|error| ConnectError::retriable("failed to start the background thread of a connector", error))?;
        runtime.spawn(task);
        Ok(Background(Some(runtime)))
    }

    /// The runtime, for further tasks.
    #[cfg(feature = "s3")]
    pub(super) fn handle(&self) -> &tokio::runtime::Handle {
        self.0.as_ref().expect("only `drop` takes the runtime").handle()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_or_rejected() {
        for text in ["tcp://localhost:80", "tcp://[::1]:80", "unix:///run/a socket"] {
            assert_eq!(Address::parse("address", text).unwrap().to_string(), text);
        }
        for text in [
            "localhost:80",
            "tcp://:80",
            "tcp://a",
            "tcp://a:99999",
            "unix://a",
            "udp://a:1",
            "",
        ] {
            assert!(Address::parse("address", text).is_err(), "{text}");
        }
    }
}
