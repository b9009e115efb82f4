//! What a service is to be: the specification that users write in YAML or JSON.
//!
//! A [`ServiceSpec`] that exists is valid: every way to make one from text goes through [`ServiceSpec::from_value`],
//! which rejects a field that it does not know, or a value that it does not accept, by the field's path. What is
//! accepted is done; what is known and cannot be done yet is rejected by its name. Each part of a specification has a
//! file of its own, with its type, how it is read, and what of it is accepted.

use std::collections::BTreeMap;

use proffer_proto::{Rejection, roles};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

mod artifacts;
mod backoff;
mod checks;
pub(crate) mod constraints;
mod contents;
mod document;
pub(crate) mod env;
mod expansion;
mod fields;
mod image;
mod init;
pub mod marathon;
pub(crate) mod network;
mod partition;
mod persistence;
mod ports;
mod preferences;
mod problems;
mod refused;
mod run;
mod set;
mod sidecars;
mod update;
mod values;
mod volumes;

use document::Document;
use fields::Fields;
use problems::Problems;
use values::{text, within};

use crate::template;

pub use artifacts::{ARTIFACTS_MAX, Artifact};
pub use backoff::Backoff;
pub use checks::{HealthCheck, Probe, ReadinessCheck};
pub use constraints::{CONSTRAINTS_MAX, Constraint, Operator};
pub use init::{INIT_MAX, InitStep};
pub use network::{DEFAULT_NETWORK, PORT_MAPPINGS_MAX, PortMapping, Protocol};
pub use partition::Partition;
pub use persistence::{Persistence, ScaleDown};
pub use ports::{PORTS_MAX, PortSpec};
pub use preferences::{Affinity, AffinityTo, PREFERENCES_MAX, Spread};
pub use run::Run;
pub use sidecars::{SHARED, SIDECARS_MAX, Sidecar, Total};
pub use update::{CanaryPolicy, CanarySize, OnFailure, Strategy, UpdatePolicy};
pub use volumes::{FILES_BYTES_MAX, FileSpec, MOUNTS_MAX, Mode, PersistentVolume, VolumeSource, VolumeSpec};

/// The most instances that one service may have.
pub const INSTANCES_MAX: u32 = 100_000;

/// The JSON schema of specifications.
pub const SCHEMA: &str = include_str!("../service.schema.json");

/// A service: a command of which a number of instances is kept running.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Value")]
pub struct ServiceSpec {
    /// Its name, a DNS label.
    pub id: String,
    /// The role that owns it, and whose resources it uses. A stored service without one has the scheduler's role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The image that an instance runs from; the agent's files where absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// What an instance runs.
    #[serde(flatten)]
    pub run: Run,
    /// What is run to its end before, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub init: Vec<InitStep>,
    /// What runs beside, in the same task group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<Sidecar>,
    /// How many instances are kept running.
    pub instances: u32,
    /// CPUs of an instance.
    pub cpus: f64,
    /// Memory of an instance in MiB.
    pub mem: f64,
    /// Disk of an instance in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<f64>,
    /// Disk of what an instance and its sidecars share, in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_disk: Option<f64>,
    /// Ports of an instance, in the order of `PORT0`, `PORT1`...
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortSpec>,
    /// The network of an instance; the host's where absent, unless ports are mapped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Where ports lead in the network of an instance.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub port_mappings: Vec<PortMapping>,
    /// Environment of an instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// What an operator wants to be said of its tasks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// What is fetched into the sandbox before the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// Files in the sandbox whose content is given here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileSpec>,
    /// Files and directories of the host that an instance sees, and directories of its own that outlive it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSpec>,
    /// What becomes of volumes that outlive instances.
    pub persistence: Persistence,
    /// The user as whom it runs; the framework's where absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The user of the commands without an image, in place of `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_user: Option<String>,
    /// Ends an instance that does not do well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// Tells whether an instance takes requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<ReadinessCheck>,
    /// Where instances may run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Over what instances had better lie evenly.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
    /// Where they had better be, or not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affinity: Vec<Affinity>,
    /// How long an instance that is to end goes on after it was taken out of discovery, in seconds.
    pub drain_seconds: f64,
    /// How long an instance may take to end after SIGTERM, in seconds.
    pub kill_grace_seconds: f64,
    /// How long a restart waits.
    pub backoff: Backoff,
    /// What becomes of instances whose agent is unreachable.
    pub partition: Partition,
    /// How running instances become those of a new version.
    pub update: UpdatePolicy,
}

