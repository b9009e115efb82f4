//! The socket source, which reads lines from inbound or outbound connections.
//!
//! Received data reaches the worker through a bounded queue. While it is full, reading stops, which applies
//! backpressure to the peer.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};

use crate::batch::ROWS_MAX;
use crate::connect::network::{Address, Background, Stream};
use crate::connect::{
    ConnectError, Discovered, OptionError, Options, Progress, ReadResult, Rejected, Source, SourceContext, Split, Waker,
};
use crate::format::{Columns, Decoding, LineReader};

const CHUNK_BYTES: usize = 64 << 10;
/// The capacity of the queue, in chunks.
const CHUNKS_MAX: usize = 32;
const BYTES_PER_READ: u64 = 1 << 20;
const CONNECTIONS_MAX: usize = 256;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);
const SPLIT: &str = "socket";

#[derive(Debug, Clone)]
pub(in crate::connect) struct SourceConfig {
    address: Address,
    listen: bool,
    /// True if the source ends with its first connection.
    bounded: bool,
    decoding: Decoding,
}

impl SourceConfig {
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        let address = options.required("address", "tcp://HOST:PORT or unix:///PATH")?;
        Ok(SourceConfig {
            address: Address::parse("address", &address)?,
            listen: options.flag("listen", false)?,
            bounded: options.flag("bounded", false)?,
            decoding: Decoding::parse_lines(columns, options)?,
        })
    }

    pub(in crate::connect) fn open(self, context: &SourceContext) -> SocketSource {
        SocketSource {
            config: self,
            waker: context.waker.clone(),
        }
    }
}

/// The socket source. It has a single split, so only one worker listens or connects.
#[derive(Debug)]
pub(in crate::connect) struct SocketSource {
    config: SourceConfig,
    waker: Waker,
}

impl Source for SocketSource {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered {
            splits: vec![SPLIT.to_owned()],
            complete: true,
        })
    }

    fn open(&mut self, _split: &str, _position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let (events, received) = mpsc::channel(CHUNKS_MAX);
        let last_error = LastError::default();
        let receiver = Receiver {
            config: self.config.clone(),
            events,
            waker: self.waker.clone(),
            last_error: last_error.clone(),
        };
        Ok(Box::new(Connections {
            decoding: self.config.decoding.clone(),
            received,
            last_error,
            open: HashMap::new(),
            behind: None,
            _background: Background::start("socket", receiver.run())?,
        }))
    }
}

/// The last error from listening or connecting.
#[derive(Debug, Clone, Default)]
struct LastError(Arc<Mutex<Option<(String, io::Error)>>>);

impl LastError {
    fn set(&self, last_error: Option<(String, io::Error)>) {
        *self.0.lock() = last_error;
    }

    fn check(&self) -> Result<(), ConnectError> {
        match &*self.0.lock() {
            Some((what, error)) => Err(ConnectError::again(
                what.clone(),
                io::Error::new(error.kind(), error.to_string()),
            )),
            None => Ok(()),
        }
    }
}

enum Event {
    Opened(u64, String),
    Bytes(u64, Vec<u8>),
    Closed(u64),
}

/// The background task that receives data.
#[derive(Clone)]
struct Receiver {
    config: SourceConfig,
    events: mpsc::Sender<Event>,
    waker: Waker,
    last_error: LastError,
}

impl Receiver {
    async fn run(self) {
        let mut backoff = RETRY_BACKOFF;
        for connection in 0.. {
            let done = match self.config.listen {
                true => self.listen().await,
                false => self.connect(connection).await,
            };
            backoff = match done {
                Ok(()) if self.config.bounded => return,
                Ok(()) => RETRY_BACKOFF,
                Err(error) => {
                    let verb = if self.config.listen { "listen on" } else { "connect to" };
                    self.last_error
                        .set(Some((format!("failed to {verb} {}", self.config.address), error)));
                    self.waker.wake();
                    (backoff * 2).min(RETRY_BACKOFF_MAX)
                }
            };
            tokio::time::sleep(backoff).await;
        }
    }

    async fn connect(&self, number: u64) -> io::Result<()> {
        let stream = self.config.address.connect().await?;
        self.last_error.set(None);
        self.receive(number, self.config.address.to_string(), stream).await;
        Ok(())
    }

