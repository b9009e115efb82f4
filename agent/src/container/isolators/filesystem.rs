//! The `filesystem` isolator: a mount namespace with a private `/tmp`, `/dev` and `/proc`, read-only kernel control
//! files, and no sandboxes or cgroups of other tasks.
//!
//! A container with an image gets the image as its root file system; see [`image`]. Other containers see the host's
//! files.
//!
//! `/tmp` is the sandbox's `.tmp` directory, so it counts as disk, not memory, and is removed with the sandbox.

mod agent_binary;
mod cgroup;
mod dev;
mod image;

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use libc::{MS_BIND, MS_NODEV, MS_NOEXEC, MS_NOSUID, MS_RDONLY, MS_REC, MS_SLAVE};
use proffer_shim::plan::{Step, Steps};
use rustix::fs::{AtFlags, CWD, Mode, StatxAttributes, StatxFlags};

use self::dev::Dev;
use super::{Config, Error, Isolator, LaunchPlan, c_string, kernel_version, system_error};
use crate::spec::{ContainerSpec, EnforcementNote};

const SYS: &str = "/sys";
/// The directories that each container replaces with its own mounts. A sandbox cannot be under them.
const REPLACED_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The name of the sandbox's directory that serves as `/tmp`.
const TMP_NAME: &str = ".tmp";
/// Paths through which uid 0 could reconfigure the host's kernel, even without capabilities.
const SENSITIVE_PROC_PATHS: [&CStr; 5] = [
    c"/proc/sys",
    c"/proc/sysrq-trigger",
    c"/proc/irq",
    c"/proc/bus",
    c"/proc/fs",
];

#[derive(Debug)]
pub(super) struct FilesystemIsolator {
    private_proc: bool,
    /// True if each container gets its own `/tmp`. False only if a rootless agent's runtime directory is under `/tmp`:
    /// a private `/tmp` would hide the files that its tasks share there.
    private_tmp: bool,
    is_rootless: bool,
    dev: Dev,
    /// The steps of [`cgroup`]. `None` for a rootless agent, which cannot unmount the host's cgroups.
    own_cgroups: Option<Steps>,
    /// The entries of [`SENSITIVE_PROC_PATHS`] that exist on this kernel.
    sensitive_proc_paths: Vec<&'static CStr>,
    /// `/sys`, and the cgroup mounts outside it.
    read_only: Vec<PathBuf>,
    /// The path of the agent's binary relative to `/tmp`, if it is there. The container's own `/tmp` would hide it.
    program: Option<PathBuf>,
    /// The parent directory of all sandboxes, if it must be hidden explicitly. `None` if sandboxes are shared, or if it
    /// is under `/tmp`, which is replaced anyway.
    sandboxes: Option<PathBuf>,
}

impl FilesystemIsolator {
    pub(super) fn new(config: &Config) -> Result<Self, Error> {
        let unenforceable = |reason: String| Error::unenforceable("filesystem", reason);
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")
            .map_err(|error| unenforceable(format!("failed to read /proc/self/mountinfo: {error}")))?;
        if kernel_version() < Some((5, 12)) {
            return Err(unenforceable(
                "the kernel lacks mount_setattr, which Linux has since 5.12".into(),
            ));
        }
        // A private /proc is useful only if the `namespaces` isolator gives the container its own pid namespace.
        let private_proc = config.isolation.iter().any(|name| name == "namespaces");
        let exists = |path: &&CStr| path.to_str().is_ok_and(|path| Path::new(path).exists());
        let sensitive_proc_paths = SENSITIVE_PROC_PATHS.into_iter().filter(exists).collect();
        let is_rootless = config.policy.rootless;
        let private_tmp = !(is_rootless && config.runtime_dir.starts_with("/tmp"));
        let cgroups = std::fs::read_to_string("/proc/self/cgroup")
            .ok()
            .filter(|_| !is_rootless);
        Ok(FilesystemIsolator {
            private_proc,
            private_tmp,
            is_rootless,
            dev: if is_rootless { Dev::host() } else { Dev::new() },
            own_cgroups: cgroups.as_deref().map(cgroup::steps).transpose()?,
            sensitive_proc_paths,
            read_only: control_mounts(&mounts),
            program: agent_binary::path_under_tmp().filter(|_| private_tmp),
            sandboxes: config
                .policy
                .hidden_sandboxes
                .clone()
                .filter(|path| !(private_tmp && path.starts_with("/tmp"))),
        })
    }

