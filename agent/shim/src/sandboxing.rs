//! The steps that restrict a container's first process before `execve`: capabilities, Landlock and seccomp.

use std::ffi::CStr;

use crate::syscalls::{self, Descriptor, Errno, check};

#[repr(C)]
struct CapabilityHeader {
    version: u32,
    pid: i32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct CapabilityData {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// `_LINUX_CAPABILITY_VERSION_3`
const CAPABILITY_VERSION: u32 = 0x2008_0522;

pub(crate) fn bound_capabilities(mask: u64) -> Result<(), Errno> {
    syscalls::bound_capabilities(mask)?;
    let mut header = CapabilityHeader {
        version: CAPABILITY_VERSION,
        pid: 0,
    };
    let mut data = [CapabilityData::default(); 2];
    // SAFETY: the header and the two data structures have the kernel's layout for this version and outlive the calls;
    // the other arguments are plain integers.
    unsafe {
        check(libc::syscall(libc::SYS_capget, &mut header, data.as_mut_ptr()))?;
        data.iter_mut().for_each(|half| half.inheritable = 0);
        check(libc::syscall(libc::SYS_capset, &mut header, data.as_ptr()))?;
        let clear = libc::PR_CAP_AMBIENT_CLEAR_ALL;
        check(libc::prctl(libc::PR_CAP_AMBIENT, clear, 0, 0, 0))?;
        if mask != 0 {
            check(libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0))?;
        }
    }
    Ok(())
}

/// Keeps only the capabilities in `mask`, and adds them to the ambient set. A non-root user would otherwise lose them
/// at `execve`.
pub(crate) fn keep_capabilities(mask: u64) -> Result<(), Errno> {
    let mut header = CapabilityHeader {
        version: CAPABILITY_VERSION,
        pid: 0,
    };
    let data = [mask as u32, (mask >> 32) as u32].map(|half| CapabilityData {
        effective: half,
        permitted: half,
        inheritable: half,
    });
    // SAFETY: the header and the two data structures have the kernel's layout for this version and outlive the calls.
    unsafe {
        check(libc::syscall(libc::SYS_capset, &mut header, data.as_ptr()))?;
        for capability in (0..64).filter(|capability| mask >> capability & 1 == 1) {
            let raise = libc::PR_CAP_AMBIENT_RAISE;
            check(libc::prctl(libc::PR_CAP_AMBIENT, raise, capability, 0, 0))?;
        }
    }
    Ok(())
}

/// `struct landlock_ruleset_attr`. An older kernel accepts the later fields if they are zero.
#[repr(C)]
struct RulesetAttributes {
    handled_access_fs: u64,
    handled_access_net: u64,
    scoped: u64,
}

#[repr(C, packed)]
struct PathBeneath {
    allowed_access: u64,
    parent: libc::c_int,
}

const RULE_PATH_BENEATH: libc::c_int = 1;
/// `EXECUTE`, `WRITE_FILE`, `READ_FILE`, `TRUNCATE` and `IOCTL_DEV`: the access rights that apply to non-directories.
const FILE_ACCESS_RIGHTS: u64 = 0b111 | 1 << 14 | 1 << 15;

pub(crate) fn create_ruleset(access_rights: u64, scoped: u64) -> Result<Descriptor, Errno> {
    let attributes = RulesetAttributes {
        handled_access_fs: access_rights,
        handled_access_net: 0,
        scoped,
    };
    let size = size_of::<RulesetAttributes>();
    // SAFETY: `size` is the size of `attributes`, which outlives the call.
    let ruleset = check(unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, &attributes, size, 0) })?;
    Ok(Descriptor(ruleset as libc::c_int))
}

pub(crate) fn allow_path(ruleset: Descriptor, path: &CStr, access_rights: u64) -> Result<(), Errno> {
    let parent = syscalls::open(path, libc::O_PATH, 0)?;
    let add = |allowed_access: u64| {
        let rule = PathBeneath {
            allowed_access,
            parent: parent.0,
        };
        // SAFETY: the rule has the kernel's layout and outlives the call.
        check(unsafe { libc::syscall(libc::SYS_landlock_add_rule, ruleset.0, RULE_PATH_BENEATH, &rule, 0) }).map(drop)
    };
    let added = match add(access_rights) {
        Err(libc::EINVAL) => add(access_rights & FILE_ACCESS_RIGHTS),
        result => result,
    };
    syscalls::close(parent);
    added
}

pub(crate) fn enforce_ruleset(ruleset: Descriptor) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    let restricted = check(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.0, 0) }).map(drop);
    syscalls::close(ruleset);
    restricted
}

pub(crate) fn install_seccomp_filter(filter: &[u8]) -> Result<(), Errno> {
    let program = libc::sock_fprog {
        len: (filter.len() / size_of::<libc::sock_filter>()) as libc::c_ushort,
        filter: filter.as_ptr().cast_mut().cast(),
    };
    let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW);
    // SAFETY: the kernel copies `len` instructions, at any alignment, from within the slice, and writes none.
    check(unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &program) }).map(drop)
}
