//! Absent agents: those that have disconnected, or have not reregistered since an election.
//!
//! Most are back within seconds. So for a while, a waiter that is too large for the other agents counts on them, and
//! keeps its hold on the others. Its start is unknown meanwhile.

use std::time::Duration;

use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::state::agent::Phase;
use crate::state::time::Timestamp;

/// The longest time for which waiters count on an absent agent.
const ABSENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct AbsentAgents {
    /// The resources of each agent.
    totals: Vec<ResourceVector>,
    /// The sum for the agents whose tasks this leader does not know.
    pub(super) unknown: ResourceVector,
}

impl AbsentAgents {
    pub(super) fn new(allocation: &Allocation, now: Timestamp) -> Self {
        let mut absent = AbsentAgents::default();
        for (slot, agent) in allocation.agents.iter() {
            if !matches!(agent.phase, Phase::Recovered | Phase::Disconnected) {
                continue;
            }
            let left_at = allocation.waiting.left_at.get(&slot);
            if now.since(*left_at.unwrap_or(&allocation.elected)) < ABSENCE_MAX {
                let total = allocation.allocator.amounts(&agent.total);
                if agent.phase == Phase::Recovered {
                    absent.unknown.add(&total);
                }
                absent.totals.push(total);
            }
        }
        absent
    }

    /// Returns true if `count` members of the waiter could fit on the absent agents.
    pub(super) fn can_take(&self, waiter: &Waiter, mut count: usize) -> bool {
        self.totals.iter().any(|total| {
            let fitting = waiter.classes.iter().map(|class| total.quotient(&class.amounts)).max();
            count = count.saturating_sub(fitting.unwrap_or(0));
            count == 0
        })
    }
}
