//! The specification of a worker, and its translation to a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::lifecycle::{ORDERED_DRAIN_LABEL, STOP_SIGNAL_LABEL, parse_signal};
use proffer_proto::v1::{TaskInfo, container_info};
use proffer_proto::{Rejection, secrets};
use proffer_sdk::Task;
use proffer_sdk::offers::{self, TaskShape};
use proffer_sdk::task::secret_volume;
use proffer_task_spec::constraints::{self, Constraint};
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::task_info;
use proffer_task_spec::task_resources::TaskResources;
use proffer_task_spec::values::check_range;
use proffer_task_spec::volumes::VolumeSpec;
use serde_json::{Map, Value};

const KILL_GRACE_SECONDS_DEFAULT: f64 = 5.0;
const KILL_GRACE_SECONDS_MAX: f64 = 86_400.0;
const PORTS_MAX: usize = 64;

/// The fields of a `start` request besides `type` and `id`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Spec {
    argv: Vec<String>,
    command: Option<String>,
    resources: TaskResources,
    env: BTreeMap<String, String>,
    secrets: BTreeMap<String, String>,
    ports: Vec<String>,
    image: Option<String>,
    fetch: Vec<String>,
    files: BTreeMap<String, String>,
    volumes: Vec<VolumeSpec>,
    attributes: BTreeMap<String, String>,
    constraints: Vec<Constraint>,
    stop_signal: Option<String>,
    kill_grace_seconds: f64,
    elastic: Option<bool>,
    batch_priority: bool,
    /// See [`Spec::workload`].
    workload: String,
}

impl Spec {
    /// Parses the fields, and validates those that placement needs. The master and the agent check the rest at launch.
    pub(crate) fn parse(mut fields: Map<String, Value>) -> Result<Self, String> {
        fields.retain(|_, value| !value.is_null());
        if let Some(Value::Object(limits)) = fields.get_mut("limits") {
            limits.retain(|_, value| !value.is_null());
        }
        let describe = |problems: Problems| {
            let texts: Vec<String> = problems.0.iter().map(Rejection::to_string).collect();
            texts.join(
                "
",
            )
        };
        let mut spec = Self::read(fields).map_err(describe)?;
        match (spec.argv.is_empty(), &spec.command, &spec.image) {
            (false, Some(_), _) => return Err("`argv` and `command` are both set; accepted: one of them".into()),
            (true, None, None) => return Err("there is nothing to run; set `argv`, `command` or `image`".into()),
            _ => {}
        }
        spec.workload = format!("{:?}", (&spec.image, &spec.attributes, &spec.constraints));
        match spec.validate() {
            problems if problems.0.is_empty() => Ok(spec),
            problems => Err(describe(problems)),
        }
    }

    fn read(fields: Map<String, Value>) -> Result<Self, Problems> {
        const LIST: &str = "a list of strings";
        let mut fields = FieldReader::new(Value::Object(fields))?;
        let spec = Spec {
            argv: fields.optional("argv", LIST).unwrap_or_default(),
            command: fields.optional("command", "a string"),
            // `cpus` and `mem` are required, and 0 fails their validation.
            resources: TaskResources::read(&mut fields, 0.0, 0.0),
            env: fields.string_map("env"),
            secrets: fields.string_map("secrets"),
            ports: fields.optional("ports", LIST).unwrap_or_default(),
            image: fields.optional("image", "a string"),
            fetch: fields.optional("fetch", LIST).unwrap_or_default(),
            files: fields.string_map("files"),
            volumes: fields.list("volumes", VolumeSpec::read),
            attributes: fields.string_map("attributes"),
            constraints: fields.list("constraints", Constraint::read),
            stop_signal: fields.optional("stop_signal", "a string"),
            kill_grace_seconds: fields.seconds("kill_grace_seconds", KILL_GRACE_SECONDS_DEFAULT),
            elastic: fields.optional("elastic", "true or false"),
            batch_priority: fields.optional("batch_priority", "true or false").unwrap_or(false),
            workload: String::new(),
        };
        fields.finish(spec)
    }

