//! The `pids` isolator: limits the number of a container's processes and threads, to stop fork bombs.

use std::sync::Arc;

use super::{Error, Isolator, LaunchPlan, missing, version_note};
use crate::container::cgroups::{Cgroups, Controller, Pids, UpdateOutcome};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, Resources};

#[derive(Debug)]
pub(super) struct PidsIsolator {
    pids: Arc<Pids>,
    default_max: u64,
}

impl PidsIsolator {
    pub(super) fn new(cgroups: &Cgroups, default_max: u64) -> Result<Self, Error> {
        Ok(PidsIsolator {
            pids: cgroups.pids.clone().ok_or_else(|| missing("pids"))?,
            default_max,
        })
    }

    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let mut resources = resources.clone();
        resources.pids_max.get_or_insert(self.default_max);
        Ok(self.pids.apply(container, &resources)?)
    }
}

impl Isolator for PidsIsolator {
    fn name(&self) -> &'static str {
        "pids"
    }

    fn note(&self) -> EnforcementNote {
        version_note(
            "pids",
            &*self.pids,
            &format!(
                "{} processes and threads, unless a task sets another limit",
                self.default_max
            ),
        )
    }

    fn apply_limits(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        self.apply(&container.id, &container.resources)
    }

    fn update(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        self.apply(container, resources).map(|()| UpdateOutcome::Complete)
    }
}
