//! The operators' streams of events: the state of the cluster, and then what changes of tasks, agents and frameworks.

use std::collections::BTreeSet;

use proffer_proto::v1::master::Event;
use proffer_proto::v1::master::event::{
    AgentAdded, AgentRemoved, FrameworkAdded, FrameworkRemoved, FrameworkUpdated, TaskAdded, Type,
};

use crate::calls::{Leading, access, view};
use crate::ground::caller::Caller;
use crate::ground::changes::Noted;
use crate::ground::effect::{Answer, Effect, Effects};
use crate::ground::input::{RequestId, StreamId};
use crate::ground::step::Step;

/// More streams than these are refused: each may hold much of what its reader has not taken.
const STREAMS_MAX: usize = 100;

/// Who hears of changes.
#[derive(Debug, Default)]
pub(crate) struct Subscribers(BTreeSet<StreamId>);

impl Subscribers {
    pub(crate) fn close(self, effects: &mut Effects) {
        for stream in self.0 {
            effects.push(Effect::CloseStream { stream });
        }
    }
}

/// An operator subscribes. The driver begins the stream with the view of this moment.
pub(crate) fn subscribe(
    leading: &mut Leading,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    stream: StreamId,
) {
    if leading.subscribers.0.len() >= STREAMS_MAX {
        let reason = format!("{STREAMS_MAX} operators have subscribed already; one of them must leave first");
        return step.effects.answer(request, Answer::Exhausted(reason));
    }
    if let Err(refusal) = access::operator_stream(leading, step, caller, stream) {
        return step.effects.answer(request, refusal);
    }
    // Earlier subscribers have yet to hear of what is in the state.
    tell(leading, step);
    step.effects.answer(request, Answer::Accepted);
    leading.subscribers.0.insert(stream);
    leading.changes.are_told = true;
}

/// The stream of an operator ended.
pub(crate) fn left(leading: &mut Leading, stream: StreamId) {
    leading.subscribers.0.remove(&stream);
    leading.access.forget(stream);
    leading.changes.are_told = !leading.subscribers.0.is_empty();
}

/// Tells subscribers what changed.
pub(crate) fn tell(leading: &mut Leading, step: &mut Step<'_>) {
    for noted in leading.changes.take() {
        let Some(event) = event(leading, noted) else { continue };
        for stream in &leading.subscribers.0 {
            let mut event = event.clone();
            let reader = leading.access.reader(*stream);
            if reader.is_none_or(|reader| access::filter_event(leading, step, reader, &mut event)) {
                step.effects.send_operator(*stream, event);
            }
        }
    }
}

fn of(kind: Type) -> Event {
    Event {
        r#type: Some(kind as i32),
        ..Event::default()
    }
}

/// None for what has gone again within the step.
fn event(leading: &Leading, noted: Noted) -> Option<Event> {
    let agent = |id| {
        let slot = *leading.agent_ids.get(id)?;
        Some(view::agent_of(leading, slot))
    };
    let framework = |id| {
        let slot = *leading.framework_ids.get(id)?;
        Some(view::framework_of(leading, slot))
    };
    Some(match noted {
        Noted::TaskAdded(task) => Event {
            task_added: Some(TaskAdded { task: *task }),
            ..of(Type::TaskAdded)
        },
        Noted::TaskUpdated(updated) => Event {
            task_updated: Some(*updated),
            ..of(Type::TaskUpdated)
        },
        Noted::AgentAdded(id) => Event {
            agent_added: Some(AgentAdded { agent: agent(&id)? }),
            ..of(Type::AgentAdded)
        },
        Noted::AgentRemoved(agent_id) => Event {
            agent_removed: Some(AgentRemoved { agent_id }),
            ..of(Type::AgentRemoved)
        },
        Noted::FrameworkAdded(id) => Event {
            framework_added: Some(FrameworkAdded {
                framework: framework(&id)?,
            }),
            ..of(Type::FrameworkAdded)
        },
        Noted::FrameworkUpdated(id) => Event {
            framework_updated: Some(FrameworkUpdated {
                framework: framework(&id)?,
            }),
            ..of(Type::FrameworkUpdated)
        },
        Noted::FrameworkRemoved(framework_info) => Event {
            framework_removed: Some(FrameworkRemoved {
                framework_info: *framework_info,
            }),
            ..of(Type::FrameworkRemoved)
        },
    })
}