    fn validate(&self) -> Problems {
        let mut problems = self.resources.validate();
        problems.push(constraints::validate_filters(&self.constraints));
        problems.push(check_range(
            "kill_grace_seconds",
            self.kill_grace_seconds,
            0.0,
            KILL_GRACE_SECONDS_MAX,
        ));
        problems.push(check_ports(&self.ports));
        problems.push_each("volumes", &self.volumes, |volume| match volume.persistent_mib() {
            Some(_) => Err(Rejection::new("persistent", "is only for services", "`host`")),
            None => Ok(()),
        });
        if let Some(signal) = self.stop_signal.as_ref().filter(|name| parse_signal(name).is_none()) {
            problems.push(Rejection::new(
                "stop_signal",
                format!("is {signal:?}"),
                "a signal such as TERM",
            ));
        }
        problems
    }

    pub(crate) fn port_names(&self) -> &[String] {
        &self.ports
    }

    pub(crate) fn constraints(&self) -> &[Constraint] {
        &self.constraints
    }

    pub(crate) fn elastic(&self) -> Option<bool> {
        self.elastic
    }

    /// Returns a key that is equal for workers with the same image and choice of agents. If one of them fails on an
    /// agent, the others avoid it.
    pub(crate) fn workload(&self) -> &str {
        &self.workload
    }

    pub(crate) fn kill_grace(&self) -> Duration {
        Duration::from_secs_f64(self.kill_grace_seconds)
    }

    pub(crate) fn shape(&self) -> TaskShape {
        let mut shape = TaskShape::default().any_ports(self.ports.len());
        for (name, amount) in self.resources.scalars() {
            shape = shape.scalar(name, amount);
        }
        for (name, value) in &self.attributes {
            shape = shape.constraint(offers::Constraint::equals(name, value));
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
        let mut task = task
            .kill_grace(self.kill_grace())
            .label(ORDERED_DRAIN_LABEL, "true")
            .long_running();
        if self.batch_priority {
            task = task.batch_priority();
        }
        task = self.image.iter().fold(task, Task::image);
        task = self.ports.iter().fold(task, Task::port);
        task = self.fetch.iter().fold(task, Task::artifact);
        for (name, value) in &self.env {
            task = task.env(name, value);
        }
        for (name, secret) in &self.secrets {
            task = task.secret(name, secret);
        }
        for (name, limit) in self.resources.limits.iter() {
            task = task.limit(name, limit);
        }
        match &self.stop_signal {
            Some(signal) => task.label(STOP_SIGNAL_LABEL, signal),
            None => task,
        }
    }

    /// Adds the host volumes, and the files as secret volumes, whose content the masters never list.
    pub(crate) fn add_volumes(&self, task: &mut TaskInfo) {
        let directories = task_info::host_mounts(&self.volumes).into_iter();
        let files = self.files.iter();
        let files = files.map(|(path, content)| secret_volume(path, secrets::of(content.as_bytes())));
        for volume in directories.chain(files) {
            let container = task.container.get_or_insert_default();
            container.r#type = container_info::Type::Mesos.into();
            container.volumes.push(volume);
        }
    }
}

fn check_ports(names: &[String]) -> Result<(), Rejection> {
    let is_name = |name: &&String| {
        (1..=63).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let valid = names.iter().filter(is_name);
    let variables: BTreeSet<String> = valid.map(|name| name.to_uppercase().replace('-', "_")).collect();
    match variables.len() == names.len() && names.len() <= PORTS_MAX {
        true => Ok(()),
        false => Err(Rejection::new(
            "ports",
            format!("is {names:?}"),
            format!("up to {PORTS_MAX} distinct names of 1 to 63 letters, digits, `-` and `_`"),
        )),
    }
}
