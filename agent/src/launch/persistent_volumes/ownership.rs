//! The owner and mode of a persistent volume's directory, and the owner of its files.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, XattrFlags};
use rustix::io::Errno;

use crate::spec::ContainerSpec;
use crate::storage::confined_path::resolve;

/// The mode of a volume that is mounted by a task without an image.
const MODE: u32 = 0o750;
/// The mode of a new volume before its first use. A volume's parent directory also gets this mode once a container with
/// an image has used the volume.
const ROOT_ONLY: u32 = 0o700;
/// The extended attribute with the owner of an imported volume, as `UID:GID`, until a task has used the volume.
const IMPORTED_OWNER: &str = "trusted.proffer.imported-owner";

/// Records that a volume's files have the IDs of another host.
pub(super) fn mark_imported(volume: &Path) -> io::Result<()> {
    let status = volume.metadata()?;
    let owner = format!("{}:{}", status.uid(), status.gid());
    match rustix::fs::setxattr(volume, IMPORTED_OWNER, owner.as_bytes(), XattrFlags::empty()) {
        // A rootless agent has only one user, and a file system without attributes keeps the IDs.
        Err(Errno::PERM | Errno::OPNOTSUPP) => Ok(()),
        result => Ok(result?),
    }
}

/// Sets the owner and mode of a new volume, or of one that the task could not use otherwise. Otherwise it keeps the
/// task's own changes and writes nothing, because the disk may be full.
///
/// The IDs on disk are those that the program sees, so a service can switch between running with and without an image.
pub(super) fn set_owner(path: &Path, target: &Path, spec: &ContainerSpec) -> io::Result<()> {
    let directory = File::open(path)?;
    adopt_imported_files(&directory, spec)?;
    let status = directory.metadata()?;
    let (owner, mode) = ((status.uid(), status.gid()), status.mode() & 0o7777);
    let used_by_image = spec.image.is_some() && make_parent_private(path)?;
    let is_default = match mode {
        ROOT_ONLY => std::fs::read_dir(path)?.next().is_none(),
        MODE => !used_by_image,
        _ => false,
    };
    let is_new = is_default && owner == (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let is_usable = match spec.ids() {
        Some(ids) if spec.is_image_root() => owner.0 < ids.count && owner.1 < ids.count,
        _ => owner.0 == spec.owner_in_container().0,
    };
    if is_usable && !is_new {
        return Ok(());
    }
    let (new_owner, new_mode) = initial_access(target, spec)?;
    if new_owner != owner && rustix::process::geteuid().is_root() {
        std::os::unix::fs::fchown(&directory, Some(new_owner.0), Some(new_owner.1))?;
    }
    if new_mode != mode && (is_new || spec.image.is_none()) {
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(new_mode))?;
    }
    Ok(())
}

/// Gives an imported volume's files to the first user of this host who mounts it, because one user may have another ID
/// on each host. Root, and the users of images, have the same IDs everywhere.
fn adopt_imported_files(volume: &File, spec: &ContainerSpec) -> io::Result<()> {
    let Some(old) = imported_owner(volume) else {
        return Ok(());
    };
    let new = spec.owner_in_container();
    if spec.image.is_none() && new != old {
        // Root may only prepare the volume for its user.
        if new.0 == 0 {
            return Ok(());
        }
        transfer_files(volume, old, new)?;
    }
    // This comes last, so that the next launch finishes an interrupted transfer.
    match rustix::fs::fremovexattr(volume, IMPORTED_OWNER) {
        // Another task of the pod was faster.
        Err(Errno::NODATA) => Ok(()),
        result => Ok(result?),
    }
}

fn imported_owner(volume: &File) -> Option<(u32, u32)> {
    let mut value = [0; 32];
    let length = rustix::fs::fgetxattr(volume, IMPORTED_OWNER, &mut value[..]).ok()?;
    let (uid, gid) = str::from_utf8(&value[..length]).ok()?.split_once(':')?;
    Some((uid.parse().ok()?, gid.parse().ok()?))
}

/// Replaces one user and one group in the owners of all files below a directory. Follows no symlink.
fn transfer_files(volume: &File, old: (u32, u32), new: (u32, u32)) -> io::Result<()> {
    let mut pending = vec![PathBuf::new()];
    while let Some(path) = pending.pop() {
        let directory = resolve(volume, &path, OFlags::DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            let status = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            let uid = (status.st_uid == old.0).then(|| Uid::from_raw(new.0));
            let gid = (status.st_gid == old.1).then(|| Gid::from_raw(new.1));
            if uid.is_some() || gid.is_some() {
                rustix::fs::chownat(&directory, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            if FileType::from_raw_mode(status.st_mode).is_dir() {
                pending.push(path.join(name));
            }
        }
    }
    Ok(())
}

/// Returns the owner and mode of a new volume: those of the container image's directory at the mount point. If the task
/// cannot chown, its user becomes the owner.
fn initial_access(target: &Path, spec: &ContainerSpec) -> io::Result<((u32, u32), u32)> {
    let Some(image) = &spec.image else {
        return Ok((spec.owner_in_container(), MODE));
    };
    let covered = image
        .upper(&spec.sandbox)
        .metadata(&spec.sandbox_in_container().join(target))?;
    Ok(match covered.filter(std::fs::Metadata::is_dir) {
        Some(covered) if spec.is_image_root() => {
            let owner = (image.id_in_image(covered.uid()), image.id_in_image(covered.gid()));
            (owner, covered.mode() & 0o7777)
        }
        Some(covered) => (spec.owner_in_container(), covered.mode() & 0o7777 | 0o700),
        None => (spec.owner_in_container(), 0o755),
    })
}

/// Makes the volume's parent directory root-only, which keeps the host's users out whatever mode the volume has.
/// Returns true if the parent was root-only already.
fn make_parent_private(volume: &Path) -> io::Result<bool> {
    let parent = volume.parent().ok_or(io::ErrorKind::NotFound)?;
    let was_private = std::fs::metadata(parent)?.mode() & 0o777 == ROOT_ONLY;
    if !was_private {
        rustix::fs::chmod(parent, Mode::from_raw_mode(ROOT_ONLY))?;
    }
    Ok(was_private)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_the_previous_owner_are_transferred() {
        if !rustix::process::geteuid().is_root() {
            proffer_skip::skip!("not root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let script = "mkdir -p volume/base outside && touch volume/base/table volume/shared outside/file \
                      && ln -s ../outside volume/link && chown -hR 901:801 . && chown 7 volume/shared";
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-c", script])
                .current_dir(&directory)
                .status()
                .unwrap()
                .success()
        );

        let volume = File::open(directory.path().join("volume")).unwrap();
        assert_eq!(imported_owner(&volume), None);
        mark_imported(&directory.path().join("volume")).unwrap();
        assert_eq!(imported_owner(&volume), Some((901, 801)));
        transfer_files(&volume, (901, 801), (902, 802)).unwrap();
        for (path, owner) in [
            ("volume/base/table", (902, 802)),
            ("volume/link", (902, 802)),
            ("volume/shared", (7, 802)),
            ("outside", (901, 801)),
            ("outside/file", (901, 801)),
        ] {
            let status = directory.path().join(path).symlink_metadata().unwrap();
            assert_eq!((status.uid(), status.gid()), owner, "{path}");
        }
    }
}
