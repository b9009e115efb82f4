//! Reads lines from connections, which others make or which it makes itself.
//!
//! What was received goes through a queue of bounded size to the worker; while that is full nothing is read, and the other
//! side has to wait.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};

use crate::batch::ROWS_MAX;
use crate::connect::network::{Address, Background, Stream};
use crate::connect::{
    ConnectError, Discovered, Intake, OptionError, Options, Progress, Rejected, Source, SourceContext, Split, Waker,
};
use crate::format::{Columns, Decoding, LineReader};

const CHUNK_BYTES: usize = 64 << 10;
/// How many chunks wait for the worker at most.
const CHUNKS_MAX: usize = 32;
const TURN_BYTES: u64 = 1 << 20;
const CONNECTIONS_MAX: usize = 256;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);
const SPLIT: &str = "socket";

/// What a source of sockets was asked for.
#[derive(Debug, Clone)]
pub(in crate::connect) struct SourceConfig {
    address: Address,
    listen: bool,
    /// Whether it ends with the first connection.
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

/// The source. It has one split, so that one worker listens or connects.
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
        let trouble = Trouble::default();
        let receiver = Receiver {
            config: self.config.clone(),
            events,
            waker: self.waker.clone(),
            trouble: trouble.clone(),
        };
        Ok(Box::new(Connections {
            decoding: self.config.decoding.clone(),
            received,
            trouble,
            open: HashMap::new(),
            behind: None,
            _background: Background::start("socket", receiver.run())?,
        }))
    }
}

/// Why there is no connection.
#[derive(Debug, Clone, Default)]
struct Trouble(Arc<Mutex<Option<(String, io::Error)>>>);

impl Trouble {
    fn set(&self, trouble: Option<(String, io::Error)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    fn tell(&self) -> Result<(), ConnectError> {
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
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

/// What goes on in the thread beside the worker's.
#[derive(Clone)]
struct Receiver {
    config: SourceConfig,
    events: mpsc::Sender<Event>,
    waker: Waker,
    trouble: Trouble,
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
                    let verb = if self.config.listen { "listen at" } else { "connect to" };
                    self.trouble
                        .set(Some((format!("cannot {verb} {}", self.config.address), error)));
                    self.waker.wake();
                    (backoff * 2).min(RETRY_BACKOFF_MAX)
                }
            };
            tokio::time::sleep(backoff).await;
        }
    }

    async fn connect(&self, number: u64) -> io::Result<()> {
        let stream = self.config.address.connect().await?;
        self.trouble.set(None);
        self.receive(number, self.config.address.to_string(), stream).await;
        Ok(())
    }

    async fn listen(&self) -> io::Result<()> {
        let listener = self.config.address.listen().await?;
        self.trouble.set(None);
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        for number in 0.. {
            // Whoever comes when all places are taken waits.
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

    /// Receives until the connection ends, or nobody wants to know any more.
    async fn receive(&self, number: u64, peer: String, mut stream: Box<dyn Stream>) {
        let mut told = self.events.send(Event::Opened(number, peer.clone())).await;
        while told.is_ok() {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            match stream.read_buf(&mut chunk).await {
                Ok(0) => break,
                Ok(_) => {
                    chunk.shrink_to_fit();
                    told = self.events.send(Event::Bytes(number, chunk)).await;
                    self.waker.wake();
                }
                Err(error) => {
                    tracing::info!(peer, error = %error, "connection of a source broke");
                    break;
                }
            }
        }
        let _ = self.events.send(Event::Closed(number)).await;
        self.waker.wake();
    }
}

/// A connection whose lines are being read.
#[derive(Debug)]
struct Connection {
    peer: String,
    reader: LineReader,
}

/// The one split: all connections that there are.
#[derive(Debug)]
struct Connections {
    decoding: Decoding,
    received: mpsc::Receiver<Event>,
    trouble: Trouble,
    open: HashMap<u64, Connection>,
    /// The connection that may have more lines than the last read took.
    behind: Option<u64>,
    _background: Background,
}

impl Connections {
    /// Takes lines of a connection, and says whether there may be more.
    fn read_lines(&mut self, number: u64, lines_max: usize, intake: &mut Intake) -> bool {
        let Some(connection) = self.open.get_mut(&number) else {
            return false;
        };
        let peer = &connection.peer;
        match connection
            .reader
            .read(lines_max, |mark| format!("{peer}:{mark}"), intake)
        {
            Ok(more) => more,
            Err(unfit) => {
                // Nobody knows what its lines are.
                intake.rejected.push(Rejected::new(&unfit, peer.clone(), b""));
                self.open.remove(&number);
                false
            }
        }
    }

    fn take(&mut self, event: Event, intake: &mut Intake) {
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
    fn read(&mut self, rows_max: usize, intake: &mut Intake) -> Result<Progress, ConnectError> {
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
            if intake.bytes >= TURN_BYTES {
                return Ok(Progress::More);
            }
            match self.received.try_recv() {
                Ok(event) => self.take(event, intake),
                Err(mpsc::error::TryRecvError::Disconnected) => return Ok(Progress::End),
                Err(mpsc::error::TryRecvError::Empty) => {
                    self.trouble.tell()?;
                    return Ok(Progress::Waiting);
                }
            }
        }
    }

    /// There is none: what was read cannot be read again.
    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}
