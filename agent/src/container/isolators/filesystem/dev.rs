//! The container's `/dev`: the standard devices, and private terminals, shared memory and message queues.
//!
//! A container with an image, with devices, or running as root gets its own tmpfs, in which root can create files such
//! as `/dev/log`.
//!
//! Other containers cannot write to `/dev` anyway. They get a read-only copy of one shared mount, which takes two
//! system calls, whereas a new tmpfs takes fifteen. Kernels before Linux 6.15 cannot copy a detached mount, so on them
//! every container gets its own tmpfs.

use std::ffi::{CStr, CString, OsStr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libc::{MS_NODEV, MS_NOEXEC, MS_NOSUID};
use proffer_shim::plan::{Step, Steps};
use rustix::fs::{AtFlags, FileType, Mode, chmodat, makedev, mkdirat, mknodat, symlinkat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
    open_tree,
};

use crate::container::edits::{DeviceNode, Mount};
use crate::container::isolators::LaunchPlan;
use crate::spec::ContainerSpec;

const DEVICES: [(&CStr, u32, u32); 6] = [
    (c"/dev/null", 1, 3),
    (c"/dev/zero", 1, 5),
    (c"/dev/full", 1, 7),
    (c"/dev/random", 1, 8),
    (c"/dev/urandom", 1, 9),
    (c"/dev/tty", 5, 0),
];
const LINKS: [(&CStr, &CStr); 5] = [
    (c"/proc/self/fd", c"/dev/fd"),
    (c"/proc/self/fd/0", c"/dev/stdin"),
    (c"/proc/self/fd/1", c"/dev/stdout"),
    (c"/proc/self/fd/2", c"/dev/stderr"),
    (c"pts/ptmx", c"/dev/ptmx"),
];
const DIRECTORIES: [&CStr; 3] = [c"/dev/pts", c"/dev/shm", c"/dev/mqueue"];
const SIZE: &CStr = c"64k";
/// The group `tty`.
const TTY_GID: u32 = 5;

/// Builds the steps that set up `/dev`. The steps run in the new container before its program is executed.
#[derive(Debug)]
pub(super) struct Dev {
    shared: Option<OwnedFd>,
    mqueue: bool,
    /// True if containers keep the host's `/dev`, except for `/dev/shm`.
    is_host: bool,
}

impl Dev {
    pub(super) fn new() -> Self {
        let filesystems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
        let shared = create_shared_dev().inspect_err(|error| {
            tracing::info!(%error, "the kernel cannot clone a detached mount: a launch takes 0.2 ms longer");
        });
        Dev {
            shared: shared.ok(),
            mqueue: filesystems.split_whitespace().any(|kind| kind == "mqueue"),
            is_host: false,
        }
    }

    /// The `/dev` of a rootless agent, which cannot create device nodes.
    pub(super) fn host() -> Self {
        Dev {
            shared: None,
            mqueue: false,
            is_host: true,
        }
    }

    /// Returns the shared `/dev` mount. The process that forks the containers' supervisors inherits it.
    pub(super) fn shared(&self) -> Option<BorrowedFd<'_>> {
        self.shared.as_ref().map(AsFd::as_fd)
    }

    /// Adds the steps, including those for the plan's devices and for its mount points in `/dev`.
    pub(super) fn prepare(&self, container: &ContainerSpec, plan: &mut LaunchPlan) {
        let (steps, devices) = (&mut plan.mounts, &plan.devices);
        let mounts = plan.edit_mounts.iter();
        let mounts: Vec<_> = mounts
            .filter(|mount| mount.container_path.starts_with("/dev"))
            .collect();
        let shared_memory = mount(c"tmpfs", c"/dev/shm", MS_NOSUID | MS_NODEV, c"mode=1777");
        if self.is_host {
            return steps.push(&shared_memory);
        }
        let host_id = |id: u32| container.ids().and_then(|ids| ids.host(id)).unwrap_or(id);
        let options = |text: String| CString::new(text).expect("numbers contain no NUL");
        let may_write = container.image.is_some() || container.user.uid == 0;
        if self.shared.is_some() && devices.is_empty() && mounts.is_empty() && !may_write {
            steps.push(&Step::AttachShared(c"/dev"));
            steps.push(&Step::ReadOnly(c"/dev"));
        } else {
            push_private_dev(
                steps,
                &options(format!("mode=755,size=64m,uid={0},gid={0}", host_id(0))),
            );
        }
        let terminals = options(format!("newinstance,ptmxmode=0666,mode=0620,gid={}", host_id(TTY_GID)));
        steps.push(&mount(c"devpts", c"/dev/pts", MS_NOSUID | MS_NOEXEC, &terminals));
        steps.push(&shared_memory);
        if self.mqueue {
            steps.push(&mount(c"mqueue", c"/dev/mqueue", MS_NOSUID | MS_NODEV | MS_NOEXEC, c""));
        }
        devices.iter().for_each(|device| push_device(steps, device));
        mounts.into_iter().for_each(|mount| push_mount_point(steps, mount));
    }
}

