//! The `memory` isolator: a hard limit. An OOM kills the whole container and is reported in its exit.

use std::sync::Arc;

use super::{Error, Isolator, LaunchPlan, missing, version_note};
use crate::container::cgroups::{Cgroups, Controller, Memory, UpdateOutcome, Version};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, Resources};

#[derive(Debug)]
pub(super) struct MemoryIsolator {
    memory: Arc<Memory>,
}

impl MemoryIsolator {
    pub(super) fn new(cgroups: &Cgroups) -> Result<Self, Error> {
        Ok(MemoryIsolator {
            memory: cgroups.memory.clone().ok_or_else(|| missing("memory"))?,
        })
    }
}

impl Isolator for MemoryIsolator {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn note(&self) -> EnforcementNote {
        let killer = match self.memory.hierarchy().version {
            Version::V1 => "the supervisor",
            Version::V2 => "the kernel",
        };
        let swap = if self.memory.limits_swap() {
            "swap included"
        } else if host_has_swap() {
            "but swap is not limited, because this kernel does not account it: boot with swapaccount=1, or \
             disable swap"
        } else {
            "no swap accounting, but the host has no swap"
        };
        let text = format!("hard limit, {swap}; {killer} kills the whole container when it is reached");
        EnforcementNote {
            enforced: self.memory.limits_swap() || !host_has_swap(),
            ..version_note("memory", &*self.memory, &text)
        }
    }

    fn apply_limits(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        self.memory.apply(&container.id, &container.resources)?;
        let hierarchy = self.memory.hierarchy();
        let file = |name: &str| hierarchy.path(&container.id, name);
        match hierarchy.version {
            Version::V1 => {
                plan.watched.oom_control = file("memory.oom_control");
                plan.watched.oom_event_control = file("cgroup.event_control");
                plan.watched.memory_limit = file("memory.limit_in_bytes");
                plan.watched.memory_peak = file("memory.max_usage_in_bytes");
            }
            Version::V2 => {
                plan.watched.oom_events = file("memory.events");
                plan.watched.memory_limit = file("memory.max");
                plan.watched.memory_peak = file("memory.peak");
            }
        }
        Ok(())
    }

    fn update(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        Ok(self.memory.update_limits(container, resources)?)
    }
}

/// Returns true if the host has swap enabled.
fn host_has_swap() -> bool {
    let swaps = std::fs::read_to_string("/proc/swaps").unwrap_or_default();
    // The first line is a header.
    swaps.lines().nth(1).is_some()
}
