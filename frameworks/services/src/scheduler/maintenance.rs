//! Agent maintenance: instances are replaced elsewhere before an agent is released.
//!
//! An inverse offer announces a maintenance window. Until shortly before the window, the scheduler declines the inverse
//! offer, with a filter that expires when the instances must begin to move. The scheduler accepts the inverse offer
//! once all instances on the agent are being killed.
//!
//! A drain leaves it to the scheduler to stop the instances, except per-agent instances and those with persistent
//! volumes that are not members. The scheduler detects the drain by polling the masters. It then replaces instances as
//! for maintenance, and stops members one at a time. The masters kill those that remain at the drain's deadline.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::{InverseOffer, Offer, OfferId, TaskStatus, Unavailability};
use proffer_sdk::Context;
use proffer_sdk::agent_avoidance::is_maintenance_due;

use super::{Message, Services, task_updates};
use crate::catalogue::Catalogue;
use crate::plan::{Input, InstanceId, Millis};

/// The lead time before maintenance at which instances begin to move.
pub(crate) const DRAIN_LEAD: Millis = 10 * 60_000;

/// The lead time before maintenance from which new instances prefer other agents.
const AVOID_LEAD: Millis = 60 * 60_000;

/// The order in which agents are used for instances without persistent volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preference {
    Preferred,
    /// The agent's maintenance begins within [`AVOID_LEAD`].
    Fallback,
    /// Instances have to leave the agent already, or it was recently unresponsive. It is used only to reach the desired
    /// number of instances, so a replacement for a running instance never starts there.
    LastResort,
}

/// The unanswered inverse offers, by agent.
pub(super) type InverseOffers = HashMap<String, Vec<OfferId>>;

impl Services {
    pub(super) fn handle_inverse_offers(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        for offer in offers {
            let Some(agent_id) = offer.agent_id.map(|id| id.value) else {
                continue;
            };
            let time_until_start = window_start(&offer.unavailability).saturating_sub(self.clock.now());
            if time_until_start > DRAIN_LEAD {
                let delay = Duration::from_millis(time_until_start - DRAIN_LEAD);
                tracing::info!(
                    agent_id,
                    seconds = delay.as_secs_f64(),
                    "agent has scheduled maintenance; moving its instances later"
                );
                context.decline_inverse_offers(vec![offer.id], delay);
                continue;
            }
            tracing::info!(agent_id, "agent has scheduled maintenance; moving its instances");
            self.inverse_offers.entry(agent_id.clone()).or_default().push(offer.id);
            self.step(context, Input::Drain(agent_id));
        }
    }

    /// The agent, if a drain has killed an instance that the scheduler would have stopped itself. The deadline has then
    /// passed, or the task is from an older release, so the agent's other instances are being killed too.
    pub(super) fn overdue_drain(&self, status: &TaskStatus) -> Option<String> {
        let agent_id = status.agent_id.as_ref().filter(|_| task_updates::is_draining(status))?;
        let (instance, _) = InstanceId::from_group_task_id(&status.task_id.value)?;
        let service = self.plan.services().get(&instance.service)?;
        service.spec.has_ordered_drain().then(|| agent_id.value.clone())
    }

    /// Stops moving instances away from an agent if its offer shows no imminent maintenance.
    pub(super) fn undrain_offered_agents(&mut self, context: &mut Context<Message>, offers: &[Offer]) {
        if self.plan.draining().is_empty() {
            return;
        }
        let now = self.clock.now();
        let available = offers.iter().filter(|offer| is_available_for(offer, now, DRAIN_LEAD));
        let available: Vec<String> = available.map(|offer| offer.agent_id.value.clone()).collect();
        for agent_id in available {
            self.inverse_offers.remove(&agent_id);
            self.step(context, Input::Undrain(agent_id));
        }
    }

    /// Accepts the inverse offers of agents that have no instances left.
    pub(super) fn release_drained_agents(&mut self, context: &mut Context<Message>) {
        if self.inverse_offers.is_empty() {
            return;
        }
        let drained: Vec<String> = self
            .inverse_offers
            .keys()
            .filter(|agent| !self.plan.uses(agent))
            .cloned()
            .collect();
        for agent_id in drained {
            tracing::info!(agent_id, "releasing agent for maintenance");
            let inverse_offer_ids = self.inverse_offers.remove(&agent_id).unwrap_or_default();
            context.accept_inverse_offers(inverse_offer_ids);
        }
    }

    /// Returns true if the agent has no upcoming maintenance and was not recently unresponsive.
    pub(super) fn is_preferred(&self, offer: &Offer) -> bool {
        self.preference(offer) == Preference::Preferred
    }

    pub(super) fn preference(&self, offer: &Offer) -> Preference {
        let now = self.clock.now();
        if !is_available_for(offer, now, DRAIN_LEAD) || self.plan.is_suspect(now, &offer.agent_id.value) {
            Preference::LastResort
        } else if !is_available_for(offer, now, AVOID_LEAD) {
            Preference::Fallback
        } else {
            Preference::Preferred
        }
    }
}

/// The ids of the agents that are drained, or being drained.
pub(super) fn drained_agents(agents: &GetAgents) -> BTreeSet<String> {
    let drained = agents.agents.iter().filter(|agent| agent.drain_info.is_some());
    let ids = drained.filter_map(|agent| agent.agent_info.id.as_ref());
    ids.map(|id| id.value.clone()).collect()
}

/// The agent id and the task id of each instance on these agents that a drain leaves to the scheduler.
pub(super) fn ordered_tasks(catalogue: &Catalogue, agents: &BTreeSet<String>) -> Vec<(String, String)> {
    let services = catalogue.services.values().take_while(|_| !agents.is_empty());
    let ordered = services.filter(|service| service.spec.has_ordered_drain());
    let instances = ordered.flat_map(|service| &service.instances);
    let there = instances.filter(|instance| instance.agent_id.as_ref().is_some_and(|id| agents.contains(id)));
    let tasks = there.filter_map(|instance| instance.agent_id.clone().zip(instance.task_id.clone()));
    tasks.collect()
}

/// Returns true if the agent has no maintenance within `lead_time`.
fn is_available_for(offer: &Offer, now: Millis, lead_time: Millis) -> bool {
    // The master asks for the agent until the schedule changes, even if the announced duration is over.
    let window = offer.unavailability.map(|window| Unavailability {
        duration: None,
        ..window
    });
    !window.is_some_and(|window| is_maintenance_due(&window, now, Duration::from_millis(lead_time)))
}

/// The start of a maintenance window.
fn window_start(unavailability: &Unavailability) -> Millis {
    Millis::try_from(unavailability.start.nanoseconds / 1_000_000).unwrap_or_default()
}
