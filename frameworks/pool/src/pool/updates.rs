//! Handling of task status updates: an update marks a worker as running or terminated, or retries its launch.

use proffer_proto::demand::leave_by;
use proffer_proto::exit::Exit;
use proffer_proto::internal::private_ports::refusals;
use proffer_proto::v1::{TaskId, TaskState, TaskStatus, task_status};
use proffer_sdk::outcome::{Failure, Interruption, Outcome};

use super::{Effect, Millis, Pool};
use crate::event::{Cause, Event, Reason};

/// A worker is rejected after this many dropped launches, because the cause is then probably permanent.
const DROPPED_LAUNCHES_MAX: u32 = 20;

impl Pool {
    /// Returns true if a task belongs to no worker, for example because its worker was reported as lost.
    pub(crate) fn has_abandoned(&self, task_id: &TaskId) -> bool {
        self.is_ready() && !self.worker_ids.contains_key(&task_id.value)
    }

    pub(super) fn update(&mut self, now: Millis, status: &TaskStatus) {
        let state = status.state();
        let id = self.worker_ids.get(&status.task_id.value).cloned().unwrap_or_default();
        let worker = self.workers.get_mut(&id);
        let Some((task, workload)) = worker.and_then(|worker| Some((worker.task.as_mut()?, worker.spec.workload())))
        else {
            return;
        };
        let Some(outcome) = Outcome::of(status) else {
            // `start_time` is infinite until the task starts.
            if task.start_time.is_infinite() && state != TaskState::TaskStaging {
                task.start_time = status.timestamp.unwrap_or(now as f64 / 1000.0);
            }
            if state == TaskState::TaskRunning && !std::mem::replace(&mut task.is_running, true) {
                let events = [Some(Event::Running(task.location.clone())), task.leave_event(now)];
                self.effects.extend(events.into_iter().flatten().map(Effect::Emit));
                self.avoidance.record_running(workload, &task.agent_id.value);
            }
            // Clients know no other cause for a worker that must make room for another role.
            if let Some(deadline) = leave_by(status) {
                self.evict(now, vec![id], Cause::Preemption, deadline);
            }
            return;
        };
        let is_unknown = matches!(state, TaskState::TaskGone | TaskState::TaskUnknown)
            && status.reason() == task_status::Reason::Reconciliation
            && task.start_time.is_infinite();
        let never_ran = !task.is_running && (outcome == Outcome::NeverRan || is_unknown);
        let reason = match task.stop_reason {
            None if never_ran => return self.retry(&id, status),
            Some(reason) if never_ran || state == TaskState::TaskKilled => reason,
            _ => reason(outcome),
        };
        let agent_id = &task.agent_id.value;
        let paused = self.avoidance.paused_agents(now, workload).len();
        match reason {
            Reason::Failed | Reason::Rejected => self.avoidance.record_failure(now, workload, agent_id),
            Reason::Finished => self.avoidance.record_success(workload, agent_id),
            Reason::Lost => self.avoidance.forget_agent(agent_id),
            _ => {}
        }
        self.is_demand_stale |= paused != self.avoidance.paused_agents(now, workload).len();
        let exit = status.exit_status.and_then(Exit::from_wait_status);
        self.remove_worker(&id, reason, exit.map(Exit::shell_code), message(status));
    }

    fn retry(&mut self, id: &str, status: &TaskStatus) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.dropped_launches += 1;
        if worker.dropped_launches >= DROPPED_LAUNCHES_MAX {
            let message = format!("{DROPPED_LAUNCHES_MAX} launches were dropped: {}", message(status));
            return self.remove_worker(id, Reason::Rejected, None, message);
        }
        worker.task = None;
        self.worker_ids.remove(&status.task_id.value);
        self.is_demand_stale = true;
    }
}

fn reason(outcome: Outcome) -> Reason {
    match outcome {
        Outcome::Succeeded => Reason::Finished,
        Outcome::Failed(Failure::Memory) => Reason::OutOfMemory,
        Outcome::Failed(_) => Reason::Failed,
        Outcome::Interrupted(Interruption::Preemption) => Reason::Preempted,
        Outcome::Interrupted(Interruption::Drain) => Reason::Drained,
        Outcome::Killed => Reason::Killed,
        Outcome::Invalid => Reason::Rejected,
        _ => Reason::Lost,
    }
}

fn message(status: &TaskStatus) -> String {
    let message = status.message.as_deref().unwrap_or(status.state().as_str_name());
    match refusals(status.labels.as_ref()) {
        Some(binds) if !message.contains(&binds) => format!("{message}; it {binds}"),
        _ => message.to_owned(),
    }
}
