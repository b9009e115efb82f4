//! Mirroring of the discovery directory (services and their instance addresses). A standby scheduler long-polls the
//! active scheduler, so that the standby's DNS server can answer too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use proffer_http::client::{ClientError, Request};
use proffer_proto::v1::master::call;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::state::{State, StateError};
use proffer_sdk::{CallError, Masters};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Directory, Entry, LatestDirectory};
use crate::store::FRAMEWORK_ID;

/// The long-poll timeout, in seconds.
const WAIT_SECONDS: u64 = 50;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(WAIT_SECONDS + 10);

const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The time for which the last response stays valid, counted from the first failed request.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// The response to `GET /v1/discovery`.
#[derive(Deserialize)]
struct DiscoveryResponse {
    index: u64,
    services: BTreeMap<String, Entry>,
}

/// A failure to fetch the directory.
#[derive(Debug, thiserror::Error)]
enum MirrorError {
    #[error(transparent)]
    Control(#[from] ClientError),
    #[error(transparent)]
    Masters(#[from] CallError),
    #[error("the active scheduler responded with status {0}")]
    Status(u32),
    #[error("failed to parse the response of the active scheduler")]
    Parse(#[from] serde_json::Error),
    #[error(transparent)]
    State(#[from] StateError),
    #[error("the active scheduler has not stored its framework id yet, so the masters cannot forward a request to it")]
    NoFrameworkId,
}

/// Mirrors the directory of the scheduler at `active` until the future is dropped.
pub(crate) async fn mirror(active: String, masters: Masters, state: State, latest: watch::Sender<LatestDirectory>) {
    let mut operator = OperatorClient::new(masters);
    let (mut index, mut failing_since) = (0, None);
    loop {
        match fetch(&active, (&mut operator, &state), index).await {
            Ok(response) => {
                (index, failing_since) = (response.index, None);
                latest.send_replace(Some(Arc::new(Directory::from_response(
                    response.index,
                    response.services,
                ))));
            }
            Err(error) => {
                tracing::debug!(active, %error, "failed to fetch the directory from the active scheduler");
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= STALE_AFTER {
                    latest.send_if_modified(|latest| latest.take().is_some());
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn fetch(
    active: &str,
    (operator, state): (&mut OperatorClient, &State),
    index: u64,
) -> Result<DiscoveryResponse, MirrorError> {
    let path = format!("/v1/discovery?all=true&index={index}&wait={WAIT_SECONDS}");
    let request = Request::get(active, &path)
        .within(REQUEST_TIMEOUT)
        .body_limit(RESPONSE_BYTES_MAX);
    let response = request.send().await?;
    match response.status {
        StatusCode::OK => Ok(response.json()?),
        // If the cluster requires authentication, the active scheduler rejects direct requests from other hosts.
        StatusCode::UNAUTHORIZED => fetch_via_masters(operator, state, path).await,
        status => Err(MirrorError::Status(status.as_u16().into())),
    }
}

/// Sends the request through the masters, which forward it to the active scheduler. The framework is addressed by its
/// stored id, because any team can give a framework the same name.
async fn fetch_via_masters(
    operator: &mut OperatorClient,
    state: &State,
    path: String,
) -> Result<DiscoveryResponse, MirrorError> {
    let stored = state.get(FRAMEWORK_ID).await?.ok_or(MirrorError::NoFrameworkId)?;
    let framework_id = String::from_utf8_lossy(&stored.value).as_ref().into();
    let request = call::Ask {
        framework_id,
        method: "GET".to_owned(),
        path,
        ..call::Ask::default()
    };
    let response = operator.ask(request, REQUEST_TIMEOUT).await?;
    match response.status {
        200 => Ok(serde_json::from_slice(response.body())?),
        status => Err(MirrorError::Status(status)),
    }
}
