//! The master's work directory.
//!
//! ```text
//! <work_dir>/lock                 held while a master runs
//! <work_dir>/identity             JSON: the member id, the cluster, and a refusal to start
//! <work_dir>/cluster.key          the key that all masters of the cluster share, unless a flag names another file
//! <work_dir>/admin                the local administrator token
//! <work_dir>/log/*.wal            the raft log
//! <work_dir>/snapshots/*.snapshot registry snapshots
//! <work_dir>/registry/            the registry cache; may be removed while no master runs
//! ```
//!
//! Directories have mode 0700 and files 0600, because the log contains the environments and files of all services.
//!
//! The `identity` file is written twice. The first write stores the member id, before other masters learn it. The
//! second adds the cluster id, once the log and the first snapshot are durable. After a crash between the two writes,
//! the log and the snapshot are recreated.
//!
//! A pin is the fingerprint by which clients recognize a cluster key.

mod first_registry;
mod identity;
#[cfg(test)]
mod tests;

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use proffer_files::modes::{self, PRIVATE_DIRECTORY, PRIVATE_FILE};
use proffer_identity::Pin;
use proffer_proto::compiled::Compiled as _;
use proffer_proto::internal::registry::{Member, Registry};
use proffer_replication::eraftpb::{HardState, Snapshot};
use proffer_replication::{bootstrap, position};

pub use first_registry::{AUTHENTICATION_LEVEL, first_registry, requires_authentication_at};
pub use identity::{BootstrapMethod, Identity, Membership, Unformed};

use crate::faults;
use crate::log::snapshots::{self, Snapshots};
use crate::log::{self, Directory, Options, Position, Recovered, Wal};

/// The master's entries in the directory. Each may have an additional extension.
const ENTRIES: [&str; 7] = [
    "lock",
    "identity",
    "cluster.key",
    "admin",
    "log",
    "snapshots",
    "registry",
];

/// The work directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process holds the lock.
    #[error("work directory {} is in use by another master; use a different --work-dir", path.display())]
    InUse { path: PathBuf },
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The directory's contents are invalid.
    #[error("cannot use work directory {}: {problem}", path.display())]
    Invalid { path: PathBuf, problem: String },
    #[error("failed to open the raft log in {}", path.display())]
    Log { path: PathBuf, source: log::Error },
    #[error(transparent)]
    Snapshot(#[from] snapshots::Error),
}

/// A locked work directory. The lock is held until this, or the [`Storage`] made from it, is dropped.
#[derive(Debug)]
pub struct WorkDirectory {
    path: PathBuf,
    lock: File,
    membership: Option<Membership>,
    /// The pin of the cluster key.
    pin: Option<Pin>,
}

/// The opened storage of a master that belongs to a cluster. It holds the work directory's lock.
#[derive(Debug)]
pub struct Storage {
    pub identity: Identity,
    pub wal: Wal,
    /// The log's contents at startup.
    pub recovered: Recovered,
    /// The snapshot that the log follows.
    pub snapshot: Snapshot,
    pub snapshots: Snapshots,
    /// The path of the work directory.
    pub path: PathBuf,
    /// The path of the registry cache.
    pub registry: PathBuf,
    pub lock: File,
}

impl WorkDirectory {
    /// Locks a work directory, creating it if necessary, and makes it private.
    ///
    /// # Errors
    /// The directory is in use, its identity cannot be read, or the file system failed.
    pub fn open(path: &Path) -> Result<Self, Error> {
        modes::create_directory(path, PRIVATE_DIRECTORY).map_err(io_error("create", path))?;
        let lock = lock(path)?;
        if let Err(error) = modes::protect_state(path, &ENTRIES) {
            tracing::warn!(path = %path.display(), %error, "failed to make the work directory private; tasks may be able to read it");
        }
        Ok(Self {
            path: path.to_path_buf(),
            lock,
            membership: identity::read(path)?,
            pin: None,
        })
    }

    /// Returns the recorded membership, or `None` for a new directory.
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// Adds the checksum to an `identity` file that an older release wrote.
    pub fn add_checksum(&mut self) -> Result<(), Error> {
        match self.membership.clone() {
            Some(membership) if !identity::has_checksum(&self.path) => self.write(membership),
            _ => Ok(()),
        }
    }

    /// Records the cluster key's pin. It is persisted once the master belongs to a cluster.
    pub fn record_key(&mut self, pin: Pin) -> Result<(), Error> {
        self.pin = Some(pin);
        match self.membership.clone() {
            Some(Membership::Formed(identity)) if identity.pin != self.pin => {
                let pin = self.pin;
                self.write(Membership::Formed(Identity { pin, ..identity }))
            }
            _ => Ok(()),
        }
    }

