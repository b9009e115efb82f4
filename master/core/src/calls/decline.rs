//! DECLINE: a scheduler returns offers. An *offer filter* then keeps those resources from being offered to it for a
//! while.

use std::time::Duration;

use proffer_proto::{Rejection, v1};

use crate::allocation::offers::{self, OfferLookup};
use crate::allocation::{optimistic, revocable};
use crate::calls::LeaderState;
use crate::state::call_error::CallError;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// The default for a missing or negative `Filters.refuse_seconds`.
const FILTER_DURATION_DEFAULT: Duration = Duration::from_secs(5);
const FILTER_DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Handles DECLINE. An offer that has already ended is not an error.
pub(crate) fn decline(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: &v1::scheduler::call::Decline,
) {
    match check_decline(leader, slot, call) {
        Ok((filter_duration, open)) => {
            step.effects.answer(request, Answer::Accepted);
            // Apply a minimum duration even if `refuse_seconds` is zero, to prevent a busy loop of offers and declines.
            let until = step.now.plus(filter_duration.max(step.config.filter_duration_min));
            let is_used = false;
            for number in open {
                if let Some(offer) = offers::take(leader, number) {
                    offers::release_answered(leader, step, number, &offer);
                    revocable::on_answered(leader, step, offer.framework_role, offer.agent, is_used);
                    offers::add_filter(leader, (offer.framework_role, offer.agent), offer.resources, until);
                }
            }
            for id in &call.offer_ids {
                optimistic::decline(leader, slot, id, until);
            }
        }
        Err(error) => step.effects.answer(request, error.within("decline").into()),
    }
}

fn check_decline(
    leader: &LeaderState,
    slot: FrameworkSlot,
    call: &v1::scheduler::call::Decline,
) -> Result<(Duration, Vec<OfferNumber>), CallError> {
    let filter_duration = filter_duration(call.filters.as_ref())?;
    let is_lenient = leader.frameworks[slot].uses_mesos_api();
    if call.offer_ids.is_empty() {
        let rejection = Rejection::new("offer_ids", "is empty", "the ids of one or more offers");
        return Err(CallError::NoEffect(rejection));
    }
    let mut open = Vec::new();
    for (index, id) in call.offer_ids.iter().enumerate() {
        match offers::find(leader, slot, id) {
            OfferLookup::Open(number) => open.push(number),
            OfferLookup::Stale => {}
            OfferLookup::Unknown if is_lenient => {}
            OfferLookup::Unknown => return Err(CallError::NoEffect(unknown_offer(index, id))),
        }
    }
    Ok((filter_duration, open))
}

/// Returns how long declined resources are filtered.
pub(crate) fn filter_duration(filters: Option<&v1::Filters>) -> Result<Duration, Rejection> {
    let Some(seconds) = filters.and_then(|filters| filters.refuse_seconds) else {
        return Ok(FILTER_DURATION_DEFAULT);
    };
    if seconds.is_nan() {
        return Err(Rejection::new("filters.refuse_seconds", "is NaN", "seconds"));
    }
    if seconds < 0.0 {
        return Ok(FILTER_DURATION_DEFAULT);
    }
    Ok(Duration::try_from_secs_f64(seconds).map_or(FILTER_DURATION_MAX, |span| span.min(FILTER_DURATION_MAX)))
}

/// Returns the rejection for an id that was never offered to this framework.
pub(crate) fn unknown_offer(index: usize, id: &v1::OfferId) -> Rejection {
    let problem = format!("is {:?}, which is not an offer to this framework", id.value);
    Rejection::new(
        format!("offer_ids[{index}]"),
        problem,
        "the id of an offer from an OFFERS event",
    )
}
