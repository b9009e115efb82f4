//! The cgroups that are delegated to this process's user: cgroups(7), "Cgroups delegation".

use std::path::{Path, PathBuf};

use rustix::fs::Access;

use super::mounts::is_available;
use super::{Mounted, parse_mounts};

/// The leaf cgroup into which the processes of a delegated v2 cgroup are moved. A v2 cgroup that has processes cannot
/// enable controllers for its children.
const LEAF: &str = "proffer-processes";
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// Processes may fork while they are moved, so moving them takes several passes.
const PASSES_MAX: usize = 20;

/// Returns the *delegation root* of each cgroup hierarchy that has one, in place of the hierarchy's mount point. The
/// delegation root is the topmost writable cgroup that contains this process. It is the same in all of the user's login
/// sessions.
pub fn delegated() -> Mounted {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let mounted = parse_mounts(&read("/proc/self/mountinfo"));
    find(mounted, &read("/proc/self/cgroup"), may_manage)
}

fn may_manage(cgroup: &Path) -> bool {
    let is_writable = |path: &Path| rustix::fs::access(path, Access::WRITE_OK).is_ok();
    is_writable(cgroup) && is_writable(&cgroup.join("cgroup.procs"))
}

/// `own_cgroups` is the content of `/proc/self/cgroup`.
fn find(mounted: Mounted, own_cgroups: &str, may_manage: impl Fn(&Path) -> bool) -> Mounted {
    // The list of controllers is empty for cgroup v2.
    let top = |controller: &str, mount: &Path| -> Option<PathBuf> {
        let own = own_cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        })?;
        // A path that starts with `..` is outside of this process's cgroup namespace.
        let own = mount.join(Some(own).filter(|own| !own.starts_with(".."))?);
        let managed = own.ancestors().take_while(|path| path.starts_with(mount));
        managed.filter(|path| may_manage(path)).last().map(Path::to_owned)
    };
    let v1 = mounted.v1.into_iter();
    Mounted {
        v1: v1
            .filter_map(|(name, mount)| top(&name, &mount).map(|top| (name, top)))
            .collect(),
        v2: mounted.v2.and_then(|mount| top("", &mount)),
    }
}

/// Enables the available controllers for the children of a delegated v2 cgroup, and returns those that are enabled.
pub(crate) fn enable_controllers(cgroup: &Path) -> Vec<&'static str> {
    let mut controllers = CONTROLLERS.to_vec();
    controllers.retain(|name| is_available(cgroup, name));
    if controllers.is_empty() || !move_processes(cgroup) {
        return Vec::new();
    }
    controllers.retain(|name| std::fs::write(cgroup.join("cgroup.subtree_control"), format!("+{name}")).is_ok());
    controllers
}

/// Moves a cgroup's own processes to a leaf, where the same limits apply. Returns true if it can then enable
/// controllers.
pub(super) fn move_processes(cgroup: &Path) -> bool {
    // Only the host's root cgroup lacks `cgroup.type`. The root may enable controllers while it has processes.
    if !cgroup.join("cgroup.type").exists() {
        return true;
    }
    let leaf = cgroup.join(LEAF);
    (0..PASSES_MAX).any(|_| {
        let processes = std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
        for pid in processes.lines() {
            // After a failure, the next pass finds the process again.
            let _ = std::fs::create_dir_all(&leaf).and_then(|()| std::fs::write(leaf.join("cgroup.procs"), pid));
        }
        processes.is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hybrid() -> Mounted {
        Mounted {
            v1: vec![("cpu".into(), "/c/cpu".into()), ("memory".into(), "/c/memory".into())],
            v2: Some("/c/unified".into()),
        }
    }

    #[test]
    fn the_top_of_the_delegated_subtree_is_used() {
        let own = "4:memory:/other\n1:cpu,cpuacct:/anna/shell\n0::/user.slice/anna/app.slice/terminal.scope\n";
        let found = find(hybrid(), own, |path| path.iter().any(|part| part == "anna"));
        assert_eq!(found.v1, [("cpu".to_owned(), PathBuf::from("/c/cpu/anna"))]);
        assert_eq!(found.v2, Some("/c/unified/user.slice/anna".into()));
    }

    #[test]
    fn cgroups_outside_the_delegated_subtree_are_not_used() {
        assert_eq!(
            find(hybrid(), "0::/a\n", |path| path.ends_with("b")),
            Mounted::default()
        );
        assert_eq!(find(hybrid(), "0::/../a\n", |_| true), Mounted::default());
        assert_eq!(find(hybrid(), "0::/a\n", |_| true).v2, Some("/c/unified".into()));
    }
}
