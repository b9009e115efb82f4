//! The `devices` isolator: allows the standard devices, and those that the container was given.
//!
//! A BPF program on the container's cgroup checks every `open` and `mknod` of a device node, wherever the node is. The
//! program lives as long as the cgroup, and is replaced atomically when the container's devices change. Nodes of
//! assigned devices are created in the container's own `/dev`.
//! See Linux, Documentation/admin-guide/cgroup-v2.rst, "Device controller".

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use proffer_shim::bpf::{self, Hook};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;

use super::{DeviceNode, Error, Isolator, LaunchPlan, system_error};
use crate::container::cgroups::{Cgroups, Unified};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote};

const PROGRAM_NAME: &str = "proffer_devices";
/// `BPF_DEVCG_DEV_*`.
const BLOCK: i32 = 1;
const CHARACTER: i32 = 2;
/// `BPF_DEVCG_ACC_*`, in the upper half of `access_type`. `mknod` is always allowed, because the launch needs it.
const READ: i32 = 2 << 16;
const WRITE: i32 = 4 << 16;

/// An allow-list entry: the device type, a range of majors, one minor or any, and the denied accesses.
type Allowed = (i32, std::ops::RangeInclusive<u32>, Option<u32>, i32);
/// The devices that every container may use: null, zero, full, random, urandom, tty, ptmx, and the terminals of
/// `/dev/pts`.
const ALWAYS_ALLOWED: [Allowed; 8] = [
    (CHARACTER, 1..=1, Some(3), 0),
    (CHARACTER, 1..=1, Some(5), 0),
    (CHARACTER, 1..=1, Some(7), 0),
    (CHARACTER, 1..=1, Some(8), 0),
    (CHARACTER, 1..=1, Some(9), 0),
    (CHARACTER, 5..=5, Some(0), 0),
    (CHARACTER, 5..=5, Some(2), 0),
    (CHARACTER, 136..=143, None, 0),
];

#[derive(Debug)]
pub(super) struct DevicesIsolator {
    unified: Arc<Unified>,
    /// The program shared by containers without assigned devices.
    default_program: OwnedFd,
}

impl DevicesIsolator {
    pub(super) fn new(cgroups: &Cgroups) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("devices", reason);
        let no_cgroup2 = "cgroup2 is not mounted; mount it, for example on /sys/fs/cgroup/unified";
        let unified = cgroups
            .unified
            .clone()
            .ok_or_else(|| unenforceable(no_cgroup2.into()))?;
        let default_program = load(&[]).map_err(|error| {
            unenforceable(format!(
                "failed to load a cgroup BPF program (CAP_BPF or root is needed): {error}"
            ))
        })?;
        Ok(DevicesIsolator {
            unified,
            default_program,
        })
    }

    /// Opens the root directory of the container's processes.
    fn root_of(&self, container: &ContainerId) -> Result<OwnedFd, Error> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        for pid in self.unified.hierarchy().processes(container)? {
            let root = rustix::fs::open(format!("/proc/{pid}/root"), flags, Mode::empty());
            // The pid is checked again after the open, in case it was reused meanwhile.
            if let Ok(root) = root
                && self.unified.hierarchy().processes(container)?.contains(&pid)
            {
                return Ok(root);
            }
        }
        let source = io::ErrorKind::NotFound.into();
        Err(system_error("find a process of the container")(source))
    }

    fn attach(&self, container: &ContainerId, nodes: &[DeviceNode], replace: bool) -> Result<(), Error> {
        let directory = self.unified.open(container)?;
        let assigned;
        let program = if nodes.is_empty() {
            &self.default_program
        } else {
            assigned = load(nodes).map_err(system_error("load the BPF program for devices"))?;
            &assigned
        };
        let old = if replace {
            let attached = bpf::attached(directory.as_fd(), Hook::Device, PROGRAM_NAME);
            attached.map_err(system_error("find the BPF program for devices"))?
        } else {
            Vec::new()
        };
        bpf::attach(
            directory.as_fd(),
            Hook::Device,
            program.as_fd(),
            old.first().map(AsFd::as_fd),
        )
        .map_err(system_error("attach the BPF program for devices"))
    }
}

impl Isolator for DevicesIsolator {
    fn name(&self) -> &'static str {
        "devices"
    }

    fn note(&self) -> EnforcementNote {
        let text = "cgroup-BPF: opening devices other than null, zero, full, random, urandom and terminals fails";
        EnforcementNote::enforced("devices", text)
    }

    fn apply_limits(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        self.attach(&container.id, &plan.devices, false)
    }

    fn replace_devices(&self, container: &ContainerId, nodes: &[DeviceNode]) -> Result<(), Error> {
        // Grants new devices before their nodes exist, and revokes removed ones atomically.
        self.attach(container, nodes, true)?;
        if nodes.is_empty() {
            return Ok(());
        }
        make_nodes(&self.root_of(container)?, nodes).map_err(system_error("create the nodes of added devices"))
    }
}

