//! Builds the task or pod of an instance from its specification and placement.

use std::collections::BTreeMap;

use proffer_proto::demand::LONG_RUNNING;
use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, ORDERED_DRAIN_LABEL, STATELESS_LABEL, STOP_SIGNAL_LABEL};
use proffer_proto::secrets;
use proffer_proto::v1::{
    CheckInfo, CommandInfo, ContainerInfo, Environment, HealthCheck, Label, Labels, NetworkInfo, TaskInfo, check_info,
    container_info, environment, health_check,
};
use proffer_sdk::offers::{Placement, TaskShape};
use proffer_sdk::{Context, Pod, Task, operations, pod};
pub(crate) use proffer_task_spec::task_info::kill_policy;
use proffer_task_spec::task_info::{
    self, container_with, exec_command, file_mode_labels, mounts, plain_variable, secret_variable, uris,
};
use prost::Message as _;

use super::{Message, private_ports};
use crate::placeholders::{InstanceContext, fill, generated_names};
use crate::plan::{InstanceId, LaunchedSidecar, PortAssignment};
use crate::spec::env::secret_of;
use crate::spec::{self, Probe, Run, SHARED, ServiceSpec, Sidecar};

/// The task or pod of an instance.
#[derive(Debug)]
pub(crate) enum Launchable {
    Task(Box<Task>),
    /// A main task with sidecars.
    Pod(Box<Pod>),
}

impl Launchable {
    pub(super) fn launch(self, context: &mut Context<Message>, placement: Placement) {
        match self {
            Self::Task(task) => drop(context.launch(placement, *task)),
            Self::Pod(pod) => context.launch_pod(placement, *pod),
        }
    }

    /// Returns the offer operations that launch the task or pod on the resources of `placement`.
    pub(super) fn at(self, placement: &Placement) -> Vec<proffer_sdk::proto::v1::offer::Operation> {
        match self {
            Self::Task(task) => vec![operations::launch(vec![task.at(placement)])],
            Self::Pod(pod) => pod.at(placement),
        }
    }
}

/// Generates a unique task id.
pub(crate) fn fresh_id(instance: &InstanceId) -> String {
    instance.task_id(&uuid::Uuid::new_v4().simple().to_string()[..12])
}

/// The resources of an instance, including its sidecars.
pub(crate) fn shape(spec: &ServiceSpec) -> TaskShape {
    let scalars = spec.scalars().into_iter();
    let mut shape = scalars.fold(TaskShape::default(), |shape, (name, amount)| shape.scalar(name, amount));
    for port in &spec.ports {
        shape = match port.port {
            0 => shape.any_ports(1),
            number => shape.fixed_port(number),
        };
    }
    shape
}

/// Pairs the specification's port names with the placement's ports.
pub(crate) fn ports(spec: &ServiceSpec, placement: &Placement) -> Vec<PortAssignment> {
    let ports = spec.ports.iter().zip(&placement.ports);
    let assigned = ports.map(|(port, number)| PortAssignment {
        name: port.name.clone(),
        port: *number,
    });
    assigned.collect()
}

/// Builds an instance, and returns it with its approximate encoded size.
pub(crate) fn build(spec: &ServiceSpec, context: &InstanceContext<'_>) -> (Launchable, usize) {
    let mut main = main_task(spec, context);
    let mut private_ports = private_ports::labels(spec, context.ports);
    if spec.sidecars.is_empty() {
        main.labels.get_or_insert_default().labels.append(&mut private_ports);
    }
    let mut bytes = main.encoded_len();
    let main = with_resources(Task::from(main), spec.cpus, spec.mem, spec.disk);
    let main = spec
        .limits
        .iter()
        .fold(main, |task, (name, limit)| task.limit(name, limit));
    let main = spec.ports.iter().fold(main, |task, port| match port.port {
        0 => task.port(&port.name),
        number => task.fixed_port(&port.name, number),
    });
    if spec.sidecars.is_empty() {
        return (Launchable::Task(Box::new(main)), bytes);
    }
    let mut pod = Pod::new(context.task, main)
        .networks(networks(spec, context))
        .labels(private_ports);
    if let Some(disk) = spec.shared_disk {
        pod = pod.shared_disk(disk);
    }
    for (sidecar, launched) in spec.sidecars.iter().zip(LaunchedSidecar::all_of(spec)) {
        let task = sidecar_task(spec, sidecar, launched.task_id(context.task), context);
        bytes += task.encoded_len();
        let task = with_resources(Task::from(task), sidecar.cpus, sidecar.mem, sidecar.disk);
        pod = match launched.optional {
            true => pod.independent_sidecar(task),
            false => pod.sidecar(task),
        };
    }
    (Launchable::Pod(Box::new(pod)), bytes)
}

