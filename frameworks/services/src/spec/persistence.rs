//! The `persistence` field: retention of persistent volumes.

use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::{FieldReader, read_seconds};
use super::problems::Problems;
use super::values::check_range;
use super::{ServiceSpec, VolumeSource, VolumeSpec};

/// The life cycle policy of persistent volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Persistence {
    /// The policy for volumes of removed instances.
    pub scale_down: ScaleDown,
    /// How long a pending instance waits for the agent that has its volumes. After that time it starts on another
    /// agent, with empty volumes. By default it waits forever.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_after_seconds: Option<f64>,
}

/// The policy for volumes of removed instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScaleDown {
    /// Keep them for a later scale-up.
    #[default]
    Keep,
    /// Destroy them with their data.
    Delete,
}

impl Persistence {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let persistence = Self {
            scale_down: fields.optional("scale_down", "keep or delete").unwrap_or_default(),
            replace_after_seconds: fields.nested("replace_after_seconds", read_seconds),
        };
        fields.finish(persistence)
    }

    pub(super) fn validate(&self) -> Result<(), Rejection> {
        match self.replace_after_seconds {
            Some(seconds) => check_range("replace_after_seconds", seconds, 0.0, 31_536_000.0),
            None => Ok(()),
        }
    }
}

impl ServiceSpec {
    /// The persistent volumes with their sizes in MiB.
    pub fn persistent_volumes(&self) -> impl Iterator<Item = (&VolumeSpec, f64)> {
        let volumes = self.volumes.iter();
        volumes.filter_map(|volume| Some((volume, volume.persistent_mib()?)))
    }

    /// The size of the persistent volume at a path, in MiB.
    pub(crate) fn volume_size(&self, path: &str) -> Option<f64> {
        self.persistent_volumes()
            .find_map(|(volume, size)| (volume.path == path).then_some(size))
    }

    /// The volumes, with the sizes of persistent ones set to 0, because a size change needs no restart.
    pub(super) fn volumes_without_sizes(&self) -> Vec<VolumeSpec> {
        let mut volumes = self.volumes.clone();
        for volume in &mut volumes {
            if let VolumeSource::Persistent(persistent) = &mut volume.source {
                persistent.size = 0.0;
            }
        }
        volumes
    }

    /// Returns true if the service has persistent volumes.
    pub fn is_stateful(&self) -> bool {
        self.volumes.iter().any(|volume| volume.persistent_mib().is_some())
    }
}
