//! The results of changes to services, and of their dry runs.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Difference;

/// The result of an accepted change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Accepted {
    pub version: u64,
    /// The last version that changed more than the number of instances.
    pub instance_version: u64,
    /// True if the service is new.
    pub created: bool,
    /// True if the service was already as requested, so that nothing was stored. `version` is then the current one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// The explanations of labels that have no effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored_labels: Vec<String>,
    /// For a rollback, the version that was restored.
    #[serde(skip_serializing_if = "Option::is_none", rename = "again")]
    pub restored_version: Option<u64>,
    /// The id of the change in the service's `changes`. It is absent if nothing was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The result of an accepted restart or replacement of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InstanceAccepted {
    /// The task that is to stop.
    pub task_id: Option<String>,
    /// The ids of the volumes that are to be destroyed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The id of the change in the service's `changes`. It is absent if nothing was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The result of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Preview {
    /// The role that the service would have.
    pub role: String,
    /// The current version; `None` for a new service.
    pub version: Option<u64>,
    /// True if applying it would change neither the specification nor an instance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    pub differences: Vec<Difference>,
    /// The number of running instances that would be replaced.
    #[serde(rename = "replaces")]
    pub replaced: u32,
    /// The minimum number of ready instances during the update.
    #[serde(rename = "least_ready")]
    pub min_ready: u32,
    /// The instances that would start immediately, and their placement in the current cluster.
    pub starts: Vec<PlannedStart>,
    /// The number of new instances that cannot be placed now.
    #[serde(rename = "without_place")]
    pub unplaceable: u32,
    /// The reason why those instances cannot be placed, or why a per-agent service would have none.
    #[serde(skip_serializing_if = "Option::is_none", rename = "obstacles")]
    pub unplaceable_reason: Option<String>,
    /// The indices of the instances that would be removed.
    #[serde(rename = "ends")]
    pub removed_indices: Vec<u32>,
    /// The effect on quotas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quota: Vec<QuotaUse>,
    /// The agents on which revocable tasks would be preempted.
    #[serde(skip_serializing_if = "Vec::is_empty", rename = "recalls")]
    pub preemptions: Vec<Preemption>,
    /// Why the change would be refused, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// True if the change would be refused, or instances would wait for a secret or for room. Schedulers before 0.1.4
    /// omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<bool>,
}

impl Preview {
    /// Returns true if the change starts instances for which the agents or the quota have no room now.
    pub fn lacks_room(&self) -> bool {
        !self.unchanged && (self.unplaceable > 0 || self.quota.iter().any(|quota| quota.beyond_limit))
    }
}

/// One instance that would be started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlannedStart {
    pub index: u32,
    pub agent_id: String,
    pub host: String,
}

/// The effect of a change on the quota of one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaUse {
    /// The service's role, or an ancestor.
    pub role: String,
    pub resource: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guarantee: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<f64>,
    /// The current usage.
    pub used: f64,
    /// The additional usage of the instances that would start immediately.
    #[serde(rename = "more")]
    pub additional: f64,
    /// True if `used` plus `additional` exceeds the limit, so that some instances would not start.
    pub beyond_limit: bool,
}

/// An agent on which revocable tasks would be preempted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Preemption {
    pub agent_id: String,
    pub host: String,
    /// The ids of the agent's revocable tasks, some of which would be killed. Empty if the caller may not list every
    /// role.
    pub tasks: Vec<String>,
}

/// The result of a link to another service.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Linked {
    /// The role in which the other service is resolved.
    pub role: String,
}

/// The result of a grant, a revocation or a release.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClaimsChanged {
    /// The routes that it has displaced, and the kept claims that it has overridden.
    pub affected: Vec<ListedClaim>,
}

/// One entry of `GET /v1/claims`, or a claim that a change of the grants has affected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListedClaim {
    pub kind: String,
    pub value: String,
    pub state: String,
    pub role: String,
    pub service: Option<String>,
}

impl fmt::Display for ListedClaim {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, value, role, .. } = self;
        let service = self.service.as_deref().unwrap_or_default();
        write!(formatter, "{kind} {value} of the service `{service}` (role {role})")
    }
}
