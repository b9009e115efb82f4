//! Holds offers back until a scheduler that took over from an earlier process knows all tasks of its framework.
//!
//! Masters do not say when they have told of all tasks. So a question follows RECONCILE: how a task is that never was. It is
//! answered when every agent is back, and after all that was asked by name before. Of many tasks masters tell in portions,
//! and begin each with what was asked by name. So the question is asked again until nothing else was told between two answers.

use std::time::Duration;

use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{Offer, OfferId, TaskId, TaskStatus, task_status};
use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::calls::build;

/// What the id of the task that never was begins with.
pub(crate) const PROBE_PREFIX: &str = "proffer-sdk-question-";

/// What an update means.
#[derive(Debug)]
pub(crate) enum ProbeOutcome {
    /// It is of a task.
    Task,
    /// It answers the question, which is to be asked again.
    Repeat,
    /// It answers the question: the scheduler knows all tasks.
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

/// While it is not known whether there are other tasks.
#[derive(Debug)]
struct Probing {
    /// When everything is asked for again.
    next: Instant,
    /// Until when offers are held back.
    deadline: Instant,
    /// Whether a task was told of since the last answer.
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

    /// A subscription began, and all tasks were asked for. Gives the question that follows.
    pub(crate) fn close(&mut self, now: Instant) -> Call {
        self.backoff.reset();
        self.probing = Some(Probing {
            next: now + self.backoff.next_delay(),
            deadline: now + self.timeout,
            saw_tasks: false,
        });
        self.probe()
    }

    /// The subscription has ended, and its offers with it.
    pub(crate) fn disconnected(&mut self) {
        self.probing = None;
        self.held.clear();
    }

    pub(crate) fn observe(&mut self, status: &TaskStatus) -> ProbeOutcome {
        let is_answer = status.task_id == self.probe;
        let Some(probing) = &mut self.probing else {
            // One that was asked for twice.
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

    /// The offers that may be handed over now; nothing where they are held back.
    pub(crate) fn pass(&mut self, now: Instant, offers: Vec<Offer>) -> Option<Vec<Offer>> {
        match &self.probing {
            Some(probing) if now < probing.deadline => {
                self.held.extend(offers);
                None
            }
            _ => Some(offers),
        }
    }

    /// Takes back an offer; tells whether it was held back.
    pub(crate) fn rescind(&mut self, offer_id: &OfferId) -> bool {
        let before = self.held.len();
        self.held.retain(|offer| offer.id != *offer_id);
        self.held.len() < before
    }

    /// What was held back, where that is over.
    pub(crate) fn release(&mut self, now: Instant) -> Vec<Offer> {
        let holds = self.probing.as_ref().is_some_and(|probing| now < probing.deadline);
        if holds {
            Vec::new()
        } else {
            std::mem::take(&mut self.held)
        }
    }

    /// When there is something to ask, or to release.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let probing = self.probing.as_ref()?;
        let deadline = (!self.held.is_empty()).then_some(probing.deadline);
        Some(deadline.map_or(probing.next, |deadline| deadline.min(probing.next)))
    }

    /// The calls to make now: agents that came back meanwhile may have brought tasks.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Call> {
        match &mut self.probing {
            Some(probing) if now >= probing.next => {
                probing.next = now + self.backoff.next_delay();
                vec![build::reconcile(Vec::new()), self.probe()]
            }
            _ => Vec::new(),
        }
    }

    /// Asks how the task is that never was.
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
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));
        let mut gate = OfferGate::new(Duration::from_secs(10), backoff);
        let offer = |id: &str| testing::offer(id, "a1", 1.0, 64.0, 1..=2);
        assert_eq!(gate.pass(start, vec![offer("o0")]).map(|offers| offers.len()), Some(1));

        gate.close(start);
        let answer = told(&gate.probe);
        assert!(gate.pass(start, vec![offer("o1"), offer("o2")]).is_none());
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
        assert!(gate.pass(again, vec![offer("o3")]).is_none());
        let late = start + Duration::from_secs(10);
        assert_eq!(gate.release(late), [offer("o3")]);
        assert!(gate.pass(late, Vec::new()).is_some());
    }
}
