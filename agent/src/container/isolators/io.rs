//! The `io` isolator: disk I/O accounting, rate limits on the devices that the operator names, and weights where the
//! kernel supports them.

use std::sync::Arc;

use super::{Config, Error, Isolator, LaunchPlan, missing, version_note};
use crate::container::cgroups::{Cgroups, Controller, Io, UpdateOutcome, Version};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, IoMax, Resources};

#[derive(Debug)]
pub(super) struct IoIsolator {
    io: Arc<Io>,
    limits: Vec<IoMax>,
}

impl IoIsolator {
    pub(super) fn new(config: &Config, cgroups: &Cgroups) -> Result<Self, Error> {
        Ok(IoIsolator {
            io: cgroups.io.clone().ok_or_else(|| missing("io"))?,
            limits: config.policy.io_max.clone(),
        })
    }
}

impl Isolator for IoIsolator {
    fn name(&self) -> &'static str {
        "io"
    }

    fn note(&self) -> EnforcementNote {
        let text = match (self.io.hierarchy().version, self.limits.len()) {
            (Version::V1, 0) => "counted, except for buffered writes".into(),
            (Version::V1, limits) => {
                format!("counted, and limited on {limits} devices, except for buffered writes")
            }
            (Version::V2, 0) => "counted".into(),
            (Version::V2, limits) => format!("counted, and limited on {limits} devices"),
        };
        version_note("io", &*self.io, &text)
    }

    fn apply_limits(&self, container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        self.io.apply(&container.id, &container.resources)?;
        Ok(self.io.set_rate_limits(&container.id, &self.limits)?)
    }

    fn update(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        self.io.apply(container, resources)?;
        Ok(UpdateOutcome::Complete)
    }
}
