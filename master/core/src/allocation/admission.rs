//! Admission control: a framework with a large backlog gets no offers.
//!
//! Every offer leads to launches, updates and acknowledgements. If they arrive faster than the master, the agents or the
//! scheduler can handle them, they wait in queues. Withholding offers moves that backlog into free resources, which
//! cost nothing and merge into larger offers.
//!
//! A framework's *backlog* has three parts: offers that await its answer, launches that await their first update, and
//! updates that await its acknowledgement. The framework is *throttled* when the sum reaches a limit, and until the sum
//! has fallen to half the limit. The limit is `Config::backlog_max` divided by the number of throttled frameworks, so
//! the total stays small if many overload the master together.
//!
//! A framework may leave work unanswered on purpose, such as an offer that it keeps. Two rules exclude such work:
//! - Answers are cumulative, like TCP's acknowledgements. An answer shows that everything sent before it has left the
//!   queues too.
//! - A part that gets no answer at all for [`STALL_TIMEOUT`] is *written off*: it no longer counts. The timeout runs on
//!   the *offer clock*, which advances only while the master keeps up with its inputs.

use std::time::Duration;

use crate::allocation::allocator::Decision;
use crate::allocation::offer_clock::{self, OfferClock};
use crate::allocation::{Allocation, framework_roles};
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// The limit is divided among at most this many throttled frameworks.
const LIMIT_DIVISOR_MAX: usize = 8;

/// The parts of a backlog.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BacklogKind {
    Offer,
    Launch,
    Update,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Backlog {
    /// Indexed by [`BacklogKind`].
    windows: [Window; 3],
}

/// The unanswered work of one kind, as a range of sequence numbers. They start at 1.
#[derive(Debug, Clone, Copy, Default)]
struct Window {
    sent: u64,
    answered: u64,
    written_off: u64,
    /// The time at which `answered` last advanced, or the window became non-empty.
    progress_at: Timestamp,
    /// The reading of the offer clock at that time.
    progress_reading: Duration,
}

impl Window {
    fn len(&self) -> u64 {
        self.sent - self.answered.max(self.written_off)
    }

    fn record_progress(&mut self, step: &Step<'_>, clock: &OfferClock) {
        (self.progress_at, self.progress_reading) = (step.now, clock.reading());
    }

    fn is_stalled(&self, step: &Step<'_>, clock: &OfferClock) -> bool {
        self.progress_at.plus(STALL_TIMEOUT) <= step.now
            && clock.has_passed(step.config, self.progress_reading, STALL_TIMEOUT)
    }
}

impl Backlog {
    /// Adds work, and returns its sequence number.
    fn add(&mut self, step: &Step<'_>, clock: &OfferClock, work: BacklogKind, count: usize) -> u64 {
        let window = &mut self.windows[work as usize];
        if window.len() == 0 {
            window.record_progress(step, clock);
        }
        window.sent += count as u64;
        window.sent
    }

    fn len(&self) -> u64 {
        self.windows.iter().map(Window::len).sum()
    }

    /// Returns true if the backlog has at least this size after its stalled parts are written off.
    fn reaches(&mut self, step: &Step<'_>, clock: &OfferClock, size: u64) -> bool {
        if self.len() < size {
            return false;
        }
        for window in self.windows.iter_mut().filter(|window| window.is_stalled(step, clock)) {
            window.written_off = window.sent;
        }
        self.len() >= size
    }
}

/// Returns one framework's backlog limit, given the number of throttled frameworks.
fn limit(step: &Step<'_>, throttled: usize) -> u64 {
    (step.config.backlog_max / throttled.clamp(1, LIMIT_DIVISOR_MAX) as u64).max(1)
}