/// Creates nodes in the `/dev` of a running container. Paths cannot escape its root directory.
fn make_nodes(root: &OwnedFd, nodes: &[DeviceNode]) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve_flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    for node in nodes {
        let path = Path::new(std::ffi::OsStr::new(node.path.to_str().unwrap_or_default()));
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            continue;
        };
        let open = |path: &Path| rustix::fs::openat2(root, path, flags, Mode::empty(), resolve_flags);
        if let (Err(Errno::NOENT), Some(above), Some(name)) = (open(parent), parent.parent(), parent.file_name()) {
            rustix::fs::mkdirat(open(above)?, name, Mode::from_raw_mode(0o755))?;
        }
        let (parent, mode) = (open(parent)?, Mode::from_raw_mode(node.mode));
        let device = rustix::fs::makedev(node.major, node.minor);
        match rustix::fs::mknodat(&parent, name, node.kind, mode, device) {
            Err(Errno::EXIST) => continue,
            result => result?,
        }
        // The container's root may replace the node at any time, so it is changed through a descriptor.
        let created = rustix::fs::openat(
            &parent,
            name,
            flags.difference(OFlags::DIRECTORY) | OFlags::NOFOLLOW,
            mode,
        )?;
        let status = rustix::fs::fstat(&created)?;
        if (FileType::from_raw_mode(status.st_mode), status.st_rdev) != (node.kind, device) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        // Overrides the umask.
        rustix::fs::chmod(format!("/proc/self/fd/{}", created.as_raw_fd()), mode)?;
        let (uid, gid) = (Uid::from_raw(node.owner.0), Gid::from_raw(node.owner.1));
        rustix::fs::chownat(&created, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

fn load(nodes: &[DeviceNode]) -> io::Result<OwnedFd> {
    let assigned = nodes.iter().filter_map(|node| {
        let kind = match node.kind {
            FileType::BlockDevice => BLOCK,
            FileType::CharacterDevice => CHARACTER,
            _ => return None,
        };
        let denied = if node.readable { 0 } else { READ } | if node.writable { 0 } else { WRITE };
        Some((kind, node.major..=node.major, Some(node.minor), denied))
    });
    let allowed: Vec<Allowed> = ALWAYS_ALLOWED.iter().cloned().chain(assigned).collect();
    bpf::load(Hook::Device, PROGRAM_NAME, &program(&allowed))
}

/// Builds the BPF program, which compares the type, major and minor in `struct bpf_cgroup_dev_ctx` with each entry.
fn program(allowed: &[Allowed]) -> Vec<[u8; 8]> {
    const EXIT: [u8; 8] = [0x95, 0, 0, 0, 0, 0, 0, 0];
    let set_verdict = |value: i32| bpf::instruction(0xb7, 0x00, 0, value);
    let mut program = vec![
        // r2 = the type; r3 = major; r4 = minor; r5 = the access and, in its lower half, the type
        bpf::instruction(0x61, 0x15, 0, 0),
        bpf::instruction(0x61, 0x12, 0, 0),
        bpf::instruction(0x57, 0x02, 0, 0xffff),
        bpf::instruction(0x61, 0x13, 4, 0),
        bpf::instruction(0x61, 0x14, 8, 0),
    ];
    for (kind, majors, minor, denied) in allowed {
        let mut comparisons = vec![
            (0x55, 0x02, *kind),
            (0xa5, 0x03, *majors.start() as i32),
            (0x25, 0x03, *majors.end() as i32),
        ];
        comparisons.extend(minor.map(|minor| (0x55, 0x04, minor as i32)));
        comparisons.extend((*denied != 0).then_some((0x45, 0x05, *denied)));
        let end = comparisons.len() as i16 + 1;
        for (index, (code, register, value)) in comparisons.into_iter().enumerate() {
            program.push(bpf::instruction(code, register, end - index as i16, value));
        }
        program.extend([set_verdict(1), EXIT]);
    }
    program.extend([set_verdict(0), EXIT]);
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the program as the kernel would.
    fn run(program: &[[u8; 8]], kind: i32, major: u32, minor: u32) -> i32 {
        let (mut registers, mut at) = ([0i64; 6], 0);
        loop {
            let [code, register, low, high, a, b, c, d] = program[at];
            let (offset, value) = (i16::from_le_bytes([low, high]), i32::from_le_bytes([a, b, c, d]));
            let assigned = usize::from(register & 15);
            at += 1;
            let jump = match code {
                0x61 => {
                    registers[assigned] = match offset {
                        0 => i64::from(kind | 6 << 16),
                        4 => i64::from(major),
                        _ => i64::from(minor),
                    };
                    false
                }
                0x57 => {
                    registers[assigned] &= i64::from(value);
                    false
                }
                0xb7 => {
                    registers[assigned] = i64::from(value);
                    false
                }
                0x55 => registers[assigned] != i64::from(value),
                0x45 => registers[assigned] & i64::from(value) != 0,
                0xa5 => registers[assigned] < i64::from(value),
                0x25 => registers[assigned] > i64::from(value),
                0x95 => return registers[0] as i32,
                code => panic!("unknown instruction {code:x}"),
            };
            at = at.strict_add_signed(if jump { offset.into() } else { 0 });
        }
    }

    #[test]
    fn only_what_is_listed_passes() {
        let mut allowed = ALWAYS_ALLOWED.to_vec();
        allowed.push((BLOCK, 7..=7, Some(3), 0));
        // The interpreter opens for reading and writing.
        allowed.push((BLOCK, 7..=7, Some(4), WRITE));
        let program = program(&allowed);
        for (kind, major, minor) in [
            (2, 1, 3),
            (2, 1, 9),
            (2, 5, 0),
            (2, 136, 0),
            (2, 140, 77),
            (2, 143, 1),
            (1, 7, 3),
        ] {
            assert_eq!(run(&program, kind, major, minor), 1, "{kind} {major}:{minor}");
        }
        for (kind, major, minor) in [
            (1, 1, 3),
            (2, 1, 1),
            (2, 1, 11),
            (2, 5, 1),
            (2, 144, 0),
            (2, 7, 3),
            (1, 7, 4),
            (1, 8, 0),
        ] {
            assert_eq!(run(&program, kind, major, minor), 0, "{kind} {major}:{minor}");
        }
    }
}
