//! The XFS and ext4 back ends: a project quota for each sandbox.
//!
//! A sandbox's project ID is a hash of its path. If that ID is in use, the next free one is taken, because other agents
//! and programs may use projects on the same file system.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use proffer_shim::quota;

use super::{BackEnd, Limit, UnusableReason, create_plain, file_system, open_directory, remove_on_error};

/// The agent's range of project IDs.
const PROJECT_ID_FIRST: u32 = 0x5000_0000;
const PROJECT_ID_COUNT: u32 = 0x1000_0000;
const ATTEMPTS_MAX: u32 = 1000;

/// Writes beyond the quota fail with `ENOSPC`, even for root.
pub(super) const XFS: ProjectQuota = ProjectQuota {
    name: "xfs",
    magic: 0x5846_5342,
    advice: "xfs enforces limits if it is mounted with `prjquota`",
    note: "project quotas, enforced by the kernel",
};

/// Writes beyond the quota fail with `EDQUOT`, except with `CAP_SYS_RESOURCE`, which tasks lack unless the operator
/// allows it.
pub(super) const EXT4: ProjectQuota = ProjectQuota {
    name: "ext4",
    magic: 0xef53,
    advice: "ext4 enforces limits itself if it is created with `-O project,quota` and mounted with `prjquota`",
    note: "project quotas, enforced by the kernel for processes without CAP_SYS_RESOURCE",
};

#[derive(Debug)]
pub(super) struct ProjectQuota {
    name: &'static str,
    /// The file system type, as in statfs(2).
    magic: i64,
    advice: &'static str,
    note: &'static str,
}

impl ProjectQuota {
    /// Returns a sandbox's project ID, if it is in the agent's range and on this kind of file system.
    fn project(&self, sandbox: &Path) -> Option<u32> {
        if file_system(sandbox) != self.magic {
            return None;
        }
        let project = quota::project(open_directory(sandbox).ok()?.as_fd()).ok()?;
        (PROJECT_ID_FIRST..PROJECT_ID_FIRST + PROJECT_ID_COUNT)
            .contains(&project)
            .then_some(project)
    }
}

impl BackEnd for ProjectQuota {
    fn name(&self) -> &'static str {
        self.name
    }

    fn probe(&self, sandboxes: &Path) -> Result<String, UnusableReason> {
        if file_system(sandboxes) != self.magic {
            return Err(String::new());
        }
        let enforced = open_directory(sandboxes).and_then(|directory| quota::enforced(directory.as_fd()));
        match enforced {
            Ok(true) => Ok(self.note.into()),
            Ok(false) => Err(self.advice.into()),
            Err(error) => Err(format!("{}: {error}", self.advice)),
        }
    }

    fn create(&self, sandbox: &Path, limit: Limit) -> io::Result<()> {
        create_plain(sandbox)?;
        remove_on_error(sandbox, assign_project(sandbox, limit.bytes))
    }

    fn resize(&self, sandbox: &Path, bytes: u64) -> io::Result<()> {
        match self.project(sandbox) {
            Some(project) => quota::set_limit(open_directory(sandbox)?.as_fd(), project, bytes.max(512)),
            None => Ok(()),
        }
    }

    fn owns(&self, sandbox: &Path) -> bool {
        self.project(sandbox).is_some()
    }

    fn used(&self, sandbox: &Path) -> io::Result<Option<u64>> {
        let Some(project) = self.project(sandbox) else {
            return Ok(None);
        };
        let quota = quota::get(open_directory(sandbox)?.as_fd(), project)?;
        Ok(quota.map(|quota| quota.used_bytes))
    }

    fn remove(&self, sandbox: &Path) -> io::Result<()> {
        let project = self.project(sandbox);
        super::remove::remove(sandbox)?;
        match (project, sandbox.parent()) {
            (Some(project), Some(parent)) => quota::set_limit(open_directory(parent)?.as_fd(), project, 0),
            _ => Ok(()),
        }
    }
}

fn assign_project(sandbox: &Path, bytes: u64) -> io::Result<()> {
    let directory = open_directory(sandbox)?;
    let first = crc32c::crc32c(sandbox.as_os_str().as_encoded_bytes());
    for step in 0..ATTEMPTS_MAX {
        let project = PROJECT_ID_FIRST + first.wrapping_add(step) % PROJECT_ID_COUNT;
        let taken = quota::get(directory.as_fd(), project)?;
        if taken.is_some_and(|quota| quota.limit_bytes > 0 || quota.used_bytes > 0) {
            continue;
        }
        // Zero would mean unlimited.
        quota::set_limit(directory.as_fd(), project, bytes.max(512))?;
        return quota::set_project(directory.as_fd(), project);
    }
    Err(io::Error::other("no project ID is free on the file system"))
}
