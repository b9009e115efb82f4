//! Preemptions, drains and maintenance: which workers must leave, and by when.

use proffer_proto::v1::{AgentId, InverseOffer, Resource, Unavailability};

use super::worker::{Launched, Notice, revocable};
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
        let horizon = now.saturating_add(self.settings.drain_timeout);
        if !offer.resources.is_empty() {
            let victims = self.victims(&agent_id, &offer.resources);
            self.evict(now, victims, Cause::Preemption, start);
        } else if is_due(&offer.unavailability, now, horizon) {
            let deadline = if start > now { start } else { horizon };
            self.evict(now, self.workers_on(&agent_id), Cause::Maintenance, deadline);
        } else {
            // The master repeats the inverse offer unless the maintenance is cancelled, so the pool keeps no timer.
            let retry = start.checked_sub(horizon).unwrap_or(DECLINE_MAX).min(DECLINE_MAX);
            return self.effects.push(Effect::DeclineInverseOffer(offer.id, retry));
        }
        self.effects.push(Effect::AcceptInverseOffer(offer.id));
    }

    pub(super) fn drain(&mut self, now: Millis, drains: &[Drain]) {
        let horizon = now.saturating_add(self.settings.drain_timeout);
        for drain in drains {
            let deadline = drain.deadline.unwrap_or(horizon).min(horizon);
            self.evict(now, self.workers_on(&drain.agent_id), Cause::Drain, deadline);
        }
    }

    pub(super) fn enforce_deadlines(&mut self, now: Millis) {
        let overdue = |task: &Launched| {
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

    /// An inverse offer lists the revocable resources of the preempted tasks, but not their ids. This repeats the
    /// master's choice: the latest tasks first.
    fn victims(&self, agent_id: &AgentId, resources: &[Resource]) -> Vec<String> {
        let is_candidate = |task: &&Launched| task.agent_id == *agent_id && !task.revocable.is_empty();
        let is_preempted = |task: &Launched| task.notice.is_some_and(|notice| notice.cause == Cause::Preemption);
        let mut tasks: Vec<&Launched> = self.tasks().filter(is_candidate).collect();
        tasks.sort_by(|a, b| {
            is_preempted(b)
                .cmp(&is_preempted(a))
                .then(b.started.total_cmp(&a.started))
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

    /// A worker gets another `leave` event only if its deadline moves closer.
    fn evict(&mut self, now: Millis, ids: Vec<String>, cause: Cause, deadline_ms: Millis) {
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

/// Returns true if a maintenance window begins by `horizon`, and has not ended.
pub(super) fn is_due(window: &Unavailability, now: Millis, horizon: Millis) -> bool {
    let end = window
        .duration
        .map(|duration| start(window) + millis(duration.nanoseconds));
    start(window) <= horizon && end.is_none_or(|end| now < end)
}

fn start(window: &Unavailability) -> Millis {
    millis(window.start.nanoseconds)
}

pub(crate) fn millis(nanoseconds: i64) -> Millis {
    Millis::try_from(nanoseconds / 1_000_000).unwrap_or(0)
}
