//! The `update` field: rolling, blue-green and canary updates.

use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::{FieldReader, read_seconds};
use super::problems::Problems;
use super::values::check_range;
use super::{INSTANCES_MAX, Mode, ServiceSpec};

/// The default of `update.min_ready_seconds`.
const MIN_READY_SECONDS: f64 = 10.0;

/// The update policy of a service.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct UpdatePolicy {
    /// The fraction of the desired instances that must stay ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minimum_healthy: Option<f64>,
    /// The number of additional instances that may run during an update, as a fraction of the desired instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub over_capacity: Option<f64>,
    /// The time that the first new instance must stay ready before the update continues. It is serialized only if set,
    /// so that older schedulers can read the specification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_ready_seconds: Option<f64>,
    /// The update fails if no further instance becomes ready within this time.
    pub progress_deadline_seconds: f64,
    /// The reaction to a failed update.
    pub on_failure: OnFailure,
    pub strategy: Strategy,
    /// Blue-green only: the time for which the old instances keep running after the switch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retire_after_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanaryPolicy>,
}

/// An update strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// Replace instances in batches.
    #[default]
    Rolling,
    /// Start all new instances next to the old ones, and switch traffic when all are ready.
    BlueGreen,
}

/// The size and watch period of a canary.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct CanaryPolicy {
    /// The number of canary instances.
    #[serde(flatten)]
    pub size: CanarySize,
    /// The time for which the canary instances are watched, from when they are ready.
    pub watch_seconds: f64,
    /// The number of failures that are tolerated during the watch period. A canary instance fails when it exits or
    /// stops being ready.
    pub max_failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CanarySize {
    /// A fraction of the desired instances, rounded up.
    Share(f64),
    /// An absolute number.
    Count(u32),
}

/// The reaction to a failed update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// Roll back to the last stable version.
    Revert,
    /// Pause the update.
    Pause,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            minimum_healthy: None,
            over_capacity: None,
            min_ready_seconds: None,
            progress_deadline_seconds: 600.0,
            on_failure: OnFailure::Revert,
            strategy: Strategy::Rolling,
            retire_after_seconds: None,
            canary: None,
        }
    }
}

impl UpdatePolicy {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let defaults = Self::default();
        let policy = Self {
            minimum_healthy: fields.optional("minimum_healthy", "a fraction from 0 to 1"),
            over_capacity: fields.optional("over_capacity", "a fraction from 0 to 1"),
            min_ready_seconds: fields.nested("min_ready_seconds", read_seconds),
            progress_deadline_seconds: fields.seconds("progress_deadline_seconds", defaults.progress_deadline_seconds),
            on_failure: fields
                .optional("on_failure", "revert or pause")
                .unwrap_or(defaults.on_failure),
            strategy: fields.optional("strategy", "rolling or blue-green").unwrap_or_default(),
            retire_after_seconds: fields.nested("retire_after_seconds", read_seconds),
            canary: fields.nested("canary", CanaryPolicy::read),
        };
        fields.finish(policy)
    }

    pub(super) fn validate(&self) -> Problems {
        let mut problems = Problems::default();
        if let Some(share) = self.minimum_healthy {
            problems.push(check_range("minimum_healthy", share, 0.0, 1.0));
        }
        if let Some(share) = self.over_capacity {
            problems.push(check_range("over_capacity", share, 0.0, 1.0));
        }
        if self.minimum_healthy == Some(1.0) && self.over_capacity == Some(0.0) {
            let accepted = "`minimum_healthy` below 1, or `over_capacity` above 0";
            let problem = "is 0 while `minimum_healthy` is 1, so no instance could be replaced";
            problems.push(Rejection::new("over_capacity", problem, accepted));
        }
        if let Some(seconds) = self.min_ready_seconds {
            problems.push(check_range("min_ready_seconds", seconds, 0.0, 86_400.0));
        }
        let is_blue_green = self.strategy == Strategy::BlueGreen;
        if let Some(seconds) = self.retire_after_seconds {
            problems.push(check_range("retire_after_seconds", seconds, 0.0, 86_400.0));
            if !is_blue_green {
                let accepted = "`retire_after_seconds` only with `strategy: blue-green`";
                problems.push(Rejection::new("retire_after_seconds", "is set", accepted));
            }
        }
        if let Some(canary) = &self.canary {
            problems.push(canary.validate().within("canary"));
            if is_blue_green {
                let accepted = "`canary` only with `strategy: rolling`";
                problems.push(Rejection::new("canary", "is set", accepted));
            }
        }
        let deadline = self.progress_deadline_seconds;
        problems.push(check_range("progress_deadline_seconds", deadline, 1.0, 86_400.0));
        problems
    }
}

