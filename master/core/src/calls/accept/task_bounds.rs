//! Enforcement of a role's task bounds on the tasks of an ACCEPT.
//!
//! The default disk goes to the agent as the entry `disk` of the task's `limits`, so it takes nothing from the offers.
//! Validation rejects that entry from frameworks. An agent that cannot enforce it fails the task.

use proffer_proto::Rejection;
use proffer_proto::internal::task_bounds::EffectiveBounds;
use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1::{self, executor_info};

use crate::state::registry::Roles;

/// The version that all agents without default disks report.
const VERSION_WITHOUT_DEFAULT_DISK: &str = "0.1.0";

pub(super) struct Bounds<'a>(EffectiveBounds<'a>);

impl<'a> Bounds<'a> {
    pub(super) fn of(roles: &'a Roles, role: &'a str) -> Self {
        Self(EffectiveBounds::of(roles.task_bounds(role)))
    }

    /// Checks a valid task, and gives it the default disk if it needs one. `resources` are its own. `agent_version` is
    /// absent if the agent is not chosen yet.
    pub(super) fn apply(
        &self,
        info: &mut v1::TaskInfo,
        resources: &Resources,
        executor: Option<&v1::ExecutorInfo>,
        agent_version: Option<&str>,
    ) -> Result<(), Rejection> {
        for (resource, limit) in &info.limits {
            let field = format!("limits[{resource:?}]");
            self.0
                .check_limit(&field, resource, limit.value, resources.scalar(resource))?;
        }

        let Some(default) = self.0.disk_default else {
            return Ok(());
        };
        let disk = sandbox_disk(resources);
        self.0.check_disk("resources", "contain disk:", disk)?;
        let executor_disk = executor.map(|executor| Resources::from_wire(&executor.resources).unwrap_or_default());
        let executor_disk = executor_disk.as_ref().map_or(Scalar::ZERO, sandbox_disk);
        self.0
            .check_disk("executor.resources", "contain disk:", executor_disk)?;
        // A pod has a directory that its tasks share, beside their sandboxes. A custom executor has only one sandbox.
        let is_pod = executor.is_some_and(|executor| executor.r#type() == executor_info::Type::Default);
        let is_limited = match is_pod {
            true => !disk.is_zero() && !executor_disk.is_zero(),
            false => !disk.is_zero() || !executor_disk.is_zero(),
        };
        if is_limited {
            return Ok(());
        }
        let reject = |problem, accepted, wanted| Err(default.reject("resources", problem, accepted, wanted));
        let limit = if default.amount.is_zero() { disk } else { default.amount };
        if limit.is_zero() {
            return reject("contain no `disk`", "a task with `disk`", "MIB");
        }
        if agent_version == Some(VERSION_WITHOUT_DEFAULT_DISK) {
            let problem = "need a default disk, which an agent before 0.1.3 cannot enforce";
            return reject(problem, "a task with `disk`; or upgrade the agent", "none");
        }
        info.limits.insert("disk".to_owned(), limit.into());
        Ok(())
    }
}

/// Returns the `disk` without volumes.
fn sandbox_disk(resources: &Resources) -> Scalar {
    let plain = resources.iter();
    let plain = plain.filter(|entry| entry.name() == "disk" && entry.key().disk().is_none());
    let amounts = plain.filter_map(|entry| entry.scalar()).map(Scalar::thousandths);
    Scalar::from_thousandths(amounts.fold(0, u64::saturating_add))
}
