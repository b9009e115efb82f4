//! File operations confined to the directory of a layer that is being unpacked. The kernel resolves every path beneath
//! it, and follows no symbolic link.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::IdRange;
use crate::layer_stack::{LayerStack, OPAQUE};
use crate::tar::Entry;

/// Only extended attributes in the `user` namespace are restored.
const USER_XATTR_PREFIX: &[u8] = b"user.";
/// The substitute for a user or group id that has no mapping on the host, like the kernel's `overflowuid`.
const NOBODY: u32 = 65534;

#[derive(Debug)]
pub(super) struct LayerDirectory {
    pub(super) path: PathBuf,
    root: OwnedFd,
    ids: Option<IdRange>,
    /// The parent directory of the previous tar entry, kept open because the next entry usually has the same parent.
    cached_parent: Option<(PathBuf, OwnedFd)>,
    /// Parent directories that have no entry of their own in the archive.
    pub(super) implicit_directories: BTreeSet<PathBuf>,
    /// The last user or group id that was outside the mapped range, and the id that replaced it.
    pub(super) replaced_id: Cell<Option<(u64, u32)>>,
}

impl LayerDirectory {
    pub(super) fn open(path: &Path, ids: Option<IdRange>) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let root = rustix::fs::open(path, flags, Mode::empty())?;
        let directory = LayerDirectory {
            path: path.to_owned(),
            root,
            ids,
            cached_parent: None,
            implicit_directories: BTreeSet::new(),
            replaced_id: Cell::new(None),
        };
        let (uid, gid) = directory.owner(0, 0);
        rustix::fs::chown(path, Some(uid), Some(gid))?;
        Ok(directory)
    }

    /// Resolves symbolic links in the parent of a path. Links are resolved within this layer, as containerd does.
    pub(super) fn resolve_parent(&mut self, path: PathBuf) -> io::Result<PathBuf> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(path);
        };
        if self.cached_parent.as_ref().is_some_and(|(cached, _)| cached == parent) {
            return Ok(path);
        }
        match self.find_directory(parent) {
            Ok(directory) => self.cached_parent = Some((parent.to_owned(), directory)),
            Err(Errno::LOOP) => {
                let resolution = LayerStack(vec![self.path.clone()]).walk(parent, true)?;
                let mut resolved: PathBuf = resolution.directories.into_iter().map(|(name, _)| name).collect();
                // The link points to a file.
                if let Some(file) = resolution.entry.filter(|entry| !entry.metadata.is_dir()) {
                    resolved.extend(file.path.file_name());
                }
                for part in resolution.missing {
                    if part == ".." {
                        resolved.pop();
                    } else {
                        resolved.push(part);
                    }
                }
                return Ok(resolved.join(name));
            }
            // The caller creates the directory, or reports the error.
            Err(_) => {}
        }
        Ok(path)
    }

    pub(super) fn set_root_metadata(&self, entry: &Entry) -> io::Result<()> {
        let (uid, gid) = self.owner(entry.uid, entry.gid);
        rustix::fs::chown(&self.path, Some(uid), Some(gid))?;
        Ok(rustix::fs::chmod(&self.path, Mode::from_raw_mode(entry.mode))?)
    }

    /// Sets the owner, attributes and mode of a file. The mode comes last, because `chown` clears setuid.
    pub(super) fn set_metadata(&self, file: &File, entry: &Entry) -> io::Result<()> {
        let (uid, gid) = self.owner(entry.uid, entry.gid);
        rustix::fs::fchown(file, Some(uid), Some(gid))?;
        for (name, value) in entry
            .attributes
            .iter()
            .filter(|(name, _)| name.starts_with(USER_XATTR_PREFIX))
        {
            set_attribute(file.as_fd(), name, value)?;
        }
        Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode))?)
    }

    pub(super) fn create_directory(&mut self, path: &Path, entry: &Entry) -> io::Result<()> {
        let (uid, gid) = self.owner(entry.uid, entry.gid);
        let (parent, name) = self.parent(path)?;
        match rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700)) {
            Err(Errno::EXIST) if !is_directory(parent, name)? => {
                rustix::fs::unlinkat(parent, name, AtFlags::empty())?;
                rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700))?;
            }
            Err(Errno::EXIST) => {}
            result => result?,
        }
        rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        rustix::fs::chmodat(parent, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
        let mut attributes = entry
            .attributes
            .iter()
            .filter(|(name, _)| name.starts_with(USER_XATTR_PREFIX));
        if let Some(first) = attributes.next() {
            let directory = self.open_directory(path)?;
            for (name, value) in std::iter::once(first).chain(attributes) {
                set_attribute(directory.as_fd(), name, value)?;
            }
        }
        self.implicit_directories.remove(path);
        Ok(())
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.replace(path, |parent, name| {
            rustix::fs::openat(parent, name, flags, Mode::from_raw_mode(0o600)).map(File::from)
        })
    }

    pub(super) fn create_symlink(&mut self, path: &Path, entry: &Entry, times: &Timestamps) -> io::Result<()> {
        let (uid, gid) = self.owner(entry.uid, entry.gid);
        self.replace(path, |parent, name| {
            rustix::fs::symlinkat(&entry.link[..], parent, name)?;
            rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            rustix::fs::utimensat(parent, name, times, AtFlags::SYMLINK_NOFOLLOW)
        })
    }

    pub(super) fn create_node(&mut self, path: &Path, kind: FileType, entry: &Entry) -> io::Result<()> {
        let (uid, gid) = self.owner(entry.uid, entry.gid);
        let device = rustix::fs::makedev(entry.device.0, entry.device.1);
        let mode = Mode::from_raw_mode(entry.mode);
        self.replace(path, |parent, name| {
            rustix::fs::mknodat(parent, name, kind, mode, device)?;
            rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            rustix::fs::chmodat(parent, name, mode, AtFlags::empty())
        })
    }

    /// Creates a hard link within this layer. Returns false if the target does not exist.
    pub(super) fn create_hard_link(&mut self, path: &Path, target: &Path) -> io::Result<bool> {
        if path == target {
            return Ok(true);
        }
        let found = self.find(target)?;
        let Some(directory) = found else { return Ok(false) };
        let from = target.file_name().unwrap_or_default();
        match rustix::fs::statat(&directory, from, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(status) if FileType::from_raw_mode(status.st_mode).is_dir() => {
                return Err(io::Error::other("the target of the hard link is a directory"));
            }
            Err(Errno::NOENT) => return Ok(false),
            result => drop(result?),
        }
        self.replace(path, |parent, name| {
            rustix::fs::linkat(&directory, from, parent, name, AtFlags::empty())
        })?;
        Ok(true)
    }

    /// Creates a hard link to a file of another layer on the same file system.
    pub(super) fn link_to_lower_layer(&mut self, path: &Path, file: &Path) -> io::Result<()> {
        self.replace(path, |parent, name| {
            rustix::fs::linkat(rustix::fs::CWD, file, parent, name, AtFlags::empty())
        })
    }

    /// Creates a whiteout, unless this layer has an entry at the path. Returns true if that entry is a directory.
    pub(super) fn create_whiteout(&mut self, path: &Path) -> io::Result<bool> {
        let (parent, name) = self.parent(path)?;
        match rustix::fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0) {
            Err(Errno::EXIST) => Ok(is_directory(parent, name)?),
            result => Ok(result.map(|()| false)?),
        }
    }

    pub(super) fn set_opaque(&mut self, path: &Path) -> io::Result<()> {
        self.open_or_create(path)?;
        set_attribute(self.open_directory(path)?.as_fd(), OPAQUE.as_bytes(), b"y")
    }

    pub(super) fn set_times(&self, path: &Path, times: &Timestamps) -> io::Result<()> {
        match self.open_directory(path) {
            // A later entry replaced the directory.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
            Err(error) if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => Ok(()),
            directory => Ok(rustix::fs::futimens(directory?, times)?),
        }
    }

    fn owner(&self, uid: u64, gid: u64) -> (Uid, Gid) {
        let (first, count) = self.ids.map_or((0, u32::MAX), |ids| (ids.first, ids.count));
        let shift = |id: u64| {
            let in_range = u32::try_from(id).ok().filter(|id| *id < count);
            first
                + in_range.unwrap_or_else(|| {
                    let nobody = NOBODY.min(count.saturating_sub(1));
                    self.replaced_id.set(Some((id, nobody)));
                    nobody
                })
        };
        (Uid::from_raw(shift(uid)), Gid::from_raw(shift(gid)))
    }

    /// Creates an entry with `create`, replacing an existing one.
    fn replace<T>(
        &mut self,
        path: &Path,
        create: impl Fn(BorrowedFd<'_>, &OsStr) -> Result<T, Errno>,
    ) -> io::Result<T> {
        let (parent, name) = self.parent(path)?;
        match create(parent, name) {
            Err(Errno::EXIST) => {}
            result => return Ok(result?),
        }
        if is_directory(parent, name)? {
            self.cached_parent = None;
            std::fs::remove_dir_all(self.path.join(path))?;
            self.implicit_directories.retain(|implicit| !implicit.starts_with(path));
        } else {
            rustix::fs::unlinkat(parent, name, AtFlags::empty())?;
        }
        let (parent, name) = self.parent(path)?;
        Ok(create(parent, name)?)
    }

    fn parent<'p>(&mut self, path: &'p Path) -> io::Result<(BorrowedFd<'_>, &'p OsStr)> {
        let name = path
            .file_name()
            .ok_or_else(|| io::Error::other("the archive entry has an empty file name"))?;
        Ok((self.open_or_create(path.parent().unwrap_or(Path::new("")))?, name))
    }

    /// Opens a directory, creating it if necessary.
    fn open_or_create(&mut self, path: &Path) -> io::Result<BorrowedFd<'_>> {
        if self.cached_parent.as_ref().is_none_or(|(cached, _)| cached != path) {
            let directory = match self.find_directory(path) {
                Err(Errno::NOENT) => {
                    self.create_implicit_directories(path)?;
                    self.find_directory(path)
                }
                result => result,
            };
            let directory = directory.map_err(|errno| match errno {
                Errno::LOOP | Errno::NOTDIR => {
                    io::Error::other(format!("parent `{}` is not a directory in this layer", path.display()))
                }
                errno => errno.into(),
            })?;
            self.cached_parent = Some((path.to_owned(), directory));
        }
        let (_, directory) = self.cached_parent.as_ref().ok_or(Errno::BADF)?;
        Ok(directory.as_fd())
    }

    fn create_implicit_directories(&mut self, path: &Path) -> io::Result<()> {
        let mut missing: Vec<_> = path
            .ancestors()
            .take_while(|path| !path.as_os_str().is_empty())
            .collect();
        missing.reverse();
        let (uid, gid) = self.owner(0, 0);
        for path in missing {
            match rustix::fs::mkdir(self.path.join(path), Mode::from_raw_mode(0o755)) {
                Ok(()) => {
                    rustix::fs::chown(self.path.join(path), Some(uid), Some(gid))?;
                    self.implicit_directories.insert(path.to_owned());
                }
                // Fails if the existing entry is a symbolic link.
                Err(Errno::EXIST) => drop(self.find_directory(path)?),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Opens the parent directory of a path, if it exists.
    fn find(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        match self.find_directory(path.parent().unwrap_or(Path::new(""))) {
            Ok(directory) => Ok(Some(directory)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    fn find_directory(&self, path: &Path) -> Result<OwnedFd, Errno> {
        self.resolve(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC)
    }

    fn open_directory(&self, path: &Path) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(self.resolve(path, flags)?)
    }

    fn resolve(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        loop {
            match rustix::fs::openat2(&self.root, path, flags, Mode::empty(), resolve_flags) {
                // A concurrent rename elsewhere on the file system; retry.
                Err(Errno::AGAIN) => {}
                result => return result,
            }
        }
    }
}

fn is_directory(parent: BorrowedFd<'_>, name: &OsStr) -> Result<bool, Errno> {
    let status = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileType::from_raw_mode(status.st_mode).is_dir())
}

fn set_attribute(file: BorrowedFd<'_>, name: &[u8], value: &[u8]) -> io::Result<()> {
    match rustix::fs::fsetxattr(file, OsStr::from_bytes(name), value, XattrFlags::empty()) {
        // The file system does not support them, and programs work without.
        Err(Errno::OPNOTSUPP) if name.starts_with(USER_XATTR_PREFIX) => Ok(()),
        result => Ok(result?),
    }
}
