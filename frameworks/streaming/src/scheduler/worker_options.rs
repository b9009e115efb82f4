//! The task fields of a job's workers for which the frozen [`JobSpec`] has no room.

use std::collections::BTreeMap;

use proffer_sdk::proto::Rejection;
use proffer_task_spec::constraints::{self, Constraint};
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::resources::Limits;
use proffer_task_spec::task_resources::TaskResources;
use proffer_task_spec::values::check_count;
use proffer_task_spec::volumes::{self, Mode, VolumeSource, VolumeSpec};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

use super::spec::{JobSpec, VOLUMES_MAX};

/// The fields mean the same as in a service or a batch job. Sizes are in MiB.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct WorkerOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<f64>,
    #[serde(skip_serializing_if = "Limits::is_empty")]
    limits: Limits,
    #[serde(skip_serializing_if = "is_zero")]
    gpus: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    resources: BTreeMap<String, f64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) constraints: Vec<Constraint>,
    /// The volumes that are written as maps. Plain paths are in [`JobSpec::volumes`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<VolumeSpec>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl WorkerOptions {
    pub(super) const FIELDS: [&str; 6] = ["disk", "limits", "gpus", "resources", "constraints", "volumes"];

    pub(super) fn read(fields: &mut FieldReader) -> Self {
        let read = TaskResources::read(fields, 0.0, 0.0);
        Self {
            disk: read.disk,
            limits: read.limits,
            gpus: read.gpus,
            resources: read.resources,
            constraints: fields.list("constraints", Constraint::read),
            volumes: fields.list("volumes", VolumeSpec::read),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The requests and limits of one worker.
    pub(super) fn resources(&self, spec: &JobSpec) -> TaskResources {
        TaskResources {
            cpus: spec.cpus,
            mem: spec.mem,
            disk: self.disk,
            limits: self.limits,
            gpus: self.gpus,
            resources: self.resources.clone(),
        }
    }

    /// The volumes of both spellings. A plain path is mounted at the same path, and is writable.
    pub(super) fn all_volumes(&self, spec: &JobSpec) -> Vec<VolumeSpec> {
        let paths = spec.volumes.iter().map(|path| same_path(path));
        self.volumes.iter().cloned().chain(paths).collect()
    }

    /// Returns true if a placement that suits one suits the other.
    pub(super) fn same_shape(&self, other: &Self) -> bool {
        (self.disk, self.gpus) == (other.disk, other.gpus)
            && self.resources == other.resources
            && self.constraints == other.constraints
    }

    pub(super) fn validate(&self, spec: &JobSpec) -> Result<(), Rejection> {
        let mut problems = self.resources(spec).validate();
        problems.push(constraints::validate_filters(&self.constraints));
        if !self.volumes.is_empty() {
            let all = self.all_volumes(spec);
            problems.push(check_count("volumes", all.len(), VOLUMES_MAX));
            problems.push(volumes::validate_host_only(&all, &[], spec.image.is_some()));
        }
        problems.into_result()
    }
}

/// A writable mount of a host directory at the same path.
pub(super) fn same_path(path: &str) -> VolumeSpec {
    VolumeSpec {
        source: VolumeSource::Host(path.to_owned()),
        path: path.to_owned(),
        mode: Mode::Rw,
    }
}

/// Reads the stored form. Fields of later releases are ignored.
impl<'de> Deserialize<'de> for WorkerOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut fields = FieldReader::new(Value::deserialize(deserializer)?).map_err(de::Error::custom)?;
        let options = Self::read(&mut fields);
        fields.rest().1.into_result().map_err(de::Error::custom)?;
        Ok(options)
    }
}
