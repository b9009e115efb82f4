//! Maintenance: operators schedule downtime for machines, and frameworks are asked to leave them beforehand.
//!
//! ```text
//! (up) --UPDATE_MAINTENANCE_SCHEDULE--> draining: offers carry the window, frameworks get inverse offers
//! draining --START_MAINTENANCE--> down: its agents are gone, no agent may register
//! down --STOP_MAINTENANCE--> (up)
//! ```
//!
//! The schedule is one document in the registry. Nothing is enforced before START_MAINTENANCE. To kill tasks earlier,
//! drain the agents.

mod machines;
mod schedule;

use proffer_proto::internal::registry as wire;

pub(crate) use machines::display_name;
pub(crate) use schedule::{MaintenanceRequest, handle_request, on_committed, run_deferred, status};

use crate::allocation::evacuation;
use crate::cluster::{Cluster, agents};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Returns true if the agent's machine is down, so that it may not register.
pub(crate) fn is_down(plan: &wire::Maintenance, hostname: &str, address: &str) -> bool {
    let mut down = plan.down.iter();
    down.any(|machine| machines::matches(machine, hostname, address))
}

/// Applies the schedule to all agents.
pub(crate) fn apply_to_all_agents(cluster: &mut Cluster, step: &mut Step<'_>) {
    let slots: Vec<AgentSlot> = cluster.agents.keys();
    for slot in slots {
        apply_to_agent(cluster, step, slot);
    }
}

/// Applies the schedule to one agent, after a change of the schedule or of the agent's address.
pub(crate) fn apply_to_agent(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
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
        evacuation::set_window(cluster, step, slot, window);
    }
}
