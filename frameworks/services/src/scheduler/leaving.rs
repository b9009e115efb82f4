//! Agents that are going to be taken away: what is there is replaced elsewhere first, and only then given up.
//!
//! An inverse offer asks for what runs on an agent of a machine that is going to be maintained. Until shortly before that it is declined,
//! so that the machine is of use meanwhile, and the master asks again in time. Then it is accepted when what is left of ours there was
//! told to end. One whose agent is drained ends its tasks itself: their replacements come as soon as that is heard.

use std::collections::HashMap;

use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::v1::{Filters, InverseOffer, Offer, OfferId, Unavailability};
use proffer_sdk::Context;

use super::{Message, Services};
use crate::plan::{Input, Millis};

/// So long before a machine is maintained its instances begin to leave it.
const LEAD: Millis = 10 * 60_000;

/// So long before new instances go elsewhere while there is a choice.
const AVOID: Millis = 60 * 60_000;

/// The inverse offers that were not answered yet, by agent.
pub(super) type Asked = HashMap<String, Vec<OfferId>>;

impl Services {
    /// Agents are asked back.
    pub(super) fn asked_back(&mut self, context: &mut Context<Message>, offers: Vec<InverseOffer>) {
        for offer in offers {
            let Some(agent_id) = offer.agent_id.map(|id| id.value) else {
                continue;
            };
            let left = begins(&offer.unavailability).saturating_sub(self.clock.now());
            if left > LEAD {
                let seconds = (left - LEAD) as f64 / 1_000.0;
                tracing::info!(agent_id, seconds, "agent is asked back, and left later");
                decline(context, offer.id, seconds);
                continue;
            }
            tracing::info!(agent_id, "agent is asked back");
            self.asked.entry(agent_id.clone()).or_default().push(offer.id);
            self.step(context, Input::Drain(agent_id));
        }
    }

    /// An agent that is offered without a word of maintenance in the near future stays.
    pub(super) fn look_who_stays(&mut self, context: &mut Context<Message>, offers: &[Offer]) {
        if self.plan.leaving().is_empty() {
            return;
        }
        let now = self.clock.now();
        let staying = offers.iter().filter(|offer| is_there_for(offer, now, LEAD));
        let staying: Vec<String> = staying.map(|offer| offer.agent_id.value.clone()).collect();
        for agent_id in staying {
            self.asked.remove(&agent_id);
            self.step(context, Input::Undrain(agent_id));
        }
    }

    /// Gives back the agents on which nothing is to stay.
    pub(super) fn give_back(&mut self, context: &mut Context<Message>) {
        if self.asked.is_empty() {
            return;
        }
        let left: Vec<String> = self
            .asked
            .keys()
            .filter(|agent| !self.plan.uses(agent))
            .cloned()
            .collect();
        for agent_id in left {
            tracing::info!(agent_id, "agent is left");
            let inverse_offer_ids = self.asked.remove(&agent_id).unwrap_or_default();
            context.submit(Call {
                r#type: Some(call::Type::AcceptInverseOffers.into()),
                accept_inverse_offers: Some(call::AcceptInverseOffers {
                    inverse_offer_ids,
                    filters: None,
                }),
                ..Call::default()
            });
        }
    }

    /// Whether new instances may go to what is offered while there is a choice.
    pub(super) fn stays(&self, offer: &Offer) -> bool {
        let now = self.clock.now();
        is_there_for(offer, now, AVOID) && !self.plan.is_suspect(now, &offer.agent_id.value)
    }
}

/// Has the master ask again after a time.
fn decline(context: &mut Context<Message>, inverse_offer: OfferId, seconds: f64) {
    context.submit(Call {
        r#type: Some(call::Type::DeclineInverseOffers.into()),
        decline_inverse_offers: Some(call::DeclineInverseOffers {
            inverse_offer_ids: vec![inverse_offer],
            filters: Some(Filters {
                refuse_seconds: Some(seconds),
            }),
        }),
        ..Call::default()
    });
}

/// Whether an agent is not taken away for so long.
fn is_there_for(offer: &Offer, now: Millis, time: Millis) -> bool {
    let begins = offer.unavailability.as_ref().map(begins);
    begins.is_none_or(|begins| begins > now.saturating_add(time))
}

/// When a machine becomes unavailable.
fn begins(unavailability: &Unavailability) -> Millis {
    Millis::try_from(unavailability.start.nanoseconds / 1_000_000).unwrap_or_default()
}
