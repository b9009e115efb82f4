//! The timing of task reconciliation, in which a scheduler asks the master for the current status of tasks. *Explicit*
//! reconciliation names the tasks. *Implicit* reconciliation asks for all tasks that the master knows.
//!
//! After each subscription, every known task is reconciled explicitly. The request is repeated with backoff until the
//! master responds for that task, because a new leader stays silent about tasks on agents that have not reregistered
//! yet. A periodic implicit reconciliation catches any other missed update.

use std::collections::HashSet;
use std::time::Duration;

use proffer_proto::v1::TaskStatus;
use proffer_proto::v1::scheduler::Call;
use proffer_units::backoff::Backoff;
use tokio::time::Instant;

use crate::calls::build;
use crate::tasks::TaskTable;

const TASKS_PER_CALL_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct Reconciler {
    unanswered: HashSet<String>,
    backoff: Backoff,
    next_explicit_at: Instant,
    implicit_interval: Duration,
    next_implicit_at: Instant,
}

impl Reconciler {
    pub(crate) fn new(now: Instant, backoff: Backoff, implicit_interval: Duration) -> Self {
        Reconciler {
            unanswered: HashSet::new(),
            backoff,
            next_explicit_at: now,
            implicit_interval,
            next_implicit_at: now + implicit_interval,
        }
    }

    /// Schedules an immediate reconciliation of all known tasks. With `include_implicit`, also schedules an implicit one.
    pub(crate) fn subscribed(&mut self, now: Instant, tasks: &TaskTable, include_implicit: bool) {
        self.unanswered = tasks.iter().map(|task| task.task_id.value.clone()).collect();
        self.backoff.reset();
        self.next_explicit_at = now;
        if include_implicit {
            self.next_implicit_at = now;
        }
    }

    /// Records a status update. Any update for a task counts as the response to its reconciliation.
    pub(crate) fn record_update(&mut self, status: &TaskStatus) {
        self.unanswered.remove(&status.task_id.value);
    }

    pub(crate) fn wake_at(&self) -> Instant {
        if self.unanswered.is_empty() {
            self.next_implicit_at
        } else {
            self.next_explicit_at.min(self.next_implicit_at)
        }
    }

    pub(crate) fn due(&mut self, now: Instant, tasks: &TaskTable) -> Vec<Call> {
        let mut calls = Vec::new();
        if now >= self.next_implicit_at {
            self.next_implicit_at = now + self.implicit_interval;
            calls.push(build::reconcile(Vec::new()));
        }
        if now >= self.next_explicit_at && !self.unanswered.is_empty() {
            self.next_explicit_at = now + self.backoff.next_delay();
            let unanswered = tasks
                .iter()
                .filter(|task| self.unanswered.contains(&task.task_id.value));
            let pending: Vec<_> = unanswered
                .map(|task| (task.task_id.clone(), task.agent_id.clone()))
                .collect();
            // Drop tasks that have terminated or were forgotten.
            self.unanswered = pending.iter().map(|(task_id, _)| task_id.value.clone()).collect();
            calls.extend(
                pending
                    .chunks(TASKS_PER_CALL_MAX)
                    .map(|chunk| build::reconcile(chunk.to_vec())),
            );
        }
        calls
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::TaskId;

    use super::*;
    use crate::tasks::KnownTask;

    fn ids(call: &Call) -> Vec<String> {
        let mut ids: Vec<_> = call
            .reconcile
            .as_ref()
            .unwrap()
            .tasks
            .iter()
            .map(|task| task.task_id.value.clone())
            .collect();
        ids.sort();
        ids
    }

    #[test]
    fn asks_until_every_task_is_answered() {
        let mut tasks = TaskTable::default();
        for task in ["a", "b"] {
            tasks.insert(KnownTask::new(TaskId { value: task.into() }, None));
        }
        let backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(4));
        let start = Instant::now();
        let mut reconciler = Reconciler::new(start, backoff, Duration::from_secs(900));
        reconciler.subscribed(start, &tasks, false);
        assert_eq!(reconciler.wake_at(), start);
        assert_eq!(
            reconciler.due(start, &tasks).iter().map(ids).collect::<Vec<_>>(),
            [["a", "b"]]
        );
        assert!(reconciler.due(start, &tasks).is_empty(), "backs off");
        reconciler.record_update(&TaskStatus {
            task_id: TaskId { value: "a".into() },
            ..Default::default()
        });
        let later = reconciler.wake_at();
        assert!(later > start && later <= start + Duration::from_secs(1));
        assert_eq!(
            reconciler.due(later, &tasks).iter().map(ids).collect::<Vec<_>>(),
            [["b"]]
        );
        tasks.remove(&TaskId { value: "b".into() });
        let latest = reconciler.wake_at();
        assert!(
            reconciler.due(latest, &tasks).is_empty(),
            "what is gone needs no answer"
        );
        assert_eq!(reconciler.wake_at(), start + Duration::from_secs(900));
        let implicit = reconciler.due(reconciler.wake_at(), &tasks);
        assert_eq!(implicit.iter().map(ids).collect::<Vec<_>>(), [Vec::<String>::new()]);
    }
}
