//! The scheduler's demand: one request for each launchable step, in the order of the queue. The master holds resources
//! for the first request of a role, lends them to later ones by their time limits, and chooses the agents of gangs.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::demand::REQUESTS_MAX;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::offer_constraints::role_constraints;

use super::{Jobs, now};
use crate::queue::Launchable;
use crate::request::Request;
use crate::spec::StepSpec;

impl Jobs {
    pub(super) fn declare_demand(&mut self, context: &mut Context<Request>) {
        let (now, mut demand) = (now(), Demand::new());
        let mut queues: BTreeMap<&str, Vec<&Launchable>> = BTreeMap::new();
        let steps = self.queue.launchable(now);
        for step in steps.iter().filter(|_| self.store_error.is_none()) {
            queues.entry(step.spec.role()).or_default().push(step);
        }
        let length_max = queue_length_max(queues.values().map(Vec::len).collect());
        if std::mem::take(&mut self.needs_revive) {
            let subscribed = self.roles.subscribed();
            let roles = queues.keys().filter(|role| subscribed.contains(**role));
            let roles: Vec<String> = roles.map(|role| (*role).to_owned()).collect();
            // An empty list means all roles.
            if !roles.is_empty() {
                context.revive_roles(roles);
            }
        }
        for (role, mut queue) in queues {
            if queue.len() > length_max {
                shorten(&mut queue, length_max);
                // The other steps can still use resources that no request wants.
                demand.any_offers(role);
            }
            for step in queue {
                let mut options = options(step.step_spec());
                options.id = Some(step.id());
                options.avoid = self
                    .avoidance
                    .request_exclusions(now, step, self.cluster.cached_agents());
                let count = u32::try_from(step.count).unwrap_or(u32::MAX);
                demand.add_with(role, &shape(step.step_spec()), count, options);
            }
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
    options.time_limit = spec.time_limit();
    options.gang = spec.gang.is_some();
    options.one_per_host = spec.task.is_one_per_host();
    options.constraints = role_constraints(&spec.task.constraints);
    options
}

/// The largest number of requests for each role with which all queues fit into one REQUEST. Each role may need one more
/// request to ask for any offers.
fn queue_length_max(mut lengths: Vec<usize>) -> usize {
    lengths.sort_unstable();
    let mut remaining = REQUESTS_MAX.saturating_sub(lengths.len());
    for (position, length) in lengths.iter().enumerate() {
        let share = remaining / (lengths.len() - position);
        if *length > share {
            return share.max(1);
        }
        remaining -= length;
    }
    usize::MAX
}

/// Keeps `length` steps in their order: half from the head of the queue, and half that are the likeliest to backfill,
/// because they need the least CPU time.
fn shorten(queue: &mut Vec<&Launchable>, length: usize) {
    let head = length.div_ceil(2);
    let cost = |step: &Launchable| {
        let spec = step.step_spec();
        let cpus = spec.task.resources.cpus * f64::from(spec.gang.unwrap_or(1));
        cpus * spec.time_limit().unwrap_or(Duration::MAX).as_secs_f64()
    };
    let mut tail: Vec<(usize, &Launchable)> = queue.drain(head..).enumerate().collect();
    tail.sort_by(|(_, a), (_, b)| cost(a).total_cmp(&cost(b)));
    tail.truncate(length - head);
    tail.sort_by_key(|(position, _)| *position);
    queue.extend(tail.into_iter().map(|(_, step)| step));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::queue::Queue;
    use crate::spec::JobSpec;

    #[test]
    fn short_queues_leave_their_share_of_the_requests_to_long_ones() {
        assert_eq!(queue_length_max(vec![500, 10]), usize::MAX);
        assert_eq!(queue_length_max(vec![1000, 9, 1000]), 250);
        assert_eq!(queue_length_max(vec![2; 1000]), 1);
    }

    #[test]
    fn a_long_queue_keeps_its_head_and_the_steps_that_can_backfill() {
        let mut queue = Queue::default();
        let limits = [None, Some(9000), Some(9000), None, Some(60), Some(9000), Some(5)];
        for (number, limit) in limits.into_iter().enumerate() {
            let mut job = json!({ "name": format!("j{number}"), "command": "x" });
            if let Some(limit) = limit {
                job["time_limit"] = limit.into();
            }
            queue.submit(0, JobSpec::from_value(job).unwrap(), None).unwrap();
        }
        let steps = queue.launchable(0);
        let mut kept: Vec<&Launchable> = steps.iter().collect();
        shorten(&mut kept, 4);
        let names: Vec<&str> = kept.iter().map(|step| step.spec.name.as_str()).collect();
        assert_eq!(names, ["j0", "j1", "j4", "j6"]);
    }
}
