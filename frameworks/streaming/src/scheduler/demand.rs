//! The demand of waiting jobs, and the offers that the scheduler holds.
//!
//! Each waiting job is one gang request, for which the master offers all workers at once. Masters before 0.1.3 make
//! only ordinary offers, so the scheduler holds those until they suffice for a whole job.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proffer_sdk::offers::{Placement, filters, offered_request};
use proffer_sdk::proto::demand::AVOIDED_MAX;
use proffer_sdk::proto::v1::{Offer, OfferId};
use proffer_sdk::{Context, Demand};

use super::event_loop::{Message, Streaming};
use super::placement::WorkerRequest;
use super::record::Millis;
use super::worker;

/// The time for which offers are held while a job waits for more. It is below one second, because the masters
/// penalize a framework that holds an offer that long while another framework wants it.
const OFFER_HOLD: Duration = Duration::from_millis(600);
/// The duration of the offer filter when offers are declined after [`OFFER_HOLD`]. It is shorter than the hold, so that
/// declined resources are offered again while later offers are still held. Otherwise the offers of two agents could
/// alternate forever, and a job that needs both agents would never start.
const OFFER_FILTER: Duration = Duration::from_millis(400);
/// Without gang requests, one role at a time gets offers, for this long. Otherwise each would hold a part of the agents.
const TIME_SLICE_MS: Millis = 1_500;

impl Streaming {
    /// Places a request on the held offers. Returns the placements with their offers, which are no longer held.
    pub(super) fn try_place(&mut self, request: &WorkerRequest) -> Option<(Vec<Placement>, Vec<OfferId>)> {
        let now = self.now();
        let search = self.searches.entry(request.id.clone()).or_default();
        let placements = search.place(now, request, &self.avoidance, &self.held_offers)?;
        let is_used = |offer: &Offer| {
            placements
                .iter()
                .any(|placement| placement.offer_ids.contains(&offer.id))
        };
        let offers = self.take_offers(is_used);
        Some((placements, offers))
    }

    /// Declares the requests that could not be placed, the most urgent first, and declines the offers that cannot help.
    pub(super) fn declare_demand(&mut self, context: &mut Context<Message>, mut requests: Vec<WorkerRequest>) {
        self.searches
            .retain(|id, _| requests.iter().any(|request| request.id == *id));
        if !context.has_dedicated_offers() && !requests.is_empty() {
            let roles = Vec::from_iter(BTreeSet::from_iter(requests.iter().map(|request| request.role.clone())));
            let role = &roles[(self.now() / TIME_SLICE_MS % roles.len() as Millis) as usize];
            requests.retain(|request| request.role == *role);
        }
        let mut demand = self.workloads();
        // The requests whose dedicated offers may still be used.
        let mut promising = BTreeSet::new();
        // The roles that collect ordinary offers.
        let mut collecting = BTreeSet::new();
        for request in &requests {
            let search = &self.searches[&request.id];
            let mut options = search.options(request);
            let mut offers = self.held_offers.iter();
            if !offers
                .any(|offer| offered_request(offer) == Some(&request.id) && options.avoid.contains(&offer.agent_id))
            {
                promising.extend(request.names());
            }
            let avoids_too_many = options.avoid.len() > AVOIDED_MAX;
            if avoids_too_many || search.awaits_more() || !context.has_dedicated_offers() {
                collecting.insert(request.role.as_str());
            }
            if avoids_too_many {
                demand.any_offers(&request.role);
                continue;
            }
            demand.add_with(&request.role, &request.shape, request.least as u32, options.clone());
            if search.awaits_more() {
                (options.id, options.gang, options.spread) = (None, false, false);
                demand.add_with(
                    &request.role,
                    &request.shape,
                    (request.most - request.least) as u32,
                    options,
                );
            }
        }
        context.set_demand(demand);
        let is_useless = |offer: &Offer| match offered_request(offer) {
            Some(id) => !promising.contains(id),
            None => !offer
                .allocation_info
                .iter()
                .any(|info| collecting.contains(info.role())),
        };
        let useless = self.take_offers(is_useless);
        if !useless.is_empty() {
            // The default filter. Dedicated offers ignore it, and new demand clears it.
            context.decline(useless, None);
        }
        if self.offers_held_since.elapsed() >= OFFER_HOLD {
            decline(context, self.take_offers(|_| true), OFFER_FILTER);
            self.offers_held_since = Instant::now();
        }
    }

    /// Declares the jobs that have not ended, so that each attempt gets the resources of the one before. A changed job
    /// also keeps those of its last working version, until the new one is proven.
    fn workloads(&self) -> Demand {
        let mut demand = Demand::new();
        for (name, job) in self.jobs.iter().filter(|(_, job)| !job.has_ended()) {
            let desired = (job.record().spec(), job.options(), job.record().workers);
            let fallback = job.rollout().fallback();
            let fallback = fallback.map(|fallback| (&fallback.spec, &fallback.options, fallback.workers));
            for (spec, options, workers) in [desired].into_iter().chain(fallback) {
                let shape = worker::shape(spec, options, &self.config.role);
                demand.keep(spec.role_or(&self.config.role), name, &shape, workers as u32);
            }
        }
        demand
    }

    /// Removes the selected offers from the held ones, and returns their ids.
    fn take_offers(&mut self, selects: impl Fn(&Offer) -> bool) -> Vec<OfferId> {
        let taken = self.held_offers.extract_if(.., |offer| selects(offer));
        taken.map(|offer| offer.id).collect()
    }
}

pub(super) fn decline(context: &mut Context<Message>, offers: Vec<OfferId>, filter: Duration) {
    if !offers.is_empty() {
        context.decline(offers, Some(filters(filter)));
    }
}
