//! What a scheduler that stands by knows of instances: what the active one tells, and for a while what it told last.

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

use super::{Directory, Entry, Known};
use crate::store::FRAMEWORK_ID;

/// How long the active scheduler is to wait for a change, in seconds.
const WAIT: u64 = 50;

/// How long its answer may take.
const DEADLINE: Duration = Duration::from_secs(WAIT + 10);

/// The longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Between requests that were not answered.
const PAUSE: Duration = Duration::from_millis(500);

/// How long the last answer stays valid after the first failed request. The long poll before that does not count.
const STALE: Duration = Duration::from_secs(60);

/// The answer to `GET /v1/discovery`.
#[derive(Deserialize)]
struct Told {
    index: u64,
    services: BTreeMap<String, Entry>,
}

/// Why nothing is heard of the active scheduler.
#[derive(Debug, thiserror::Error)]
enum EchoError {
    #[error(transparent)]
    Control(#[from] ClientError),
    #[error(transparent)]
    Masters(#[from] CallError),
    #[error("it answers with status {0}")]
    Status(u32),
    #[error("its answer cannot be read")]
    Answer(#[from] serde_json::Error),
    #[error(transparent)]
    State(#[from] StateError),
    #[error("the active scheduler has stored no framework id")]
    Nobody,
}

/// Repeats what the active scheduler of a framework tells at its address, for as long as it is polled.
pub(crate) async fn echo(active: String, masters: Masters, state: State, known: watch::Sender<Known>) {
    let mut operator = OperatorClient::new(masters);
    let (mut index, mut failing_since) = (0, None);
    loop {
        match ask(&active, (&mut operator, &state), index).await {
            Ok(told) => {
                (index, failing_since) = (told.index, None);
                known.send_replace(Some(Arc::new(Directory::of(told.index, told.services))));
            }
            Err(error) => {
                tracing::debug!(active, %error, "the active scheduler tells nothing of instances");
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= STALE {
                    known.send_if_modified(|known| known.take().is_some());
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn ask(active: &str, (operator, state): (&mut OperatorClient, &State), index: u64) -> Result<Told, EchoError> {
    let path = format!("/v1/discovery?all=true&index={index}&wait={WAIT}");
    let request = Request::get(active, &path).within(DEADLINE).up_to(ANSWER_BYTES_MAX);
    let answer = request.send().await?;
    match answer.status {
        StatusCode::OK => Ok(answer.json()?),
        // In a closed cluster a scheduler answers other hosts through the masters.
        StatusCode::UNAUTHORIZED => through_masters(operator, state, path).await,
        status => Err(EchoError::Status(status.as_u16().into())),
    }
}

/// The framework is found by its stored id: any team can give a framework the same name.
async fn through_masters(operator: &mut OperatorClient, state: &State, path: String) -> Result<Told, EchoError> {
    let stored = state.get(FRAMEWORK_ID).await?.ok_or(EchoError::Nobody)?;
    let framework_id = String::from_utf8_lossy(&stored.value).as_ref().into();
    let request = call::Ask {
        framework_id,
        method: "GET".to_owned(),
        path,
        ..call::Ask::default()
    };
    let answer = operator.ask(request, DEADLINE).await?;
    match answer.status {
        200 => Ok(serde_json::from_slice(answer.body())?),
        status => Err(EchoError::Status(status)),
    }
}
