//! The *publication record* of an attempt, which says that the output staged in its snapshots was committed.
//!
//! A restore normally repeats those commits. But Kafka remembers only the last transaction of each id, and only for
//! days. A repeated commit would then look like lost output, or would commit a later transaction.
//!
//! A sink keeps each commit handle in all snapshots until it has committed it. So the handles of an attempt's last
//! snapshot are the only ones of that attempt that can be uncommitted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::key;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Publication {
    /// The record covers the attempt's snapshots up to this epoch.
    pub(crate) epoch: u64,
    /// The sinks that were checked, each with the hashes of its uncommitted handles. `None` if all sinks have committed
    /// all handles.
    uncommitted: Option<BTreeMap<String, Vec<u64>>>,
}

impl Publication {
    pub(crate) fn complete(epoch: u64) -> Publication {
        Publication {
            epoch,
            uncommitted: None,
        }
    }

    pub(crate) fn unknown(epoch: u64) -> Publication {
        Publication {
            epoch,
            uncommitted: Some(BTreeMap::new()),
        }
    }

    pub(crate) fn is_committed(&self, sink: &str, handle: &[u8]) -> bool {
        let Some(sinks) = &self.uncommitted else { return true };
        sinks
            .get(sink)
            .is_some_and(|hashes| !hashes.contains(&key::hash_bytes(handle)))
    }

    pub(crate) fn set_uncommitted(&mut self, sink: &str, handles: &[Vec<u8>]) {
        if let Some(sinks) = &mut self.uncommitted {
            sinks.insert(
                sink.to_owned(),
                handles.iter().map(|handle| key::hash_bytes(handle)).collect(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_publication_covers_only_the_committed_handles_of_checked_sinks() {
        let mut written = Publication::unknown(7);
        written.set_uncommitted("out", &[b"lost".to_vec()]);
        let text = include_str!("../../tests/fixtures/state/published-1.json");
        let read: Publication = serde_json::from_str(text).unwrap();
        assert_eq!(read, written);
        assert!(read.is_committed("out", b"other"));
        assert!(!read.is_committed("out", b"lost") && !read.is_committed("unchecked", b"other"));
    }
}
