//! Revocable offers that wait for a regular offer of their agent.
//!
//! The master offers an agent's revocable and regular resources separately, and filters each on its own timer. A worker
//! may need both, such as revocable CPUs and a regular port. So the pool holds a revocable offer briefly, and revives
//! offers to get the regular one again.

use std::time::{Duration, Instant};

use proffer_proto::v1::{Offer, OfferId};
use proffer_sdk::{Context, Offers};

/// The time for which an offer is held. Even if the offer is declined one timer tick late, it stays within the masters'
/// timeout for offers that other frameworks need.
const HOLD_DURATION: Duration = Duration::from_millis(600);

#[derive(Debug, Default)]
pub(crate) struct HeldOffers {
    /// Each offer with its expiry.
    offers: Vec<(Offer, Instant)>,
}

impl HeldOffers {
    /// Takes the revocable offers out of a batch. Returns true if there were any.
    pub(crate) fn take_revocable(&mut self, batch: &mut Offers) -> bool {
        let is_revocable = |offer: &&Offer| offer.resources.iter().any(|resource| resource.revocable.is_some());
        let ids: Vec<OfferId> = batch
            .iter()
            .filter(is_revocable)
            .map(|offer| offer.id.clone())
            .collect();
        let expiry = Instant::now() + HOLD_DURATION;
        self.offers
            .extend(ids.iter().filter_map(|id| Some((batch.take(id)?, expiry))));
        !ids.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Offer> {
        self.offers.iter().map(|(offer, _)| offer)
    }

    /// Forgets offers that were used or rescinded.
    pub(crate) fn remove(&mut self, ids: &[OfferId]) {
        self.offers.retain(|(offer, _)| !ids.contains(&offer.id));
    }

    /// Declines the expired offers, or all offers if no worker is waiting for resources.
    pub(crate) fn release<M>(&mut self, context: &mut Context<M>, has_waiting: bool) {
        let now = Instant::now();
        let released = self.offers.extract_if(.., |(_, expiry)| !has_waiting || now >= *expiry);
        let ids: Vec<OfferId> = released.map(|(offer, _)| offer.id).collect();
        if !ids.is_empty() {
            context.decline(ids, None);
        }
    }
}
