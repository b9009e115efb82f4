//! What tasks hold, by agents and by claims.
//!
//! The tasks of a large cluster lie far apart in memory, and reaching one costs more than anything that is done with it. So a view
//! goes through them once for all its sums.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::TaskState;

use super::sums;
use crate::ground::slots::{AgentSlot, ClaimSlot, Slot as _};
use crate::ground::task::Task;
use crate::market::Market;

/// The sums of a view.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// By their slots. What they hold is allocated to its roles.
    agents: Vec<Share>,
    /// What they hold has no role.
    claims: BTreeMap<ClaimSlot, Share>,
}

/// Some of the tasks.
#[derive(Debug, Default)]
pub(super) struct Share {
    pub(super) held: Resources,
    /// How many have not ended.
    pub(super) active: u64,
    pub(super) running: u64,
}

static NONE: Share = Share {
    held: Resources::new(),
    active: 0,
    running: 0,
};

impl Share {
    fn count(&mut self, task: &Task) {
        self.active += u64::from(!task.state().is_terminal());
        self.running += u64::from(task.state() == TaskState::TaskRunning);
    }
}

impl Tally {
    pub(super) fn of(market: &Market) -> Self {
        let mut tally = Tally::default();
        let (mut tasks, mut counted): (Vec<&Task>, usize) = (Vec::new(), 0);
        for (slot, agent) in market.agents.iter() {
            tasks.clear();
            tasks.extend(agent.tasks.iter().map(|task| &market.tasks[*task]));
            counted += tasks.len();
            let mut own = Share {
                held: sums::held_by(market, tasks.iter().copied()),
                ..Share::default()
            };
            for task in &tasks {
                own.count(task);
                let claim = tally.claims.entry(task.claim).or_default();
                claim.count(task);
                if task.held {
                    claim.held += &task.resources;
                }
            }
            tally.agents.resize_with(slot.index(), Share::default);
            tally.agents.push(own);
        }
        debug_assert_eq!(counted, market.tasks.iter().count(), "each task is on one agent");
        tally
    }

    pub(super) fn of_agent(&self, slot: AgentSlot) -> &Share {
        self.agents.get(slot.index()).unwrap_or(&NONE)
    }

    pub(super) fn of_claim(&self, slot: ClaimSlot) -> &Share {
        self.claims.get(&slot).unwrap_or(&NONE)
    }
}
