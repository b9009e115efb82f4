//! The `seccomp` isolator: system calls that ordinary programs do not need fail with `EPERM`, which shrinks the
//! kernel's attack surface.
//!
//! - A call that requires a capability is allowed if the task has that capability.
//! - Debuggers may trace processes, if other isolators keep them within the container.
//! - New namespaces are denied, because a user namespace grants every capability.
//! - `clone3`, whose arguments a filter cannot read, fails with `ENOSYS`, so programs fall back to `clone`.
//! - Only Unix, internet, netlink and packet sockets are allowed. SCTP would bypass the `ports` isolator.
//! - `ioctl`s that would take files out of the sandbox's disk quota are denied.
//! - 32-bit programs do not run.

mod filter;

use std::collections::HashMap;
use std::sync::Arc;

use libc::c_long;
use parking_lot::Mutex;
use proffer_shim::plan::Step;
use proffer_shim::seccomp;

use self::filter::Action;
use super::{Config, Error, Isolator, LaunchPlan};
use crate::spec::{ContainerSpec, EnforcementNote};

/// Capability masks (capabilities(7)).
const NONE: u64 = 0;
const SYS_MODULE: u64 = 1 << 16;
#[cfg(target_arch = "x86_64")]
const SYS_RAWIO: u64 = 1 << 17;
const SYS_PTRACE: u64 = 1 << 19;
const SYS_PACCT: u64 = 1 << 20;
const SYS_ADMIN: u64 = 1 << 21;
const SYS_BOOT: u64 = 1 << 22;
const SYS_TIME: u64 = 1 << 25;
const READ_SEARCH: u64 = 1 << 2;
const PERFMON: u64 = 1 << 38;
const BPF: u64 = 1 << 39;
/// A bit that no capability has. It is set if a task can trace only its own processes.
const CONFINED_TRACING: u64 = 1 << 63;

/// The number of `kexec_file_load`, which the libc crate lacks for arm64 with musl. Architectures other than x86-64 use
/// the number in `asm-generic/unistd.h`.
const KEXEC_FILE_LOAD: c_long = if cfg!(target_arch = "x86_64") { 320 } else { 294 };

/// The denied system calls. Each has a mask of the capabilities that exempt a task from the denial.
///
/// `adjtimex` and `clock_adjtime` are not listed: programs use them to read the clock's state, and the kernel already
/// requires a capability to change it.
const DENIED: &[(c_long, u64)] = &[
    (libc::SYS_acct, SYS_PACCT),
    (libc::SYS_add_key, NONE),
    (libc::SYS_bpf, SYS_ADMIN | BPF),
    (libc::SYS_clock_settime, SYS_TIME),
    (libc::SYS_delete_module, SYS_MODULE),
    (libc::SYS_finit_module, SYS_MODULE),
    (libc::SYS_fsconfig, SYS_ADMIN),
    (libc::SYS_fsmount, SYS_ADMIN),
    (libc::SYS_fsopen, SYS_ADMIN),
    (libc::SYS_fspick, SYS_ADMIN),
    (libc::SYS_init_module, SYS_MODULE),
    (libc::SYS_io_uring_enter, NONE),
    (libc::SYS_io_uring_register, NONE),
    (libc::SYS_io_uring_setup, NONE),
    (libc::SYS_kcmp, SYS_PTRACE),
    (KEXEC_FILE_LOAD, SYS_BOOT),
    (libc::SYS_kexec_load, SYS_BOOT),
    (libc::SYS_keyctl, NONE),
    (libc::SYS_lookup_dcookie, SYS_ADMIN),
    (libc::SYS_mount, SYS_ADMIN),
    (libc::SYS_mount_setattr, SYS_ADMIN),
    (libc::SYS_move_mount, SYS_ADMIN),
    (libc::SYS_nfsservctl, NONE),
    (libc::SYS_open_by_handle_at, READ_SEARCH),
    (libc::SYS_open_tree, SYS_ADMIN),
    (libc::SYS_perf_event_open, SYS_ADMIN | PERFMON),
    (libc::SYS_pidfd_getfd, SYS_PTRACE),
    (libc::SYS_pivot_root, SYS_ADMIN),
    (libc::SYS_process_vm_readv, SYS_PTRACE | CONFINED_TRACING),
    (libc::SYS_process_vm_writev, SYS_PTRACE | CONFINED_TRACING),
    (libc::SYS_ptrace, SYS_PTRACE | CONFINED_TRACING),
    (libc::SYS_quotactl, SYS_ADMIN),
    (libc::SYS_quotactl_fd, SYS_ADMIN),
    (libc::SYS_reboot, SYS_BOOT),
    (libc::SYS_request_key, NONE),
    (libc::SYS_setns, SYS_ADMIN),
    (libc::SYS_settimeofday, SYS_TIME),
    (libc::SYS_swapoff, SYS_ADMIN),
    (libc::SYS_swapon, SYS_ADMIN),
    (libc::SYS_umount2, SYS_ADMIN),
    (libc::SYS_userfaultfd, SYS_PTRACE),
    // open_tree_attr, Linux 6.15
    (467, SYS_ADMIN),
    // file_setattr, Linux 6.17
    (469, SYS_ADMIN),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS__sysctl, NONE),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_ioperm, SYS_RAWIO),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_iopl, SYS_RAWIO),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_sysfs, NONE),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_uselib, NONE),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_ustat, NONE),
];

