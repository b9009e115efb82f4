//! The routes below `/v1/uploads`. They do not pass through the scheduler's event loop.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::routing::get;
use axum::{Json, Router};
use proffer_proto::access::Right;
use proffer_sdk::Caller;
use proffer_sdk::internal::RequestError;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{UploadStatus, Uploads, blocking};
use crate::spec::UploadId;

#[derive(Deserialize)]
struct Parameters {
    role: String,
    #[serde(default)]
    offset: u64,
    /// The size of the whole archive.
    #[serde(default)]
    length: u64,
}

pub(crate) fn router(uploads: Arc<Uploads>) -> Router {
    Router::new()
        .route("/v1/uploads", get(list))
        .route("/v1/uploads/{checksum}", get(read).put(append))
        .with_state(uploads)
}

async fn list(State(uploads): State<Arc<Uploads>>, caller: Caller) -> Json<Vec<UploadStatus>> {
    let mut all = blocking(move || uploads.list()).await;
    all.retain(|upload| caller.reads_in(&upload.id.role));
    Json(all)
}

async fn read(
    State(uploads): State<Arc<Uploads>>,
    caller: Caller,
    Path(checksum): Path<String>,
    Query(Parameters { role, offset, .. }): Query<Parameters>,
) -> Result<Vec<u8>, RequestError> {
    caller.require(Right::Read, &role)?;
    let chunk = blocking(move || uploads.read_chunk(&UploadId { role, checksum }, offset)).await;
    chunk.map_err(|error| RequestError::conflict(format!("failed to read the upload: {error}")))
}

async fn append(
    State(uploads): State<Arc<Uploads>>,
    caller: Caller,
    Path(checksum): Path<String>,
    Query(Parameters { role, offset, length }): Query<Parameters>,
    chunk: Bytes,
) -> Result<Json<Value>, RequestError> {
    caller.record_change(&checksum, &role);
    caller.require(Right::Run, &role)?;
    let received = blocking(move || uploads.append(&UploadId { role, checksum }, offset, length, &chunk)).await?;
    Ok(Json(json!({ "received": received })))
}
