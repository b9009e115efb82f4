//! The builder of a [`ContainerSpec`] from a task. It has no side effects, so health checks and exec sessions also use
//! it to rebuild the spec of a running container.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use proffer_network::Network;
use proffer_proto::internal::address;
use proffer_proto::{permissions, v1};

use super::{Launcher, invalid};
use crate::container::{images, users};
use crate::core::{LaunchFailure, LaunchRequest, ResourceShare, Start, to_duration};
use crate::launch::failure::unauthorized;
use crate::launch::{task_confinement, task_environment, task_spec, task_volumes};
use crate::spec::{ContainerId, ContainerSpec, JoinedNetwork};
use crate::storage::checkpoint::layout::{InvalidId, Layout, SHARED};

/// The addresses at which executors reach the agent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endpoint {
    /// `ip:port`.
    pub(crate) address: String,
    /// The Unix socket, if there is one.
    pub(crate) socket: Option<PathBuf>,
}

impl Endpoint {
    /// Returns the agent's address as seen from a container that has its own network.
    fn within_network(&self, network: &Network, host: IpAddr) -> String {
        let port = self.address.rsplit_once(':').map_or("", |(_, port)| port);
        let mut names = network.joined.iter().map(|joined| joined.name.as_str());
        match names.any(|name| name == proffer_network::DEFAULT) {
            true => format!("{}:{port}", proffer_network::HOST_ADDRESS),
            false => address::join(&host.to_string(), port),
        }
    }
}

/// The maximum backoff between an executor's attempts to resubscribe.
const SUBSCRIPTION_BACKOFF_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(crate) struct SpecRequest<'a> {
    pub(crate) container: &'a ContainerId,
    pub(crate) framework: &'a v1::FrameworkInfo,
    pub(crate) task: &'a v1::TaskInfo,
    /// For a custom executor: its own resources and those of its tasks.
    pub(crate) executor_resources: Option<&'a [ResourceShare]>,
    /// For the launch of a custom executor: its info and authentication token, which go into its environment.
    pub(crate) executor_credentials: Option<(&'a v1::ExecutorInfo, &'a str)>,
}

impl<'a> SpecRequest<'a> {
    /// Creates the request for a container that runs a single task.
    pub(crate) fn task(container: &'a ContainerId, framework: &'a v1::FrameworkInfo, task: &'a v1::TaskInfo) -> Self {
        Self {
            container,
            framework,
            task,
            executor_resources: None,
            executor_credentials: None,
        }
    }
}

impl<'a> From<&'a LaunchRequest> for SpecRequest<'a> {
    fn from(launch: &'a LaunchRequest) -> Self {
        let mut request = Self::task(&launch.container, &launch.framework, &launch.task);
        if let Some(executor) = &launch.executor
            && let Start::Executor(token) = &executor.start
        {
            request.executor_resources = Some(&executor.size.shares);
            request.executor_credentials = Some((&executor.info, token));
        }
        request
    }
}

/// The role of a task's resources, or else of its executor's.
fn role_of<'a>(task: &'a v1::TaskInfo, framework: &'a v1::FrameworkInfo) -> &'a str {
    let executor = task.executor.as_ref().filter(|_| task.resources.is_empty());
    task_spec::role(
        executor.map_or(&task.resources, |executor| &executor.resources),
        framework,
    )
}

impl Launcher {
    /// Checks a new task's capabilities and rlimits. Tighter settings do not affect the checks of a running task.
    pub(super) fn admit_confinement(&self, request: &LaunchRequest) -> Result<(), LaunchFailure> {
        let config = &self.config;
        let confinement = task_confinement::from_task(&request.task, &config.policy)?;
        task_confinement::check_maximums(&confinement, &config.policy)?;
        task_confinement::check_role(
            &confinement,
            &config.attributes,
            role_of(&request.task, &request.framework),
        )
    }

