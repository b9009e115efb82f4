//! Operation feedback: status updates for operations, their acknowledgement and reconciliation.
//!
//! An *operation* changes an agent's reservations or persistent volumes, which together are its *layout*. A committed
//! operation with an id is PENDING until its agent has applied the new layout. It is then FINISHED, or FAILED if the
//! agent could not apply the layout. That final status has a uuid and is resent until it is acknowledged. An operation
//! that was rejected (ERROR) or lost before the commit (DROPPED) changed nothing. Its status is sent once, without a
//! uuid, and reconciliation later returns UNKNOWN.

use proffer_proto::Rejection;
use proffer_proto::internal::{link, registry as wire};
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::scheduler::call::{AcknowledgeOperationStatus, ReconcileOperations};
use proffer_proto::v1::{self, OperationState, OperationStatus};

use crate::allocation::Allocation;
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, propose};
use crate::cluster::{Cluster, agents, resource_layout};
use crate::state::agent::{Agent, Phase};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

const UUID_BYTES: usize = 16;

/// Reports an operation that was not applied. Operations without an id get no status.
pub(crate) fn report_not_applied(
    cluster: &Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    agent: Option<AgentSlot>,
    operation: &Operation,
    state: OperationState,
    message: String,
) {
    let Some(id) = &operation.id else { return };
    let agent_id = agent.map(|slot| cluster.agents[slot].id.clone());
    let status = OperationStatus {
        message: Some(message),
        ..new_status(id, state, agent_id)
    };
    send::event(cluster, step, framework, scheduler_events::operation(status));
}

/// Derives the uuid of an operation's final status. It is unique per operation, and the same on every leader.
pub(crate) fn status_uuid(
    framework: &v1::FrameworkId,
    agent: &v1::AgentId,
    id: &v1::OperationId,
    version: u64,
) -> Vec<u8> {
    let hash = |seed: u64| {
        let version = version.to_be_bytes();
        let parts = [
            framework.value.as_bytes(),
            agent.value.as_bytes(),
            id.value.as_bytes(),
            &version,
        ];
        let bytes = parts.iter().flat_map(|part| part.iter().chain(&[0]));
        // FNV-1a.
        bytes.fold(seed, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        })
    };
    let halves = [hash(0xcbf2_9ce4_8422_2325), hash(0x6c62_272e_07bb_0142)];
    halves.iter().flat_map(|half| half.to_be_bytes()).collect()
}

fn new_status(id: &v1::OperationId, state: OperationState, agent_id: Option<v1::AgentId>) -> OperationStatus {
    OperationStatus {
        operation_id: Some(id.clone()),
        state: state as i32,
        agent_id,
        ..OperationStatus::default()
    }
}

/// Returns the current status of a committed operation.
fn status(agent: &Agent, operation: &wire::Operation) -> OperationStatus {
    let id = operation.info.id.clone().unwrap_or_default();
    let status = |state| new_status(&id, state, Some(agent.id.clone()));
    if !is_final(agent, operation) {
        return status(match agent.phase {
            Phase::Unreachable { .. } => OperationState::OperationUnreachable,
            Phase::Recovered => OperationState::OperationRecovering,
            Phase::Attached(_) | Phase::Disconnected => OperationState::OperationPending,
        });
    }
    let converted_resources = operation.converted.clone();
    let volumes = volumes(&operation.info);
    let failure = agent.failures.iter().find(|failure| {
        failure.version == operation.version
            && volumes
                .iter()
                .any(|(role, id)| *role == failure.role && *id == failure.volume_id)
    });
    let terminal = match failure {
        Some(failure) => OperationStatus {
            message: Some(failure.message.clone()),
            ..status(OperationState::OperationFailed)
        },
        None => status(OperationState::OperationFinished),
    };
    OperationStatus {
        uuid: Some(v1::Uuid {
            value: operation.uuid.to_vec(),
        }),
        converted_resources,
        ..terminal
    }
}

fn is_final(agent: &Agent, operation: &wire::Operation) -> bool {
    operation.version <= agent.applied_layout_version
}

/// Returns the role and id of each volume in an operation.
fn volumes(operation: &Operation) -> Vec<(String, String)> {
    let mut list: Vec<v1::Resource> = Vec::new();
    list.extend(operation.create.iter().flat_map(|part| part.volumes.iter().cloned()));
    list.extend(operation.destroy.iter().flat_map(|part| part.volumes.iter().cloned()));
    list.extend(operation.grow_volume.iter().map(|part| part.volume.clone()));
    list.extend(operation.shrink_volume.iter().map(|part| part.volume.clone()));
    let resources = proffer_proto::resources::Resources::from_wire(&list).unwrap_or_default();
    resources.iter().filter_map(resource_layout::volume_name).collect()
}

/// Handles an agent's report that it has applied a layout.
pub(crate) fn on_layout_applied(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    applied: link::LayoutApplied,
) {
    let agent = &mut cluster.agents[slot];
    if applied.lineage != agent.layout_epoch || applied.version > agent.layout.version {
        return;
    }
    let previous = agent.applied_layout_version;
    agent.applied_layout_version = applied.version.max(previous);
    agent.failures = applied.failures;
    let agent = &cluster.agents[slot];
    for operation in &agent.layout.operations {
        if operation.version > previous && is_final(agent, operation) {
            send_status(cluster, step, operation, status(agent, operation));
        }
    }
    resource_layout::confirm_volumes(cluster, step, slot, applied.version, applied.created);
    agents::retry_adoption(cluster, step, slot);
}

