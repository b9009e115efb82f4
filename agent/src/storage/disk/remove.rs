//! Recursive removal of an untrusted directory: follows no symlinks, stays on one file system, and uses bounded memory
//! at any depth.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use crate::storage::confined_path::resolve;

/// The maximum recursion depth. A deeper directory is moved to the top of the tree and emptied in a later pass.
const DEPTH_MAX: usize = 32;

/// Removes a directory tree. Mount points in it, and their ancestors, remain.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    let (parent, name) = (directory.parent().unwrap_or(Path::new("/")), directory.file_name());
    let name = CString::new(name.unwrap_or_default().as_encoded_bytes())?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = rustix::fs::open(parent, flags, Mode::empty())?;
    let root = open_subdirectory(&parent, &name)?;
    let mut moved = 0;
    remove_contents(&root, &root, 0, &mut moved)?;
    // Directories that were moved up need another pass.
    while moved > 0 {
        moved = 0;
        remove_contents(&root, &root, 0, &mut moved)?;
    }
    Ok(rustix::fs::unlinkat(&parent, &name, AtFlags::REMOVEDIR)?)
}

fn open_subdirectory(parent: impl AsFd, name: &CStr) -> rustix::io::Result<OwnedFd> {
    use std::os::unix::ffi::OsStrExt;
    let path = Path::new(std::ffi::OsStr::from_bytes(name.to_bytes()));
    if !rustix::process::geteuid().is_root() {
        make_accessible(parent.as_fd(), path);
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    resolve(parent, path, flags, Mode::empty())
}

/// Sets a directory's mode to 0700. A task may have removed permissions that an agent without root needs to empty it.
fn make_accessible(parent: impl AsFd, path: &Path) {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    if let Ok(directory) = resolve(parent, path, flags, Mode::empty()) {
        // If this fails, so does the removal.
        let _ = rustix::fs::chmod(format!("/proc/self/fd/{}", directory.as_raw_fd()), Mode::RWXU);
    }
}

fn remove_contents(root: &OwnedFd, directory: &OwnedFd, depth: usize, moved: &mut u64) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let is_directory = match entry.file_type() {
            FileType::Directory => true,
            FileType::Unknown => {
                let status = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
                FileType::from_raw_mode(status.st_mode).is_dir()
            }
            _ => false,
        };
        if !is_directory {
            rustix::fs::unlinkat(directory, name, AtFlags::empty())?;
        } else if depth >= DEPTH_MAX {
            *moved += 1;
            move_up(root, directory, name)?;
        } else {
            let subdirectory = open_subdirectory(directory, name)?;
            remove_contents(root, &subdirectory, depth + 1, moved)?;
            drop(subdirectory);
            rustix::fs::unlinkat(directory, name, AtFlags::REMOVEDIR)?;
        }
    }
    Ok(())
}

fn move_up(root: &OwnedFd, directory: &OwnedFd, name: &CStr) -> io::Result<()> {
    for number in 0_u64.. {
        let new = format!(".removed-{number}");
        match rustix::fs::renameat_with(directory, name, root, &new, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => {}
            result => return Ok(result?),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let (subdirectory, outer) = (directory.path().join("inner"), directory.path().join("outer"));
        std::fs::create_dir_all(subdirectory.join("a/b")).unwrap();
        std::fs::create_dir(&outer).unwrap();
        std::fs::write(outer.join("kept"), "").unwrap();
        symlink(&outer, subdirectory.join("a/link")).unwrap();
        symlink(outer.join("kept"), subdirectory.join("file")).unwrap();
        symlink("..", subdirectory.join("a/b/up")).unwrap();
        remove(&subdirectory).unwrap();
        assert!(!subdirectory.exists() && outer.join("kept").exists());
        symlink(&outer, &subdirectory).unwrap();
        assert!(remove(&subdirectory).is_err(), "a link in the place of the directory");
        assert!(outer.join("kept").exists());
    }

    #[test]
    fn a_tree_of_any_depth_is_removed() {
        // On tmpfs, because a disk is slow for so many directories.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let subdirectory = directory.path().join("inner");
        std::fs::create_dir(&subdirectory).unwrap();
        let mut at = rustix::fs::open(&subdirectory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
        for _ in 0..5000 {
            rustix::fs::mkdirat(&at, "d", Mode::RWXU).unwrap();
            rustix::fs::mknodat(&at, "f", FileType::RegularFile, Mode::RWXU, 0).unwrap();
            at = rustix::fs::openat(&at, "d", OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
        }
        drop(at);
        remove(&subdirectory).unwrap();
        assert!(!subdirectory.exists());
    }

    #[test]
    fn what_is_mounted_below_stays() {
        use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
        if !rustix::process::geteuid().is_root() {
            proffer_skip::skip!("not root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let subdirectory = directory.path().join("inner");
        std::fs::create_dir_all(subdirectory.join("mounted")).unwrap();
        mount(
            "proffer-test",
            subdirectory.join("mounted"),
            "tmpfs",
            MountFlags::empty(),
            None,
        )
        .unwrap();
        std::fs::write(subdirectory.join("mounted/kept"), "").unwrap();
        let removed = remove(&subdirectory);
        let kept = subdirectory.join("mounted/kept").exists();
        unmount(subdirectory.join("mounted"), UnmountFlags::empty()).unwrap();
        assert!(removed.is_err() && kept);
        remove(&subdirectory).unwrap();
    }
}
