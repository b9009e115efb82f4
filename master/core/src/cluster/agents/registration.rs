//! Agent registration and reregistration.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::problem::Kind;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::{link, registry as wire};
use proffer_proto::resources::Resources;
use proffer_proto::{Rejection, ids, v1};

use super::copies::Verdict;
use super::{access_policy, adoption, certificates, copies, disconnection, removal, timeout};
use crate::allocation::{self, agent_usage, evacuation, quota, waiting::vacancies};
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, propose};
use crate::cluster::{Cluster, drain, executors, frameworks, maintenance, private_ports, resource_layout, tasks};
use crate::state::agent::{Agent, Link, Phase};
use crate::state::agent_info::SharedAgentInfo;
use crate::state::change_tracking::TrackedChange;
use crate::state::config::PlantedBug;
use crate::state::effect::Effect;
use crate::state::input::ConnectionId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::timers::Timer;

const PROTOCOL: u32 = 1;

/// The remote end of an agent's stream.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The address as `ip:port`, for display.
    pub(crate) address: String,
    /// The id of the client certificate.
    pub(crate) credential: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) connection: ConnectionId,
    pub(crate) register: link::Register,
    pub(super) from: Peer,
    /// True if this registration has admitted the agent.
    is_admission: bool,
}

/// Handles `Register`, the first message on an agent's stream.
pub(crate) fn register(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    connection: ConnectionId,
    mut register: link::Register,
    from: Peer,
) {
    if let Some(stored) = cluster.connections.get(&connection) {
        // A second Register on one stream violates the protocol, so the stream is closed.
        if let Some(slot) = *stored {
            disconnection::detach(cluster, step, slot);
        }
        let rejection = Rejection::new(
            "register",
            "was sent twice on one stream",
            "one Register, as the first message",
        );
        reject(cluster, step, connection, rejection.to_string(), Cause::Other);
        return;
    }
    cluster.connections.insert(connection, None);
    // Some clients send an empty id instead of none.
    register.agent.id = register.agent.id.filter(|id| !id.value.is_empty());
    if let Err(rejection) = check(&register) {
        let message = rejection.within("register").to_string();
        return reject(cluster, step, connection, message, Cause::Other);
    }
    let registration = Registration {
        connection,
        register,
        from,
        is_admission: false,
    };
    dispatch(cluster, step, Box::new(registration));
}

fn check(register: &link::Register) -> Result<(), Rejection> {
    if register.protocol != PROTOCOL {
        let problem = format!("is {}", register.protocol);
        return Err(Rejection::new("protocol", problem, PROTOCOL.to_string()));
    }
    if register.agent.hostname.is_empty() {
        return Err(Rejection::new("agent.hostname", "is empty", "the agent's host name"));
    }
    if let Some(id) = &register.agent.id {
        ids::check_chosen(&id.value, "agent.id.value")?;
    }
    check_declared_resources(&register.agent.resources).map_err(|rejection| rejection.within("agent.resources"))
}

pub(super) fn check_declared_resources(resources: &[v1::Resource]) -> Result<(), Rejection> {
    let declared = Resources::from_wire(resources)?;
    if declared.converted().is_empty() {
        return Ok(());
    }
    let problem = format!("contain {}, which only operations can create", declared.converted());
    let accepted = "resources without dynamic reservations or persistent volumes, which the masters track themselves";
    Err(Rejection::new("", problem, accepted))
}

/// The cause of a rejection, as far as the agent acts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The agent's id is no longer valid, so it must kill its tasks.
    Gone,
    /// The agent's work directory is a copy. It stores that, and stays refused.
    Copy,
    /// The agent may try again.
    Other,
}

/// Rejects a registration and closes the stream.
pub(super) fn reject(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    connection: ConnectionId,
    message: String,
    cause: Cause,
) {
    let rejected = link::Rejected {
        message,
        gone: Some(cause == Cause::Gone),
        is_copy: (cause == Cause::Copy).then_some(true),
    };
    step.effects.send_agent(connection, ToAgent::Rejected(rejected));
    close(cluster, step, connection);
}

