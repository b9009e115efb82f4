//! The service catalogue: the status of every service and instance, as the HTTP API returns it. An instance is one
//! replica of a service, identified by its index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use proffer_proto::internal::address;

use crate::claims::Claims;
use crate::plan::agent_outage::Outage;
use crate::plan::min_ready::MinReady;
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{InstanceId, Launch, ObservedState, Phase, Plan, RolloutState, Service, Slot};
use crate::spec::ServiceSpec;
use crate::versions::Versions;
pub use proffer_control_api::services::{
    ActionKind, Instance, MoveStage, MoveStatus, PendingAction, SidecarStatus, State, Update, UpdateState,
    VolumeLocation,
};

pub type ServiceStatus = proffer_control_api::services::ServiceStatus<ServiceSpec>;

/// A reader that has missed more changes than this examines all services.
const RECENT_CHANGES_MAX: usize = 1024;

/// All services and their instances. The scheduler updates it after each change.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Catalogue {
    /// The framework id, once registered. Sandbox paths contain it.
    pub framework_id: Option<String>,
    /// True while the scheduler is subscribed to a master.
    pub connected: bool,
    /// The number of instances that a previous scheduler launched, and whose state the master has not confirmed yet.
    #[serde(rename = "unheard")]
    pub unreconciled: u32,
    /// Set during an outage: most agents with instances are unresponsive. The endpoints of those instances stay listed,
    /// and their replacement is postponed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    pub services: BTreeMap<String, ServiceStatus>,
    /// Scheduler statistics.
    pub counts: SchedulerStats,
    /// The claims of all roles. The visibility filter leaves them in place, so they are never serialized.
    #[serde(skip)]
    pub claims: Claims,
    /// The number of changes of services so far.
    #[serde(skip)]
    pub(crate) revision: usize,
    /// The ids of the services of the latest changes, newest first.
    #[serde(skip)]
    pub(crate) recent_changes: VecDeque<String>,
}

/// Launch and restart statistics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SchedulerStats {
    /// Tasks launched since this scheduler started.
    pub launched: u64,
    /// The sum of [`ServiceStatus::restarts`] over all existing services.
    pub restarts: u64,
    /// Recent latencies from placement to `TASK_RUNNING`, in microseconds, oldest first.
    pub launch_us: Vec<u64>,
}

/// The address of one port of a ready instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Endpoint {
    pub service: String,
    pub index: u32,
    /// The name of the port.
    pub name: String,
    /// The agent's host name, or the container's IP address if the port is not mapped to the host.
    pub host: String,
    pub port: u16,
    pub task_id: String,
    pub agent_id: Option<String>,
}

impl Catalogue {
    /// Replaces or deletes the status of a service.
    pub(crate) fn set(&mut self, id: String, status: Option<ServiceStatus>) {
        self.counts.restarts += status.as_ref().map_or(0, |status| status.restarts);
        let previous = match status {
            Some(status) => self.services.insert(id.clone(), status),
            None => self.services.remove(&id),
        };
        self.counts.restarts -= previous.map_or(0, |status| status.restarts);

        self.revision += 1;
        self.recent_changes.push_front(id);
        self.recent_changes.truncate(RECENT_CHANGES_MAX);
    }

    /// Returns the services that have changed since the revision `seen`, and advances it. Returns `None` if any may have.
    pub(crate) fn changes_since(&self, seen: &mut Option<usize>) -> Option<BTreeSet<String>> {
        let count = self.revision - seen.replace(self.revision)?;
        (count <= self.recent_changes.len()).then(|| self.recent_changes.iter().take(count).cloned().collect())
    }

