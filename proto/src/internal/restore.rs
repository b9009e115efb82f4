//! The mark of a restore from a backup, and the names with which masters, schedulers and commands handle one.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{output_labels, secrets, v1};

/// The place of the [`Mark`] in the framework state.
pub const NAMESPACE: &str = "proffer.restore";
pub const KEY: &str = "latest";

/// A read of this key returns the [`Mark`] in every namespace, so a scheduler needs no further permission. Older
/// masters reject the read.
pub const MARK_ALIAS: &str = "\u{1}restore";

/// The kind of a published difference, and of its finding. Its details are its scheduler's namespace, as a JSON string.
pub const DIFFERENCE: &str = "restored";

/// The backup is accepted for a difference by a write to this prefix and its name, in its scheduler's namespace.
pub const ACCEPTED_PREFIX: &str = "sdk-restore/accepted/";

/// The task label in which a bundled scheduler describes a launch, as JSON. It needs the `read` permission.
pub const LAUNCH_LABEL: &str = "proffer/launch";

/// The task label with the [`SecretVersions`] of a launch, as JSON. The masters add it beside the [`LAUNCH_LABEL`].
pub const SECRETS_LABEL: &str = "proffer/secrets";

/// The key of the secret with which a scheduler encrypts parts of the [`LAUNCH_LABEL`]. The masters replace a written
/// value with one that they derive from the cluster key and the namespace, so that a backup need not contain it.
pub const LABEL_KEY: &str = "sdk-restore/label-key";

/// The length of the nonce with which an encrypted secret begins.
const NONCE_BYTES: usize = 12;

/// The time for which agents keep the records of finished tasks at least.
const RECENT_MS: i64 = 7 * 24 * 3_600_000;

/// The latest restore of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub backup_ms: i64,
    pub restored_ms: i64,
    /// The host names of the agents that were reachable at the time of the backup, by id.
    pub agents: BTreeMap<String, String>,
}

impl Mark {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a mark is serializable")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns true while an agent that connects may still bring work that the backup lacks.
    pub fn is_recent(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.restored_ms) < RECENT_MS
    }
}

/// The secrets that a task has got, by name.
pub type SecretVersions = BTreeMap<String, SecretVersion>;

/// Identifies the value of a secret without revealing it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    pub version: u64,
    /// It stays the same if the value is stored again, or encrypted with a new key.
    pub nonce: Option<String>,
}

impl SecretVersion {
    /// Describes a stored secret.
    pub fn new(version: u64, value: &[u8]) -> Self {
        let sealed = value.strip_prefix(secrets::SEALED);
        let nonce = sealed.and_then(|sealed| sealed.get(..NONCE_BYTES));
        Self {
            version,
            nonce: nonce.map(proffer_units::hex),
        }
    }

    /// Returns true if this is another value than `stored`, and a later one.
    pub fn supersedes(&self, stored: &Self) -> bool {
        self.version > stored.version && self.nonce != stored.nonce
    }
}

/// Sets the [`SECRETS_LABEL`] of a task that has a [`LAUNCH_LABEL`]. It replaces a user's label of the same name.
pub fn label_secrets(task: &mut v1::TaskInfo, versions: &SecretVersions) {
    if output_labels::value(task.labels.as_ref(), LAUNCH_LABEL).is_none() {
        return;
    }
    let labels = &mut task.labels.get_or_insert_default().labels;
    labels.retain(|label| label.key != SECRETS_LABEL);
    if !versions.is_empty() {
        labels.push(v1::Label {
            key: SECRETS_LABEL.to_owned(),
            value: serde_json::to_string(versions).ok(),
        });
    }
}

/// Reads the [`SECRETS_LABEL`].
pub fn secrets_of(task: &v1::Task) -> SecretVersions {
    let text = output_labels::value(task.labels.as_ref(), SECRETS_LABEL);
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Returns the checksum by which a launch names its specification.
pub fn checksum(spec: &impl Serialize) -> u32 {
    crc32c::crc32c(&serde_json::to_vec(spec).expect("a specification is serializable"))
}

/// Adds the [`LAUNCH_LABEL`]. It comes first, so that a user's label of the same name has no effect.
pub fn label_launch(task: &mut v1::TaskInfo, launch: &impl Serialize) {
    let label = v1::Label {
        key: LAUNCH_LABEL.to_owned(),
        value: serde_json::to_string(launch).ok(),
    };
    task.labels.get_or_insert_default().labels.insert(0, label);
}

/// Reads the [`LAUNCH_LABEL`]. The tasks of older schedulers have none.
pub fn launch_of<T: DeserializeOwned>(task: &v1::Task) -> Option<T> {
    serde_json::from_str(output_labels::value(task.labels.as_ref(), LAUNCH_LABEL)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_mark_opens_whole() {
        let stored = br#"{"backup_ms":1000,"restored_ms":2000,"agents":{"a-1":"n1"}}"#;
        assert_eq!(Mark::decode(stored).unwrap().encode(), stored);
    }

    #[test]
    fn a_launch_is_hidden_without_the_read_permission() {
        let mut info = v1::TaskInfo::default();
        label_launch(&mut info, &7);
        let secrets = serde_json::from_str(r#"{"web/word":{"version":3,"nonce":"00ff"}}"#).unwrap();
        label_secrets(&mut info, &secrets);
        let mut task = v1::Task {
            labels: info.labels,
            ..v1::Task::default()
        };
        assert_eq!(launch_of(&task), Some(7));
        assert_eq!(secrets_of(&task), secrets);

        crate::redact::task(&mut task);
        assert_eq!(launch_of::<u32>(&task), None);
        assert!(secrets_of(&task).is_empty());
    }
}
