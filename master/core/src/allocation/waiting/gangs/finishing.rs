//! The release of a finishing gang's resources in one piece.
//!
//! The members of a gang finish together, but their agents report one after the other. A small task from the back of a
//! queue would take the first resources, although an earlier gang fits a moment later. So they are withheld briefly.
//! Only a pass can give them to a gang, so they also wait for the next one.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;

use super::GangNumber;
use crate::allocation::Allocation;
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::AgentSlot;
use crate::state::time::Timestamp;

/// The longest time for which a member's resources wait for the other members.
const DELAY_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Finishing {
    /// The number of members of each launched gang that hold resources.
    pub(super) running: BTreeMap<GangNumber, usize>,
    /// The resources that members have freed in this step.
    freed: Vec<(GangNumber, AgentSlot, Resources)>,
    /// The withheld resources, each with the time at which it was freed.
    withheld: Vec<(GangNumber, AgentSlot, WithheldNumber, Timestamp)>,
}

impl Finishing {
    /// Records that a member has freed its resources.
    pub(crate) fn on_released(&mut self, gang: GangNumber, agent: AgentSlot, resources: &Resources) {
        match self.running.get_mut(&gang) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.running.remove(&gang)),
        }
        self.freed.push((gang, agent, resources.clone()));
    }

    pub(in super::super) fn len(&self) -> usize {
        self.withheld.len()
    }

    pub(in super::super) fn next_deadline(&self, next_pass: Timestamp) -> Option<Timestamp> {
        let deadline = self.withheld.iter().map(|(.., since)| since.plus(DELAY_MAX)).min();
        deadline.map(|deadline| deadline.max(next_pass))
    }
}

/// Withholds the resources of finished members, if requests wait for resources, and releases those that have waited
/// enough.
pub(in super::super) fn update(allocation: &mut Allocation, now: Timestamp, next_pass: Timestamp) {
    let has_queue = allocation
        .waiting
        .holds
        .iter()
        .any(|hold| hold.waiter.request().is_some() && !hold.waiter.is_plain());
    for (gang, agent, resources) in std::mem::take(&mut allocation.waiting.gangs.finishing.freed) {
        let is_offered = allocation
            .agents
            .get(agent)
            .is_some_and(|agent| agent.connection().is_some());
        let Some(free) = allocation.allocator.free(agent).filter(|_| has_queue && is_offered) else {
            continue;
        };
        let withheld = WithheldResources {
            is_held: true,
            ..WithheldResources::new(agent, None, free.common(&resources))
        };
        let number = withheld_resources::withhold(allocation, withheld);
        allocation
            .waiting
            .gangs
            .finishing
            .withheld
            .push((gang, agent, number, now));
    }
    if now < next_pass {
        return;
    }
    let Finishing { running, withheld, .. } = &mut allocation.waiting.gangs.finishing;
    let is_over = |since: &Timestamp| now < *since || now >= since.plus(DELAY_MAX);
    let due: Vec<_> = withheld
        .extract_if(.., |(gang, .., since)| !running.contains_key(gang) || is_over(since))
        .collect();
    for (.., number, _) in due {
        withheld_resources::release(allocation, number);
    }
}

/// Releases the resources on an agent that is no longer offered.
pub(in super::super) fn leave_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let withheld = &mut allocation.waiting.gangs.finishing.withheld;
    for (.., number, _) in withheld
        .extract_if(.., |(_, other, ..)| *other == agent)
        .collect::<Vec<_>>()
    {
        withheld_resources::release(allocation, number);
    }
}