/// Adds launches or updates to a framework's backlog. Returns the sequence number for [`on_answered`].
pub(crate) fn on_sent(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    work: BacklogKind,
    count: usize,
) -> u64 {
    let (clock, throttled) = (&allocation.offer_clock, &mut allocation.throttled);
    let backlog = &mut allocation.framework_allocations[slot].backlog;
    let sequence = backlog.add(step, clock, work, count);
    if backlog.reaches(step, clock, limit(step, throttled.len() + 1)) && throttled.insert(slot) {
        framework_roles::update_active(allocation, slot);
    }
    sequence
}

/// Removes work from a framework's backlog, with all earlier work of its kind.
pub(crate) fn on_answered(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    work: BacklogKind,
    sequence: u64,
) {
    let window = &mut allocation.framework_allocations[slot].backlog.windows[work as usize];
    if sequence > window.answered {
        window.answered = sequence;
        window.record_progress(step, &allocation.offer_clock);
    }
}

/// Empties the backlog when a subscription ends. The caller must update the framework's roles in the allocator.
pub(super) fn reset(allocation: &mut Allocation, slot: FrameworkSlot) {
    allocation.throttled.remove(&slot);
    for window in &mut allocation.framework_allocations[slot].backlog.windows {
        window.answered = window.sent;
    }
}

/// Runs the allocator, and throttles each framework as soon as its offers fill its backlog. Returns the sequence number
/// of each new decision.
pub(super) fn allocate(allocation: &mut Allocation, step: &Step<'_>, decisions: &mut Vec<Decision>) -> Vec<u64> {
    let (base, clock, throttled) = (&allocation.base, &allocation.offer_clock, &mut allocation.throttled);
    let mut sequences = Vec::new();
    allocation.allocator.allocate_with(decisions, |allocator, decision| {
        let slot = base.framework_roles[decision.framework_role].framework;
        let backlog = &mut allocation.framework_allocations[slot].backlog;
        sequences.push(backlog.add(step, clock, BacklogKind::Offer, 1));
        if backlog.reaches(step, clock, limit(step, throttled.len() + 1)) && throttled.insert(slot) {
            for framework_role in base.frameworks[slot].framework_roles.values() {
                allocator.interrupt(*framework_role, decision.agent);
            }
        }
    });
    sequences
}

/// Resumes the offers of the frameworks whose backlog has fallen to half of their limit.
pub(super) fn resume_frameworks(allocation: &mut Allocation, step: &Step<'_>) {
    for slot in Vec::from_iter(allocation.throttled.iter().copied()) {
        let low_watermark = limit(step, allocation.throttled.len()) / 2;
        let backlog = &mut allocation.framework_allocations[slot].backlog;
        if !backlog.reaches(step, &allocation.offer_clock, low_watermark + 1) {
            allocation.throttled.remove(&slot);
            framework_roles::update_active(allocation, slot);
        }
    }
}

/// Sets the timer for the next stall of a throttled framework, and keeps the offer clock running until then.
pub(super) fn set_timer(allocation: &mut Allocation, step: &Step<'_>) {
    if allocation.throttled.is_empty() {
        return;
    }
    let windows = |slot: &FrameworkSlot| &allocation.framework_allocations[*slot].backlog.windows;
    let open = allocation
        .throttled
        .iter()
        .flat_map(windows)
        .filter(|window| window.len() > 0);
    let stall = open.map(|window| window.progress_at.plus(STALL_TIMEOUT)).min();
    allocation.offer_clock.start(None);
    let at = stall.filter(|at| *at > step.now);
    let at = at.unwrap_or_else(|| offer_clock::next_reading(step.config, step.now));
    allocation.timers.set_if_earlier(Timer::Admission, at);
}

/// Checks that only connected frameworks are throttled, and that a timer will resume them.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    for slot in &allocation.throttled {
        let stream = allocation
            .frameworks
            .get(*slot)
            .and_then(|framework| framework.stream());
        if stream.is_none() || allocation.timers.at(Timer::Admission).is_none() {
            return Err(format!(
                "framework {slot:?} is throttled, but is disconnected or has no timer to resume it"
            ));
        }
    }
    Ok(())
}
