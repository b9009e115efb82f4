//! The service specification, which users write in YAML or JSON.
//!
//! A parsed [`ServiceSpec`] is valid: all parsing goes through [`ServiceSpec::from_value`], which rejects unknown
//! fields and invalid values, and reports their paths. Every accepted field takes effect: known but unsupported fields
//! are rejected too. Each part of a specification has its own file, with its type, parser and validation.
//! The parts that batch jobs also have are in [`proffer_task_spec`].

use std::collections::BTreeMap;

use proffer_proto::{Rejection, roles};
pub(crate) use proffer_task_spec::constraints;
use proffer_task_spec::resources::read_size;
use proffer_task_spec::task_resources::TaskResources;
use proffer_task_spec::{artifacts, document, fields, files, problems, run, values, volumes};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Value, json};

mod backoff;
mod checks;
pub(crate) mod env;
mod expansion;
mod generated;
mod image;
mod init;
mod lifecycle;
pub mod manifest;
pub mod marathon;
pub(crate) mod network;
mod overrides;
mod partition;
mod persistence;
mod ports;
mod preferences;
mod redaction;
mod resources;
mod scaling;
mod sidecars;
mod update;
mod watched_secrets;

use document::Document;
use fields::FieldReader;
use problems::Problems;
use values::{check_range, check_text};

use crate::placeholders;

pub use artifacts::{ARTIFACTS_MAX, Artifact};
pub use backoff::Backoff;
pub use checks::{HealthCheck, Probe, ReadinessCheck, Scheme};
pub use constraints::{CONSTRAINTS_MAX, Constraint, Operator};
pub use files::{FILES_BYTES_MAX, FileMode, FileSpec, OnChange};
pub(crate) use generated::CERTIFICATE_WEIGHT;
pub use generated::{GENERATED_MAX, GeneratedKind};
pub use init::{INIT_MAX, InitStep, Once};
pub use lifecycle::{AFTER_READY_MAX, AfterReadyStep, MembersPolicy, OnAddressChange, StartOrder};
pub use network::{DEFAULT_NETWORK, PORT_MAPPINGS_MAX, PortMapping, Protocol};
pub use partition::Partition;
pub use persistence::{Persistence, ScaleDown};
pub use ports::{PORTS_MAX, PortClients, PortSpec};
pub use preferences::{Affinity, AffinityTo, PREFERENCES_MAX, Spread};
pub use proffer_task_spec::container_options::ContainerOptions;
pub use proffer_task_spec::resources::{Limits, RESOURCES_MAX};
pub use run::Run;
pub(crate) use scaling::TOLERANCE;
pub use scaling::{Autoscale, AutoscaleTarget, MetricTarget, PER_AGENT};
pub use sidecars::{SHARED, SIDECARS_MAX, Sidecar, TotalResources};
pub use update::{CanaryPolicy, CanarySize, OnFailure, Strategy, UpdatePolicy};
pub use volumes::{MOUNTS_MAX, Mode, PersistentVolume, VolumeSource, VolumeSpec};

/// The maximum number of instances of one service.
pub const INSTANCES_MAX: u32 = 100_000;

/// The default resources of the main task and of each sidecar.
const DEFAULT_CPUS: f64 = 0.1;
const DEFAULT_MEM_MIB: f64 = 64.0;

const DEFAULT_KILL_GRACE_SECONDS: f64 = 5.0;

/// The JSON schema of specifications.
pub const SCHEMA: &str = include_str!("../service.schema.json");

