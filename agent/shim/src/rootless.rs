//! Containers of a rootless agent, one that runs without root privileges.
//!
//! The agent and the *starter* (the shim's fork server) stay in the host's user namespace. If the host allows it,
//! the starter forks each container's *supervisor* process into a new user namespace. There the supervisor may create
//! the container's other namespaces. The user namespace maps only the agent's own user and group, to themselves. Its
//! owner is the agent's user, so a restarted agent can still enter the container: user_namespaces(7), "Capabilities".

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use proffer_shim::record::Text;

use crate::syscalls::{self, Errno, check};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static HAS_USER_NAMESPACES: AtomicBool = AtomicBool::new(false);

/// Enables rootless mode for this process and its future children.
pub(crate) fn enable(has_user_namespaces: bool) {
    IS_ENABLED.store(true, Relaxed);
    HAS_USER_NAMESPACES.store(has_user_namespaces, Relaxed);
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.load(Relaxed)
}

pub(crate) fn has_user_namespaces() -> bool {
    HAS_USER_NAMESPACES.load(Relaxed)
}

/// The user and group of this process.
#[derive(Clone, Copy)]
pub(crate) struct Ids(u32, u32);

impl Ids {
    /// Must be called outside the new user namespace, which has no mapping at first.
    pub(crate) fn current() -> Self {
        // SAFETY: plain system calls without arguments.
        unsafe { Ids(libc::geteuid(), libc::getegid()) }
    }

    /// Maps the IDs to themselves in the caller's new user namespace.
    pub(crate) fn map(self) -> Result<(), Errno> {
        syscalls::write_file(c"/proc/self/setgroups", b"deny")?;
        for (file, id) in [(c"/proc/self/uid_map", self.0), (c"/proc/self/gid_map", self.1)] {
            let mut line = Text::<64>::default();
            line.number(id.into()).push(b" ").number(id.into()).push(b" 1");
            syscalls::write_file(file, line.as_bytes())?;
        }
        Ok(())
    }
}

/// Tests whether the namespaces of a container can be set up, and exits with the errno or zero. A user namespace alone
/// proves nothing: AppArmor may deny its capabilities, and a container runtime that masks files in `/proc` prevents
/// mounting a new `/proc`.
pub(crate) fn probe() -> ! {
    let ids = Ids::current();
    let namespaces = libc::CLONE_NEWUSER | libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::CLONE_NEWIPC;
    let result = syscalls::fork(namespaces).and_then(|pid| match pid {
        0 => ids.map().and_then(|()| try_mounts()),
        pid => wait_for_errno(pid as i32),
    });
    syscalls::exit(result.err().unwrap_or(0))
}

fn try_mounts() -> Result<(), Errno> {
    use crate::child::{mount, read_only};
    mount(c"", c"/", c"", libc::MS_SLAVE | libc::MS_REC, c"")?;
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    mount(c"proc", c"/proc", c"proc", flags, c"")?;
    mount(c"tmpfs", c"/dev/shm", c"tmpfs", flags, c"")?;
    read_only(c"/proc")
}

fn wait_for_errno(pid: i32) -> Result<(), Errno> {
    let mut status = 0;
    // SAFETY: `status` is valid for writing.
    check(unsafe { libc::waitpid(pid, &mut status, 0) })?;
    match (libc::WIFEXITED(status), libc::WEXITSTATUS(status)) {
        (true, 0) => Ok(()),
        (true, errno) => Err(errno),
        // A seccomp filter may kill the process.
        (false, _) => Err(libc::EPERM),
    }
}
