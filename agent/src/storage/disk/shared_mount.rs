//! Shared mount propagation, so that the agent's unmounts also take effect in containers.
//!
//! A container starts with a copy of all the host's mounts, and each copy keeps its device busy. An unmount propagates
//! to the copies only if the parent mount is *shared* (mount_namespaces(7)). With systemd all mounts are shared; on
//! other hosts none are.

use std::io;
use std::path::{Path, PathBuf};

use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};

const MOUNTS: &str = "/proc/self/mountinfo";

/// Ensures that the directory is in a shared mount, by bind-mounting it on itself if necessary.
pub(super) fn ensure(directory: &Path) -> io::Result<()> {
    let directory = directory.canonicalize()?;
    if is_shared(&std::fs::read_to_string(MOUNTS)?, &directory) {
        return Ok(());
    }
    mount_bind(&directory, &directory)?;
    Ok(mount_change(&directory, MountPropagationFlags::SHARED)?)
}

/// Undoes [`ensure`]: removes the directory's bind mount, unless something is still mounted inside it.
pub(super) fn release(directory: &Path) {
    let Ok(directory) = directory.canonicalize() else {
        return;
    };
    let mounts = std::fs::read_to_string(MOUNTS).unwrap_or_default();
    if mount_points(&mounts).any(|(point, _)| point == directory) {
        let _ = unmount(&directory, UnmountFlags::NOFOLLOW);
    }
}

/// Returns true if the mount that contains the directory is shared.
fn is_shared(mounts: &str, directory: &Path) -> bool {
    let enclosing = mount_points(mounts).filter(|(point, _)| directory.starts_with(point));
    // Of several mounts on one path, the last is on top.
    enclosing
        .max_by_key(|(point, _)| point.components().count())
        .is_some_and(|(_, shared)| shared)
}

/// Returns each mount point, and whether it is shared (proc_pid_mountinfo(5)).
fn mount_points(mounts: &str) -> impl Iterator<Item = (PathBuf, bool)> {
    mounts.lines().filter_map(|line| {
        let (before, _) = line.split_once(" - ")?;
        let mut fields = before.split(' ').skip(4);
        let point = fields.next()?.replace("\\040", " ");
        Some((point.into(), fields.any(|field| field.starts_with("shared:"))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_topmost_mount_decides_if_a_path_is_shared() {
        let mounts = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                      28 27 254:1 / /srv rw,noatime shared:7 - ext4 /dev/vdb rw\n\
                      29 28 254:1 /x /srv/a\\040b rw master:7 - ext4 /dev/vdb rw\n\
                      30 28 254:1 /y /srv/twice rw - ext4 /dev/vdb rw\n\
                      31 30 254:1 /y /srv/twice rw shared:9 master:7 - ext4 /dev/vdb rw\n";
        let is_shared = |path: &str| is_shared(mounts, Path::new(path));
        assert!(!is_shared("/var/lib"));
        assert!(is_shared("/srv/work") && is_shared("/srv"));
        assert!(!is_shared("/srv/a b/c"));
        assert!(is_shared("/srv/twice/c"));
        assert!(!is_shared("/srvr"));
    }
}
