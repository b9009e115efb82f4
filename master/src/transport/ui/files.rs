//! Sandbox files in the web UI. The master proxies them from the agent, which browsers may not be able to reach.

use std::sync::LazyLock;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::unfold;
use http::{HeaderValue, StatusCode, header};
use proffer_http::client::{Request, Stream};
use proffer_master_core::SharedLimit;
use proffer_pages::components::Log;
use proffer_pages::model::Task;
use proffer_pages::output::{self, Decoder, Span};
use proffer_pages::{Extras, Model, history, links, text};
use proffer_proto::access::{PassRequest, Right};
use proffer_proto::internal::shares::limit_for_share;
use proffer_proto::v1::{FileInfo, TimeInfo};
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};

use super::stream_limit::{StreamLimit, StreamPermit};
use super::{UiState, live};

/// The timeout for the start of an agent's response.
pub(super) const AGENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a file's tail is shown.
const TAIL_BYTES: u64 = 64 << 10;
/// The size of the file's tail that is searched.
const SEARCH_BYTES: u64 = 8 << 20;
/// How many lines of output a task's page shows.
const OUTPUT_LINES: usize = 20;
const OUTPUT_BYTES: u64 = 8 << 10;
/// The minimum interval between updates of a followed file. Each update is also limited in size.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
const UPDATE_BYTES_MAX: usize = 64 << 10;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The directory bit of a file mode.
const DIRECTORY_MODE: u32 = 0o040_000;

/// Limits the concurrent file streams.
static STREAMS: LazyLock<StreamLimit> = LazyLock::new(|| {
    StreamLimit::new(SharedLimit {
        name: "the files that are open in the web UI",
        max: limit_for_share(64),
        remedy: "close other files, or wait for their downloads",
    })
});

/// A task's sandbox on its agent.
struct Sandbox<'a> {
    site: &'a UiState,
    task: &'a Task,
    address: &'a str,
}

/// An agent's response to `/files/read`.
#[derive(Debug, Deserialize)]
struct FileChunk {
    offset: u64,
    data: String,
}

/// An entry of an agent's response to `/files/browse`.
#[derive(Debug, Deserialize)]
struct Entry {
    path: String,
    size: Option<u64>,
    mtime: Option<i64>,
    mode: String,
    uid: Option<String>,
}

impl<'a> Sandbox<'a> {
    fn of(site: &'a UiState, model: &'a Model, task: &'a Task) -> Result<Self, String> {
        site.viewer().may_read(model, task)?;
        let address = history::sandbox_address(model, task)?;
        Ok(Self { site, task, address })
    }

    async fn request(&self, operation: &str, path: &str, extra_query: &str) -> Request {
        let path = match path {
            "" => self.task.sandbox(),
            path => format!("{}/{path}", self.task.sandbox()),
        };
        let address = format!("/files/{operation}?path={}{extra_query}", text::encoded(&path, ""));
        let request = Request::get(self.address, address).within(AGENT_TIMEOUT);
        let Task {
            id,
            agent_id,
            framework_id,
            executor,
            ..
        } = self.task;
        let pass_request = PassRequest {
            agent_id: agent_id.clone(),
            right: Some(Right::Read.into()),
            framework_id: Some(framework_id.clone()),
            executor_id: Some(executor.as_ref().unwrap_or(id).clone()),
        };
        self.site
            .agents
            .authorize(&self.site.context.caller, request, pass_request)
            .await
    }

    async fn get_json<T: for<'de> Deserialize<'de>>(
        &self,
        operation: &str,
        path: &str,
        extra_query: &str,
    ) -> Result<T, String> {
        let response = self.request(operation, path, extra_query).await.send().await;
        let response = response.map_err(|error| self.unreachable(&error))?;
        if !response.status.is_success() {
            return Err(response.text());
        }
        response.json().map_err(|error| error.to_string())
    }

    /// Reads the tail of a file, starting at a line boundary.
    async fn read_tail(&self, path: &str, bytes_max: u64) -> Result<Log, String> {
        let size = self.get_json::<FileChunk>("read", path, "&offset=-1").await?.offset;
        // Read only up to `size`, the offset at which the live updates of the page start.
        let read = |from: u64| async move {
            let range = format!("&offset={from}&length={}", size.saturating_sub(from));
            self.get_json::<FileChunk>("read", path, &range).await
        };
        let mut from = size.saturating_sub(bytes_max);
        let mut chunk = read(from).await?;
        // Rotated output reads as zeros, and the response ends with them.
        if !chunk.data.is_empty() && chunk.data.bytes().all(|byte| byte == 0) {
            from += chunk.data.len() as u64;
            chunk = read(from).await?;
        }
        let whole_lines = match chunk.data.split_once('\n') {
            Some((_, rest)) if from > 0 => rest,
            _ => &chunk.data,
        };
        Ok(Log {
            spans: Decoder::default().decode(whole_lines),
            end: size,
            before: if from > 0 {
                format!(
                    "The last {} of {}.",
                    text::bytes(size.saturating_sub(from)),
                    text::bytes(size)
                )
            } else {
                String::new()
            },
            may_grow: !self.task.has_finished(),
            ..self.log_of(path)
        })
    }