    /// Makes the host's `/sys` and cgroups read-only, and unmounts the cgroups if the container gets its own.
    fn protect_control_files(&self, steps: &mut Steps) -> Result<(), Error> {
        for path in self.read_only.iter().filter(|path| is_mounted(path)) {
            let target = c_string("mounts", path.as_os_str().as_encoded_bytes())?;
            steps.push(&Step::ReadOnly(&target));
            if self.own_cgroups.is_some() {
                let is_sys = path == Path::new(SYS);
                steps.push(&Step::Detach(if is_sys { cgroup::MOUNT_POINT } else { &target }));
            }
        }
        Ok(())
    }
}

impl Isolator for FilesystemIsolator {
    fn name(&self) -> &'static str {
        "filesystem"
    }

    fn note(&self) -> EnforcementNote {
        let private = match (self.is_rootless, self.private_tmp) {
            (false, _) => "/tmp, /dev",
            (true, true) => "/tmp, /dev/shm",
            (true, false) => "/dev/shm",
        };
        let text = format!("mount namespace: private {private} and /proc; /sys and cgroups read-only");
        EnforcementNote::enforced("filesystem", text)
    }

    fn shared_mount(&self) -> Option<BorrowedFd<'_>> {
        self.dev.shared()
    }

    fn prepare(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        if let Some(covered) = REPLACED_DIRS.iter().find(|path| container.sandbox.starts_with(path)) {
            let reason = format!(
                "{} is under {covered}, which each container replaces",
                container.sandbox.display()
            );
            return Err(Error::rejected("sandbox", reason));
        }
        plan.clone_flags |= libc::CLONE_NEWNS as u64;
        // Mount events propagate from the host to the container, but not back.
        plan.mounts.push(&mount((c"", c"/"), c"", MS_SLAVE | MS_REC));
        if let Some(image) = &container.image {
            image::change_root(container, image, plan)?;
            let flags = MS_NOSUID | MS_NODEV | MS_NOEXEC | MS_RDONLY;
            plan.mounts.push(&mount((c"sysfs", c"/sys"), c"sysfs", flags));
        } else {
            self.protect_control_files(&mut plan.mounts)?;
        }
        if let Some(steps) = &self.own_cgroups {
            plan.mounts.append(steps);
        }
        // An image always needs its own /proc.
        if self.private_proc || container.image.is_some() {
            let flags = MS_NOSUID | MS_NODEV | MS_NOEXEC;
            plan.mounts.push(&mount((c"proc", c"/proc"), c"proc", flags));
        }
        if container.user.uid == 0 {
            for path in &self.sensitive_proc_paths {
                plan.mounts.push(&mount((path, path), c"", MS_BIND));
            }
            for path in &self.sensitive_proc_paths {
                plan.mounts.push(&Step::ReadOnly(path));
            }
        }
        self.dev.prepare(container, plan);
        if container.image.is_some() {
            return Ok(());
        }
        if self.private_tmp {
            private_tmp(container, plan)?;
        }
        if let Some(sandboxes) = &self.sandboxes {
            hide_sandboxes(sandboxes, container, plan)?;
        }
        match &self.program {
            Some(program) => agent_binary::mount_into(program, container, plan),
            None => Ok(()),
        }
    }
}

fn mount<'a>((source, target): (&'a CStr, &'a CStr), kind: &'a CStr, flags: u64) -> Step<'a> {
    Step::Mount {
        source,
        target,
        kind,
        flags,
        data: c"",
    }
}