fn send_status(cluster: &Cluster, step: &mut Step<'_>, operation: &wire::Operation, status: OperationStatus) {
    if let Some(framework) = cluster.framework_ids.get(&operation.framework_id) {
        send::event(cluster, step, *framework, scheduler_events::operation(status));
    }
}

/// Resends unacknowledged final statuses to a scheduler that has subscribed.
pub(crate) fn send_pending(cluster: &Cluster, step: &mut Step<'_>, framework: FrameworkSlot) {
    let id = &cluster.frameworks[framework].id;
    for (_, agent) in cluster.agents.iter() {
        for operation in &agent.layout.operations {
            if operation.framework_id == *id && is_final(agent, operation) {
                send_status(cluster, step, operation, status(agent, operation));
            }
        }
    }
}

/// Reports all operations on a removed agent as gone.
pub(crate) fn on_agent_removed(cluster: &Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    for operation in &agent.layout.operations {
        let id = operation.info.id.clone().unwrap_or_default();
        let status = new_status(&id, OperationState::OperationGoneByOperator, Some(agent.id.clone()));
        send_status(cluster, step, operation, status);
    }
}

/// Handles ACKNOWLEDGE_OPERATION_STATUS. An unknown status counts as already acknowledged.
pub(crate) fn acknowledge(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    request: RequestId,
    call: AcknowledgeOperationStatus,
) -> Result<(), Rejection> {
    if call.uuid.len() != UUID_BYTES {
        let problem = format!("has {} bytes", call.uuid.len());
        let accepted = "the 16 bytes of the uuid of an operation's status";
        return Err(Rejection::new("uuid", problem, accepted));
    }
    step.effects.answer(request, Answer::Accepted);
    let id = &cluster.frameworks[framework].id;
    let owned = |operation: &wire::Operation| {
        operation.framework_id == *id
            && operation.uuid == call.uuid
            && operation.info.id.as_ref() == Some(&call.operation_id)
    };
    let found = cluster
        .agents
        .iter()
        .find(|(_, agent)| agent.layout.operations.iter().any(owned));
    if let Some((slot, _)) = found {
        propose_removal(cluster, step, slot, call.uuid);
    }
    Ok(())
}

/// Proposes to remove an operation whose final status was acknowledged.
pub(crate) fn propose_removal(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, uuid: Vec<u8>) {
    let agent = &mut cluster.agents[slot];
    if agent.change_pending {
        cluster.agent_queues.push(slot, Deferred::RemoveOperation(uuid));
        return;
    }
    let committed = agent.layout.operations.iter().any(|operation| operation.uuid == uuid);
    if committed {
        let layout = resource_layout::without_operation(agent, step, &uuid);
        let change = resource_layout::to_change(cluster, slot, layout);
        propose(cluster, step, change, Proposal::AmendLayout(slot));
    }
}

/// Handles RECONCILE_OPERATIONS for the named operations, or for all if none is named.
pub(crate) fn reconcile(cluster: &Cluster, step: &mut Step<'_>, framework: FrameworkSlot, call: &ReconcileOperations) {
    let id = &cluster.frameworks[framework].id;
    // Returns the statuses of the framework's operations with this id, or of all of them.
    let find = |wanted: Option<&v1::OperationId>| {
        let mut found = Vec::new();
        for agent in cluster.agents.values() {
            for operation in &agent.layout.operations {
                if operation.framework_id == *id && (wanted.is_none() || operation.info.id.as_ref() == wanted) {
                    found.push(status(agent, operation));
                }
            }
        }
        for withheld in cluster
            .withheld
            .values()
            .filter(|withheld| withheld.is_owned_by(framework))
        {
            let agent_id = &cluster.agents[withheld.agent].id;
            let ids = withheld
                .operations
                .iter()
                .filter(|id| wanted.is_none_or(|wanted| wanted == *id));
            found.extend(ids.map(|id| new_status(id, OperationState::OperationPending, Some(agent_id.clone()))));
        }
        found
    };
    let mut statuses = Vec::new();
    if call.operations.is_empty() {
        statuses = find(None);
    }
    for requested in &call.operations {
        let found = find(Some(&requested.operation_id));
        if found.is_empty() {
            let gone = requested
                .agent_id
                .as_ref()
                .is_some_and(|agent| step.registry.is_gone(agent));
            let state = if gone {
                OperationState::OperationGoneByOperator
            } else {
                OperationState::OperationUnknown
            };
            statuses.push(new_status(&requested.operation_id, state, requested.agent_id.clone()));
        }
        statuses.extend(found);
    }
    for status in statuses {
        send::event(cluster, step, framework, scheduler_events::operation(status));
    }
}

/// Returns true if an unacknowledged operation has this id.
pub(crate) fn is_used(cluster: &Cluster, framework: FrameworkSlot, id: &v1::OperationId) -> bool {
    let owned = &cluster.frameworks[framework].id;
    cluster.agents.iter().any(|(_, agent)| {
        let mut operations = agent.layout.operations.iter();
        operations.any(|operation| operation.framework_id == *owned && operation.info.id.as_ref() == Some(id))
    })
}

/// Returns all operations, for the operator API.
pub(crate) fn list(allocation: &Allocation) -> Vec<v1::Operation> {
    let mut operations = Vec::new();
    for agent in allocation.agents.values() {
        for operation in &agent.layout.operations {
            let (status, value) = (status(agent, operation), operation.uuid.to_vec());
            operations.push(v1::Operation {
                framework_id: Some(operation.framework_id.clone()),
                agent_id: Some(agent.id.clone()),
                info: operation.info.clone(),
                latest_status: status.clone(),
                statuses: vec![status],
                uuid: v1::Uuid { value },
            });
        }
    }
    operations
}