    /// Finds the lines that contain `needle` in the tail of a file.
    async fn search(&self, path: &str, needle: &str) -> Result<Log, String> {
        let size = self.get_json::<FileChunk>("read", path, "&offset=-1").await?.offset;
        let download = |from: u64| async move {
            let range = format!("&offset={from}&length={SEARCH_BYTES}");
            let request = self.request("download", path, &range).await;
            request.send().await.map_err(|error| self.unreachable(&error))
        };
        let mut response = download(size.saturating_sub(SEARCH_BYTES)).await?;
        // Log rotation has removed that offset. Offset 0 means the oldest byte that is retained.
        if response.status == StatusCode::GONE {
            response = download(0).await?;
        }
        if !response.status.is_success() {
            return Err(response.text());
        }
        let (searched, needle) = (response.body.len() as u64, needle.to_owned());
        let search = move || output::search(&String::from_utf8_lossy(&response.body), &needle);
        let matches = self.site.context.reader_permit().await.run(search).await;
        let matches = matches.map_err(|refusal| refusal.text)?;
        let mut note = text::pluralize(matches.total as u64, "matching line");
        if searched < size {
            note += &format!(" in the last {} of {}", text::bytes(searched), text::bytes(size));
        }
        if matches.shown < matches.total {
            note += &format!(". The last {} are shown", text::count(matches.shown as u64));
        }
        Ok(Log {
            spans: matches.spans,
            before: note + ".",
            ..self.log_of(path)
        })
    }

    fn log_of(&self, path: &str) -> Log {
        Log {
            name: path.to_owned(),
            download: format!("{}?download", links::file(&self.task.framework_id, &self.task.id, path)),
            ..Log::default()
        }
    }

    fn unreachable(&self, error: &dyn std::error::Error) -> String {
        format!("Failed to reach the agent at {}: {error}.", self.address)
    }

    async fn list(&self, path: &str) -> Result<Vec<FileInfo>, String> {
        let files: Vec<Entry> = self.get_json("browse", path, "").await?;
        let root = self.task.sandbox();
        let files = files.into_iter().map(|file| {
            let path = file.path.strip_prefix(&root).unwrap_or(&file.path);
            FileInfo {
                path: path.trim_start_matches('/').to_owned(),
                size: file.size,
                mtime: file.mtime.map(|seconds| TimeInfo {
                    nanoseconds: seconds.saturating_mul(1_000_000_000),
                }),
                mode: Some(if file.mode.starts_with('d') { DIRECTORY_MODE } else { 0 }),
                uid: file.uid,
                ..FileInfo::default()
            }
        });
        Ok(files.collect())
    }
}

/// Returns a task's last lines of output: standard error if it has terminated and wrote any, or else standard output.
pub(super) async fn last_lines(site: &UiState, model: &Model, task: &Task) -> Result<Log, String> {
    let sandbox = Sandbox::of(site, model, task)?;
    let last_lines_of = |mut log: Log| {
        log.spans = output::last_lines(&log.spans, OUTPUT_LINES);
        (log.before, log.may_grow) = (String::new(), false);
        log
    };
    if task.has_finished()
        && let Ok(log) = sandbox.read_tail("stderr", OUTPUT_BYTES).await.map(last_lines_of)
        && !log.spans.is_empty()
    {
        return Ok(log);
    }
    sandbox.read_tail("stdout", OUTPUT_BYTES).await.map(last_lines_of)
}

/// Returns a task's command line, if the caller may read it and its agent has recorded it.
pub(super) async fn command(site: &UiState, model: &Model, task: &Task) -> Option<String> {
    let sandbox = Sandbox::of(site, model, task).ok()?;
    let response: serde_json::Value = sandbox.get_json("command", "", "").await.ok()?;
    response["command"].as_str().map(str::to_owned)
}

/// Loads a directory listing, the tail of a file, or the lines of a file that contain `needle`.
pub(super) async fn load(site: &UiState, model: &Model, task: &Task, path: &str, needle: Option<&str>) -> Extras {
    let listing = |files| Extras {
        files: Some(files),
        ..Extras::default()
    };
    let sandbox = match Sandbox::of(site, model, task) {
        Ok(sandbox) => sandbox,
        Err(problem) => return listing(Err(problem)),
    };
    let log = match (path, needle) {
        ("", _) => return listing(sandbox.list("").await),
        (_, Some(needle)) => sandbox.search(path, needle).await,
        (_, None) => sandbox.read_tail(path, TAIL_BYTES).await,
    };
    // The path may be a directory.
    if log.is_err()
        && let Ok(files) = sandbox.list(path).await
        && !files.is_empty()
    {
        return listing(Ok(files));
    }
    Extras {
        log: Some(log),
        ..Extras::default()
    }
}

