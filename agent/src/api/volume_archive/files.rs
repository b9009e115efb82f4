//! Confined access to the files of a volume, and the metadata that an import restores.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// The name and the value of an extended attribute.
pub(super) type Attribute = (Vec<u8>, Vec<u8>);

/// The kernel's limit on an attribute's value, and on the list of a file's attributes.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Opens a volume, whose own path is trusted.
pub(super) fn open_root(volume: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(volume, flags, Mode::empty())?.into())
}

/// Opens any kind of file with `O_PATH`. A symlink is opened itself, and is an error among the parents.
pub(super) fn open(root: &File, path: &Path) -> rustix::io::Result<File> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let confined = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    rustix::fs::openat2(root, path, flags, Mode::empty(), confined).map(File::from)
}

/// Returns a path of an open file, for the system calls that reject `O_PATH` descriptors.
pub(super) fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Removes the bits that would let a file run as its owner or group. Containers ignore them, but the host may not.
pub(super) fn restorable_mode(mode: u32, is_directory: bool) -> u32 {
    mode & if is_directory { 0o7777 } else { 0o1777 }
}

/// Returns true for the attributes that an unprivileged task can set: the namespace `user`, and POSIX ACLs.
pub(super) fn is_restorable(attribute: &[u8]) -> bool {
    attribute.starts_with(b"user.") || matches!(attribute, b"system.posix_acl_access" | b"system.posix_acl_default")
}

/// Returns the restorable attributes of a file that is not a symlink, sorted by name.
pub(super) fn attributes(file: &File) -> io::Result<Vec<Attribute>> {
    let path = proc_path(file);
    if matches!(rustix::fs::listxattr_query(&path), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(Vec::new());
    }
    let (mut names, mut value) = (vec![0; ATTRIBUTE_BYTES_MAX], vec![0; ATTRIBUTE_BYTES_MAX]);
    let length = rustix::fs::listxattr(&path, &mut names[..])?;
    let mut attributes = Vec::new();
    for name in names[..length]
        .split(|byte| *byte == 0)
        .filter(|name| is_restorable(name))
    {
        let length = rustix::fs::getxattr(&path, name, &mut value[..])?;
        attributes.push((name.to_vec(), value[..length].to_vec()));
    }
    attributes.sort();
    Ok(attributes)
}