fn main_task(spec: &ServiceSpec, context: &InstanceContext<'_>) -> TaskInfo {
    let command = match spec.init.is_empty() {
        true => run_command(&spec.run, context),
        false => exec_command(spec.words_with_init(|text| fill(text, context))),
    };
    let mut environment = environment(&spec.env, context);
    if !spec.init.is_empty() || !spec.generated.is_empty() {
        environment.variables.push(displayed_command(&spec.run));
    }
    if let Some(line) = &spec.before_stop {
        let line = secrets::of(fill(line, context).as_bytes());
        environment.variables.push(secret_variable(BEFORE_STOP_VARIABLE, line));
    }
    TaskInfo {
        name: spec.id.clone(),
        task_id: context.task.into(),
        command: Some(CommandInfo {
            environment: Some(environment),
            uris: uris(&spec.artifacts),
            user: spec.user_of(spec.image.as_deref()).map(str::to_owned),
            ..command
        }),
        container: container(spec, context).map(Box::new),
        health_check: spec.health.as_ref().map(|check| health_check(check, context)),
        check: spec.readiness.as_ref().map(|check| readiness_check(check, context)),
        kill_policy: Some(kill_policy(spec.kill_grace_seconds)),
        labels: Some(labels(spec, context.instance, None)),
        ..TaskInfo::default()
    }
}

fn sidecar_task(spec: &ServiceSpec, sidecar: &Sidecar, task_id: String, context: &InstanceContext<'_>) -> TaskInfo {
    let mut environment = environment(&sidecar.env, context);
    if !spec.generated.is_empty() {
        environment.variables.push(displayed_command(&sidecar.run));
    }
    TaskInfo {
        name: sidecar.name.clone(),
        task_id: task_id.into(),
        command: Some(CommandInfo {
            environment: Some(environment),
            uris: uris(&sidecar.artifacts),
            user: spec.user_of(sidecar.image.as_deref()).map(str::to_owned),
            ..run_command(&sidecar.run, context)
        }),
        container: container_with(sidecar.image.as_deref(), vec![pod::shared(SHARED, SHARED)]).map(Box::new),
        health_check: sidecar.health.as_ref().map(|check| health_check(check, context)),
        kill_policy: Some(kill_policy(spec.kill_grace_seconds)),
        labels: Some(labels(spec, context.instance, Some(&sidecar.name))),
        ..TaskInfo::default()
    }
}

/// The command as the specification has it, for the web UI. The command that really runs may contain generated
/// passwords, or the script that runs the init steps.
fn displayed_command(run: &Run) -> environment::Variable {
    let line = match run {
        Run::Command(line) => line.clone(),
        Run::Argv(words) | Run::Arguments(words) => serde_json::json!(words).to_string(),
    };
    task_info::plain_variable(proffer_proto::lifecycle::COMMAND_LINE_VARIABLE, line)
}

fn run_command(run: &Run, context: &InstanceContext<'_>) -> CommandInfo {
    task_info::command(run, |text| fill(text, context))
}

fn with_resources(task: Task, cpus: f64, mem: f64, disk: Option<f64>) -> Task {
    let task = task.cpus(cpus).mem(mem);
    match disk {
        Some(disk) => task.disk(disk),
        None => task,
    }
}

/// The specified variables, plus `SERVICE`, `INSTANCE` and `INSTANCE_INDEX`.
fn environment(specified: &BTreeMap<String, String>, context: &InstanceContext<'_>) -> Environment {
    let specified = specified.iter().map(|(name, value)| match secret_of(value) {
        Some(secret) => secret_variable(name, secrets::reference(secret)),
        None if has_generated(value) => secret_variable(name, secrets::of(fill(value, context).as_bytes())),
        None => plain_variable(name, fill(value, context)),
    });
    let standard = [
        plain_variable("SERVICE", context.service.to_owned()),
        plain_variable("INSTANCE", format!("{}.{}", context.service, context.instance)),
        plain_variable("INSTANCE_INDEX", context.instance.to_string()),
    ];
    Environment {
        variables: specified.chain(standard).collect(),
    }
}

fn has_generated(template: &str) -> bool {
    generated_names(template).next().is_some()
}

