//! Sidecars: further tasks in an instance's task group.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::Rejection;
use proffer_task_spec::resources;
use serde::Serialize;
use serde_json::Value;

use super::fields::FieldReader;
use super::problems::Problems;
use super::read_size;
use super::values::{check_count, check_label, check_range, check_unique};
use super::{
    Artifact, ContainerOptions, DEFAULT_CPUS, DEFAULT_MEM_MIB, FILES_BYTES_MAX, FileSpec, HealthCheck, MOUNTS_MAX,
    ReadinessCheck, Run, ServiceSpec, artifacts, env, image, volumes,
};

pub const SIDECARS_MAX: usize = 8;

/// The sandbox directory that an instance shares with its sidecars.
pub const SHARED: &str = "shared";

/// A command that runs next to the main task, in its own container.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Sidecar {
    /// Its name, a unique DNS label.
    pub name: String,
    /// The container image. Without one, the command runs on the agent's file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    #[serde(flatten)]
    pub container: ContainerOptions,
    #[serde(flatten)]
    pub run: Run,
    pub cpus: f64,
    /// Its memory in MiB.
    pub mem: f64,
    /// Its disk in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<f64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Files to fetch into its own sandbox before the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// Files with inline content or from a secret.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileSpec>,
    /// A check that must pass for the instance to be ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<ReadinessCheck>,
    /// A check that kills the sidecar when it fails. Unless the sidecar is optional, the whole instance is then
    /// replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// True if the instance keeps running when this sidecar exits.
    pub optional: bool,
}

/// The resources of an instance, including its sidecars.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TotalResources {
    pub cpus: f64,
    /// Memory in MiB.
    pub mem: f64,
    /// Disk in MiB, if any task requests some.
    pub disk: Option<f64>,
}

impl Sidecar {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let image = fields.optional("image", "the name of an image");
        let sidecar = Self {
            name: fields.required("name", "a string"),
            run: Run::read(&mut fields, image.as_ref()),
            container: ContainerOptions::read(&mut fields, image.is_some()),
            image,
            cpus: fields.nested("cpus", resources::read_cpus).unwrap_or(DEFAULT_CPUS),
            mem: fields.nested("mem", read_size).unwrap_or(DEFAULT_MEM_MIB),
            disk: fields.nested("disk", read_size),
            env: fields.string_map("env"),
            artifacts: fields.list("artifacts", Artifact::read),
            files: fields.list("files", FileSpec::read),
            readiness: fields.nested("readiness", ReadinessCheck::read),
            health: fields.nested("health", HealthCheck::read),
            optional: fields.optional("optional", "true or false").unwrap_or_default(),
        };
        fields.finish(sidecar)
    }

    fn validate(&self, spec: &ServiceSpec) -> Problems {
        let ports = &spec.ports;
        let mut problems = Problems::from(check_label("name", &self.name));
        problems.push(self.run.validate());
        problems.push(image::validate(self.image.as_ref()));
        problems.push(resources::validate_requests(self.cpus, self.mem, self.disk));
        problems.push(env::validate(&self.env, spec));
        problems.push(artifacts::validate(&self.artifacts));
        if let Some(check) = &self.health {
            problems.push(check.validate(ports).within("health"));
        }
        if let Some(check) = &self.readiness {
            problems.push(check.validate(ports).within("readiness"));
            if self.optional {
                let accepted = "`optional` or `readiness`, because the instance does not depend on an optional sidecar";
                problems.push(Rejection::new(
                    "readiness",
                    "cannot be combined with `optional`",
                    accepted,
                ));
            }
            if check.warnings {
                problems.push(Rejection::new(
                    "readiness.warnings",
                    "is only for the main task",
                    "false",
                ));
            }
        }
        problems.push(volumes::validate(&[], &self.files, self.image.is_some()));
        problems.push(check_count("files", self.files.len(), MOUNTS_MAX - 1));
        problems.push_each("files", &self.files, |file| check_outside_shared(&file.path));
        problems
    }

    /// Returns a copy without the fields that can change without a restart of the instances.
    pub(super) fn restart_relevant(&self) -> Self {
        Self {
            files: self.files.iter().map(FileSpec::restart_relevant).collect(),
            ..self.clone()
        }
    }
}