    /// Returns the endpoints of all ready instances.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let instances = self
            .services
            .iter()
            .flat_map(|(id, service)| service.ready().map(move |instance| (id, instance)));
        let endpoints = instances.flat_map(|(id, instance)| {
            instance.ports.iter().map(move |port| Endpoint {
                service: id.clone(),
                index: instance.index,
                name: port.name.clone(),
                host: instance.host_for_endpoints(),
                port: port.port,
                task_id: instance.task_id.clone().unwrap_or_default(),
                agent_id: instance.agent_id.clone(),
            })
        });
        endpoints.collect()
    }

    /// Returns `host:port` of a named port for each ready instance of a service.
    pub fn addresses(&self, service: &str, port_name: &str) -> Vec<String> {
        let endpoints = self.endpoints().into_iter();
        endpoints
            .filter(|endpoint| endpoint.service == service && endpoint.name == port_name)
            .map(|endpoint| address::join(&endpoint.host, endpoint.port))
            .collect()
    }
}

/// The part of a service's status that follows from the plan and from its stored versions.
pub(crate) fn service_status(
    plan: &Plan,
    service: &Service,
    versions: Option<&Versions>,
    claims: &Claims,
    default_role: &str,
) -> ServiceStatus {
    let id = &service.spec.id;
    let instances: Vec<_> = service
        .slots
        .iter()
        .map(|(index, slot)| {
            let id = InstanceId::new(id, *index);
            instance_status(&id, service, slot, plan.volume_sets().of(&id))
        })
        .collect();
    let unused_sets = plan
        .volume_sets()
        .of_service(id)
        .filter(|volume_set| !service.slots.contains_key(&volume_set.instance.index));
    let running = instances
        .iter()
        .filter(|instance| instance.state == State::Running)
        .count();
    let silent = instances.iter().any(|instance| instance.silent);
    let (wanted, mut spec) = (service.wanted(), service.spec.clone());
    if spec.per_agent {
        spec.instances = wanted;
    }
    ServiceStatus {
        outage: plan.outage().filter(|_| silent).cloned(),
        spec,
        wanted,
        no_agent_reason: service.no_agent_reason().map(str::to_owned),
        autoscale: None,
        role: service.spec.role_or(default_role).to_owned(),
        blocked_reason: None,
        hold_reason: None,
        version: service.version,
        instance_version: service.instance_version,
        // A service that is being removed loses every conflict between claims.
        created: versions.map_or(u64::MAX, |versions| versions.created),
        claimed: versions.map(|versions| versions.claimed.clone()).unwrap_or_default(),
        ignored_labels: claims.index.notes(id).to_vec(),
        update: update_status(service),
        outdated_secrets: versions.is_some_and(Versions::has_outdated_secrets),
        ready: service.serving(),
        removed: service.removed,
        running: u32::try_from(running).unwrap_or(u32::MAX),
        restarts: service.restarts,
        recent_failures: service.recent_failures.iter().cloned().collect(),
        instances,
        retained_volumes: unused_sets.map(volume_location).collect(),
        pending: Vec::new(),
        initializing: versions.is_some_and(Versions::is_initializing),
        primary: versions.and_then(Versions::primary),
        live_state: versions.map(|versions| versions.live_state.clone()).unwrap_or_default(),
        verdicts: Default::default(),
    }
}

fn update_status(service: &Service) -> Update {
    let (state, reason) = match &service.rollout.state {
        RolloutState::Rolling { .. } => (UpdateState::Rolling, None),
        RolloutState::Done => (UpdateState::Done, None),
        RolloutState::Failed { reason } => (UpdateState::Paused, Some(reason.clone())),
    };
    let rollout = &service.rollout;
    let min_ready = rollout.min_ready.as_ref().filter(|_| rollout.is_observing());
    Update {
        state,
        min_ready_ms: min_ready.map(|min_ready| min_ready.duration),
        observed_until_ms: min_ready.and_then(MinReady::until),
        outdated: service.outdated(),
        reason,
        rollback_reason: rollout.rollback.as_ref().map(|rollback| rollback.reason.clone()),
        rollback_version: rollout.rollback.as_ref().map(|rollback| rollback.version),
    }
}

