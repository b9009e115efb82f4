//! A builder for tasks.

use std::time::Duration;

use proffer_proto::internal::default_variables;
use proffer_proto::v1::{
    CommandInfo, ContainerInfo, DiscoveryInfo, DurationInfo, Environment, ExecutorInfo, HealthCheck, Image, KillPolicy,
    Label, Labels, Port, Ports, Resource, Secret, TaskId, TaskInfo, Volume, command_info, container_info,
    discovery_info, environment, image, value, volume,
};
use proffer_proto::{demand, secrets, task_labels};

use crate::offers::{Constraint, Placement, Strategy, TaskShape, WantedPort};
use crate::operations::scalar;

/// A task to launch: its command and its resource requirements.
///
/// The task receives its ports in environment variables: `PORT0`, `PORT1` and so on in request order, `PORT_<NAME>` for
/// each named port, `PORT` for the first, and `PORTS` as a comma-separated list. `HOST` is the agent's host name.
/// In a network of its own, the variables of its image and of [`env`](Self::env) override these.
///
/// ```
/// use std::time::Duration;
/// use proffer_sdk::Task;
///
/// let task = Task::command("web", "exec ./serve --port $PORT_HTTP")
///     .cpus(0.5)
///     .mem(64.0)
///     .port("http")
///     .env("LOG", "info")
///     .user("nobody")
///     .kill_grace(Duration::from_secs(3));
/// assert!(task.id().value.starts_with("web-"));
/// assert_eq!(task.shape().ports.len(), 1);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    info: TaskInfo,
    shape: TaskShape,
    /// The name of each port in the shape, or an empty string if it has none.
    port_names: Vec<String>,
}

impl Task {
    /// Creates a task that runs a command line with `/bin/sh`.
    pub fn command(name: impl Into<String>, line: impl Into<String>) -> Self {
        Task::new(
            name.into(),
            CommandInfo {
                shell: Some(true),
                value: Some(line.into()),
                ..Default::default()
            },
        )
    }

    /// Creates a task that runs a program without a shell.
    ///
    /// ```
    /// let task = proffer_sdk::Task::program("sleep", "/bin/sleep", ["2"]);
    /// ```
    pub fn program(
        name: impl Into<String>,
        path: impl Into<String>,
        arguments: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let path = path.into();
        let mut all = vec![path.clone()];
        all.extend(arguments.into_iter().map(Into::into));
        Task::new(
            name.into(),
            CommandInfo {
                shell: Some(false),
                value: Some(path),
                arguments: all,
                ..Default::default()
            },
        )
    }

    /// Creates a task for a custom [`Executor`](crate::executor::Executor), which receives the data and reports the
    /// task's state.
    ///
    /// [`env`](Self::env), [`secret`](Self::secret), [`user`](Self::user) and [`artifact`](Self::artifact) then apply to
    /// the executor's command, so all tasks of one executor id must set the same. Put what differs into `data`.
    ///
    /// ```
    /// use proffer_sdk::Task;
    /// use proffer_sdk::proto::v1::{CommandInfo, ExecutorInfo, executor_info};
    ///
    /// let executor = ExecutorInfo {
    ///     r#type: Some(executor_info::Type::Custom.into()),
    ///     executor_id: "letters".into(),
    ///     command: Some(CommandInfo { value: Some("exec /opt/letters".into()), ..Default::default() }),
    ///     ..Default::default()
    /// };
    /// let task = Task::on_executor("count", executor, "some text").cpus(0.1).mem(32.0);
    /// ```
    pub fn on_executor(name: impl Into<String>, executor: ExecutorInfo, data: impl Into<Vec<u8>>) -> Self {
        let name = name.into();
        Task::from(TaskInfo {
            task_id: unique_id(&name, ""),
            name,
            executor: Some(Box::new(executor)),
            data: Some(data.into()),
            ..Default::default()
        })
    }

    fn new(name: String, command: CommandInfo) -> Self {
        let info = TaskInfo {
            task_id: unique_id(&name, ""),
            name,
            command: Some(command),
            ..Default::default()
        };
        Task::from(info)
    }