    /// Builds a container's spec, without its persistent volumes. An image that is not pulled yet is represented by a
    /// placeholder.
    pub(crate) fn container_spec(&self, request: SpecRequest<'_>) -> Result<ContainerSpec, LaunchFailure> {
        let SpecRequest {
            container,
            framework,
            task,
            executor_resources,
            executor_credentials,
        } = request;
        let total = executor_resources
            .map(|shares| self.total_resources(shares))
            .transpose()
            .map_err(invalid)?;
        let variables = executor_credentials.map_or_else(Vec::new, |(info, token)| {
            self.executor_variables(container, info, token)
        });
        let config = &self.config;
        let user_name = task.command.as_ref().and_then(|command| command.user.as_deref());
        let image = images::has_image(task.container.as_deref()).then(|| {
            let prepared = self.images.get(container);
            prepared.unwrap_or_else(|| self.images.provisional())
        });
        let own_user = config.policy.rootless.then(users::current);
        let (user_name, user) = match (&image, &own_user) {
            (Some(image), _) => (image.settings.user_name.as_str(), image.user()),
            (None, Some((name, user))) => (name.as_str(), user.clone()),
            (None, None) => {
                let user_name = user_name.unwrap_or(&framework.user);
                (user_name, self.host_user(user_name, container)?)
            }
        };
        if user.uid == 0 && !config.allow_root_tasks {
            return Err(unauthorized(
                "user: tasks may not run as root here; name another user, or start the agent with \
                 --allow-root-tasks"
                    .into(),
            ));
        }
        if user.uid == 0 && framework.not_as_root() {
            let (user_name, principal) = (user_name.escape_debug(), framework.principal());
            let quoted_principal = permissions::shell_word(principal);
            return Err(unauthorized(format!(
                "user: `{user_name}` is root on this host, and tasks of {principal} may not run as root; an administrator can run \
                 \"proffer access grant {quoted_principal} --user root\""
            )));
        }
        let confinement = task_confinement::from_task(task, &config.policy)?;
        let volumes = task_volumes::from_task(task, &config.policy, container.pod().is_some())?;
        let role = role_of(task, framework);
        let framework = framework.id.clone().unwrap_or_default().value;
        let path = sandbox_path(&self.layout, &framework, task, container);
        let path = path.map_err(|error| invalid(error.to_string()))?;
        let network = self.private_network(container);
        let mut addresses = network
            .iter()
            .flat_map(|network| &network.joined)
            .flat_map(|joined| &joined.addresses);
        let host = task_environment::HostContext {
            hostname: &config.hostname,
            masters: &self.masters.all().join(","),
            address: addresses.next().copied().unwrap_or(config.address),
            role,
            sandbox: &path,
            user: &user,
            user_name,
            root_allowed: config.allow_root_tasks,
            confinement: &confinement,
            devices: &self.containerizer.unit_resources(),
            executor_id: task.executor.as_ref().map(|executor| executor.executor_id.as_str()),
            executor_resources: total.as_ref(),
            executor_variables: &variables,
            volumes: &volumes,
            image: image.as_deref(),
            network: network.as_ref(),
        };
        let mut spec = task_spec::container(container, &framework, task, host).map_err(invalid)?;
        let hostname = task.container.as_ref().and_then(|container| container.hostname.clone());
        spec.hostname = hostname.or_else(|| network.as_ref().map(|network| network.hostname.clone()));
        spec.network = network.map(|network| JoinedNetwork {
            namespace: network.namespace,
            files: proffer_network::FILES.map(|file| network.files.join(file)).to_vec(),
        });
        if let (Some(pod), Some(executor)) = (container.pod(), &task.executor) {
            let executor = executor.executor_id.as_str();
            let sandbox = self.layout.sandbox(&framework, executor, pod.as_str());
            spec.shared = sandbox.ok().map(|sandbox| sandbox.join(SHARED));
        }
        Ok(spec)
    }

    /// Returns the environment variables of the Mesos executor API.
    fn executor_variables(
        &self,
        container: &ContainerId,
        info: &v1::ExecutorInfo,
        token: &str,
    ) -> Vec<(&'static str, String)> {
        let address = match self.networks.get(container.as_str()) {
            Some(network) => {
                let listening = Some(self.config.listen.ip()).filter(|ip| !ip.is_unspecified());
                self.endpoint
                    .within_network(&network, listening.unwrap_or(self.config.address))
            }
            None => self.endpoint.address.clone(),
        };
        let timeouts = &self.config.executors;
        let grace = info.shutdown_grace_period.map_or(timeouts.shutdown_grace, to_duration);
        let mut variables = vec![
            ("MESOS_AGENT_ENDPOINT", address.clone()),
            ("MESOS_SLAVE_PID", format!("slave(1)@{address}")),
            // Makes executors that support two protocols use the v1 API, the only one here.
            ("MESOS_HTTP_COMMAND_EXECUTOR", "1".into()),
            ("MESOS_CHECKPOINT", "1".into()),
            ("MESOS_RECOVERY_TIMEOUT", duration(timeouts.recovery)),
            ("MESOS_SUBSCRIPTION_BACKOFF_MAX", duration(SUBSCRIPTION_BACKOFF_MAX)),
            ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", duration(grace)),
            ("MESOS_EXECUTOR_AUTHENTICATION_TOKEN", token.into()),
        ];
        if let Some(socket) = &self.endpoint.socket {
            variables.push(("MESOS_DOMAIN_SOCKET", socket.display().to_string()));
        }
        variables
    }
}

/// Returns a container's sandbox, which is nested in its pod's if it has one.
pub(crate) fn sandbox_path(
    layout: &Layout,
    framework: &str,
    task: &v1::TaskInfo,
    container: &ContainerId,
) -> Result<PathBuf, InvalidId> {
    let id = task.task_id.as_str();
    match (container.pod(), &task.executor) {
        (Some(pod), Some(executor)) => layout.task_in_pod(framework, executor.executor_id.as_str(), pod.as_str(), id),
        _ => layout.sandbox(framework, id, container.as_str()),
    }
}

/// Formats a duration as Mesos does, such as `5secs`, in the largest unit that gives a whole number.
fn duration(value: Duration) -> String {
    const UNITS: [(u128, &str); 8] = [
        (604_800_000_000_000, "weeks"),
        (86_400_000_000_000, "days"),
        (3_600_000_000_000, "hrs"),
        (60_000_000_000, "mins"),
        (1_000_000_000, "secs"),
        (1_000_000, "ms"),
        (1_000, "us"),
        (1, "ns"),
    ];
    let nanoseconds = value.as_nanos();
    let exact = UNITS
        .into_iter()
        .find(|(unit, _)| nanoseconds >= *unit && nanoseconds.is_multiple_of(*unit));
    let (unit, name) = exact.unwrap_or((1, "ns"));
    format!("{}{name}", nanoseconds / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_mesos_does() {
        let written =
            [0, 200, 5000, 90_000, 900_000, 5_400_000, 604_800_000].map(|ms| duration(Duration::from_millis(ms)));
        assert_eq!(
            written,
            ["0ns", "200ms", "5secs", "90secs", "15mins", "90mins", "1weeks"]
        );
    }
}
