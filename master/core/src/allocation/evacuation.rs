//! Who is asked to leave an agent before its machine goes: everybody who has tasks there, once, and again after a refusal.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1;

use crate::allocation::inverse_offers::{self, About};
use crate::allocation::{Allocation, offers};
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// The agents whose machines will not be available.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leaving {
    /// When they will not be.
    windows: BTreeMap<AgentSlot, v1::Unavailability>,
    /// Agents at which it is not known who has to be asked.
    dirty: BTreeSet<AgentSlot>,
}

impl Leaving {
    /// When an agent will not be available.
    pub(crate) fn window(&self, agent: AgentSlot) -> Option<v1::Unavailability> {
        self.windows.get(&agent).copied()
    }

    /// Whether all agents will be available.
    pub(crate) fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }
}

/// An agent will not be available at another time than before, or will be.
pub(crate) fn plan(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    slot: AgentSlot,
    window: Option<v1::Unavailability>,
) {
    // Offers say when their agent goes; what they said is not true any more.
    offers::rescind_agent(allocation, step, slot);
    inverse_offers::rescind_agent(allocation, step, slot, About::Maintenance);
    match window {
        Some(window) => allocation.leaving.windows.insert(slot, window),
        None => allocation.leaving.windows.remove(&slot),
    };
    touch(allocation, slot);
}

/// Tasks of an agent came or went.
pub(crate) fn touch(allocation: &mut Allocation, agent: AgentSlot) {
    if allocation.leaving.windows.contains_key(&agent) {
        allocation.leaving.dirty.insert(agent);
    }
}

/// A framework is to be asked again.
pub(crate) fn expired(allocation: &mut Allocation, agent: AgentSlot, framework: FrameworkSlot) {
    inverse_offers::forget(allocation, (agent, framework, About::Maintenance));
    touch(allocation, agent);
}

/// Everybody is to be looked at again: a framework's stream ended, or is new.
pub(crate) fn touch_all(allocation: &mut Allocation) {
    let windows = allocation.leaving.windows.keys();
    allocation.leaving.dirty.extend(windows);
}

/// Asks who has not been asked, and takes back what nobody needs to answer any more.
pub(crate) fn review(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.leaving.dirty.is_empty() {
        return;
    }
    let mut made: BTreeMap<FrameworkSlot, Vec<v1::InverseOffer>> = BTreeMap::new();
    for agent in std::mem::take(&mut allocation.leaving.dirty) {
        let Some(window) = allocation.leaving.window(agent) else {
            continue;
        };
        let tasks = allocation.agents[agent]
            .tasks
            .iter()
            .map(|task| &allocation.tasks[*task]);
        let users: BTreeSet<FrameworkSlot> = tasks.filter(|task| task.held).map(|task| task.framework).collect();
        for framework in inverse_offers::asked_on(allocation, agent, About::Maintenance) {
            if !users.contains(&framework) {
                inverse_offers::rescind(allocation, step, (agent, framework, About::Maintenance));
            }
        }
        for framework in users {
            let key = (agent, framework, About::Maintenance);
            let connected = allocation.frameworks[framework].stream().is_some();
            if connected && !inverse_offers::is_asked(allocation, key) {
                let offer = inverse_offers::ask(allocation, step.now, key, window, Vec::new());
                made.entry(framework).or_default().push(offer);
            }
        }
    }
    for (framework, offers) in made {
        send::event(allocation, step, framework, scheduler_events::inverse_offers(offers));
    }
}

/// An agent is removed.
pub(crate) fn forget_agent(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    inverse_offers::rescind_agent(allocation, step, agent, About::Maintenance);
    allocation.leaving.windows.remove(&agent);
    allocation.leaving.dirty.remove(&agent);
}
