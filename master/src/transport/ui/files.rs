//! Files of tasks, for browsers that cannot reach the agents: this master asks the agent, and passes on what it says.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::unfold;
use http::{HeaderValue, StatusCode, header};
use proffer_http::client::{Request, Stream};
use proffer_pages::model::{AgentState, Task};
use proffer_pages::parts::Log;
use proffer_pages::{Extras, Model, links, text};
use proffer_proto::access::{PassRequest, Right};
use proffer_proto::v1::{FileInfo, TimeInfo};
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::{Site, live};

/// How long an agent may take to begin its answer.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// So much of the end of a file is on its page.
const END_BYTES: u64 = 64 << 10;
/// So much of what a task wrote is on the task's page.
const LINES: usize = 20;
const LINES_BYTES: u64 = 8 << 10;
/// What a task writes is sent at most four times a second, and no more at once than anybody can read.
const PACE: Duration = Duration::from_millis(250);
const PIECE_BYTES: usize = 64 << 10;
const BEAT: Duration = Duration::from_secs(2);
/// A folder, in the mode of a file.
const FOLDER: u32 = 0o040_000;

/// Streams of files that are open at a time.
static STREAMS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(64)));

/// The sandbox of a task at its agent.
struct Sandbox<'a> {
    site: &'a Site,
    task: &'a Task,
    address: &'a str,
}

/// A part of a file, as agents tell it.
#[derive(Debug, Deserialize)]
struct Part {
    offset: u64,
    data: String,
}

/// A file in a folder, as agents tell it.
#[derive(Debug, Deserialize)]
struct Entry {
    path: String,
    size: Option<u64>,
    mtime: Option<i64>,
    mode: String,
    uid: Option<String>,
}

impl<'a> Sandbox<'a> {
    fn of(site: &'a Site, model: &'a Model, framework: &str, id: &str) -> Result<Self, String> {
        let task = model.task(framework, id);
        let task = task.ok_or_else(|| "The task is forgotten.".to_owned())?;
        site.reader().may_read(model, task)?;
        let agent = task.agent.map(|at| &model.agents[at]);
        let agent = agent
            .ok_or_else(|| "The agent of the task is not there any more, and its files are gone with it.".to_owned())?;
        if agent.state == AgentState::NoAnswer || agent.address.is_empty() {
            let since = agent
                .since
                .map(|since| format!(" since {}", text::short_clock(since, model.at)));
            return Err(format!(
                "{} has not answered{}. Its files can be read again when it is back.",
                agent.host,
                since.unwrap_or_default()
            ));
        }
        Ok(Self {
            site,
            task,
            address: &agent.address,
        })
    }

    async fn request(&self, what: &str, path: &str, more: &str) -> Request {
        let path = match path {
            "" => self.task.sandbox(),
            path => format!("{}/{path}", self.task.sandbox()),
        };
        let address = format!("/files/{what}?path={}{more}", text::encoded(&path, ""));
        let request = Request::get(self.address, address).within(ANSWERS_WITHIN);
        let Task {
            id,
            agent_id,
            framework_id,
            executor,
            ..
        } = self.task;
        let asked = PassRequest {
            agent_id: agent_id.clone(),
            right: Some(Right::Read.into()),
            framework_id: Some(framework_id.clone()),
            executor_id: Some(executor.as_ref().unwrap_or(id).clone()),
        };
        self.site.agents.admit(&self.site.context.caller, request, asked).await
    }

    async fn ask<T: for<'de> Deserialize<'de>>(&self, what: &str, path: &str, more: &str) -> Result<T, String> {
        let answer = self.request(what, path, more).await.send().await;
        let answer = answer.map_err(|error| format!("The agent at {} does not answer: {error}.", self.address))?;
        if !answer.status.is_success() {
            return Err(answer.text());
        }
        answer.json().map_err(|error| error.to_string())
    }