impl ServiceSpec {
    /// A service of one instance with all else at its default; a start for programs.
    ///
    /// Fields may be set afterwards; [`ServiceSpec::validate`] says whether the result is valid.
    pub fn command(id: impl Into<String>, command: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            role: None,
            image: None,
            run: Run::Command(command.into()),
            init: Vec::new(),
            sidecars: Vec::new(),
            instances: 1,
            cpus: 0.1,
            mem: 64.0,
            disk: None,
            shared_disk: None,
            ports: Vec::new(),
            network: None,
            port_mappings: Vec::new(),
            env: BTreeMap::new(),
            labels: BTreeMap::new(),
            artifacts: Vec::new(),
            files: Vec::new(),
            volumes: Vec::new(),
            persistence: Persistence::default(),
            user: None,
            host_user: None,
            health: None,
            readiness: None,
            constraints: Vec::new(),
            spread: Vec::new(),
            affinity: Vec::new(),
            drain_seconds: 0.0,
            kill_grace_seconds: 5.0,
            backoff: Backoff::default(),
            partition: Partition::default(),
            update: UpdatePolicy::default(),
        }
    }

    /// Reads a specification in YAML or JSON, or an application of [`marathon`] of which all is honoured.
    ///
    /// # Errors
    /// All that is wrong, by the path of the first and in the words of all.
    pub fn from_yaml(text: &str) -> Result<Self, Rejection> {
        let document = Document::parse(text)?;
        if marathon::is_document(&document.value) {
            return marathon::Applications::read(document.with_texts_as_written())?.the_only();
        }
        Self::from_value(document.value)?.startable()
    }

    /// Reads a specification in JSON.
    pub fn from_json(text: &[u8]) -> Result<Self, Rejection> {
        let value = serde_json::from_slice::<Value>(text)
            .map_err(|error| Rejection::new("", format!("is not JSON ({error})"), "one service in JSON"))?;
        Self::from_value(value)
    }

    /// Reads a specification from its parsed form.
    ///
    /// # Errors
    /// All that is wrong, by the path of the first and in the words of all.
    pub fn from_value(value: Value) -> Result<Self, Rejection> {
        let (spec, mut problems) = Self::read(value)?;
        // What is wrong already is not told again in other words.
        let wrong: Vec<String> = problems
            .0
            .iter()
            .map(|problem| top(&problem.field).to_owned())
            .collect();
        let is_told = |problem: &Rejection| {
            let field = top(&problem.field);
            let names_ports = [
                "command",
                "argv",
                "env",
                "files",
                "health",
                "readiness",
                "port_mappings",
                "init",
                "sidecars",
            ];
            wrong
                .iter()
                .any(|wrong| wrong == field || wrong == "ports" && names_ports.contains(&field))
        };
        let more = spec.problems().0.into_iter().filter(|problem| !is_told(problem));
        problems.0.extend(more);
        problems.into_result()?;
        Ok(spec)
    }

    /// What there is of a specification, and what is wrong with the form of the rest.
    fn read(value: Value) -> Result<(Self, Problems), Rejection> {
        let mut fields = Fields::of(value)?;
        let refused = refused::take(&mut fields);
        let defaults = Self::command(String::new(), String::new());
        let texts = "a map from names to text; numbers need quotes";
        let image = fields.optional("image", "the name of an image");
        let spec = Self {
            id: fields.required("id", "a name as text"),
            role: fields.optional("role", "the name of a role"),
            run: match refused && !fields.has("command") && !fields.has("argv") {
                true => defaults.run,
                false => Run::read(&mut fields, image.as_ref()),
            },
            image,
            init: fields.list("init", InitStep::read),
            sidecars: fields.list("sidecars", Sidecar::read),
            instances: fields
                .optional("instances", "a whole number from 0")
                .unwrap_or(defaults.instances),
            cpus: fields.optional("cpus", "a number").unwrap_or(defaults.cpus),
            mem: fields.optional("mem", "a number of MiB").unwrap_or(defaults.mem),
            disk: fields.optional("disk", "a number of MiB"),
            shared_disk: fields.optional("shared_disk", "a number of MiB"),
            ports: fields.list("ports", PortSpec::read),
            network: fields.optional("network", "the name of a network"),
            port_mappings: fields.list("port_mappings", PortMapping::read),
            env: fields.optional("env", texts).unwrap_or_default(),
            labels: fields.optional("labels", texts).unwrap_or_default(),
            artifacts: fields.list("artifacts", Artifact::read),
            files: fields.list("files", FileSpec::read),
            volumes: fields.list("volumes", VolumeSpec::read),
            persistence: fields.nested("persistence", Persistence::read).unwrap_or_default(),
            user: fields.optional("user", "the name of a user"),
            host_user: fields.optional("host_user", "the name of a user"),
            health: fields.nested("health", HealthCheck::read),
            readiness: fields.nested("readiness", ReadinessCheck::read),
            constraints: fields.list("constraints", Constraint::read),
            spread: fields.list("spread", Spread::read),
            affinity: fields.list("affinity", Affinity::read),
            drain_seconds: fields
                .optional("drain_seconds", "a number of seconds")
                .unwrap_or(defaults.drain_seconds),
            kill_grace_seconds: fields
                .optional("kill_grace_seconds", "a number of seconds")
                .unwrap_or(defaults.kill_grace_seconds),
            backoff: fields.nested("backoff", Backoff::read).unwrap_or_default(),
            partition: fields.nested("partition", Partition::read).unwrap_or_default(),
            update: fields.nested("update", UpdatePolicy::read).unwrap_or_default(),
        };
        Ok((spec, fields.end(()).err().unwrap_or_default()))
    }

    /// Refuses what agents would refuse at every start.
    ///
    /// This is no part of [`validate`](Self::validate), so that services which were stored with it can be read.
    fn startable(self) -> Result<Self, Rejection> {
        let mut problems = artifacts::never_fetched(&self.artifacts);
        problems.note(self.check_expansion());
        for (index, sidecar) in self.sidecars.iter().enumerate() {
            problems.note(
                artifacts::never_fetched(&sidecar.artifacts)
                    .at(index)
                    .within("sidecars"),
            );
        }
        problems.into_result()?;
        Ok(self)
    }

    /// Checks the values, each for itself and together.
    ///
    /// # Errors
    /// All that is wrong, by the path of the first and in the words of all.
    pub fn validate(&self) -> Result<(), Rejection> {
        self.problems().into_result()
    }

    fn problems(&self) -> Problems {
        let mut problems = Problems::from(values::label("id", &self.id));
        if let Some(role) = &self.role {
            problems.note(roles::check(role, "role"));
        }
        problems.note(self.run.validate());
        problems.note(init::validate(&self.init));
        problems.note(self.validate_image());
        if self.instances > INSTANCES_MAX {
            let accepted = format!("0 to {INSTANCES_MAX}");
            problems.note(Rejection::new("instances", format!("is {}", self.instances), accepted));
        }
        problems.note(within("cpus", self.cpus, 0.001, 1_000_000.0));
        problems.note(within("mem", self.mem, 1.0, 1e12));
        if let Some(disk) = self.disk {
            problems.note(within("disk", disk, 0.0, 1e15));
        }
        problems.note(within("drain_seconds", self.drain_seconds, 0.0, 86_400.0));
        problems.note(within("kill_grace_seconds", self.kill_grace_seconds, 0.0, 86_400.0));
        for (field, user) in [("user", &self.user), ("host_user", &self.host_user)] {
            if let Some(user) = user {
                problems.note(text(field, user, 1, 256));
            }
        }
        problems.note(ports::validate(&self.ports));
        problems.note(network::validate(
            self.network.as_deref(),
            &self.port_mappings,
            &self.ports,
        ));
        problems.note(env::validate(&self.env, &self.ports));
        for (name, value) in &self.labels {
            problems.note(text(&format!("labels.{name}"), name, 1, 1024));
            problems.note(text(&format!("labels.{name}"), value, 0, values::TEXT_BYTES_MAX));
        }
        problems.note(artifacts::validate(&self.artifacts));
        problems.note(volumes::validate(&self.volumes, &self.files, self.image.is_some()));
        if let Some(check) = &self.health {
            problems.note(check.validate(&self.ports).within("health"));
        }
        if let Some(check) = &self.readiness {
            problems.note(check.validate(&self.ports).within("readiness"));
        }
        problems.note(self.validate_sidecars());
        let ports: Vec<&str> = self.ports.iter().map(|port| port.name.as_str()).collect();
        for (field, text) in self.templates() {
            problems.note(template::check(&field, text, &ports));
        }
        problems.note(constraints::validate(&self.constraints));
        problems.note(preferences::validate(&self.spread, &self.affinity));
        problems.note(self.persistence.validate().map_err(|one| one.within("persistence")));
        problems.note(self.partition.validate().map_err(|one| one.within("partition")));
        problems.note(self.update.validate().within("update"));
        if self.drain_seconds >= self.update.progress_deadline_seconds {
            let accepted = "less than `update.progress_deadline_seconds`";
            problems.note(Rejection::new(
                "drain_seconds",
                format!("is {}", self.drain_seconds),
                accepted,
            ));
        }
        problems.note(self.validate_capacity());
        problems.note(self.backoff.validate().within("backoff"));
        problems
    }

    /// The texts that may hold templates, by their fields.
    fn templates(&self) -> Vec<(String, &str)> {
        let mut texts: Vec<(String, &str)> = Vec::new();
        run_templates("", &self.run, &mut texts);
        for (index, step) in self.init.iter().enumerate() {
            run_templates(&format!("init[{index}]."), &step.run, &mut texts);
        }
        env_templates("", &self.env, &mut texts);
        let files = self.files.iter().enumerate();
        texts.extend(files.map(|(index, file)| (format!("files[{index}].content"), file.content.as_str())));
        let readiness = self.readiness.as_ref().map(|check| &check.probe);
        probe_template("readiness.", readiness, &mut texts);
        probe_template("health.", self.health.as_ref().map(|check| &check.probe), &mut texts);
        for (index, sidecar) in self.sidecars.iter().enumerate() {
            let place = format!("sidecars[{index}].");
            run_templates(&place, &sidecar.run, &mut texts);
            env_templates(&place, &sidecar.env, &mut texts);
            let health = sidecar.health.as_ref().map(|check| &check.probe);
            probe_template(&format!("{place}health."), health, &mut texts);
        }
        texts
    }

    /// Its role, given that of the scheduler.
    pub fn role_or<'a>(&'a self, of_scheduler: &'a str) -> &'a str {
        self.role.as_deref().unwrap_or(of_scheduler)
    }

    /// The images of an instance's tasks; `None` for a command on the host. Init steps run inside the main task.
    pub(crate) fn images(&self) -> impl Iterator<Item = Option<&str>> {
        let sidecars = self.sidecars.iter().map(|sidecar| sidecar.image.as_deref());
        std::iter::once(self.image.as_deref()).chain(sidecars)
    }

    /// The user that a task with this image names.
    pub(crate) fn user_of(&self, image: Option<&str>) -> Option<&str> {
        let on_host = self.host_user.as_deref().filter(|_| image.is_none());
        on_host.or(self.user.as_deref())
    }

    /// Whether a running instance of `other` does for this one: all but the number of instances, the back-off and the
    /// like is the same.
    pub fn same_instance(&self, other: &Self) -> bool {
        let neutral = |spec: &Self| Self {
            instances: 0,
            backoff: Backoff::default(),
            partition: Partition::default(),
            persistence: Persistence::default(),
            update: UpdatePolicy::default(),
            spread: Vec::new(),
            affinity: Vec::new(),
            drain_seconds: 0.0,
            kill_grace_seconds: 0.0,
            ..spec.clone()
        };
        neutral(self) == neutral(other)
    }
}

