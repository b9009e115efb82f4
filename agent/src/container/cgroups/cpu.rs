//! The `cpu` controller: a quota per 100 ms period, and a weight among competing containers.

use std::sync::Arc;

use proffer_shim::record::number;
use rustix::io::Errno;

use super::stat_reader::{StatFile, lines};
use super::{Controller, Error, Hierarchy, UpdateOutcome, Version};
use crate::spec::{ContainerId, Limit, Resources, Usage};

/// The kernel's default period.
pub(super) const PERIOD_USEC: u64 = 100_000;
/// The kernel's minimum quota.
const QUOTA_USEC_MIN: u64 = 1_000;
/// The divisor of an idle container's weight on a kernel without `cpu.idle`.
const IDLE_WEIGHT_DIVISOR: u64 = 100;

#[derive(Debug)]
pub struct Cpu {
    pub(super) hierarchy: Arc<Hierarchy>,
    /// True if the kernel has `cpu.idle`, which Linux 5.15 added to both cgroup versions.
    has_idle: bool,
}

impl Cpu {
    pub(super) fn new(hierarchy: Arc<Hierarchy>) -> Self {
        let has_idle = hierarchy.root_has("cpu.idle");
        Self { hierarchy, has_idle }
    }

    /// Changes the CPU quota of a running container or pod (a group of containers under one parent cgroup). cgroup v1
    /// rejects a pod quota that is below the quota of one of its children, even a child that has exited and is not
    /// removed yet. The outcome is then `Partial`.
    pub fn update_quota(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        match self.write_quota(container, resources) {
            Err(error) if self.hierarchy.version == Version::V1 && error.is(Errno::INVAL) => Ok(UpdateOutcome::Partial),
            result => result.map(|()| UpdateOutcome::Complete),
        }
    }

    /// Lets the container's siblings take a CPU from it at once.
    pub(super) fn set_idle(&self, container: &ContainerId, weight_thousandths: u64) -> Result<(), Error> {
        if self.has_idle {
            return self.hierarchy.write(container, "cpu.idle", "1");
        }
        self.write_weight(container, weight_thousandths / IDLE_WEIGHT_DIVISOR)
    }

    /// Sets the weight of a container that may be idle.
    pub(super) fn restore_weight(&self, container: &ContainerId, thousandths: u64) -> Result<(), Error> {
        // The kernel rejects a weight for an idle cgroup, and resets the weight when `cpu.idle` is cleared.
        if self.has_idle {
            self.hierarchy.write(container, "cpu.idle", "0")?;
        }
        self.write_weight(container, thousandths)
    }

    fn write_weight(&self, container: &ContainerId, thousandths: u64) -> Result<(), Error> {
        let (file, value) = match self.hierarchy.version {
            Version::V1 => ("cpu.shares", shares(thousandths)),
            Version::V2 => ("cpu.weight", weight(thousandths)),
        };
        self.hierarchy.write(container, file, &value.to_string())
    }

    fn write_quota(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let (file, unlimited) = match self.hierarchy.version {
            Version::V1 => ("cpu.cfs_quota_us", "-1"),
            Version::V2 => ("cpu.max", "max"),
        };
        let value = quota_usec(resources).map_or(unlimited.into(), |quota| quota.to_string());
        self.hierarchy.write(container, file, &value)
    }
}

impl Controller for Cpu {
    fn hierarchy(&self) -> &Arc<Hierarchy> {
        &self.hierarchy
    }

    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        self.write_weight(container, resources.weight_thousandths())?;
        self.write_quota(container, resources)
    }

    fn stat_files(&self) -> &'static [StatFile] {
        match self.hierarchy.version {
            Version::V1 => &[("cpu.stat", |text, usage| parse_throttling(text, usage))],
            // On cgroup v2, `Unified` (in `unified.rs`) already reads `cpu.stat`.
            Version::V2 => &[],
        }
    }
}

