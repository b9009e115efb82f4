//! SUBSCRIBE: registration of new frameworks, and resubscription of known ones.

use std::sync::Arc;

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::scheduler::call::Type;
use proffer_proto::{Rejection, ids, v1};

use super::{Deferred, StreamState, failover, framework_info, share};
use crate::allocation::offer_preferences::SubscriptionOptions;
use crate::allocation::{self, framework_roles, offers, waiting::gangs};
use crate::cluster::proposals::{Proposal, propose};
use crate::cluster::{Cluster, operation_status, update_replay};
use crate::state::caller::Caller;
use crate::state::change_tracking::TrackedChange;
use crate::state::effect::{Answer, Effect};
use crate::state::framework::{Framework, Phase};
use crate::state::input::{Dialect, RequestId, StreamId};
use crate::state::scheduler_events;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) request: RequestId,
    pub(crate) stream: StreamId,
    dialect: Dialect,
    caller: Caller,
    pub(crate) info: v1::FrameworkInfo,
    options: SubscriptionOptions,
}

pub(crate) fn subscribe(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    request: RequestId,
    (stream, dialect, caller): (StreamId, Dialect, Caller),
    call: Call,
) {
    match check_subscribe(request, (stream, dialect, caller), call) {
        Ok(_) if cluster.streams.contains_key(&stream) => {
            let rejection = Rejection::new("type", "is SUBSCRIBE on an open stream", "SUBSCRIBE on a new stream");
            step.effects.answer(request, Answer::Rejected(rejection));
        }
        Ok(subscription) => {
            cluster.streams.insert(stream, StreamState::Opening { ended: false });
            dispatch(cluster, step, Box::new(subscription));
        }
        Err(rejection) => step.effects.answer(request, Answer::Rejected(rejection)),
    }
}

fn check_subscribe(
    request: RequestId,
    (stream, dialect, caller): (StreamId, Dialect, Caller),
    call: Call,
) -> Result<Subscription, Rejection> {
    if call.r#type != Some(Type::Subscribe as i32) {
        return Err(Rejection::new("type", "is not SUBSCRIBE", "SUBSCRIBE"));
    }
    let Some(subscribe) = call.subscribe else {
        return Err(Rejection::missing("subscribe"));
    };
    let mut info = subscribe.framework_info;
    // Some clients send an empty id instead of none.
    info.id = info.id.filter(|id| !id.value.is_empty());
    let call_id = call.framework_id.filter(|id| !id.value.is_empty());
    match (&call_id, &info.id) {
        (None, None) => {}
        (Some(call_id), Some(info_id)) if call_id == info_id => {}
        (Some(_), None) => return Err(Rejection::missing("subscribe.framework_info.id")),
        (None, Some(_)) => return Err(Rejection::missing("framework_id")),
        (Some(call_id), Some(info_id)) => {
            let problem = format!(
                "is {:?}, but `subscribe.framework_info.id` is {:?}",
                call_id.value, info_id.value
            );
            return Err(Rejection::new(
                "framework_id",
                problem,
                "the same id in both, or none in both",
            ));
        }
    }
    let options = framework_info::check(&info, subscribe.suppressed_roles, subscribe.offer_constraints)
        .map_err(|rejection| rejection.within("subscribe"))?;
    Ok(Subscription {
        request,
        stream,
        dialect,
        caller,
        info,
        options,
    })
}

/// Handles a subscription as a new, known or removed framework.
pub(super) fn dispatch(cluster: &mut Cluster, step: &mut Step<'_>, mut subscription: Box<Subscription>) {
    let Some(id) = subscription.info.id.clone() else {
        subscription.info.id = Some(new_id(cluster));
        return register_new(cluster, step, subscription);
    };
    let slot = match super::find(cluster, step, &id) {
        Ok(slot) => slot,
        Err(rejection) if step.registry.is_completed(&id) => {
            cluster.streams.remove(&subscription.stream);
            return step.effects.answer(subscription.request, Answer::Removed(rejection));
        }
        Err(unknown) if subscription.dialect == Dialect::Mesos => {
            // A Mesos scheduler may subscribe with an id that this cluster does not know, from another cluster or from
            // its configuration. Register it under that id.
            return match ids::check_chosen(&id.value, "framework_id.value") {
                Ok(()) if is_claimed_by_another(cluster, &subscription.info) => {
                    reject(cluster, step, &subscription, unknown)
                }
                Ok(()) => register_new(cluster, step, subscription),
                Err(rejection) => reject(cluster, step, &subscription, rejection),
            };
        }
        Err(_) if super::adoption::is_pending(cluster, step) => {
            // The scheduler retries after this answer, and would exit after a rejection.
            cluster.streams.remove(&subscription.stream);
            return step.effects.answer(subscription.request, Answer::NotLeader);
        }
        Err(rejection) => return reject(cluster, step, &subscription, rejection),
    };
    let framework = &cluster.frameworks[slot];
    if framework.change_pending {
        cluster.framework_queues.push(slot, Deferred::Subscribe(subscription));
        return;
    }
    framework_info::keep_immutable_fields(&framework.info, &mut subscription.info);
    let mut previous = framework.info.clone();
    // Authorization has allowed this principal to take over a framework whose own principal does not exist.
    if matches!(subscription.caller, Caller::Principal(_)) {
        previous
            .principal
            .take_if(|name| step.registry.access.principal(name).is_none());
    }
    if let Err(rejection) = framework_info::check_change(&previous, &subscription.info) {
        let rejection = rejection.within("subscribe.framework_info");
        return reject(cluster, step, &subscription, rejection);
    }
    if let Err(rejection) = share::check(cluster, step, &subscription.info) {
        return reject(cluster, step, &subscription, rejection.within("subscribe"));
    }
    let stored = step.registry.frameworks.get(&id);
    let changed = stored.is_none_or(|stored| stored.info != subscription.info);
    let has_deadline = stored.is_some_and(|stored| stored.failover_deadline_ms.is_some());
    let change = if changed {
        put_framework(&subscription.info, step.now)
    } else if has_deadline {
        Body::FrameworkConnected(wire::FrameworkConnected { framework_id: id })
    } else {
        return connect(cluster, step, slot, *subscription);
    };
    cluster.frameworks[slot].change_pending = true;
    propose(cluster, step, change, Proposal::Resubscribe(slot, subscription));
}

