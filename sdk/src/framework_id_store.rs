//! Storage of the framework id in the masters' replicated key-value store, so that a scheduler on any host can find it.

use std::time::Duration;

use proffer_proto::v1::FrameworkId;
use proffer_units::backoff::Backoff;

use crate::masters::Masters;
use crate::state::{State, StateError};

pub(crate) const KEY: &str = "framework-id";

#[derive(Debug, Clone)]
pub(crate) struct FrameworkIdStore {
    state: State,
}

impl FrameworkIdStore {
    pub(crate) fn new(masters: Masters, name: &str) -> Self {
        let state = State::of(masters, name);
        Self { state }
    }

    /// Reads the stored id. Retries indefinitely while the masters are unavailable, so a returned error is permanent.
    pub(crate) async fn read(&self) -> Result<Option<FrameworkId>, StateError> {
        let entry = self.retry(|| self.state.get(KEY)).await?;
        let id = entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
        Ok(id.filter(|id| !id.is_empty()).map(|value| FrameworkId { value }))
    }

    pub(crate) async fn store(&self, id: &FrameworkId) -> Result<(), StateError> {
        let stored = self.retry(|| self.state.put(KEY, id.value.clone())).await;
        stored.map(drop)
    }

    /// Deletes the id of a removed framework. A failure is only logged: at the next start the master rejects the id,
    /// and the deletion is repeated.
    pub(crate) async fn delete(&self) {
        if let Err(error) = self.state.delete(KEY).await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to delete the stored framework id"
            );
        }
    }

    /// Retries until a master responds.
    async fn retry<T, F: Future<Output = Result<T, StateError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, StateError> {
        let mut backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match attempt().await {
                Err(StateError::Unavailable(reason) | StateError::Unknown(reason) | StateError::Refused(reason)) => {
                    tracing::debug!(reason, "the framework state is unavailable; retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                result => return result,
            }
        }
    }
}
