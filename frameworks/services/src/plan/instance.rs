//! Instance and task ids, and the record of a launch.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::agent_metadata::{AgentMetadata, PortAssignment};
use crate::spec::ServiceSpec;

/// Milliseconds: a Unix timestamp or a duration.
pub type Millis = u64;

/// One instance of a service, shown as `web.2`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    pub service: String,
    /// The instance index. Indices start at 0, or at `SECOND_SIDE_START` on the second side of a blue-green update.
    pub index: u32,
}

impl InstanceId {
    pub fn new(service: &str, index: u32) -> Self {
        let service = service.to_owned();
        Self { service, index }
    }

    /// Parses a task id such as `web.2.1f3a`.
    pub fn from_task_id(task_id: &str) -> Option<Self> {
        let mut parts = task_id.split('.');
        let (service, index, unique) = (parts.next()?, parts.next()?, parts.next()?);
        if service.is_empty() || unique.is_empty() || parts.next().is_some() {
            return None;
        }
        Some(Self::new(service, index.parse().ok()?))
    }

    /// Parses a main task id such as `web.2.1f3a` or a sidecar's such as `web.2.1f3a.tail`. Also returns the main task
    /// id.
    pub fn from_group_task_id(task_id: &str) -> Option<(Self, &str)> {
        let main = match task_id.match_indices('.').nth(2) {
            Some((end, _)) if end + 1 < task_id.len() && !task_id[end + 1..].contains('.') => &task_id[..end],
            _ => task_id,
        };
        Some((Self::from_task_id(main)?, main))
    }

    /// Builds a task id of this instance with a `unique` suffix.
    pub fn task_id(&self, unique: &str) -> String {
        format!("{self}.{unique}")
    }
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.index)
    }
}

/// The record of a launch, which is stored before the task is launched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The id of the main task.
    pub task_id: String,
    pub instance: InstanceId,
    pub version: u64,
    /// The agent on which it is launched.
    #[serde(default, rename = "machine")]
    pub agent: AgentMetadata,
    /// The checks that must pass before it is ready.
    #[serde(default)]
    pub gates: ReadinessGates,
    /// Its ports, in the order of the specification.
    pub ports: Vec<PortAssignment>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<LaunchedSidecar>,
    /// The addresses of other services and peers that its templates expanded to, by placeholder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchedSidecar {
    pub name: String,
    /// True if the instance keeps running when this sidecar exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// True if its readiness check must pass.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub readiness: bool,
}

impl LaunchedSidecar {
    pub fn all_of(spec: &ServiceSpec) -> Vec<Self> {
        let sidecars = spec.sidecars.iter().map(|sidecar| Self {
            name: sidecar.name.clone(),
            optional: sidecar.optional,
            readiness: sidecar.readiness.is_some(),
        });
        sidecars.collect()
    }

    pub fn task_id(&self, main: &str) -> String {
        format!("{main}.{}", self.name)
    }
}

impl Launch {
    /// A placeholder for a task that is known only by its id.
    pub(super) fn unknown(task_id: &str, instance: InstanceId, version: u64, agent_id: Option<String>) -> Self {
        Self {
            task_id: task_id.to_owned(),
            instance,
            version,
            agent: AgentMetadata {
                agent_id: agent_id.unwrap_or_default(),
                ..AgentMetadata::default()
            },
            gates: ReadinessGates::default(),
            ports: Vec::new(),
            sidecars: Vec::new(),
            addresses: BTreeMap::new(),
        }
    }

    /// The ids of all its tasks, the main task first.
    pub fn task_ids(&self) -> impl Iterator<Item = String> + '_ {
        let sidecars = self.sidecars.iter().map(|sidecar| sidecar.task_id(&self.task_id));
        std::iter::once(self.task_id.clone()).chain(sidecars)
    }

    /// The sidecar that a task id belongs to.
    pub fn sidecar(&self, task_id: &str) -> Option<&LaunchedSidecar> {
        let name = task_id.strip_prefix(&self.task_id)?.strip_prefix('.')?;
        self.sidecars.iter().find(|sidecar| sidecar.name == name)
    }

    /// Returns true if the check results make the instance ready.
    pub(super) fn passes(&self, checks: CheckResults) -> bool {
        self.gates.are_passed(checks) && (checks.ready == Some(true) || !self.has_sidecar_readiness())
    }

    pub(super) fn has_sidecar_readiness(&self) -> bool {
        self.sidecars.iter().any(|sidecar| sidecar.readiness)
    }

    /// Its agent, if known.
    pub fn agent_id(&self) -> Option<&str> {
        Some(self.agent.agent_id.as_str()).filter(|id| !id.is_empty())
    }
}

/// The checks that a running instance must pass to be ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessGates {
    /// True if the health check must pass.
    pub health: bool,
    /// True if the readiness check must pass.
    pub readiness: bool,
    /// True if the readiness command can pass with a warning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub warnings: bool,
    /// True if the readiness command can pass as the primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub primary: bool,
}

impl ReadinessGates {
    pub fn of(spec: &ServiceSpec) -> Self {
        Self {
            health: spec.health.is_some(),
            readiness: spec.readiness.is_some(),
            warnings: spec.readiness.as_ref().is_some_and(|check| check.warnings),
            primary: spec.reports_primary(),
        }
    }

    /// Returns true if the check results make the instance ready.
    pub fn are_passed(self, checks: CheckResults) -> bool {
        (!self.health || checks.healthy == Some(true)) && (!self.readiness || checks.ready == Some(true))
    }
}

/// The latest check results of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckResults {
    /// The health check.
    pub healthy: Option<bool>,
    /// The readiness check.
    pub ready: Option<bool>,
}

impl CheckResults {
    /// Merges in later results.
    pub(super) fn and_then(self, later: Self) -> Self {
        Self {
            healthy: later.healthy.or(self.healthy),
            ready: later.ready.or(self.ready),
        }
    }
}