/// Closes an agent's stream. The caller must already have detached the agent, if the stream had one.
pub(crate) fn close(cluster: &mut Cluster, step: &mut Step<'_>, connection: ConnectionId) {
    if cluster.connections.remove(&connection).is_some() {
        step.effects.push(Effect::CloseAgent { connection });
    }
}

/// Continues a valid registration, depending on whether the agent is new, known, or marked gone.
pub(super) fn dispatch(cluster: &mut Cluster, step: &mut Step<'_>, mut registration: Box<Registration>) {
    let connection = registration.connection;
    if !cluster.connections.contains_key(&connection) {
        return;
    }
    if let Some(message) = copies::earlier_refusal(&registration.register) {
        return refuse(cluster, step, &registration, Kind::Cloned, message);
    }
    if maintenance::is_down(
        &step.registry.maintenance,
        &registration.register.agent.hostname,
        &registration.from.address,
    ) {
        // A known agent must give up its id and its tasks.
        let cause = registration
            .register
            .agent
            .id
            .as_ref()
            .map_or(Cause::Other, |_| Cause::Gone);
        let message = "the agent's machine is down for maintenance; it can register after STOP_MAINTENANCE".to_owned();
        reject(cluster, step, connection, message, cause);
        return;
    }
    let Some(id) = registration.register.agent.id.clone() else {
        cluster.counters.agents += 1;
        let id = v1::AgentId::from(format!("{}-A{:04}", cluster.incarnation, cluster.counters.agents));
        registration.register.agent.id = Some(id.clone());
        admit(cluster, step, id, registration);
        return;
    };
    if step.registry.is_gone(&id) {
        let message = format!("agent {id} was marked gone and can never register again");
        reject(cluster, step, connection, message, Cause::Gone);
        return;
    }
    match cluster.agent_ids.get(&id).copied() {
        Some(slot) => match certificates::check(step, &id, &registration) {
            Ok(()) => reregister(cluster, step, slot, registration),
            Err(message) => refuse(cluster, step, &registration, Kind::Refused, message),
        },
        None if cluster.admitting.contains(&id) => {
            let message = format!("agent {id} is being admitted on another stream; try again");
            reject(cluster, step, connection, message, Cause::Other);
        }
        None => admit(cluster, step, id, registration),
    }
}

/// Rejects a registration under another agent's id, and notes it as a problem of that agent.
fn refuse(cluster: &mut Cluster, step: &mut Step<'_>, registration: &Registration, kind: Kind, message: String) {
    let (info, from) = (&registration.register.agent, &registration.from.address);
    let slot = info.id.as_ref().and_then(|id| cluster.agent_ids.get(id).copied());
    // A machine without the certificate is no problem of an agent that is connected.
    if let Some(agent) = slot.map(|slot| &mut cluster.agents[slot])
        && (kind == Kind::Cloned || agent.connection().is_none())
    {
        let ip = from.rsplit_once(':').map_or(&**from, |(ip, _)| ip);
        let problem = link::Problem {
            kind: Some(kind.into()),
            detail: Some(if info.hostname == ip {
                ip.to_owned()
            } else {
                format!("{} at {ip}", info.hostname)
            }),
            volume: None,
        };
        agent.refusal = Some(Box::new((problem, step.now)));
    }
    let cause = if kind == Kind::Cloned {
        Cause::Copy
    } else {
        Cause::Other
    };
    reject(cluster, step, registration.connection, message, cause);
}

fn send_registered(step: &mut Step<'_>, connection: ConnectionId, agent_id: v1::AgentId) {
    let registered = link::Registered {
        agent_id,
        ping_interval_seconds: step.config.ping_interval.as_secs_f64(),
    };
    step.effects.send_agent(connection, ToAgent::Registered(registered));
}

