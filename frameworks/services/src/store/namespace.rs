//! Where the masters keep the state of a scheduler, and what this process remembers of it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::Versions;

use super::LiveState;
use super::replicated::Written;

/// A namespace of the masters' state. Clones share what this process remembers of it.
#[derive(Clone)]
pub struct Namespace {
    name: String,
    memory: Memory,
}

impl Namespace {
    pub(super) fn memory(&self) -> &Memory {
        &self.memory
    }
}

impl From<String> for Namespace {
    fn from(name: String) -> Self {
        Self {
            name,
            memory: Memory::default(),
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

impl PartialEq for Namespace {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Namespace {}

/// What the last scheduler of this process knew when it ended.
pub(super) type Memory = Arc<Mutex<Option<Remembered>>>;

/// All that a scheduler knew of what is to survive it.
#[derive(Clone, Debug)]
pub(super) struct Remembered {
    pub(super) written: Written,
    pub(super) services: BTreeMap<String, Versions>,
    volume_sets: Vec<VolumeSet>,
    launches: Vec<Launch>,
}

impl Remembered {
    pub(super) fn new(written: Written, known: LiveState<'_>) -> Self {
        Self {
            written,
            services: known.services.clone(),
            volume_sets: known.volume_sets.into_iter().cloned().collect(),
            launches: known.launches.into_iter().cloned().collect(),
        }
    }

    pub(super) fn known(&self) -> LiveState<'_> {
        LiveState {
            services: &self.services,
            volume_sets: self.volume_sets.iter().collect(),
            launches: self.launches.iter().collect(),
        }
    }
}
