//! Builds the task or pod of an instance from its specification and placement.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::secrets;
use proffer_proto::v1::{
    CheckInfo, CommandInfo, ContainerInfo, DurationInfo, Environment, HealthCheck, Image, KillPolicy, Label, Labels,
    NetworkInfo, Secret, TaskInfo, Volume, check_info, command_info, container_info, environment, health_check, image,
    secret, volume,
};
use proffer_sdk::offers::{Placement, TaskShape};
use proffer_sdk::{Context, Pod, Task, operations, pod};
use prost::Message as _;

use super::Message;
use crate::placeholders::{InstanceContext, fill};
use crate::plan::{InstanceId, LaunchedSidecar, PortAssignment};
use crate::spec::env::secret_of;
use crate::spec::{self, Artifact, Mode, Probe, Run, SHARED, ServiceSpec, Sidecar, VolumeSource};

/// The task or pod of an instance.
#[derive(Debug)]
pub(crate) enum Launchable {
    /// A single task.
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

    /// The operations that launch it at a placement.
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
    let total = spec.total();
    let mut shape = TaskShape::default().cpus(total.cpus).mem(total.mem);
    if let Some(disk) = total.disk {
        shape = shape.disk(disk);
    }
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
        pod = match launched.optional {
            true => pod.apart(task),
            false => pod.beside(task),
        };
    }
    (Launchable::Pod(Box::new(pod)), bytes)
}

fn main_task(spec: &ServiceSpec, context: &InstanceContext<'_>) -> TaskInfo {
    let instance = instance_id(spec, context);
    TaskInfo {
        name: spec.id.clone(),
        task_id: context.task.into(),
        command: Some(command(spec, context, &instance)),
        container: container(spec, context).map(Box::new),
        health_check: spec.health.as_ref().map(|check| Box::new(health_check(check, context))),
        check: spec
            .readiness
            .as_ref()
            .map(|check| Box::new(readiness_check(check, context))),
        kill_policy: Some(kill_policy(spec.kill_grace_seconds)),
        labels: Some(labels(spec, &instance, None)),
        ..TaskInfo::default()
    }
}

fn sidecar_task(spec: &ServiceSpec, sidecar: &Sidecar, task_id: String, context: &InstanceContext<'_>) -> TaskInfo {
    let instance = instance_id(spec, context);
    let common = CommandInfo {
        environment: Some(environment(&sidecar.env, context, &instance)),
        uris: uris(&sidecar.artifacts),
        user: spec.user_of(sidecar.image.as_deref()).map(str::to_owned),
        ..CommandInfo::default()
    };
    TaskInfo {
        name: sidecar.name.clone(),
        task_id: task_id.into(),
        command: Some(with_run(&sidecar.run, context, common)),
        container: container_with(sidecar.image.as_deref(), vec![pod::shared(SHARED, SHARED)]).map(Box::new),
        health_check: sidecar
            .health
            .as_ref()
            .map(|check| Box::new(health_check(check, context))),
        kill_policy: Some(kill_policy(spec.kill_grace_seconds)),
        labels: Some(labels(spec, &instance, Some(&sidecar.name))),
        ..TaskInfo::default()
    }
}