/// The specification of a service: a command, and the number of instances to keep running.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(remote = "Self")]
pub struct ServiceSpec {
    /// Its name, a DNS label.
    pub id: String,
    /// The role that owns it, and whose resources it uses. A stored service without one has the scheduler's role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The container image. Without one, the command runs on the agent's file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    #[serde(flatten)]
    pub container: ContainerOptions,
    #[serde(flatten)]
    pub run: Run,
    /// Commands that run to completion, in order, before the main command.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub init: Vec<InitStep>,
    /// Further tasks in the same task group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<Sidecar>,
    /// The desired number of instances.
    pub instances: u32,
    /// True for one instance on every matching agent. It is written as `instances: per-agent`, in place of the number.
    #[serde(skip)]
    pub per_agent: bool,
    /// Automatic scaling between two bounds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// The policy for instances that form a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MembersPolicy>,
    /// CPUs of an instance.
    pub cpus: f64,
    /// Memory of an instance in MiB.
    pub mem: f64,
    /// Disk of an instance in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<f64>,
    /// The size of the volume that an instance shares with its sidecars, in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_disk: Option<f64>,
    /// The amounts up to which the main task may exceed `cpus` and `mem`.
    #[serde(skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    /// GPUs of an instance.
    #[serde(skip_serializing_if = "is_zero")]
    pub gpus: u32,
    /// Custom scalar resources of an instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, f64>,
    /// Ports of an instance, in the order of `PORT0`, `PORT1`...
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortSpec>,
    /// The container network. The default is the host's, unless ports are mapped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Mappings from host ports to container ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub port_mappings: Vec<PortMapping>,
    /// Environment of an instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Labels for its tasks and for discovery.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Data of tools that manage the service. Instances do not get it, so a change restarts nothing.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Files to fetch into the sandbox before the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// Files with inline content or from a secret.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileSpec>,
    /// Random values that are created once and kept, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub generated: BTreeMap<String, GeneratedKind>,
    /// The reaction to a change of a secret that the service uses.
    #[serde(skip_serializing_if = "OnChange::is_ignore")]
    pub on_secret_change: OnChange,
    #[serde(skip_serializing_if = "OnAddressChange::is_restart")]
    pub on_address_change: OnAddressChange,
    /// Host paths and persistent volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSpec>,
    /// The life cycle of persistent volumes.
    pub persistence: Persistence,
    /// The Unix user; the framework's by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The user of the commands without an image, in place of `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_user: Option<String>,
    /// A check that restarts a failing instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// A check that decides whether an instance gets traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<ReadinessCheck>,
    /// Commands that run once for the service, in order, in a ready instance.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_ready: Vec<AfterReadyStep>,
    /// Hard placement constraints.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Attributes to spread instances over, as a preference.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
    /// Affinity and anti-affinity preferences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affinity: Vec<Affinity>,
    /// The time between an instance's removal from discovery and its kill.
    pub drain_seconds: f64,
    /// A shell command that runs in the main task's container before the stop signal, within the grace period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_stop: Option<String>,
    /// The signal that stops the main task, without `SIG`. The default is the image's, or else `TERM`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// The grace period before SIGKILL.
    pub kill_grace_seconds: f64,
    /// The restart backoff.
    pub backoff: Backoff,
    /// The policy for instances on unreachable agents.
    pub partition: Partition,
    /// The update strategy.
    pub update: UpdatePolicy,
}

impl ServiceSpec {
    /// Creates a specification with one instance and default values.
    ///
    /// Call [`ServiceSpec::validate`] after changing fields.
    pub fn command(id: impl Into<String>, command: impl Into<String>) -> Self {
        let (defaults, _) = Self::read(json!({})).expect("an empty map has only default values");
        Self {
            id: id.into(),
            run: Run::Command(command.into()),
            ..defaults
        }
    }

    /// Parses a specification in YAML or JSON, or a fully supported [`marathon`] application.
    ///
    /// # Errors
    /// The rejection lists all problems, and has the path of the first.
    pub fn from_yaml(text: &str) -> Result<Self, Rejection> {
        let document = Document::parse(text)?;
        if marathon::is_document(&document.value) {
            return marathon::Applications::read(document.with_source_text())?.into_single();
        }
        Self::from_value(document.value)?.check_startable()
    }

    /// Parses a specification from a JSON value.
    ///
    /// # Errors
    /// The rejection lists all problems, and has the path of the first.
    pub fn from_value(value: Value) -> Result<Self, Rejection> {
        let (spec, mut problems) = Self::read(value)?;
        // Do not report follow-up errors of fields that failed to parse.
        let invalid_fields: Vec<String> = problems
            .0
            .iter()
            .map(|problem| top_level_field(&problem.field).to_owned())
            .collect();
        let is_follow_up = |problem: &Rejection| {
            let field = top_level_field(&problem.field);
            let dependent = [
                "command",
                "argv",
                "env",
                "files",
                "health",
                "readiness",
                "port_mappings",
                "init",
                "sidecars",
                "autoscale",
                "members",
                "before_stop",
                "after_ready",
            ];
            invalid_fields.iter().any(|invalid| match invalid.as_str() {
                invalid if invalid == field => true,
                "ports" | "generated" => dependent.contains(&field),
                "volumes" => problem.field.ends_with(".once"),
                "cpus" | "mem" => field == "limits",
                _ => false,
            })
        };
        let more = spec.problems().0.into_iter().filter(|problem| !is_follow_up(problem));
        problems.0.extend(more);
        problems.into_result()?;
        Ok(spec)
    }

