//! Enforcement of a role's task bounds on the tasks of an ACCEPT.
//!
//! The default disk goes to the agent as the entry `disk` of the task's `limits`, so it takes nothing from the offers.
//! Validation rejects that entry from frameworks. An agent that cannot enforce it fails the task.

use proffer_proto::Rejection;
use proffer_proto::internal::registry::TaskBounds;
use proffer_proto::permissions::shell_word;
use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1::{self, executor_info};

use crate::state::registry::Roles;

/// The version that all agents without default disks report.
const VERSION_WITHOUT_DEFAULT_DISK: &str = "0.1.0";

/// One bound, and the role for which it is set.
#[derive(Clone, Copy)]
struct Bound<'a> {
    name: &'static str,
    role: &'a str,
    amount: Scalar,
}

impl Bound<'_> {
    /// Rejects `field`. The remedy sets the bound to `wanted`.
    fn reject(&self, field: &str, problem: &str, accepted: &str, wanted: &str) -> Rejection {
        let Bound { name, role, amount } = self;
        let (flag, word) = (name.replace('_', "-"), shell_word(role));
        Rejection::new(
            field,
            format!("{problem}, but the role {role} has {name} {amount}"),
            format!("{accepted}, or ask an administrator for `proffer quota set {word} --{flag} {wanted}`"),
        )
    }
}

/// The bounds in effect for a role. The nearest default applies, and every ancestor's maximum.
pub(super) struct Bounds<'a> {
    disk_default: Option<Bound<'a>>,
    disk_max: Option<Bound<'a>>,
    limits_max: [(&'static str, Option<Bound<'a>>); 2],
}

impl<'a> Bounds<'a> {
    pub(super) fn of(roles: &'a Roles, role: &'a str) -> Self {
        let all = |name: &'static str, field: fn(TaskBounds) -> Option<u64>| {
            roles.task_bounds(role).filter_map(move |(role, bounds)| {
                let amount = Scalar::from_thousandths(field(bounds)?);
                Some(Bound { name, role, amount })
            })
        };
        let lowest = |name, field| all(name, field).min_by_key(|bound| bound.amount);
        let disk_max = lowest("disk_max", |bounds| bounds.disk_max);
        let nearest = all("disk_default", |bounds| bounds.disk_default).next();
        Bounds {
            disk_default: nearest.into_iter().chain(disk_max).min_by_key(|bound| bound.amount),
            disk_max,
            limits_max: [
                ("cpus", lowest("cpus_limit_max", |bounds| bounds.cpus_limit_max)),
                ("mem", lowest("mem_limit_max", |bounds| bounds.mem_limit_max)),
            ],
        }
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
        self.check_limits(info, resources)?;
        let Some(default) = self.disk_default else {
            return Ok(());
        };
        let disk = sandbox_disk(resources);
        self.check_disk("resources", disk)?;
        let executor_disk = executor.map(|executor| Resources::from_wire(&executor.resources).unwrap_or_default());
        let executor_disk = executor_disk.as_ref().map_or(Scalar::ZERO, sandbox_disk);
        self.check_disk("executor.resources", executor_disk)?;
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

    fn check_disk(&self, field: &str, disk: Scalar) -> Result<(), Rejection> {
        match self.disk_max.filter(|max| disk > max.amount) {
            Some(max) => {
                let (problem, accepted) = (format!("contain disk:{disk}"), format!("at most {}", max.amount));
                Err(max.reject(field, &problem, &accepted, &disk.to_string()))
            }
            None => Ok(()),
        }
    }

    /// A limit up to the request is always allowed, because the quota counts that.
    fn check_limits(&self, info: &v1::TaskInfo, resources: &Resources) -> Result<(), Rejection> {
        for (resource, ceiling) in self.limits_max {
            let (Some(ceiling), Some(limit)) = (ceiling, info.limits.get(resource)) else {
                continue;
            };
            let allowed = ceiling.amount.max(resources.scalar(resource));
            let (problem, wanted) = match Scalar::from_f64(limit.value) {
                Ok(limit) if limit <= allowed => continue,
                Ok(limit) => (format!("is {limit}"), limit.to_string()),
                Err(_) => ("is infinite".to_owned(), "none".to_owned()),
            };
            let field = format!("limits[{resource:?}]");
            return Err(ceiling.reject(&field, &problem, &format!("at most {allowed}"), &wanted));
        }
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
