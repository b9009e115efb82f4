//! The network step of a launch: connects the container, or its pod.

use proffer_errors::with_causes;
use proffer_network::{DEFAULT, Network, Request};
use proffer_proto::networks::IF_EXPOSED_LABEL;

use super::{Launch, Launcher, failed, invalid};
use crate::container::images::Images;
use crate::container::networks;
use crate::core::{Input, LaunchFailure, LaunchRequest, Start};
use crate::spec::ContainerId;

/// Returns the network requests of the container and its pod; empty for the host network. The image must be acquired first.
fn requests<'a>(order: &'a LaunchRequest, images: &Images) -> Result<Vec<(&'a ContainerId, Request)>, LaunchFailure> {
    let mut wanted = Vec::new();
    if let Some(executor) = &order.executor {
        let resources: Vec<_> = executor.size.parts.iter().map(|part| &part.resources[..]).collect();
        let request = networks::group_request(executor.info.container.as_deref(), &resources).map_err(invalid)?;
        wanted.extend(request.map(|request| (&executor.size.container, request)));
    }
    let is_executor = matches!(&order.executor, Some(executor) if executor.start != Start::Task);
    let exposes_ports = || images.get(&order.container).is_some_and(|image| image.exposes_ports());
    if !is_executor && (!is_conditional(order) || exposes_ports()) {
        let request = networks::task_request(order.task.container.as_deref(), &order.task.resources);
        wanted.extend(request.map_err(invalid)?.map(|request| (&order.container, request)));
    }
    for (container, request) in &mut wanted {
        if request.hostname.is_empty() {
            let own = container.as_str().rsplit('.').next();
            request.hostname = own.unwrap_or_default().to_owned();
        }
        // A pod has no process to keep its namespace alive.
        request.is_kept = **container != order.container;
    }
    Ok(wanted)
}

fn is_conditional(order: &LaunchRequest) -> bool {
    let infos = order
        .task
        .container
        .iter()
        .flat_map(|container| &container.network_infos);
    let mut labels = infos.flat_map(|info| &info.labels).flat_map(|labels| &labels.labels);
    labels.any(|label| label.key == IF_EXPOSED_LABEL)
}

/// Returns true if the container or its pod needs CNI plugins.
pub(super) fn uses_plugins(order: &LaunchRequest) -> bool {
    let executor = order
        .executor
        .as_ref()
        .and_then(|executor| executor.info.container.as_deref());
    networks::needs_plugins(order.task.container.as_deref()) || networks::needs_plugins(executor)
}

impl Launcher {
    pub(super) fn join_networks(&self, order: &LaunchRequest) -> Result<(), LaunchFailure> {
        for (container, request) in requests(order, &self.images)? {
            let connected = self.networks.connect(container.as_str(), &request);
            let forwarded = connected.and_then(|_| {
                let default = request.networks.iter().filter(|network| network.name == DEFAULT);
                let ports: Vec<_> = default.flat_map(|network| network.ports.clone()).collect();
                self.networks.forward_ports(container.as_str(), &ports)
            });
            forwarded.map_err(|error| match error.is_invalid_request() {
                true => invalid(format!("container.network_infos: {error}")),
                false => failed(with_causes(&error)),
            })?;
        }
        Ok(())
    }

    /// Returns the network of a container or its pod; `None` for the host network.
    pub(super) fn own_network(&self, container: &ContainerId) -> Option<Network> {
        let own = self.networks.of(container.as_str());
        own.or_else(|| self.networks.of(container.pod()?.as_str()))
    }

    /// Reports the networks to the core, which puts them in status updates.
    pub(super) fn report_networks(&self, launch: &Launch) {
        let container = &launch.order.container;
        for container in [Some(container.clone()), container.pod()].into_iter().flatten() {
            if let Some(network) = self.networks.of(container.as_str()) {
                launch.report(Input::Joined(container, networks::infos(&network)));
            }
        }
    }
}