fn instance_id(spec: &ServiceSpec, context: &InstanceContext<'_>) -> InstanceId {
    InstanceId {
        service: spec.id.clone(),
        index: context.instance,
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

fn command(spec: &ServiceSpec, context: &InstanceContext<'_>, instance: &InstanceId) -> CommandInfo {
    let common = CommandInfo {
        environment: Some(environment(&spec.env, context, instance)),
        uris: uris(&spec.artifacts),
        user: spec.user_of(spec.image.as_deref()).map(str::to_owned),
        ..CommandInfo::default()
    };
    if spec.init.is_empty() {
        return with_run(&spec.run, context, common);
    }
    let words = spec.words_with_init(|text| fill(text, context));
    CommandInfo {
        shell: Some(false),
        value: words.first().cloned(),
        arguments: words,
        ..common
    }
}

fn with_run(run: &Run, context: &InstanceContext<'_>, common: CommandInfo) -> CommandInfo {
    match run {
        Run::Command(line) => CommandInfo {
            shell: Some(true),
            value: Some(fill(line, context)),
            ..common
        },
        Run::Argv(argv) => {
            let arguments: Vec<_> = argv.iter().map(|argument| fill(argument, context)).collect();
            CommandInfo {
                shell: Some(false),
                value: arguments.first().cloned(),
                arguments,
                ..common
            }
        }
        Run::Arguments(arguments) => CommandInfo {
            shell: Some(false),
            arguments: arguments.iter().map(|argument| fill(argument, context)).collect(),
            ..common
        },
    }
}

/// The specified variables, plus `SERVICE`, `INSTANCE` and `INSTANCE_INDEX`.
fn environment(
    specified: &BTreeMap<String, String>,
    context: &InstanceContext<'_>,
    instance: &InstanceId,
) -> Environment {
    let secrets = specified.iter().filter_map(|(name, value)| {
        Some(environment::Variable {
            name: name.clone(),
            r#type: Some(environment::variable::Type::Secret.into()),
            secret: Some(secrets::reference(secret_of(value)?)),
            value: None,
        })
    });
    let specified = specified.iter().filter(|(_, value)| secret_of(value).is_none());
    let specified = specified.map(|(name, value)| (name.clone(), fill(value, context)));
    let standard = [
        ("SERVICE", instance.service.clone()),
        ("INSTANCE", instance.to_string()),
        ("INSTANCE_INDEX", instance.index.to_string()),
    ];
    let standard = standard.into_iter().map(|(name, value)| (name.to_owned(), value));
    let variables = specified.chain(standard).map(|(name, value)| environment::Variable {
        name,
        value: Some(value),
        ..Default::default()
    });
    Environment {
        variables: variables.chain(secrets).collect(),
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
            secret: Some(Secret {
                r#type: Some(secret::Type::Value.into()),
                value: Some(secret::Value {
                    data: fill(&file.content, context).into_bytes(),
                }),
                ..Default::default()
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

fn labels(spec: &ServiceSpec, instance: &InstanceId, sidecar: Option<&str>) -> Labels {
    let label = |key: &str, value: &str| Label {
        key: key.to_owned(),
        value: Some(value.to_owned()),
    };
    let mut labels = vec![
        label("service", &spec.id),
        label("instance", &instance.index.to_string()),
    ];
    labels.extend(sidecar.map(|name| label("sidecar", name)));
    labels.extend(spec.labels.iter().map(|(key, value)| label(key, value)));
    Labels { labels }
}

fn health_check(check: &spec::HealthCheck, context: &InstanceContext<'_>) -> HealthCheck {
    HealthCheck {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        grace_period_seconds: Some(check.grace_seconds),
        consecutive_failures: Some(check.failures),
        ..health_probe(&check.probe, context)
    }
}

fn readiness_check(check: &spec::ReadinessCheck, context: &InstanceContext<'_>) -> CheckInfo {
    CheckInfo {
        delay_seconds: Some(check.delay_seconds),
        interval_seconds: Some(check.interval_seconds),
        timeout_seconds: Some(check.timeout_seconds),
        ..readiness_probe(&check.probe, context)
    }
}

fn health_probe(probe: &Probe, context: &InstanceContext<'_>) -> HealthCheck {
    let r#type = |kind: health_check::Type| Some(kind.into());
    match probe {
        Probe::Command(line) => HealthCheck {
            r#type: r#type(health_check::Type::Command),
            command: Some(check_command(line, context)),
            ..Default::default()
        },
        Probe::Http { port, path } => HealthCheck {
            r#type: r#type(health_check::Type::Http),
            http: Some(health_check::HttpCheckInfo {
                port: port_number(context, port),
                path: Some(path.clone()),
                ..Default::default()
            }),
            ..Default::default()
        },
        Probe::Tcp { port } => HealthCheck {
            r#type: r#type(health_check::Type::Tcp),
            tcp: Some(health_check::TcpCheckInfo {
                port: port_number(context, port),
                ..Default::default()
            }),
            ..Default::default()
        },
        Probe::Grpc { port, service } => HealthCheck {
            r#type: r#type(health_check::Type::Grpc),
            grpc: Some(health_check::GrpcCheckInfo {
                port: port_number(context, port),
                service: Some(service.clone()),
                ..Default::default()
            }),
            ..Default::default()
        },
    }
}

fn readiness_probe(probe: &Probe, context: &InstanceContext<'_>) -> CheckInfo {
    let r#type = |kind: check_info::Type| Some(kind.into());
    match probe {
        Probe::Command(line) => CheckInfo {
            r#type: r#type(check_info::Type::Command),
            command: Some(check_info::Command {
                command: check_command(line, context),
            }),
            ..Default::default()
        },
        Probe::Http { port, path } => CheckInfo {
            r#type: r#type(check_info::Type::Http),
            http: Some(check_info::Http {
                port: port_number(context, port),
                path: Some(path.clone()),
            }),
            ..Default::default()
        },
        Probe::Tcp { port } => CheckInfo {
            r#type: r#type(check_info::Type::Tcp),
            tcp: Some(check_info::Tcp {
                port: port_number(context, port),
            }),
            ..Default::default()
        },
        Probe::Grpc { port, service } => CheckInfo {
            r#type: r#type(check_info::Type::Grpc),
            grpc: Some(check_info::Grpc {
                port: port_number(context, port),
                service: Some(service.clone()),
            }),
            ..Default::default()
        },
    }
}

fn check_command(line: &str, context: &InstanceContext<'_>) -> CommandInfo {
    CommandInfo {
        shell: Some(true),
        value: Some(fill(line, context)),
        ..Default::default()
    }
}

/// A valid specification names only ports that it has.
fn port_number(context: &InstanceContext<'_>, name: &str) -> u32 {
    let port = context.ports.iter().find(|port| port.name == name);
    port.map_or(0, |port| port.port.into())
}
