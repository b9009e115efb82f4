//! The `favordynmods` option, which speeds up moving a process into a v1 cgroup.
//!
//! By default, the kernel's cgroup lock makes forks cheap and moves between cgroups expensive: after an idle period,
//! the first move waits for an RCU grace period, 10 ms or more. The mount option `favordynmods` (Linux 6.0,
//! Documentation/admin-guide/cgroup-v2.rst) reverses this trade-off for the whole host, as long as any hierarchy has
//! the option. So the agent creates an extra hierarchy with the option, which has no controllers and no mount point.
//! That hierarchy disappears when the agent exits, and the options of the host's own hierarchies stay unchanged.

use std::io;
use std::os::fd::OwnedFd;

use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};

/// The name of the extra hierarchy, shared by all agents of a host.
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