impl ServiceSpec {
    /// Sums the resources of the main task and its sidecars.
    pub fn total(&self) -> TotalResources {
        let sum = |main: f64, amount: fn(&Sidecar) -> f64| {
            round_to_thousandths(main + self.sidecars.iter().map(amount).sum::<f64>())
        };
        let disks = self.sidecars.iter().map(|sidecar| sidecar.disk);
        let disks: Vec<f64> = disks.chain([self.disk, self.shared_disk]).flatten().collect();
        TotalResources {
            cpus: sum(self.cpus, |sidecar| sidecar.cpus),
            mem: sum(self.mem, |sidecar| sidecar.mem),
            disk: (!disks.is_empty()).then(|| round_to_thousandths(disks.iter().sum())),
        }
    }

    pub(super) fn validate_sidecars(&self) -> Problems {
        let mut problems = Problems::from(check_count("sidecars", self.sidecars.len(), SIDECARS_MAX));
        let mut names = BTreeSet::new();
        problems.push_each("sidecars", &self.sidecars, |sidecar| {
            let mut problems = sidecar.validate(self);
            problems.push(check_unique(&mut names, "name", &sidecar.name, "unique names"));
            problems
        });
        if let Some(disk) = self.shared_disk {
            problems.push(check_range("shared_disk", disk, 1.0, 1e15));
            if self.sidecars.is_empty() {
                problems.push(Rejection::new(
                    "shared_disk",
                    "is set without sidecars",
                    "`shared_disk` together with `sidecars`",
                ));
            }
        }
        if !self.sidecars.is_empty() {
            problems.push(self.validate_shared());
        }
        problems
    }

    /// Checks that nothing else is mounted at or below the shared directory.
    fn validate_shared(&self) -> Result<(), Rejection> {
        if self.volumes.len() + self.files.len() >= MOUNTS_MAX {
            let accepted = format!(
                "up to {} volumes and files in total for a service with `sidecars`",
                MOUNTS_MAX - 1
            );
            return Err(Rejection::new(
                "files",
                "exceeds the mount limit together with `volumes`",
                accepted,
            ));
        }
        let volumes = self.volumes.iter().map(|volume| ("volumes", Some(&volume.path)));
        let files = self.files.iter().map(|file| ("files", Some(&file.path)));
        let artifacts = self
            .artifacts
            .iter()
            .map(|artifact| ("artifacts", artifact.path.as_ref()));
        for (list, path) in volumes.chain(files).chain(artifacts) {
            let checked = path.map_or(Ok(()), |path| check_outside_shared(path));
            checked.map_err(|rejection| rejection.within(list))?;
        }
        let bytes: usize = self.all_files().map(|file| file.content.len()).sum();
        if bytes > FILES_BYTES_MAX && self.sidecars.iter().any(|sidecar| !sidecar.files.is_empty()) {
            let accepted = format!("up to {FILES_BYTES_MAX} bytes in the files of all tasks together");
            return Err(Rejection::new(
                "sidecars",
                format!("brings the files to {bytes} bytes"),
                accepted,
            ));
        }
        Ok(())
    }

    /// The files of the main task and of the sidecars.
    pub fn all_files(&self) -> impl Iterator<Item = &FileSpec> {
        let of_sidecars = self.sidecars.iter().flat_map(|sidecar| &sidecar.files);
        self.files.iter().chain(of_sidecars)
    }
}

fn check_outside_shared(path: &str) -> Result<(), Rejection> {
    let accepted = "a path outside `shared`, which is reserved for the volume shared with sidecars";
    match path == SHARED || path.starts_with("shared/") {
        true => Err(Rejection::new("path", format!("is {path:?}"), accepted)),
        false => Ok(()),
    }
}

/// Rounds to the masters' precision.
fn round_to_thousandths(amount: f64) -> f64 {
    (amount * 1_000.0).round() / 1_000.0
}
