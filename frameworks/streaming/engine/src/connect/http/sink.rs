//! Posts rows, batch by batch, until each was answered with a status of success.
//!
//! Rows are sent before a snapshot has them, so that after a restart those behind it come again. Headers say enough to throw
//! out what came before: see `docs/streaming-connectors.md`.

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
use crate::connect::outbox::{Outbox, Outgoing, outbox};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext};
use crate::format::{Encoder, Encoding, Records};
use crate::job_id;

const AGAIN_AFTER: Duration = Duration::from_millis(100);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(10);
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// What a sink over HTTP was asked for.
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
        let wrong = || OptionError::new("url", expected);
        let uri: Uri = url.parse().map_err(|_| wrong())?;
        if uri.scheme_str() != Some("http") {
            return Err(wrong());
        }
        let encoding = Encoding::parse_lines(schema, options)?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
        let authority = uri.authority().map(|authority| authority.as_str()).unwrap_or_default();
        headers.insert(HOST, HeaderValue::from_str(authority).map_err(|_| wrong())?);
        for (name, value) in options.prefixed("headers.") {
            let key = format!("headers.{name}");
            let parsed = (name.parse::<HeaderName>().ok(), value.parse::<HeaderValue>().ok());
            let (Some(name), Some(value)) = parsed else {
                return Err(OptionError::new(key, "a name and a value of a header of HTTP"));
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
            // Names of sinks may have letters that no header can.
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
        let poster = Poster {
            config: self,
            client: Client::new(Proxies::default(), None),
        };
        Ok(HttpSink {
            encoder,
            header,
            outbox,
            epoch: context.restored.saturating_add(1),
            number: 0,
            _background: Background::start("http", poster.run(outgoing))?,
        })
    }
}

/// The sink.
#[derive(Debug)]
pub(in crate::connect) struct HttpSink {
    encoder: Box<dyn Encoder>,
    /// Whether each request begins with the names of the columns.
    header: bool,
    outbox: Outbox<Parcel>,
    epoch: u64,
    number: u64,
    _background: Background,
}

/// What becomes a request.
#[derive(Debug)]
struct Parcel {
    epoch: u64,
    number: u64,
    body: Bytes,
}

impl Sink for HttpSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.outbox.give(|| {
            let mut records = Records::default();
            if self.header {
                self.encoder.header(&mut records);
            }
            self.encoder.encode(batch, &mut records);
            self.number += 1;
            Parcel {
                epoch: self.epoch,
                number: self.number,
                body: records.bytes().to_vec().into(),
            }
        })
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.outbox.settle()?;
        self.epoch = epoch.saturating_add(1);
        Ok(None)
    }

    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// What goes on in the thread beside the worker's.
struct Poster {
    config: SinkConfig,
    client: Client,
}

impl Poster {
    async fn run(self, mut outgoing: Outgoing<Parcel>) {
        while let Some(parcel) = outgoing.next().await {
            let mut again_after = AGAIN_AFTER;
            loop {
                let posted = timeout(ANSWER_MAX, self.post(&parcel)).await;
                let (why, later): (Failure, _) = match posted {
                    Ok(Ok(None)) => break,
                    Ok(Ok(Some((status, later)))) => (status.into(), later),
                    Ok(Err(error)) => (error, None),
                    Err(_) => ("no answer in time".into(), None),
                };
                outgoing.trouble(format!("cannot post to {}", self.config.uri), &why);
                tokio::time::sleep(later.unwrap_or(again_after)).await;
                again_after = (again_after * 2).min(AGAIN_AFTER_MAX);
            }
            outgoing.delivered();
        }
    }

    /// Posts, and returns what was answered if it was no success, with how long to wait where that was said.
    async fn post(&self, parcel: &Parcel) -> Result<Option<(String, Option<Duration>)>, Failure> {
        let mut request = Request::new(Full::new(parcel.body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.config.uri.clone();
        *request.headers_mut() = self.config.headers.clone();
        let headers = request.headers_mut();
        headers.insert("proffer-epoch", parcel.epoch.into());
        headers.insert("proffer-batch", parcel.number.into());
        let response = self.client.send(request, ANSWER_MAX).await?;
        let (status, later) = (response.status(), retry_after(&response));
        // The connection serves again when the answer was read.
        response.into_body().collect().await?;
        Ok((!status.is_success()).then(|| (format!("the answer was {status}"), later)))
    }
}

/// How long the server asks to be left alone: seconds, or until a date (RFC 9110, 10.2.3).
fn retry_after<T>(response: &Response<T>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()?,
    };
    Some(wait.clamp(AGAIN_AFTER, AGAIN_AFTER_MAX))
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
            // Nobody is asked again without a pause.
            ("0", Some(AGAIN_AFTER)),
            ("Sat, 01 Jan 2000 00:00:00 GMT", None),
            ("soon", None),
        ] {
            let response = Response::builder().header(RETRY_AFTER, text).body(()).unwrap();
            assert_eq!(retry_after(&response), expected, "{text}");
        }
    }
}
