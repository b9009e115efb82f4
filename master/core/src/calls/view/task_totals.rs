//! Task counts and resources per agent and per framework role.
//!
//! The tasks of a large cluster are scattered in memory, so CPU cache misses dominate the cost of visiting them. All
//! totals are therefore computed in one pass.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::TaskState;

use super::role_usage;
use crate::allocation::Allocation;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slot as _};
use crate::state::task::Task;

#[derive(Debug, Default)]
pub(super) struct TaskTotals {
    /// The totals by agent slot. Their resources are tagged with the roles that they are allocated to.
    agents: Vec<TaskTotal>,
    /// The totals of each framework in each of its roles. Their resources are not tagged with a role.
    framework_roles: BTreeMap<FrameworkRoleSlot, TaskTotal>,
}

#[derive(Debug, Default)]
pub(super) struct TaskTotal {
    /// The resources that the tasks hold.
    pub(super) held: Resources,
    /// The number of non-terminal tasks.
    pub(super) active: u64,
    pub(super) running: u64,
}

static NONE: TaskTotal = TaskTotal {
    held: Resources::new(),
    active: 0,
    running: 0,
};

impl TaskTotal {
    fn count(&mut self, task: &Task) {
        self.active += u64::from(!task.state().is_terminal());
        self.running += u64::from(task.state() == TaskState::TaskRunning);
    }
}

impl TaskTotals {
    pub(super) fn compute(allocation: &Allocation) -> Self {
        let mut task_totals = TaskTotals::default();
        let (mut tasks, mut counted): (Vec<&Task>, usize) = (Vec::new(), 0);
        for (slot, agent) in allocation.agents.iter() {
            tasks.clear();
            tasks.extend(agent.tasks.iter().map(|task| &allocation.tasks[*task]));
            counted += tasks.len();
            let mut agent_total = TaskTotal {
                held: role_usage::held_by(allocation, tasks.iter().copied()),
                ..TaskTotal::default()
            };
            for task in &tasks {
                agent_total.count(task);
                let framework_role = task_totals.framework_roles.entry(task.framework_role).or_default();
                framework_role.count(task);
                if task.holds_resources {
                    framework_role.held += &task.resources;
                }
            }
            task_totals.agents.resize_with(slot.index(), TaskTotal::default);
            task_totals.agents.push(agent_total);
        }
        debug_assert_eq!(counted, allocation.tasks.iter().count(), "each task is on one agent");
        task_totals
    }

    pub(super) fn for_agent(&self, slot: AgentSlot) -> &TaskTotal {
        self.agents.get(slot.index()).unwrap_or(&NONE)
    }

    pub(super) fn for_framework_role(&self, slot: FrameworkRoleSlot) -> &TaskTotal {
        self.framework_roles.get(&slot).unwrap_or(&NONE)
    }
}
