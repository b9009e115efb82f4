//! The `cpu` isolator: a hard quota, a weight, and the lower priority of batch work.

use std::sync::Arc;

use super::{Error, Isolator, LaunchPlan, missing, version_note};
use crate::container::cgroups::{BatchPriority, Cgroups, Controller, Cpu, UpdateOutcome};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, Resources};

#[derive(Debug)]
pub(super) struct CpuIsolator {
    cpu: Arc<Cpu>,
    batch_priority: Arc<BatchPriority>,
}

impl CpuIsolator {
    pub(super) fn new(cgroups: &Cgroups) -> Result<Self, Error> {
        Ok(CpuIsolator {
            cpu: cgroups.cpu.clone().ok_or_else(|| missing("cpu"))?,
            batch_priority: cgroups.batch_priority.clone().ok_or_else(|| missing("cpu"))?,
        })
    }
}

impl Isolator for CpuIsolator {
    fn name(&self) -> &'static str {
        "cpu"
    }

    fn note(&self) -> EnforcementNote {
        version_note("cpu", &*self.cpu, "quota and weight")
    }

    fn apply_limits(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        Ok(self.cpu.apply(&container.id, &container.resources)?)
    }

    fn update(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        self.batch_priority.update(container, resources)?;
        Ok(self.cpu.update_quota(container, resources)?)
    }

    fn cleanup(&self, container: &ContainerId) {
        self.batch_priority.forget(container);
    }
}
