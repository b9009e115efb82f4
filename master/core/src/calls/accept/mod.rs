//! ACCEPT: launches tasks and applies operations on offers. Unused resources count as declined.
//!
//! A malformed call is rejected as a whole and changes nothing. The operations of a well-formed call run in order, each
//! on the resources that the previous one left. Tasks are independent: an invalid one gets TASK_ERROR, and the others
//! are launched. A task group is launched atomically.
//!
//! An operation that changes reservations or volumes (a *conversion*) must be committed to the registry before the next
//! operation runs. Until then, the remaining offered resources are withheld from other offers. For an ACCEPT with a
//! gang, see [`crate::allocation::waiting::gangs`].

mod executor;
mod gang;
mod health_checks;
mod launcher;
mod private_ports;
mod size_limits;
mod task_bounds;
pub(crate) mod validate;

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::rejection::shorten;
use proffer_proto::resources::Resources;
use proffer_proto::v1::OperationState;
use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::v1::scheduler::call::Accept;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::{Rejection, ids};

use crate::allocation::launch::Launcher;
use crate::allocation::offers::{self, OfferLookup};
use crate::allocation::{optimistic, revocable};
use crate::calls::{LeaderState, decline, operations};
use crate::cluster::operation_status;
use crate::cluster::pending_accept::{self, PendingAccept};
use crate::state::call_error::CallError;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

const OPERATIONS: &str = "LAUNCH, LAUNCH_GROUP, RESERVE, UNRESERVE, CREATE, DESTROY, GROW_VOLUME or SHRINK_VOLUME";

struct ValidatedAccept {
    filter_duration: Duration,
    offers: Vec<OfferNumber>,
    /// The error message if one of the offers is no longer valid. In that case nothing is launched.
    stale: Option<String>,
}

pub(crate) fn accept(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    mut call: Accept,
) {
    if let Err(rejection) = size_limits::check_accept(leader, step, slot, &mut call) {
        return step.effects.answer(request, Answer::Rejected(rejection));
    }
    // An optimistic offer shares its resources with other frameworks. Each one in this call is first replaced by an
    // exclusive offer, unless another framework has taken its resources.
    let converted_offers = optimistic::convert_copies(leader, step, slot, &mut call);
    if let Some(gang) = call.gang.take() {
        return gang::accept(leader, step, slot, request, &call, &gang, converted_offers);
    }
    if leader.frameworks[slot].uses_mesos_api() {
        drop_malformed(leader, step, slot, &mut call.operations);
    }
    let checked = match check(leader, slot, &call) {
        Ok(checked) => checked,
        Err(error) => {
            offers::release_all(leader, converted_offers);
            return step.effects.answer(request, error.within("accept").into());
        }
    };
    step.effects.answer(request, Answer::Accepted);
    let accepted = offers::consume_accepted(leader, step, &checked.offers);
    if let Some(stale) = checked.stale {
        let conflict = optimistic::has_lost(leader, slot, &call.offer_ids);
        let (reason, stale) = if conflict {
            let message = format!("{stale}: another framework accepted these resources first");
            (Reason::OfferConflict, message)
        } else {
            (Reason::InvalidOffers, stale)
        };
        pending_accept::drop_tasks(leader, step, slot, &call.operations, reason, &stale);
        for operation in &call.operations {
            let state = OperationState::OperationDropped;
            operation_status::report_not_applied(leader, step, slot, None, operation, state, stale.clone());
        }
        let until = step.now.plus(checked.filter_duration);
        // If another framework accepted the same optimistic offer first, add no offer filter, so that this framework is
        // offered the remaining resources immediately.
        for offer in accepted.into_iter().filter(|_| !conflict) {
            offers::add_filter(leader, (offer.framework_role, offer.agent), offer.resources, until);
        }
        return;
    }
    let Some(first) = accepted.first() else { return };
    let remaining: Resources = accepted.iter().map(|offer| &offer.resources).sum();
    let has_conversions = call.operations.iter().any(operations::is_conversion);
    let offered = has_conversions.then(|| remaining.clone());
    let dedications = accepted.iter().filter_map(|offer| offer.dedication.as_ref());
    let launcher = Launcher {
        backfill: first.backfill.map(|backfill| (backfill, step.now)),
        dedication: dedications.max_by_key(|dedication| dedication.is_lent).cloned(),
        is_counted: has_conversions,
        ..Launcher::new(leader, slot, first.agent, first.framework_role, remaining)
    };
    // A REQUEST that arrives while the call waits for a commit no longer includes these tasks.
    for info in call
        .operations
        .iter()
        .filter(|_| has_conversions)
        .flat_map(pending_accept::tasks_of)
    {
        launcher.count(leader, info, &Resources::from_wire(&info.resources).unwrap_or_default());
    }
    let pending_accept = PendingAccept {
        launcher,
        filter_duration: checked.filter_duration,
        operations: call.operations.into_iter().enumerate().collect(),
        offered,
    };
    resume(leader, step, Box::new(pending_accept));
}