/// The outermost field of a path.
fn top(path: &str) -> &str {
    path.split(['.', '[']).next().unwrap_or_default()
}

fn run_templates<'a>(place: &str, run: &'a Run, texts: &mut Vec<(String, &'a str)>) {
    match run {
        Run::Command(line) => texts.push((format!("{place}command"), line)),
        Run::Argv(argv) => {
            let numbered = argv.iter().enumerate();
            texts.extend(numbered.map(|(index, word)| (format!("{place}argv[{index}]"), word.as_str())));
        }
        Run::Arguments(arguments) => {
            let numbered = arguments.iter().enumerate();
            texts.extend(numbered.map(|(index, word)| (format!("{place}arguments[{index}]"), word.as_str())));
        }
    }
}

fn env_templates<'a>(place: &str, variables: &'a BTreeMap<String, String>, texts: &mut Vec<(String, &'a str)>) {
    let values = variables.iter().filter(|(_, value)| env::secret_of(value).is_none());
    texts.extend(values.map(|(name, value)| (format!("{place}env.{name}"), value.as_str())));
}

fn probe_template<'a>(place: &str, probe: Option<&'a Probe>, texts: &mut Vec<(String, &'a str)>) {
    if let Some(Probe::Command(line)) = probe {
        texts.push((format!("{place}command"), line));
    }
}

impl TryFrom<Value> for ServiceSpec {
    type Error = Rejection;

    fn try_from(value: Value) -> Result<Self, Rejection> {
        Self::from_value(value)
    }
}

#[cfg(test)]
mod tests;
