//! The status of a service and its instances. An instance is one replica of a service, identified by its index.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{LiveState, Spec};
use crate::changes::Verdicts;

/// Milliseconds: a Unix timestamp or a duration.
type Millis = u64;

/// The status of a service. Its scheduler has the parsed specification for `S`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, bound(deserialize = "S: Deserialize<'de> + Default"))]
#[schemars(rename = "ServiceStatus", bound = "S: JsonSchema + Default + Serialize")]
pub struct ServiceStatus<S = Spec> {
    pub spec: S,
    /// The effective role.
    pub role: String,
    /// The reason why no instance can start. Set if the scheduler's credential has no permission for the service's
    /// role.
    #[serde(skip_serializing_if = "Option::is_none", rename = "blocked")]
    pub blocked_reason: Option<String>,
    /// Set if the service is held after a restore of the masters, so that no instance starts or stops.
    #[serde(skip_serializing_if = "Option::is_none", rename = "held")]
    pub hold_reason: Option<String>,
    pub version: u64,
    /// The version that instances should run. This is the last version that changed more than the number of instances.
    pub instance_version: u64,
    /// The creation sequence number. Newer services have higher numbers.
    pub created: u64,
    /// The order of the proxy claims (host names and listeners that labels request) added after the service's creation.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claimed: BTreeMap<String, u64>,
    /// The explanations of labels that have no effect at proxies or in discovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored_labels: Vec<String>,
    /// The progress of the rolling update.
    pub update: Update,
    /// Set if a restart for a changed secret was reverted, so that instances may run with its earlier value.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outdated_secrets: bool,
    /// True if the service is being removed.
    pub removed: bool,
    /// The desired number of instances. It is also set for a per-agent service, which runs one on each matching agent.
    pub wanted: u32,
    /// Why a per-agent service has no instance to start.
    #[serde(skip_serializing_if = "Option::is_none", rename = "waits_for")]
    pub no_agent_reason: Option<String>,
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
    /// True until the service's first `after_ready` steps have succeeded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub initializing: bool,
    /// The index of the instance that takes writes: the primary among members, or the only instance with volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<u32>,
    #[serde(skip_serializing_if = "LiveState::is_empty")]
    pub live_state: LiveState,
    #[serde(flatten)]
    pub verdicts: Verdicts,
}

/// A start, stop or `after_ready` step that the scheduler has postponed, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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

/// Why a member has to stop, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StopCause {
    Drain,
    Move,
    Maintenance,
    Replace,
    Restart,
    ScaleDown,
    Update,
}

/// The location of an instance's persistent volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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
    /// The version that is this rollback. Later changes of the number of instances keep it and its reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_version: Option<u64>,
}

/// The state of a rolling update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Instances are being replaced, or started.
    #[default]
    Rolling,
    /// All instances have the new version and have been ready.
    Done,
    /// The update made no progress and needs an operator.
    Paused,
}

/// The status of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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
    /// Set if it has no readiness check, and listens only on loopback, where clients cannot reach it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loopback_only: bool,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveStatus {
    /// The id that the commit must name.
    pub id: String,
    pub stage: MoveStage,
    /// The target's volumes, in the order of the instance's own.
    pub to: VolumeLocation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The target's volumes do not exist yet.
    Reserving,
    Stopping,
    /// The instance stays stopped until a client has copied the data and commits the move.
    Copying,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SidecarStatus {
    pub name: String,
    pub task_id: String,
    /// The life cycle state; `missing` after it has terminated.
    pub state: State,
}

/// The life cycle state of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has no task, and is waiting for its backoff or for an offer.
    #[default]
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

/// A port assigned to an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PortAssignment {
    /// Its name in the specification.
    pub name: String,
    /// The port on the agent.
    pub port: u16,
}