/// Returns true if another principal has a pending registration with the same self-chosen id.
fn is_claimed_by_another(cluster: &Cluster, info: &v1::FrameworkInfo) -> bool {
    cluster.proposals.values().any(|proposal| {
        matches!(proposal, Proposal::RegisterFramework(first)
            if first.info.id == info.id && first.info.principal() != info.principal())
    })
}

/// Generates an unused id. A framework that chose its own id may have taken the next one.
fn new_id(cluster: &mut Cluster) -> v1::FrameworkId {
    loop {
        cluster.counters.frameworks += 1;
        let id = format!("{}-F{:04}", cluster.incarnation, cluster.counters.frameworks).into();
        if !cluster.framework_ids.contains_key(&id) {
            return id;
        }
    }
}

/// Proposes the registration of a new framework.
fn register_new(cluster: &mut Cluster, step: &mut Step<'_>, subscription: Box<Subscription>) {
    if let Err(rejection) = share::check(cluster, step, &subscription.info) {
        return reject(cluster, step, &subscription, rejection.within("subscribe"));
    }
    let change = put_framework(&subscription.info, step.now);
    propose(cluster, step, change, Proposal::RegisterFramework(subscription));
}

pub(super) fn put_framework(info: &v1::FrameworkInfo, now: Timestamp) -> Body {
    Body::PutFramework(wire::PutFramework {
        framework: info.clone(),
        at_ms: now.as_millis_i64(),
    })
}

fn reject(cluster: &mut Cluster, step: &mut Step<'_>, subscription: &Subscription, rejection: Rejection) {
    cluster.streams.remove(&subscription.stream);
    step.effects.answer(subscription.request, Answer::Rejected(rejection));
}

pub(crate) fn on_registered(cluster: &mut Cluster, step: &mut Step<'_>, subscription: Subscription) {
    let Some(id) = subscription.info.id.clone() else { return };
    if let Some(slot) = cluster.framework_ids.get(&id).copied() {
        // Two schedulers subscribed concurrently with the same self-chosen id.
        return connect(cluster, step, slot, subscription);
    }
    let framework = Framework::new(id.clone(), subscription.info.clone(), false, step.now);
    let slot = allocation::add_framework(cluster, framework);
    cluster.changes.track(|| TrackedChange::FrameworkAdded(id));
    connect(cluster, step, slot, subscription);
}

pub(crate) fn on_resubscribed(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    subscription: Subscription,
) {
    connect(cluster, step, slot, subscription);
    super::run_deferred(cluster, step, slot);
}

/// Completes a subscription: replaces the old stream and starts sending events on the new one.
fn connect(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, subscription: Subscription) {
    let Subscription {
        request,
        stream,
        dialect,
        caller,
        info,
        options,
    } = subscription;
    if let Some(old) = cluster.frameworks[slot].stream() {
        gangs::cancel_for_framework(cluster, step, slot);
        step.effects
            .send_event(old, scheduler_events::error("Framework failed over"));
        step.effects.push(Effect::CloseStream { stream: old });
        cluster.streams.remove(&old);
    }
    offers::withdraw_framework(cluster, step, slot);
    let framework = &mut cluster.frameworks[slot];
    if framework.registered != step.now {
        framework.reregistered = Some(step.now);
    }
    framework.phase = Phase::Connected(stream);
    framework.dialect = dialect;
    framework.caller = Some(caller);
    framework.is_lagging = false;
    framework.disconnection_recorded = false;
    // The new scheduler publishes its workloads again.
    framework.workloads = Arc::default();
    framework.takes_requests = false;
    let id = framework.id.clone();
    if framework.reregistered.is_some() {
        cluster.changes.track(|| TrackedChange::FrameworkUpdated(id.clone()));
    }
    let previous = cluster.streams.insert(stream, StreamState::Open(slot));
    cluster.timers.cancel(Timer::FrameworkTimeout(slot));
    let heartbeat_at = step.now.plus(step.config.heartbeat_interval);
    cluster.timers.set(Timer::Heartbeat(slot), heartbeat_at);
    step.effects.answer(request, Answer::Accepted);
    let interval = step.config.heartbeat_interval.as_secs_f64();
    let subscribed = scheduler_events::subscribed(&id, interval, step.config.master_info.as_ref());
    step.effects.send_event(stream, subscribed);
    allocation::waiting::vacancies::on_subscribed(cluster, slot, step.now);
    framework_roles::on_subscribed(cluster, slot, info, options);
    update_replay::resend_unacknowledged(cluster, step, slot);
    operation_status::send_pending(cluster, step, slot);
    if previous == Some(StreamState::Opening { ended: true }) {
        failover::on_disconnected(cluster, step, stream);
    }
}
