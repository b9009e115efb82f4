//! Registry snapshots, which allow the raft log to be compacted. The master's event loop (`Driver`) takes a cheap
//! copy-on-write image of the registry, and a background thread encodes it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::{io, thread};

use proffer_master_core::RegistrySnapshot;
use proffer_proto::compiled::Compiled as _;
use proffer_replication::SnapshotPosition;
use tokio::sync::Notify;

use super::{Driver, MastersError, RegistryBackup};
use crate::fatal;
use crate::log::Position;

/// The minimum total size at which new log entries trigger a snapshot by size alone, however few they are.
const BYTES_MIN: u64 = 4 << 20;

/// The state that decides when the next snapshot is due.
#[derive(Debug)]
pub(super) struct SnapshotPolicy {
    /// The entry count that triggers a snapshot, unless the entries are small relative to the registry.
    pub(super) entries: u64,
    /// The size of the last snapshot.
    pub(super) last_bytes: u64,
    /// True if raft has requested a snapshot.
    pub(super) is_requested: bool,
    /// The snapshot being encoded.
    pending: Option<PendingSnapshot>,
}

#[derive(Debug)]
struct PendingSnapshot {
    mark: SnapshotPosition,
    encoded: Receiver<Vec<u8>>,
}

impl SnapshotPolicy {
    pub(super) fn new(entries: u64, last_bytes: u64) -> Self {
        SnapshotPolicy {
            entries,
            last_bytes,
            is_requested: false,
            pending: None,
        }
    }

    #[cfg(test)]
    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns true if the log has half the size of the last snapshot, or has enough entries and a quarter of that
    /// size.
    ///
    /// This keeps peak disk use (two snapshots and the log) below three times the registry's size. The cost is write
    /// amplification: snapshots write about twice as many bytes as the log.
    fn is_due(&self, entries: u64, bytes: u64) -> bool {
        let by_bytes = bytes >= BYTES_MIN.max(self.last_bytes / 2);
        let by_entries = entries >= self.entries && bytes >= self.last_bytes / 4;
        entries > 0 && (by_bytes || by_entries)
    }
}

impl Driver {
    /// Starts a snapshot if one is due, and compacts the log if one has been encoded. Returns true if it compacted the
    /// log. The state machine must have applied all committed entries.
    pub(super) fn take_snapshot(&mut self) -> bool {
        let is_done = self.finish_snapshot();
        let (entries, bytes) = self.member.since_snapshot();
        let is_needed = self.snapshots.is_due(entries, bytes) || self.snapshots.is_requested;
        if is_needed && self.snapshots.pending.is_none() {
            self.begin_snapshot();
        }
        is_done
    }

    /// Returns the registry and its log position for a backup.
    pub(super) fn backup(&self) -> Result<RegistryBackup, MastersError> {
        if !self.master.is_leader() {
            return Err(MastersError::NotLeader);
        }
        Ok(self.applied_registry())
    }

    /// The same on any master that knows a leader, and has applied what it knows to be committed.
    pub(super) fn local_backup(&self) -> Option<RegistryBackup> {
        let status = self.member.status();
        let is_current = status.leader.is_some() && status.applied >= status.committed && status.applied > 0;
        is_current.then(|| self.applied_registry())
    }

    fn applied_registry(&self) -> RegistryBackup {
        RegistryBackup {
            position: Position {
                index: self.member.applied(),
                term: self.member.status().term,
            },
            image: self.master.image(),
        }
    }

    fn begin_snapshot(&mut self) {
        self.snapshots.is_requested = false;
        let Some(mark) = self.member.mark() else { return };
        let image = self.master.image();
        self.registry_writer
            .rebuild_if_due(self.member.applied(), image.clone());
        match encode_in_background(image, self.notify.clone()) {
            Ok(encoded) => self.snapshots.pending = Some(PendingSnapshot { mark, encoded }),
            // The log keeps growing until the next attempt.
            Err(error) => tracing::warn!(%error, "failed to spawn a thread to encode a snapshot"),
        }
    }

    fn finish_snapshot(&mut self) -> bool {
        let Some(pending) = self.snapshots.pending.take() else {
            return false;
        };
        match pending.encoded.try_recv() {
            Ok(data) => {
                tracing::info!(bytes = data.len(), "took a registry snapshot");
                self.snapshots.last_bytes = data.len() as u64;
                self.member.compact_to(pending.mark, data);
                true
            }
            Err(TryRecvError::Empty) => {
                self.snapshots.pending = Some(pending);
                false
            }
            // A panic on that thread aborts the process.
            Err(TryRecvError::Disconnected) => false,
        }
    }
}

/// Encodes a snapshot on a new thread, and notifies the driver when done.
fn encode_in_background(image: RegistrySnapshot, notify: Arc<Notify>) -> io::Result<Receiver<Vec<u8>>> {
    let (sender, encoded) = channel();
    thread::Builder::new().name("encode".to_owned()).spawn(move || {
        let _fatal = fatal::OnPanic(fatal::abort);
        let data = encode(&image);
        drop(image);
        // The driver may have stopped.
        let _ = sender.send(data);
        notify.notify_one();
    })?;
    Ok(encoded)
}

/// Encodes the registry in the snapshot format.
pub(crate) fn encode(image: &RegistrySnapshot) -> Vec<u8> {
    let mut data = Vec::with_capacity(image.state_bytes() as usize);
    for piece in image.pieces() {
        data.extend_from_slice(&piece.encoded());
    }
    data
}

#[cfg(test)]
mod tests {
    use proffer_master_core::{Config, Master};
    use proffer_proto::internal::registry as wire;

    use super::*;

    #[test]
    fn an_image_is_encoded_as_the_registry_itself() {
        let agent = |id: &str| wire::Agent {
            info: proffer_proto::v1::AgentInfo {
                hostname: "host".to_owned(),
                id: Some(id.into()),
                ..Default::default()
            },
            admitted_ms: 7,
            credential: Some("c1".to_owned()),
            ..wire::Agent::default()
        };
        let entry = |namespace: &str, key: usize| wire::StateEntry {
            namespace: namespace.to_owned(),
            key: format!("{key:04}"),
            value: vec![key as u8; 100].into(),
            version: 9,
        };
        let registry = wire::Registry {
            agents: vec![agent("a1"), agent("a2")],
            gone_agents: vec![wire::Gone {
                agent_id: "a3".into(),
                at_ms: 3,
            }],
            removed_members: vec![4, 5],
            level: Some(2),
            state: (0..500).map(|key| entry("one", key)).chain([entry("two", 1)]).collect(),
            ..wire::Registry::default()
        };
        let mut master = Master::new(Config::default());
        master.restore(registry.clone());
        assert_eq!(encode(&master.image()), registry.encoded());
        assert_eq!(master.registry(), registry);
    }

    #[test]
    fn a_snapshot_is_due_by_entries_or_in_proportion_to_the_registry() {
        let mut policy = SnapshotPolicy::new(100, 0);
        assert!(!policy.is_due(0, 0));
        assert!(!policy.is_due(99, 99));
        assert!(policy.is_due(100, 100));
        assert!(policy.is_due(1, BYTES_MIN));
        policy.last_bytes = 4 * BYTES_MIN;
        assert!(!policy.is_due(1, BYTES_MIN));
        assert!(!policy.is_due(1000, BYTES_MIN - 1));
        assert!(policy.is_due(1000, BYTES_MIN));
        assert!(!policy.is_due(1, 2 * BYTES_MIN - 1));
        assert!(policy.is_due(1, 2 * BYTES_MIN));
    }
}
