//! The secrets that a restore has returned to an earlier value than a task has got.

use std::collections::BTreeMap;

use proffer_proto::internal::restore::{SecretVersion, secrets_of};

use crate::operator::TaskRecord;
use crate::state::{State, StateError};

/// A secret of a task counts as lost until the masters show a value that is at least as new.
#[derive(Debug, Default)]
pub(crate) struct LostSecrets(BTreeMap<String, LatestUse>);

#[derive(Debug, Clone)]
struct LatestUse {
    value: SecretVersion,
    role: String,
}

impl LostSecrets {
    pub(super) fn add(&mut self, record: &TaskRecord) {
        for (name, value) in secrets_of(&record.task) {
            if self
                .0
                .get(&name)
                .is_none_or(|known| known.value.version < value.version)
            {
                let role = record.role.clone().unwrap_or_default();
                self.0.insert(name, LatestUse { value, role });
            }
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each name with the role of a task that has got the latest value.
    pub(super) fn with_roles(&self) -> Vec<(String, String)> {
        self.0
            .iter()
            .map(|(name, latest)| (name.clone(), latest.role.clone()))
            .collect()
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Forgets the secrets whose stored value is current.
    pub(crate) async fn refresh(&mut self, secrets: &State) -> Result<(), StateError> {
        for (name, latest) in self.0.clone() {
            let is_lost = match secrets.get(&name).await {
                Ok(Some(entry)) => latest
                    .value
                    .supersedes(&SecretVersion::new(entry.version, &entry.value)),
                // The masters themselves report a missing secret, and start no task with it.
                Ok(None) | Err(StateError::Rejected(_) | StateError::Unsupported(_)) => false,
                Err(error) => return Err(error),
            };
            if !is_lost {
                self.0.remove(&name);
            }
        }
        Ok(())
    }
}
