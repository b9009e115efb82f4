//! Registration with the master. Each new connection to a master is a numbered *session*, and starts with a `Register`
//! message that carries the agent's full state.
//!
//! A *muted* task is being killed without status updates, because its framework was removed or this agent was marked as
//! gone.

mod size_limit;

use std::collections::BTreeMap;

use proffer_proto::internal::link::{self, Register, Registered, Rejected, agent_message};
use proffer_proto::v1;
use proffer_proto::v1::agent_info::{Capability, capability};

use super::{Core, Effect, Session, Timestamp, send, status_updates, terminate, volumes};
use crate::spec::scalar_resource;
use crate::storage::checkpoint::record::RecordBody;

const PROTOCOL: u32 = 1;
/// The number of starts that the agent remembers.
const STARTS_MAX: usize = 64;

pub(crate) const CAPABILITIES: [capability::Type; 5] = [
    capability::Type::MultiRole,
    capability::Type::HierarchicalRole,
    capability::Type::ReservationRefinement,
    capability::Type::ResizeVolume,
    capability::Type::AgentOperationFeedback,
];

/// Sends `Register` on a new stream.
pub(super) fn connected(core: &mut Core, now: Timestamp, session: u64, effects: &mut Vec<Effect>) {
    core.session = Session::None;
    core.master_retries_updates = false;
    core.unreported_exits.clear();
    status_updates::remove_all_muted(core, now, effects);
    let has_terminating_tasks = !core.executors.is_empty() || core.tasks.values().any(|task| task.muted);
    if core.id.is_none() && has_terminating_tasks {
        // The master has marked the previous agent ID as gone, and tasks launched under that ID are still terminating.
        // Their resources are not free yet, so the agent must not register under a new ID.
        effects.push(Effect::Close(session));
        return;
    }
    record_start(core, effects);
    core.session = Session::Registering(session);
    let mut register = Register {
        protocol: PROTOCOL,
        agent: core.agent_info(),
        version: proffer_settings::version::full().to_owned(),
        capabilities: CAPABILITIES
            .map(|kind| Capability {
                r#type: Some(kind.into()),
            })
            .to_vec(),
        tasks: core
            .tasks
            .iter()
            .map(|(name, task)| {
                let mut wire = task.to_wire(name, core.user_of(&name.framework, &task.info));
                if wire.statuses.is_empty() {
                    // The update with the check results was already acknowledged, so a new master can learn them only
                    // from this message.
                    wire.statuses.extend(core.checks.latest(name, &wire));
                }
                wire
            })
            .collect(),
        frameworks: core.frameworks.values().cloned().collect(),
        executors: core.executors.values().map(|executor| executor.info.clone()).collect(),
        boot_id: Some(core.settings.boot_id.clone()),
        starts: core.starts.clone(),
        volumes: volumes::stored(core),
        vacancies: core.vacancies.clone(),
    };
    size_limit::fit(&mut register);
    effects.push(send(session, agent_message::Body::Register(register)));
}

/// Journals this start before a master learns of it. Doing so at startup would let a crash loop displace the start that
/// the masters know.
fn record_start(core: &mut Core, effects: &mut Vec<Effect>) {
    let Some(id) = core.unrecorded_start.take() else { return };
    let starts = core.starts.get_or_insert_with(|| link::Starts {
        is_new: Some(true),
        ..link::Starts::default()
    });
    starts.ids.push(id);
    starts.ids.drain(..starts.ids.len().saturating_sub(STARTS_MAX));
    effects.push(Effect::Checkpoint(RecordBody::Starts(starts.clone()).into()));
}

pub(super) fn disconnected(core: &mut Core, now: Timestamp, session: u64, effects: &mut Vec<Effect>) {
    if core.session.is(session) {
        core.session = Session::None;
        status_updates::remove_all_muted(core, now, effects);
    }
}

