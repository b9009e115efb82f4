//! The resources of custom executors, which the first task of an executor on each agent must also fit.
//!
//! [`TaskShape`] is released, and cannot gain a field. A shape therefore carries its executor in a constraint that every
//! agent satisfies, so that code which does not know it ignores it.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use proffer_proto::v1::{ExecutorInfo, Resource};
use prost::Message as _;

use super::{Agent, Constraint, Portion, TaskShape, ports, rounded_up};

const ATTRIBUTE: &str = "proffer/executor";

impl Constraint {
    /// Returns true if the constraint only carries the shape's executor.
    pub(crate) fn is_executor(&self) -> bool {
        matches!(self, Constraint::NotEquals(name, _) if name == ATTRIBUTE)
    }
}

impl TaskShape {
    /// Sets the task's custom executor. The [`Matcher`](super::Matcher) counts its resources once on each agent where
    /// it does not run yet. [`Task::on_executor`](crate::Task::on_executor) does this for you.
    pub fn executor(mut self, executor: &ExecutorInfo) -> Self {
        self.constraints.retain(|constraint| !constraint.is_executor());
        if executor.resources.is_empty() {
            return self;
        }
        let needs = ExecutorInfo {
            executor_id: executor.executor_id.clone(),
            resources: executor.resources.clone(),
            ..ExecutorInfo::default()
        };
        let text = percent_encode(&needs.encode_to_vec(), NON_ALPHANUMERIC).to_string();
        self.constraint(Constraint::not_equals(ATTRIBUTE, text))
    }

    /// The id and the resources of the executor, if it has any resources.
    pub(crate) fn executor_needs(&self) -> Option<ExecutorInfo> {
        let constraint = self.constraints.iter().find(|constraint| constraint.is_executor())?;
        let (Constraint::Equals(_, text) | Constraint::NotEquals(_, text)) = constraint;
        ExecutorInfo::decode(&*Vec::from_iter(percent_decode_str(text))).ok()
    }
}

impl Agent {
    /// Returns what remains once the executor runs, or `None` if it does not fit.
    pub(super) fn with_executor(&self, executor: &ExecutorInfo) -> Option<Agent> {
        let mut agent = self.clone();
        if !self.executors.contains_key(&executor.executor_id) {
            let mut offers = Vec::new();
            // The matcher does not divide volumes and other special disks.
            for resource in executor.resources.iter().filter(|resource| resource.disk.is_none()) {
                offers.extend(agent.take_exactly(resource)?);
            }
            agent.executors.insert(executor.executor_id.clone(), offers);
        }
        Some(agent)
    }

    /// Deducts a resource with exactly its reservations, as the master does. Returns the offers that had it.
    fn take_exactly(&mut self, wanted: &Resource) -> Option<Vec<usize>> {
        let mut missing_amount = rounded_up(wanted.scalar.map_or(0.0, |scalar| scalar.value))?;
        let mut missing_ports = ports([wanted]);
        let mut offers = Vec::new();
        for offered in &mut self.offered {
            if !is_same_kind(&offered.resource, wanted) {
                continue;
            }
            offers.push(offered.offer);
            match &mut offered.remaining {
                Portion::Scalar(remaining) => {
                    let taken = missing_amount.min(*remaining);
                    *remaining = remaining.saturating_sub(taken);
                    missing_amount = missing_amount.saturating_sub(taken);
                }
                Portion::Ports(free) => {
                    let still_missing = missing_ports.difference(free);
                    *free = free.difference(&missing_ports);
                    missing_ports = still_missing;
                }
            }
        }
        (missing_amount.is_zero() && missing_ports.is_empty()).then_some(offers)
    }
}

fn is_same_kind(offered: &Resource, wanted: &Resource) -> bool {
    let role = |resource: &Resource| resource.reservations.last().map(|reservation| reservation.role.clone());
    offered.name == wanted.name && offered.revocable == wanted.revocable && role(offered) == role(wanted)
}