fn volume_location(volume_set: &VolumeSet) -> VolumeLocation {
    VolumeLocation {
        index: volume_set.instance.index,
        agent_id: volume_set.agent.agent_id.clone(),
        host: volume_set.agent.hostname.clone(),
        volumes: volume_set.volumes.iter().map(|volume| volume.id.clone()).collect(),
        ports: volume_set.ports.clone(),
    }
}

fn instance_status(id: &InstanceId, service: &Service, slot: &Slot, volume_set: Option<&VolumeSet>) -> Instance {
    let (state, running_since_ms, due_ms) = match slot.phase {
        Phase::Missing { due } => (State::Missing, None, Some(due)),
        Phase::Starting => (State::Starting, None, None),
        Phase::Running { since } => (State::Running, Some(since), None),
        Phase::Unreachable { running_since, .. } => (State::Unreachable, running_since, None),
    };
    let task = slot.task.as_ref();
    let assignment = service.assignment(id.index);
    let host = task.map(|task| &task.agent.hostname);
    let moving = volume_set
        .and_then(|set| set.move_target.as_deref())
        .map(|target| MoveStatus {
            id: target.id.clone(),
            stage: match (target.exists, task) {
                (false, _) => MoveStage::Reserving,
                (true, Some(_)) => MoveStage::Stopping,
                (true, None) => MoveStage::Copying,
            },
            to: volume_location(target),
        });
    Instance {
        index: id.index,
        state: if slot.is_terminating() { State::Ending } else { state },
        task_id: task.map(|task| task.task_id.clone()),
        agent_id: task.and_then(|task| task.agent_id()).map(str::to_owned),
        host: host.or(assignment.map(|to| &to.host)).cloned().unwrap_or_default(),
        assignment: assignment.cloned(),
        addresses: slot.addresses.clone(),
        ready: service.serves(id.index, slot),
        silent: service.is_silent(slot),
        ports: task.map(|task| task.ports.clone()).unwrap_or_default(),
        version: task.map(|task| task.version),
        running_since_ms,
        failures: slot.failures,
        crash_looping: slot.is_crash_looping(),
        recent_restarts: u32::try_from(slot.recent_restarts.len()).unwrap_or(u32::MAX),
        due_ms,
        last_exit: slot.last_exit.clone(),
        last_exit_ms: slot.last_exit_at,
        check_output: None,
        check_error: None,
        warning: None,
        loopback_only: false,
        refused_binds: None,
        progress: slot.progress.clone(),
        image: task.and_then(|task| Some(slot.image_of(task.version)?.to_owned())),
        pending_reason: moving.as_ref().map(|moving| move_reason(id, moving)),
        sidecars: task.map(|task| sidecars(slot, task)).unwrap_or_default(),
        volumes: volume_set.map(volume_location),
        held: None,
        old_address: None,
        moving,
    }
}

fn move_reason(id: &InstanceId, moving: &MoveStatus) -> String {
    let VolumeLocation { host, agent_id, .. } = &moving.to;
    let cancel = format!("`proffer service move {id} --cancel`");
    match moving.stage {
        MoveStage::Reserving => {
            format!("it moves to {host} when that agent offers enough resources; {cancel} cancels the move")
        }
        MoveStage::Stopping => format!("it moves to {host} when it has stopped"),
        MoveStage::Copying => format!(
            "it is stopped while its volumes are copied to {host}; if the copy was interrupted, run \
             `proffer service move {id} --to {agent_id}` or {cancel}"
        ),
    }
}

fn sidecars(slot: &Slot, task: &Launch) -> Vec<SidecarStatus> {
    let all = task.sidecars.iter().map(|sidecar| {
        let task_id = sidecar.task_id(&task.task_id);
        let state = match slot.task_group.reported(&task_id) {
            Some(state) if state.is_terminal() => State::Missing,
            _ if slot.is_terminating() => State::Ending,
            Some(ObservedState::Running) => State::Running,
            Some(ObservedState::Unreachable) => State::Unreachable,
            _ => State::Starting,
        };
        SidecarStatus {
            name: sidecar.name.clone(),
            task_id,
            state,
        }
    });
    all.collect()
}
