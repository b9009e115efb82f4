//! Maintenance: operators say when machines will be unavailable, and frameworks are asked to leave them before.
//!
//! ```text
//! (up) --UPDATE_MAINTENANCE_SCHEDULE--> draining: offers of its agents carry the window, inverse offers ask for what runs there
//! draining --START_MAINTENANCE--> down: its agents are gone, none may register from there
//! down --STOP_MAINTENANCE--> (up)
//! ```
//!
//! The schedule is one document in the registry. Nothing is forced before START_MAINTENANCE. To end tasks, drain the
//! agents.

mod machines;
mod schedule;

use std::collections::VecDeque;

use proffer_proto::registry as wire;

pub(crate) use machines::show;
pub(crate) use schedule::{Order, committed, dropped, order, status};

use crate::allocation::evacuation;
use crate::cluster::{Cluster, agents};
use crate::state::input::RequestId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// What a leader knows beside the plan.
#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    /// A change of the plan is proposed; what comes meanwhile waits in the queue.
    in_flight: bool,
    queue: VecDeque<(Order, RequestId)>,
}

impl Maintenance {
    /// Every request that waits for a change of the plan.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.queue.iter().map(|(_, request)| *request)
    }
}

/// Whether an agent's machine is down: no agent may register from there.
pub(crate) fn is_down(plan: &wire::Maintenance, hostname: &str, address: &str) -> bool {
    let mut down = plan.down.iter();
    down.any(|machine| machines::matches(machine, hostname, address))
}

/// Compares all agents with the plan.
pub(crate) fn replan(cluster: &mut Cluster, step: &mut Step<'_>) {
    let slots: Vec<AgentSlot> = cluster.agents.iter().map(|(slot, _)| slot).collect();
    for slot in slots {
        place(cluster, step, slot);
    }
}

/// Compares an agent with the plan: the plan is new, or the agent's address is.
pub(crate) fn place(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let plan = &step.registry.maintenance;
    if plan.schedule.is_none() && cluster.evacuations.is_empty() {
        return;
    }
    let agent = &cluster.agents[slot];
    if is_down(plan, &agent.info.hostname, &agent.address) {
        let id = agent.id.clone();
        return agents::mark_gone(cluster, step, &id, None);
    }
    let window = schedule::window_of(plan, &agent.info.hostname, &agent.address);
    if window != cluster.evacuations.window(slot) {
        evacuation::plan(cluster, step, slot, window);
    }
}
