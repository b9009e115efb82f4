//! Preflight checks: reports what this machine lacks to isolate containers, and how to fix it.

use std::path::{Path, PathBuf};

pub use proffer_sdk::internal::local::is_rootless;

use crate::exit::Failure;

/// An unmet requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnmetRequirement {
    pub description: String,
    pub remedy: String,
}

/// The cgroup controllers that an agent needs to isolate containers.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Fails if root runs a local cluster on a machine that cannot isolate its tasks.
pub(crate) fn check_unless_rootless() -> Result<(), Failure> {
    let missing = check();
    if missing.is_empty() || is_rootless() {
        return Ok(());
    }
    let text = format!("this machine cannot isolate tasks:{}", describe(&missing));
    Err(Failure::unsupported(text))
}

/// Checks the privileges and the cgroup mounts.
pub fn check() -> Vec<UnmetRequirement> {
    let mut missing = Vec::new();
    if is_rootless() {
        missing.push(UnmetRequirement {
            description: format!(
                "root: this process runs unprivileged, as user id {}",
                rustix::process::geteuid().as_raw()
            ),
            remedy: "run it with sudo; agents create cgroups, namespaces and BPF programs".to_owned(),
        });
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    missing.extend(check_cgroups(&mounts, |directory| {
        std::fs::read_to_string(directory.join("cgroup.controllers")).unwrap_or_default()
    }));
    missing
}

/// Checks that cgroups are writable, and that each controller is available in the v2 tree or in a v1 hierarchy.
fn check_cgroups(mounts: &str, controllers_of: impl Fn(&Path) -> String) -> Vec<UnmetRequirement> {
    let mut found: Vec<String> = Vec::new();
    let mut unified = None;
    let mut is_writable = false;
    for line in mounts.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, directory, kind, options, ..] = fields[..] else {
            continue;
        };
        is_writable |= kind.starts_with("cgroup") && options.starts_with("rw");
        match kind {
            "cgroup" => found.extend(options.split(',').map(str::to_owned)),
            "cgroup2" => unified = Some(PathBuf::from(directory)),
            _ => {}
        }
    }
    let mut missing = Vec::new();
    if !is_writable && (unified.is_some() || !found.is_empty()) {
        missing.push(UnmetRequirement {
            description: "the cgroups are mounted read-only".to_owned(),
            remedy: "start this container with --privileged".to_owned(),
        });
    }
    match unified {
        // Beside v1 hierarchies, the agent mounts it.
        None if !found.is_empty() => {}
        None => missing.push(UnmetRequirement {
            description: "the cgroup v2 tree is not mounted".to_owned(),
            remedy: "mount it: mount -t cgroup2 none /sys/fs/cgroup".to_owned(),
        }),
        Some(directory) => found.extend(controllers_of(&directory).split_whitespace().map(str::to_owned)),
    }
    for controller in CONTROLLERS {
        if !found.iter().any(|name| name == controller) {
            missing.push(UnmetRequirement {
                description: format!("the cgroup controller `{controller}` is neither in a v1 hierarchy nor in the v2 tree"),
                remedy: format!(
                    "boot with the controller enabled (for memory on some boards: cgroup_enable=memory), or delegate it: \
                     echo +{controller} > cgroup.subtree_control of the parent"
                ),
            });
        }
    }
    missing
}

/// Formats unmet requirements with their remedies.
pub fn describe(missing: &[UnmetRequirement]) -> String {
    missing
        .iter()
        .map(|item| format!("\n  missing: {}\n  how to get it: {}", item.description, item.remedy))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "cgroup /sys/fs/cgroup/cpu cgroup rw,relatime,cpu 0 0\n\
                          cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n\
                          cgroup /sys/fs/cgroup/pids cgroup rw,relatime,pids 0 0\n\
                          cgroup2 /sys/fs/cgroup/unified cgroup2 rw,relatime 0 0\n";

    #[test]
    fn a_hybrid_host_lacks_nothing() {
        assert_eq!(check_cgroups(HYBRID, |_| String::new()), vec![]);
    }

    #[test]
    fn a_pure_v2_host_lacks_nothing() {
        let mounts = "cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n";
        assert_eq!(
            check_cgroups(mounts, |_| "cpuset cpu io memory pids".to_owned()),
            vec![]
        );
    }

    #[test]
    fn unmet_requirements_are_reported_with_remedies() {
        let missing = check_cgroups("cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n", |_| "cpu pids".to_owned());
        assert_eq!(missing.len(), 1);
        assert!(missing[0].description.contains("`memory`"), "{missing:?}");
        assert_eq!(check_cgroups("", |_| String::new()).len(), 4);
    }
}