    /// Parses as much as possible, and returns the syntax problems of the rest.
    fn read(value: Value) -> Result<(Self, Problems), Rejection> {
        let mut fields = FieldReader::new(value)?;
        let instead = "`command` with `sidecars`; Marathon pods are not supported";
        let has_unsupported = fields.reject_unsupported("containers", instead);
        let image = fields.optional("image", "the name of an image");
        let autoscale = fields.nested("autoscale", Autoscale::read);
        let initial = autoscale.as_ref().map_or(1, |bounds| bounds.min);
        let count = fields
            .nested("instances", scaling::read_instances)
            .unwrap_or(Some(initial));
        let task = TaskResources::read(&mut fields, DEFAULT_CPUS, DEFAULT_MEM_MIB);
        let spec = Self {
            id: fields.required("id", "a string"),
            role: fields.optional("role", "the name of a role"),
            run: match has_unsupported && !fields.has("command") && !fields.has("argv") {
                true => Run::Command(String::new()),
                false => Run::read(&mut fields, image.as_ref()),
            },
            container: ContainerOptions::read(&mut fields, image.is_some()),
            image,
            init: fields.list("init", InitStep::read),
            sidecars: fields.list("sidecars", Sidecar::read),
            instances: count.unwrap_or(0),
            per_agent: count.is_none(),
            autoscale,
            members: fields.nested("members", MembersPolicy::read),
            cpus: task.cpus,
            mem: task.mem,
            disk: task.disk,
            shared_disk: fields.nested("shared_disk", read_size),
            limits: task.limits,
            gpus: task.gpus,
            resources: task.resources,
            ports: fields.list("ports", PortSpec::read),
            network: fields.optional("network", "the name of a network"),
            port_mappings: fields.list("port_mappings", PortMapping::read),
            env: fields.string_map("env"),
            labels: fields.string_map("labels"),
            annotations: fields.string_map("annotations"),
            artifacts: fields.list("artifacts", Artifact::read),
            files: fields.list("files", FileSpec::read),
            generated: fields.optional("generated", generated::ACCEPTED).unwrap_or_default(),
            on_secret_change: fields
                .optional("on_secret_change", OnChange::ACCEPTED)
                .unwrap_or_default(),
            on_address_change: fields
                .optional("on_address_change", "restart, report or ignore")
                .unwrap_or_default(),
            volumes: fields.list("volumes", VolumeSpec::read),
            persistence: fields.nested("persistence", Persistence::read).unwrap_or_default(),
            user: fields.optional("user", "the name of a user"),
            host_user: fields.optional("host_user", "the name of a user"),
            health: fields.nested("health", HealthCheck::read),
            readiness: fields.nested("readiness", ReadinessCheck::read),
            after_ready: fields.list("after_ready", AfterReadyStep::read),
            constraints: fields.list("constraints", Constraint::read),
            spread: fields.list("spread", Spread::read),
            affinity: fields.list("affinity", Affinity::read),
            drain_seconds: fields.seconds("drain_seconds", 0.0),
            before_stop: fields.optional("before_stop", "a shell command"),
            stop_signal: fields.nested("stop_signal", lifecycle::read_signal),
            kill_grace_seconds: fields.seconds("kill_grace_seconds", DEFAULT_KILL_GRACE_SECONDS),
            backoff: fields.nested("backoff", Backoff::read).unwrap_or_default(),
            partition: fields.nested("partition", Partition::read).unwrap_or_default(),
            update: fields.nested("update", UpdatePolicy::read).unwrap_or_default(),
        };
        Ok((spec, fields.finish(()).err().unwrap_or_default()))
    }

    /// Rejects a specification whose every launch would fail.
    ///
    /// This is separate from [`validate`](Self::validate), so that such services can still be loaded from the store.
    fn check_startable(self) -> Result<Self, Rejection> {
        let mut problems = artifacts::check_fetchable(&self.artifacts);
        problems.push(self.check_expansion());
        let check = |sidecar: &Sidecar| artifacts::check_fetchable(&sidecar.artifacts);
        problems.push_each("sidecars", &self.sidecars, check);
        problems.into_result()?;
        Ok(self)
    }

    /// Validates the values and their combinations.
    ///
    /// # Errors
    /// The rejection lists all problems, and has the path of the first.
    pub fn validate(&self) -> Result<(), Rejection> {
        self.problems().into_result()
    }