fn admit(cluster: &mut Cluster, step: &mut Step<'_>, id: v1::AgentId, registration: Box<Registration>) {
    if step.config.has_planted_bug(PlantedBug::AdmittedTooEarly) {
        send_registered(step, registration.connection, id.clone());
    }
    let change = wire::AdmitAgent {
        agent: registration.register.agent.clone(),
        at_ms: step.now.as_millis_i64(),
        credential: certificates::for_new_agent(step, &registration),
        start: copies::process_of(&registration.register).start,
    };
    cluster.admitting.insert(id);
    propose(cluster, step, Body::AdmitAgent(change), Proposal::Admit(registration));
}

pub(crate) fn on_admitted(cluster: &mut Cluster, step: &mut Step<'_>, mut registration: Registration) {
    let info = registration.register.agent.clone();
    let Some(id) = info.id.clone() else { return };
    cluster.admitting.remove(&id);
    let mut agent = Agent::new(
        id.clone(),
        SharedAgentInfo::new(step, info),
        Phase::Disconnected,
        step.now,
    );
    if let Some(stored) = step.registry.agents.get(&id) {
        agent.layout_epoch = stored.admitted_ms;
    }
    let slot = allocation::add_agent(cluster, agent);
    registration.is_admission = true;
    if cluster.connections.contains_key(&registration.connection) {
        adopt_or_attach(cluster, step, slot, Box::new(registration));
    } else {
        abandon(cluster, step, slot, &registration);
    }
}

/// Handles a registration whose stream was closed before it was complete.
fn abandon(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, registration: &Registration) {
    match registration.is_admission {
        // The agent never learned its id, so it will register as a new one.
        true => removal::propose_removal(cluster, step, slot),
        false => disconnection::start_timeout(cluster, step, slot),
    }
}

fn reregister(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, registration: Box<Registration>) {
    if cluster.agents[slot].change_pending {
        let queues = &mut cluster.agent_queues;
        let superseded = queues.remove_first(slot, |deferred| matches!(deferred, Deferred::Register(_)));
        queues.push(slot, Deferred::Register(registration));
        if let Some(Deferred::Register(superseded)) = superseded {
            close(cluster, step, superseded.connection);
        }
        return;
    }
    match copies::check(&mut cluster.agents[slot], step, &registration.register) {
        Verdict::Admit => {}
        Verdict::Undecided => return close(cluster, step, registration.connection),
        Verdict::Refuse(message) => return refuse(cluster, step, &registration, Kind::Cloned, message),
    }
    disconnection::disconnect(cluster, step, slot);
    let agent = &mut cluster.agents[slot];
    let unreachable = agent.unreachable_since().is_some();
    let stored = step.registry.agents.get(&agent.id);
    let credential = certificates::for_known_agent(step, &agent.id, &registration);
    let start = copies::process_of(&registration.register).start;
    let is_current =
        |stored: &wire::Agent| stored.info == registration.register.agent && start.or(stored.start) == stored.start;
    let changed = !stored.is_some_and(|stored| is_current(stored)) || credential.is_some();
    let change = if unreachable {
        Body::MarkReachable(wire::MarkReachable {
            agent_id: agent.id.clone(),
        })
    } else if changed {
        Body::UpdateAgent(wire::UpdateAgent {
            agent: registration.register.agent.clone(),
            credential,
            start,
        })
    } else {
        return adopt_or_attach(cluster, step, slot, registration);
    };
    agent.change_pending = true;
    propose(cluster, step, change, Proposal::Reregister(slot, registration));
}

/// Completes a registration, unless the registry must first get frameworks or volumes that it lacks.
fn adopt_or_attach(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, registration: Box<Registration>) {
    if let Some(change) = frameworks::adoption::next_change(step, &registration.register) {
        cluster.agents[slot].change_pending = true;
        return propose(cluster, step, change, Proposal::Reregister(slot, registration));
    }

    let adoption = adoption::plan(&cluster.agents[slot], step, &registration.register);
    cluster.agents[slot].stranded_volumes = adoption.stranded;
    match adoption.layout {
        Some(layout) => {
            let change = resource_layout::to_change(cluster, slot, layout);
            propose(cluster, step, change, Proposal::Reregister(slot, registration));
        }
        None => attach(cluster, step, slot, *registration),
    }
}