    async fn listen(&self) -> io::Result<()> {
        let listener = self.config.address.listen().await?;
        self.last_error.set(None);
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        for number in 0.. {
            // At the connection limit, further clients wait in the backlog.
            let Ok(place) = Arc::clone(&places).acquire_owned().await else {
                break;
            };
            let (stream, peer) = listener.accept().await?;
            if self.config.bounded {
                self.receive(number, peer, stream).await;
                break;
            }
            let receiver = self.clone();
            tokio::spawn(async move {
                receiver.receive(number, peer, stream).await;
                drop(place);
            });
        }
        Ok(())
    }

    /// Receives until the connection ends or the split is dropped.
    async fn receive(&self, number: u64, peer: String, mut stream: Box<dyn Stream>) {
        let mut sent = self.events.send(Event::Opened(number, peer.clone())).await;
        while sent.is_ok() {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            match stream.read_buf(&mut chunk).await {
                Ok(0) => break,
                Ok(_) => {
                    chunk.shrink_to_fit();
                    sent = self.events.send(Event::Bytes(number, chunk)).await;
                    self.waker.wake();
                }
                Err(error) => {
                    tracing::info!(peer, error = %error, "connection of the socket source failed");
                    break;
                }
            }
        }
        let _ = self.events.send(Event::Closed(number)).await;
        self.waker.wake();
    }
}

#[derive(Debug)]
struct Connection {
    peer: String,
    reader: LineReader,
}

/// The single split, which covers all connections.
#[derive(Debug)]
struct Connections {
    decoding: Decoding,
    received: mpsc::Receiver<Event>,
    last_error: LastError,
    open: HashMap<u64, Connection>,
    /// The connection that may still have buffered lines.
    behind: Option<u64>,
    _background: Background,
}

impl Connections {
    /// Decodes lines of a connection. Returns true if more may be buffered.
    fn read_lines(&mut self, number: u64, lines_max: usize, intake: &mut ReadResult) -> bool {
        let Some(connection) = self.open.get_mut(&number) else {
            return false;
        };
        let peer = &connection.peer;
        match connection
            .reader
            .read(lines_max, |mark| format!("{peer}:{mark}"), intake)
        {
            Ok(more) => more,
            Err(decode_error) => {
                // Without a valid header, the connection's lines cannot be decoded.
                intake.rejected.push(Rejected::new(&decode_error, peer.clone(), b""));
                self.open.remove(&number);
                false
            }
        }
    }

    fn take(&mut self, event: Event, intake: &mut ReadResult) {
        match event {
            Event::Opened(number, peer) => {
                let reader = LineReader::new(&self.decoding);
                self.open.insert(number, Connection { peer, reader });
            }
            Event::Bytes(number, bytes) => {
                if let Some(connection) = self.open.get_mut(&number) {
                    intake.bytes += bytes.len() as u64;
                    connection.reader.lines.put(&bytes);
                    self.behind = Some(number);
                }
            }
            Event::Closed(number) => {
                if let Some(connection) = self.open.get_mut(&number) {
                    connection.reader.lines.end();
                }
                while self.read_lines(number, ROWS_MAX, intake) {}
                self.open.remove(&number);
            }
        }
    }
}

impl Split for Connections {
    fn read(&mut self, rows_max: usize, intake: &mut ReadResult) -> Result<Progress, ConnectError> {
        loop {
            if let Some(number) = self.behind
                && self.read_lines(number, rows_max, intake)
            {
                return Ok(Progress::More);
            }
            if let Some(number) = self.behind.take()
                && let Some(connection) = self.open.get_mut(&number)
            {
                connection.reader.lines.rest();
            }
            if intake.bytes >= BYTES_PER_READ {
                return Ok(Progress::More);
            }
            match self.received.try_recv() {
                Ok(event) => self.take(event, intake),
                Err(mpsc::error::TryRecvError::Disconnected) => return Ok(Progress::End),
                Err(mpsc::error::TryRecvError::Empty) => {
                    self.last_error.check()?;
                    return Ok(Progress::Waiting);
                }
            }
        }
    }

    /// A socket cannot be replayed, so it has no position.
    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}