/// Returns true if a control file system is still mounted. All but `/sys` may be unmounted while the agent runs.
fn is_mounted(path: &Path) -> bool {
    if path == Path::new(SYS) {
        return true;
    }
    let status = rustix::fs::statx(CWD, path, AtFlags::NO_AUTOMOUNT, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn private_tmp(container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
    let sandbox = &container.sandbox;
    let tmp = sandbox.join(TMP_NAME);
    create_tmp(&tmp).map_err(system_error(format!("create {}", tmp.display())))?;
    let source = sandbox_c_path(&tmp)?;
    let bind = mount((&source, c"/tmp"), c"", MS_BIND);
    if sandbox.starts_with("/tmp") {
        return cover(Path::new("/tmp"), &bind, visible_directory(container), plan);
    }
    plan.mounts.push(&bind);
    Ok(())
}

/// Leaves only the container's own sandbox, or its pod's, in the parent of all sandboxes. Tasks often share a Unix user, so file
/// permissions cannot separate them.
fn hide_sandboxes(sandboxes: &Path, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
    let empty = Step::Mount {
        source: c"tmpfs",
        target: &sandbox_c_path(sandboxes)?,
        kind: c"tmpfs",
        flags: MS_NOSUID | MS_NODEV | MS_NOEXEC,
        data: c"mode=755,size=4k,nr_inodes=16",
    };
    cover(sandboxes, &empty, visible_directory(container), plan)
}

/// Returns the sandbox, or the enclosing sandbox of the pod.
fn visible_directory(container: &ContainerSpec) -> &Path {
    let pod = container.shared.as_deref().and_then(Path::parent);
    pod.unwrap_or(&container.sandbox)
}

/// Mounts over `covered`, then reattaches its descendant `reattached` at the original path.
fn cover(covered: &Path, mount: &Step<'_>, reattached: &Path, plan: &mut LaunchPlan) -> Result<(), Error> {
    plan.mounts.push(&Step::CloneMount(&sandbox_c_path(reattached)?));
    plan.mounts.push(mount);
    let ancestors: Vec<_> = reattached.ancestors().take_while(|path| *path != covered).collect();
    for ancestor in ancestors.into_iter().rev() {
        plan.mounts.push(&Step::Directory {
            path: &sandbox_c_path(ancestor)?,
            mode: 0o755,
        });
    }
    plan.mounts.push(&Step::AttachMount(&sandbox_c_path(reattached)?));
    Ok(())
}

fn sandbox_c_path(path: &Path) -> Result<CString, Error> {
    c_string("sandbox", path.as_os_str().as_encoded_bytes())
}

/// Rejects anything but a directory: an extracted artifact may have put a symlink at this path.
fn create_tmp(path: &Path) -> io::Result<()> {
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if !std::fs::symlink_metadata(path)?.is_dir() {
                return Err(io::ErrorKind::NotADirectory.into());
            }
        }
        result => result?,
    }
    Ok(rustix::fs::chmod(path, Mode::from_raw_mode(0o1777))?)
}

/// Returns `/sys` and every mounted cgroup hierarchy outside it.
fn control_mounts(mountinfo: &str) -> Vec<PathBuf> {
    let sys = Path::new(SYS);
    let mut found = Vec::new();
    for line in mountinfo.lines() {
        let Some((before, after)) = line.split_once(" - ") else {
            continue;
        };
        let (Some(mount_point), Some(kind)) = (before.split(' ').nth(4), after.split(' ').next()) else {
            continue;
        };
        let mount_point = PathBuf::from(mount_point.replace("\\040", " "));
        let is_control = mount_point == sys || (matches!(kind, "cgroup" | "cgroup2") && !mount_point.starts_with(sys));
        if is_control && !found.contains(&mount_point) {
            found.push(mount_point);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_control_mount_is_made_read_only() {
        let mounts = control_mounts(
            "1 0 8:1 / / rw - ext4 /dev/sda rw\n\
             2 1 0:2 / /sys rw - sysfs sysfs rw\n\
             3 2 0:3 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n\
             4 1 0:3 / /run/my\\040cgroup rw - cgroup2 cgroup2 rw\n",
        );
        assert_eq!(mounts, [PathBuf::from("/sys"), PathBuf::from("/run/my cgroup")]);
    }

    #[test]
    fn what_is_not_mounted_any_more_needs_no_protection() {
        let directory = tempfile::tempdir().unwrap();
        assert!(is_mounted(Path::new("/proc")) && is_mounted(Path::new("/sys")));
        assert!(!is_mounted(directory.path()) && !is_mounted(&directory.path().join("gone")));
    }
}