fn networks(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Vec<NetworkInfo> {
    spec::network::infos(spec.network.as_deref(), &spec.port_mappings, context.ports)
}

/// The main task's container. It mounts the volume shared with sidecars, host paths, and inline files, which are sent
/// as secret values. It has the network only without sidecars, because otherwise the pod has it.
fn container(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Option<ContainerInfo> {
    let mounts = mounts(&spec.volumes, &spec.files, |text| fill(text, context));
    let shared = (!spec.sidecars.is_empty()).then(|| pod::shared(SHARED, SHARED));
    let container = container_with(spec.image.as_deref(), shared.into_iter().chain(mounts).collect());
    let networks = networks(spec, context);
    match networks.is_empty() || !spec.sidecars.is_empty() {
        true => container,
        false => Some(ContainerInfo {
            r#type: container_info::Type::Mesos.into(),
            network_infos: networks,
            ..container.unwrap_or_default()
        }),
    }
}

fn labels(spec: &ServiceSpec, index: u32, sidecar: Option<&str>) -> Labels {
    let label = |key: &str, value: &str| Label {
        key: key.to_owned(),
        value: Some(value.to_owned()),
    };
    let mut labels = vec![label("service", &spec.id), label("instance", &index.to_string())];
    labels.extend(sidecar.map(|name| label("sidecar", name)));
    labels.push(label(LONG_RUNNING, "true"));
    labels.extend(spec.has_ordered_drain().then(|| label(ORDERED_DRAIN_LABEL, "true")));
    labels.extend(spec.is_movable().then(|| label(STATELESS_LABEL, "true")));
    if sidecar.is_none() {
        labels.extend(spec.stop_signal.iter().map(|name| label(STOP_SIGNAL_LABEL, name)));
        labels.extend(file_mode_labels(&spec.files));
    }
    labels.extend(spec.labels.iter().map(|(key, value)| label(key, value)));
    Labels { labels }
}

fn health_check(check: &spec::HealthCheck, context: &InstanceContext<'_>) -> Box<HealthCheck> {
    let mut info = HealthCheck {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        grace_period_seconds: Some(check.grace_seconds),
        consecutive_failures: Some(check.failures),
        ..HealthCheck::default()
    };
    let port = probed_port(&check.probe, context);
    let kind = match &check.probe {
        Probe::Command(line) => {
            info.command = Some(health_command(line, context));
            health_check::Type::Command
        }
        Probe::Http { path, .. } => {
            let http = info.http.get_or_insert_default();
            (http.port, http.path) = (port, Some(path.clone()));
            health_check::Type::Http
        }
        Probe::Tcp { .. } => {
            info.tcp.get_or_insert_default().port = port;
            health_check::Type::Tcp
        }
        Probe::Grpc { service, .. } => {
            let grpc = info.grpc.get_or_insert_default();
            (grpc.port, grpc.service) = (port, Some(service.clone()));
            health_check::Type::Grpc
        }
    };
    info.r#type = Some(kind.into());
    Box::new(info)
}

fn readiness_check(check: &spec::ReadinessCheck, context: &InstanceContext<'_>) -> Box<CheckInfo> {
    let mut info = CheckInfo {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        ..CheckInfo::default()
    };
    let port = probed_port(&check.probe, context);
    let kind = match &check.probe {
        Probe::Command(line) => {
            let command = shell_command(line, context);
            info.command = Some(check_info::Command { command });
            check_info::Type::Command
        }
        Probe::Http { path, .. } => {
            let path = Some(path.clone());
            info.http = Some(check_info::Http { port, path });
            check_info::Type::Http
        }
        Probe::Tcp { .. } => {
            info.tcp = Some(check_info::Tcp { port });
            check_info::Type::Tcp
        }
        Probe::Grpc { service, .. } => {
            let service = Some(service.clone());
            info.grpc = Some(check_info::Grpc { port, service });
            check_info::Type::Grpc
        }
    };
    info.r#type = Some(kind.into());
    Box::new(info)
}

/// Builds the command of a health check. The masters' task lists show health checks, so a line with generated values is
/// passed in a secret variable.
fn health_command(line: &str, context: &InstanceContext<'_>) -> CommandInfo {
    if !has_generated(line) {
        return shell_command(line, context);
    }
    let line = secrets::of(fill(line, context).as_bytes());
    CommandInfo {
        environment: Some(Environment {
            variables: vec![secret_variable("PROFFER_HEALTH_CHECK", line)],
        }),
        ..shell_command(r#"eval "$PROFFER_HEALTH_CHECK""#, context)
    }
}

fn shell_command(line: &str, context: &InstanceContext<'_>) -> CommandInfo {
    CommandInfo {
        shell: Some(true),
        value: Some(fill(line, context)),
        ..Default::default()
    }
}

/// The port number for the port name in a probe. Validation has ensured that the port exists.
fn probed_port(probe: &Probe, context: &InstanceContext<'_>) -> u32 {
    let port = context
        .ports
        .iter()
        .find(|port| probe.port() == Some(port.name.as_str()));
    port.map_or(0, |port| port.port.into())
}
