//! Signals, process groups and privileges. Masters and agents need Linux, so no cluster starts on other platforms.

pub use self::native::{Signal, is_rootless};
pub(crate) use self::native::{set_own_process_group, signal_group, signal_process};

#[cfg(target_os = "linux")]
mod native {
    use std::os::unix::process::CommandExt as _;
    use std::process::{Child, Command};

    pub use rustix::process::Signal;
    use rustix::process::{Pid, geteuid, kill_process, kill_process_group};
    use rustix::thread::{CapabilitySet, capabilities};

    /// Returns true if this process lacks the privileges of the host's root: it runs as another user, in a user
    /// namespace, or without `CAP_SYS_ADMIN`, as in an unprivileged container.
    pub fn is_rootless() -> bool {
        // The file is missing if the kernel has no user namespaces.
        let map = std::fs::read_to_string("/proc/self/uid_map");
        let in_user_namespace = map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]));
        let is_administrator = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN));
        !geteuid().is_root() || in_user_namespace || !is_administrator
    }

    pub(crate) fn set_own_process_group(command: &mut Command) {
        command.process_group(0);
    }

    pub(crate) fn signal_process(child: &mut Child, signal: Signal) {
        let _ = kill_process(Pid::from_child(child), signal);
    }

    pub(crate) fn signal_group(leader: &mut Child, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(leader), signal);
    }
}

#[cfg(not(target_os = "linux"))]
mod native {
    use std::process::{Child, Command};

    pub(crate) use self::signal_process as signal_group;

    /// The signals that a cluster uses, with the names that they have on Linux.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    #[allow(clippy::upper_case_acronyms)]
    pub enum Signal {
        CONT,
        KILL,
        STOP,
        TERM,
        USR1,
    }

    pub fn is_rootless() -> bool {
        true
    }

    pub(crate) fn set_own_process_group(_: &mut Command) {}

    pub(crate) fn signal_process(child: &mut Child, signal: Signal) {
        if signal == Signal::KILL {
            let _ = child.kill();
        }
    }
}
