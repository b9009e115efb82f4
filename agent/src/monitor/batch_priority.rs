//! The recovery and periodic adjustment of the CPU priority of batch containers.

use std::sync::Arc;

use proffer_errors::with_causes;

use crate::config::Config;
use crate::container::cgroups::BatchPriority;
use crate::container::containerizer::Containerizer;
use crate::core::Core;
use crate::launch::task_spec;

/// Restores the normal weights when it is dropped.
struct StopGuard(Arc<BatchPriority>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Adopts the recovered containers, and returns the loop that adjusts the priorities until it is dropped.
pub(crate) fn recover(config: &Config, core: &Core, containerizer: &Containerizer) -> impl Future<Output = ()> + use<> {
    let guard = containerizer.batch_priority().map(|priority| {
        adopt(core, containerizer, priority);
        StopGuard(Arc::clone(priority))
    });
    let cpus = config.resources.iter().filter(|resource| resource.name == "cpus");
    let offered_cpus: f64 = cpus.filter_map(|resource| Some(resource.scalar.as_ref()?.value)).sum();
    async move {
        let Some(guard) = guard else { return };
        loop {
            tokio::time::sleep(BatchPriority::INTERVAL).await;
            let priority = Arc::clone(&guard.0);
            let _ = tokio::task::spawn_blocking(move || priority.adjust(offered_cpus)).await;
        }
    }
}

fn adopt(core: &Core, containerizer: &Containerizer, priority: &BatchPriority) {
    // Only the CPUs matter here, so the limits of processes and devices are left out.
    let tasks = containerizer.containers().into_iter().filter_map(|id| {
        let (_, task) = core.task_in(&id)?;
        Some((id, task_spec::resources(&task.info, &[]).ok()?))
    });
    let executors = (core.executors())
        .filter_map(|(name, _)| core.executor_resources(name))
        .filter(|size| containerizer.contains_container_or_pod(&size.container))
        .filter_map(|size| Some((size.container, task_spec::sum(&size.shares, 0, &[]).ok()?)));

    // An executor may have been batch work when the previous agent process died, even if it is none now.
    for (id, resources) in tasks.filter(|(_, resources)| resources.is_batch).chain(executors) {
        if let Err(error) = priority.update(&id, &resources) {
            tracing::debug!(container_id = %id, error = with_causes(&error), "failed to recover the CPU priority");
        }
    }
}
