//! The endpoints that export, import and verify a persistent volume, which the query parameters `role` and `id` name.
//!
//! Each request holds a lease, so no task starts on the volume meanwhile. The lease is released before the response
//! completes, so the caller's next request finds the volume free. A transfer runs on a thread of its own, because it may
//! take hours and the blocking pool also launches tasks.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::{Extension, Json};
use futures_util::StreamExt as _;
use proffer_units::format_duration;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::authorization::CallerPermissions;
use super::{Api, Reply, acquire, error_response};
use crate::api::volume_archive::{self as archive, END_MARKER, Import, Imported};
use crate::launch::persistent_volumes::{LeaseError, Purpose, VolumeAccess, VolumeLease};
use crate::shares::{Permit, team};

const CHUNK_BYTES: usize = 256 << 10;
/// The time after which a caller that sends or reads nothing loses its lease.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that a request waits for a task or a transfer that has just stopped to release the volume.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

type Chunk = io::Result<Bytes>;

#[derive(Debug, serde::Deserialize)]
pub(super) struct QueryParameters {
    role: String,
    id: String,
    /// Allows an import to delete the volume's data.
    #[serde(default)]
    replace: bool,
}

impl QueryParameters {
    /// Returns the volume's name in a scoped token, or `None` if the id would make that ambiguous.
    pub(super) fn scope(&self) -> Option<String> {
        (!self.id.contains('/')).then(|| format!("{}/{}", self.role, self.id))
    }
}

/// Streams the archive. Its length is announced, so that any HTTP client notices a truncation.
pub(super) async fn export(
    State(api): State<Api>,
    Extension(permissions): Extension<CallerPermissions>,
    Query(volume): Query<QueryParameters>,
) -> Reply {
    let permit = admit(&api, &permissions, &volume);
    let (sender, mut chunks) = mpsc::channel(1);
    let length = on_thread(permit, move |reply| {
        let opened = lease(&api, &volume, Purpose::Export).and_then(|lease| {
            let length = archive::entries_bytes(lease.path());
            Ok((length.map_err(|error| failure("read", &volume, &error))?, lease))
        });
        let (length, lease) = match opened {
            Ok(opened) => opened,
            Err(status) => return drop(reply.send(Err(status))),
        };
        let _ = reply.send(Ok(length + END_MARKER.len() as u64));
        let written = write_entries(&lease, length, &sender);
        drop(lease);
        match &written {
            Ok(()) => tracing::info!(role = volume.role, volume_id = volume.id, "exported a volume"),
            Err(error) => drop(failure("export", &volume, error)),
        }
        let _ = sender.blocking_send(written.map(|()| Bytes::from_static(&END_MARKER)));
    });
    let length = length.await.map_err(error_response)?;
    let (body_sender, body) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(chunk) = chunks.recv().await
            && body_sender.send_timeout(chunk, STALL_TIMEOUT).await.is_ok()
        {}
    });
    let headers = [
        (header::CONTENT_TYPE, "application/x-tar".to_owned()),
        (header::CONTENT_LENGTH, length.to_string()),
    ];
    Ok((headers, Body::from_stream(ReceiverStream::new(body))).into_response())
}

fn write_entries(lease: &VolumeLease, remaining: u64, chunks: &mpsc::Sender<Chunk>) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(CHUNK_BYTES, BodyWriter { chunks, remaining });
    archive::write_entries(lease.path(), &mut output)?;
    output.flush()?;
    match output.get_ref().remaining {
        0 => Ok(()),
        _ => Err(changed()),
    }
}

/// Replaces the volume's contents with the archive in the body. Responds once they are durable.
pub(super) async fn import(
    State(api): State<Api>,
    Extension(permissions): Extension<CallerPermissions>,
    Query(volume): Query<QueryParameters>,
    body: Body,
) -> Reply {
    let permit = admit(&api, &permissions, &volume);
    let (sender, chunks) = mpsc::channel(4);
    let imported = on_thread(permit, move |reply| {
        let current = io::Cursor::default();
        let _ = reply.send(import_from(&api, &volume, BodyReader { chunks, current }));
    });
    let mut body = body.into_data_stream();
    let forward = async {
        while let Some(chunk) = next_chunk(&mut body).await
            && sender.send(chunk).await.is_ok()
        {}
        drop(sender);
        std::future::pending().await
    };
    let imported = tokio::select! {
        imported = imported => imported,
        never = forward => never,
    };
    // Closing a connection with unread data resets it, and the caller would miss the reason for a failure.
    tokio::spawn(async move { while let Some(Ok(_)) = next_chunk(&mut body).await {} });
    Ok(Json(imported.map_err(error_response)?).into_response())
}

async fn next_chunk(body: &mut axum::body::BodyDataStream) -> Option<Chunk> {
    match tokio::time::timeout(STALL_TIMEOUT, body.next()).await {
        Ok(chunk) => Some(chunk?.map_err(io::Error::other)),
        Err(_) => {
            let problem = format!("no data arrived for {}", format_duration(STALL_TIMEOUT));
            Some(Err(io::Error::other(problem)))
        }
    }
}

