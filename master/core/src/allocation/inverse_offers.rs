//! Inverse offers: requests to a framework to release resources on one agent. For maintenance it must release all of
//! its resources, and for preemption only the revocable ones.
//!
//! There is at most one inverse offer per agent, framework and cause. It ends when it is answered. It is rescinded when
//! the cause disappears or the framework has no tasks left on the agent, and dropped silently when the framework
//! disconnects.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::v1;
use proffer_proto::v1::allocator::InverseOfferStatus;
use proffer_proto::v1::allocator::inverse_offer_status::Status;

use crate::allocation::Allocation;
use crate::state::call_error::CallError;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The agent has a maintenance window.
    Maintenance,
    /// Revocable resources are being preempted.
    Preemption,
}

/// Identifies an inverse offer. Only one exists per key at a time.
pub(crate) type Key = (AgentSlot, FrameworkSlot, Cause);

/// The sequence number of an inverse offer. Numbers restart with each newly elected leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct InverseOfferNumber(u64);

/// The state of an inverse offer, and the time of its last change.
#[derive(Debug, Clone)]
struct InverseOffer {
    updated_at: Timestamp,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open(InverseOfferNumber),
    Accepted,
    Declined,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct InverseOffers {
    last_number: u64,
    entries: BTreeMap<Key, InverseOffer>,
    open: BTreeMap<InverseOfferNumber, Key>,
}

/// Checks that every inverse offer refers to an existing agent and framework.
///
/// # Errors
/// A description of the first violation.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    let inverse = &allocation.inverse;
    for key @ (agent, framework, _) in inverse.entries.keys() {
        if allocation.agents.get(*agent).is_none() || allocation.frameworks.get(*framework).is_none() {
            return Err(format!(
                "an inverse offer refers to a removed agent or framework: {key:?}"
            ));
        }
    }
    let open = inverse
        .entries
        .values()
        .filter(|entry| matches!(entry.state, State::Open(_)));
    match open.count() == inverse.open.len() {
        true => Ok(()),
        false => Err("the index of open inverse offers is inconsistent".to_owned()),
    }
}

/// Creates an inverse offer. The caller sends it.
pub(crate) fn create(
    allocation: &mut Allocation,
    now: Timestamp,
    key: Key,
    unavailability: v1::Unavailability,
    resources: Vec<v1::Resource>,
) -> v1::InverseOffer {
    let inverse = &mut allocation.inverse;
    inverse.last_number += 1;
    let number = InverseOfferNumber(inverse.last_number);
    inverse.open.insert(number, key);
    let state = State::Open(number);
    inverse.entries.insert(key, InverseOffer { updated_at: now, state });
    let agent = &allocation.agents[key.0];
    v1::InverseOffer {
        id: id(allocation, number),
        url: Some(agent.url()),
        framework_id: allocation.frameworks[key.1].id.clone(),
        agent_id: Some(agent.id.clone()),
        unavailability,
        resources,
    }
}

fn id(allocation: &Allocation, number: InverseOfferNumber) -> v1::OfferId {
    v1::OfferId::from(format!("{}-I{}", allocation.incarnation, number.0))
}

/// Returns true if an inverse offer exists, answered or not.
pub(crate) fn exists(allocation: &Allocation, key: Key) -> bool {
    allocation.inverse.entries.contains_key(&key)
}

/// Returns the frameworks that have an inverse offer for an agent.
pub(crate) fn frameworks_on(allocation: &Allocation, agent: AgentSlot, cause: Cause) -> Vec<FrameworkSlot> {
    let keys = allocation.inverse.entries.keys();
    keys.filter(|(agent_slot, _, entry_cause)| *agent_slot == agent && *entry_cause == cause)
        .map(|(_, framework, _)| *framework)
        .collect()
}

/// Drops an inverse offer silently, so that a new one can be made.
pub(crate) fn discard(allocation: &mut Allocation, key: Key) {
    if let Some(InverseOffer {
        state: State::Open(number),
        ..
    }) = allocation.inverse.entries.remove(&key)
    {
        allocation.inverse.open.remove(&number);
    }
}

/// Drops an inverse offer, and notifies the framework if it was unanswered.
pub(crate) fn rescind(allocation: &mut Allocation, step: &mut Step<'_>, key: Key) {
    allocation.timers.cancel(Timer::InverseOffer(key.0, key.1));
    if let Some(entry) = allocation.inverse.entries.remove(&key)
        && let State::Open(number) = entry.state
    {
        allocation.inverse.open.remove(&number);
        let rescinded = scheduler_events::rescind_inverse(id(allocation, number));
        send::event(allocation, step, key.1, rescinded);
    }
}