    /// Returns the durable member id of a master without a cluster, and generates one if necessary. A change of
    /// bootstrap method generates a new id, so that peers stop expecting the old one.
    ///
    /// # Errors
    /// The master belongs to a cluster, there is a log without an identity, or the file system failed.
    pub fn member(&mut self, method: BootstrapMethod) -> Result<u64, Error> {
        match &self.membership {
            Some(Membership::Formed(identity)) => {
                return Err(self.invalid(format!("it already belongs to cluster {}", identity.cluster_id)));
            }
            Some(Membership::Unformed(unformed)) if unformed.method == method => return Ok(unformed.member),
            Some(Membership::Unformed(_)) => {}
            None => self.clear()?,
        }
        let member = identity::generate_member_id();
        self.write(Membership::Unformed(Unformed { member, method }))?;
        faults::MEMBER_NAMED.pass();
        Ok(member)
    }

    /// Durably creates a new cluster with these members, which include this master.
    ///
    /// # Errors
    /// The master has no id or already has a cluster, or the file system failed.
    pub fn bootstrap(&mut self, cluster_id: &str, cluster: &str, members: &[Member]) -> Result<(), Error> {
        let registry = first_registry(members);
        let voters: Vec<u64> = registry.members.iter().map(|member| member.id).collect();
        let founders = if members.len() > 1 { members } else { &[] };
        self.initialize(&bootstrap(&voters, registry.encoded()), cluster_id, cluster, founders)
    }

    /// Durably records membership in an existing cluster. The log is empty and starts at a lower index than the log of
    /// any initial member, so the leader must send a snapshot.
    ///
    /// # Errors
    /// The master has no id or already has a cluster, or the file system failed.
    pub fn join(&mut self, cluster_id: &str, cluster: &str) -> Result<(), Error> {
        self.initialize(&Snapshot::default(), cluster_id, cluster, &[])
    }

    /// Durably creates a single-master group from a restored registry, at the given log position.
    ///
    /// # Errors
    /// The master has no id or already has a cluster, or the file system failed.
    pub fn restore(
        &mut self,
        registry: &Registry,
        position: Position,
        cluster_id: &str,
        cluster: &str,
    ) -> Result<(), Error> {
        let voters: Vec<u64> = registry.members.iter().map(|member| member.id).collect();
        let mut snapshot = bootstrap(&voters, registry.encoded());
        snapshot.mut_metadata().index = position.index;
        snapshot.mut_metadata().term = position.term;
        self.initialize(&snapshot, cluster_id, cluster, &[])
    }

    /// Opens the log and the snapshots.
    ///
    /// # Errors
    /// The master has no cluster, the data is corrupt, or the file system failed.
    pub fn into_storage(self) -> Result<Storage, Error> {
        let Some(Membership::Formed(identity)) = self.membership else {
            return Err(self.invalid("its master has no cluster yet".to_owned()));
        };
        let (mut wal, recovered) =
            Wal::open(log_directory(&self.path)?, Options::default()).map_err(log_error(&self.path))?;
        let snapshots = open_snapshots(&self.path)?;
        let snapshot = match recovered.snapshot {
            // A new member that has not received the leader's snapshot yet.
            Position { index: 0, .. } => Snapshot::default(),
            position => snapshots.load(position)?,
        };
        snapshots.remove_others(recovered.snapshot);
        wal.update_segment_capacity(snapshot.data.len() as u64);
        Ok(Storage {
            identity,
            wal,
            recovered,
            snapshot,
            snapshots,
            registry: self.path.join("registry"),
            path: self.path,
            lock: self.lock,
        })
    }

    /// Writes the snapshot, the log and the identity, in this order.
    fn initialize(
        &mut self,
        snapshot: &Snapshot,
        cluster_id: &str,
        cluster: &str,
        founders: &[Member],
    ) -> Result<(), Error> {
        let Some(Membership::Unformed(Unformed { member, .. })) = self.membership else {
            return Err(self.invalid("it already belongs to a cluster, or has no member id".to_owned()));
        };
        self.clear()?;
        let start = position(snapshot);
        let mut state = HardState::default();
        (state.term, state.commit) = (start.term, start.index);
        if start.index > 0 {
            open_snapshots(&self.path)?.save(snapshot)?;
        }
        faults::BEGIN_BEFORE_LOG.pass();
        Wal::create(log_directory(&self.path)?, Options::default(), start, state).map_err(log_error(&self.path))?;
        faults::BEGIN_BEFORE_IDENTITY.pass();
        self.write(Membership::Formed(Identity {
            cluster_id: cluster_id.to_owned(),
            cluster: cluster.to_owned(),
            member,
            founders: founders.to_vec(),
            pin: self.pin,
            refusal: None,
        }))?;
        faults::BEGUN.pass();
        Ok(())
    }

