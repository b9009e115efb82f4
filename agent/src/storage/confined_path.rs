//! File access confined to a directory. The kernel resolves every path (`openat2`, `RESOLVE_BENEATH`), so concurrent
//! changes cannot cause a path traversal.
//!
//! Created files and directories belong to the task's user. Symlinks are followed only if they stay within the
//! directory.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::fchown;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;

use crate::spec::User;

/// The maximum depth of created directories.
const DEPTH_MAX: usize = 128;

/// A directory, such as a sandbox, in which the agent creates files on behalf of a task's user.
#[derive(Debug)]
pub(crate) struct ConfinedDirectory {
    root: OwnedFd,
    uid: Uid,
    gid: Gid,
}

impl ConfinedDirectory {
    /// Opens an existing directory, whose own path is trusted.
    pub(crate) fn open(root: &Path, user: &User) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(ConfinedDirectory {
            root: rustix::fs::open(root, flags, Mode::empty())?,
            uid: Uid::from_raw(user.uid),
            gid: Gid::from_raw(user.gid),
        })
    }

    /// Creates a new file and its parent directories. The agent owns it until [`Self::set_owner_and_mode`].
    pub(crate) fn create(&self, path: &Path) -> io::Result<File> {
        self.create_parents(path)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW;
        let file = self.resolve(path, flags, Mode::RUSR | Mode::WUSR)?;
        Ok(File::from(file))
    }

    /// Like [`Self::create`], but replaces an existing file or symlink.
    pub(crate) fn replace(&self, path: &Path) -> io::Result<File> {
        match self.create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.remove(path)?;
                self.create(path)
            }
            result => result,
        }
    }

    /// Sets a file's owner to the user, and its mode without the setuid, setgid and sticky bits.
    pub(crate) fn set_owner_and_mode(&self, file: &File, mode: u32) -> io::Result<()> {
        fchown(file, Some(self.uid.as_raw()), Some(self.gid.as_raw()))?;
        Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(mode & 0o777))?)
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        Ok(rustix::fs::unlinkat(parent, name, AtFlags::empty())?)
    }

    /// Creates a directory and its parents. Existing ones are unchanged.
    pub(crate) fn directory(&self, path: &Path) -> io::Result<()> {
        let mut created = PathBuf::new();
        for (depth, part) in path.components().enumerate() {
            let Component::Normal(name) = part else {
                return Err(escape_error(path));
            };
            if depth >= DEPTH_MAX {
                return Err(io::Error::other(format!(
                    "the path is more than {DEPTH_MAX} directories deep"
                )));
            }
            let parent = self.open_directory(&created)?;
            created.push(name);
            match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755)) {
                Ok(()) => {
                    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW;
                    let directory = self.resolve(&created, flags, Mode::empty())?;
                    rustix::fs::chownat(&directory, "", Some(self.uid), Some(self.gid), AtFlags::EMPTY_PATH)?;
                }
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Creates a symlink whose target is within the directory.
    pub(crate) fn symlink(&self, path: &Path, target: &Path) -> io::Result<()> {
        self.create_parents(path)?;
        if !self.stays_inside(path, target)? {
            return Err(io::Error::other(format!(
                "the symlink's target `{}` leads out of the directory",
                target.display()
            )));
        }
        self.link(path, |parent, name| {
            rustix::fs::symlinkat(target, parent, name)?;
            rustix::fs::chownat(parent, name, Some(self.uid), Some(self.gid), AtFlags::SYMLINK_NOFOLLOW)
        })
    }

    /// Returns true if a symlink at `path` with this target stays within the directory, whichever links follow it.
    ///
    /// Every link leads to a path inside, so only `..` can lead out. Its meaning is fixed if all names before it are
    /// real directories, because no link replaces a directory. Missing ones are therefore created.
    fn stays_inside(&self, path: &Path, target: &Path) -> io::Result<bool> {
        let parts: Vec<_> = target.components().collect();
        if target.has_root() {
            return Ok(false);
        }
        let Some(last_up) = parts.iter().rposition(|part| *part == Component::ParentDir) else {
            return Ok(true);
        };

        let real_path = |directory: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        let parent = real_path(&self.parent(path)?.0)?;
        let current = parent.strip_prefix(real_path(&self.root)?);
        let mut current = current.map_err(|_| escape_error(path))?.to_owned();
        for part in &parts[..=last_up] {
            if let Component::Normal(name) = part {
                current.push(name);
                self.directory(&current)?;
                let opened = self.resolve(
                    &current,
                    OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW,
                    Mode::empty(),
                );
                opened.map_err(|error| {
                    let name = name.display();
                    io::Error::other(format!("the symlink's target has `..` after `{name}`: {error}"))
                })?;
            } else if *part == Component::ParentDir && !current.pop() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Creates a hard link to a file within the directory.
    pub(crate) fn hard_link(&self, path: &Path, target: &Path) -> io::Result<()> {
        let file = self.resolve(target, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())?;
        let status = rustix::fs::fstat(&file)?;
        let is_file = rustix::fs::FileType::from_raw_mode(status.st_mode).is_file();
        if !is_file || status.st_uid != self.uid.as_raw() {
            return Err(io::Error::other(format!(
                "the hard link's target `{}` is not a file of the archive",
                target.display()
            )));
        }
        let from = format!("/proc/self/fd/{}", file.as_raw_fd());
        self.link(path, |parent, name| {
            rustix::fs::linkat(CWD, &from, parent, name, AtFlags::SYMLINK_FOLLOW)
        })
    }

    /// Creates the parents of `path`, and calls `create` with its directory and name. An existing file is replaced.
    fn link(&self, path: &Path, create: impl Fn(&OwnedFd, &OsStr) -> rustix::io::Result<()>) -> io::Result<()> {
        self.create_parents(path)?;
        let (parent, name) = self.parent(path)?;
        match create(&parent, name) {
            Err(Errno::EXIST) => rustix::fs::unlinkat(&parent, name, AtFlags::empty())?,
            result => return Ok(result?),
        }
        Ok(create(&parent, name)?)
    }

    fn create_parents(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), |parent| self.directory(parent))
    }

    fn parent<'a>(&self, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let name = path.file_name().ok_or_else(|| escape_error(path))?;
        Ok((self.open_directory(path.parent().unwrap_or(Path::new("")))?, name))
    }

    fn open_directory(&self, path: &Path) -> io::Result<OwnedFd> {
        self.resolve(path, OFlags::PATH | OFlags::DIRECTORY, Mode::empty())
    }

    fn resolve(&self, path: &Path, flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
        resolve(&self.root, path, flags, mode).map_err(|errno| match errno {
            Errno::XDEV => escape_error(path),
            errno => errno.into(),
        })
    }
}

