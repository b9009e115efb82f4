//! The stored format of attempts.
//!
//! | key | value |
//! |---|---|
//! | `sdk-attempts/format` | `1` |
//! | `sdk-attempts/key/KEY` | `{"task_id": "…", "agent_id": "…"}` |

use serde::Deserialize;
use serde_json::json;

use super::{Attempt, LoadError};
use crate::fenced_store::FencedStore;
use crate::state::{Bytes, Entry};

pub(super) const PREFIX: &str = "sdk-attempts/";
const RECORD_PREFIX: &str = "sdk-attempts/key/";

/// This key is never deleted, and each term claims it. Its version shows a process that becomes active again that
/// another one has deleted its attempts. Otherwise they would look lost in a restore, and be written again.
const FORMAT_KEY: &str = "sdk-attempts/format";
const FORMAT: &str = "1";

/// With its prefix, such a key is within the masters' limit.
const KEY_BYTES_MAX: usize = 1000;

#[derive(Deserialize)]
struct Record {
    task_id: String,
    agent_id: String,
}

/// Removes the attempts from the entries of a store that was just opened. Stores the format if it is missing.
pub(super) async fn extract(store: &FencedStore, entries: &mut Vec<Entry>) -> Result<Vec<Attempt>, LoadError> {
    match entries.iter().find(|entry| entry.key == FORMAT_KEY) {
        None => store.put(FORMAT_KEY, FORMAT).await?,
        Some(entry) if entry.value == FORMAT => {}
        Some(entry) => return Err(LoadError::Format(entry.key.clone())),
    }
    let mut attempts = Vec::new();
    for entry in entries.extract_if(.., |entry| entry.key.starts_with(PREFIX)) {
        let Some(key) = entry.key.strip_prefix(RECORD_PREFIX) else {
            continue;
        };
        let record: Record = serde_json::from_slice(&entry.value).map_err(|_| LoadError::Format(entry.key.clone()))?;
        attempts.push(Attempt {
            key: key.to_owned(),
            task_id: record.task_id.into(),
            agent_id: record.agent_id.into(),
        });
    }
    Ok(attempts)
}

/// Returns the write or deletion of a key's record, or `None` if the key cannot be stored.
pub(super) fn change(key: &str, attempt: Option<&Attempt>) -> Option<(String, Option<Bytes>)> {
    if key_problem(key).is_some() {
        return None;
    }
    let record = attempt.map(|attempt| json!({"task_id": attempt.task_id.value, "agent_id": attempt.agent_id.value}));
    Some((
        format!("{RECORD_PREFIX}{key}"),
        record.map(|record| record.to_string().into()),
    ))
}

pub(super) fn key_problem(key: &str) -> Option<String> {
    let is_invalid = key.len() > KEY_BYTES_MAX || key.contains(char::is_control);
    is_invalid
        .then(|| format!("the key of an attempt must have at most {KEY_BYTES_MAX} bytes, and no control characters"))
}
