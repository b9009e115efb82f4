//! The scheduler's namespace in the masters' key-value state, with this process's last snapshot of its contents.
//!
//! If the masters are restored from a backup, the scheduler uses the snapshot to write the lost entries again.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::Versions;

use super::LiveState;
use super::replicated::WrittenKeys;

/// A namespace in the masters' state. Clones share the snapshot.
#[derive(Clone)]
pub struct Namespace {
    name: String,
    pub(super) snapshot: SharedSnapshot,
}

impl From<String> for Namespace {
    fn from(name: String) -> Self {
        Self {
            name,
            snapshot: SharedSnapshot::default(),
        }
    }
}

impl Deref for Namespace {
    type Target = str;

    fn deref(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The snapshot that the last active scheduler in this process took when it stopped.
pub(super) type SharedSnapshot = Arc<Mutex<Option<StateSnapshot>>>;

/// A stopped scheduler's copy of the persistent state.
#[derive(Clone, Debug)]
pub(super) struct StateSnapshot {
    pub(super) written: WrittenKeys,
    pub(super) services: BTreeMap<String, Versions>,
    volume_sets: Vec<VolumeSet>,
    launches: Vec<Launch>,
}

impl StateSnapshot {
    pub(super) fn new(written: WrittenKeys, live_state: LiveState<'_>) -> Self {
        Self {
            written,
            services: live_state.services.clone(),
            volume_sets: live_state.volume_sets.into_iter().cloned().collect(),
            launches: live_state.launches.into_iter().cloned().collect(),
        }
    }

    pub(super) fn as_live_state(&self) -> LiveState<'_> {
        LiveState {
            services: &self.services,
            volume_sets: self.volume_sets.iter().collect(),
            launches: self.launches.iter().collect(),
        }
    }
}
