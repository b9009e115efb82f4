//! The HTTP source: accepts records as the lines of POST requests. A request is acknowledged once it has been read or,
//! with the option `answer = 'committed'`, once its records are in a committed snapshot.
//!
//! The total size of queued requests is bounded. When the queue is full, a request waits for a while, and then gets 503
//! with `Retry-After`.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{ALLOW, CONTENT_ENCODING, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::connect::network::{Address, Background, LastError, Listener};
use crate::connect::{
    ConnectError, Discovered, OptionError, Options, Progress, ReadResult, Source, SourceContext, SourceFactory, Split,
    Waker,
};
use crate::format::{ArrayLines, Columns, Decoding, LinePosition, LineReader};
use crate::options::table;

const CONNECTIONS_MAX: usize = 1_024;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The timeout for receiving a request.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);
const KIB: usize = 1_024;

#[derive(Debug, Clone)]
pub(in crate::connect) struct SourceConfig {
    address: Address,
    decoding: Decoding,
    /// True if a request is acknowledged only when its records are in a committed snapshot.
    ack_on_commit: bool,
    body_bytes_max: usize,
    queue_bytes_max: usize,
    /// How long a request waits for queue space before it is rejected.
    queue_timeout: Duration,
}

impl SourceConfig {
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        let address = Address::from_options(options, table::http_source::ADDRESS)?;
        let body_bytes_max: usize = options.value(table::http_source::BODY_BYTES_MAX)?;
        let queue_bytes_max = body_bytes_max.max(options.value(table::http_source::QUEUE_BYTES_MAX)?);
        Ok(SourceConfig {
            address,
            ack_on_commit: options.string(table::http_source::ANSWER)? == "committed",
            body_bytes_max,
            queue_bytes_max,
            queue_timeout: Duration::from_millis(options.value(table::http_source::WAIT_MS)?),
            decoding: Decoding::parse_lines(columns, options)?,
        })
    }
}

impl SourceFactory for SourceConfig {
    fn open(self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        let (config, waker) = (*self, context.waker.clone());
        Ok(Box::new(HttpSource { config, waker }))
    }
}

/// The HTTP source. It has a single split (unit of input), so only one worker listens.
#[derive(Debug)]
struct HttpSource {
    config: SourceConfig,
    waker: Waker,
}

impl Source for HttpSource {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered::single("http"))
    }

    fn open(&mut self, _split: &str, _position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let (requests, received) = mpsc::unbounded_channel();
        let listen_error = LastError::default();
        let server = Arc::new(Server {
            capacity: Arc::new(Semaphore::new(self.config.queue_bytes_max.div_ceil(KIB))),
            config: self.config.clone(),
            requests,
            waker: self.waker.clone(),
            listen_error: listen_error.clone(),
        });
        Ok(Box::new(RequestSplit {
            config: self.config.clone(),
            received,
            listen_error,
            current: None,
            read: 0,
            unacknowledged: VecDeque::new(),
            _background: Background::start("http", server.run())?,
        }))
    }
}

#[derive(Debug)]
struct ReceivedRequest {
    body: Bytes,
    ack: oneshot::Sender<()>,
    /// The request's share of the queue capacity, which is released when the request has been decoded.
    capacity: OwnedSemaphorePermit,
}

/// The HTTP server, which runs on a background thread.
struct Server {
    config: SourceConfig,
    requests: mpsc::UnboundedSender<ReceivedRequest>,
    capacity: Arc<Semaphore>,
    waker: Waker,
    listen_error: LastError,
}

type HttpResponse = Response<Full<Bytes>>;

fn respond(status: StatusCode, text: &str) -> HttpResponse {
    let mut response = Response::new(Full::from(text.to_owned()));
    *response.status_mut() = status;
    response
}

fn respond_with_header(status: StatusCode, text: &str, header: HeaderName, value: &'static str) -> HttpResponse {
    let mut response = respond(status, text);
    response.headers_mut().insert(header, HeaderValue::from_static(value));
    response
}