/// Runs the remaining operations of an ACCEPT, until all are done or one must wait for a commit. The offered resources
/// must already be back among the agent's free resources; each launch then takes its part.
pub(crate) fn resume(leader: &mut LeaderState, step: &mut Step<'_>, mut pending_accept: Box<PendingAccept>) {
    if leader.agents[pending_accept.launcher.agent].connection().is_none() {
        return pending_accept::abandon(leader, step, &pending_accept, pending_accept::AGENT_DISCONNECTED);
    }
    while let Some((index, operation)) = pending_accept.operations.pop_front() {
        if operations::is_conversion(&operation) {
            pending_accept.operations.push_front((index, operation));
            match operations::propose_conversions(leader, step, pending_accept) {
                Some(resumed) => pending_accept = resumed,
                None => return,
            }
        } else if let Some(launch) = operation.launch {
            pending_accept.launcher.launch(leader, step, index, launch);
        } else if let Some(group) = operation.launch_group {
            pending_accept.launcher.launch_group(leader, step, index, *group);
        }
    }
    let PendingAccept {
        launcher,
        filter_duration,
        offered,
        ..
    } = *pending_accept;
    revocable::on_answered(leader, step, launcher.framework_role, launcher.agent, launcher.launched);
    // Launching nothing is a decline, so the minimum filter applies.
    let filter_duration = if launcher.launched {
        filter_duration
    } else {
        filter_duration.max(step.config.filter_duration_min)
    };
    let remaining = match &offered {
        Some(offered) => launcher.remaining.common(offered),
        None => launcher.remaining,
    };
    if !remaining.is_empty() && !filter_duration.is_zero() {
        let until = step.now.plus(filter_duration);
        offers::add_filter(leader, (launcher.framework_role, launcher.agent), remaining, until);
    }
}

/// Drops malformed operations individually, as Mesos does, and keeps the others.
fn drop_malformed(leader: &LeaderState, step: &mut Step<'_>, slot: FrameworkSlot, operations: &mut Vec<Operation>) {
    let mut index = 0;
    operations.retain(|operation| {
        let checked = check_operation(operation);
        let field = format!("accept.operations[{index}]");
        index += 1;
        let Err(rejection) = checked else { return true };
        let message = rejection.within(field).to_string();
        let reason = Reason::TaskInvalid;
        pending_accept::drop_tasks(leader, step, slot, std::slice::from_ref(operation), reason, &message);
        let state = OperationState::OperationError;
        operation_status::report_not_applied(leader, step, slot, None, operation, state, message);
        false
    });
}

fn check(leader: &LeaderState, slot: FrameworkSlot, call: &Accept) -> Result<ValidatedAccept, CallError> {
    let filter_duration = decline::filter_duration(call.filters.as_ref())?;
    for (index, operation) in call.operations.iter().enumerate() {
        check_operation(operation).map_err(|rejection| rejection.at(index).within("operations"))?;
    }
    match find_offers(leader, slot, call) {
        Ok((offers, stale)) => Ok(ValidatedAccept {
            filter_duration,
            offers,
            stale,
        }),
        // As in Mesos, the tasks get a status update and the offers are freed.
        Err(rejection) if leader.frameworks[slot].uses_mesos_api() => Ok(ValidatedAccept {
            filter_duration: Duration::ZERO,
            offers: open_offers(leader, slot, call),
            stale: Some(rejection.within("accept").to_string()),
        }),
        Err(rejection) => Err(CallError::NoEffect(rejection)),
    }
}

/// Returns the outstanding offers among those named, without duplicates.
fn open_offers(leader: &LeaderState, slot: FrameworkSlot, call: &Accept) -> Vec<OfferNumber> {
    let found = call.offer_ids.iter().map(|id| offers::find(leader, slot, id));
    let open: BTreeSet<OfferNumber> = found
        .filter_map(|found| match found {
            OfferLookup::Open(number) => Some(number),
            OfferLookup::Stale | OfferLookup::Unknown => None,
        })
        .collect();
    open.into_iter().collect()
}

