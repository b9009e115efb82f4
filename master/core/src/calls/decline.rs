//! DECLINE: offers that a framework does not want, and for how long it wants no such.

use std::time::Duration;

use proffer_proto::{Rejection, v1};

use crate::allocation::offers::{self, OfferLookup};
use crate::allocation::{offer_hoarding, optimistic, revocable};
use crate::calls::LeaderState;
use crate::state::call_error::CallError;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// `Filters.refuse_seconds` where none is given, or a negative one.
const REFUSE_DEFAULT: Duration = Duration::from_secs(5);
/// No refusal lasts longer.
const REFUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A scheduler's DECLINE. An offer that has ended meanwhile is no fault of the caller.
pub(crate) fn decline(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: &v1::scheduler::call::Decline,
) {
    match check_decline(leader, slot, call) {
        Ok((refusal, open)) => {
            step.effects.answer(request, Answer::Accepted);
            // Even who refuses for no time at all is not asked again at once: it would decline again, without end.
            let until = step.now.plus(refusal.max(step.config.decline_pause));
            for number in open {
                if let Some(offer) = offers::take(leader, number) {
                    offers::release(leader, &offer);
                    offer_hoarding::answered(leader, step, number, &offer);
                    revocable::answered(leader, step, offer.framework_role, offer.agent, false);
                    offers::refuse(leader, (offer.framework_role, offer.agent), offer.resources, until);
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
    let refusal = refusal(call.filters.as_ref())?;
    let is_lenient = leader.frameworks[slot].speaks_mesos();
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
            OfferLookup::Unknown => return Err(CallError::NoEffect(unknown(index, id))),
        }
    }
    Ok((refusal, open))
}

/// How long declined resources are not to be offered again.
pub(crate) fn refusal(filters: Option<&v1::Filters>) -> Result<Duration, Rejection> {
    let Some(seconds) = filters.and_then(|filters| filters.refuse_seconds) else {
        return Ok(REFUSE_DEFAULT);
    };
    if seconds.is_nan() {
        return Err(Rejection::new("filters.refuse_seconds", "is NaN", "seconds"));
    }
    if seconds < 0.0 {
        return Ok(REFUSE_DEFAULT);
    }
    Ok(Duration::try_from_secs_f64(seconds).map_or(REFUSE_MAX, |span| span.min(REFUSE_MAX)))
}

/// An offer id that was never given to this framework.
pub(crate) fn unknown(index: usize, id: &v1::OfferId) -> Rejection {
    let problem = format!("is {:?}, which names no offer to this framework", id.value);
    Rejection::new(
        format!("offer_ids[{index}]"),
        problem,
        "the id of an offer from an OFFERS event",
    )
}
