//! Predicts whether the masters refuse a task for its role's task bounds, so that no running task is stopped for it.

use std::collections::BTreeMap;

use proffer_proto::internal::registry;
use proffer_proto::internal::task_bounds::EffectiveBounds;
use proffer_proto::resources::Scalar;
use proffer_proto::{Rejection, roles};
use proffer_sdk::operator::TaskBounds;

use crate::task_resources::TaskResources;

/// The task bounds that are set, by role.
#[derive(Debug, Default)]
pub struct Bounds(pub BTreeMap<String, TaskBounds>);

impl Bounds {
    /// Checks one task of a role.
    pub fn check(&self, role: &str, task: &TaskResources) -> Result<(), Rejection> {
        let bounds = self.effective(role);
        for (resource, limit, request) in [
            ("cpus", task.limits.cpus, task.cpus),
            ("mem", task.limits.mem, task.mem),
        ] {
            if let Some(limit) = limit {
                bounds.check_limit(&format!("limits.{resource}"), resource, limit, scalar(request))?;
            }
        }

        let disk = task.disk.map_or(Scalar::ZERO, scalar);
        match bounds.disk_default {
            Some(default) if default.amount.is_zero() && disk.is_zero() => {
                Err(default.reject("disk", "is not set", "a task with `disk`", "MIB"))
            }
            _ => bounds.check_disk("disk", "is ", disk),
        }
    }

    /// Checks the disk of a task or a pod against the maximum.
    pub fn check_disk(&self, role: &str, field: &str, disk: Option<f64>) -> Result<(), Rejection> {
        let disk = disk.map_or(Scalar::ZERO, scalar);
        self.effective(role).check_disk(field, "is ", disk)
    }

    fn effective(&self, role: &str) -> EffectiveBounds<'_> {
        let thousandths = |amount| scalar(amount).thousandths();
        let lineage = self.0.iter().rev().filter(|(other, _)| roles::is_within(role, other));
        EffectiveBounds::of(lineage.map(|(role, bounds)| {
            let bounds = registry::TaskBounds {
                disk_default: bounds.disk_default.map(thousandths),
                disk_max: bounds.disk_max.map(thousandths),
                cpus_limit_max: bounds.cpus_limit_max.map(thousandths),
                mem_limit_max: bounds.mem_limit_max.map(thousandths),
            };
            (role.as_str(), bounds)
        }))
    }
}

/// Rounds to the masters' precision.
fn scalar(amount: f64) -> Scalar {
    Scalar::from_f64(amount).unwrap_or(Scalar::ACCEPTED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_default_and_every_maximum_apply() {
        let (mut team, mut child) = (TaskBounds::default(), TaskBounds::default());
        (team.disk_default, team.disk_max, team.mem_limit_max) = (Some(0.0), Some(20.0), Some(16.0));
        (child.disk_default, child.disk_max) = (Some(5.0), Some(50.0));
        let mut diskless = TaskBounds::default();
        diskless.disk_max = Some(0.0);
        let roles = [("a", team), ("a/x", child), ("b", diskless)];
        let bounds = Bounds(roles.map(|(role, bounds)| (role.to_owned(), bounds)).into());
        for (role, disk, limit, expected) in [
            ("a", Some(20.0), Some(32.0), None),
            ("a", Some(20.0), Some(33.0), Some("limits.mem")),
            ("a/y", None, None, Some("disk")),
            ("a/x", None, None, None),
            ("a/x", Some(21.0), None, Some("disk")),
            ("b", None, None, Some("disk")),
            ("ab", Some(99.0), Some(99.0), None),
        ] {
            let mut task = TaskResources::default();
            (task.mem, task.disk, task.limits.mem) = (32.0, disk, limit);
            let rejection = bounds.check(role, &task).err();
            assert_eq!(rejection.as_ref().map(|found| &*found.field), expected, "{role}");
        }
    }
}
