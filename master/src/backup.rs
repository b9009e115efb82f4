//! Backup and restore of the registry, as a single file from which a new group of masters can start.
//!
//! [`backup_file`] has the format. A running group backs up its latest state. The work directory of a stopped master can
//! be backed up too, which is how a group recovers after losing its quorum.
//!
//! A restored group keeps the cluster id, so agents and frameworks reconnect to it. The old group may have advanced
//! after the backup, so a restore makes three counters jump ahead. These are the raft term (part of new ids), the log
//! index (the version of framework state entries) and the version of each agent's layout. They jump to the current
//! time, so they also exceed those of an earlier restore of the same backup.
//!
//! An agent's layout is the list of its reservations and volumes.
//!
//! A restore kills no task, so it cancels the drains and the started maintenance in the backup. They may have ended long
//! ago. The agents stay deactivated, and the machines stay scheduled.
//!
//! A restore leaves a [`Mark`] in the framework state, from which schedulers learn that their state may be outdated.

pub(crate) mod daily;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use proffer_master_core::{Config, Effects, Input, Master, REMOVED_MEMBERS_MAX, Timestamp};
use proffer_proto::backup_file;
use proffer_proto::internal::registry::{Layout, Member, Registry, StateEntry};
use proffer_proto::internal::restore::{self, Mark};
use proffer_proto::masters::BackupHead;
use proffer_proto::v1::{AgentInfo, MachineId};
use proffer_units::unix_time;

use crate::driver::{self, RegistryBackup};
use crate::log::Position;
use crate::work_directory::{self, WorkDirectory};

/// The amount by which a restore raises the term if the clock is behind. It exceeds the number of elections since any
/// useful backup.
const TERM_JUMP: u64 = 1_000_000;
/// The same for the log index and the layout versions. It exceeds the number of changes since any useful backup.
const VERSION_JUMP: u64 = 1 << 40;

/// A decoded and verified backup.
#[derive(Debug, Clone, PartialEq)]
pub struct Backup {
    /// The cluster and the time of the backup.
    pub head: BackupHead,
    pub registry: Registry,
}

/// A failure to take, read or restore a backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read backup {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is not a valid backup: {problem}", path.display())]
    Damaged { path: PathBuf, problem: &'static str },
    #[error(transparent)]
    WorkDirectory(#[from] work_directory::Error),
    #[error("failed to decode the registry in the work directory")]
    Content(#[from] driver::Error),
    /// The work directory is not empty.
    #[error(
        "work directory {} already belongs to a master of cluster {cluster_id}; move it away, or use a \
         different --work-dir",
        path.display()
    )]
    Occupied { path: PathBuf, cluster_id: String },
}

/// Encodes a backup file. `cluster` is the cluster's name, and `version` is this program's release. Encoding is slow
/// for a large registry.
pub fn encode(cluster_id: &str, cluster: &str, version: &str, backup: &RegistryBackup) -> Vec<u8> {
    let registry = driver::snapshots::encode(&backup.image);
    backup_file::encode(&head(cluster_id, cluster, version, backup.position), &registry)
}

fn head(cluster_id: &str, cluster: &str, version: &str, position: Position) -> BackupHead {
    BackupHead {
        cluster_id: cluster_id.to_owned(),
        cluster: cluster.to_owned(),
        index: position.index,
        term: position.term,
        taken_ms: unix_time::milliseconds(unix_time::now()),
        version: version.to_owned(),
    }
}

/// Takes a backup from the work directory of a stopped master.
///
/// # Errors
/// The master is running or has no cluster, or its work directory is corrupt.
pub fn from_work_directory(path: &Path, version: &str) -> Result<Vec<u8>, Error> {
    let storage = WorkDirectory::open(path)?.into_storage()?;
    let mut master = Master::new(Config::default());
    master.restore(driver::log_entry::decode_registry(storage.snapshot.data.clone())?);
    let mut effects = Effects::new();
    let mut position = storage.recovered.snapshot;
    // The last entries may be uncommitted. They are included, because this master would have committed them if elected.
    for entry in &storage.recovered.entries {
        position = Position::of(entry);
        let is_change = entry.get_entry_type() == proffer_replication::eraftpb::EntryType::EntryNormal;
        if is_change && !entry.data.is_empty() {
            let committed = Input::Committed {
                index: entry.index,
                proposal: None,
                change: Box::new(driver::log_entry::decode(entry.index, &entry.data)?),
            };
            master.step(Timestamp(0), committed, &mut effects);
            drop(effects.drain());
        }
    }
    position.term = position.term.max(storage.recovered.hard_state.term);
    let backup = RegistryBackup {
        position,
        image: master.image(),
    };
    Ok(encode(
        &storage.identity.cluster_id,
        &storage.identity.cluster,
        version,
        &backup,
    ))
}

