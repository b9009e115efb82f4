//! Startup check that the agent's resources cover its running tasks and executors.
//!
//! An agent may restart with different resources. An increase is offered once the agent has registered. A decrease is
//! accepted if everything that runs still fits. Otherwise the agent does not start, because the master would account
//! tasks against resources that do not exist.

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::Core;

/// The agent's resources do not cover its running tasks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{total} is less than the {used} that running tasks use; restart the agent with its previous resources and let \
     these tasks finish before you reduce them"
)]
pub struct InsufficientResources {
    used: Resources,
    total: Resources,
}

/// Checks that the configured resources cover the resources in use.
///
/// # Errors
/// Fails if the running tasks and executors use more than the configured resources.
pub fn check(core: &Core) -> Result<(), InsufficientResources> {
    let mut used = Resources::default();
    in_use(core).for_each(|resources| used += &normalize(resources));
    let total = normalize(&core.settings.agent.resources);
    match total.contains(&used) {
        true => Ok(()),
        false => Err(InsufficientResources { used, total }),
    }
}

/// Raises an auto-detected `disk` to the amount that tasks and persistent volumes use, if it is lower.
pub fn raise_disk(core: &mut Core) {
    // Volumes are counted below, including unused ones.
    let sandbox_disk = in_use(core)
        .flatten()
        .filter(|resource| resource.name == "disk" && resource.disk.is_none());
    let sandbox_disk: f64 = sandbox_disk
        .filter_map(|resource| Some(resource.scalar.as_ref()?.value))
        .sum();
    let volumes = core.volumes.iter().flat_map(|state| &state.volumes);
    let volumes: f64 = volumes.map(|volume| volume.bytes as f64 / f64::from(1 << 20)).sum();
    let used = (sandbox_disk + volumes).ceil();
    let mut offered = core.settings.agent.resources.iter_mut();
    let offered = offered.find(|resource| resource.name == "disk");
    if let Some(disk) = offered.and_then(|resource| resource.scalar.as_mut())
        && disk.value < used
    {
        tracing::warn!(
            detected = disk.value,
            held = used,
            "the detected disk size is less than what tasks and volumes already use; advertising the used amount \
             instead"
        );
        disk.value = used;
    }
}

/// Returns the resources of each live task and executor.
fn in_use(core: &Core) -> impl Iterator<Item = &Vec<v1::Resource>> {
    let tasks = core.tasks.values().filter(|task| task.is_alive());
    let executors = core.executors.values().map(|executor| &executor.info.resources);
    tasks.map(|task| &task.info.resources).chain(executors)
}

/// Reduces resources to comparable amounts: drops revocable resources, removes reservations and allocations, and turns
/// volumes into plain disk. Invalid resources were rejected earlier.
fn normalize(resources: &[v1::Resource]) -> Resources {
    let resources = Resources::from_wire(resources).unwrap_or_default();
    resources.non_revocable().unallocate().to_plain_disk().to_unreserved()
}
