//! The environment variables of a task: its IDs, sandbox, user and ports.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::Path;

use proffer_network::Network;
use proffer_proto::internal::address::KNOWN_MASTERS_VARIABLE;
use proffer_proto::internal::default_variables;
use proffer_proto::{secrets, v1};

use crate::container::images::ContainerImage;
use crate::spec::{Confinement, ContainerId, ImageRoot, Resources, User, Volume};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The maximum number of ports that get their own variable.
const PORT_VARIABLES_MAX: usize = 64;

/// The information, besides the task itself, that the agent needs to build a container's spec and environment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostContext<'a> {
    pub hostname: &'a str,
    /// The host's address, which the task shares.
    pub address: IpAddr,
    /// The masters that the agent knows, separated by commas.
    pub masters: &'a str,
    /// The role that the task's resources are allocated to.
    pub role: &'a str,
    pub sandbox: &'a Path,
    pub user: &'a User,
    pub user_name: &'a str,
    /// True if tasks may run as root.
    pub root_allowed: bool,
    /// The task's validated privileges.
    pub confinement: &'a Confinement,
    /// The names of the resources that are allocated as whole devices or units, such as `gpus`.
    pub devices: &'a [String],
    /// The executor's ID; `None` for a command task.
    pub executor_id: Option<&'a str>,
    /// For a custom executor's container: the total resources of the executor and its tasks, which are used instead of
    /// the resources in the `TaskInfo`.
    pub executor_resources: Option<&'a Resources>,
    /// The additional variables of an executor; empty for a task.
    pub executor_variables: &'a [(&'static str, String)],
    pub volumes: &'a [Volume],
    pub image: Option<&'a ContainerImage>,
    /// The network of the container or its pod; `None` for the host's.
    pub network: Option<&'a Network>,
}

/// Returns all environment variables of a task.
pub(crate) fn variables(
    id: &ContainerId,
    framework_id: &str,
    task: &v1::TaskInfo,
    host: HostContext<'_>,
    ports: &[RangeInclusive<u16>],
) -> Vec<(String, String)> {
    let sandbox = match host.image {
        Some(_) => ImageRoot::SANDBOX.to_owned(),
        None => host.sandbox.display().to_string(),
    };
    let mut variables: Vec<(String, String)> = [
        ("PATH", PATH),
        ("HOME", &sandbox),
        ("USER", host.user_name),
        ("HOST", host.hostname),
        ("MESOS_SANDBOX", &sandbox),
        ("MESOS_DIRECTORY", &sandbox),
        ("MESOS_AGENT_ID", &task.agent_id.value),
        ("MESOS_SLAVE_ID", &task.agent_id.value),
        ("MESOS_ALLOCATION_ROLE", host.role),
        ("MESOS_FRAMEWORK_ID", framework_id),
        ("MESOS_EXECUTOR_ID", host.executor_id.unwrap_or(&task.task_id.value)),
        ("MESOS_CONTAINER_ID", id.as_str()),
        (KNOWN_MASTERS_VARIABLE, host.masters),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .to_vec();
    if host.executor_variables.is_empty() {
        variables.push(("MESOS_TASK_ID".into(), task.task_id.value.clone()));
    }
    if id.pod().is_some() {
        variables.push(("MESOS_CONTAINER_IP".into(), host.address.to_string()));
    }
    for (name, value) in host.executor_variables {
        variables.push(((*name).to_owned(), value.clone()));
    }
    let numbers: Vec<String> = ports
        .iter()
        .cloned()
        .flatten()
        .take(PORT_VARIABLES_MAX)
        .map(|port| port.to_string())
        .collect();
    if let Some(first) = numbers.first() {
        variables.push(("PORT".into(), first.clone()));
        variables.push(("PORTS".into(), numbers.join(",")));
        for (index, port) in numbers.iter().enumerate() {
            variables.push((format!("PORT{index}"), port.clone()));
        }
    }

    let environment = task.command.iter().flat_map(|command| &command.environment);
    let declared = environment.flat_map(|environment| &environment.variables).enumerate();
    let (defaults, overrides): (Vec<_>, Vec<_>) = declared.partition(|(index, variable)| {
        host.network.is_some() && default_variables::position(task, &variable.name) == Some(*index)
    });
    for (_, variable) in defaults {
        set_declared(&mut variables, variable);
    }
    if let Some(image) = host.image {
        add_image(&mut variables, image, host.network);
    }
    for (_, variable) in overrides {
        set_declared(&mut variables, variable);
    }
    variables
}

/// Adds the image's variables, and those that Docker sets.
fn add_image(variables: &mut Vec<(String, String)>, image: &ContainerImage, network: Option<&Network>) {
    set(variables, "HOME", &image.settings.home);
    if let Some(network) = network {
        set(variables, "HOSTNAME", &network.hostname);
    }
    for (name, value) in image.environment() {
        let existing = variables.iter().find(|(existing, _)| *existing == name);
        if existing.is_none_or(|(_, ours)| image_overrides(&name, &value, ours, network)) {
            set(variables, &name, &value);
        }
    }
}

/// Returns true if an image's variable replaces `ours`, the value that the agent or the scheduler has given it.
fn image_overrides(name: &str, value: &str, ours: &str, network: Option<&Network>) -> bool {
    let Some(network) = network else {
        return matches!(name, "PATH" | "HOME");
    };
    if name.starts_with("PORT") {
        // A host port without an explicit mapping leads to the same number, and no host port leads to the image's.
        let is_reachable = |port: &str| {
            let mut mappings = network.joined.iter().flat_map(|joined| &joined.ports);
            mappings.any(|mapping| port.parse() == Ok(mapping.container))
        };
        return is_reachable(value) || !is_reachable(ours);
    }
    !name.starts_with("MESOS_") && name != KNOWN_MASTERS_VARIABLE
}

/// Adds a command's variables, replacing those of the same name.
pub(crate) fn override_variables(variables: &mut Vec<(String, String)>, command: &v1::CommandInfo) {
    for variable in command.environment.iter().flat_map(|declared| &declared.variables) {
        set_declared(variables, variable);
    }
}

fn set_declared(variables: &mut Vec<(String, String)>, variable: &v1::environment::Variable) {
    // Invalid variables were rejected earlier.
    set(
        variables,
        &variable.name,
        secrets::variable(variable).unwrap_or_default(),
    );
}

fn set(variables: &mut Vec<(String, String)>, name: &str, value: &str) {
    variables.retain(|(existing, _)| existing != name);
    variables.push((name.to_owned(), value.to_owned()));
}
