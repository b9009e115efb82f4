//! Builds the task or pod of an instance from its specification and placement.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, FILE_MODE_LABEL_PREFIX, ORDERED_DRAIN_LABEL, STOP_SIGNAL_LABEL};
use proffer_proto::secrets;
use proffer_proto::v1::{
    CheckInfo, CommandInfo, ContainerInfo, DurationInfo, Environment, HealthCheck, Image, KillPolicy, Label, Labels,
    NetworkInfo, Secret, TaskInfo, Volume, check_info, command_info, container_info, environment, health_check, image,
    volume,
};
use proffer_sdk::offers::{Placement, TaskShape};
use proffer_sdk::{Context, Pod, Task, operations, pod};
use prost::Message as _;

use super::Message;
use crate::placeholders::{InstanceContext, fill, generated_names};
use crate::plan::{InstanceId, LaunchedSidecar, PortAssignment};
use crate::spec::env::secret_of;
use crate::spec::{self, Artifact, Mode, Probe, Run, SHARED, ServiceSpec, Sidecar, VolumeSource};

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
    let main = main_task(spec, context);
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
    let mut pod = Pod::new(context.task, main).networks(networks(spec, context));
    if let Some(disk) = spec.shared_disk {
        pod = pod.shared_disk(disk);
    }
    for (sidecar, launched) in spec.sidecars.iter().zip(LaunchedSidecar::all_of(spec)) {
        let task = sidecar_task(spec, sidecar, launched.task_id(context.task), context);
        bytes += task.encoded_len();
        let task = with_resources(Task::from(task), sidecar.cpus, sidecar.mem, sidecar.disk);
        // `apart` adds a task whose exit does not terminate the pod. The exit of a task added with `beside` does.
        pod = match launched.optional {
            true => pod.apart(task),
            false => pod.beside(task),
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

/// The command as the specification has it, for the web UI. The real one may have generated passwords, or the wrapper
/// of the init steps.
fn displayed_command(run: &Run) -> environment::Variable {
    let line = match run {
        Run::Command(line) => line.clone(),
        Run::Argv(words) | Run::Arguments(words) => serde_json::json!(words).to_string(),
    };
    environment::Variable {
        name: proffer_proto::lifecycle::COMMAND_LINE_VARIABLE.to_owned(),
        value: Some(line),
        ..Default::default()
    }
}

fn run_command(run: &Run, context: &InstanceContext<'_>) -> CommandInfo {
    let exec = |words: &[String]| exec_command(words.iter().map(|word| fill(word, context)).collect());
    match run {
        Run::Command(line) => shell_command(line, context),
        Run::Argv(argv) => exec(argv),
        Run::Arguments(arguments) => CommandInfo {
            value: None,
            ..exec(arguments)
        },
    }
}

fn exec_command(argv: Vec<String>) -> CommandInfo {
    CommandInfo {
        shell: Some(false),
        value: argv.first().cloned(),
        arguments: argv,
        ..CommandInfo::default()
    }
}

fn with_resources(task: Task, cpus: f64, mem: f64, disk: Option<f64>) -> Task {
    let task = task.cpus(cpus).mem(mem);
    match disk {
        Some(disk) => task.disk(disk),
        None => task,
    }
}

/// A kill policy with this grace period.
pub(crate) fn kill_policy(seconds: f64) -> KillPolicy {
    let grace = Duration::from_secs_f64(seconds);
    let nanoseconds = i64::try_from(grace.as_nanos()).unwrap_or(i64::MAX);
    KillPolicy {
        grace_period: Some(DurationInfo { nanoseconds }),
    }
}

/// The specified variables, plus `SERVICE`, `INSTANCE` and `INSTANCE_INDEX`.
fn environment(specified: &BTreeMap<String, String>, context: &InstanceContext<'_>) -> Environment {
    let plain = |name: &str, value: String| environment::Variable {
        name: name.to_owned(),
        value: Some(value),
        ..Default::default()
    };
    let specified = specified.iter().map(|(name, value)| match secret_of(value) {
        Some(secret) => secret_variable(name, secrets::reference(secret)),
        None if has_generated(value) => secret_variable(name, secrets::of(fill(value, context).as_bytes())),
        None => plain(name, fill(value, context)),
    });
    let standard = [
        plain("SERVICE", context.service.to_owned()),
        plain("INSTANCE", format!("{}.{}", context.service, context.instance)),
        plain("INSTANCE_INDEX", context.instance.to_string()),
    ];
    Environment {
        variables: specified.chain(standard).collect(),
    }
}

fn has_generated(template: &str) -> bool {
    generated_names(template).next().is_some()
}

fn secret_variable(name: &str, secret: Secret) -> environment::Variable {
    environment::Variable {
        name: name.to_owned(),
        r#type: Some(environment::variable::Type::Secret.into()),
        secret: Some(secret),
        value: None,
    }
}

fn uris(artifacts: &[Artifact]) -> Vec<command_info::Uri> {
    let uris = artifacts.iter().map(|artifact| command_info::Uri {
        value: artifact.uri.clone(),
        executable: Some(artifact.executable),
        extract: Some(artifact.extract && !artifact.executable),
        cache: Some(artifact.cache),
        output_file: artifact.path.clone(),
        checksum: artifact.checksum.clone(),
    });
    uris.collect()
}

fn networks(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Vec<NetworkInfo> {
    spec::network::infos(spec.network.as_deref(), &spec.port_mappings, context.ports)
}

/// The main task's container. It mounts the volume shared with sidecars, host paths, and inline files, which are sent
/// as secret values. It has the network only without sidecars, because otherwise the pod has it.
fn container(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Option<ContainerInfo> {
    let host_volume = spec.volumes.iter().filter_map(|volume| match &volume.source {
        VolumeSource::Host(host) => Some((volume, host)),
        // Persistent volumes are among the task's resources.
        VolumeSource::Persistent(_) => None,
    });
    let host_volume = host_volume.map(|(host_volume, host)| Volume {
        container_path: host_volume.path.clone(),
        mode: match host_volume.mode {
            Mode::Ro => volume::Mode::Ro.into(),
            Mode::Rw => volume::Mode::Rw.into(),
        },
        source: Some(volume::Source {
            r#type: Some(volume::source::Type::HostPath.into()),
            host_path: Some(volume::source::HostPath {
                path: host.clone(),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    });
    let files = spec.files.iter().map(|file| Volume {
        container_path: file.path.clone(),
        mode: volume::Mode::Ro.into(),
        source: Some(volume::Source {
            r#type: Some(volume::source::Type::Secret.into()),
            secret: Some(match &file.secret {
                Some(name) => secrets::reference(name),
                None => secrets::of(fill(&file.content, context).as_bytes()),
            }),
            ..Default::default()
        }),
        ..Default::default()
    });
    let shared = (!spec.sidecars.is_empty()).then(|| pod::shared(SHARED, SHARED));
    let container = container_with(
        spec.image.as_deref(),
        shared.into_iter().chain(host_volume).chain(files).collect(),
    );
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

fn container_with(image: Option<&str>, volumes: Vec<Volume>) -> Option<ContainerInfo> {
    let mesos = image.map(|name| container_info::MesosInfo {
        image: Some(Image {
            r#type: image::Type::Docker.into(),
            // A tag is resolved again at each launch until the version is pinned to a digest.
            cached: Some(name.contains('@')),
            docker: Some(image::Docker {
                name: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }),
    });
    (mesos.is_some() || !volumes.is_empty()).then(|| ContainerInfo {
        r#type: container_info::Type::Mesos.into(),
        volumes,
        mesos,
        ..Default::default()
    })
}

fn labels(spec: &ServiceSpec, index: u32, sidecar: Option<&str>) -> Labels {
    let label = |key: &str, value: &str| Label {
        key: key.to_owned(),
        value: Some(value.to_owned()),
    };
    let mut labels = vec![label("service", &spec.id), label("instance", &index.to_string())];
    labels.extend(sidecar.map(|name| label("sidecar", name)));
    if spec.members.is_some() {
        labels.push(label(ORDERED_DRAIN_LABEL, "true"));
    }
    if sidecar.is_none() {
        labels.extend(spec.stop_signal.iter().map(|name| label(STOP_SIGNAL_LABEL, name)));
        labels.extend(spec.files.iter().filter_map(|file| {
            let key = format!("{FILE_MODE_LABEL_PREFIX}{}", file.path);
            Some(label(&key, &file.mode?.to_string()))
        }));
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

/// Lists of tasks include their health checks, so a line with generated values is passed in a secret variable.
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

/// A valid specification names only ports that it has.
fn probed_port(probe: &Probe, context: &InstanceContext<'_>) -> u32 {
    let port = context
        .ports
        .iter()
        .find(|port| probe.port() == Some(port.name.as_str()));
    port.map_or(0, |port| port.port.into())
}
