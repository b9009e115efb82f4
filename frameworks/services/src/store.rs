//! What survives the scheduler: its framework id, the versions of its services, how often their instances were replaced, and the
//! tasks that it launched.
//!
//! A launch is kept before its ACCEPT is sent, so that no process launches an instance of which an earlier one has a task.
//! It is kept by the masters ([`Replicated`]), or in a directory of this host ([`Directory`]).

mod directory;
mod namespace;
mod replicated;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use proffer_sdk::Masters;
use proffer_sdk::leadership::{Fence, LEADER, LeadershipError};
use proffer_sdk::state::StateError;

use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::Versions;

pub use directory::Directory;
pub use namespace::Namespace;
pub(crate) use replicated::FRAMEWORK_ID;
pub use replicated::Replicated;

/// Where it is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateLocation {
    /// In a directory of this host.
    Directory(PathBuf),
    /// By the masters.
    Masters(Namespace),
}

impl StateLocation {
    /// The masters' namespace for the framework `name`.
    pub(crate) fn replicated(name: &str) -> Self {
        Self::Masters(proffer_sdk::program::namespace("services/", name).into())
    }
}

/// Why it cannot be kept, or found.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A step on the file system failed.
    #[error("{action} {}", .path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// With which file.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error("another process uses the state directory {}", .0.display())]
    Locked(PathBuf),
    /// A file says something that cannot be understood.
    #[error("{} cannot be understood: {reason}", .path.display())]
    Corrupt {
        /// The file, or the key.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Another process wrote it.
    #[error("another scheduler is active now: it has changed `{0}` of the masters' state")]
    Overtaken(String),
    /// A specification is longer than a value of the masters' state may be.
    #[error("the specification has {bytes} bytes as JSON; up to {max} are kept by the masters")]
    TooLong {
        /// Its length.
        bytes: usize,
        /// How long it may be.
        max: usize,
    },
    /// The masters did not do it.
    #[error("{action} `{key}` of the masters' state")]
    State {
        /// What was tried.
        action: &'static str,
        /// With which key.
        key: String,
        /// Why it failed.
        source: StateError,
    },
}

impl From<LeadershipError> for StoreError {
    fn from(error: LeadershipError) -> Self {
        let key = LEADER.to_owned();
        match error {
            LeadershipError::Overtaken => Self::Overtaken(key),
            LeadershipError::State { action, source } => Self::State { action, key, source },
        }
    }
}

/// What an earlier process left.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The id of the framework, once it was registered.
    pub framework_id: Option<String>,
    /// The versions of the services.
    pub services: Vec<Versions>,
    /// How often instances were replaced, by service.
    pub restarts: BTreeMap<String, u64>,
    /// Where persistent volumes lie.
    pub volume_sets: Vec<VolumeSet>,
    /// The tasks that were not known to have ended, in the order of their launches.
    pub launches: Vec<Launch>,
}

/// All that a running scheduler knows of what is to survive it.
#[derive(Debug)]
pub(crate) struct LiveState<'a> {
    /// The versions of the services.
    pub(crate) services: &'a BTreeMap<String, Versions>,
    /// Where persistent volumes lie.
    pub(crate) volume_sets: Vec<&'a VolumeSet>,
    /// The tasks that are not known to have ended.
    pub(crate) launches: Vec<&'a Launch>,
}

/// What survives a running scheduler.
#[derive(Debug)]
pub enum Store {
    /// In a directory of this host.
    Directory(Directory),
    /// By the masters.
    Masters(Box<Replicated>),
}

impl Store {
    /// Opens a directory of this host, and tells what an earlier process left.
    pub(crate) fn directory(path: &Path) -> Result<(Self, Recovered), StoreError> {
        let (directory, recovered) = Directory::open(path)?;
        Ok((Self::Directory(directory), recovered))
    }

    /// Opens what the masters keep, for the active scheduler.
    pub(crate) async fn replicated(
        masters: &Masters,
        namespace: &Namespace,
        fence: Fence,
    ) -> Result<(Self, Recovered), StoreError> {
        let (replicated, recovered) = Replicated::open(masters.clone(), namespace, fence).await?;
        Ok((Self::Masters(Box::new(replicated)), recovered))
    }

    /// Keeps the id of the framework.
    pub async fn save_framework_id(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_framework_id(id),
            Self::Masters(replicated) => replicated.save_framework_id(id).await,
        }
    }

    /// Keeps the versions of a service.
    pub async fn save_service(&mut self, versions: &Versions) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_service(versions),
            Self::Masters(replicated) => replicated.save_service(versions).await,
        }
    }

    /// Drops a service.
    pub async fn delete_service(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.delete_service(id),
            Self::Masters(replicated) => replicated.delete_service(id).await,
        }
    }

    /// Keeps launches; when it returns they survive.
    pub async fn launching(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.launching(launches),
            Self::Masters(replicated) => replicated.launching(launches).await,
        }
    }

    /// Replaces stored launches. Each has to be the latest of its instance.
    pub(crate) async fn replace_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.replace_launches(launches),
            Self::Masters(replicated) => replicated.launching(launches).await,
        }
    }

    /// Keeps where persistent volumes lie.
    pub async fn save_volume_set(&mut self, volume_set: &VolumeSet) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_volume_set(volume_set),
            Self::Masters(replicated) => replicated.save_volume_set(volume_set).await,
        }
    }

    /// Drops what is known of persistent volumes that are no more.
    pub async fn delete_volume_set(&mut self, id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.delete_volume_set(id),
            Self::Masters(replicated) => replicated.delete_volume_set(id).await,
        }
    }

    /// Keeps how often instances of a service were replaced. What is lost of this does no harm.
    pub fn save_restarts(&mut self, service: &str, restarts: u64) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.save_restarts(service, restarts),
            Self::Masters(replicated) => {
                replicated.save_restarts(service, restarts);
                Ok(())
            }
        }
    }

    /// Drops a task that has ended. What is lost of this does no harm: reconciliation tells of the end again.
    pub fn forget(&mut self, task_id: &str) -> Result<(), StoreError> {
        match self {
            Self::Directory(directory) => directory.forget(task_id),
            Self::Masters(replicated) => {
                replicated.forget(task_id);
                Ok(())
            }
        }
    }

    /// Writes again what the masters have lost since it was written, as after they were restored from a backup.
    pub(crate) async fn repair(&mut self, known: LiveState<'_>) -> Result<(), StoreError> {
        match self {
            Self::Directory(_) => Ok(()),
            Self::Masters(replicated) => replicated.repair(known).await,
        }
    }

    /// The scheduler ends. What it knows is remembered in this process, should it become the active one again.
    pub(crate) fn remember(&mut self, known: LiveState<'_>) {
        if let Self::Masters(replicated) = self {
            replicated.remember(known);
        }
    }

    /// Drops all, as the framework is no more. A directory stays as it is.
    pub async fn clear(&mut self) -> Result<(), StoreError> {
        match self {
            Self::Directory(_) => Ok(()),
            Self::Masters(replicated) => replicated.clear().await,
        }
    }
}