    fn problems(&self) -> Problems {
        let mut problems = Problems::from(values::check_label("id", &self.id));
        if let Some(role) = &self.role {
            problems.push(roles::check(role, "role"));
        }
        problems.push(self.run.validate());
        problems.push(self.validate_init());
        problems.push(self.validate_image());
        problems.push(self.validate_scaling());
        problems.push(self.validate_resources());
        problems.push(self.validate_lifecycle());
        problems.push(self.validate_generated());
        problems.push(self.validate_watched_secrets());
        for (field, seconds) in [
            ("drain_seconds", self.drain_seconds),
            ("kill_grace_seconds", self.kill_grace_seconds),
        ] {
            problems.push(check_range(field, seconds, 0.0, 86_400.0));
        }
        for (field, user) in [("user", &self.user), ("host_user", &self.host_user)] {
            if let Some(user) = user {
                problems.push(check_text(field, user, 1, 256));
            }
        }
        problems.push(ports::validate(&self.ports));
        problems.push(network::validate(
            self.network.as_deref(),
            &self.port_mappings,
            &self.ports,
        ));
        problems.push(env::validate(&self.env, self));
        for (field, map) in [("labels", &self.labels), ("annotations", &self.annotations)] {
            for (name, value) in map {
                problems.push(check_text(&format!("{field}.{name}"), name, 1, 1024));
                problems.push(check_text(&format!("{field}.{name}"), value, 0, values::TEXT_BYTES_MAX));
            }
        }
        problems.push(artifacts::validate(&self.artifacts));
        problems.push(volumes::validate(&self.volumes, &self.files, self.image.is_some()));
        if let Some(check) = &self.health {
            problems.push(check.validate(&self.ports).within("health"));
        }
        if let Some(check) = &self.readiness {
            problems.push(check.validate(&self.ports).within("readiness"));
        }
        problems.push(self.validate_sidecars());
        let ports: Vec<&str> = self.ports.iter().map(|port| port.name.as_str()).collect();
        for (field, text) in self.templates() {
            if problems.is_full() {
                break;
            }
            problems.push(placeholders::check(&field, text, &ports));
            problems.push(watched_secrets::check_field(&field, text));
        }
        problems.push(constraints::validate(&self.constraints));
        problems.push(preferences::validate(&self.spread, &self.affinity));
        problems.push(Problems::from(self.persistence.validate()).within("persistence"));
        problems.push(Problems::from(self.partition.validate()).within("partition"));
        problems.push(self.update.validate().within("update"));
        if self.drain_seconds >= self.update.progress_deadline_seconds {
            let accepted = "less than `update.progress_deadline_seconds`";
            problems.push(Rejection::new(
                "drain_seconds",
                format!("is {}", self.drain_seconds),
                accepted,
            ));
        }
        problems.push(self.validate_capacity());
        problems.push(self.backoff.validate().within("backoff"));
        problems
    }

    /// The strings that may contain placeholders, with their field paths.
    fn templates(&self) -> Vec<(String, &str)> {
        let mut texts: Vec<(String, &str)> = Vec::new();
        run_templates("", &self.run, &mut texts);
        for (index, step) in self.init.iter().enumerate() {
            run_templates(&format!("init[{index}]."), &step.run, &mut texts);
        }
        env_templates("", &self.env, &mut texts);
        file_templates("", &self.files, &mut texts);
        let readiness = self.readiness.as_ref().map(|check| &check.probe);
        probe_template("readiness.", readiness, &mut texts);
        probe_template("health.", self.health.as_ref().map(|check| &check.probe), &mut texts);
        for (index, sidecar) in self.sidecars.iter().enumerate() {
            let prefix = format!("sidecars[{index}].");
            run_templates(&prefix, &sidecar.run, &mut texts);
            env_templates(&prefix, &sidecar.env, &mut texts);
            let health = sidecar.health.as_ref().map(|check| &check.probe);
            probe_template(&format!("{prefix}health."), health, &mut texts);
            let readiness = sidecar.readiness.as_ref().map(|check| &check.probe);
            probe_template(&format!("{prefix}readiness."), readiness, &mut texts);
            file_templates(&prefix, &sidecar.files, &mut texts);
        }
        texts.extend(self.hooks());
        texts
    }

    /// Its role, or the scheduler's default role.
    pub fn role_or<'a>(&'a self, default_role: &'a str) -> &'a str {
        self.role.as_deref().unwrap_or(default_role)
    }