/// Parses the cgroup v1 `cpu.stat`, whose `throttled_time` is in nanoseconds.
fn parse_throttling(text: &[u8], usage: &mut Usage) {
    for (key, value) in lines(text) {
        let value = number(value);
        match key {
            b"nr_periods" => usage.cpu_periods = value,
            b"nr_throttled" => usage.cpu_periods_throttled = value,
            b"throttled_time" => usage.cpu_throttled_usec = value.map(|nanoseconds| nanoseconds / 1000),
            _ => {}
        }
    }
}

fn quota_usec(resources: &Resources) -> Option<u64> {
    let thousandths = match resources.cpus_limit {
        Limit::Requested => resources.cpus_thousandths,
        Limit::At(thousandths) => thousandths,
        Limit::Unlimited => return None,
    };
    Some((thousandths.saturating_mul(PERIOD_USEC) / 1000).clamp(QUOTA_USEC_MIN, 1 << 40))
}

/// Returns the cgroup v1 `cpu.shares`: 1024 for one CPU.
fn shares(thousandths: u64) -> u64 {
    (thousandths.saturating_mul(1024) / 1000).clamp(2, 262_144)
}

/// Returns the cgroup v2 `cpu.weight`: 100, the kernel's default, for one CPU.
fn weight(thousandths: u64) -> u64 {
    (thousandths / 10).clamp(1, 10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpus(cpus_thousandths: u64, cpus_limit: Limit) -> Resources {
        Resources {
            cpus_thousandths,
            cpus_limit,
            ..Resources::default()
        }
    }

    #[test]
    fn the_quota_is_the_request_unless_a_limit_is_given() {
        assert_eq!(quota_usec(&cpus(500, Limit::Requested)), Some(50_000));
        assert_eq!(quota_usec(&cpus(500, Limit::At(2_000))), Some(200_000));
        assert_eq!(quota_usec(&cpus(500, Limit::Unlimited)), None);
    }

    #[test]
    fn revocable_cpus_have_minimal_weight() {
        let mixed = Resources {
            cpus_thousandths: 3_000,
            cpus_revocable_thousandths: 2_000,
            ..Resources::default()
        };
        assert_eq!(mixed.weight_thousandths(), 1_020);
        assert_eq!(
            (shares(mixed.weight_thousandths()), weight(mixed.weight_thousandths())),
            (1_044, 102)
        );
        let lent = Resources {
            cpus_thousandths: 1_000,
            cpus_revocable_thousandths: 1_000,
            ..Resources::default()
        };
        assert_eq!(
            (shares(lent.weight_thousandths()), weight(lent.weight_thousandths())),
            (10, 1)
        );
        assert_eq!(quota_usec(&lent), Some(100_000));
    }

    #[test]
    fn without_cpu_idle_batch_priority_is_a_low_weight() {
        for (version, file, low, normal) in [
            (Version::V1, "cpu.shares", "40", "4096"),
            (Version::V2, "cpu.weight", "4", "400"),
        ] {
            let mount = tempfile::tempdir().unwrap();
            let cpu = Cpu::new(Arc::new(Hierarchy::open(version, mount.path(), "agent", &[]).unwrap()));
            let id = ContainerId("c".into());
            cpu.hierarchy.create(&id).unwrap();
            std::fs::write(cpu.hierarchy.path(&id, file), "").unwrap();

            cpu.set_idle(&id, 4000).unwrap();
            assert_eq!(cpu.hierarchy.read(&id, file).unwrap(), low);
            cpu.restore_weight(&id, 4000).unwrap();
            assert_eq!(cpu.hierarchy.read(&id, file).unwrap(), normal);
        }
    }

    #[test]
    fn what_the_kernel_would_refuse_is_brought_into_its_bounds() {
        assert_eq!(quota_usec(&cpus(0, Limit::Requested)), Some(QUOTA_USEC_MIN));
        assert_eq!(quota_usec(&cpus(u64::MAX, Limit::Requested)), Some(1 << 40));
        assert_eq!((shares(0), shares(1000), shares(u64::MAX)), (2, 1024, 262_144));
        assert_eq!((weight(0), weight(1000), weight(u64::MAX)), (1, 100, 10_000));
    }
}
