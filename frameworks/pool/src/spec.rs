//! The specification of a worker, and its translation to a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::lifecycle::{ORDERED_DRAIN_LABEL, STOP_SIGNAL_LABEL, parse_signal};
use proffer_proto::secrets;
use proffer_proto::v1::{TaskInfo, container_info, volume};
use proffer_sdk::Task;
use proffer_sdk::offers::{Constraint, Strategy, TaskShape};
use proffer_sdk::task::{host_volume, secret_volume};
use serde::Deserialize;
use serde_json::{Map, Value};

/// The placement group of all workers, which are spread across agents.
pub(crate) const GROUP: &str = "workers";
pub(crate) const DEFAULT_KILL_GRACE: Duration = Duration::from_secs(5);

const AMOUNT_MIN: f64 = 0.001;
const AMOUNT_MAX: f64 = 1e9;
const PORTS_MAX: usize = 64;
const KILL_GRACE_SECONDS_MAX: f64 = 86_400.0;

/// The fields of a `start` request besides `type` and `id`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Spec {
    argv: Vec<String>,
    command: Option<String>,
    cpus: f64,
    mem: f64,
    disk: f64,
    gpus: u16,
    limits: Limits,
    env: BTreeMap<String, String>,
    secrets: BTreeMap<String, String>,
    ports: Vec<String>,
    image: Option<String>,
    fetch: Vec<String>,
    files: BTreeMap<String, String>,
    volumes: Vec<HostVolume>,
    attributes: BTreeMap<String, String>,
    stop_signal: Option<String>,
    kill_grace_seconds: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Limits {
    cpus: Option<f64>,
    mem: Option<f64>,
}

/// A directory of the agent, mounted into the container.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct HostVolume {
    host: String,
    path: String,
    #[serde(default)]
    mode: Mode,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    Ro,
    Rw,
}

impl Spec {
    /// Parses the fields, and validates those that placement needs. The master and the agent check the rest at launch.
    pub(crate) fn parse(mut fields: Map<String, Value>) -> Result<Self, String> {
        fields.retain(|_, value| !value.is_null());
        let spec: Spec = serde_path_to_error::deserialize(Value::Object(fields))
            .map_err(|error| format!("`{}` is invalid: {}", error.path(), error.inner()))?;
        match (spec.argv.is_empty(), &spec.command, &spec.image) {
            (false, Some(_), _) => return Err("`argv` and `command` are both set; accepted: one of them".into()),
            (true, None, None) => return Err("there is nothing to run; set `argv`, `command` or `image`".into()),
            _ => {}
        }
        for (name, amount) in spec.scalars() {
            check_range(name, amount, AMOUNT_MIN, AMOUNT_MAX)?;
        }
        for (name, request, limit) in spec.limits() {
            check_range(&format!("limits.{name}"), limit, request, AMOUNT_MAX)?;
        }
        if let Some(seconds) = spec.kill_grace_seconds {
            check_range("kill_grace_seconds", seconds, 0.0, KILL_GRACE_SECONDS_MAX)?;
        }
        if let Some(signal) = spec.stop_signal.as_ref().filter(|name| parse_signal(name).is_none()) {
            return Err(format!("`stop_signal` is {signal:?}; accepted: a signal such as TERM"));
        }
        check_ports(&spec.ports)?;
        Ok(spec)
    }

    pub(crate) fn port_names(&self) -> &[String] {
        &self.ports
    }

    pub(crate) fn attributes(&self) -> &BTreeMap<String, String> {
        &self.attributes
    }

    pub(crate) fn kill_grace(&self) -> Duration {
        self.kill_grace_seconds
            .map_or(DEFAULT_KILL_GRACE, Duration::from_secs_f64)
    }

    /// Returns each resource as text, such as `cpus:1` and `ports:[1-2]`. In a demand only the number of ports matters.
    pub(crate) fn resources(&self) -> Vec<String> {
        let scalars = self.scalars().map(|(name, amount)| format!("{name}:{amount}"));
        let ports = (!self.ports.is_empty()).then(|| format!("ports:[1-{}]", self.ports.len()));
        scalars.chain(ports).collect()
    }