/// Streams a whole file as an attachment, so that browsers never render it.
pub(super) async fn download(site: &UiState, model: &Model, task: &Task, path: &str) -> Response {
    let sandbox = match Sandbox::of(site, model, task) {
        Ok(sandbox) => sandbox,
        Err(problem) => return (StatusCode::NOT_FOUND, problem).into_response(),
    };
    let permit = match STREAMS.open(&site.context) {
        Ok(permit) => permit,
        Err(refusal) => return refusal.into_response(),
    };
    let stream = match sandbox.request("download", path, "").await.open().await {
        Ok(stream) if stream.status.is_success() => stream,
        Ok(stream) => return (stream.status, "The agent has no such file in this task's sandbox.").into_response(),
        Err(error) => return (StatusCode::BAD_GATEWAY, format!("Failed to reach the agent: {error}.")).into_response(),
    };
    let name = path.rsplit('/').next().unwrap_or_default();
    let disposition = format!("attachment; filename*=UTF-8''{}", text::encoded(name, ""));
    let headers = [
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/octet-stream"),
        ),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
        (
            header::CONTENT_DISPOSITION,
            HeaderValue::from_str(&disposition).unwrap_or(HeaderValue::from_static("attachment")),
        ),
    ];
    let chunks = unfold((stream, permit), |(mut stream, permit)| async {
        let chunk = stream.next().await.transpose()?;
        Some((chunk, (stream, permit)))
    });
    (headers, Body::from_stream(chunks)).into_response()
}

/// A followed file, as a source of server-sent events.
pub(super) struct FileFollower {
    stream: Stream,
    /// The file offset of the next byte.
    offset: u64,
    /// The bytes not yet sent.
    bytes: Vec<u8>,
    /// The number of bytes skipped because output arrived too fast.
    skipped: u64,
    decoder: Decoder,
    has_ended: bool,
    last_sent: Instant,
    _permit: StreamPermit,
}

/// Starts following a file at an offset.
pub(super) async fn follow(
    site: &UiState,
    model: &Model,
    task: &Task,
    path: &str,
    from: u64,
) -> Result<FileFollower, StatusCode> {
    if site.viewer().may_read(model, task).is_err() {
        return Err(StatusCode::FORBIDDEN);
    }
    let sandbox = Sandbox::of(site, model, task).map_err(|_| StatusCode::NOT_FOUND)?;
    let permit = STREAMS.open(&site.context);
    let permit = permit.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    let request = sandbox.request("follow", path, &format!("&offset={from}")).await;
    match request.open().await {
        Ok(stream) if stream.status.is_success() => Ok(FileFollower {
            stream,
            offset: from,
            bytes: Vec::new(),
            skipped: 0,
            decoder: Decoder::default(),
            has_ended: false,
            last_sent: Instant::now(),
            _permit: permit,
        }),
        Ok(stream) => Err(stream.status),
        Err(_) => Err(StatusCode::BAD_GATEWAY),
    }
}

impl FileFollower {
    /// Returns the new output, or a heartbeat. Returns `None` if the agent fails; the browser then reconnects from its
    /// offset.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        let started = Instant::now();
        loop {
            let end = if self.bytes.is_empty() {
                started + HEARTBEAT_INTERVAL
            } else {
                self.last_sent + UPDATE_INTERVAL
            };
            tokio::select! {
                biased;
                () = sleep_until(end) => break,
                chunk = self.stream.next(), if !self.has_ended => match chunk {
                    Ok(Some(chunk)) => self.push(&chunk),
                    Ok(None) => self.has_ended = true,
                    Err(_) => return None,
                },
            }
        }
        self.last_sent = Instant::now();
        let mut out = String::new();
        let spans = self.take_spans();
        if !spans.is_empty() {
            let end = self.offset - self.bytes.len() as u64;
            proffer_pages::live::event(&mut out, "log", &format!("{end}\n{}", output::to_json(&spans)));
        }
        live::heartbeat(&mut out);
        Some(out.into())
    }

    fn push(&mut self, chunk: &[u8]) {
        self.offset += chunk.len() as u64;
        self.bytes.extend_from_slice(chunk);
        let surplus = self.bytes.len().saturating_sub(UPDATE_BYTES_MAX);
        self.skipped += surplus as u64;
        self.bytes.drain(..surplus);
    }

    /// Takes the displayable output. An incomplete UTF-8 character stays buffered.
    fn take_spans(&mut self) -> Vec<Span> {
        let complete = match std::str::from_utf8(&self.bytes) {
            Err(error) if error.error_len().is_none() && !self.has_ended => error.valid_up_to(),
            _ => self.bytes.len(),
        };
        let bytes: Vec<u8> = self.bytes.drain(..complete).collect();
        let mut spans = Vec::new();
        if self.skipped > 0 {
            let skipped = text::bytes(std::mem::take(&mut self.skipped));
            spans.push(Span::new("faint", &format!("\n… {skipped} skipped …\n")));
            self.decoder = Decoder::default();
        }
        spans.extend(self.decoder.decode(&String::from_utf8_lossy(&bytes)));
        spans
    }
}