    /// Returns the task id. By default it is the name plus a unique suffix.
    pub fn id(&self) -> &TaskId {
        &self.info.task_id
    }

    /// Sets the id. It must never have been used in this framework.
    pub fn with_id(mut self, id: impl Into<String>) -> Self {
        self.info.task_id = TaskId { value: id.into() };
        self
    }

    /// Generates a new unique id, so that a clone can be launched.
    pub fn with_fresh_id(self) -> Self {
        self.with_id_suffix("")
    }

    /// Generates a new unique id that ends with `suffix`.
    pub(crate) fn with_id_suffix(mut self, suffix: &str) -> Self {
        self.info.task_id = unique_id(&self.info.name, suffix);
        self
    }

    /// Returns the task's requirements.
    pub fn shape(&self) -> &TaskShape {
        &self.shape
    }

    /// Prefers revocable resources. See [`Framework::revocable`](crate::Framework::revocable).
    pub fn revocable(mut self) -> Self {
        self.shape.revocable = true;
        self
    }

    /// Sets the number of CPUs.
    pub fn cpus(mut self, cpus: f64) -> Self {
        self.shape = self.shape.cpus(cpus);
        self
    }

    /// Sets the memory, in MiB.
    pub fn mem(mut self, mem_mib: f64) -> Self {
        self.shape = self.shape.mem(mem_mib);
        self
    }

    /// Sets the disk space, in MiB.
    pub fn disk(mut self, disk_mib: f64) -> Self {
        self.shape = self.shape.disk(disk_mib);
        self
    }

    /// Adds a named, dynamically assigned port.
    pub fn port(mut self, name: impl Into<String>) -> Self {
        self.shape = self.shape.any_ports(1);
        self.port_names.push(name.into());
        self
    }

    /// Adds a named port with a specific number.
    pub fn fixed_port(mut self, name: impl Into<String>, port: u16) -> Self {
        self.shape = self.shape.fixed_port(port);
        self.port_names.push(name.into());
        self
    }

    /// Adds a placement constraint.
    pub fn constraint(mut self, constraint: Constraint) -> Self {
        self.shape = self.shape.constraint(constraint);
        self
    }

    /// Sets the task's group, and how tasks in that group are placed.
    pub fn strategy(mut self, group: impl Into<String>, strategy: Strategy) -> Self {
        self.shape = self.shape.strategy(group, strategy);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.set_env(name.into(), value.into());
        self
    }

    /// Sets an environment variable to the secret `ROLE/NAME`, as stored with `proffer secret put`.
    pub fn secret(mut self, name: impl Into<String>, secret: &str) -> Self {
        let environment = self.command_mut().environment.get_or_insert_default();
        environment.variables.push(environment::Variable {
            name: name.into(),
            r#type: Some(environment::variable::Type::Secret.into()),
            secret: Some(secrets::reference(secret)),
            value: None,
        });
        self
    }