/// Adds the steps that build a private `/dev`.
fn push_private_dev(steps: &mut Steps, options: &CStr) {
    steps.push(&mount(c"tmpfs", c"/dev", MS_NOSUID | MS_NOEXEC, options));
    for (path, major, minor) in DEVICES {
        steps.push(&Step::Device {
            path,
            mode: FileType::CharacterDevice.as_raw_mode() | 0o666,
            major,
            minor,
        });
    }
    for (text, path) in LINKS {
        steps.push(&Step::Symlink { text, path });
    }
    for path in DIRECTORIES {
        steps.push(&Step::Directory { path, mode: 0o755 });
    }
}

/// Adds the steps for a directory below `/dev` and its parents.
fn push_directories(steps: &mut Steps, path: Option<&Path>) {
    let mut directories: Vec<_> = path
        .into_iter()
        .flat_map(Path::ancestors)
        .take_while(|path| *path != Path::new("/dev"))
        .collect();
    directories.reverse();
    for directory in directories {
        if let Ok(path) = CString::new(directory.as_os_str().as_bytes()) {
            steps.push(&Step::Directory {
                path: &path,
                mode: 0o755,
            });
        }
    }
}

fn push_device(steps: &mut Steps, device: &DeviceNode) {
    let path = device.path.as_c_str();
    if DEVICES.iter().any(|(standard, ..)| *standard == path) {
        return;
    }
    push_directories(steps, Path::new(OsStr::from_bytes(path.to_bytes())).parent());
    steps.push(&Step::Device {
        path,
        mode: device.kind.as_raw_mode() | device.mode,
        major: device.major,
        minor: device.minor,
    });
    let (uid, gid) = device.owner;
    steps.push(&Step::ChangeOwner { path, uid, gid });
}

fn push_mount_point(steps: &mut Steps, mount: &Mount) {
    let target = &mount.container_path;
    if mount.is_directory() {
        return push_directories(steps, Some(target));
    }
    push_directories(steps, target.parent());
    if let Ok(path) = CString::new(target.as_os_str().as_bytes()) {
        steps.push(&Step::Device {
            path: &path,
            mode: FileType::RegularFile.as_raw_mode() | 0o644,
            major: 0,
            minor: 0,
        });
    }
}

/// Creates the shared `/dev` as a detached mount. Fails if the kernel cannot clone it.
fn create_shared_dev() -> Result<OwnedFd, Errno> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "mode", "755")?;
    fsconfig_set_string(&context, "size", SIZE)?;
    fsconfig_create(&context)?;
    let flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, flags)?;
    for (path, major, minor) in DEVICES {
        let mode = Mode::from_raw_mode(0o666);
        mknodat(
            &root,
            name(path),
            FileType::CharacterDevice,
            mode,
            makedev(major, minor),
        )?;
        // Overrides the umask.
        chmodat(&root, name(path), mode, AtFlags::empty())?;
    }
    for (text, path) in LINKS {
        symlinkat(text, &root, name(path))?;
    }
    for path in DIRECTORIES {
        mkdirat(&root, name(path), Mode::from_raw_mode(0o755))?;
        chmodat(&root, name(path), Mode::from_raw_mode(0o755), AtFlags::empty())?;
    }
    // Probes the clone that every launch will make.
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(&root, "", flags)?;
    Ok(root)
}

/// Strips the `/dev/` prefix.
fn name(path: &CStr) -> &[u8] {
    path.to_bytes().strip_prefix(b"/dev/").unwrap_or(path.to_bytes())
}

pub(super) fn mount<'a>(kind: &'a CStr, target: &'a CStr, flags: u64, data: &'a CStr) -> Step<'a> {
    Step::Mount {
        source: kind,
        target,
        kind,
        flags,
        data,
    }
}
