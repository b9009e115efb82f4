//! Keeps the id of a framework in the masters' state, where a scheduler that is started elsewhere finds it.

use std::time::Duration;

use proffer_proto::v1::FrameworkId;

use crate::backoff::Backoff;
use crate::masters::Masters;
use crate::state::{State, StateError};

/// The key of the id.
const KEY: &str = "framework-id";

#[derive(Debug, Clone)]
pub(crate) struct FrameworkIdStore {
    state: State,
}

impl FrameworkIdStore {
    pub(crate) fn new(masters: Masters, name: &str) -> Self {
        let state = State::of(masters, name);
        Self { state }
    }

    /// The id that was kept; waits for the masters for as long as it takes.
    ///
    /// # Errors
    /// The masters do not keep it, which does not change by itself.
    pub(crate) async fn read(&self) -> Result<Option<FrameworkId>, StateError> {
        let entry = self.retry(|| self.state.get(KEY)).await?;
        let id = entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
        Ok(id.filter(|id| !id.is_empty()).map(|value| FrameworkId { value }))
    }

    /// Keeps an id.
    pub(crate) async fn keep(&self, id: &FrameworkId) -> Result<(), StateError> {
        let kept = self.retry(|| self.state.put(KEY, id.value.clone())).await;
        kept.map(drop)
    }

    /// Forgets the id of a framework that is no more. One that is not forgotten is refused at the next start, and forgotten then.
    pub(crate) async fn forget(&self) {
        if let Err(error) = self.state.delete(KEY).await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to delete the stored framework id"
            );
        }
    }

    /// Tries until a master answers.
    async fn retry<T, F: Future<Output = Result<T, StateError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, StateError> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match attempt().await {
                Err(StateError::Unavailable(reason) | StateError::Unknown(reason) | StateError::Refused(reason)) => {
                    tracing::debug!(reason, "the framework state is unavailable; retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                answered => return answered,
            }
        }
    }
}
