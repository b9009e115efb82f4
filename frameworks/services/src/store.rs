//! The scheduler's persistent state: the framework id, service versions, restart counts, volumes, launches and claims.
//!
//! A *launch* is the record of a task. It is stored before the task's ACCEPT call is sent, so that a later scheduler
//! never launches a duplicate. The state is in the masters ([`Replicated`]) or in a local directory ([`Directory`]).

mod directory;
mod namespace;
mod replicated;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use proffer_sdk::Masters;
use proffer_sdk::fenced_store;
use proffer_sdk::leadership::Fence;
use proffer_sdk::state::StateError;

use crate::action_locks::ActionLocks;
use crate::claims::Ledger;
use crate::generated::LabelKey;
use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::Versions;

pub use directory::Directory;
pub use namespace::Namespace;
pub(crate) use replicated::FRAMEWORK_ID;
pub use replicated::Replicated;

/// The location of the persistent state.
#[derive(Clone, Debug)]
pub enum StateLocation {
    /// A local directory.
    Directory(PathBuf),
    Masters(Namespace),
}

impl StateLocation {
    /// The masters' namespace for the framework `name`.
    pub(crate) fn replicated(name: &str) -> Self {
        Self::Masters(proffer_sdk::program::namespace("services/", name).into())
    }
}

/// A failure to read or write the state.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file system operation failed.
    #[error("failed to {action} {}", .path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error("the state directory {} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// A stored value cannot be parsed.
    #[error("failed to parse {}: {reason}", .path.display())]
    Corrupt {
        /// The file, or the key.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
    /// Another scheduler has become active.
    #[error("another scheduler is now active")]
    Fenced,
    /// A specification exceeds the masters' size limit for a value.
    #[error("the specification has {bytes} bytes as JSON, but the masters store at most {max}")]
    TooLong { bytes: usize, max: usize },
    /// A request to the masters failed.
    #[error("failed to {action} `{key}` in the masters' state")]
    State {
        action: &'static str,
        key: String,
        source: StateError,
    },
}

impl StoreError {
    /// Returns true if another scheduler is active. The driver then steps down, so nobody needs to act.
    pub(crate) fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced)
    }
}

impl From<fenced_store::StoreError> for StoreError {
    fn from(error: fenced_store::StoreError) -> Self {
        match error {
            fenced_store::StoreError::State { action, key, source } => Self::State { action, key, source },
            _ => Self::Fenced,
        }
    }
}

/// The state that a previous scheduler stored.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The framework id, once registered.
    pub framework_id: Option<String>,
    pub services: Vec<Versions>,
    /// The restart counts, by service.
    pub restarts: BTreeMap<String, u64>,
    /// The persistent volumes.
    pub volume_sets: Vec<VolumeSet>,
    /// The non-terminal tasks, in launch order.
    pub launches: Vec<Launch>,
    pub claims: Ledger,
    pub locks: Vec<ActionLocks>,
    /// The ids of the services that are held after a restore of the masters.
    pub held: BTreeSet<String>,
}

/// The persistent state of a running scheduler.
#[derive(Debug)]
pub enum Store {
    /// In a local directory.
    Directory(Directory),
    /// In the masters' state.
    Masters(Box<Replicated>),
}

impl Store {
    /// Opens and loads a local directory.
    pub(crate) fn directory(path: &Path) -> Result<(Self, Recovered), StoreError> {
        let (directory, recovered) = Directory::open(path)?;
        Ok((Self::Directory(directory), recovered))
    }

    /// Opens and loads the masters' state, as the active scheduler.
    pub(crate) async fn replicated(
        masters: &Masters,
        namespace: &Namespace,
        fence: Fence,
    ) -> Result<(Self, Recovered), StoreError> {
        let (replicated, recovered) = Replicated::open(masters.clone(), namespace, fence).await?;
        Ok((Self::Masters(Box::new(replicated)), recovered))
    }

    pub async fn save_framework_id(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_framework_id(id),
            Self::Masters(replicated) => replicated.save_framework_id(id).await,
        }
    }

    pub async fn save_service(&mut self, versions: &Versions) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_service(versions),
            Self::Masters(replicated) => replicated.save_service(versions).await,
        }
    }

    pub async fn delete_service(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.delete_service(id),
            Self::Masters(replicated) => replicated.delete_service(id).await,
        }
    }

    pub(crate) async fn save_claims(&mut self, ledger: &Ledger) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_claims(ledger),
            Self::Masters(replicated) => replicated.save_claims(ledger).await,
        }
    }

    /// Stores the locks of an installation, or deletes their record if there are none.
    pub(crate) async fn save_locks(&mut self, locks: &ActionLocks) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_locks(locks),
            Self::Masters(replicated) => replicated.save_locks(locks).await,
        }
    }

    /// The number of bytes that the scheduler divides among teams.
    pub(crate) fn capacity(&self) -> u64 {
        match self {
            Self::Directory(_) => u64::MAX,
            Self::Masters(replicated) => replicated.capacity(),
        }
    }

    /// Stores launches durably.
    pub async fn save_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_launches(launches),
            Self::Masters(replicated) => replicated.save_launches(launches).await,
        }
    }

    /// Replaces stored launches. Each must be the latest of its instance.
    pub(crate) async fn replace_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.replace_launches(launches),
            Self::Masters(replicated) => replicated.replace_launches(launches).await,
        }
    }

    pub async fn save_volume_set(&mut self, volume_set: &VolumeSet) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_volume_set(volume_set),
            Self::Masters(replicated) => replicated.save_volume_set(volume_set).await,
        }
    }

    pub async fn delete_volume_set(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.delete_volume_set(id),
            Self::Masters(replicated) => replicated.delete_volume_set(id).await,
        }
    }

    /// Stores a service's restart count. A lost write is harmless.
    pub fn save_restarts(&mut self, service: &str, restarts: u64) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_restarts(service, restarts),
            Self::Masters(replicated) => {
                replicated.save_restarts(service, restarts);
                Ok(())
            }
        }
    }

    /// Deletes the launch of a terminated task. A lost write is harmless, because reconciliation reports the
    /// termination again.
    pub fn forget(&mut self, task_id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.forget(task_id),
            Self::Masters(replicated) => {
                replicated.forget(task_id);
                Ok(())
            }
        }
    }

    /// The keys in the masters' state, unless the store is a local directory.
    pub(crate) fn fenced_store(&self) -> Option<fenced_store::FencedStore> {
        match self {
            Self::Directory(_) => None,
            Self::Masters(replicated) => Some(replicated.fenced_store()),
        }
    }

    /// A local directory has no such key, because a restore of the masters does not affect it.
    pub(crate) fn label_key(&self) -> Option<&LabelKey> {
        match self {
            Self::Directory(_) => None,
            Self::Masters(replicated) => replicated.label_key.as_ref(),
        }
    }

    /// Deletes all state after a teardown. A local directory is left unchanged.
    pub async fn clear(&mut self) -> Result<(), StoreError> {
        match self {
            Self::Directory(_) => Ok(()),
            Self::Masters(replicated) => replicated.clear().await,
        }
    }
}
