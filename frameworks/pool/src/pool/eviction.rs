//! Preemptions, drains and maintenance: which workers must leave, and by when.

use proffer_proto::v1::{AgentId, InverseOffer, Resource, Unavailability};
use proffer_sdk::agent_avoidance::is_maintenance_due;

use super::worker::{Notice, WorkerTask, revocable};
use super::{Effect, Millis, Pool};
use crate::event::{Cause, Reason};

/// The longest time for which an inverse offer is declined.
const DECLINE_MAX: Millis = 60_000;

/// An agent that is being drained.
#[derive(Debug)]
pub(crate) struct Drain {
    pub(crate) agent_id: AgentId,
    /// The time at which the master kills the remaining tasks.
    pub(crate) deadline: Option<Millis>,
}

impl Pool {
    pub(super) fn inverse_offer(&mut self, now: Millis, offer: InverseOffer) {
        let agent_id = offer.agent_id.unwrap_or_default();
        let start = start(&offer.unavailability);
        let drain_deadline = now.saturating_add(self.settings.drain_timeout);
        if !offer.resources.is_empty() {
            let victims = self.victims(&agent_id, &offer.resources);
            self.evict(now, victims, Cause::Preemption, start);
        } else if is_maintenance_due(&offer.unavailability, now, self.drain_timeout()) {
            let deadline = if start > now { start } else { drain_deadline };
            self.evict(now, self.workers_on(&agent_id), Cause::Maintenance, deadline);
        } else {
            // The master repeats the inverse offer unless the maintenance is cancelled, so the pool keeps no timer.
            let retry = start
                .checked_sub(drain_deadline)
                .unwrap_or(DECLINE_MAX)
                .min(DECLINE_MAX);
            return self.effects.push(Effect::DeclineInverseOffer(offer.id, retry));
        }
        self.effects.push(Effect::AcceptInverseOffer(offer.id));
    }

    pub(super) fn drain(&mut self, now: Millis, drains: &[Drain]) {
        let drain_deadline = now.saturating_add(self.settings.drain_timeout);
        for drain in drains {
            self.avoidance.forget_agent(&drain.agent_id.value);
            let deadline = drain.deadline.unwrap_or(drain_deadline).min(drain_deadline);
            self.evict(now, self.workers_on(&drain.agent_id), Cause::Drain, deadline);
        }
    }

    pub(super) fn enforce_deadlines(&mut self, now: Millis) {
        let overdue = |task: &WorkerTask| {
            let reason = match task.notice.filter(|notice| now >= notice.deadline_ms)?.cause {
                Cause::Preemption => Reason::Preempted,
                Cause::Drain | Cause::Maintenance => Reason::Drained,
            };
            Some((task.location.id.clone(), reason))
        };
        for (id, reason) in self.tasks().filter_map(overdue).collect::<Vec<_>>() {
            self.stop(&id, reason);
        }
    }

    /// Returns the ids of the preempted workers. An inverse offer lists only their resources, so the pool infers the
    /// workers by the master's rule: newest tasks first.
    fn victims(&self, agent_id: &AgentId, resources: &[Resource]) -> Vec<String> {
        let is_candidate = |task: &&WorkerTask| task.agent_id == *agent_id && !task.revocable.is_empty();
        let is_preempted = |task: &WorkerTask| task.notice.is_some_and(|notice| notice.cause == Cause::Preemption);
        let mut tasks: Vec<&WorkerTask> = self.tasks().filter(is_candidate).collect();
        tasks.sort_by(|a, b| {
            is_preempted(b)
                .cmp(&is_preempted(a))
                .then(b.start_time.total_cmp(&a.start_time))
        });
        let mut remaining = revocable(resources);
        let mut victims = Vec::new();
        for task in tasks {
            if remaining.contains(&task.revocable) {
                remaining = remaining.without(&task.revocable);
                victims.push(task.location.id.clone());
            }
        }
        victims
    }

    fn workers_on(&self, agent_id: &AgentId) -> Vec<String> {
        let tasks = self.tasks().filter(|task| task.agent_id == *agent_id);
        tasks.map(|task| task.location.id.clone()).collect()
    }

    /// Sends eviction notices (`leave` events). A worker gets a second notice only for an earlier deadline.
    pub(super) fn evict(&mut self, now: Millis, ids: Vec<String>, cause: Cause, deadline_ms: Millis) {
        for id in ids {
            if let Some(task) = self.workers.get_mut(&id).and_then(|worker| worker.task.as_mut())
                && task.notice.is_none_or(|notice| deadline_ms < notice.deadline_ms)
            {
                task.notice = Some(Notice { cause, deadline_ms });
                self.effects.extend(task.leave_event(now).map(Effect::Emit));
            }
        }
    }
}

fn start(window: &Unavailability) -> Millis {
    millis(window.start.nanoseconds)
}

pub(crate) fn millis(nanoseconds: i64) -> Millis {
    Millis::try_from(nanoseconds / 1_000_000).unwrap_or(0)
}