    pub(crate) fn shape(&self) -> TaskShape {
        let mut shape = TaskShape::default()
            .any_ports(self.ports.len())
            .strategy(GROUP, Strategy::Spread);
        for (name, amount) in self.scalars() {
            shape = shape.scalar(name, amount);
        }
        for (name, value) in &self.attributes {
            shape = shape.constraint(Constraint::equals(name, value));
        }
        shape
    }

    /// Returns the task without its volumes. It gets its resources from a placement of [`Spec::shape`].
    pub(crate) fn task(&self, name: &str) -> Task {
        let task = match (self.argv.split_first(), &self.command) {
            (Some((program, arguments)), _) => Task::program(name, program, arguments),
            (None, Some(line)) => Task::command(name, line),
            (None, None) => Task::from_image(name, self.image.as_deref().unwrap_or_default(), &self.argv),
        };
        let mut task = task.kill_grace(self.kill_grace()).label(ORDERED_DRAIN_LABEL, "true");
        task = self.image.iter().fold(task, Task::image);
        task = self.ports.iter().fold(task, Task::port);
        task = self.fetch.iter().fold(task, Task::artifact);
        for (name, value) in &self.env {
            task = task.env(name, value);
        }
        for (name, secret) in &self.secrets {
            task = task.secret(name, secret);
        }
        for (name, _, limit) in self.limits() {
            task = task.limit(name, limit);
        }
        match &self.stop_signal {
            Some(signal) => task.label(STOP_SIGNAL_LABEL, signal),
            None => task,
        }
    }

    /// Adds the host volumes, and the files as secret volumes, whose content the masters never list.
    pub(crate) fn add_volumes(&self, task: &mut TaskInfo) {
        let directories = self.volumes.iter().map(|directory| match directory.mode {
            Mode::Ro => host_volume(&directory.path, &directory.host, volume::Mode::Ro),
            Mode::Rw => host_volume(&directory.path, &directory.host, volume::Mode::Rw),
        });
        let files = self.files.iter();
        let files = files.map(|(path, content)| secret_volume(path, secrets::of(content.as_bytes())));
        for volume in directories.chain(files) {
            let container = task.container.get_or_insert_default();
            container.r#type = container_info::Type::Mesos.into();
            container.volumes.push(volume);
        }
    }

    fn scalars(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let optional = [("disk", self.disk), ("gpus", self.gpus.into())];
        let optional = optional.into_iter().filter(|(_, amount)| *amount != 0.0);
        [("cpus", self.cpus), ("mem", self.mem)].into_iter().chain(optional)
    }

    /// Returns the name, request and limit of each resource that has a limit.
    fn limits(&self) -> impl Iterator<Item = (&'static str, f64, f64)> {
        let all = [
            ("cpus", self.cpus, self.limits.cpus),
            ("mem", self.mem, self.limits.mem),
        ];
        all.into_iter()
            .filter_map(|(name, request, limit)| Some((name, request, limit?)))
    }
}

fn check_range(field: &str, value: f64, min: f64, max: f64) -> Result<(), String> {
    match (min..=max).contains(&value) {
        true => Ok(()),
        false => Err(format!("`{field}` is {value:?}; accepted: {min} to {max}")),
    }
}

fn check_ports(names: &[String]) -> Result<(), String> {
    let is_name = |name: &&String| {
        (1..=63).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let valid = names.iter().filter(is_name);
    let variables: BTreeSet<String> = valid.map(|name| name.to_uppercase().replace('-', "_")).collect();
    match variables.len() == names.len() && names.len() <= PORTS_MAX {
        true => Ok(()),
        false => Err(format!(
            "`ports` is {names:?}; accepted: up to {PORTS_MAX} distinct names of 1 to 63 letters, digits, `-` and `_`"
        )),
    }
}
