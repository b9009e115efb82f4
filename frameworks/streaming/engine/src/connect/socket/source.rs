//! The socket source, which reads lines from inbound or outbound connections.
//!
//! Received data reaches the worker through a bounded queue. While it is full, reading stops, which applies
//! backpressure to the peer.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use proffer_units::backoff::Backoff;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};

use crate::batch::ROWS_MAX;
use crate::connect::network::{Address, Background, LastError, Stream};
use crate::connect::{
    ConnectError, Discovered, OptionError, Options, Progress, ReadResult, Source, SourceContext, SourceFactory, Split,
    Waker,
};
use crate::format::{Columns, Decoding, LineReader};
use crate::options::table;

const CHUNK_BYTES: usize = 64 << 10;
/// The capacity of the queue, in chunks.
const CHUNKS_MAX: usize = 32;
const BYTES_PER_READ: u64 = 1 << 20;
/// The most that a drain reads. It covers the queue, and Linux's buffers at both ends of a connection.
const DRAIN_BYTES_MAX: usize = 16 << 20;
const CONNECTIONS_MAX: usize = 256;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(in crate::connect) struct SourceConfig {
    address: Address,
    listen: bool,
    /// True if the source ends when its first connection closes.
    bounded: bool,
    decoding: Decoding,
}

impl SourceConfig {
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        Ok(SourceConfig {
            address: Address::from_options(options, table::socket_source::ADDRESS)?,
            listen: options.value(table::socket_source::LISTEN)?,
            bounded: options.value(table::socket_source::BOUNDED)?,
            decoding: Decoding::parse_lines(columns, options)?,
        })
    }
}

impl SourceFactory for SourceConfig {
    fn open(self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        let (config, waker) = (*self, context.waker.clone());
        Ok(Box::new(SocketSource { config, waker }))
    }
}

/// The socket source. It has a single split (unit of input), so only one worker listens or connects.
#[derive(Debug)]
struct SocketSource {
    config: SourceConfig,
    waker: Waker,
}

impl Source for SocketSource {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered::single("socket"))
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
            buffered_connection: None,
            drained_bytes: None,
            _background: Background::start("socket", receiver.run())?,
        }))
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
        let mut backoff = Backoff::doubling(RETRY_BACKOFF, RETRY_BACKOFF_MAX);
        for connection in 0.. {
            let outcome = match self.config.listen {
                true => self.listen().await,
                false => self.connect(connection).await,
            };
            match outcome {
                Ok(()) if self.config.bounded => return,
                Ok(()) => backoff.reset(),
                Err(error) => {
                    let verb = if self.config.listen { "listen on" } else { "connect to" };
                    let message = format!("failed to {verb} {}", self.config.address);
                    self.last_error.set(message, &error);
                    self.waker.wake();
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn connect(&self, id: u64) -> io::Result<()> {
        let stream = self.config.address.connect().await?;
        self.last_error.clear();
        self.receive(id, self.config.address.to_string(), stream).await;
        Ok(())
    }

    async fn listen(&self) -> io::Result<()> {
        let listener = self.config.address.listen().await?;
        self.last_error.clear();
        let connection_limit = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        for id in 0.. {
            // At the connection limit, further clients wait in the backlog.
            let Ok(permit) = Arc::clone(&connection_limit).acquire_owned().await else {
                break;
            };
            let (stream, peer) = listener.accept().await?;
            if self.config.bounded {
                self.receive(id, peer, stream).await;
                break;
            }
            let receiver = self.clone();
            tokio::spawn(async move {
                receiver.receive(id, peer, stream).await;
                drop(permit);
            });
        }
        Ok(())
    }

    /// Receives until the connection ends or the split is dropped.
    async fn receive(&self, id: u64, peer: String, mut stream: Box<dyn Stream>) {
        let mut sent = self.events.send(Event::Opened(id, peer.clone())).await;
        while sent.is_ok() {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            match stream.read_buf(&mut chunk).await {
                Ok(0) => break,
                Ok(_) => {
                    chunk.shrink_to_fit();
                    sent = self.events.send(Event::Bytes(id, chunk)).await;
                    self.waker.wake();
                }
                Err(error) => {
                    tracing::info!(peer, error = %error, "connection of the socket source failed");
                    break;
                }
            }
        }
        let _ = self.events.send(Event::Closed(id)).await;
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
    buffered_connection: Option<u64>,
    /// The bytes that were read since a drain began.
    drained_bytes: Option<usize>,
    _background: Background,
}

impl Connections {
    /// Decodes lines of a connection. Returns true if more may be buffered.
    fn read_lines(&mut self, id: u64, lines_max: usize, result: &mut ReadResult) -> bool {
        let Some(connection) = self.open.get_mut(&id) else {
            return false;
        };
        let peer = &connection.peer;
        let location = |position| format!("{peer}:{position}");
        match connection.reader.read(lines_max, location, result) {
            Ok(more) => more,
            Err(decode_error) => {
                // Without a valid header, the connection's lines cannot be decoded.
                result.reject(&decode_error, peer.clone(), b"");
                self.open.remove(&id);
                false
            }
        }
    }

    fn handle_event(&mut self, event: Event, result: &mut ReadResult) {
        match event {
            Event::Opened(id, peer) => {
                let reader = LineReader::new(&self.decoding);
                self.open.insert(id, Connection { peer, reader });
            }
            Event::Bytes(id, bytes) => {
                self.drained_bytes = self.drained_bytes.map(|count| count + bytes.len());
                if let Some(connection) = self.open.get_mut(&id) {
                    result.bytes += bytes.len() as u64;
                    connection.reader.lines.put(&bytes);
                    self.buffered_connection = Some(id);
                }
            }
            Event::Closed(id) => {
                if let Some(connection) = self.open.get_mut(&id) {
                    connection.reader.lines.end();
                }
                while self.read_lines(id, ROWS_MAX, result) {}
                self.open.remove(&id);
            }
        }
    }
}

impl Split for Connections {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        loop {
            if let Some(id) = self.buffered_connection
                && self.read_lines(id, rows_max, result)
            {
                return Ok(Progress::More);
            }
            if let Some(id) = self.buffered_connection.take()
                && let Some(connection) = self.open.get_mut(&id)
            {
                connection.reader.lines.shrink_buffer();
            }
            if self.drained_bytes >= Some(DRAIN_BYTES_MAX) {
                tracing::warn!("the drain of a socket source has reached its limit while data still arrives");
                return Ok(Progress::Waiting);
            }
            if result.bytes >= BYTES_PER_READ {
                return Ok(Progress::More);
            }
            match self.received.try_recv() {
                Ok(event) => self.handle_event(event, result),
                Err(mpsc::error::TryRecvError::Disconnected) => return Ok(Progress::End),
                Err(mpsc::error::TryRecvError::Empty) => {
                    self.last_error.check()?;
                    return Ok(Progress::Waiting);
                }
            }
        }
    }

    fn drain(&mut self) {
        self.drained_bytes = Some(0);
    }

    /// A socket cannot be replayed, so it has no position.
    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}
