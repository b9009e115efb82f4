//! The operator event stream (SUBSCRIBE): changes of tasks, agents and frameworks after an initial snapshot.

use std::collections::BTreeMap;

use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::redact;
use proffer_proto::v1::master::Event;
use proffer_proto::v1::master::event::{
    AgentAdded, AgentRemoved, FrameworkAdded, FrameworkRemoved, FrameworkUpdated, TaskAdded, Type,
};

use crate::calls::view::{Detail, Visibility, VisibilityFilter};
use crate::calls::{LeaderState, authorization, view};
use crate::state::at_share::SharedLimit;
use crate::state::caller::Caller;
use crate::state::change_tracking::TrackedChange;
use crate::state::effect::{Answer, Effect, Effects};
use crate::state::input::{RequestId, StreamId};
use crate::state::step::Step;

/// The limit for concurrent streams, each of which may buffer many unread events.
const STREAMS: SharedLimit = SharedLimit {
    name: "the operator event streams",
    max: limit_for_share(100),
    remedy: "close one first",
};

#[derive(Debug, Default)]
pub(crate) struct Subscribers(BTreeMap<StreamId, Tenant>);

impl Subscribers {
    pub(crate) fn close(self, effects: &mut Effects) {
        for stream in self.0.into_keys() {
            effects.push(Effect::CloseStream { stream });
        }
    }
}

/// Handles an operator's SUBSCRIBE. The server sends a snapshot of the cluster as the first event, and this module
/// sends the changes that follow.
pub(crate) fn subscribe(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    stream: StreamId,
) {
    let (tenant, mut usage) = (step.registry.access.tenant(caller), Usage::default());
    leader.subscribers.0.values().for_each(|tenant| usage.add(tenant, 1));
    if let Err(refusal) = leader.at_share.check(step.now, (STREAMS, &usage), &tenant, 1) {
        return step.effects.answer(request, Answer::Exhausted(refusal));
    }
    if let Err(denial) = authorization::authorize_operator_stream(leader, step, caller, stream) {
        return step.effects.answer(request, denial);
    }
    // Publish pending changes before adding the stream: existing subscribers need them, but the new subscriber's
    // snapshot already contains them.
    publish(leader, step);
    step.effects.answer(request, Answer::Accepted);
    leader.subscribers.0.insert(stream, tenant);
    leader.changes.enabled = true;
}

pub(crate) fn unsubscribe(leader: &mut LeaderState, stream: StreamId) {
    leader.subscribers.0.remove(&stream);
    leader.access.streams.remove(&stream);
    leader.changes.enabled = !leader.subscribers.0.is_empty();
}

/// Publishes the tracked changes to all subscribers.
pub(crate) fn publish(leader: &mut LeaderState, step: &mut Step<'_>) {
    let changes = leader.changes.take();
    if changes.is_empty() {
        return;
    }
    let leader = &*leader;
    let (registry, access) = (step.registry.snapshot(), step.registry.access.clone());
    let streams = leader.subscribers.0.keys();
    let streams = streams.filter_map(|stream| {
        Some((
            *stream,
            Visibility::of(&access, &leader.access.streams.get(stream)?.caller),
        ))
    });
    let streams: Vec<(StreamId, Visibility)> = streams.collect();
    for change in changes {
        let role = match &change {
            TrackedChange::TaskAdded(_, role) | TrackedChange::TaskUpdated(_, role) => role.clone(),
            _ => String::new(),
        };
        let Some(event) = build_event(leader, change) else {
            continue;
        };
        for (stream, visibility) in &streams {
            let filter = VisibilityFilter {
                visibility,
                allocation: leader,
                registry: &registry,
                access: &access,
            };
            if let Some(event) = filter_event(filter, event.clone(), &role) {
                step.effects.send_operator(*stream, event);
            }
        }
    }
}

/// Applies a subscriber's visibility to an event. `role` is the role of the event's task.
fn filter_event(filter: VisibilityFilter<'_>, mut event: Event, role: &str) -> Option<Event> {
    let Event {
        r#type: _,
        subscribed: _,
        task_added,
        task_updated,
        agent_added,
        agent_removed: _,
        framework_added,
        framework_updated,
        framework_removed,
    } = &mut event;
    if let Some(TaskAdded { task }) = task_added {
        match filter.detail(&task.framework_id, role) {
            Detail::Hidden => return None,
            Detail::Redacted => redact::task(task),
            Detail::Full => {}
        }
    }
    if let Some(updated) = task_updated {
        match filter.detail(&updated.framework_id, role) {
            Detail::Hidden => return None,
            Detail::Redacted => redact::status(&mut updated.status),
            Detail::Full => {}
        }
    }
    if let Some(added) = agent_added {
        filter.filter_agent(&mut added.agent);
    }
    let added = framework_added.as_mut().map(|added| &mut added.framework);
    if let Some(framework) = added.or(framework_updated.as_mut().map(|updated| &mut updated.framework)) {
        if !filter.is_visible(&framework.framework_info) {
            return None;
        }
        filter.filter_framework(framework);
    }
    if let Some(FrameworkRemoved { framework_info }) = framework_removed {
        if !filter.is_visible(framework_info) {
            return None;
        }
        filter.filter_framework_info(framework_info);
    }
    Some(event)
}

/// Builds the event for a change. Returns `None` if its object was removed in the same step.
fn build_event(leader: &LeaderState, change: TrackedChange) -> Option<Event> {
    let agent = |id| {
        let slot = *leader.agent_ids.get(id)?;
        Some(view::live_agent_message(leader, slot))
    };
    let framework = |id| {
        let slot = *leader.framework_ids.get(id)?;
        Some(view::live_framework_message(leader, slot))
    };
    let mut event = Event::default();
    let kind = match change {
        TrackedChange::TaskAdded(task, _) => {
            event.task_added = Some(TaskAdded { task: *task });
            Type::TaskAdded
        }
        TrackedChange::TaskUpdated(updated, _) => {
            event.task_updated = Some(*updated);
            Type::TaskUpdated
        }
        TrackedChange::AgentAdded(id) => {
            event.agent_added = Some(AgentAdded { agent: agent(&id)? });
            Type::AgentAdded
        }
        TrackedChange::AgentRemoved(agent_id) => {
            event.agent_removed = Some(AgentRemoved { agent_id });
            Type::AgentRemoved
        }
        TrackedChange::FrameworkAdded(id) => {
            let framework = framework(&id)?;
            event.framework_added = Some(FrameworkAdded { framework });
            Type::FrameworkAdded
        }
        TrackedChange::FrameworkUpdated(id) => {
            let framework = framework(&id)?;
            event.framework_updated = Some(FrameworkUpdated { framework });
            Type::FrameworkUpdated
        }
        TrackedChange::FrameworkRemoved(info) => {
            event.framework_removed = Some(FrameworkRemoved { framework_info: *info });
            Type::FrameworkRemoved
        }
    };
    event.set_type(kind);
    Some(event)
}