/// Registers again if the attributes have changed, because only `Register` carries them.
pub(super) fn update_attributes(core: &mut Core, attributes: Vec<v1::Attribute>, effects: &mut Vec<Effect>) {
    // While a registration is in progress, a second one could admit the agent twice. Skipping the change is safe,
    // because the attributes are checked again periodically.
    if core.settings.agent.attributes == attributes || matches!(core.session, Session::Registering(_)) {
        return;
    }
    core.settings.agent.attributes = attributes;
    if let Session::Registered(session) = core.session {
        tracing::info!("the agent's attributes have changed; registering again");
        core.session = Session::None;
        effects.push(Effect::Close(session));
    }
}

/// Replaces the resources of devices and modules, and reports a change to the master.
pub(super) fn update_discovered_resources(core: &mut Core, amounts: &BTreeMap<String, f64>, effects: &mut Vec<Effect>) {
    // The master reads no other message before it has accepted the registration. Skipping the change is safe, because
    // this input is repeated periodically.
    if matches!(core.session, Session::Registering(_)) {
        return;
    }
    let resource = |(name, amount): (&String, &f64)| scalar_resource(name, *amount);
    let mut total = core.settings.agent.resources.clone();
    total.retain(|resource| !amounts.contains_key(&resource.name));
    total.extend(amounts.iter().filter(|(_, amount)| **amount > 0.0).map(resource));
    if total == core.settings.agent.resources {
        return;
    }
    core.settings.agent.resources.clone_from(&total);
    core.send_if_registered(agent_message::Body::Resources(link::Resources { total }), effects);
}

/// Handles the master's acceptance of the registration.
pub(super) fn registered(
    core: &mut Core,
    now: Timestamp,
    session: u64,
    registered: Registered,
    effects: &mut Vec<Effect>,
) {
    tracing::info!(agent_id = registered.agent_id.value, "registered with the master");
    if core.id.as_ref() != Some(&registered.agent_id) {
        if let Some(old) = &core.id {
            tracing::warn!(
                old = old.value,
                agent_id = registered.agent_id.value,
                "the master gave this agent a new id"
            );
        }
        core.id = Some(registered.agent_id);
        effects.push(core.checkpoint_identity());
    }
    if let Some(starts) = &mut core.starts
        && starts.is_new.take().is_some()
    {
        effects.push(Effect::Checkpoint(RecordBody::Starts(starts.clone()).into()));
    }
    core.session = Session::Registered(session);
    status_updates::remove_all_muted(core, now, effects);
    status_updates::send_all(core, now, effects);
    for exited in std::mem::take(&mut core.unreported_exits) {
        effects.push(send(session, agent_message::Body::ExecutorExited(exited)));
    }
    terminate::leave_if_idle(core, effects);
}

/// Checkpoints the cluster ID. From then on, the agent accepts only masters of this cluster.
pub(super) fn set_cluster_id(core: &mut Core, id: String, effects: &mut Vec<Effect>) {
    if core.cluster.as_ref() != Some(&id) {
        core.cluster = Some(id);
        effects.push(core.checkpoint_identity());
    }
}

pub(super) fn rejected(core: &mut Core, now: Timestamp, session: u64, rejected: &Rejected, effects: &mut Vec<Effect>) {
    tracing::error!(
        message = rejected.message,
        gone = rejected.gone(),
        "the master rejected this agent"
    );
    core.session = Session::None;
    if let Some(starts) = core
        .starts
        .as_mut()
        .filter(|starts| rejected.is_copy() && !starts.is_copy())
    {
        starts.is_copy = Some(true);
        effects.push(Effect::Checkpoint(RecordBody::Starts(starts.clone()).into()));
    }
    if rejected.gone() {
        terminate::agent_marked_gone(core, now, effects);
    }
    effects.push(Effect::Close(session));
}

pub(super) fn framework_updated(core: &mut Core, framework: v1::FrameworkInfo, effects: &mut Vec<Effect>) {
    let Some(id) = framework.id.as_ref().map(|id| &id.value) else {
        return;
    };
    if let Some(stored) = core.frameworks.get_mut(id) {
        stored.clone_from(&framework);
        effects.push(Effect::Checkpoint(RecordBody::Framework(framework).into()));
    }
}