/// Returns the offers of an ACCEPT, which must be compatible, and a message about the first invalid one, if any.
fn find_offers(
    leader: &LeaderState,
    slot: FrameworkSlot,
    call: &Accept,
) -> Result<(Vec<OfferNumber>, Option<String>), Rejection> {
    if call.offer_ids.is_empty() {
        return Err(Rejection::new("offer_ids", "is empty", "the ids of one or more offers"));
    }
    let tasks = call
        .operations
        .iter()
        .map(|operation| pending_accept::tasks_of(operation).len())
        .sum::<usize>();
    let conversions = call.operations.iter().any(operations::is_conversion);
    let mut open = Vec::new();
    let mut stale = None;
    for (index, id) in call.offer_ids.iter().enumerate() {
        match offers::find(leader, slot, id) {
            OfferLookup::Open(number) if open.contains(&number) => {
                let problem = format!("is a duplicate of {:?}", id.value);
                return Err(Rejection::new(
                    format!("offer_ids[{index}]"),
                    problem,
                    "each offer once",
                ));
            }
            OfferLookup::Open(number) => open.push(number),
            OfferLookup::Unknown if tasks == 0 && !conversions => return Err(decline::unknown_offer(index, id)),
            OfferLookup::Stale | OfferLookup::Unknown => {
                stale.get_or_insert_with(|| {
                    // Shortened because every task's update repeats it.
                    let id = shorten(format!("{:?}", id.value));
                    format!("`accept.offer_ids[{index}]` is {id}, which is not an outstanding offer")
                });
            }
        }
    }
    for (index, number) in open.iter().enumerate() {
        let (first, offer) = (&leader.offers[&open[0]], &leader.offers[number]);
        if first.agent != offer.agent || first.framework_role != offer.framework_role {
            let field = format!("offer_ids[{index}]");
            let problem = "is for a different agent or role than the first offer";
            return Err(Rejection::new(field, problem, "offers of one agent to one role"));
        }
        if first.backfill != offer.backfill {
            let field = format!("offer_ids[{index}]");
            let problem =
                "differs from the first offer: only one is a backfill offer, or they have different end times";
            return Err(Rejection::new(
                field,
                problem,
                "only regular offers, or only backfill offers with one `lent_until`",
            ));
        }
    }
    let mut offers = open.iter().map(|number| &leader.offers[number]);
    let is_backfill = offers.any(|offer| {
        offer.backfill.is_some() || offer.dedication.as_ref().is_some_and(|dedication| dedication.is_lent)
    });
    let is_launch = |operation: &Operation| operation.launch.is_some();
    if let Some(index) = call
        .operations
        .iter()
        .position(|operation| is_backfill && !is_launch(operation))
    {
        let problem = "is not LAUNCH, the only operation allowed on a backfill offer";
        return Err(Rejection::new(format!("operations[{index}].type"), problem, "LAUNCH"));
    }
    Ok((open, stale))
}

fn check_operation(operation: &Operation) -> Result<(), Rejection> {
    use operation::Type;
    let Some(kind) = operation.r#type else {
        return Err(Rejection::missing("type"));
    };
    match Type::try_from(kind) {
        Ok(Type::Launch) if operation.launch.is_none() => Err(Rejection::missing("launch")),
        Ok(Type::LaunchGroup) if operation.launch_group.is_none() => Err(Rejection::missing("launch_group")),
        Ok(launch @ (Type::Launch | Type::LaunchGroup)) if operation.id.is_some() => {
            let problem = format!("is set for {}", launch.as_str_name());
            Err(Rejection::new(
                "id",
                problem,
                "no id: a launch is reported by task status updates",
            ))
        }
        Ok(Type::Launch) => Ok(()),
        Ok(Type::LaunchGroup) if pending_accept::tasks_of(operation).is_empty() => {
            let field = "launch_group.task_group.tasks";
            Err(Rejection::new(field, "is empty", "one or more tasks"))
        }
        Ok(Type::LaunchGroup) => Ok(()),
        Ok(Type::Unknown) | Err(_) => {
            let problem = format!("is {kind}, which is not an operation type");
            Err(Rejection::new("type", problem, OPERATIONS))
        }
        Ok(Type::Reserve) if operation.reserve.is_none() => Err(Rejection::missing("reserve")),
        Ok(Type::Unreserve) if operation.unreserve.is_none() => Err(Rejection::missing("unreserve")),
        Ok(Type::Create) if operation.create.is_none() => Err(Rejection::missing("create")),
        Ok(Type::Destroy) if operation.destroy.is_none() => Err(Rejection::missing("destroy")),
        Ok(Type::GrowVolume) if operation.grow_volume.is_none() => Err(Rejection::missing("grow_volume")),
        Ok(Type::ShrinkVolume) if operation.shrink_volume.is_none() => Err(Rejection::missing("shrink_volume")),
        Ok(_) if operations::is_conversion(operation) => match &operation.id {
            Some(id) => ids::check_chosen(&id.value, "id.value"),
            None => Ok(()),
        },
        Ok(other) => {
            let problem = format!("is {}, which is not supported", other.as_str_name());
            Err(Rejection::new("type", problem, OPERATIONS))
        }
    }
}
