//! The service catalogue: the status of every service and instance, as the HTTP API returns it. An instance is one
//! replica of a service, identified by its index.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::autoscaler::AutoscaleStatus;
use crate::claims::Claims;
use crate::per_agent::Assignment;
use crate::plan::agent_outage::Outage;
use crate::plan::min_ready::MinReady;
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{
    Failure, InstanceId, Launch, Millis, ObservedState, Phase, Plan, PortAssignment, RolloutState, Service, Slot,
    StopCause,
};
use crate::proxy_labels::ClaimSequences;
use crate::spec::ServiceSpec;
use crate::versions::Versions;

/// A snapshot of all services and their instances. The scheduler publishes a new one after each change.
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

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ServiceStatus {
    pub spec: ServiceSpec,
    /// The effective role.
    pub role: String,
    /// The reason why no instance can start. Set if the scheduler's credential has no permission for the service's
    /// role.
    #[serde(skip_serializing_if = "Option::is_none", rename = "blocked")]
    pub blocked_reason: Option<String>,
    pub version: u64,
    /// The version that instances should run. This is the last version that changed more than the number of instances.
    pub instance_version: u64,
    /// The creation sequence number. Newer services have higher numbers.
    pub created: u64,
    /// The order of the proxy claims (host names and listeners that labels request) added after the service's creation.
    #[serde(skip_serializing_if = "ClaimSequences::is_empty")]
    pub claimed: ClaimSequences,
    /// The explanations of labels that have no effect at proxies or in discovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored_labels: Vec<String>,
    /// The progress of the rolling update.
    pub update: Update,
    /// True if the service is being removed.
    pub removed: bool,
    /// The desired number of instances. It is also set for a per-agent service, which runs one on each matching agent.
    pub wanted: u32,
    /// Why a per-agent service has no instance to start.
    #[serde(skip_serializing_if = "Option::is_none", rename = "waits_for")]
    pub no_agent_reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleStatus>,
    /// The number of running instances.
    pub running: u32,
    /// The number of ready instances, excluding those on unresponsive agents.
    pub ready: u32,
    /// The number of instances replaced since creation because they terminated, were lost or became unreachable.
    pub restarts: u64,
    /// The latest exits that the scheduler did not request, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent_failures: Vec<Failure>,
    /// The instances by index.
    pub instances: Vec<Instance>,
    /// The current outage, if it affects instances of this service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The persistent volumes that are kept for instances that a scale-down has removed.
    #[serde(skip_serializing_if = "Vec::is_empty", rename = "kept_volumes")]
    pub retained_volumes: Vec<VolumeLocation>,
    /// The postponed actions: stops, serial starts and `after_ready` steps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<PendingAction>,
}

/// A start, stop or `after_ready` step that the scheduler has postponed, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PendingAction {
    /// The instance, once it is chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    pub kind: ActionKind,
    pub reason: String,
    /// The output of the last failed attempt of a command. Requires the `read` permission.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ActionKind {
    /// The serial start of a member.
    Start,
    /// An `after_ready` step.
    AfterReady,
    /// The voluntary stop of a member.
    #[serde(untagged)]
    Stop(StopCause),
}

/// The location of an instance's persistent volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VolumeLocation {
    pub index: u32,
    pub agent_id: String,
    pub host: String,
    /// The volume ids.
    pub volumes: Vec<String>,
    /// The ports that the instance keeps with them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortAssignment>,
}

/// The progress of a rolling update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Update {
    pub state: UpdateState,
    /// The number of instances with an older version.
    pub outdated: u32,
    /// The observation period: the time for which an instance of the new version must stay ready before the update
    /// continues. `None` once an instance has stayed ready for that long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_ready_ms: Option<Millis>,
    /// The Unix time in milliseconds at which the observation ends, if an instance stays ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_until_ms: Option<Millis>,
    /// Why the update is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The reason for an automatic rollback, in progress or complete.
    #[serde(skip_serializing_if = "Option::is_none", rename = "reverts")]
    pub rollback_reason: Option<String>,
}

/// The state of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Instances are being replaced, or started.
    Rolling,
    /// All instances have the new version and have been ready.
    Done,
    /// The update made no progress and needs an operator.
    Paused,
}

/// The status of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Instance {
    /// Its index within the service.
    pub index: u32,
    pub state: State,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_id: Option<String>,
    /// The agent of its task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
    /// The agent's host name; empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// The agent to which the index of a per-agent instance belongs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub assignment: Option<Assignment>,
    /// The container's IP addresses, if its ports are not mapped to host ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// True if it runs and passes its checks. On an unresponsive agent it counts as ready only if there is no better
    /// instance.
    pub ready: bool,
    /// True if its agent sends no heartbeats and does not answer probes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortAssignment>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The Unix time in milliseconds at which it started running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<Millis>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// True after so many consecutive failures that it is unlikely to recover.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub crash_looping: bool,
    /// The number of exits after a stable run in the last ten minutes, up to 100.
    pub recent_restarts: u32,
    /// The Unix time in milliseconds at which its restart backoff ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<Millis>,
    /// Why its last task terminated.
    #[serde(skip_serializing_if = "Option::is_none", rename = "last_end")]
    pub last_exit: Option<String>,
    /// The Unix time in milliseconds at which its last task terminated.
    #[serde(skip_serializing_if = "Option::is_none", rename = "last_end_ms")]
    pub last_exit_ms: Option<Millis>,
    /// The output of its last failed check. Requires the `read` permission.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_output: Option<String>,
    /// The error of its last failed check, while it is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_error: Option<String>,
    /// The warning that its readiness command reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The ports that its task tried to bind without having them, and its refused connections, as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_binds: Option<String>,
    /// Start-up progress, such as that of the image pull.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The image digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The reason why it is pending. Placement obstacles are set only in responses about a single service.
    #[serde(skip_serializing_if = "Option::is_none", rename = "waits_for")]
    pub pending_reason: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<SidecarStatus>,
    /// Its persistent volumes, which pin it to their agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<VolumeLocation>,
    /// Why the scheduler does not start or replace it, in order to protect data, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<String>,
    /// The address of another service or a peer that it holds and that no longer exists, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", rename = "move")]
    pub moving: Option<MoveStatus>,
}

