//! The on-disk records of containers that use devices or isolator modules (the operator's plugin programs). They hold
//! the container's *edits*: the variables, device nodes, mounts, hooks and groups that its devices and modules add. A
//! record is written before the first module is called, and removed after the last cleanup, so a restarted agent can
//! finish that cleanup.
//!
//! ```text
//! <runtime_dir>/edits/<id>/    the OCI bundle that hooks get
//!   record.json
//!   config.json                the OCI configuration, if the container has hooks
//!   rootfs/                    the mount point of its image, if it has createContainer hooks
//! ```

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_files::atomic;
use serde::{Deserialize, Serialize};

use crate::container::edits::{ContainerEdits, NodeOwner};
use crate::container::modules::protocol::Command;
use crate::spec::ContainerId;
use crate::storage::file_modes;

const RECORD_FILE: &str = "record.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct EditRecord {
    /// The edits from the container's devices.
    pub(super) device_edits: ContainerEdits,
    /// The edits from the container's modules.
    pub(super) module_edits: ContainerEdits,
    /// The modules' cgroups that the container's processes join.
    pub(super) cgroups: Vec<PathBuf>,
    /// The container's modules, in the order in which they were called.
    pub(super) modules: Vec<ModuleUse>,
    pub(super) container: ModuleContainer,
    pub(super) owner: NodeOwner,
    /// True if the container has exited, and the cleanup of a module must be retried.
    #[serde(skip)]
    pub(super) cleanup_failed: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ModuleUse {
    pub(super) name: String,
    pub(super) commands: Vec<Command>,
    /// The resources that the module provides.
    pub(super) resources: Vec<String>,
}

/// The field `container` in the requests to modules.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ModuleContainer {
    pub(super) id: String,
    pub(super) sandbox: String,
    pub(super) image: bool,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The container's directory in the unified cgroup hierarchy.
    pub(super) cgroup: Option<String>,
    pub(super) resources: BTreeMap<String, f64>,
    /// For each resource of a module, the IDs of the units (indivisible items) that are assigned to the container.
    pub(super) assigned: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
pub(super) struct EditRecords {
    directory: PathBuf,
    records: Mutex<HashMap<ContainerId, Arc<EditRecord>>>,
}

impl EditRecord {
    /// Returns all edits. Those of modules override those of devices.
    pub(super) fn edits(&self) -> ContainerEdits {
        let mut edits = self.device_edits.clone();
        edits.append(&self.module_edits);
        edits
    }

    /// Returns the container's modules that implement a command.
    pub(super) fn modules_with(&self, command: Command) -> impl Iterator<Item = &str> {
        let modules = self.modules.iter();
        let implementing = modules.filter(move |module| module.commands.contains(&command));
        implementing.map(|module| module.name.as_str())
    }
}

impl EditRecords {
    /// Loads the records of a previous agent process.
    pub(super) fn open(runtime_dir: &Path) -> io::Result<Self> {
        let directory = runtime_dir.join("edits");
        file_modes::create_private(&directory)?;
        let mut records = HashMap::new();
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let id = ContainerId(entry.file_name().to_string_lossy().into_owned());
            let record = fs::read(entry.path().join(RECORD_FILE)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            let record = record.unwrap_or_else(|error| {
                tracing::warn!(
                    container_id = %id,
                    %error,
                    "failed to read the record of the container's devices and isolator modules"
                );
                EditRecord::default()
            });
            records.insert(id, Arc::new(record));
        }
        Ok(EditRecords {
            directory,
            records: Mutex::new(records),
        })
    }

    pub(super) fn bundle(&self, id: &ContainerId) -> PathBuf {
        self.directory.join(id.as_str())
    }

    pub(super) fn get(&self, id: &ContainerId) -> Option<Arc<EditRecord>> {
        self.records.lock().get(id).cloned()
    }

    pub(super) fn all(&self) -> HashMap<ContainerId, Arc<EditRecord>> {
        self.records.lock().clone()
    }

    /// Stores a record. After an error it is still in memory.
    pub(super) fn save(&self, id: &ContainerId, record: &EditRecord) -> io::Result<()> {
        self.records.lock().insert(id.clone(), Arc::new(record.clone()));
        fs::create_dir_all(self.bundle(id))?;
        atomic::write_atomically(&self.bundle(id).join(RECORD_FILE), serde_json::to_vec(record)?)
    }

    pub(super) fn remove(&self, id: &ContainerId) -> io::Result<()> {
        self.records.lock().remove(id);
        fs::remove_dir_all(self.bundle(id))
    }
}