    /// The last bytes of a file, from the beginning of a line on.
    async fn end(&self, path: &str, most: u64) -> Result<Log, String> {
        let size = self.ask::<Part>("read", path, "&offset=-1").await?.offset;
        // No further than where following goes on.
        let read = |from: u64| async move {
            let range = format!("&offset={from}&length={}", size.saturating_sub(from));
            self.ask::<Part>("read", path, &range).await
        };
        let mut from = size.saturating_sub(most);
        let mut part = read(from).await?;
        // Output that was removed reads as zeros, and the answer ends with them.
        if !part.data.is_empty() && part.data.bytes().all(|byte| byte == 0) {
            from += part.data.len() as u64;
            part = read(from).await?;
        }
        let whole_lines = match part.data.split_once('\n') {
            Some((_, rest)) if from > 0 => rest,
            _ => &part.data,
        };
        Ok(Log {
            text: text::written(whole_lines),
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
            name: path.to_owned(),
            download: format!("{}?download", links::file(&self.task.framework_id, &self.task.id, path)),
            grows: !self.task.state.is_terminal(),
        })
    }

    async fn list(&self, path: &str) -> Result<Vec<FileInfo>, String> {
        let files: Vec<Entry> = self.ask("browse", path, "").await?;
        let root = self.task.sandbox();
        let files = files.into_iter().map(|file| {
            let path = file.path.strip_prefix(&root).unwrap_or(&file.path);
            FileInfo {
                path: path.trim_start_matches('/').to_owned(),
                size: file.size,
                mtime: file.mtime.map(|seconds| TimeInfo {
                    nanoseconds: seconds.saturating_mul(1_000_000_000),
                }),
                mode: Some(if file.mode.starts_with('d') { FOLDER } else { 0 }),
                uid: file.uid,
                ..FileInfo::default()
            }
        });
        Ok(files.collect())
    }
}

/// Returns whether a task is visible, and the caller may read its files.
pub(super) fn is_readable(site: &Site, model: &Model, framework: &str, id: &str) -> bool {
    let task = model.task(framework, id);
    task.is_some_and(|task| site.reader().may_read(model, task).is_ok())
}

/// The last lines that a task wrote; of one that failed, those on standard error.
pub(super) async fn last_lines(site: &Site, model: &Model, framework: &str, id: &str) -> Option<Result<Log, String>> {
    let sandbox = match Sandbox::of(site, model, framework, id) {
        Ok(sandbox) => sandbox,
        Err(problem) => return Some(Err(problem)),
    };
    let cut = |mut log: Log| {
        let lines: Vec<&str> = log.text.trim_end().lines().collect();
        log.text = lines[lines.len().saturating_sub(LINES)..].join("\n");
        (log.before, log.grows) = (String::new(), false);
        log
    };
    if sandbox.task.state.is_terminal()
        && let Ok(log) = sandbox.end("stderr", LINES_BYTES).await.map(cut)
        && !log.text.is_empty()
    {
        return Some(Ok(log));
    }
    Some(sandbox.end("stdout", LINES_BYTES).await.map(cut))
}

/// A folder, or the end of a file.
pub(super) async fn look(site: &Site, model: &Model, framework: &str, id: &str, path: &str, extras: &mut Extras) {
    let sandbox = match Sandbox::of(site, model, framework, id) {
        Ok(sandbox) => sandbox,
        Err(problem) => {
            extras.files = Some(Err(problem));
            return;
        }
    };
    if path.is_empty() {
        extras.files = Some(sandbox.list("").await);
        return;
    }
    match sandbox.end(path, END_BYTES).await {
        Ok(log) => extras.log = Some(Ok(log)),
        // Folders cannot be read.
        Err(problem) => match sandbox.list(path).await {
            Ok(files) if !files.is_empty() => extras.files = Some(Ok(files)),
            _ => extras.log = Some(Err(problem)),
        },
    }
}

