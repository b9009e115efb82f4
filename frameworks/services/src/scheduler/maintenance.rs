//! Agent maintenance: instances are replaced elsewhere before an agent is released.
//!
//! An inverse offer announces a maintenance window. Until shortly before the window, the scheduler declines the inverse
//! offer, with a filter that expires when the instances must begin to move. The scheduler accepts the inverse offer
//! once all instances on the agent are being killed.
//!
//! When an operator drains an agent, the agent itself kills its tasks. At the first status update about such a kill,
//! the scheduler starts replacing all instances on that agent. The exception is a service with the `members` field,
//! whose instances (*members*) form one replicated system. The agent kills no member. The scheduler detects the
//! drain by polling the masters, and stops the members one at a time.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::{InverseOffer, Offer, OfferId, Unavailability};
use proffer_sdk::Context;

use super::{Message, Services};
use crate::catalogue::Catalogue;
use crate::plan::{Input, Millis};

/// The lead time before maintenance at which instances begin to move.
const DRAIN_LEAD: Millis = 10 * 60_000;

/// The lead time before maintenance from which new instances prefer other agents.
const AVOID_LEAD: Millis = 60 * 60_000;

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
        let now = self.clock.now();
        is_available_for(offer, now, AVOID_LEAD) && !self.plan.is_suspect(now, &offer.agent_id.value)
    }
}

/// The agent id and the task id of each member.
pub(super) fn member_tasks(catalogue: &Catalogue) -> Vec<(String, String)> {
    let ordered = (catalogue.services.values()).filter(|service| service.spec.members.is_some());
    let members = ordered.flat_map(|service| &service.instances);
    let tasks = members.filter_map(|member| member.agent_id.clone().zip(member.task_id.clone()));
    tasks.collect()
}

/// The tasks among `members` whose agents are drained. `members` must have been read before `agents` was fetched, so
/// that a stale response cannot name a task that was launched after a reactivation.
pub(super) fn drained_tasks(members: Vec<(String, String)>, agents: &GetAgents) -> BTreeSet<String> {
    let drained = agents.agents.iter().filter(|agent| agent.drain_info.is_some());
    let drained: BTreeSet<&str> = (drained.filter_map(|agent| agent.agent_info.id.as_ref()))
        .map(|id| id.as_str())
        .collect();
    let tasks = members
        .into_iter()
        .filter(|(agent, _)| drained.contains(agent.as_str()));
    tasks.map(|(_, task_id)| task_id).collect()
}

/// Returns true if the agent has no maintenance within `lead_time`.
fn is_available_for(offer: &Offer, now: Millis, lead_time: Millis) -> bool {
    let start = offer.unavailability.as_ref().map(window_start);
    start.is_none_or(|start| start > now.saturating_add(lead_time))
}

/// The start of a maintenance window.
fn window_start(unavailability: &Unavailability) -> Millis {
    Millis::try_from(unavailability.start.nanoseconds / 1_000_000).unwrap_or_default()
}
