//! The offer gate, which holds offers back after a scheduler failover, until the new scheduler knows all of its
//! framework's tasks.
//!
//! The scheduler learns its tasks by *implicit reconciliation*: it asks the master for the status of all tasks. The
//! master does not signal the end of that list. The gate therefore sends a *probe* next, which is an explicit request
//! for the status of a task id that never existed. The master answers the probe once every agent has reregistered, and
//! after all earlier explicit requests.
//!
//! One answer to the probe does not prove that the list is complete. The master sends a large task list in batches, and
//! puts the answers to explicit requests at the start of each batch. The probe is therefore repeated until no task is
//! reported between two consecutive answers.

use std::time::Duration;

use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{Offer, OfferId, TaskId, TaskStatus, task_status};
use proffer_units::backoff::Backoff;
use tokio::time::Instant;

use crate::calls::build;

/// The prefix of the probe's task id.
pub(crate) const PROBE_PREFIX: &str = "proffer-sdk-question-";

#[derive(Debug)]
pub(crate) enum ProbeOutcome {
    /// The update is for a real task.
    Task,
    /// The probe was answered and must be repeated.
    Repeat,
    /// The probe was answered, and the scheduler knows all tasks.
    Complete,
}

#[derive(Debug)]
pub(crate) struct OfferGate {
    probe: TaskId,
    timeout: Duration,
    backoff: Backoff,
    probing: Option<Probing>,
    held: Vec<Offer>,
}

#[derive(Debug)]
struct Probing {
    /// When to repeat the reconciliation.
    retry_at: Instant,
    /// When to stop holding offers back.
    deadline: Instant,
    /// True if the master has reported a task since it last answered the probe.
    saw_tasks: bool,
}

impl OfferGate {
    pub(crate) fn new(timeout: Duration, backoff: Backoff) -> Self {
        let unique = uuid::Uuid::new_v4().simple();
        Self {
            probe: TaskId {
                value: format!("{PROBE_PREFIX}{unique}"),
            },
            timeout,
            backoff,
            probing: None,
            held: Vec::new(),
        }
    }

    /// Closes the gate after an implicit reconciliation was requested. Returns the probe to send.
    pub(crate) fn close(&mut self, now: Instant) -> Call {
        self.backoff.reset();
        self.probing = Some(Probing {
            retry_at: now + self.backoff.next_delay(),
            deadline: now + self.timeout,
            saw_tasks: false,
        });
        self.probe()
    }

    pub(crate) fn disconnected(&mut self) {
        self.probing = None;
        self.held.clear();
    }

    pub(crate) fn observe(&mut self, status: &TaskStatus) -> ProbeOutcome {
        let is_answer = status.task_id == self.probe;
        let Some(probing) = &mut self.probing else {
            // No probe is outstanding, so any answer to a probe is a duplicate.
            return if is_answer {
                ProbeOutcome::Complete
            } else {
                ProbeOutcome::Task
            };
        };
        if !is_answer {
            probing.saw_tasks |= status.reason() == task_status::Reason::Reconciliation;
            return ProbeOutcome::Task;
        }
        if std::mem::take(&mut probing.saw_tasks) {
            return ProbeOutcome::Repeat;
        }
        self.probing = None;
        ProbeOutcome::Complete
    }

    /// Returns the offers, or holds them if the gate is closed.
    pub(crate) fn pass_or_hold(&mut self, now: Instant, offers: Vec<Offer>) -> Option<Vec<Offer>> {
        match &self.probing {
            Some(probing) if now < probing.deadline => {
                self.held.extend(offers);
                None
            }
            _ => Some(offers),
        }
    }

    /// Drops a rescinded offer. Returns true if the gate was holding it.
    pub(crate) fn rescind(&mut self, offer_id: &OfferId) -> bool {
        let before = self.held.len();
        self.held.retain(|offer| offer.id != *offer_id);
        self.held.len() < before
    }

    /// Returns the held offers if the gate is open.
    pub(crate) fn release(&mut self, now: Instant) -> Vec<Offer> {
        let is_closed = self.probing.as_ref().is_some_and(|probing| now < probing.deadline);
        if is_closed {
            Vec::new()
        } else {
            std::mem::take(&mut self.held)
        }
    }

    /// Returns the time of the next probe or release.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let probing = self.probing.as_ref()?;
        let deadline = (!self.held.is_empty()).then_some(probing.deadline);
        Some(deadline.map_or(probing.retry_at, |deadline| deadline.min(probing.retry_at)))
    }

    /// Returns the calls that are due. Agents that have reregistered since may have brought tasks.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Call> {
        match &mut self.probing {
            Some(probing) if now >= probing.retry_at => {
                probing.retry_at = now + self.backoff.next_delay();
                vec![build::reconcile(Vec::new()), self.probe()]
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn probe(&self) -> Call {
        build::reconcile(vec![(self.probe.clone(), None)])
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::TaskState;

    use super::*;
    use crate::testing;

    fn told(task_id: &TaskId) -> TaskStatus {
        TaskStatus {
            reason: Some(task_status::Reason::Reconciliation.into()),
            ..testing::status(task_id, "a1", TaskState::TaskRunning)
        }
    }

    #[test]
    fn offers_wait_until_nothing_is_told_between_two_answers_or_for_the_patience() {
        let start = Instant::now();
        let backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(4));
        let mut gate = OfferGate::new(Duration::from_secs(10), backoff);
        let offer = |id: &str| testing::offer(id, "a1", 1.0, 64.0, 1..=2);
        assert_eq!(
            gate.pass_or_hold(start, vec![offer("o0")]).map(|offers| offers.len()),
            Some(1)
        );

        gate.close(start);
        let answer = told(&gate.probe);
        assert!(gate.pass_or_hold(start, vec![offer("o1"), offer("o2")]).is_none());
        assert!(gate.rescind(&offer("o1").id) && !gate.rescind(&offer("o0").id));
        assert!(matches!(gate.observe(&told(&TaskId::from("t1"))), ProbeOutcome::Task));
        assert!(matches!(gate.observe(&answer), ProbeOutcome::Repeat));
        assert!(gate.release(start).is_empty());
        assert!(matches!(gate.observe(&answer), ProbeOutcome::Complete));
        assert_eq!(gate.release(start), [offer("o2")]);
        assert_eq!(gate.wake_at(), None);

        gate.close(start);
        let again = gate.wake_at().unwrap();
        assert!(gate.due(start).is_empty());
        assert_eq!(gate.due(again).len(), 2, "everything, and the question");
        assert!(gate.pass_or_hold(again, vec![offer("o3")]).is_none());
        let late = start + Duration::from_secs(10);
        assert_eq!(gate.release(late), [offer("o3")]);
        assert!(gate.pass_or_hold(late, Vec::new()).is_some());
    }
}
