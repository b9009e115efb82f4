//! The default *cgroup root*: the parent cgroup of all containers of one agent.
//!
//! Under systemd, the root is in the delegated cgroup of a separate unit, `proffer-tasks.service`. Containers in the
//! agent's own unit would prevent that unit from restarting (status 219/CGROUP) for as long as a task runs: systemd
//! starts a service's process in the top cgroup of its unit, and cgroup v2 rejects a process in a cgroup whose children
//! have controllers.

use std::path::PathBuf;

use super::hierarchy::TASKS_UNIT;
use super::parse_mounts;
use crate::storage::file_modes::subdirectories;

/// The parent cgroup of the root on a host without `proffer-tasks.service`.
const TOP_LEVEL: &str = "proffer";

/// Returns the cgroup root, relative to each hierarchy, for the agent with this instance name.
pub(crate) fn default_root(instance: &str) -> String {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let mounted = parse_mounts(&read("/proc/self/mountinfo"));
    let v1 = mounted.v1.into_iter().map(|(_, mount)| mount);
    let mounts: Vec<PathBuf> = v1.chain(mounted.v2).collect();
    choose(&mounts, &read("/proc/self/cgroup"), instance)
}

/// Chooses the root. An earlier root that still has containers takes precedence over the preferred one: containers
/// cannot be moved, because their supervisor processes and BPF programs refer to their cgroups.
fn choose(mounts: &[PathBuf], agent_cgroups: &str, instance: &str) -> String {
    let exists = |cgroup: &String| mounts.iter().any(|mount| mount.join(cgroup).is_dir());
    let unit = tasks_unit(agent_cgroups).filter(exists);
    let preferred = format!("{}/{instance}", unit.as_deref().unwrap_or(TOP_LEVEL));
    let others = [
        format!("{TOP_LEVEL}/{instance}"),
        format!("system.slice/{TASKS_UNIT}/{instance}"),
    ];
    let in_use = |root: &String| {
        mounts
            .iter()
            .any(|mount| subdirectories(&mount.join(root)).next().is_some())
    };
    if in_use(&preferred) {
        return preferred;
    }
    let Some(root) = others.into_iter().find(in_use) else {
        return preferred;
    };
    tracing::warn!(
        root,
        preferred,
        "keeping the cgroup root of existing containers; to change it, drain the agent and restart it"
    );
    root
}

/// Returns the cgroup of `proffer-tasks.service`, assuming that unit is in the same systemd slice as the agent.
/// `agent_cgroups` is the content of `/proc/self/cgroup` (cgroups(7)).
fn tasks_unit(agent_cgroups: &str) -> Option<String> {
    let in_hierarchy = |name| agent_cgroups.lines().find_map(|line| Some(line.split_once(name)?.1));
    let agent_cgroup = in_hierarchy(":name=systemd:/").or_else(|| in_hierarchy("0::/"))?;
    let (slice, unit) = agent_cgroup.rsplit_once('/')?;
    unit.ends_with(".service").then(|| format!("{slice}/{TASKS_UNIT}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "0::/system.slice/proffer-agent.service\n";
    const V1: &str = "4:memory:/\n1:name=systemd:/system.slice/proffer-agent.service\n0::/\n";
    const SHELL: &str = "0::/user.slice/user-0.slice/session-1.scope\n";
    const UNIT: &str = "system.slice/proffer-tasks.service";
    const IN_UNIT: &str = "system.slice/proffer-tasks.service/a";

    fn root(cgroups: &[&str], agent_cgroups: &str) -> String {
        let mount = tempfile::tempdir().unwrap();
        for cgroup in cgroups {
            std::fs::create_dir_all(mount.path().join(cgroup)).unwrap();
        }
        choose(&[mount.path().to_owned()], agent_cgroups, "a")
    }

    #[test]
    fn an_agent_under_systemd_uses_the_tasks_unit_if_it_exists() {
        assert_eq!(root(&[UNIT], V2), IN_UNIT);
        assert_eq!(root(&[UNIT], V1), IN_UNIT);
        assert_eq!(root(&[], V2), "proffer/a");
        assert_eq!(root(&[UNIT], SHELL), "proffer/a");
        assert_eq!(root(&[UNIT], ""), "proffer/a");
    }

    #[test]
    fn a_root_stays_in_use_while_it_has_containers() {
        assert_eq!(root(&[UNIT, "proffer/a/container"], V2), "proffer/a");
        assert_eq!(root(&[UNIT, "proffer/a", "proffer/b/container"], V2), IN_UNIT);
        assert_eq!(root(&[&format!("{IN_UNIT}/container")], SHELL), IN_UNIT);
    }
}
