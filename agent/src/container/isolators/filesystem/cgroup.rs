//! The container's cgroup namespace and its `/sys/fs/cgroup`, where runtimes such as the JVM look for their limits.
//!
//! The host's cgroup mounts must be unmounted, not just covered: such programs take the first entry of a hierarchy in
//! `/proc/self/mountinfo`.

use std::ffi::CStr;

use libc::{MS_NODEV, MS_NOEXEC, MS_NOSUID, MS_RDONLY};
use proffer_shim::plan::{Step, Steps};

use super::dev::mount;
use crate::container::isolators::{Error, c_string};

pub(super) const MOUNT_POINT: &CStr = c"/sys/fs/cgroup";
/// The v1 controllers that a container sees. The JVM ignores all limits unless it also finds `cpuacct` and `cpuset`.
const CONTROLLERS: [&str; 5] = ["cpu", "cpuacct", "cpuset", "memory", "pids"];
const FLAGS: u64 = MS_NOSUID | MS_NODEV | MS_NOEXEC;

/// Returns the steps that create the namespace and mount its hierarchies read-only. They are the same for every
/// container. `own_cgroups` is the content of `/proc/self/cgroup`.
pub(super) fn steps(own_cgroups: &str) -> Result<Steps, Error> {
    let mut steps = Steps::default();
    steps.push(&Step::CreateCgroupNamespace);
    let hierarchies = v1_hierarchies(own_cgroups);
    if hierarchies.is_empty() {
        steps.push(&mount(c"cgroup2", MOUNT_POINT, FLAGS | MS_RDONLY, c""));
        return Ok(steps);
    }

    let path_of = |name: &str| c_string("cgroup", format!("{}/{name}", MOUNT_POINT.to_string_lossy()));
    steps.push(&mount(c"tmpfs", MOUNT_POINT, FLAGS, c"mode=755"));
    for hierarchy in hierarchies {
        let controllers = &c_string("cgroup", hierarchy)?;
        let path = &path_of(hierarchy)?;
        steps.push(&Step::Directory { path, mode: 0o755 });
        steps.push(&mount(c"cgroup", path, FLAGS | MS_RDONLY, controllers));
        for name in hierarchy.split(',').filter(|name| *name != hierarchy) {
            steps.push(&Step::Symlink {
                text: controllers,
                path: &path_of(name)?,
            });
        }
    }
    steps.push(&Step::ReadOnly(MOUNT_POINT));
    Ok(steps)
}

/// Returns the hierarchies with one of the [`CONTROLLERS`], each as its list of controllers, such as `cpu,cpuacct`.
fn v1_hierarchies(own_cgroups: &str) -> Vec<&str> {
    let all = own_cgroups.lines().filter_map(|line| line.split(':').nth(1));
    all.filter(|list| list.split(',').any(|name| CONTROLLERS.contains(&name)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hierarchies_with_limits_are_mounted() {
        let hybrid = "4:memory:/a\n3:cpu,cpuacct:/\n2:freezer:/\n1:name=systemd:/a\n0::/a\n";
        assert_eq!(v1_hierarchies(hybrid), ["memory", "cpu,cpuacct"]);
        assert!(v1_hierarchies("1:net_cls:/\n0::/a\n").is_empty());
    }
}
