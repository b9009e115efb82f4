//! The `favordynmods` option, which speeds up moving a process into a v1 cgroup.
//!
//! By default the kernel's lock favors forks over migrations: after an idle period, the first migration waits for an
//! RCU grace period, 10 ms or more. `favordynmods` (Linux 6.0, Documentation/admin-guide/cgroup-v2.rst) reverses that
//! for the whole host while any hierarchy has it. The agent holds a detached hierarchy without controllers, which
//! disappears with the process, so the host's hierarchies keep their options.

use std::io;
use std::os::fd::OwnedFd;

use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};

/// Shared by all agents of a host.
const NAME: &str = "proffer";

/// Keeps `favordynmods` in effect until dropped.
#[derive(Debug)]
pub(super) struct FavorDynMods {
    _hierarchy: OwnedFd,
}

impl FavorDynMods {
    pub(super) fn new() -> io::Result<Self> {
        let context = mount::fsopen("cgroup", FsOpenFlags::FSOPEN_CLOEXEC)?;
        mount::fsconfig_set_flag(&context, "none")?;
        mount::fsconfig_set_string(&context, "name", NAME)?;
        mount::fsconfig_set_flag(&context, "favordynmods")?;
        mount::fsconfig_create(&context)?;
        let hierarchy = mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        Ok(FavorDynMods { _hierarchy: hierarchy })
    }
}
