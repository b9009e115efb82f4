//! What runs beside the command of an instance, in the same task group.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{at_most, label, within};
use super::{Artifact, HealthCheck, MOUNTS_MAX, PortSpec, Run, ServiceSpec, artifacts, env, image};

/// The most sidecars of one service.
pub const SIDECARS_MAX: usize = 8;

/// The directory that an instance and its sidecars share, in the sandbox of each.
pub const SHARED: &str = "shared";

/// A command that runs beside that of an instance, with a container of its own.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Sidecar {
    /// Its name, a DNS label, each once.
    pub name: String,
    /// The image that it runs from; the agent's files where absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// What it runs.
    #[serde(flatten)]
    pub run: Run,
    /// Its CPUs.
    pub cpus: f64,
    /// Its memory in MiB.
    pub mem: f64,
    /// Its disk in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<f64>,
    /// Its environment.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// What is fetched into its own sandbox before the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// Ends it, and the instance unless it is optional, where it does not do well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// Whether the instance goes on without it.
    pub optional: bool,
}

/// What an instance takes of an agent, with all that runs beside it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Total {
    /// Processors.
    pub cpus: f64,
    /// Memory in MiB.
    pub mem: f64,
    /// Disk in MiB, where anything asks for some.
    pub disk: Option<f64>,
}

impl Sidecar {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::of(value)?;
        let defaults = ServiceSpec::command(String::new(), String::new());
        let image = fields.optional("image", "the name of an image");
        let sidecar = Self {
            name: fields.required("name", "a name as text"),
            run: Run::read(&mut fields, image.as_ref()),
            image,
            cpus: fields.optional("cpus", "a number").unwrap_or(defaults.cpus),
            mem: fields.optional("mem", "a number of MiB").unwrap_or(defaults.mem),
            disk: fields.optional("disk", "a number of MiB"),
            env: fields
                .optional("env", "a map from names to text; numbers need quotes")
                .unwrap_or_default(),
            artifacts: fields.list("artifacts", Artifact::read),
            health: fields.nested("health", HealthCheck::read),
            optional: fields.optional("optional", "true or false").unwrap_or_default(),
        };
        fields.end(sidecar)
    }

    fn validate(&self, ports: &[PortSpec]) -> Problems {
        let mut problems = Problems::from(label("name", &self.name));
        problems.note(self.run.validate());
        problems.note(image::validate(self.image.as_ref()));
        problems.note(within("cpus", self.cpus, 0.001, 1_000_000.0));
        problems.note(within("mem", self.mem, 1.0, 1e12));
        if let Some(disk) = self.disk {
            problems.note(within("disk", disk, 0.0, 1e15));
        }
        problems.note(env::validate(&self.env, ports));
        problems.note(artifacts::validate(&self.artifacts));
        if let Some(check) = &self.health {
            problems.note(check.validate(ports).within("health"));
        }
        problems
    }
}

impl ServiceSpec {
    /// What an instance takes of an agent, with all that runs beside it.
    pub fn total(&self) -> Total {
        let sum = |own: f64, of: fn(&Sidecar) -> f64| thousandths(own + self.sidecars.iter().map(of).sum::<f64>());
        let disks = self.sidecars.iter().map(|sidecar| sidecar.disk);
        let disks: Vec<f64> = disks.chain([self.disk, self.shared_disk]).flatten().collect();
        Total {
            cpus: sum(self.cpus, |sidecar| sidecar.cpus),
            mem: sum(self.mem, |sidecar| sidecar.mem),
            disk: (!disks.is_empty()).then(|| thousandths(disks.iter().sum())),
        }
    }

    pub(super) fn validate_sidecars(&self) -> Problems {
        let mut problems = Problems::from(at_most("sidecars", self.sidecars.len(), SIDECARS_MAX));
        let mut names = Vec::new();
        for (index, sidecar) in self.sidecars.iter().enumerate() {
            let mut of_sidecar = sidecar.validate(&self.ports);
            if names.contains(&sidecar.name.as_str()) {
                let problem = format!("is {:?} a second time", sidecar.name);
                of_sidecar.note(Rejection::new("name", problem, "every name once"));
            }
            names.push(&sidecar.name);
            problems.note(of_sidecar.at(index).within("sidecars"));
        }
        if let Some(disk) = self.shared_disk {
            problems.note(within("shared_disk", disk, 1.0, 1e15));
            if self.sidecars.is_empty() {
                problems.note(Rejection::new("shared_disk", "is set", "`sidecars` with it"));
            }
        }
        if !self.sidecars.is_empty() {
            problems.note(self.validate_shared());
        }
        problems
    }

    /// Nothing else may lie where the shared directory is mounted.
    fn validate_shared(&self) -> Result<(), Rejection> {
        if self.volumes.len() + self.files.len() >= MOUNTS_MAX {
            let accepted = format!("up to {} volumes and files together beside `sidecars`", MOUNTS_MAX - 1);
            return Err(Rejection::new(
                "files",
                "makes too many mounts with `volumes`",
                accepted,
            ));
        }
        let volumes = self.volumes.iter().map(|volume| ("volumes", Some(&volume.path)));
        let files = self.files.iter().map(|file| ("files", Some(&file.path)));
        let artifacts = self
            .artifacts
            .iter()
            .map(|artifact| ("artifacts", artifact.path.as_ref()));
        let covered = |path: &String| path == SHARED || path.starts_with("shared/");
        for (list, path) in volumes.chain(files).chain(artifacts) {
            if let Some(path) = path.filter(|path| covered(path)) {
                let accepted = "a path outside of `shared`, which an instance has in common with its sidecars";
                return Err(Rejection::new("path", format!("is {path:?}"), accepted).within(list));
            }
        }
        Ok(())
    }
}

/// As masters count.
fn thousandths(amount: f64) -> f64 {
    (amount * 1_000.0).round() / 1_000.0
}
