//! An in-process S3 server with the subset of the protocol that snapshots use.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use tokio::runtime::Runtime;

type Objects = Arc<Mutex<BTreeMap<String, Bytes>>>;

pub(crate) const PLACE: &str = "s3://data/streams";

pub(crate) struct Bucket {
    objects: Objects,
    pub(crate) address: String,
}

impl Bucket {
    pub(crate) fn start(runtime: &Runtime) -> Bucket {
        let objects = Objects::default();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let router = Router::new().fallback(answer).with_state(Arc::clone(&objects));
        runtime.spawn(async move { axum::serve(listener, router).await });
        Bucket { objects, address }
    }

    /// The workers' environment for this bucket.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        environment(&format!("http://{}", self.address))
    }

    pub(crate) fn objects(&self) -> Vec<String> {
        self.objects.lock().unwrap().keys().cloned().collect()
    }
}

/// The workers' environment for a local endpoint.
pub(crate) fn environment(endpoint: &str) -> Vec<(String, String)> {
    let variables = [
        ("AWS_ENDPOINT", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "someone"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Moto's S3 server, if `PROFFER_PYTHON` names a Python that has it.
pub(crate) struct Moto {
    process: Child,
    answers: BufReader<ChildStdout>,
    pub(crate) endpoint: String,
}

impl Moto {
    pub(crate) fn start() -> Option<Moto> {
        let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
            proffer_skip::skip!("PROFFER_PYTHON names no Python with moto");
            return None;
        };
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/jobs/s3_server.py");
        let mut command = Command::new(python);
        command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut moto = Moto {
            answers: BufReader::new(process.stdout.take().unwrap()),
            process,
            endpoint: String::new(),
        };
        moto.endpoint = moto.answer();
        Some(moto)
    }

    fn answer(&mut self) -> String {
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "moto has ended");
        line.trim().to_owned()
    }

    pub(crate) fn objects(&mut self) -> Vec<String> {
        writeln!(self.process.stdin.as_mut().unwrap()).unwrap();
        serde_json::from_str(&self.answer()).unwrap()
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn answer(
    State(objects): State<Objects>,
    method: Method,
    uri: Uri,
    Query(query): Query<BTreeMap<String, String>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let signed = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    if !signed.is_some_and(|signed| signed.starts_with("AWS4-HMAC-SHA256 Credential=someone/")) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let Some(path) = uri.path().strip_prefix("/data") else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let key = path.trim_start_matches('/').to_owned();
    let mut objects = objects.lock().unwrap();
    match method {
        Method::GET if key.is_empty() => list(&objects, &query["prefix"]).into_response(),
        Method::GET => match objects.get(&key) {
            Some(object) => get(object, headers.get(header::RANGE).map(|range| range.to_str().unwrap())),
            None => StatusCode::NOT_FOUND.into_response(),
        },
        Method::PUT => {
            objects.insert(key, body);
            [(header::ETAG, "\"1\"")].into_response()
        }
        Method::DELETE => {
            objects.remove(&key);
            StatusCode::NO_CONTENT.into_response()
        }
        _ => StatusCode::NOT_IMPLEMENTED.into_response(),
    }
}

fn list(objects: &BTreeMap<String, Bytes>, prefix: &str) -> String {
    let found = objects.iter().filter(|(key, _)| key.starts_with(prefix));
    let contents: String = found
        .map(|(key, object)| {
            let size = object.len();
            format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            )
        })
        .collect();
    format!("<ListBucketResult>{contents}</ListBucketResult>")
}

fn get(object: &Bytes, range: Option<&str>) -> Response {
    let size = object.len();
    let told = [
        (header::ETAG, "\"1\""),
        (header::LAST_MODIFIED, "Thu, 01 Jan 2026 00:00:00 GMT"),
    ];
    let Some(range) = range else {
        return (told, object.clone()).into_response();
    };
    let (first, last) = range
        .strip_prefix("bytes=")
        .and_then(|range| range.split_once('-'))
        .unwrap();
    let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
    let content_range = [(header::CONTENT_RANGE, format!("bytes {first}-{last}/{size}"))];
    (
        StatusCode::PARTIAL_CONTENT,
        told,
        content_range,
        object.slice(first..=last),
    )
        .into_response()
}