/// The progress of an instance's move to another agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MoveStatus {
    /// The id that the commit must name.
    pub id: String,
    pub stage: MoveStage,
    /// The target's volumes, in the order of the instance's own.
    pub to: VolumeLocation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The target's volumes do not exist yet.
    Reserving,
    Stopping,
    /// The instance stays stopped until a client has copied the data and commits the move.
    Copying,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SidecarStatus {
    pub name: String,
    pub task_id: String,
    /// The life cycle state; `missing` after it has terminated.
    pub state: State,
}

/// The life cycle state of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has no task, and is waiting for its backoff or for an offer.
    Missing,
    /// Its task was launched and is not running yet.
    Starting,
    /// Its task is running.
    Running,
    /// Its agent is unreachable.
    Unreachable,
    /// Its task is being killed.
    Ending,
}

/// The address of one port of a ready instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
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
    pub(crate) fn build(
        plan: &Plan,
        versions: &BTreeMap<String, Versions>,
        claims: &Claims,
        default_role: &str,
        framework_id: Option<String>,
        connected: bool,
        counts: &SchedulerStats,
    ) -> Self {
        let services = plan.services().iter().map(|(id, service)| {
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
            let status = ServiceStatus {
                outage: plan.outage().filter(|_| silent).cloned(),
                spec,
                wanted,
                no_agent_reason: service.no_agent_reason(),
                autoscale: None,
                role: service.spec.role_or(default_role).to_owned(),
                blocked_reason: None,
                version: service.version,
                instance_version: service.instance_version,
                // A service that is being removed loses every conflict between claims.
                created: versions.get(id).map_or(u64::MAX, |versions| versions.created),
                claimed: versions
                    .get(id)
                    .map(|versions| versions.claimed.clone())
                    .unwrap_or_default(),
                ignored_labels: claims.index.notes(id).to_vec(),
                update: update_status(service),
                ready: service.serving(),
                removed: service.removed,
                running: u32::try_from(running).unwrap_or(u32::MAX),
                restarts: service.restarts,
                recent_failures: service.recent_failures.iter().cloned().collect(),
                instances,
                retained_volumes: unused_sets.map(volume_location).collect(),
                pending: Vec::new(),
            };
            (id.clone(), status)
        });
        let services: BTreeMap<_, _> = services.collect();
        let restarts = services.values().map(|service| service.restarts).sum();
        let slots = plan.services().values().flat_map(|service| service.slots.values());
        let unreconciled = slots.filter(|slot| slot.task.is_some() && !slot.is_reconciled).count();
        Self {
            framework_id,
            connected,
            unreconciled: u32::try_from(unreconciled).unwrap_or(u32::MAX),
            outage: plan.outage().cloned(),
            claims: claims.clone(),
            services,
            counts: SchedulerStats {
                restarts,
                ..counts.clone()
            },
        }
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
            .map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port))
            .collect()
    }
}

impl Instance {
    /// The host part of its `host:port` addresses.
    pub(crate) fn host_for_endpoints(&self) -> String {
        match self.addresses.first() {
            Some(IpAddr::V6(address)) => format!("[{address}]"),
            Some(IpAddr::V4(address)) => address.to_string(),
            None => self.host.clone(),
        }
    }
}

impl ServiceStatus {
    /// Adds the pending actions to the reasons of their instances.
    pub(crate) fn explain_pending_actions(&mut self) {
        for action in &self.pending {
            let found = (self.instances).binary_search_by_key(&action.index, |instance| Some(instance.index));
            let Ok(position) = found else { continue };
            let reason = &mut self.instances[position].pending_reason;
            let other = reason.take().filter(|_| action.kind != ActionKind::Start);
            let other = other.map(|other| format!("{other}; ")).unwrap_or_default();
            let output = action.output.iter().flat_map(|output| output.split_whitespace());
            let output = output.collect::<Vec<_>>().join(" ");
            let label = if output.is_empty() { "" } else { "; its output: " };
            *reason = Some(format!("{other}{}{label}{output}", action.reason));
        }
    }

    /// The instances that are running and not being killed.
    pub fn running(&self) -> impl Iterator<Item = &Instance> {
        self.instances
            .iter()
            .filter(|instance| instance.state == State::Running)
    }

    pub fn ready(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| instance.ready)
    }

    /// Returns true if exactly the desired number of instances run, all at the desired version.
    pub fn is_settled(&self) -> bool {
        let desired = if self.removed { 0 } else { self.spec.instances };
        let is_current =
            |instance: &Instance| instance.state == State::Running && instance.version == Some(self.instance_version);
        self.running == desired && self.instances.iter().all(is_current)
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
        rollback_reason: rollout.rollback_reason.clone(),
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