/// Continues a reregistration after a registry change was committed. Another change may be needed.
pub(crate) fn resume_reregistration(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    registration: Registration,
) {
    frameworks::adoption::load_committed(cluster, step, &registration.register);
    let agent = &mut cluster.agents[slot];
    agent.change_pending = false;
    if let Some(stored) = step.registry.agents.get(&agent.id) {
        agent.info = SharedAgentInfo::from(stored.clone());
        if stored.unreachable_ms.is_none() && agent.unreachable_since().is_some() {
            agent.phase = Phase::Disconnected;
            agent.was_unreachable = true;
        }
        if stored.layout.as_ref().is_some_and(|layout| *layout != agent.layout) {
            resource_layout::load_committed(cluster, step, slot);
        }
    }
    if cluster.connections.contains_key(&registration.connection) {
        reregister(cluster, step, slot, Box::new(registration));
    } else {
        abandon(cluster, step, slot, &registration);
    }
    if !cluster.agents[slot].change_pending {
        super::run_deferred(cluster, step, slot);
    }
}

/// Completes a registration: attaches the stream, reconciles tasks and starts offering the agent.
fn attach(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, registration: Registration) {
    let Registration {
        connection,
        register,
        from,
        is_admission,
    } = registration;
    cluster.connections.insert(connection, Some(slot));
    let ping_at = step.now.plus(step.config.ping_interval);
    cluster.timers.set(Timer::Ping(slot), ping_at);
    let agent = &mut cluster.agents[slot];
    agent.process = copies::process_of(&register);
    agent.refusal.take_if(|refusal| refusal.0.kind() == Kind::Refused);
    agent.info = SharedAgentInfo::new(step, register.agent);
    agent.recompute_total();
    if agent.registered != step.now {
        agent.reregistered = Some(step.now);
    }
    let was_unreachable = std::mem::take(&mut agent.was_unreachable);
    let is_new = !std::mem::replace(&mut agent.has_reported_tasks, true);
    if was_unreachable || is_new {
        let id = agent.id.clone();
        cluster.changes.track(|| TrackedChange::AgentAdded(id));
    }
    let agent = &mut cluster.agents[slot];
    agent.phase = Phase::Attached(Link {
        connection,
        sequence: 0,
        unanswered: 0,
        answered: 0,
        rivals: Vec::new(),
    });
    agent.version = register.version;
    agent.set_address(from.address);
    agent.capabilities = register.capabilities;
    allocation::sync_agent(cluster, slot);
    quota::agent_resolved(cluster, slot);
    send_registered(step, connection, cluster.agents[slot].id.clone());
    timeout::on_attached(cluster, step, slot);
    // The agent needs the access policy before it launches anything that must be protected.
    access_policy::send(cluster, step, slot, &[]);
    private_ports::on_attached(cluster, step, slot);
    resource_layout::send(cluster, step, slot);
    vacancies::on_registered(cluster, step.now, slot, &register.vacancies, is_new);
    let unknown = executors::reconcile_reported(cluster, slot, register.executors);
    // After a restore, the tasks of an agent that the backup lacks may have been reported as unknown.
    let was_missing = was_unreachable || is_admission;
    tasks::reconcile_reported(cluster, step, slot, register.tasks, was_missing, unknown);
    quota::enforce_limits(cluster, step, slot);
    agent_usage::refresh(cluster, slot);
    allocation::reactivate_agent(cluster, slot);
    drain::resume(cluster, step, slot);
    maintenance::apply_to_agent(cluster, step, slot);
    evacuation::mark_dirty(cluster, slot);
}
