//! The messages of agents, but the first of each.

use proffer_proto::link::{self, agent_message};

use crate::calls::Leading;
use crate::cluster::{agents, executors, operation_status, updates};
use crate::ground::input::ConnectionId;
use crate::ground::step::Step;
use crate::ground::{events, send};

/// Any message of an attached agent but its Register.
pub(crate) fn message(
    leading: &mut Leading,
    step: &mut Step<'_>,
    connection: ConnectionId,
    message: link::AgentMessage,
) {
    let slot = leading.connections.get(&connection).copied();
    let body = match (message.body, slot) {
        (Some(agent_message::Body::Register(again)), _) => {
            return agents::register(leading, step, connection, again, agents::Origin::default());
        }
        (Some(body), Some(Some(slot))) => (body, slot),
        _ => return,
    };
    let (body, slot) = body;
    agents::heard(leading, slot);
    match body {
        agent_message::Body::StatusUpdate(update) => updates::status_update(leading, step, slot, update),
        agent_message::Body::Freed(task) => updates::freed(leading, slot, &task),
        agent_message::Body::Conditions(conditions) => {
            agents::set_disk_full(leading, step, slot, conditions.disk_full())
        }
        agent_message::Body::ExecutorMessage(message) => {
            let id = leading.agents[slot].id.clone();
            let event = events::message(id, message.executor_id, message.data);
            if let Some(framework) = leading.framework_ids.get(&message.framework_id) {
                send::event(leading, step, *framework, event);
            }
        }
        agent_message::Body::ExecutorExited(exited) => executors::exited(leading, step, slot, exited),
        agent_message::Body::Unregister(_) => agents::leave(leading, step, slot, connection),
        agent_message::Body::Resources(resources) => {
            agents::resize(leading, step, slot, connection, resources.total);
        }
        agent_message::Body::LayoutApplied(applied) => operation_status::applied(leading, step, slot, applied),
        agent_message::Body::Pong(link::Pong { usage: Some(usage), .. }) => leading.agents[slot].usage = Some(usage),
        agent_message::Body::Pong(_) => {}
        agent_message::Body::Register(_) => {}
    }
}