/// A whole file. Whatever it is, browsers keep it and do not show it.
pub(super) async fn download(site: &Site, model: &Model, framework: &str, id: &str, path: &str) -> Response {
    let refused = |status: StatusCode, text: String| (status, text).into_response();
    let sandbox = match Sandbox::of(site, model, framework, id) {
        Ok(sandbox) => sandbox,
        Err(problem) => return refused(StatusCode::NOT_FOUND, problem),
    };
    let Ok(place) = STREAMS.clone().try_acquire_owned() else {
        return refused(
            StatusCode::SERVICE_UNAVAILABLE,
            "Too many files are read at the moment; try again.".to_owned(),
        );
    };
    let stream = match sandbox.request("download", path, "").await.open().await {
        Ok(stream) if stream.status.is_success() => stream,
        Ok(stream) => return refused(stream.status, "The agent has no such file.".to_owned()),
        Err(error) => return refused(StatusCode::BAD_GATEWAY, format!("The agent does not answer: {error}.")),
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
    let pieces = unfold((stream, place), |(mut stream, place)| async {
        let piece = stream.next().await.transpose()?;
        Some((piece, (stream, place)))
    });
    (headers, Body::from_stream(pieces)).into_response()
}

/// What a task writes into a file, as events of a page.
pub(super) struct Following {
    stream: Stream,
    /// Where the next byte is in the file.
    at: u64,
    /// What was not sent yet.
    bytes: Vec<u8>,
    /// How much was dropped, because more came than anybody reads.
    passed: u64,
    has_ended: bool,
    sent: Instant,
    _place: OwnedSemaphorePermit,
}

/// Follows a file from a place on.
pub(super) async fn follow(
    site: &Site,
    model: &Model,
    framework: &str,
    id: &str,
    path: &str,
    from: u64,
) -> Result<Following, StatusCode> {
    if model.task(framework, id).is_some() && !is_readable(site, model, framework, id) {
        return Err(StatusCode::FORBIDDEN);
    }
    let Ok(sandbox) = Sandbox::of(site, model, framework, id) else {
        return Err(StatusCode::NOT_FOUND);
    };
    let Ok(place) = STREAMS.clone().try_acquire_owned() else {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    };
    let request = sandbox.request("follow", path, &format!("&offset={from}")).await;
    match request.open().await {
        Ok(stream) if stream.status.is_success() => Ok(Following {
            stream,
            at: from,
            bytes: Vec::new(),
            passed: 0,
            has_ended: false,
            sent: Instant::now(),
            _place: place,
        }),
        Ok(stream) => Err(stream.status),
        Err(_) => Err(StatusCode::BAD_GATEWAY),
    }
}

impl Following {
    /// What was written since the last event, or a sign of life. None where the agent is away: the browser asks again, for what it lacks.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        let begun = Instant::now();
        loop {
            let end = if self.bytes.is_empty() {
                begun + BEAT
            } else {
                self.sent + PACE
            };
            tokio::select! {
                biased;
                () = sleep_until(end) => break,
                piece = self.stream.next(), if !self.has_ended => match piece {
                    Ok(Some(piece)) => self.take(&piece),
                    Ok(None) => self.has_ended = true,
                    Err(_) => return None,
                },
            }
        }
        self.sent = Instant::now();
        let mut out = String::new();
        let written = self.written();
        if !written.is_empty() {
            proffer_pages::live::event(
                &mut out,
                "log",
                &format!("{}\n{written}", self.at - self.bytes.len() as u64),
            );
        }
        live::beat(&mut out);
        Some(out.into())
    }

    fn take(&mut self, piece: &[u8]) {
        self.at += piece.len() as u64;
        self.bytes.extend_from_slice(piece);
        let surplus = self.bytes.len().saturating_sub(PIECE_BYTES);
        self.passed += surplus as u64;
        self.bytes.drain(..surplus);
    }

    /// What can be shown of it. A letter of which a part is missing waits for the rest.
    fn written(&mut self) -> String {
        let whole = match std::str::from_utf8(&self.bytes) {
            Err(error) if error.error_len().is_none() && !self.has_ended => error.valid_up_to(),
            _ => self.bytes.len(),
        };
        let bytes: Vec<u8> = self.bytes.drain(..whole).collect();
        let written = text::written(&String::from_utf8_lossy(&bytes));
        match std::mem::take(&mut self.passed) {
            0 => written,
            passed => format!("\n… {} passed by …\n{written}", text::bytes(passed)),
        }
    }
}
