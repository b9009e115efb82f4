//! Artifacts from the agent's host.
//!
//! The agent runs as root, so it checks the mode bits itself: the task's user must be able to read the file and to
//! traverse its ancestors. Files of other tasks are always denied, and so is `/proc`, which exposes their environments.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

use crate::spec::User;
use crate::storage::file_modes;

/// Opens a file that the user may read.
pub(super) fn open(source: &Path, user: &User) -> io::Result<File> {
    let denied = |text: String| io::Error::new(io::ErrorKind::PermissionDenied, text);
    let source = source.canonicalize()?;
    file_modes::deny_agent_data(&source, Path::new("/"))?;
    for directory in source.ancestors().skip(1) {
        if !permits(&directory.metadata()?, user, 1) {
            return Err(denied(format!(
                "the task's user lacks search permission on the directory {}",
                directory.display()
            )));
        }
    }
    // Does not block on a FIFO, or follow a symlink swapped in after the check.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve_flags = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    let file = File::from(rustix::fs::openat2(CWD, &source, flags, Mode::empty(), resolve_flags)?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || rustix::fs::fstatfs(&file)?.f_type == rustix::fs::PROC_SUPER_MAGIC {
        return Err(denied("the path is not a regular file".into()));
    }
    if !permits(&metadata, user, 4) {
        return Err(denied("the task's user may not read the file".into()));
    }
    Ok(file)
}

/// Returns true if the mode grants `bits` (4 read, 1 search) to the user.
fn permits(metadata: &Metadata, user: &User, bits: u32) -> bool {
    let shift = if user.uid == 0 {
        return true;
    } else if metadata.uid() == user.uid {
        6
    } else if metadata.gid() == user.gid || user.groups.contains(&metadata.gid()) {
        3
    } else {
        0
    };
    metadata.mode() >> shift & bits == bits
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn opening_requires_read_and_search_permission() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().metadata().unwrap();
        let me = User {
            uid: own.uid(),
            gid: own.gid(),
            groups: vec![],
        };
        let other_user = User {
            uid: 54_321,
            gid: 54_321,
            groups: vec![],
        };
        let source = directory.path().join("artifact");
        std::fs::write(&source, "content").unwrap();
        set_mode(directory.path(), 0o755);
        set_mode(&source, 0o640);
        assert!(open(&source, &me).is_ok());
        let error = open(&source, &other_user).unwrap_err().to_string();
        assert!(error.contains("may not read"), "{error}");
        set_mode(&source, 0o644);
        assert!(open(&source, &other_user).is_ok());
        set_mode(directory.path(), 0o700);
        let error = open(&source, &other_user).unwrap_err().to_string();
        assert!(error.contains("lacks search permission"), "{error}");
        assert!(open(directory.path(), &me).is_err());
        assert!(open(Path::new("/proc/self/environ"), &me).is_err());
    }
}
