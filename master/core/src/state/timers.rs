//! The state machine's timers. The *driver*, the I/O loop around the state machine, has a single real timer, which is
//! set to the earliest of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::sequence_numbers::GangNumber;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::time::Timestamp;

/// Identifies a timer. Each timer has at most one expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The next ping of a connected agent.
    Ping(AgentSlot),
    /// The timeout of a disconnected agent.
    AgentTimeout(AgentSlot),
    /// The retry of a registry change for an agent's drain, after raft dropped the proposed change.
    Drain(AgentSlot),
    /// The next time at which a drain may kill more tasks: a check of the head start, or the end of `max_grace_period`.
    DrainDeadline(AgentSlot),
    /// The next heartbeat to a connected framework.
    Heartbeat(FrameworkSlot),
    /// The failover deadline of a framework. Also retries the registry change that stores the deadline or removes the
    /// framework.
    FrameworkTimeout(FrameworkSlot),
    /// The next time at which an offer expires, or may be rescinded because another framework waits for it.
    Offers,
    /// The next admission control check. A framework with too many unanswered offers, launches and updates gets no
    /// offers until that backlog shrinks or times out.
    Admission,
    /// The next retry of a framework's unacknowledged status updates.
    UpdateRetry(FrameworkSlot),
    /// The end of a framework's penalty for holding offers without responding to them.
    HoardingPenalty(FrameworkSlot),
    /// The deadline of a waiting gang.
    Gang(GangNumber),
    /// The next pass over the waiting gangs and requests.
    WaitingScan,
    /// The next scan of revocable resources.
    Revocable,
    /// The end of a preemption's grace period, or a kill retry.
    Preemption(AgentSlot),
    /// The expiry of the filter on a declined inverse offer.
    InverseOffer(AgentSlot, FrameworkSlot),
    /// The next expiry of an offer filter.
    Filters,
    /// The next expiry of a *workload*: a service or job that the framework reported with the PUBLISH call.
    Workloads(FrameworkSlot),
    /// The next timeout of a forwarded request.
    ForwardedRequests,
    /// The distribution of the collected changes of private ports.
    PrivatePorts,
}

impl Timer {
    /// Returns the index into `Timers::deadlines`. The few global timers are read in every step, so they are stored
    /// apart from the thousands of per-agent and per-framework timers.
    fn table(self) -> usize {
        usize::from(matches!(
            self,
            Timer::Offers
                | Timer::Admission
                | Timer::WaitingScan
                | Timer::Revocable
                | Timer::Filters
                | Timer::ForwardedRequests
        ))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Timers {
    queue: BTreeSet<(Timestamp, Timer)>,
    /// Indexed by [`Timer::table`].
    deadlines: [BTreeMap<Timer, Timestamp>; 2],
    /// The current setting of the driver's timer.
    armed: Option<Timestamp>,
}

impl Timers {
    /// Sets or reschedules a timer.
    pub(crate) fn set(&mut self, timer: Timer, at: Timestamp) {
        if let Some(previous) = self.deadlines[timer.table()].insert(timer, at) {
            self.queue.remove(&(previous, timer));
        }
        self.queue.insert((at, timer));
    }

    /// Sets a timer, unless it is already set to fire no later.
    pub(crate) fn set_if_earlier(&mut self, timer: Timer, at: Timestamp) {
        if self.at(timer).is_none_or(|current| at < current) {
            self.set(timer, at);
        }
    }

    pub(crate) fn cancel(&mut self, timer: Timer) {
        if let Some(at) = self.deadlines[timer.table()].remove(&timer) {
            self.queue.remove(&(at, timer));
        }
    }

    fn next(&self) -> Option<Timestamp> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// If the driver's timer must be set or moved earlier, returns the new time. It is never moved later: if it fires
    /// too early, it is set again then.
    pub(crate) fn arm(&mut self) -> Option<Timestamp> {
        let next = self.next()?;
        if self.armed.is_some_and(|armed| armed <= next) {
            return None;
        }
        self.armed = Some(next);
        Some(next)
    }

    /// Disarms the driver's timer if it has fired.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        self.armed.take_if(|armed| *armed <= now);
    }

    /// Returns the due time of a timer, if it is set.
    pub(crate) fn at(&self, timer: Timer) -> Option<Timestamp> {
        self.deadlines[timer.table()].get(&timer).copied()
    }

    /// Removes and returns the first due timer.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<Timer> {
        let (at, timer) = *self.queue.first()?;
        if at > now {
            return None;
        }
        self.queue.pop_first();
        self.deadlines[timer.table()].remove(&timer);
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_that_is_moved_comes_due_once() {
        let mut timers = Timers::default();
        timers.set(Timer::Filters, Timestamp(5));
        timers.set(Timer::Offers, Timestamp(7));
        timers.set(Timer::Filters, Timestamp(9));
        assert_eq!(timers.next(), Some(Timestamp(7)));
        assert_eq!(timers.pop_due(Timestamp(6)), None);
        assert_eq!(timers.pop_due(Timestamp(9)), Some(Timer::Offers));
        assert_eq!(timers.pop_due(Timestamp(9)), Some(Timer::Filters));
        assert_eq!(timers.pop_due(Timestamp(9)), None);
    }

    #[test]
    fn a_cancelled_timer_never_comes_due() {
        let mut timers = Timers::default();
        timers.set(Timer::Filters, Timestamp(5));
        timers.cancel(Timer::Filters);
        timers.cancel(Timer::Filters);
        assert_eq!(timers.pop_due(Timestamp(100)), None);
    }
}