impl Server {
    async fn run(self: Arc<Self>) {
        loop {
            let error = match self.config.address.listen().await {
                Ok(listener) => {
                    self.listen_error.clear();
                    self.waker.wake();
                    self.accept(&listener).await
                }
                Err(error) => error,
            };
            let message = format!("failed to listen on {}", self.config.address);
            self.listen_error.set(message, &error);
            self.waker.wake();
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Serves connections until `accept` fails.
    async fn accept(self: &Arc<Self>, listener: &Listener) -> io::Error {
        let connection_limit = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = Arc::clone(&connection_limit).acquire_owned().await;
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => return error,
            };
            let server = Arc::clone(self);
            tokio::spawn(async move {
                let service = service_fn(|request| {
                    let server = Arc::clone(&server);
                    async move { Ok::<_, Infallible>(server.handle(request).await) }
                });
                let served = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(RECEIVE_TIMEOUT)
                    .serve_connection(TokioIo::new(stream), service);
                if let Err(error) = served.await {
                    tracing::debug!(peer, error = %error, "connection to the HTTP source failed");
                }
                drop(permit);
            });
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> HttpResponse {
        if !matches!(*request.method(), Method::POST | Method::PUT) {
            return respond_with_header(
                StatusCode::METHOD_NOT_ALLOWED,
                "use POST or PUT to send records\n",
                ALLOW,
                "POST, PUT",
            );
        }
        if request.headers().contains_key(CONTENT_ENCODING) {
            return respond(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "Content-Encoding is not supported: send the records uncompressed\n",
            );
        }
        let bytes_max = self.config.body_bytes_max;
        let too_large = || {
            respond(
                StatusCode::PAYLOAD_TOO_LARGE,
                &format!("the request body exceeds the limit of {bytes_max} bytes\n"),
            )
        };
        let size = request.body().size_hint();
        if size.lower() > bytes_max as u64 {
            return too_large();
        }
        let size = size.upper().and_then(|size| usize::try_from(size).ok());
        let size_kib = size.unwrap_or(bytes_max).min(bytes_max).div_ceil(KIB) as u32;
        let capacity = Arc::clone(&self.capacity).acquire_many_owned(size_kib);
        let Ok(Ok(capacity)) = timeout(self.config.queue_timeout, capacity).await else {
            let text = "the source's queue is full: retry later\n";
            return respond_with_header(StatusCode::SERVICE_UNAVAILABLE, text, RETRY_AFTER, "1");
        };
        let body = Limited::new(request.into_body(), bytes_max).collect();
        let body = match timeout(RECEIVE_TIMEOUT, body).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return too_large(),
            Ok(Err(error)) => return respond(StatusCode::BAD_REQUEST, &format!("{error}\n")),
            Err(_) => {
                let text = "timed out while receiving the request body\n";
                return respond(StatusCode::REQUEST_TIMEOUT, text);
            }
        };
        let (ack, acknowledged) = oneshot::channel();
        let sent = self.requests.send(ReceivedRequest { body, ack, capacity }).is_ok();
        self.waker.wake();
        match sent && acknowledged.await.is_ok() {
            true => respond(StatusCode::OK, ""),
            false => respond(StatusCode::SERVICE_UNAVAILABLE, "the job has stopped\n"),
        }
    }
}

/// A request that is being decoded.
#[derive(Debug)]
struct OpenRequest {
    reader: LineReader,
    ack: oneshot::Sender<()>,
    capacity: OwnedSemaphorePermit,
    /// True if it contained any record.
    has_records: bool,
}

/// The single split of all requests. Its position is the number of requests read.
#[derive(Debug)]
struct RequestSplit {
    config: SourceConfig,
    received: mpsc::UnboundedReceiver<ReceivedRequest>,
    listen_error: LastError,
    current: Option<OpenRequest>,
    read: u64,
    /// The requests that wait for a commit, with their numbers.
    unacknowledged: VecDeque<(u64, oneshot::Sender<()>)>,
    _background: Background,
}

impl RequestSplit {
    /// Returns the partly read request, or starts the next one.
    fn next(&mut self, result: &mut ReadResult) -> Option<OpenRequest> {
        if let Some(current) = self.current.take() {
            return Some(current);
        }
        let ReceivedRequest { body, ack, capacity } = self.received.try_recv().ok()?;
        result.bytes += body.len() as u64;
        let mut reader = LineReader::new(&self.config.decoding);
        match self.config.decoding.is_array(&body) {
            true => {
                reader.lines.seek(LinePosition {
                    newlines: None,
                    ..LinePosition::BEGINNING
                });
                reader.lines.put(&array_lines(&body));
            }
            false => reader.lines.put(&body),
        }
        reader.lines.end();
        Some(OpenRequest {
            reader,
            ack,
            capacity,
            has_records: false,
        })
    }

    fn finish(&mut self, current: OpenRequest) {
        drop(current.capacity);
        self.read += 1;
        if self.config.ack_on_commit && current.has_records {
            self.unacknowledged.push_back((self.read, current.ack));
        } else {
            let _ = current.ack.send(());
        }
    }
}

/// Converts a JSON array to lines. Returns the body unchanged if the array is not closed.
fn array_lines(body: &Bytes) -> Cow<'_, [u8]> {
    let mut lines = Vec::with_capacity(body.len());
    match ArrayLines::new(&**body).read_to_end(&mut lines) {
        Ok(_) => Cow::Owned(lines),
        Err(_) => Cow::Borrowed(body),
    }
}

impl Split for RequestSplit {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        let before = (result.batches.len(), result.rejected.len());
        let Some(mut current) = self.next(result) else {
            return self.listen_error.check().map(|()| Progress::Waiting);
        };
        let number = self.read + 1;
        let location = |position| format!("request {number}:{position}");
        let more = current
            .reader
            .read(rows_max, location, result)
            .unwrap_or_else(|decode_error| {
                // Without a valid header, the whole request is rejected.
                result.reject(
                    &decode_error,
                    location(LinePosition::BEGINNING),
                    current.reader.lines.partial(),
                );
                false
            });
        current.has_records |= before != (result.batches.len(), result.rejected.len());
        if more && !current.reader.lines.partial().is_empty() {
            self.current = Some(current);
        } else {
            self.finish(current);
        }
        Ok(Progress::More)
    }

    /// The queued requests are still read, and later ones get 503.
    fn drain(&mut self) {
        self.received.close();
    }

    fn position(&self) -> Vec<u8> {
        self.read.to_le_bytes().to_vec()
    }

    fn committed(&mut self, position: &[u8]) {
        let Ok(read) = position.try_into().map(u64::from_le_bytes) else {
            return;
        };
        while let Some((_, ack)) = self.unacknowledged.pop_front_if(|(number, _)| *number <= read) {
            let _ = ack.send(());
        }
    }
}
