//! Backups: everything that the masters keep, in one file, from which a new group can go on.
//!
//! ```text
//! magic 8 | length of the head u32 | head | registry | crc32c of all before u32      (numbers little-endian)
//! ```
//! Head and registry are the messages `BackupHead` and `Registry`. A running group gives a backup of its newest state; the work
//! directory of a master that does not run gives one of what that master had, which is how a group goes on that has lost most of
//! its masters.
//!
//! A restored group goes on with the cluster's id, so agents and frameworks come back to it. What the old group did after the
//! backup was taken is unknown, so everything that is counted jumps beyond it: terms, which are part of new ids; the log's index,
//! which is the version of frameworks' state; the versions of agents' layouts.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use proffer_master_core::{Config, Effects, Input, Master, REMOVED_MEMBERS_MAX, Timestamp};
use proffer_proto::masters::BackupHead;
use proffer_proto::registry::{Layout, Member, Registry};
use proffer_units::unix_time;
use prost::Message as _;

use crate::driver::{self, Kept};
use crate::log::Position;
use crate::work_directory::{self, WorkDirectory};

const MAGIC: &[u8; 8] = b"PROFBAK\x01";
const CHECKSUM_LENGTH: usize = 4;

/// More elections than a group had since any backup that is of use.
const TERMS_SKIPPED: u64 = 1_000_000;
/// More changes than it had. 8,000 restores fit into what a JSON number holds exactly.
const VERSIONS_SKIPPED: u64 = 1 << 40;

/// A backup, read and checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Backup {
    /// Of which cluster it is, and when it was taken.
    pub head: BackupHead,
    /// What the masters kept.
    pub registry: Registry,
}

/// A backup cannot be taken, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read the backup {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The file is not a whole backup.
    #[error("{} is not a whole backup: {problem}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        problem: &'static str,
    },
    /// The work directory cannot be used.
    #[error(transparent)]
    Home(#[from] work_directory::Error),
    /// What the work directory holds cannot be understood.
    #[error("the work directory holds what cannot be backed up")]
    Content(#[from] driver::Error),
    /// The work directory is not empty.
    #[error(
        "the work directory {} is of a master of cluster {cluster_id} already; move it away, or give another --work-dir",
        path.display()
    )]
    Occupied {
        /// The directory.
        path: PathBuf,
        /// The cluster's id.
        cluster_id: String,
    },
}

/// The file for what a leader keeps. Takes its time where the registry is large.
pub fn encode(cluster_id: &str, cluster: &str, version: &str, kept: &Kept) -> Vec<u8> {
    let registry = driver::snapshots::encode(&kept.image);
    whole(&head(cluster_id, cluster, version, kept.position), &registry)
}

fn head(cluster_id: &str, cluster: &str, version: &str, position: Position) -> BackupHead {
    let now = unix_time::now();
    BackupHead {
        cluster_id: cluster_id.to_owned(),
        cluster: cluster.to_owned(),
        index: position.index,
        term: position.term,
        taken_ms: i64::try_from(now.as_millis()).unwrap_or(i64::MAX),
        version: version.to_owned(),
    }
}

fn whole(head: &BackupHead, registry: &[u8]) -> Vec<u8> {
    let head = head.encode_to_vec();
    let mut file = Vec::with_capacity(MAGIC.len() + 2 * CHECKSUM_LENGTH + head.len() + registry.len());
    file.extend_from_slice(MAGIC);
    // A head is some hundred bytes long.
    file.extend_from_slice(&(head.len() as u32).to_le_bytes());
    file.extend_from_slice(&head);
    file.extend_from_slice(registry);
    file.extend_from_slice(&crc32c::crc32c(&file).to_le_bytes());
    file
}

/// The file for what a master has that does not run.
///
/// # Errors
/// It runs, it is of no cluster, or its work directory is damaged.
pub fn of_work_directory(path: &Path, version: &str) -> Result<Vec<u8>, Error> {
    let home = WorkDirectory::open(path)?.into_home()?;
    let mut master = Master::new(Config::default());
    master.restore(driver::log_entry::decode_registry(home.snapshot.data.clone())?);
    let mut effects = Effects::new();
    let mut position = home.recovered.snapshot;
    // Whether the last entries were committed cannot be known. If this master had been elected it would have committed them.
    for entry in &home.recovered.entries {
        position = Position {
            index: entry.index,
            term: entry.term,
        };
        let is_change = entry.get_entry_type() == proffer_replication::eraftpb::EntryType::EntryNormal;
        if is_change && !entry.data.is_empty() {
            let committed = Input::Committed {
                index: entry.index,
                proposal: None,
                change: driver::log_entry::decode(entry.index, &entry.data)?,
            };
            master.step(Timestamp(0), committed, &mut effects);
            drop(effects.drain());
        }
    }
    position.term = position.term.max(home.recovered.hard_state.term);
    let kept = Kept {
        position,
        image: master.image(),
    };
    Ok(encode(
        &home.identity.cluster_id,
        &home.identity.cluster,
        version,
        &kept,
    ))
}