    /// Removes the log of an interrupted bootstrap.
    fn clear(&self) -> Result<(), Error> {
        if Wal::exists(&log_directory(&self.path)?).map_err(log_error(&self.path))? {
            remove_unfinished(&self.path, &self.path.join("log"))?;
        }
        Ok(())
    }

    fn write(&mut self, membership: Membership) -> Result<(), Error> {
        identity::write(&self.path, &membership)?;
        self.membership = Some(membership);
        Ok(())
    }

    fn invalid(&self, problem: String) -> Error {
        Error::Invalid {
            path: self.path.clone(),
            problem,
        }
    }
}

impl Storage {
    /// Opens a master's storage, or creates a single-master cluster with an empty registry.
    ///
    /// # Errors
    /// The directory is in use, corrupt or waiting for peers, or the file system failed.
    pub fn open(path: &Path, cluster: &str) -> Result<Self, Error> {
        let mut directory = WorkDirectory::open(path)?;
        if directory.membership().is_none() {
            let member = directory.member(BootstrapMethod::Peers)?;
            let cluster_id = new_cluster_id();
            directory.initialize(&bootstrap(&[member], Vec::new()), &cluster_id, cluster, &[])?;
        }
        directory.into_storage()
    }
}

/// Durably records that the master of this directory must never start again. The caller holds the directory's lock.
///
/// # Errors
/// The file system failed.
pub fn refuse(path: &Path, reason: &str) -> Result<(), Error> {
    let Some(Membership::Formed(identity)) = identity::read(path)? else {
        return Ok(());
    };
    let refusal = Some(reason.to_owned());
    identity::write(path, &Membership::Formed(Identity { refusal, ..identity }))
}

/// Returns the reason for which the master of this directory never starts again, if there is one.
pub fn refusal(path: &Path) -> Option<String> {
    match identity::read(path) {
        Ok(Some(Membership::Formed(identity))) => identity.refusal,
        _ => None,
    }
}

/// Reads the membership of a directory whose master may be running.
///
/// # Errors
/// The `identity` file is unreadable or corrupt.
pub fn read_membership(path: &Path) -> Result<Option<Membership>, Error> {
    identity::read(path)
}

/// Generates a random cluster id.
pub fn new_cluster_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

fn lock(path: &Path) -> Result<File, Error> {
    let file_path = path.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(PRIVATE_FILE)
        .open(&file_path)
        .map_err(io_error("open", &file_path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::InUse {
            path: path.to_path_buf(),
        }),
        Err(TryLockError::Error(source)) => Err(io_error("lock", &file_path)(source)),
    }
}

/// Removes a log that has no cluster identity. It is left over from an interrupted bootstrap, unless it has entries.
fn remove_unfinished(path: &Path, log_path: &Path) -> Result<(), Error> {
    let disk = Directory::create(log_path).map_err(io_error("open", log_path))?;
    let used = match Wal::open(disk, Options::default()) {
        Ok((_, recovered)) => !recovered.entries.is_empty() || recovered.snapshot.index > 1,
        Err(log::Error::Io { .. } | log::Error::Failed) => true,
        // An interrupted creation leaves one blank segment.
        Err(log::Error::Damaged { offset, .. }) => offset != 0,
        Err(log::Error::Incomplete { .. }) => true,
    };
    if used {
        return Err(Error::Invalid {
            path: path.to_path_buf(),
            problem: format!(
                "it has a raft log, but its `identity` file names no cluster. {}",
                log::ADVICE
            ),
        });
    }
    fs::remove_dir_all(log_path)
        .and_then(|()| modes::create_directory(log_path, PRIVATE_DIRECTORY))
        .map_err(io_error("clear", log_path))
}

fn log_directory(path: &Path) -> Result<Directory, Error> {
    let path = path.join("log");
    Directory::create(&path).map_err(io_error("create", &path))
}

fn log_error(path: &Path) -> impl FnOnce(log::Error) -> Error {
    let path = path.join("log");
    move |source| Error::Log { path, source }
}

fn open_snapshots(path: &Path) -> Result<Snapshots, Error> {
    let path = path.join("snapshots");
    Snapshots::create(path.clone()).map_err(io_error("create", &path))
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_path_buf();
    move |source| Error::Io { action, path, source }
}
