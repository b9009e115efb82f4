//! The stored log of a service's changes.

use std::collections::BTreeMap;

use proffer_control_api::changes::{ChangeRecord, Verdict};
use proffer_sdk::internal::RequestId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Versions;

/// The details of a requested change that the status does not show.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Receipt {
    pub subject: Subject,
    /// The response, for a repetition of the request.
    pub response: Value,
}

/// The part of a service that proves a change by becoming ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// The whole service, at the version of the change.
    Version,
    Instance(u32),
    /// This instance, and then the whole service.
    Member(u32),
    AllInstances,
}

impl Subject {
    pub(crate) fn index(self) -> Option<u32> {
        match self {
            Self::Instance(index) | Self::Member(index) => Some(index),
            Self::Version | Self::AllInstances => None,
        }
    }
}

impl Versions {
    /// Adds a pending change. An automatic one has no `request`.
    pub(crate) fn record_change(
        &mut self,
        request: Option<&RequestId>,
        at_ms: u64,
        subject: Subject,
        response: &impl Serialize,
    ) {
        let version = self.current.version;
        self.changes.push(ChangeRecord {
            id: request.map_or_else(|| format!("automatic-{version}-{at_ms}"), |request| request.id.clone()),
            checksum: request.map_or(0, |request| request.checksum),
            version,
            at_ms,
            automatic: request.is_none(),
            verdict: Verdict::default(),
        });
        if let Some(request) = request {
            let response = json!(response);
            self.receipts.insert(request.id.clone(), Receipt { subject, response });
            self.receipts.retain(|id, _| self.changes.find(id).is_some());
        }
    }

    pub(crate) fn subject_of(&self, change: &str) -> Subject {
        subject_in(&self.receipts, change)
    }

    /// Gives each pending change the verdict that `judge` returns for its subject, if any.
    pub(crate) fn decide_changes(&mut self, judge: impl Fn(Subject) -> Option<Verdict>) {
        for change in self.changes.iter_mut().filter(|change| change.verdict.is_pending()) {
            if let Some(verdict) = judge(subject_in(&self.receipts, &change.id)) {
                change.verdict = verdict;
            }
        }
    }
}

fn subject_in(receipts: &BTreeMap<String, Receipt>, change: &str) -> Subject {
    receipts.get(change).map_or(Subject::Version, |receipt| receipt.subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_opens_whole() {
        let stored: Value =
            serde_json::from_str(include_str!("../../tests/fixtures/service-with-changes.json")).unwrap();
        let versions = Versions::deserialize(&stored).unwrap();
        assert_eq!(versions.subject_of("b"), Subject::Member(1));
        for field in ["digests", "changes", "receipts"] {
            assert_eq!(json!(versions)[field], stored[field]);
        }
    }
}
