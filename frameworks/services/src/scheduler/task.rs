//! Builds the task or pod of an instance from its specification and placement.

use std::collections::BTreeMap;

use proffer_proto::demand::{LONG_RUNNING, WORKLOAD};
use proffer_proto::internal::default_variables;
use proffer_proto::internal::restore::label_launch;
use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, ORDERED_DRAIN_LABEL, STATELESS_LABEL, STOP_SIGNAL_LABEL};
use proffer_proto::secrets;
use proffer_proto::v1::{
    CommandInfo, ContainerInfo, Environment, Label, Labels, NetworkInfo, TaskInfo, container_info, environment,
};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Context, Pod, Task, operations, pod};
pub(crate) use proffer_task_spec::task_info::kill_policy;
use proffer_task_spec::task_info::{
    self, container_with, exec_command, file_mode_labels, mounts, plain_variable, secret_variable, uris,
};
use prost::Message as _;

use super::restores::LaunchLabel;
use super::{Message, private_ports, task_checks};
pub(crate) use crate::fit::shape;
use crate::placeholders::{InstanceContext, fill, fill_secret};
use crate::plan::{InstanceId, LaunchedSidecar, PortAssignment};
use crate::spec::{self, Run, SHARED, ServiceSpec, Sidecar};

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
pub(super) fn build(spec: &ServiceSpec, context: &InstanceContext<'_>, label: &LaunchLabel) -> (Launchable, usize) {
    let mut main = main_task(spec, context);
    add_instance_variables(&mut main, context);
    spec.container.apply(&mut main);
    label_launch(&mut main, label);
    task_checks::add(&mut main, spec.health.as_ref(), spec.readiness.as_ref(), context);
    task_checks::add_listener_test(&mut main, spec, context);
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
        let mut task = sidecar_task(spec, sidecar, launched.task_id(context.task), context);
        add_instance_variables(&mut task, context);
        sidecar.container.apply(&mut task);
        task_checks::add(&mut task, sidecar.health.as_ref(), sidecar.readiness.as_ref(), context);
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
    let files = mounts(&[], &sidecar.files, |file| fill_secret(&file.content, context));
    let volumes = [pod::shared(SHARED, SHARED)].into_iter().chain(files).collect();
    TaskInfo {
        name: sidecar.name.clone(),
        task_id: task_id.into(),
        command: Some(CommandInfo {
            environment: Some(environment),
            uris: uris(&sidecar.artifacts),
            user: spec.user_of(sidecar.image.as_deref()).map(str::to_owned),
            ..run_command(&sidecar.run, context)
        }),
        container: container_with(sidecar.image.as_deref(), volumes).map(Box::new),
        kill_policy: Some(kill_policy(spec.kill_grace_seconds)),
        labels: Some(labels(spec, context.instance, Some(sidecar))),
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
    plain_variable(proffer_proto::lifecycle::COMMAND_LINE_VARIABLE, line)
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

fn environment(specified: &BTreeMap<String, String>, context: &InstanceContext<'_>) -> Environment {
    let specified = specified
        .iter()
        .map(|(name, value)| task_checks::variable(name, value, context));
    Environment {
        variables: specified.collect(),
    }
}

fn add_instance_variables(task: &mut TaskInfo, context: &InstanceContext<'_>) {
    default_variables::set(task, "SERVICE", context.service.to_owned());
    default_variables::set(task, "INSTANCE", format!("{}.{}", context.service, context.instance));
    default_variables::set(task, "INSTANCE_INDEX", context.instance.to_string());
}

fn networks(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Vec<NetworkInfo> {
    spec::network::infos(spec.network.as_deref(), &spec.port_mappings, context.ports)
}

/// The main task's container. It mounts the volume shared with sidecars, host paths, and inline files, which are sent
/// as secret values. It has the network only without sidecars, because otherwise the pod has it.
fn container(spec: &ServiceSpec, context: &InstanceContext<'_>) -> Option<ContainerInfo> {
    let mounts = mounts(&spec.volumes, &spec.files, |file| fill_secret(&file.content, context));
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

fn labels(spec: &ServiceSpec, index: u32, sidecar: Option<&Sidecar>) -> Labels {
    let label = |key: &str, value: &str| Label {
        key: key.to_owned(),
        value: Some(value.to_owned()),
    };
    let mut labels = vec![label("service", &spec.id), label("instance", &index.to_string())];
    labels.extend(sidecar.map(|sidecar| label("sidecar", &sidecar.name)));
    labels.push(label(LONG_RUNNING, "true"));
    labels.extend((!spec.is_stateful()).then(|| label(WORKLOAD, &spec.id)));
    labels.extend(spec.has_ordered_drain().then(|| label(ORDERED_DRAIN_LABEL, "true")));
    labels.extend(spec.is_movable().then(|| label(STATELESS_LABEL, "true")));
    if sidecar.is_none() {
        labels.extend(spec.stop_signal.iter().map(|name| label(STOP_SIGNAL_LABEL, name)));
    }
    labels.extend(file_mode_labels(sidecar.map_or(&spec.files, |sidecar| &sidecar.files)));
    labels.extend(spec.labels.iter().map(|(key, value)| label(key, value)));
    Labels { labels }
}
