//! The HTTP sink: posts each batch, and retries until it gets a 2xx response.
//!
//! Delivery is at least once: rows are sent before their snapshot is committed, so a restart can repeat them. Request
//! headers let the receiver deduplicate; see `docs/streaming-connectors.md`.

use std::error::Error as _;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use proffer_errors::with_causes;

use super::client::{ClientConfig, HttpClient, ResponsePolicy, URL_SYNTAX, origin, parse_url};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::Background;
use crate::connect::outbox::{Outbox, OutboxReceiver, outbox};
use crate::connect::retry::retry;
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory};
use crate::format::{Encoder, Encoding, Records};
use crate::job_id;

/// The body of a response is read only so that its connection can be reused.
const RESPONSE_POLICY: ResponsePolicy = ResponsePolicy {
    statuses: &[],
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
        let url = parse_url(&without_user_info(options.required("url", URL_SYNTAX)?))?;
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
        };
        Ok(Box::new(HttpSink {
            encoder: self.encoding.encoder(),
            header: self.encoding.header_line(),
            outbox,
            epoch: context.restored.saturating_add(1),
            batch_number: 0,
            _background: Background::start("http", sender.run(outgoing))?,
        }))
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
    /// The header line that starts each body, or empty.
    header: Vec<u8>,
    outbox: Outbox<QueuedRequest>,
    epoch: u64,
    batch_number: u64,
    _background: Background,
}

#[derive(Debug)]
struct QueuedRequest {
    epoch: u64,
    batch_number: u64,
    body: Bytes,
}

impl Sink for HttpSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.outbox.push(|| {
            let mut records = Records::default();
            self.encoder.encode(batch, &mut records);
            self.batch_number += 1;
            QueuedRequest {
                epoch: self.epoch,
                batch_number: self.batch_number,
                body: [&self.header, records.bytes()].concat().into(),
            }
        })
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
}

impl RequestSender {
    async fn run(self, mut outgoing: OutboxReceiver<QueuedRequest>) {
        let describe_failure = || format!("failed to post to {}", origin(&self.url));
        while let Some(queued) = outgoing.next().await {
            let post = || {
                self.client
                    .send(self.request(&queued), RESPONSE_POLICY, describe_failure)
            };
            let on_error = |error: ConnectError| {
                let cause = error.source().map(with_causes).unwrap_or_default();
                outgoing.record_error(error.to_string(), &cause);
            };
            retry(post, on_error).await;
            outgoing.mark_delivered();
        }
    }

    fn request(&self, queued: &QueuedRequest) -> Request<Bytes> {
        let mut request = Request::new(queued.body.clone());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        let headers = request.headers_mut();
        headers.clone_from(&self.headers);
        headers.insert("proffer-epoch", queued.epoch.into());
        headers.insert("proffer-batch", queued.batch_number.into());
        request
    }
}