fn import_from(api: &Api, volume: &QueryParameters, input: BodyReader) -> Result<Imported, Status> {
    let lease = lease(api, volume, Purpose::Import)?;
    let is_empty = || archive::is_empty(lease.path()).map_err(|error| failure("read", volume, &error));
    if !(volume.replace || lease.is_incomplete() || is_empty()?) {
        let text = format!("volume {} is not empty; add --replace to delete its data", volume.id);
        return Err(Status::already_exists(text));
    }
    let import = Import::open(input).map_err(|error| {
        Status::invalid_argument(format!(
            "{error}; volume {} is unchanged; accepted: an uncompressed tar archive",
            volume.id
        ))
    })?;
    lease
        .begin_import()
        .map_err(|error| failure("import", volume, &error))?;
    let imported = import.replace(lease.path(), lease.bytes_max());
    let imported = imported.and_then(|imported| lease.finish_import().map(|()| imported));
    let imported = imported.map_err(|error| {
        let status = failure("import", volume, &error);
        let (code, remedy) = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => (
                tonic::Code::FailedPrecondition,
                "enlarge it with `proffer volumes grow`, or that of a service with \
                 `proffer service update ID --set 'volumes[N].persistent.size=SIZE' --wait`, and ",
            ),
            io::ErrorKind::Other | io::ErrorKind::UnexpectedEof => (tonic::Code::InvalidArgument, ""),
            _ => (status.code(), ""),
        };
        let text = format!(
            "{}; no task can use the volume now: {remedy}repeat the import",
            status.message()
        );
        Status::new(code, text)
    })?;
    tracing::info!(role = volume.role, volume_id = volume.id, "imported a volume");
    Ok(imported)
}

/// Reads the whole volume, and returns the digest of its files.
pub(super) async fn digest(
    State(api): State<Api>,
    Extension(permissions): Extension<CallerPermissions>,
    Query(volume): Query<QueryParameters>,
) -> Reply {
    let permit = admit(&api, &permissions, &volume);
    let digest = on_thread(permit, move |reply| {
        let digest = lease(&api, &volume, Purpose::Export).and_then(|lease| {
            archive::digest(lease.path(), || !reply.is_closed()).map_err(|error| failure("read", &volume, &error))
        });
        let _ = reply.send(digest);
    });
    Ok(Json(json!({ "digest": digest.await.map_err(error_response)? })).into_response())
}

fn admit(api: &Api, permissions: &CallerPermissions, volume: &QueryParameters) -> Result<Permit, Status> {
    acquire(
        &api.launcher.shares.transfers,
        permissions,
        Some(team(Some(&volume.role))),
    )
}

/// Runs a transfer, unless it was refused a permit.
async fn on_thread<T: Send + 'static>(
    permit: Result<Permit, Status>,
    work: impl FnOnce(oneshot::Sender<Result<T, Status>>) + Send + 'static,
) -> Result<T, Status> {
    let (permit, (reply, response)) = (permit?, oneshot::channel());
    let thread = std::thread::Builder::new().name("volume-transfer".to_owned());
    let started = thread.spawn(move || {
        work(reply);
        drop(permit);
    });
    started.map_err(|error| Status::unavailable(format!("failed to start a thread: {error}")))?;
    let response = response.await;
    response.map_err(|_| Status::internal("internal error: the transfer's thread panicked"))?
}

fn lease(api: &Api, volume: &QueryParameters, purpose: Purpose) -> Result<VolumeLease, Status> {
    let (role, id, start) = (&volume.role, &volume.id, Instant::now());
    let volumes = VolumeAccess(Arc::clone(&api.launcher.persistent));
    loop {
        match volumes.lease(role, id, purpose) {
            Ok(lease) => return Ok(lease),
            Err(LeaseError::InUse) if start.elapsed() < RELEASE_TIMEOUT => std::thread::sleep(RELEASE_POLL_INTERVAL),
            Err(LeaseError::InUse) => {
                return Err(Status::failed_precondition(format!(
                    "volume {id} is in use by a task or by another transfer; stop the task first. \
                     `proffer service scale SERVICE 0` stops a service and keeps its volumes, unless it sets \
                     persistence.scale_down to delete"
                )));
            }
            Err(LeaseError::Unknown) => {
                return Err(Status::not_found(format!(
                    "the role `{role}` has no volume `{id}` on that agent; `proffer volumes ls` lists them"
                )));
            }
            Err(LeaseError::Unavailable(reason)) => return Err(Status::failed_precondition(reason)),
        }
    }
}

/// Logs a failure, and returns it for the caller.
fn failure(action: &str, volume: &QueryParameters, error: &io::Error) -> Status {
    tracing::warn!(role = volume.role, volume_id = volume.id, action, %error, "a volume transfer failed");
    Status::internal(format!("failed to {action} volume {}: {error}", volume.id))
}

fn changed() -> io::Error {
    io::Error::other("the volume changed during the export")
}

/// A response body of known length, for a blocking writer.
struct BodyWriter<'a> {
    chunks: &'a mpsc::Sender<Chunk>,
    remaining: u64,
}

impl Write for BodyWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.remaining = self.remaining.checked_sub(bytes.len() as u64).ok_or_else(changed)?;
        let sent = self.chunks.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map_err(|_| io::Error::other("the caller disconnected or stopped reading"))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A request body, for a blocking reader.
struct BodyReader {
    chunks: mpsc::Receiver<Chunk>,
    current: io::Cursor<Bytes>,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(chunk) = self.chunks.blocking_recv() else {
                return Ok(0);
            };
            self.current = io::Cursor::new(chunk?);
        }
        self.current.read(buffer)
    }
}
