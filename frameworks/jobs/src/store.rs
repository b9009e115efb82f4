//! Commits of the queue to the masters' replicated state.

use proffer_sdk::fenced_store::{FencedStore, Layout, StoreError};
use proffer_sdk::program::retry_while_unavailable;
use proffer_sdk::state::Bytes;

use crate::queue::{Key, MUTABLE_PREFIXES, Queue, UNCLAIMED_PREFIXES};

/// Specifications are large and last numbers are numerous, so they are not claimed.
pub(crate) const LAYOUT: Layout = Layout::claiming(&MUTABLE_PREFIXES).unclaimed(&UNCLAIMED_PREFIXES);

/// Writes the dirty keys, in phases that are each durable before the next begins. Retries while no master leads. Keys
/// stay dirty if the masters reject a write of their phase.
pub(crate) async fn commit(store: &FencedStore, queue: &mut Queue) -> Result<(), StoreError> {
    queue.mark_shared_names();
    let mut phases: [Vec<(Key, Option<Bytes>)>; Key::PHASES] = Default::default();
    for key in &queue.dirty {
        let value = queue.value(key).map(Bytes::from);
        phases[key.phase(value.is_none())].push((key.clone(), value));
    }
    let mut result = Ok(());
    for mut phase in phases {
        // After a rejected write, deletions continue, because they make room.
        phase.retain(|(_, value)| result.is_ok() || value.is_none());
        let changes = phase.iter().map(|(key, value)| (key.to_string(), value.clone()));
        let changes: Vec<_> = changes.collect();
        match retry_while_unavailable(|| store.write(&changes)).await {
            Ok(()) => {
                for (key, _) in &phase {
                    queue.dirty.remove(key);
                }
            }
            Err(StoreError::Replaced) => return Err(StoreError::Replaced),
            Err(error) => result = Err(error),
        }
    }
    result
}

/// The message of a failed commit, with its cause.
pub(crate) fn describe(error: &StoreError) -> String {
    match error {
        StoreError::State { source, .. } => format!("failed to store the change: {source}"),
        other => other.to_string(),
    }
}
