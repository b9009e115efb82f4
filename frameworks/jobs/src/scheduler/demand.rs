//! The scheduler's demand: one request for each launchable step, in the order of the queue. The master holds resources
//! for the first request of a role, lends them to later ones by their time limits, and chooses the agents of gangs.
//!
//! Offers and status updates change only the counts of their own runs, so a task costs the same beside a long queue.
//! The whole demand is declared if a request appears or changes otherwise, and at each tick, which covers the conditions
//! that depend on time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::v1::AgentId;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::offer_constraints::role_constraints_with;

use super::{Jobs, Request, now};
use crate::queue::{Launchable, RunKey, step_id};
use crate::spec::StepSpec;

/// The steps that have a request, by run and position, each with the agents that it avoids.
pub(super) type DeclaredSteps = BTreeMap<(RunKey, usize), Vec<AgentId>>;

impl Jobs {
    pub(super) fn declare_demand(&mut self, context: &mut Context<Request>) {
        let now = now();
        let mut steps = self.queue.launchable(now);
        self.service_values.refresh(&steps);
        let has_values = |step: &Launchable| self.service_values.of(step.spec.role(), &step.step_spec().task).is_ok();
        steps.retain(|step| self.store_error.is_none() && has_values(step));

        let mut demand = Demand::new();
        self.declared.clear();
        for step in &steps {
            let mut options = options(step.step_spec());
            options.id = Some(step.id());
            options.avoid = self
                .avoidance
                .request_exclusions(now, step, self.cluster.cached_agents());
            self.declared.insert((step.key, step.step), options.avoid.clone());
            demand.add_with(step.spec.role(), &shape(step.step_spec()), count(step), options);
        }
        context.set_demand(demand);
    }

    pub(super) fn update_demand(&mut self, context: &mut Context<Request>, changed: &BTreeSet<RunKey>) {
        match self.changed_counts(changed) {
            Some(counts) if self.store_error.is_none() => context.set_demand_counts(counts),
            _ => self.declare_demand(context),
        }
    }

    /// Returns the counts of the requests of these runs by step id, or `None` if more than counts has changed.
    fn changed_counts(&self, changed: &BTreeSet<RunKey>) -> Option<BTreeMap<String, u32>> {
        let now = now();
        let declared = changed
            .iter()
            .flat_map(|&key| self.declared.range((key, 0)..(key + 1, 0)));
        let mut counts = BTreeMap::from_iter(declared.map(|(&(key, step), _)| (step_id(key, step), 0)));
        for step in self.queue.launchable_among(now, changed) {
            let avoided = self
                .avoidance
                .request_exclusions(now, &step, self.cluster.cached_agents());
            if self.declared.get(&(step.key, step.step)) != Some(&avoided) {
                return None;
            }
            counts.insert(step.id(), count(&step));
        }
        Some(counts)
    }
}

fn count(step: &Launchable) -> u32 {
    u32::try_from(step.count).unwrap_or(u32::MAX)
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
    options.constraints = role_constraints_with(&spec.task.constraints, [&spec.task.container]);
    options
}