    /// Sets the Unix user, overriding the framework's.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.command_mut().user = Some(user.into());
        self
    }

    /// Adds an artifact to fetch into the sandbox before the task starts.
    pub fn artifact(mut self, uri: impl Into<String>) -> Self {
        let value = uri.into();
        self.command_mut().uris.push(command_info::Uri {
            value,
            ..Default::default()
        });
        self
    }

    /// Sets the grace period between SIGTERM and SIGKILL.
    pub fn kill_grace(mut self, grace: Duration) -> Self {
        self.info.kill_policy = Some(kill_policy(grace));
        self
    }

    /// Sets a time limit, after which the task fails.
    pub fn max_completion_time(mut self, time: Duration) -> Self {
        self.info.max_completion_time = Some(duration(time));
        self
    }

    /// Lets the task burst above its `cpus` or `mem` request, up to a limit. `f64::INFINITY` means no limit.
    pub fn limit(mut self, resource: impl Into<String>, limit: f64) -> Self {
        self.info.limits.insert(resource.into(), value::Scalar { value: limit });
        self
    }

    /// Creates a task that runs an image's entrypoint. Any arguments replace the image's default arguments.
    ///
    /// ```
    /// let task = proffer_sdk::Task::from_image("web", "nginx:1.27", [""; 0]);
    /// ```
    pub fn from_image(
        name: impl Into<String>,
        image: impl Into<String>,
        arguments: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let command = CommandInfo {
            shell: Some(false),
            arguments: arguments.into_iter().map(Into::into).collect(),
            ..Default::default()
        };
        Task::new(name.into(), command).image(image)
    }

    /// Runs the task in a container image instead of the agent's file system.
    pub fn image(mut self, name: impl Into<String>) -> Self {
        let docker = image::Docker {
            name: name.into(),
            ..Default::default()
        };
        let image = Image {
            r#type: image::Type::Docker.into(),
            docker: Some(docker),
            ..Default::default()
        };
        let container = self.info.container.get_or_insert_with(|| {
            Box::new(ContainerInfo {
                r#type: container_info::Type::Mesos.into(),
                ..Default::default()
            })
        });
        container.mesos = Some(container_info::MesosInfo { image: Some(image) });
        self
    }

    /// Checks the registry for a newer image even if one is cached.
    pub fn newest_image(mut self) -> Self {
        let mesos = self
            .info
            .container
            .as_mut()
            .and_then(|container| container.mesos.as_mut());
        if let Some(image) = mesos.and_then(|mesos| mesos.image.as_mut()) {
            image.cached = Some(false);
        }
        self
    }

    /// Sets a health check.
    pub fn health_check(mut self, check: HealthCheck) -> Self {
        self.info.health_check = Some(Box::new(check));
        self
    }

    /// Adds a label.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        let labels = self.info.labels.get_or_insert_with(Labels::default);
        labels.labels.push(Label {
            key: key.into(),
            value: Some(value.into()),
        });
        self
    }

    /// Marks a task that does not finish by itself. The master never holds resources in the hope that it will.
    pub fn long_running(self) -> Self {
        self.label(demand::LONG_RUNNING, "true")
    }

    /// Marks the task as batch work, so that the requests of other tasks do not wait for its time slices. It still gets
    /// the CPUs that it was allocated.
    ///
    /// ```
    /// let task = proffer_sdk::Task::command("render", "./render").cpus(4.0).batch_priority();
    /// ```
    pub fn batch_priority(self) -> Self {
        self.label(task_labels::BATCH_PRIORITY, "true")
    }

    /// Lets the master preempt the task while its role is above its fair share and another role waits. The scheduler
    /// first gets an update for which [`leave_by`](proffer_proto::demand::leave_by) is set, and the master kills the
    /// task after `notice`.
    pub fn elastic(self, notice: Duration) -> Self {
        self.label(demand::ELASTIC, notice.as_millis().to_string())
    }

    /// Marks a long-running task as a part of a workload, which [keeps its resources](crate::Demand::keep) when it
    /// terminates. The name follows the rules of task ids.
    pub fn workload(self, name: impl Into<String>) -> Self {
        self.label(demand::WORKLOAD, name)
    }

    /// Lets the master kill the task if a long-running workload of another role finds no room within its guarantee. The
    /// task then ends with `REASON_CONTAINER_PREEMPTED`.
    pub fn preemptible(self) -> Self {
        self.label(demand::PREEMPTIBLE, "true")
    }

    /// Names the request of the [`Demand`](crate::Demand) that the launch counts against.
    pub fn for_request(self, id: impl Into<String>) -> Self {
        self.label(demand::REQUEST, id)
    }

    /// Returns the `TaskInfo` that launches the task on a placement.
    ///
    /// ```
    /// use proffer_sdk::{Task, offers::Matcher, testing};
    ///
    /// let offers = [testing::offer("o1", "agent1", 1.0, 128.0, 31000..=31001)];
    /// let task = Task::command("web", "serve").cpus(0.5).mem(64.0).port("http");
    /// let place = Matcher::new(&offers).place(task.shape()).unwrap();
    /// let info = task.at(&place);
    /// assert_eq!(info.agent_id.value, "agent1");
    /// assert_eq!(info.resources.len(), 3);
    /// ```
    pub fn at(mut self, placement: &Placement) -> TaskInfo {
        self.info.agent_id = placement.agent_id.clone();
        if self.info.resources.is_empty() {
            self.info.resources = placement.resources.clone();
        }
        if !placement.ports.is_empty() && self.info.command.is_some() {
            self.publish_ports(&placement.ports);
        }
        default_variables::set(&mut self.info, "HOST", placement.hostname.clone());
        self.info
    }

    /// Overrides the placement's resources.
    pub(crate) fn with_resources(mut self, resources: Vec<Resource>) -> Self {
        self.info.resources = resources;
        self
    }

    /// Returns the `TaskInfo` for a sidecar, which receives the main task's ports.
    pub(crate) fn into_sidecar_info(
        mut self,
        main: &Task,
        placement: &Placement,
        resources: Vec<Resource>,
    ) -> TaskInfo {
        self.info.agent_id = placement.agent_id.clone();
        self.info.resources = resources;
        self.export_ports(&placement.ports, &main.port_names);
        default_variables::set(&mut self.info, "HOST", placement.hostname.clone());
        self.info
    }

    /// Returns the `TaskInfo` for a gang member. The master chooses the agent and the ports.
    pub(crate) fn unplaced(mut self) -> TaskInfo {
        if self.info.resources.is_empty() {
            let any = self.shape.ports.iter().filter(|port| **port == WantedPort::Any).count();
            let fixed = self.shape.ports.iter().filter_map(|port| match port {
                WantedPort::Fixed(port) => Some(value::Range {
                    begin: (*port).into(),
                    end: (*port).into(),
                }),
                WantedPort::Any => None,
            });
            let fixed: Vec<value::Range> = fixed.collect();
            let scalars = self.shape.scalars.iter();
            self.info.resources = scalars.map(|(name, value)| scalar(name, *value)).collect();
            if any > 0 {
                self.info.resources.push(scalar("ports", any as f64));
            }
            if !fixed.is_empty() {
                self.info.resources.push(Resource {
                    name: "ports".to_owned(),
                    r#type: value::Type::Ranges.into(),
                    ranges: Some(value::Ranges { range: fixed }),
                    ..Default::default()
                });
            }
        }
        self.info
    }

    fn publish_ports(&mut self, ports: &[u16]) {
        let names = std::mem::take(&mut self.port_names);
        self.export_ports(ports, &names);
        let numbered = ports.iter().enumerate();
        let discovered = numbered.map(|(index, port)| Port {
            number: (*port).into(),
            name: port_name(&names, index).cloned(),
            protocol: Some("tcp".into()),
            ..Default::default()
        });
        let discovered = discovered.collect();
        self.port_names = names;
        let name = self.info.name.clone();
        let discovery = self.info.discovery.get_or_insert_with(|| {
            Box::new(DiscoveryInfo {
                visibility: discovery_info::Visibility::Cluster.into(),
                name: Some(name),
                ..Default::default()
            })
        });
        discovery.ports.get_or_insert(Ports { ports: discovered });
    }

    /// Sets the `PORT*` environment variables.
    fn export_ports(&mut self, ports: &[u16], names: &[String]) {
        let all: Vec<_> = ports.iter().map(u16::to_string).collect();
        let Some(first) = all.first() else { return };
        default_variables::set(&mut self.info, "PORT", first.clone());
        default_variables::set(&mut self.info, "PORTS", all.join(","));
        for (index, port) in all.into_iter().enumerate() {
            if let Some(name) = port_name(names, index) {
                default_variables::set(&mut self.info, &format!("PORT_{}", variable_name(name)), port.clone());
            }
            default_variables::set(&mut self.info, &format!("PORT{index}"), port);
        }
    }

    fn command_mut(&mut self) -> &mut CommandInfo {
        match (&mut self.info.command, &mut self.info.executor) {
            (None, Some(executor)) => executor.command.get_or_insert_default(),
            (command, _) => command.get_or_insert_default(),
        }
    }

    fn set_env(&mut self, name: String, value: String) {
        let environment = self.command_mut().environment.get_or_insert_with(Environment::default);
        environment.variables.retain(|variable| variable.name != name);
        environment.variables.push(environment::Variable {
            name,
            value: Some(value),
            ..Default::default()
        });
    }
}