/// Rescinds all inverse offers for an agent that have this cause.
pub(crate) fn rescind_agent(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot, cause: Cause) {
    for framework in frameworks_on(allocation, agent, cause) {
        rescind(allocation, step, (agent, framework, cause));
    }
}

/// Drops a framework's inverse offers when its stream ends or is replaced, so that they are sent again on the new
/// stream. Returns the affected agents.
pub(crate) fn withdraw(allocation: &mut Allocation, framework: FrameworkSlot) -> Vec<AgentSlot> {
    let keys = allocation.inverse.entries.keys();
    let keys: Vec<Key> = keys.filter(|(_, owner, _)| *owner == framework).copied().collect();
    for key in &keys {
        discard(allocation, *key);
        allocation.timers.cancel(Timer::InverseOffer(key.0, key.1));
    }
    keys.into_iter().map(|(agent, ..)| agent).collect()
}

/// Handles ACCEPT_INVERSE_OFFERS and DECLINE_INVERSE_OFFERS. After a decline, the framework is not asked again for
/// `filter_duration`. An inverse offer that has already ended is not an error.
pub(crate) fn handle_response(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    ids: &[v1::OfferId],
    accepted: bool,
    filter_duration: Duration,
) -> Result<(), CallError> {
    let is_lenient = allocation.frameworks[slot].uses_mesos_api();
    let mut open = Vec::new();
    for (index, id) in ids.iter().enumerate() {
        match find(allocation, slot, index, id) {
            Ok(found) => open.extend(found),
            Err(_unknown) if is_lenient => {}
            Err(rejection) => return Err(CallError::NoEffect(rejection)),
        }
    }
    if ids.is_empty() {
        let accepted = "the ids of one or more inverse offers";
        let rejection = Rejection::new("inverse_offer_ids", "is empty", accepted);
        return Err(CallError::NoEffect(rejection));
    }
    step.effects.answer(request, Answer::Accepted);
    for number in open {
        let Some(key) = allocation.inverse.open.remove(&number) else {
            continue;
        };
        let state = match accepted {
            true => State::Accepted,
            false => State::Declined,
        };
        allocation.inverse.entries.insert(
            key,
            InverseOffer {
                updated_at: step.now,
                state,
            },
        );
        // Declining does not stop a preemption.
        if !accepted && key.2 == Cause::Maintenance {
            let retry_at = step.now.plus(filter_duration.max(step.config.filter_duration_min));
            allocation.timers.set(Timer::InverseOffer(key.0, key.1), retry_at);
        }
    }
    Ok(())
}

/// Looks up an inverse offer by its id. Returns `None` if it has ended.
fn find(
    allocation: &Allocation,
    slot: FrameworkSlot,
    index: usize,
    offer_id: &v1::OfferId,
) -> Result<Option<InverseOfferNumber>, Rejection> {
    let unknown = || {
        let problem = format!(
            "is {:?}, which is not an inverse offer to this framework",
            offer_id.value
        );
        let accepted = "the id of an inverse offer from an INVERSE_OFFERS event";
        Rejection::new(format!("inverse_offer_ids[{index}]"), problem, accepted)
    };
    let (incarnation, number) = offer_id.value.rsplit_once("-I").ok_or_else(unknown)?;
    let canonical = number.parse::<u64>().ok().filter(|parsed| parsed.to_string() == number);
    let number = InverseOfferNumber(canonical.ok_or_else(unknown)?);
    if incarnation != allocation.incarnation {
        return Ok(None);
    }
    let inverse = &allocation.inverse;
    match inverse.open.get(&number) {
        Some((_, framework, _)) if *framework == slot => Ok(Some(number)),
        None if number.0 > 0 && number.0 <= inverse.last_number => Ok(None),
        _ => Err(unknown()),
    }
}

/// Returns the frameworks' responses to maintenance inverse offers.
pub(crate) fn statuses(allocation: &Allocation, includes: impl Fn(AgentSlot) -> bool) -> Vec<InverseOfferStatus> {
    let entries = allocation.inverse.entries.iter();
    let status_of = |(key, entry): (&Key, &InverseOffer)| InverseOfferStatus {
        status: match entry.state {
            State::Open(_) => Status::Unknown,
            State::Accepted => Status::Accept,
            State::Declined => Status::Decline,
        }
        .into(),
        framework_id: allocation.frameworks[key.1].id.clone(),
        timestamp: entry.updated_at.to_wire(),
    };
    entries
        .filter(|(key, _)| key.2 == Cause::Maintenance && includes(key.0))
        .map(status_of)
        .collect()
}
