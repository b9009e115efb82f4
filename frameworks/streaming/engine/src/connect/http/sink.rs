//! The HTTP sink: posts each batch, and retries until it gets a 2xx response. With dead letters, a batch whose content
//! is rejected is halved until the rejected rows are alone.
//!
//! Delivery is at least once: rows are sent before their snapshot is committed, so a restart can repeat them. Request
//! headers let the receiver deduplicate; see `docs/reference/streaming/connectors.md`.

use std::error::Error as _;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use parking_lot::Mutex;
use proffer_errors::with_causes;

use super::client::{ClientConfig, HttpClient, ResponsePolicy, origin, parse_url};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::Background;
use crate::connect::outbox::{Outbox, OutboxReceiver, outbox};
use crate::connect::retry::{Failure, retry};
use crate::connect::{ConnectError, OptionError, Options, Rejected, Sink, SinkContext, SinkFactory};
use crate::format::{DecodeError, Encoder, Encoding, Records};
use crate::job_id;
use crate::options::table;

/// The statuses that reject the rows of a request. Other ones, such as 401 and 404, would reject any row. The body of a
/// response is read only so that its connection can be reused.
const RESPONSE_POLICY: ResponsePolicy = ResponsePolicy {
    statuses: &[
        StatusCode::BAD_REQUEST,
        StatusCode::CONFLICT,
        StatusCode::PAYLOAD_TOO_LARGE,
        StatusCode::UNPROCESSABLE_ENTITY,
    ],
    body_bytes_max: 1 << 20,
};

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    url: Uri,
    client: ClientConfig,
    encoding: Encoding,
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let url = parse_url(&without_user_info(options.string(table::http::URL)?))?;
        Ok(SinkConfig {
            encoding: Encoding::parse_lines(schema, options)?,
            client: ClientConfig::parse(&url, options)?,
            url,
        })
    }
}

impl SinkFactory for SinkConfig {
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let (outbox, outgoing) = outbox();
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.encoding.media_type()));
        for (name, value) in [
            ("proffer-job", job_id::name(&context.job).to_owned()),
            ("proffer-job-id", context.job.clone()),
            ("proffer-sink", context.sink.clone()),
            ("proffer-worker", context.index.to_string()),
            ("proffer-attempt", context.attempt.to_string()),
            ("proffer-restored-epoch", context.restored.to_string()),
        ] {
            // Sink names may contain characters that are invalid in a header.
            let value = value.replace(|c| !matches!(c, ' '..='~'), "_");
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
        let sender = RequestSender {
            url: self.url,
            headers,
            client: self.client.open()?,
            header: self.encoding.header_line(),
            rejected: Arc::default(),
        };
        Ok(Box::new(HttpSink {
            encoder: self.encoding.encoder(),
            outbox,
            epoch: context.restored.saturating_add(1),
            has_dead_letters: false,
            rejected: Arc::clone(&sender.rejected),
            _background: Background::start("http", sender.run(outgoing))?,
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        self.client.probe(&self.url)
    }
}

/// Removes `user:password@` from a URL. The URL of a stored job may contain it, but the sink has never sent it.
fn without_user_info(url: String) -> String {
    let parsed: Option<Uri> = url.parse().ok();
    match parsed.and_then(|parsed| Some(parsed.authority()?.as_str().rsplit_once('@')?.0.to_owned())) {
        Some(user_info) => url.replacen(&format!("//{user_info}@"), "//", 1),
        None => url,
    }
}

/// Encodes batches, and queues them for the background thread.
#[derive(Debug)]
struct HttpSink {
    encoder: Box<dyn Encoder>,
    outbox: Outbox<QueuedBatch>,
    epoch: u64,
    has_dead_letters: bool,
    rejected: Arc<Mutex<Vec<Rejected>>>,
    _background: Background,
}

#[derive(Debug)]
struct QueuedBatch {
    epoch: u64,
    records: Records,
    has_dead_letters: bool,
}

impl Sink for HttpSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.outbox.push(|| {
            let mut records = Records::default();
            self.encoder.encode(batch, &mut records);
            QueuedBatch {
                epoch: self.epoch,
                records,
                has_dead_letters: self.has_dead_letters,
            }
        })
    }

    fn enable_dead_letters(&mut self) {
        self.has_dead_letters = true;
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected.lock())
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.outbox.check_delivered()?;
        self.epoch = epoch.saturating_add(1);
        Ok(None)
    }

    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}

/// The background task that sends the requests.
struct RequestSender {
    url: Uri,
    headers: HeaderMap,
    client: HttpClient,
    /// The header line that starts each body, or empty.
    header: Vec<u8>,
    rejected: Arc<Mutex<Vec<Rejected>>>,
}

impl RequestSender {
    async fn run(self, mut outgoing: OutboxReceiver<QueuedBatch>) {
        let mut batch_number = 0;
        while let Some(queued) = outgoing.next().await {
            let records: Vec<&[u8]> = queued.records.iter().collect();
            let mut parts = vec![&records[..]];
            while let Some(part) = parts.pop() {
                batch_number += 1;
                let lines = part.iter().flat_map(|record| {
                    [
                        record,
                        &b"
"[..],
                    ]
                });
                let body = Bytes::from([&self.header[..]].into_iter().chain(lines).collect::<Vec<_>>().concat());
                let post = || self.post(self.request(queued.epoch, batch_number, &body), queued.has_dead_letters);
                let on_error = |error: ConnectError| {
                    let cause = error.source().map(with_causes).unwrap_or_default();
                    outgoing.record_error(error.to_string(), &cause);
                };
                match (retry(post, on_error).await, part) {
                    (None, _) | (_, []) => {}
                    (Some(reason), [record]) => {
                        let rejected = Rejected::new(&DecodeError::new(reason), origin(&self.url), record);
                        self.rejected.lock().push(rejected);
                    }
                    (Some(_), _) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
                }
            }
            outgoing.mark_delivered();
        }
    }

    /// Returns the reason if the server rejects the rows, and they can become dead letters.
    async fn post(&self, request: Request<Bytes>, has_dead_letters: bool) -> Result<Option<String>, Failure> {
        let describe_failure = || format!("failed to post to {}", origin(&self.url));
        let status = self
            .client
            .send(request, RESPONSE_POLICY, describe_failure)
            .await?
            .status();
        match (!status.is_success()).then(|| format!("the server responded with {status}")) {
            Some(reason) if !has_dead_letters => {
                self.client.reset();
                Err(ConnectError::rejected_row(describe_failure(), origin(&self.url), reason).into())
            }
            reason => Ok(reason),
        }
    }

    fn request(&self, epoch: u64, batch_number: u64, body: &Bytes) -> Request<Bytes> {
        let mut request = Request::new(body.clone());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        let headers = request.headers_mut();
        headers.clone_from(&self.headers);
        headers.insert("proffer-epoch", epoch.into());
        headers.insert("proffer-batch", batch_number.into());
        request
    }
}
