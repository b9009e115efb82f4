//! What tasks hold, by agents and by claims.
//!
//! The tasks of a large cluster lie far apart in memory, and reaching one costs more than anything that is done with it. So a view
//! goes through them once for all its sums.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::TaskState;

use super::role_usage;
use crate::allocation::Allocation;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slot as _};
use crate::state::task::Task;

/// The sums of a view.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// By their slots. What they hold is allocated to its roles.
    agents: Vec<Share>,
    /// What they hold has no role.
    framework_roles: BTreeMap<FrameworkRoleSlot, Share>,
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
    pub(super) fn of(allocation: &Allocation) -> Self {
        let mut tally = Tally::default();
        let (mut tasks, mut counted): (Vec<&Task>, usize) = (Vec::new(), 0);
        for (slot, agent) in allocation.agents.iter() {
            tasks.clear();
            tasks.extend(agent.tasks.iter().map(|task| &allocation.tasks[*task]));
            counted += tasks.len();
            let mut own = Share {
                held: role_usage::held_by(allocation, tasks.iter().copied()),
                ..Share::default()
            };
            for task in &tasks {
                own.count(task);
                let framework_role = tally.framework_roles.entry(task.framework_role).or_default();
                framework_role.count(task);
                if task.held {
                    framework_role.held += &task.resources;
                }
            }
            tally.agents.resize_with(slot.index(), Share::default);
            tally.agents.push(own);
        }
        debug_assert_eq!(counted, allocation.tasks.iter().count(), "each task is on one agent");
        tally
    }

    pub(super) fn of_agent(&self, slot: AgentSlot) -> &Share {
        self.agents.get(slot.index()).unwrap_or(&NONE)
    }

    pub(super) fn of_framework_role(&self, slot: FrameworkRoleSlot) -> &Share {
        self.framework_roles.get(&slot).unwrap_or(&NONE)
    }
}
