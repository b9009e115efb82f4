//! The HTTP sink: posts each batch, and retries until it gets a 2xx response.
//!
//! Delivery is at least once: rows are sent before their snapshot is committed, so a restart can repeat them. Request
//! headers let the receiver deduplicate; see `docs/streaming-connectors.md`.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, Response, Uri};
use proffer_http::pool::Client;
use proffer_http::proxy::Proxies;
use tokio::time::timeout;

use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::Background;
use crate::connect::outbox::{Outbox, OutboxReceiver, outbox};
use crate::connect::{BoxError, ConnectError, OptionError, Options, Sink, SinkContext};
use crate::format::{Encoder, Encoding, Records};
use crate::job_id;

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    uri: Uri,
    headers: HeaderMap,
    encoding: Encoding,
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let expected = "http://HOST:PORT/PATH";
        let url = options.required("url", expected)?;
        let invalid_url = || OptionError::new("url", expected);
        let uri: Uri = url.parse().map_err(|_| invalid_url())?;
        if uri.scheme_str() != Some("http") {
            return Err(invalid_url());
        }
        let encoding = Encoding::parse_lines(schema, options)?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
        let authority = uri.authority().map(|authority| authority.as_str()).unwrap_or_default();
        headers.insert(HOST, HeaderValue::from_str(authority).map_err(|_| invalid_url())?);
        for (name, value) in options.prefixed("headers.") {
            let key = format!("headers.{name}");
            let parsed = (name.parse::<HeaderName>().ok(), value.parse::<HeaderValue>().ok());
            let (Some(name), Some(value)) = parsed else {
                return Err(OptionError::new(key, "a valid HTTP header name and value"));
            };
            headers.insert(name, value);
        }
        Ok(SinkConfig { uri, headers, encoding })
    }

    pub(in crate::connect) fn open(mut self, context: &SinkContext) -> Result<HttpSink, ConnectError> {
        let (outbox, outgoing) = outbox();
        for (name, value) in [
            ("proffer-job", job_id::name(&context.job).to_owned()),
            ("proffer-job-id", context.job.clone()),
            ("proffer-sink", context.sink.clone()),
            ("proffer-worker", context.index.to_string()),
            ("proffer-attempt", context.attempt.to_string()),
            ("proffer-restored-epoch", context.restored.to_string()),
        ] {
            // Sink names may contain characters that are invalid in a header.
            let value: String = value
                .chars()
                .map(|c| if matches!(c, ' '..='~') { c } else { '_' })
                .collect();
            if let Ok(value) = HeaderValue::from_str(&value) {
                self.headers.insert(HeaderName::from_static(name), value);
            }
        }
        let encoder = self.encoding.encoder();
        let header = self.encoding.has_header();
        let sender = RequestSender {
            config: self,
            client: Client::new(Proxies::default(), None),
        };
        Ok(HttpSink {
            encoder,
            header,
            outbox,
            epoch: context.restored.saturating_add(1),
            batch_number: 0,
            _background: Background::start("http", sender.run(outgoing))?,
        })
    }
}

/// Encodes batches, and queues them for the background thread.
#[derive(Debug)]
pub(in crate::connect) struct HttpSink {
    encoder: Box<dyn Encoder>,
    /// True if each body starts with a header line.
    header: bool,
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
            if self.header {
                self.encoder.header(&mut records);
            }
            self.encoder.encode(batch, &mut records);
            self.batch_number += 1;
            QueuedRequest {
                epoch: self.epoch,
                batch_number: self.batch_number,
                body: records.bytes().to_vec().into(),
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
    config: SinkConfig,
    client: Client,
}

impl RequestSender {
    async fn run(mut self, mut outgoing: OutboxReceiver<QueuedRequest>) {
        while let Some(queued) = outgoing.next().await {
            let mut backoff = RETRY_BACKOFF;
            loop {
                let posted = timeout(RESPONSE_TIMEOUT, self.post(&queued)).await;
                let (cause, retry_delay): (BoxError, _) = match posted {
                    Ok(Ok(None)) => break,
                    Ok(Ok(Some((status, retry_delay)))) => (status.into(), retry_delay),
                    Ok(Err(error)) => (error, None),
                    Err(_) => ("the request timed out".into(), None),
                };
                // Retry on a new connection, which may reach another server behind the same address.
                self.client = Client::new(Proxies::default(), None);
                outgoing.record_error(format!("failed to post to {}", self.config.uri), &cause);
                tokio::time::sleep(retry_delay.unwrap_or(backoff)).await;
                backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
            }
            outgoing.delivered();
        }
    }

    /// Sends one request. For a non-2xx response, returns the error text and the `Retry-After` delay.
    async fn post(&self, queued: &QueuedRequest) -> Result<Option<(String, Option<Duration>)>, BoxError> {
        let mut request = Request::new(Full::new(queued.body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.config.uri.clone();
        *request.headers_mut() = self.config.headers.clone();
        let headers = request.headers_mut();
        headers.insert("proffer-epoch", queued.epoch.into());
        headers.insert("proffer-batch", queued.batch_number.into());
        let response = self.client.send(request, RESPONSE_TIMEOUT).await?;
        let (status, retry_delay) = (response.status(), retry_after(&response));
        // Read the body, so that the connection can be reused.
        response.into_body().collect().await?;
        Ok((!status.is_success()).then(|| (format!("the server responded with {status}"), retry_delay)))
    }
}

/// The `Retry-After` delay, given in seconds or as a date (RFC 9110, 10.2.3).
fn retry_after<T>(response: &Response<T>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()?,
    };
    Some(wait.clamp(RETRY_BACKOFF, RETRY_BACKOFF_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_respected_up_to_ten_seconds() {
        let ten = Some(Duration::from_secs(10));
        for (text, expected) in [
            ("3", Some(Duration::from_secs(3))),
            ("11", ten),
            ("Fri, 01 Jan 2100 00:00:00 GMT", ten),
            // There is always a minimum delay.
            ("0", Some(RETRY_BACKOFF)),
            ("Sat, 01 Jan 2000 00:00:00 GMT", None),
            ("soon", None),
        ] {
            let response = Response::builder().header(RETRY_AFTER, text).body(()).unwrap();
            assert_eq!(retry_after(&response), expected, "{text}");
        }
    }
}
