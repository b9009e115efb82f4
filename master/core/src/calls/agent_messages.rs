//! Dispatches the messages of registered agents.

use proffer_proto::internal::link::{self, agent_message};
use proffer_proto::internal::shares::Tenant;

use crate::calls::LeaderState;
use crate::cluster::{agents, executors, operation_status, private_ports, status_updates};
use crate::state::input::ConnectionId;
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// Handles a message from an agent. Until the agent is registered, all messages but `Register` are ignored.
pub(crate) fn handle(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    connection: ConnectionId,
    message: link::AgentMessage,
) {
    let slot = leader.connections.get(&connection).copied();
    let body = match (message.body, slot) {
        (Some(agent_message::Body::Register(register)), _) => {
            return agents::register(leader, step, connection, register, agents::Peer::default());
        }
        (Some(body), Some(Some(slot))) => (body, slot),
        _ => return,
    };
    let (body, slot) = body;
    agents::reset_missed_pings(leader, slot);
    match body {
        agent_message::Body::StatusUpdate(update) => status_updates::status_update(leader, step, slot, update),
        agent_message::Body::Freed(task) => status_updates::on_resources_freed(leader, slot, &task),
        agent_message::Body::Conditions(conditions) => agents::set_conditions(leader, step, slot, conditions),
        agent_message::Body::ExecutorMessage(message) => {
            let id = leader.agents[slot].id.clone();
            let event = scheduler_events::message(id, message.executor_id, message.data);
            if let Some(framework) = leader.framework_ids.get(&message.framework_id) {
                send::event(leader, step, *framework, event);
            }
        }
        agent_message::Body::ExecutorExited(exited) => executors::on_exited(leader, step, slot, exited),
        agent_message::Body::Unregister(_) => agents::unregister(leader, step, slot, connection),
        agent_message::Body::Resources(resources) => {
            agents::resize(leader, step, slot, connection, resources.total);
        }
        agent_message::Body::LayoutApplied(applied) => operation_status::on_layout_applied(leader, step, slot, applied),
        agent_message::Body::Pong(pong) => agents::on_pong(leader, slot, pong),
        agent_message::Body::AtShare(report) => {
            let refusal = format!("on {}: {}", leader.agents[slot].info.hostname, report.refusal());
            let tenant = Tenant::from_name(report.tenant());
            leader.at_share.note(step.now, &tenant, report.limit(), &refusal);
        }
        agent_message::Body::PrivatePorts(report) => private_ports::on_report(leader, step, slot, report),
        // The transport takes the responses of the history.
        agent_message::Body::Register(_) | agent_message::Body::HistoryResponse(_) => {}
    }
}