/// Opens a path under a directory. Fails with `EXDEV` if it escapes, or crosses into another file system.
pub(crate) fn resolve(root: impl AsFd, path: &Path, flags: OFlags, mode: Mode) -> rustix::io::Result<OwnedFd> {
    let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    // With `O_PATH`, `openat2` rejects other flags.
    let open = if flags.contains(OFlags::PATH) {
        OFlags::CLOEXEC
    } else {
        OFlags::CLOEXEC | OFlags::NOCTTY
    };
    // `EAGAIN` means that a concurrent rename interfered, so retry.
    for _ in 0..64 {
        match rustix::fs::openat2(&root, path, flags | open, mode, resolve_flags) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
    }
    Err(Errno::AGAIN)
}

fn escape_error(path: &Path) -> io::Error {
    io::Error::other(format!("`{}` leads out of the directory", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn destination() -> (tempfile::TempDir, PathBuf, ConfinedDirectory) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("root");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(directory.path().join("secret"), "secret").unwrap();
        let own = root.metadata().unwrap();
        let user = User {
            uid: own.uid(),
            gid: own.gid(),
            groups: vec![],
        };
        let destination = ConfinedDirectory::open(&root, &user).unwrap();
        (directory, root, destination)
    }

    #[test]
    fn nothing_is_made_outside() {
        let (directory, root, destination) = destination();
        symlink("..", root.join("up")).unwrap();
        symlink(directory.path(), root.join("absolute")).unwrap();
        symlink("inner", root.join("inside")).unwrap();
        for path in ["up/x", "absolute/x", "../x", "/x", "up/up/x", ".."] {
            let path = Path::new(path);
            assert!(destination.create(path).is_err(), "{path:?}");
            assert!(destination.directory(path).is_err(), "{path:?}");
            assert!(destination.symlink(path, Path::new("a")).is_err(), "{path:?}");
        }
        destination.create(Path::new("a")).unwrap();
        assert!(destination.hard_link(Path::new("b"), Path::new("up/secret")).is_err());
        assert!(destination.hard_link(Path::new("up/b"), Path::new("a")).is_err());
        assert!(
            destination.hard_link(Path::new("b"), Path::new("up")).is_err(),
            "no link to a link"
        );
        destination.hard_link(Path::new("b"), Path::new("a")).unwrap();
        destination.directory(Path::new("inner")).unwrap();
        destination.create(Path::new("inside/file")).unwrap();
        assert!(root.join("inner/file").exists(), "a link that stays inside is followed");
        assert!(
            destination.create(Path::new("a")).is_err(),
            "what is there is not written to"
        );
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_link_must_lead_to_something_inside() {
        let (_directory, root, destination) = destination();
        for (path, target) in [
            ("a", "/etc/passwd"),
            ("a", "../secret"),
            ("b/c", "../../secret"),
            ("b/c", "x/../../../secret"),
        ] {
            let error = destination.symlink(Path::new(path), Path::new(target)).unwrap_err();
            assert!(error.to_string().contains("leads out"), "{path}: {error}");
        }
        destination.symlink(Path::new("b/c"), Path::new("../a")).unwrap();
        destination.symlink(Path::new("b/c"), Path::new("./d")).unwrap();
        assert_eq!(std::fs::read_link(root.join("b/c")).unwrap(), Path::new("./d"));
    }

    #[test]
    fn a_link_cannot_lead_out_through_other_links() {
        let (_directory, _root, destination) = destination();
        let link = |path: &str, target: &str| destination.symlink(Path::new(path), Path::new(target));
        link("here", ".").unwrap();
        link("a/top", "..").unwrap();
        assert!(link("here/out", "../secret").is_err());
        assert!(link("out", "here/../secret").is_err());
        assert!(link("out", "a/top/../secret").is_err());
        link("early", "late/../secret").unwrap();
        assert!(link("late", ".").is_err());

        // A parent can also be deeper than its path.
        link("a/b/inside", "../../here/a").unwrap();
        link("deep", "a/b").unwrap();
        link("deep/file", "../../file").unwrap();
    }

    #[test]
    fn special_bits_are_not_given() {
        let (_directory, root, destination) = destination();
        let file = destination.create(Path::new("deep/er/program")).unwrap();
        destination.set_owner_and_mode(&file, 0o7755).unwrap();
        assert_eq!(root.join("deep/er/program").metadata().unwrap().mode() & 0o7777, 0o755);
        let deep: PathBuf = std::iter::repeat_n("d", 200).collect();
        assert!(destination.directory(&deep).unwrap_err().to_string().contains("deep"));
    }

    #[test]
    fn what_is_swapped_meanwhile_lets_nothing_out() {
        let (directory, root, destination) = destination();
        let outside = directory.path().join("outside");
        std::fs::create_dir(&outside).unwrap();
        std::fs::create_dir(root.join("dir")).unwrap();
        symlink(&outside, root.join("link")).unwrap();
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    let (here, there) = (root.join("dir"), root.join("link"));
                    let flags = rustix::fs::RenameFlags::EXCHANGE;
                    rustix::fs::renameat_with(CWD, &here, CWD, &there, flags).unwrap();
                }
            });
            for number in 0..2_000 {
                let path = |name: &str| PathBuf::from(format!("dir/{name}{number}"));
                let _ = destination.create(&path("file"));
                let _ = destination.directory(&path("directory/"));
                let _ = destination.symlink(&path("link"), Path::new("file"));
                let _ = destination.hard_link(&path("hard"), &path("file"));
                let _ = destination.remove(&path("file"));
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
        assert_eq!(
            std::fs::read_dir(&outside).unwrap().count(),
            0,
            "something was made outside"
        );
    }
}