impl Backup {
    /// Reads a backup file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a valid backup.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let bytes = std::fs::read(path).map_err(|source| Error::Io {
            path: path.to_path_buf(),
            source,
        })?;
        Self::decode(bytes.into()).map_err(|problem| Error::Damaged {
            path: path.to_path_buf(),
            problem,
        })
    }

    /// Checks and decodes the content of a file.
    ///
    /// # Errors
    /// The content is not a valid backup.
    pub fn decode(bytes: Bytes) -> Result<Self, &'static str> {
        let (head, registry) = backup_file::decode_internal(bytes)?;
        Ok(Self { head, registry })
    }

    /// Returns the agents that are draining or drained. A restore leaves them deactivated.
    pub fn agents_with_drain(&self) -> impl Iterator<Item = &AgentInfo> {
        let agents = self.registry.agents.iter();
        let agents = agents.filter(|agent| agent.standing.is_some_and(|standing| standing.drain.is_some()));
        agents.map(|agent| &agent.info)
    }

    /// Returns the machines that are down for maintenance. A restore leaves them scheduled.
    pub fn down_machines(&self) -> impl Iterator<Item = &MachineId> {
        self.registry.maintenance.iter().flat_map(|plan| &plan.down)
    }

    /// Creates a work directory for the only master of the restored cluster. All previous masters are rejected from
    /// then on.
    ///
    /// # Errors
    /// The directory is in use or already belongs to a master, or the disk failed.
    pub fn restore(self, path: &Path, address: &str, version: &str) -> Result<(), Error> {
        let mut directory = WorkDirectory::open(path)?;
        if let Some(work_directory::Membership::Formed(identity)) = directory.membership() {
            return Err(Error::Occupied {
                path: path.to_path_buf(),
                cluster_id: identity.cluster_id.clone(),
            });
        }
        let Self { head, mut registry } = self;
        reset_for_restore(&mut registry);
        let member = directory.member(work_directory::BootstrapMethod::Peers)?;
        registry.members = vec![Member {
            id: member,
            address: address.to_owned(),
            level: registry.level.unwrap_or(1),
            version: version.to_owned(),
        }];
        let position = Position {
            index: restored_version(head.index),
            term: jump(head.term, unix_time::now().as_millis(), TERM_JUMP),
        };
        mark_restored(&mut registry, head.taken_ms, position.index);
        directory.restore(&registry, position, &head.cluster_id, &head.cluster)?;
        Ok(())
    }
}

fn mark_restored(registry: &mut Registry, backup_ms: i64, version: u64) {
    let reachable = registry.agents.iter().filter(|agent| agent.unreachable_ms.is_none());
    let agents = reachable.filter_map(|agent| Some((agent.info.id.clone()?.value, agent.info.hostname.clone())));
    let mark = Mark {
        backup_ms,
        restored_ms: unix_time::milliseconds(unix_time::now()),
        agents: agents.collect(),
    };

    registry.state.retain(|entry| entry.namespace != restore::NAMESPACE);
    registry.state.push(StateEntry {
        namespace: restore::NAMESPACE.to_owned(),
        key: restore::KEY.to_owned(),
        value: mark.encode().into(),
        version,
    });
}

/// Returns the time, which grows faster than the counter, unless it is behind.
fn jump(counter: u64, time: u128, fallback: u64) -> u64 {
    let time = u64::try_from(time).ok().filter(|time| *time > counter);
    time.unwrap_or(counter + fallback)
}