impl Backup {
    /// Reads a file.
    ///
    /// # Errors
    /// It cannot be read, or is not a whole backup.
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
    /// What is wrong with it.
    pub fn decode(bytes: Bytes) -> Result<Self, &'static str> {
        if !bytes.starts_with(&MAGIC[..MAGIC.len() - 1]) {
            return Err("it is no backup of masters");
        }
        if !bytes.starts_with(MAGIC) {
            return Err("a newer version took it");
        }
        let start = MAGIC.len() + CHECKSUM_LENGTH;
        let end = bytes.len().saturating_sub(CHECKSUM_LENGTH);
        if end < start || bytes[end..] != crc32c::crc32c(&bytes[..end]).to_le_bytes() {
            return Err("it is cut short or damaged");
        }
        let length = bytes[MAGIC.len()..start].try_into().map(u32::from_le_bytes);
        let head_end = start.saturating_add(length.map_or(usize::MAX, |length| length as usize));
        if head_end > end {
            return Err("its head is too long");
        }
        let head = BackupHead::decode(bytes.slice(start..head_end)).map_err(|_| "its head cannot be decoded")?;
        let registry = Registry::decode(bytes.slice(head_end..end)).map_err(|_| "its registry cannot be decoded")?;
        Ok(Self { head, registry })
    }

    /// Makes a work directory from which a master goes on as the only one of the cluster. Every earlier master is refused from
    /// then on.
    ///
    /// # Errors
    /// The directory is of a master already, one runs with it, or the disk failed.
    pub fn restore(self, path: &Path, address: &str, version: &str) -> Result<(), Error> {
        let mut directory = WorkDirectory::open(path)?;
        if let Some(work_directory::Standing::Formed(identity)) = directory.standing() {
            return Err(Error::Occupied {
                path: path.to_path_buf(),
                cluster_id: identity.cluster_id.clone(),
            });
        }
        let Self { head, mut registry } = self;
        renew(&mut registry);
        let member = directory.member(work_directory::Way::Peers)?;
        registry.members = vec![Member {
            id: member,
            address: address.to_owned(),
            level: registry.level.unwrap_or(1),
            version: version.to_owned(),
        }];
        let position = Position {
            index: head.index + VERSIONS_SKIPPED,
            term: head.term + TERMS_SKIPPED,
        };
        directory.go_on(&registry, position, &head.cluster_id, &head.cluster)?;
        Ok(())
    }
}

/// Takes out of a registry what was true of the old group alone.
fn renew(registry: &mut Registry) {
    let earlier = registry.members.iter().map(|member| member.id);
    registry.removed_members.extend(earlier);
    let excess = registry.removed_members.len().saturating_sub(REMOVED_MEMBERS_MAX);
    registry.removed_members.drain(..excess);
    for agent in &mut registry.agents {
        // An agent passes over a layout that is older than the one it has.
        agent.layout.get_or_insert_with(Layout::default).version += VERSIONS_SKIPPED;
    }
    for framework in &mut registry.frameworks {
        // It may have come back after the backup was taken; its whole time to return begins anew.
        framework.failover_deadline_ms = None;
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::registry::StateEntry;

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
        whole(&head("c-1", "blue", "0", position), &sample().encode_to_vec())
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
    fn a_restored_master_is_alone_and_far_ahead_of_the_old_group() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let backup = Backup::decode(sample_file().into()).map_err(anyhow::Error::msg)?;
        backup.clone().restore(directory.path(), "new:5050", "1")?;
        let again = backup.restore(directory.path(), "new:5050", "1").unwrap_err();
        assert!(matches!(again, Error::Occupied { .. }), "{again}");

        let file = of_work_directory(directory.path(), "1")?;
        let restored = Backup::decode(file.into()).map_err(anyhow::Error::msg)?;
        assert_eq!(
            (restored.head.cluster_id.as_str(), restored.head.cluster.as_str()),
            ("c-1", "blue")
        );
        assert!(restored.head.term > 2 + 1000 && restored.head.index > 9 + 1000);
        assert_eq!(restored.registry.state, sample().state);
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
