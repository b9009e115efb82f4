//! Resizing of a custom executor's container as its tasks start and finish.

use proffer_errors::with_causes;

use super::Launcher;
use crate::container::cgroups::UpdateOutcome;
use crate::container::{containerizer, networks};
use crate::core::ResizeRequest;
use crate::launch::task_spec;
use crate::spec::Resources;

impl Launcher {
    /// Applies the new ports, cgroup limits and disk limit. The disk limit is attempted even if the cgroup limits fail.
    fn resize(&self, request: &ResizeRequest) -> Result<UpdateOutcome, String> {
        let sum = self.total_resources(&request.shares)?;
        self.private_ports.resize(&request.container, sum.ports.clone());
        if let Some(network) = self.networks.get(request.container.as_str()) {
            let resources: Vec<_> = request.shares.iter().map(|share| &share.resources[..]).collect();
            let forwarded = self.networks.forward_ports(
                request.container.as_str(),
                &networks::task_port_mappings(&network, &resources),
            );
            forwarded.map_err(|error| with_causes(&error))?;
        }
        let limits = match self.containerizer.update_blocking(&request.container, &sum) {
            Err(containerizer::Error::UnknownContainer(_)) => return Ok(UpdateOutcome::Complete),
            result => result.map_err(|error| with_causes(&error)),
        };
        let disk = self
            .resize_disk(request, &sum)
            .map_err(|error| format!("disk: {error}"));
        match (limits, disk) {
            (Ok(change), Ok(())) => Ok(change),
            (Err(limits), Err(disk)) => Err(format!("{limits}; {disk}")),
            (Err(error), Ok(())) | (Ok(_), Err(error)) => Err(error),
        }
    }

    /// Attempts a resize. Returns the request if it was applied only partially and must be retried.
    pub(super) fn try_resize(&self, request: ResizeRequest) -> Option<ResizeRequest> {
        match self.resize(&request) {
            Ok(UpdateOutcome::Complete) => None,
            Ok(UpdateOutcome::Partial) => Some(request),
            Err(error) => {
                tracing::warn!(container_id = %request.container, error, "failed to change the executor's limits");
                None
            }
        }
    }

    fn resize_disk(&self, request: &ResizeRequest, sum: &Resources) -> Result<(), String> {
        let (executor, container) = (&request.executor, request.container.as_str());
        let sandbox = self.layout.sandbox(&executor.framework, &executor.executor, container);
        let sandbox = sandbox.map_err(|error| error.to_string())?;
        let bytes = self.within_disk(sum.disk_bytes.unwrap_or(task_spec::EXECUTOR_DISK_BYTES_MIN));
        // If the new limit is below the usage, writes fail until the executor deletes files.
        self.disk.resize(&sandbox, bytes).map_err(|error| error.to_string())
    }
}
