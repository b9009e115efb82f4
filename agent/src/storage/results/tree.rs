//! A walk through an untrusted directory tree. It follows no symlinks, and stays on one file system.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use crate::storage::confined_path::resolve;

/// The walk enters no directory that is deeper.
pub(super) const DEPTH_MAX: usize = 64;

pub(super) struct Entry<'a> {
    pub(super) parent: BorrowedFd<'a>,
    pub(super) name: &'a OsStr,
    pub(super) path: &'a Path,
    pub(super) status: Stat,
}

impl Entry<'_> {
    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.status.st_mode)
    }

    /// Returns true for a directory whose entries are not visited.
    pub(super) fn is_too_deep(&self) -> bool {
        self.kind().is_dir() && self.path.iter().count() >= DEPTH_MAX
    }

    /// Removes a file, or a directory if it is empty.
    pub(super) fn remove(&self) -> io::Result<()> {
        let flags = match self.kind().is_dir() {
            true => AtFlags::REMOVEDIR,
            false => AtFlags::empty(),
        };
        match rustix::fs::unlinkat(self.parent, self.name, flags) {
            Err(Errno::NOTEMPTY | Errno::BUSY) => Ok(()),
            removed => Ok(removed?),
        }
    }
}

/// Opens a directory whose own path is trusted.
pub(super) fn open_root(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

/// Visits the entries of a directory whose path is `path`, and those below it. A directory follows its entries.
pub(super) fn walk(
    directory: BorrowedFd<'_>,
    path: &Path,
    visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    walk_within(directory, path, &|_| true, visit)
}

/// Like [`walk`], but enters only the directories that `enters` accepts.
pub(super) fn walk_within(
    directory: BorrowedFd<'_>,
    path: &Path,
    enters: &dyn Fn(&Entry<'_>) -> bool,
    visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name == "." || name == ".." {
            continue;
        }
        let entry = Entry {
            parent: directory,
            name,
            path: &path.join(name),
            status: rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?,
        };
        if entry.kind().is_dir() && !entry.is_too_deep() && enters(&entry) {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
            let subdirectory = resolve(directory, Path::new(name), flags, Mode::empty())?;
            walk_within(subdirectory.as_fd(), entry.path, enters, visit)?;
        }
        visit(&entry)?;
    }
    Ok(())
}
