//! Task sandboxes: creation and permissions, file access, and garbage collection.

pub(crate) mod command;
pub(crate) mod files;
pub(crate) mod gc;
mod rotated_log;
pub(crate) mod watch;

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use proffer_files::modes::{self, PRIVATE_DIRECTORY};
use rustix::fs::Mode;

use crate::spec::{ContainerSpec, User};
use crate::storage::checkpoint::layout::{SHARED, TASKS};
use crate::storage::disk::{Disk, Limit};
use crate::storage::file_modes::TRAVERSE_ONLY;

#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}: {source}", path.display())]
pub(crate) struct Error {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error { action, path, source }
}

/// The users that may enter the parent directory of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParentAccess {
    /// Only the agent. The container reaches its sandbox through a mount.
    Private,
    /// The agent and the task's user.
    Open,
}

/// Creates a sandbox with a limit, owned by the user. Fails if it exists, because a container is launched only once.
pub(crate) fn create(
    sandbox: &Path,
    parent: ParentAccess,
    user: &User,
    disk: &Disk,
    limit: Option<Limit>,
) -> Result<(), Error> {
    disk.create(sandbox, limit).map_err(failed("create", sandbox))?;
    set_parent_access(sandbox, parent, user).map_err(failed("set the mode of the parent of", sandbox))?;
    // The owner changes last, so that only the agent can touch the directory until then.
    let directory = File::open(sandbox).map_err(failed("open", sandbox))?;
    rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o750))
        .map_err(|errno| failed("set the mode of", sandbox)(errno.into()))?;
    chown_to(&directory, user).map_err(failed("set the owner of", sandbox))
}

/// Lets every user inside a container enter its sandbox, while keeping the host's other users out. The container must
/// have an image: it then reaches its sandbox through a mount, so the parent directory can be made inaccessible.
pub(crate) fn share(spec: &ContainerSpec) -> io::Result<()> {
    let chmod = |path: &Path, mode| rustix::fs::chmod(path, Mode::from_raw_mode(mode));
    let Some(pod) = spec.shared.as_deref().and_then(Path::parent) else {
        chmod(spec.sandbox.parent().ok_or(io::ErrorKind::NotFound)?, 0o700)?;
        return Ok(chmod(&spec.sandbox, 0o755)?);
    };
    // In a pod, the parent must stay traversable, because the pod's other tasks reach their sandboxes through it. Host
    // users can get there only as members of the pod's Unix group. So if this task has another group, mode 0705 denies
    // the pod's group. Users in the container enter through the mount, and get the permissions of `other`.
    let group = std::fs::metadata(pod)?.gid();
    if group == spec.user.gid {
        return Ok(chmod(&spec.sandbox, 0o755)?);
    }
    chmod(&spec.sandbox, 0o700)?;
    std::os::unix::fs::chown(&spec.sandbox, None, Some(group))?;
    Ok(chmod(&spec.sandbox, 0o705)?)
}

/// Sets the mode of the sandbox's parent directory. `Private` denies all other users. `Open` grants access to the
/// task's group, if an earlier task with the same ID left the directory private.
fn set_parent_access(sandbox: &Path, access: ParentAccess, user: &User) -> io::Result<()> {
    let parent = sandbox.parent().ok_or(io::ErrorKind::NotFound)?;
    if access == ParentAccess::Private {
        modes::set(parent, PRIVATE_DIRECTORY)?;
        return modes::set(parent.parent().ok_or(io::ErrorKind::NotFound)?, TRAVERSE_ONLY);
    }
    if std::fs::metadata(parent)?.mode() & 0o001 != 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    std::os::unix::fs::chown(parent, None, Some(user.gid))?;
    Ok(rustix::fs::chmod(parent, Mode::from_raw_mode(0o750))?)
}

/// Changes the owner of a sandbox and of one file in it. No process of the user may have run yet.
pub(crate) fn change_owner(sandbox: &Path, file: &Path, user: &User) -> Result<(), Error> {
    let failed = |source: io::Error| failed("set the owner of", sandbox)(source);
    let directory = File::open(sandbox).map_err(failed)?;
    let (uid, gid) = (rustix::fs::Uid::from_raw(user.uid), rustix::fs::Gid::from_raw(user.gid));
    let flags = rustix::fs::AtFlags::SYMLINK_NOFOLLOW;
    match rustix::fs::chownat(&directory, file, Some(uid), Some(gid), flags) {
        Err(rustix::io::Errno::NOENT) => {}
        result => result.map_err(|errno| failed(errno.into()))?,
    }
    chown_to(&directory, user).map_err(failed)
}

/// Creates a pod's sandbox and its shared directory, to which `limit` applies. The agent owns both, and the tasks'
/// group may enter them. Idempotent, but calls for one pod must not overlap.
pub(crate) fn create_pod(
    sandbox: &Path,
    parent: ParentAccess,
    user: &User,
    disk: &Disk,
    limit: Option<Limit>,
) -> Result<(), Error> {
    // Leaves the parent of an existing private pod unchanged: tasks that an older agent started may depend on its mode.
    if let Some(directory) = sandbox
        .parent()
        .filter(|_| parent == ParentAccess::Open || !sandbox.exists())
    {
        std::fs::create_dir_all(directory).map_err(failed("create the parent of", sandbox))?;
        set_parent_access(sandbox, parent, user).map_err(failed("set the mode of the parent of", sandbox))?;
    }
    let shared = sandbox.join(SHARED);
    for (path, created) in [
        (sandbox, DirBuilder::new().mode(0o750).create(sandbox)),
        (&shared, disk.create(&shared, limit)),
    ] {
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            result => result.map_err(failed("create", path))?,
        }
        let directory = File::open(path).map_err(failed("open", path))?;
        let opened = rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o750));
        opened.map_err(|errno| failed("set the mode of", path)(errno.into()))?;
        if rustix::process::geteuid().is_root() {
            let chowned = std::os::unix::fs::fchown(&directory, None, Some(user.gid));
            chowned.map_err(failed("set the group of", path))?;
        }
    }
    Ok(())
}

/// Returns true for a pod's sandbox. The owner is checked, because a task may create its own `tasks` directory.
pub(crate) fn is_pod(sandbox: &Path) -> bool {
    let agent = rustix::process::geteuid().as_raw();
    let is_owned_by_agent = |path: &Path| {
        let metadata = std::fs::symlink_metadata(path);
        metadata.is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == agent)
    };
    is_owned_by_agent(sandbox) && is_owned_by_agent(&sandbox.join(TASKS))
}

fn chown_to(file: &File, user: &User) -> io::Result<()> {
    if rustix::process::geteuid().as_raw() == user.uid && rustix::process::getegid().as_raw() == user.gid {
        return Ok(());
    }
    std::os::unix::fs::fchown(file, Some(user.uid), Some(user.gid))
}