impl CanaryPolicy {
    fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let accepted = "either `share`, from 0 to 1, or `count`";
        let missing = !fields.has("share") && !fields.has("count");
        let share = fields.optional("share", "a fraction from 0 to 1");
        let count = fields.optional("count", "a positive integer");
        let size = match (share, count) {
            (Some(share), None) => CanarySize::Share(share),
            (None, Some(count)) => CanarySize::Count(count),
            (None, None) => {
                if missing {
                    fields.reject(Rejection::new("share", "is missing", accepted));
                }
                CanarySize::Count(1)
            }
            (Some(share), Some(_)) => {
                fields.reject(Rejection::new("count", "cannot be combined with `share`", accepted));
                CanarySize::Share(share)
            }
        };
        let policy = Self {
            size,
            watch_seconds: fields.seconds("watch_seconds", 60.0),
            max_failures: fields.optional("max_failures", "a non-negative integer").unwrap_or(0),
        };
        fields.finish(policy)
    }

    fn validate(&self) -> Problems {
        let mut problems = Problems::from(match self.size {
            CanarySize::Share(share) => check_range("share", share, 0.0, 1.0),
            CanarySize::Count(count) => check_range("count", count.into(), 1.0, INSTANCES_MAX.into()),
        });
        problems.push(check_range("max_failures", self.max_failures.into(), 0.0, 1_000_000.0));
        problems.push(check_range("watch_seconds", self.watch_seconds, 0.0, 86_400.0));
        problems
    }
}

impl ServiceSpec {
    /// The number of canary instances, if there is a canary.
    pub fn canary_instances(&self) -> Option<u32> {
        let wanted = match self.update.canary?.size {
            CanarySize::Share(share) => (f64::from(self.instances) * share - 1e-9).ceil() as u32,
            CanarySize::Count(count) => count,
        };
        Some(wanted.max(1).min(self.instances))
    }

    /// The effective `update.min_ready_seconds`.
    pub fn min_ready_seconds(&self) -> f64 {
        self.update.min_ready_seconds.unwrap_or(MIN_READY_SECONDS)
    }

    /// The effective `update.minimum_healthy`.
    pub fn minimum_healthy(&self) -> f64 {
        self.update.minimum_healthy.unwrap_or(1.0)
    }

    /// The effective `update.over_capacity`: by default 0.25, or 0 if instances need exclusive resources.
    pub fn over_capacity(&self) -> f64 {
        let default = if self.is_exclusive() { 0.0 } else { 0.25 };
        self.update.over_capacity.unwrap_or(default)
    }

    /// Returns true if its instances leave an agent as in a rolling update. Members leave one at a time instead, and
    /// per-agent instances and those with persistent volumes cannot leave.
    pub(crate) fn is_movable(&self) -> bool {
        !self.is_stateful() && !self.per_agent && self.members.is_none()
    }

    /// Returns true if a drain leaves it to the scheduler to stop the instances.
    pub(crate) fn has_ordered_drain(&self) -> bool {
        self.members.is_some() || self.is_movable()
    }

    /// If the service cannot have extra instances during an update, returns its kind for an error message. Extra
    /// instances would leave volumes behind, join the members' cluster, or share an agent.
    fn forbids_surge(&self) -> Option<&'static str> {
        let kinds = [
            (self.is_stateful(), "instances with persistent volumes"),
            (self.members.is_some(), "a service with `members`"),
            (self.per_agent, "a service with `instances: per-agent`"),
            (self.references().members, "a service that uses `{{members}}`"),
        ];
        kinds.into_iter().find_map(|(applies, kind)| applies.then_some(kind))
    }

    pub(super) fn validate_capacity(&self) -> Result<(), Rejection> {
        let Some(kind) = self.forbids_surge() else {
            return Ok(());
        };
        if self.update.strategy == Strategy::BlueGreen {
            return Err(Rejection::new(
                "update.strategy",
                "is blue-green",
                format!("rolling for {kind}"),
            ));
        }
        match self.update.over_capacity {
            Some(share) if share > 0.0 => Err(Rejection::new(
                "update.over_capacity",
                format!("is {share}"),
                format!("0 for {kind}"),
            )),
            _ => Ok(()),
        }
    }

    /// Returns true if an instance needs something exclusive: a fixed port, a GPU, an agent or a writable directory.
    fn is_exclusive(&self) -> bool {
        self.ports.iter().any(|port| port.port != 0)
            || self.forbids_surge().is_some()
            || self.gpus > 0
            || self.volumes.iter().any(|volume| volume.mode == Mode::Rw)
            || self.constraints.iter().any(|rule| rule.operator.limits_count())
    }
}