    /// The images of an instance's tasks; `None` for a command on the host. Init steps run inside the main task.
    pub(crate) fn images(&self) -> impl Iterator<Item = Option<&str>> {
        let sidecars = self.sidecars.iter().map(|sidecar| sidecar.image.as_deref());
        std::iter::once(self.image.as_deref()).chain(sidecars)
    }

    /// The container options of an instance's tasks.
    pub fn containers(&self) -> impl Iterator<Item = &ContainerOptions> {
        std::iter::once(&self.container).chain(self.sidecars.iter().map(|sidecar| &sidecar.container))
    }

    /// The user specified for a task with this image.
    pub(crate) fn user_of(&self, image: Option<&str>) -> Option<&str> {
        let on_host = self.host_user.as_deref().filter(|_| image.is_none());
        on_host.or(self.user.as_deref())
    }

    /// Returns true if the specifications differ only in fields that need no restart, such as `instances` or `backoff`.
    pub fn same_instance(&self, other: &Self) -> bool {
        self.instance_fields() == other.instance_fields()
    }

    /// A checksum that is equal for specifications with the [same instances](Self::same_instance).
    pub(crate) fn instance_checksum(&self) -> u32 {
        // The default role may be filled in later.
        proffer_proto::internal::restore::checksum(&Self {
            role: None,
            ..self.instance_fields()
        })
    }

    fn instance_fields(&self) -> Self {
        Self {
            instances: 0,
            autoscale: None,
            // Only the presence of `members` and its `primary` are fixed at the launch.
            members: self.members.as_ref().map(|members| MembersPolicy {
                primary: members.primary,
                ..MembersPolicy::default()
            }),
            after_ready: Vec::new(),
            annotations: BTreeMap::new(),
            generated: BTreeMap::new(),
            on_secret_change: OnChange::Ignore,
            on_address_change: OnAddressChange::Restart,
            files: self.files.iter().map(FileSpec::restart_relevant).collect(),
            sidecars: self.sidecars.iter().map(Sidecar::restart_relevant).collect(),
            volumes: self.volumes_without_sizes(),
            backoff: Backoff::default(),
            partition: Partition::default(),
            persistence: Persistence::default(),
            update: UpdatePolicy::default(),
            spread: Vec::new(),
            affinity: Vec::new(),
            drain_seconds: 0.0,
            kill_grace_seconds: 0.0,
            ..self.clone()
        }
    }
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The outermost field of a path.
fn top_level_field(path: &str) -> &str {
    path.split(['.', '[']).next().unwrap_or_default()
}

fn run_templates<'a>(prefix: &str, run: &'a Run, texts: &mut Vec<(String, &'a str)>) {
    let (field, words) = match run {
        Run::Command(line) => return texts.push((format!("{prefix}command"), line)),
        Run::Argv(argv) => ("argv", argv),
        Run::Arguments(arguments) => ("arguments", arguments),
    };
    let numbered = words.iter().enumerate();
    texts.extend(numbered.map(|(index, word)| (format!("{prefix}{field}[{index}]"), word.as_str())));
}

fn env_templates<'a>(prefix: &str, variables: &'a BTreeMap<String, String>, texts: &mut Vec<(String, &'a str)>) {
    let values = variables.iter().filter(|(_, value)| env::secret_of(value).is_none());
    texts.extend(values.map(|(name, value)| (format!("{prefix}env.{name}"), value.as_str())));
}

fn probe_template<'a>(prefix: &str, probe: Option<&'a Probe>, texts: &mut Vec<(String, &'a str)>) {
    if let Some(Probe::Command(line)) = probe {
        texts.push((format!("{prefix}command"), line));
    }
    let headers = probe.into_iter().flat_map(Probe::headers);
    let headers = headers.filter(|(_, value)| env::secret_of(value).is_none());
    texts.extend(headers.map(|(name, value)| (format!("{prefix}http.headers.{name}"), value.as_str())));
}

fn file_templates<'a>(prefix: &str, files: &'a [FileSpec], texts: &mut Vec<(String, &'a str)>) {
    let files = files.iter().enumerate();
    texts.extend(files.map(|(index, file)| (format!("{prefix}files[{index}].content"), file.content.as_str())));
}

impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // `remote = "Self"` makes the derived code the inherent function `ServiceSpec::serialize`.
        if !self.per_agent {
            return Self::serialize(self, serializer);
        }
        let mut value = Self::serialize(self, serde_json::value::Serializer).map_err(ser::Error::custom)?;
        value["instances"] = PER_AGENT.into();
        value.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_value(Value::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests;
