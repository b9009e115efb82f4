//! How instances and their tasks are called.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::agent_metadata::{AgentMetadata, PortAssignment};
use crate::spec::ServiceSpec;

/// Milliseconds since the epoch.
pub type Millis = u64;

/// One instance of a service, shown as `web.2`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    /// The id of the service.
    pub service: String,
    /// From 0 to one less than the number of instances.
    pub index: u32,
}

impl InstanceId {
    /// The instance of a task id such as `web.2.1f3a`.
    pub fn of_task(task_id: &str) -> Option<Self> {
        let mut parts = task_id.split('.');
        let (service, index, unique) = (parts.next()?, parts.next()?, parts.next()?);
        if service.is_empty() || unique.is_empty() || parts.next().is_some() {
            return None;
        }
        Some(Self {
            service: service.to_owned(),
            index: index.parse().ok()?,
        })
    }

    /// The instance of a task id such as `web.2.1f3a`, or of that of one beside it such as `web.2.1f3a.tail`, with the id of the instance's
    /// own task.
    pub fn of_member(task_id: &str) -> Option<(Self, &str)> {
        let main = match task_id.match_indices('.').nth(2) {
            Some((end, _)) if end + 1 < task_id.len() && !task_id[end + 1..].contains('.') => &task_id[..end],
            _ => task_id,
        };
        Some((Self::of_task(main)?, main))
    }

    /// The id of a task of this instance; `unique` tells it from its other tasks.
    pub fn task_id(&self, unique: &str) -> String {
        format!("{self}.{unique}")
    }
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.index)
    }
}

/// The launch of one task; what is written down before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The task.
    pub task_id: String,
    /// Whose task it is.
    pub instance: InstanceId,
    /// The version of the specification that it has.
    pub version: u64,
    /// The agent on which it is launched.
    #[serde(default)]
    pub machine: AgentMetadata,
    /// What has to be heard of it before it takes requests.
    #[serde(default)]
    pub gates: Gates,
    /// Its ports, in the order of the specification.
    pub ports: Vec<PortAssignment>,
    /// What is launched beside it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<Beside>,
}

/// A task that is launched beside that of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beside {
    /// The name of the sidecar.
    pub name: String,
    /// Whether the instance goes on without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
}

impl Beside {
    /// What a specification wants beside each instance.
    pub fn all_of(spec: &ServiceSpec) -> Vec<Self> {
        let sidecars = spec.sidecars.iter().map(|sidecar| Self {
            name: sidecar.name.clone(),
            optional: sidecar.optional,
        });
        sidecars.collect()
    }

    /// The id of its task, beside the one of the instance.
    pub fn task_id(&self, main: &str) -> String {
        format!("{main}.{}", self.name)
    }
}

impl Launch {
    /// What can be said of a task of which only the id is known.
    pub(super) fn unknown(task_id: &str, instance: InstanceId, version: u64, agent_id: Option<String>) -> Self {
        Self {
            task_id: task_id.to_owned(),
            instance,
            version,
            machine: AgentMetadata {
                agent_id: agent_id.unwrap_or_default(),
                ..AgentMetadata::default()
            },
            gates: Gates::default(),
            ports: Vec::new(),
            sidecars: Vec::new(),
        }
    }

    /// The ids of all its tasks, its own first.
    pub fn task_ids(&self) -> impl Iterator<Item = String> + '_ {
        let sidecars = self.sidecars.iter().map(|beside| beside.task_id(&self.task_id));
        std::iter::once(self.task_id.clone()).chain(sidecars)
    }

    /// Which sidecar a task is of, where it is of one.
    pub fn sidecar(&self, task_id: &str) -> Option<&Beside> {
        let name = task_id.strip_prefix(&self.task_id)?.strip_prefix('.')?;
        self.sidecars.iter().find(|beside| beside.name == name)
    }

    /// Its agent, where that is known.
    pub fn agent_id(&self) -> Option<&str> {
        Some(self.machine.agent_id.as_str()).filter(|id| !id.is_empty())
    }
}

/// What has to be heard of an instance, beside that it runs, before it takes requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gates {
    /// That its health check succeeded.
    pub health: bool,
    /// That its readiness check succeeded.
    pub readiness: bool,
}

impl Gates {
    /// Those of a specification.
    pub fn of(spec: &ServiceSpec) -> Self {
        Self {
            health: spec.health.is_some(),
            readiness: spec.readiness.is_some(),
        }
    }

    /// Whether an instance with these verdicts takes requests.
    pub fn open(self, verdicts: Verdicts) -> bool {
        (!self.health || verdicts.healthy == Some(true)) && (!self.readiness || verdicts.ready == Some(true))
    }
}

/// What the checks of an instance said last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// The health check.
    pub healthy: Option<bool>,
    /// The readiness check.
    pub ready: Option<bool>,
}

impl Verdicts {
    /// What is known after more was heard.
    pub(super) fn and_then(self, later: Self) -> Self {
        Self {
            healthy: later.healthy.or(self.healthy),
            ready: later.ready.or(self.ready),
        }
    }
}