/// Wraps an existing `TaskInfo`. Any resources in it are kept unchanged.
impl From<TaskInfo> for Task {
    fn from(info: TaskInfo) -> Self {
        let shape = match &info.executor {
            Some(executor) => TaskShape::default().executor(executor),
            None => TaskShape::default(),
        };
        Task {
            info,
            shape,
            port_names: Vec::new(),
        }
    }
}

/// Returns a kill policy with this grace period between SIGTERM and SIGKILL.
pub fn kill_policy(grace: Duration) -> KillPolicy {
    KillPolicy {
        grace_period: Some(duration(grace)),
    }
}

/// Returns a volume that mounts a path of the agent's host in the container.
pub fn host_volume(container_path: &str, host_path: &str, mode: volume::Mode) -> Volume {
    let source = volume::Source {
        r#type: Some(volume::source::Type::HostPath.into()),
        host_path: Some(volume::source::HostPath {
            path: host_path.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    volume_of(container_path, mode, source)
}

/// Returns a volume that mounts a secret as a read-only file.
pub fn secret_volume(container_path: &str, secret: Secret) -> Volume {
    let source = volume::Source {
        r#type: Some(volume::source::Type::Secret.into()),
        secret: Some(secret),
        ..Default::default()
    };
    volume_of(container_path, volume::Mode::Ro, source)
}

fn volume_of(container_path: &str, mode: volume::Mode, source: volume::Source) -> Volume {
    Volume {
        container_path: container_path.to_owned(),
        mode: mode.into(),
        source: Some(source),
        ..Default::default()
    }
}

pub(crate) fn duration(duration: Duration) -> DurationInfo {
    DurationInfo {
        nanoseconds: i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX),
    }
}

/// The masters' limit.
const ID_BYTES_MAX: usize = 255;

/// Generates a unique id that is within the length limit and has only valid characters.
fn unique_id(name: &str, suffix: &str) -> TaskId {
    let unique = uuid::Uuid::new_v4().simple().to_string();
    let unique = format!("{}{suffix}", &unique[..12]);
    let name = &name[..name.floor_char_boundary(ID_BYTES_MAX - unique.len() - 1)];
    let safe: String = name
        .chars()
        .map(|c| {
            if c.is_alphanumeric() || "-_.".contains(c) {
                c
            } else {
                '-'
            }
        })
        .collect();
    TaskId {
        value: format!("{safe}-{unique}"),
    }
}

fn port_name(names: &[String], index: usize) -> Option<&String> {
    names.get(index).filter(|name| !name.is_empty())
}

fn variable_name(name: &str) -> String {
    name.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_uppercase()
            } else {
                '_'
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offers::Matcher;
    use crate::testing;

    #[test]
    fn an_id_is_no_longer_than_masters_take() {
        for name in ["n".repeat(245), "ü".repeat(200), "a".repeat(1_000)] {
            let task = Task::command(&name, "true");
            assert!((200..=255).contains(&task.id().value.len()), "{}", task.id().value);
            assert_eq!(task.info.name, name);
        }
    }

    #[test]
    fn ports_are_announced_in_the_environment_and_for_discovery() {
        let offers = [testing::offer("o1", "a1", 1.0, 128.0, 31000..=31009)];
        let task = Task::command("web app", "serve")
            .cpus(0.5)
            .port("http")
            .fixed_port("admin-ui", 31005);
        let place = Matcher::new(&offers).place(task.shape()).unwrap();
        let info = task.at(&place);
        let environment = info.command.unwrap().environment.unwrap();
        let get = |name: &str| {
            let variable = environment.variables.iter().find(|variable| variable.name == name);
            variable.and_then(|variable| variable.value.clone()).unwrap_or_default()
        };
        assert_eq!(get("PORT0"), place.ports[0].to_string());
        assert_eq!(get("PORT_HTTP"), get("PORT0"));
        assert_eq!(get("PORT_ADMIN_UI"), "31005");
        assert_eq!(get("PORTS"), format!("{},31005", place.ports[0]));
        assert_eq!(info.discovery.unwrap().ports.unwrap().ports[1].number, 31005);
        assert!(info.task_id.value.starts_with("web-app-"));
    }
}
