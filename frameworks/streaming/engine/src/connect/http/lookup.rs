//! The HTTP backend of lookup tables: one request for each key, and a JSON object as the response.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};

use super::client::{ClientConfig, HttpClient, ResponsePolicy, origin};
use super::url_template::UrlTemplate;
use crate::batch::{RecordBatch, row_text};
use crate::connect::lookup::{Backend, BackendConfig, Limits, LookupColumns, LookupResult};
use crate::connect::retry::Failure;
use crate::connect::{ConnectError, OptionError, Options, ReadResult};
use crate::encoding::cells::{Cell, cells};
use crate::encoding::json_write;
use crate::encoding::text::Timestamps;
use crate::format::{Batcher, Decoding, Encoding, Records};
use crate::options::table;
use crate::read_result::DecodeError;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// The error statuses that concern one key, so that a retry would not help.
const NON_RETRIABLE_STATUSES: &[StatusCode] = &[
    StatusCode::BAD_REQUEST,
    StatusCode::NOT_FOUND,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::URI_TOO_LONG,
    StatusCode::UNPROCESSABLE_ENTITY,
];

#[derive(Debug)]
pub(in crate::connect) struct LookupConfig {
    client: ClientConfig,
    concurrency: usize,
    codec: Codec,
}

/// The encoding of requests and the decoding of responses.
#[derive(Debug)]
struct Codec {
    url: UrlTemplate,
    timestamps: Timestamps,
    /// The encoding of the key in a POST request. `None` for GET.
    body: Option<Encoding>,
    decoding: Decoding,
}

impl LookupConfig {
    pub(in crate::connect) fn parse(columns: &LookupColumns, options: &mut Options) -> Result<Self, OptionError> {
        let mut url = UrlTemplate::parse(&options.string(table::http::URL)?, &columns.keys)?;
        let is_post = options.string(table::lookup::METHOD)? == "POST";
        if !is_post {
            url.append_missing(&columns.keys);
        }
        options.choice(table::formats::FORMAT.name, &[("json", ())])?;
        // Requests and responses share the option `timestamps`.
        let timestamps = options.clone().text(table::formats::TIMESTAMPS.name);
        let mut key_options = Options::new(timestamps.map(|unit| ("timestamps".to_owned(), unit)));
        let body = Encoding::parse(&columns.keys, &mut key_options.clone())?;
        Ok(LookupConfig {
            client: ClientConfig::parse(&url.base, options)?,
            concurrency: options.value(table::lookup::CONCURRENCY)?,
            codec: Codec {
                url,
                timestamps: Timestamps::parse(&mut key_options)?,
                body: is_post.then_some(body),
                decoding: Decoding::parse(&columns.values, options)?,
            },
        })
    }
}

impl BackendConfig for LookupConfig {
    fn limits(&self) -> Limits {
        Limits {
            keys_per_request: 1,
            concurrency: self.concurrency,
        }
    }

    fn open(self: Box<Self>) -> Result<Arc<dyn Backend>, ConnectError> {
        Ok(Arc::new(HttpBackend {
            client: self.client.open()?,
            codec: self.codec,
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        self.client.probe(&self.codec.url.base)
    }
}

struct HttpBackend {
    client: HttpClient,
    codec: Codec,
}

impl Backend for HttpBackend {
    fn fetch<'a>(&'a self, keys: &'a RecordBatch) -> BoxFuture<'a, Result<LookupResult, Failure>> {
        Box::pin(async move {
            let request = match self.codec.request(keys) {
                Ok(request) => request,
                Err(error) => return Ok(rejected(keys, &error, b"")),
            };
            let policy = ResponsePolicy {
                statuses: NON_RETRIABLE_STATUSES,
                body_bytes_max: self.codec.decoding.record_bytes_max(),
            };
            let describe_failure = || {
                let key = row_text(keys, 0..keys.num_columns(), 0);
                format!("failed to look up {key} at {}", origin(&self.codec.url.base))
            };
            let response = self.client.send(request, policy, describe_failure).await?;
            Ok(self.codec.decode(keys, &response))
        })
    }
}

impl Codec {
    /// Builds the request for the only row of `key`.
    fn request(&self, key: &RecordBatch) -> Result<Request<Bytes>, DecodeError> {
        let texts: Vec<Vec<u8>> = cells(key).iter().map(|column| self.text(column.at(0))).collect();
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = self.url.expand(&texts)?;
        request.headers_mut().insert(ACCEPT, JSON);
        if let Some(encoding) = &self.body {
            let mut body = Records::default();
            encoding.encoder().encode(key, &mut body);
            *request.method_mut() = Method::POST;
            *request.body_mut() = Bytes::copy_from_slice(body.bytes());
            request.headers_mut().insert(CONTENT_TYPE, JSON);
        }
        Ok(request)
    }

    /// Formats a value as in JSON, without quotes and escapes.
    fn text(&self, cell: Cell<'_>) -> Vec<u8> {
        if let Cell::Text(text) = cell {
            return text.into();
        }
        let mut json = Vec::new();
        json_write::put(self.timestamps, cell, &mut json);
        json.retain(|byte| *byte != b'"');
        json
    }

    fn decode(&self, key: &RecordBatch, response: &Response<Vec<u8>>) -> LookupResult {
        let (status, body) = (response.status(), response.body());
        if [StatusCode::NOT_FOUND, StatusCode::NO_CONTENT].contains(&status) {
            return LookupResult::default();
        }
        if !status.is_success() {
            let error = DecodeError::new(format!("the server responded with {status}"));
            return rejected(key, &error, body);
        }
        let (mut batcher, mut result) = (Batcher::new(&self.decoding), ReadResult::default());
        batcher.record(body, String::new, &mut result);
        batcher.finish(&mut result);
        match result.rejected.pop() {
            Some(record) => rejected(key, &DecodeError::new(record.reason), body),
            None => LookupResult {
                batches: result.batches,
                positions: vec![0],
                rejected: Vec::new(),
            },
        }
    }
}

fn rejected(key: &RecordBatch, error: &DecodeError, record: &[u8]) -> LookupResult {
    let mut found = LookupResult::default();
    found.reject(key, 0, error, record);
    found
}
