//! The rule of task bounds. The masters enforce it at a launch, and schedulers apply it before they accept a change.

use super::registry::TaskBounds;
use crate::Rejection;
use crate::permissions::shell_word;
use crate::resources::Scalar;

/// One bound, and the role for which it is set.
#[derive(Clone, Copy, Debug)]
pub struct Bound<'a> {
    name: &'static str,
    role: &'a str,
    /// In cpus or MiB.
    pub amount: Scalar,
}

/// The bounds in effect for a role. The nearest default applies, and every ancestor's maximum.
#[derive(Clone, Copy, Debug)]
pub struct EffectiveBounds<'a> {
    /// The sandbox limit of a task without `disk`. Zero refuses such a task.
    pub disk_default: Option<Bound<'a>>,
    disk_max: Option<Bound<'a>>,
    cpus_limit_max: Option<Bound<'a>>,
    mem_limit_max: Option<Bound<'a>>,
}

impl Bound<'_> {
    /// Rejects `field`. The remedy sets the bound to `wanted`.
    pub fn reject(&self, field: &str, problem: &str, accepted: &str, wanted: &str) -> Rejection {
        let Bound { name, role, amount } = self;
        let flag = name.replace('_', "-");
        let word = shell_word(role);
        Rejection::new(
            field,
            format!("{problem}, but the role {role} has {name} {amount}"),
            format!("{accepted}, or ask an administrator for `proffer quota set {word} --{flag} {wanted}`"),
        )
    }
}

impl<'a> EffectiveBounds<'a> {
    /// Combines the bounds of a role and of its ancestors, nearest first.
    pub fn of(lineage: impl Iterator<Item = (&'a str, TaskBounds)>) -> Self {
        let lineage = Vec::from_iter(lineage);
        let all = |name: &'static str, field: fn(TaskBounds) -> Option<u64>| {
            lineage.iter().filter_map(move |&(role, bounds)| {
                let amount = Scalar::from_thousandths(field(bounds)?);
                Some(Bound { name, role, amount })
            })
        };
        let lowest = |name, field| all(name, field).min_by_key(|bound| bound.amount);

        let disk_max = lowest("disk_max", |bounds| bounds.disk_max);
        let nearest = all("disk_default", |bounds| bounds.disk_default).next();
        Self {
            disk_default: nearest.into_iter().chain(disk_max).min_by_key(|bound| bound.amount),
            disk_max,
            cpus_limit_max: lowest("cpus_limit_max", |bounds| bounds.cpus_limit_max),
            mem_limit_max: lowest("mem_limit_max", |bounds| bounds.mem_limit_max),
        }
    }

    /// Checks the disk of a sandbox. In a rejection, `verb` stands between the field and the amount.
    pub fn check_disk(&self, field: &str, verb: &str, disk: Scalar) -> Result<(), Rejection> {
        let Some(max) = self.disk_max.filter(|max| disk > max.amount) else {
            return Ok(());
        };
        let accepted = format!("at most {}", max.amount);
        Err(max.reject(field, &format!("{verb}{disk}"), &accepted, &disk.to_string()))
    }

    /// Checks a task's limit. One up to the request is always allowed, because the quota counts that.
    pub fn check_limit(&self, field: &str, resource: &str, limit: f64, request: Scalar) -> Result<(), Rejection> {
        let ceiling = match resource {
            "cpus" => self.cpus_limit_max,
            "mem" => self.mem_limit_max,
            _ => None,
        };
        let Some(ceiling) = ceiling else { return Ok(()) };

        let allowed = ceiling.amount.max(request);
        let (problem, wanted) = match Scalar::from_f64(limit) {
            Ok(limit) if limit <= allowed => return Ok(()),
            Ok(limit) => (format!("is {limit}"), limit.to_string()),
            Err(_) => ("is infinite".to_owned(), "none".to_owned()),
        };
        Err(ceiling.reject(field, &problem, &format!("at most {allowed}"), &wanted))
    }
}
