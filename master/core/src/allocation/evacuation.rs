//! Agent evacuation before maintenance. Every framework with tasks on the agent gets one *inverse offer*, a request to
//! vacate the agent. A framework that declines gets another one after the `refuse_seconds` of its response.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1;

use crate::allocation::inverse_offers::{self, Cause};
use crate::allocation::{Allocation, offers};
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// The agents with scheduled maintenance.
#[derive(Debug, Clone, Default)]
pub(crate) struct Evacuations {
    /// The maintenance window of each agent.
    windows: BTreeMap<AgentSlot, v1::Unavailability>,
    /// Agents whose inverse offers must be recomputed.
    dirty: BTreeSet<AgentSlot>,
}

impl Evacuations {
    pub(crate) fn window(&self, agent: AgentSlot) -> Option<v1::Unavailability> {
        self.windows.get(&agent).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }
}

/// Sets, changes or clears an agent's maintenance window.
pub(crate) fn set_window(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    slot: AgentSlot,
    window: Option<v1::Unavailability>,
) {
    // Outstanding offers carry the old window.
    offers::rescind_agent(allocation, step, slot);
    inverse_offers::rescind_agent(allocation, step, slot, Cause::Maintenance);
    match window {
        Some(window) => allocation.evacuations.windows.insert(slot, window),
        None => allocation.evacuations.windows.remove(&slot),
    };
    mark_dirty(allocation, slot);
}

/// Marks an agent dirty after its tasks changed.
pub(crate) fn mark_dirty(allocation: &mut Allocation, agent: AgentSlot) {
    if allocation.evacuations.windows.contains_key(&agent) {
        allocation.evacuations.dirty.insert(agent);
    }
}

/// Handles the expiry of an inverse offer filter: the framework gets a new inverse offer.
pub(crate) fn on_filter_expired(allocation: &mut Allocation, agent: AgentSlot, framework: FrameworkSlot) {
    inverse_offers::discard(allocation, (agent, framework, Cause::Maintenance));
    mark_dirty(allocation, agent);
}

/// Marks all agents dirty after a framework connected or disconnected.
pub(crate) fn mark_all_dirty(allocation: &mut Allocation) {
    let windows = allocation.evacuations.windows.keys();
    allocation.evacuations.dirty.extend(windows);
}

/// Sends missing inverse offers, and rescinds obsolete ones.
pub(crate) fn update_inverse_offers(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.evacuations.dirty.is_empty() {
        return;
    }
    let mut new_offers: BTreeMap<FrameworkSlot, Vec<v1::InverseOffer>> = BTreeMap::new();
    for agent in std::mem::take(&mut allocation.evacuations.dirty) {
        let Some(window) = allocation.evacuations.window(agent) else {
            continue;
        };
        let tasks = allocation.tasks_on(agent);
        let affected: BTreeSet<FrameworkSlot> = tasks
            .filter(|task| task.holds_resources)
            .map(|task| task.framework)
            .collect();
        for framework in inverse_offers::frameworks_on(allocation, agent, Cause::Maintenance) {
            if !affected.contains(&framework) {
                inverse_offers::rescind(allocation, step, (agent, framework, Cause::Maintenance));
            }
        }
        for framework in affected {
            let key = (agent, framework, Cause::Maintenance);
            let connected = allocation.frameworks[framework].stream().is_some();
            if connected && !inverse_offers::exists(allocation, key) {
                let offer = inverse_offers::create(allocation, step.now, key, window, Vec::new());
                new_offers.entry(framework).or_default().push(offer);
            }
        }
    }
    for (framework, offers) in new_offers {
        send::event(allocation, step, framework, scheduler_events::inverse_offers(offers));
    }
}

pub(crate) fn forget_agent(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    inverse_offers::rescind_agent(allocation, step, agent, Cause::Maintenance);
    allocation.evacuations.windows.remove(&agent);
    allocation.evacuations.dirty.remove(&agent);
}