/// An exit that the scheduler did not request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Failure {
    pub index: u32,
    pub task_id: String,
    pub host: String,
    /// The Unix time in milliseconds at which the scheduler learned of it.
    pub at_ms: Millis,
    pub message: String,
}

/// An outage: most agents with instances are unresponsive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Outage {
    /// Its start, as Unix time in milliseconds.
    pub since_ms: Millis,
    /// The number of unresponsive agents with instances.
    pub silent: u32,
    /// The number of agents with instances.
    pub agents: u32,
}

/// The agent to which an instance index is assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Assignment {
    pub agent_id: String,
    pub host: String,
    /// False if the agent is deactivated, draining or unreachable. An agent that is only disconnected is expected back,
    /// and stays schedulable.
    #[serde(rename = "schedulable")]
    pub is_schedulable: bool,
}

/// The result of the latest round.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AutoscaleStatus {
    /// The mean load of the measured instances; `None` if there is none.
    pub value: Option<f64>,
    pub target: f64,
    /// The number of instances with a usable sample.
    pub measured: u32,
    /// Why the number of instances stays or changes.
    pub reason: String,
    /// Why a ready instance has no sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_decision: Option<Decision>,
    /// The number of changes that this scheduler has made.
    pub changes: u64,
}

/// A change of the number of instances.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Decision {
    /// The Unix time in milliseconds.
    pub at_ms: u64,
    pub from: u32,
    pub to: u32,
    /// The mean load of the measured instances.
    pub value: f64,
    pub target: f64,
}

impl Instance {
    /// The host part of its `host:port` addresses.
    pub fn host_for_endpoints(&self) -> String {
        match self.addresses.first() {
            Some(IpAddr::V6(address)) => format!("[{address}]"),
            Some(IpAddr::V4(address)) => address.to_string(),
            None => self.host.clone(),
        }
    }
}

impl<S> ServiceStatus<S> {
    /// Adds the pending actions to the reasons of their instances.
    pub fn explain_pending_actions(&mut self) {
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
        let desired = if self.removed { 0 } else { self.wanted };
        let is_current =
            |instance: &Instance| instance.state == State::Running && instance.version == Some(self.instance_version);
        self.running == desired && self.instances.iter().all(is_current)
    }

    /// The reason for an automatic rollback that came after `version`.
    pub fn rollback_after(&self, version: u64) -> Option<&str> {
        // Older schedulers do not name the version.
        let rollback = self.update.rollback_version.unwrap_or(self.version);
        self.update.rollback_reason.as_deref().filter(|_| rollback > version)
    }

    /// Returns true if the scheduler may be about to make a new version, because a secret has changed.
    pub fn awaits_new_version(&self) -> bool {
        let is_restart =
            |action: &PendingAction| action.index.is_none() && action.kind == ActionKind::Stop(StopCause::Restart);
        self.pending.iter().any(is_restart)
    }

    /// Returns true if the scheduler has yet to carry out something that it has accepted, which a finished update and
    /// ready instances do not rule out: a stop, an `after_ready` step, the growth of a volume, or a move.
    pub fn has_pending_changes(&self) -> bool {
        let waits = |instance: &Instance| !instance.silent && instance.pending_reason.is_some();
        !self.pending.is_empty() || self.ready().any(waits)
    }
}

impl ServiceStatus {
    /// Parses a status. Schedulers of 0.1.0 have the desired number of instances only in the specification.
    pub fn from_value(mut value: Value) -> serde_json::Result<Self> {
        if let Some(fields) = value.as_object_mut().filter(|fields| !fields.contains_key("wanted")) {
            let wanted = fields.get("spec").and_then(|spec| spec["instances"].as_u64());
            fields.insert("wanted".to_owned(), wanted.unwrap_or_default().into());
        }
        serde_json::from_value(value)
    }

    /// The name of an instance, such as `web.2`.
    pub fn name_of(&self, instance: &Instance) -> String {
        format!("{}.{}", self.spec.id, instance.index)
    }
}