/// Microseconds since 1970 fit exactly in a JSON number.
fn restored_version(version: u64) -> u64 {
    jump(version, unix_time::now().as_micros(), VERSION_JUMP)
}

/// Removes the state that applied only to the old group.
fn reset_for_restore(registry: &mut Registry) {
    let old_members = registry.members.iter().map(|member| member.id);
    registry.removed_members.extend(old_members);
    let excess = registry.removed_members.len().saturating_sub(REMOVED_MEMBERS_MAX);
    registry.removed_members.drain(..excess);
    for agent in &mut registry.agents {
        // An agent ignores a layout older than its own.
        let layout = agent.layout.get_or_insert_with(Layout::default);
        layout.version = restored_version(layout.version);
        // The agent remembers only its latest starts, and the one in the backup may be older.
        agent.start = None;
        if let Some(standing) = &mut agent.standing {
            standing.drain = None;
        }
    }
    if let Some(plan) = &mut registry.maintenance {
        plan.down.clear();
    }
    for framework in &mut registry.frameworks {
        // The framework may have reconnected after the backup, so its failover timeout restarts.
        framework.failover_deadline_ms = None;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn sample() -> Registry {
        Registry {
            state: vec![StateEntry {
                namespace: "n".to_owned(),
                key: "k".to_owned(),
                value: Bytes::from_static(b"value"),
                version: 7,
            }],
            members: vec![Member {
                id: 5,
                address: "old:5050".to_owned(),
                level: 3,
                version: "0".to_owned(),
            }],
            level: Some(3),
            ..Registry::default()
        }
    }

    fn sample_file() -> Vec<u8> {
        let position = Position { index: 9, term: 2 };
        backup_file::encode(&head("c-1", "blue", "0", position), &sample().encode_to_vec())
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_found() {
        let file = sample_file();
        assert_eq!(Backup::decode(file.clone().into()).unwrap().registry, sample());
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Backup::decode(damaged.into()).is_err(), "bit {bit}");
        }
        for length in 0..file.len() {
            assert!(
                Backup::decode(file[..length].to_vec().into()).is_err(),
                "{length} bytes"
            );
        }
    }

    #[test]
    fn a_second_restore_of_a_backup_is_ahead_of_the_first() -> anyhow::Result<()> {
        let restore = || {
            let directory = tempfile::tempdir()?;
            let backup = Backup::decode(sample_file().into()).map_err(anyhow::Error::msg)?;
            backup.restore(directory.path(), "new:5050", "1")?;
            let file = from_work_directory(directory.path(), "1")?;
            anyhow::Ok(Backup::decode(file.into()).map_err(anyhow::Error::msg)?.head)
        };
        let first = restore()?;
        while unix_time::now().as_millis() <= u128::from(first.term) {
            std::thread::yield_now();
        }
        let second = restore()?;
        assert!(second.term > first.term && second.index > first.index);
        assert_eq!(jump(50, 40, 1000), 1050);
        Ok(())
    }

    #[test]
    fn a_restored_master_is_alone_and_far_ahead_of_the_old_group() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let backup = Backup::decode(sample_file().into()).map_err(anyhow::Error::msg)?;
        backup.clone().restore(directory.path(), "new:5050", "1")?;
        let again = backup.restore(directory.path(), "new:5050", "1").unwrap_err();
        assert!(matches!(again, Error::Occupied { .. }), "{again}");

        let file = from_work_directory(directory.path(), "1")?;
        let restored = Backup::decode(file.into()).map_err(anyhow::Error::msg)?;
        assert_eq!(
            (restored.head.cluster_id.as_str(), restored.head.cluster.as_str()),
            ("c-1", "blue")
        );
        assert!(restored.head.term > 2 + 1000 && restored.head.index > 9 + 1000);
        assert_eq!(restored.registry.state[..1], sample().state);
        assert!(Mark::decode(&restored.registry.state[1].value).is_some());
        assert_eq!(restored.registry.removed_members, [5]);
        let members: Vec<&str> = restored
            .registry
            .members
            .iter()
            .map(|member| &*member.address)
            .collect();
        assert_eq!(members, ["new:5050"]);
        Ok(())
    }
}
