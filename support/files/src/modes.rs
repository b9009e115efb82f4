//! File permissions that do not depend on the umask, and repair of the permissions of existing files.

use std::fs::{self, DirBuilder};
use std::io;
use std::path::Path;

use crate::platform::{self, DirBuilderExt as _};

/// A file that only its owner can read.
pub const PRIVATE_FILE: u32 = 0o600;
/// A directory that only its owner can enter.
pub const PRIVATE_DIRECTORY: u32 = 0o700;
/// A file that every user can read.
pub const PUBLIC_FILE: u32 = 0o644;
/// A directory that every user can list.
pub const PUBLIC_DIRECTORY: u32 = 0o755;

const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;
const SETGID: u32 = 0o2000;

/// Creates a directory with exactly this mode. Missing parents are public, because tasks may have to pass through them. An existing
/// directory stays as it is.
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_directory(parent, PUBLIC_DIRECTORY)?;
    }
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => set_own(path, mode),
        Err(_) if path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Sets the mode of a file or directory. A directory keeps its setgid bit. If the mode is already correct, nothing is
/// written, because a write could fail on a full disk.
///
/// # Errors
/// The file is missing, or belongs to another user.
pub fn set(path: &Path, mode: u32) -> io::Result<()> {
    let current = fs::metadata(path)?;
    let current_mode = platform::mode(&current)?;
    let wanted = mode | if current.is_dir() { current_mode & SETGID } else { 0 };
    match current_mode & 0o7777 == wanted {
        true => Ok(()),
        false => fs::set_permissions(path, platform::permissions(wanted)?),
    }
}

/// Sets the mode of a file that this user created. It is not an error if the file system has fixed modes, as SMB does.
///
/// # Errors
/// The file is missing, or the disk fails.
pub fn set_own(path: &Path, mode: u32) -> io::Result<()> {
    set(path, mode).or_else(|error| match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

/// Removes the write permission of group and others, except from a shared directory such as `/tmp`.
pub fn deny_writing(path: &Path) -> io::Result<()> {
    match platform::mode(&fs::metadata(path)?)? {
        mode if mode & STICKY != 0 => Ok(()),
        mode => set(path, mode & 0o777 & !WRITABLE_BY_OTHERS),
    }
}

/// Recursively makes the entries of a state directory that are listed in `names` private to their owner. The directory
/// itself becomes private only if it holds no other entries, because another entry may be an agent's work directory.
///
/// # Errors
/// Returns the first failure to change a mode. The remaining entries are still processed.
pub fn protect_state(directory: &Path, names: &[&str]) -> io::Result<()> {
    let (mut result, mut is_shared) = (Ok(()), false);
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let stem = path.file_stem().unwrap_or_default();
        match names.iter().any(|name| entry.file_name() == **name || stem == *name) {
            true => result = result.and(make_private(&path, true)),
            false => is_shared = true,
        }
    }
    result.and(
        match is_shared || platform::mode(&fs::metadata(directory)?)? & STICKY != 0 {
            true => deny_writing(directory),
            false => set(directory, PRIVATE_DIRECTORY),
        },
    )
}

/// Recursively removes all access for group and others. A symbolic link is followed only at the top level, where an
/// operator may have moved a directory to another disk. The link must also belong to root or to the owner of its
/// target.
fn make_private(path: &Path, is_top_level: bool) -> io::Result<()> {
    let link_metadata = path.symlink_metadata()?;
    if link_metadata.is_symlink() {
        let target = path.metadata().ok().filter(|target| is_top_level && target.is_dir());
        if !target.is_some_and(|target| [Some(0), platform::owner(&target)].contains(&platform::owner(&link_metadata)))
        {
            return Ok(());
        }
    } else if !link_metadata.is_dir() {
        return set(path, platform::mode(&link_metadata)? & PRIVATE_FILE);
    }
    set(path, PRIVATE_DIRECTORY)?;
    fs::read_dir(path)?.try_for_each(|entry| make_private(&entry?.path(), false))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn state_becomes_private_and_its_neighbours_stay_reachable() {
        let top = std::env::temp_dir().join(format!("proffer-modes-{}", std::process::id()));
        let mode = |path: &str| fs::metadata(top.join(path)).unwrap().mode() & 0o777;
        // No usual umask allows this mode.
        create_directory(&top.join("state/log"), 0o777).unwrap();
        assert_eq!((mode("state"), mode("state/log")), (0o755, 0o777));
        for file in ["state/log/1", "state/lock.unfinished", "state/other", "outside"] {
            fs::write(top.join(file), "").unwrap();
            set(&top.join(file), 0o666).unwrap();
        }
        std::os::unix::fs::symlink(top.join("outside"), top.join("state/log/link")).unwrap();
        set(&top.join("state"), 0o777).unwrap();

        protect_state(&top.join("state"), &["log", "lock"]).unwrap();
        let link_metadata = ["state/log", "state/log/1", "state/lock.unfinished"];
        assert_eq!(link_metadata.map(mode), [0o700, 0o600, 0o600]);
        assert_eq!(["state", "state/other", "outside"].map(mode), [0o755, 0o666, 0o666]);

        fs::remove_file(top.join("state/other")).unwrap();
        protect_state(&top.join("state"), &["log", "lock"]).unwrap();
        assert_eq!(mode("state"), 0o700);
        fs::remove_dir_all(&top).unwrap();
    }
}
