//! The step of a launch that tells the kernel a container's role and private ports.

use std::ops::RangeInclusive;

use proffer_network::Networks;
use proffer_proto::internal::private_ports::policies;
use proffer_proto::v1;

use super::{Launcher, failed, invalid};
use crate::container::private_ports::{Error, Tenancy};
use crate::core::{Core, LaunchFailure, LaunchRequest, ResourceShare};
use crate::launch::task_spec;
use crate::spec::{ContainerId, ContainerSpec};

impl Launcher {
    /// Must be called after the container's cgroup is created, and before its program starts.
    pub(super) fn admit_to_private_ports(
        &self,
        launch: &LaunchRequest,
        spec: &ContainerSpec,
    ) -> Result<(), LaunchFailure> {
        let (id, labels, ports) = match &launch.executor {
            Some(executor) => (
                &executor.size.container,
                &executor.info.labels,
                ports(&executor.size.shares),
            ),
            None => (&launch.container, &launch.task.labels, spec.resources.ports.clone()),
        };
        let tenancy = Tenancy {
            role: role(launch).to_owned(),
            network: self.networks.get(id.as_str()),
            policies: policies(labels.as_ref()).map_err(|rejection| invalid(rejection.to_string()))?,
            ports,
        };
        let has_other_network = *id != launch.container && self.networks.get(launch.container.as_str()).is_some();
        if has_other_network && !tenancy.policies.is_empty() {
            return Err(invalid(
                "container.network_infos: the tasks of a pod with private ports must share its network".into(),
            ));
        }
        self.private_ports.admit(id, tenancy).map_err(|error| match error {
            Error::Invalid(_) | Error::Unenforceable => invalid(error.to_string()),
            Error::Share(ref exceeded) => {
                let message = error.to_string();
                self.shares
                    .refusals
                    .record(exceeded.tenant.clone(), "the private ports", &message);
                failed(message)
            }
            Error::OldMaster | Error::Kernel(_) => failed(error.to_string()),
        })
    }

    /// Updates the ports of a container's pod, after the container has started or exited.
    pub(crate) fn update_pod_ports(&self, core: &Core, container: &ContainerId) {
        if let Some(pod) = container.pod()
            && let Some((name, _)) = core.executors().find(|(_, executor)| executor.container == pod)
            && let Some(size) = core.executor_resources(name)
        {
            self.private_ports.resize(&pod, ports(&size.shares));
        }
    }
}

fn ports(shares: &[ResourceShare]) -> Vec<RangeInclusive<u16>> {
    let resources = shares.iter().flat_map(|share| &share.resources);
    let ports = resources.filter(|resource| resource.name == "ports");
    let ranges = ports.flat_map(|ports| &ports.ranges).flat_map(|ranges| &ranges.range);
    let port = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    ranges.map(|range| port(range.begin)..=port(range.end)).collect()
}

/// Returns the role of a launch. An executor may have no resources of its own.
pub(super) fn role(launch: &LaunchRequest) -> &str {
    let shares = launch.executor.iter().flat_map(|executor| &executor.size.shares);
    task_spec::allocation_role(shares.flat_map(|share| &share.resources))
        .unwrap_or_else(|| task_spec::role(&launch.task.resources, &launch.framework))
}

/// Returns the containers and pods that a restarted agent has recovered.
pub(crate) fn recovered(core: &Core, networks: &Networks) -> Vec<(ContainerId, Tenancy)> {
    let tenancy = |id: &ContainerId, framework: &str, labels: Option<&v1::Labels>, shares: &[ResourceShare]| {
        let resources: Vec<v1::Resource> = shares.iter().flat_map(|share| share.resources.clone()).collect();
        let mut frameworks = core.frameworks();
        let framework = frameworks.find(|info| info.id.as_ref().is_some_and(|id| id.value == framework));
        let framework = framework.cloned().unwrap_or_default();
        let tenancy = Tenancy {
            role: task_spec::role(&resources, &framework).to_owned(),
            network: networks.get(id.as_str()),
            policies: policies(labels).unwrap_or_default(),
            ports: ports(shares),
        };
        (id.clone(), tenancy)
    };
    let mut found = Vec::new();
    for (name, task) in core
        .tasks()
        .filter(|(_, task)| task.is_alive() && task.executor.is_none())
    {
        let share = ResourceShare {
            resources: task.info.resources.clone(),
            ..ResourceShare::default()
        };
        found.push(tenancy(
            &task.container,
            &name.framework,
            task.info.labels.as_ref(),
            &[share],
        ));
    }
    for (name, executor) in core.executors() {
        let shares = core.executor_resources(name).map_or_else(Vec::new, |size| size.shares);
        found.push(tenancy(
            &executor.container,
            &name.framework,
            executor.info.labels.as_ref(),
            &shares,
        ));
    }
    found
}
