//! Mounts the unified hierarchy on a host that has mounted only cgroup v1.
//!
//! Every supported kernel has the unified (v2) hierarchy. Mounting it affects no other program, because controllers
//! that are bound to v1 hierarchies stay there. It is never unmounted, because the supervisor processes of containers
//! outlive the agent and use its files.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};

/// Shared by all agents of a host.
const MOUNT_POINT: &str = "/run/proffer/cgroup2";

pub(crate) fn mount_unified() -> io::Result<PathBuf> {
    std::fs::create_dir_all(MOUNT_POINT)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    match mount("cgroup2", MOUNT_POINT, "cgroup2", flags, None) {
        // Another agent mounted it concurrently.
        Err(Errno::BUSY) => {}
        result => result?,
    }
    tracing::info!(place = MOUNT_POINT, "mounted cgroup2, which this host had not mounted");
    Ok(Path::new(MOUNT_POINT).to_owned())
}
