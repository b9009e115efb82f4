//! The scheduler's demand: one request for each launchable step, in the order of the queue. The master holds resources
//! for the first request of a role, lends them to later ones by their time limits, and chooses the agents of gangs.

use std::time::Duration;

use proffer_sdk::offers::TaskShape;
use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::offer_constraints::role_constraints;

use super::{Jobs, Request, now};
use crate::queue::Launchable;
use crate::spec::StepSpec;

impl Jobs {
    pub(super) fn declare_demand(&mut self, context: &mut Context<Request>) {
        let (now, mut demand) = (now(), Demand::new());
        let mut steps = self.queue.launchable(now);
        self.service_values.refresh(&steps);
        let has_values = |step: &Launchable| self.service_values.of(step.spec.role(), &step.step_spec().task).is_ok();
        steps.retain(|step| self.store_error.is_none() && has_values(step));
        for step in &steps {
            let mut options = options(step.step_spec());
            options.id = Some(step.id());
            options.avoid = self
                .avoidance
                .request_exclusions(now, step, self.cluster.cached_agents());
            let count = u32::try_from(step.count).unwrap_or(u32::MAX);
            demand.add_with(step.spec.role(), &shape(step.step_spec()), count, options);
        }
        context.set_demand(demand);
    }
}

/// The resources of one task. Each member of a gang has a port.
pub(super) fn shape(spec: &StepSpec) -> TaskShape {
    let shape = TaskShape {
        scalars: spec.task.scalars(),
        revocable: spec.revocable,
        ..TaskShape::default()
    };
    shape.any_ports(spec.gang.is_some().into())
}

/// The options that follow from the specification alone.
pub(super) fn options(spec: &StepSpec) -> RequestOptions {
    let mut options = RequestOptions::default();
    let grace = Duration::from_secs_f64(spec.task.kill_grace_seconds);
    options.time_limit = spec.time_limit().map(|limit| limit + grace);
    options.gang = spec.gang.is_some();
    options.one_per_host = spec.task.is_one_per_host();
    options.constraints = role_constraints(&spec.task.constraints);
    options
}