#[derive(Debug)]
pub(super) struct SeccompIsolator {
    unconfined_allowed: bool,
    /// The exemptions from [`DENIED`] that every task has.
    exemptions: u64,
    /// A cache of compiled filters, keyed by the task's capabilities that affect the filter.
    filters: Mutex<HashMap<u64, Arc<Vec<u8>>>>,
}

impl SeccompIsolator {
    pub(super) fn new(config: &Config, others: &[Box<dyn Isolator>]) -> Result<Self, Error> {
        seccomp::available().map_err(|error| {
            Error::unenforceable(
                "seccomp",
                format!("the kernel lacks seccomp filters (CONFIG_SECCOMP_FILTER): {error}"),
            )
        })?;
        // Landlock denies tracing outside the task. Without it, the pid namespace hides other tasks, and the supervisor
        // has capabilities that the task lacks: ptrace(2), "Ptrace access mode checking".
        let has = |name: &str| others.iter().any(|isolator| isolator.name() == name);
        let is_confined = has("landlock") || (has("namespaces") && has("capabilities"));
        Ok(SeccompIsolator {
            exemptions: if is_confined { CONFINED_TRACING } else { NONE },
            unconfined_allowed: config.policy.unconfined,
            filters: Mutex::default(),
        })
    }

    fn filter(&self, capabilities: u64) -> Arc<Vec<u8>> {
        let relevant = DENIED.iter().fold(SYS_ADMIN, |all, (_, mask)| all | mask);
        let mut filters = self.filters.lock();
        let filter = filters.entry(capabilities & relevant);
        Arc::clone(filter.or_insert_with(|| Arc::new(filter::encode(&rules(capabilities)))))
    }
}

impl Isolator for SeccompIsolator {
    fn name(&self) -> &'static str {
        "seccomp"
    }

    fn note(&self) -> EnforcementNote {
        let count = rules(self.exemptions).len();
        let mut text = format!("seccomp: {count} system calls that ordinary programs do not need fail with EPERM");
        if self.unconfined_allowed {
            text.push_str(", unless a task asks to be unconfined");
        }
        EnforcementNote::enforced("seccomp", text)
    }

    fn drop_privileges(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        if container.confinement.unconfined {
            if !self.unconfined_allowed {
                return Err(Error::rejected(
                    "linux_info.seccomp.unconfined",
                    "tasks of this agent may not be unconfined; leave it unset",
                ));
            }
            return Ok(());
        }
        // Seccomp requires this of unprivileged processes.
        plan.confinement.push(&Step::NoNewPrivileges);
        let filter = self.filter(container.confinement.effective | self.exemptions);
        plan.confinement.push(&Step::InstallSeccomp(&filter));
        Ok(())
    }
}

/// Returns the system calls that are not simply allowed, sorted by number.
fn rules(capabilities: u64) -> Vec<(u32, Action)> {
    let denied = DENIED.iter().filter(|(_, allowed_by)| capabilities & allowed_by == 0);
    let mut rules: Vec<_> = denied.map(|(number, _)| (*number as u32, Action::Denied)).collect();
    rules.push((libc::SYS_socket as u32, Action::Socket));
    if capabilities & SYS_ADMIN == 0 {
        rules.push((libc::SYS_ioctl as u32, Action::Ioctl));
        rules.push((libc::SYS_clone as u32, Action::NoNamespaces));
        rules.push((libc::SYS_unshare as u32, Action::NoNamespaces));
        rules.push((libc::SYS_clone3 as u32, Action::NotImplemented));
    }
    rules.sort_by_key(|(number, _)| *number);
    rules
}
