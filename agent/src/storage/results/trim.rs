//! The reduction of a sandbox to its results: its logs, and the files of its manifest.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;

use proffer_proto::internal::results::Manifest;
use rustix::fs::{FileType, Mode, OFlags};

use super::tree::{self, Entry};
use crate::storage::confined_path::resolve;
use crate::storage::disk::remove::remove;
use crate::storage::fetcher;

/// Returns true for the name of a file of `stdout` or `stderr`, of their indexes, or of the fetch log.
pub(super) fn is_log(name: &str) -> bool {
    let stem = name.trim_start_matches('.').split('.').next();
    matches!(stem, Some("stdout" | "stderr")) || name == fetcher::LOG_FILE
}

/// The inodes of a manifest's files. A path in it may lead through symlinks to a file anywhere in the sandbox.
pub(super) struct OutputInodes(HashSet<u64>);

impl OutputInodes {
    pub(super) fn find(root: BorrowedFd<'_>, manifest: &Manifest) -> io::Result<Self> {
        let mut inodes = HashSet::new();
        for file in &manifest.files {
            match resolve(root, Path::new(&file.path), OFlags::PATH, Mode::empty()) {
                Err(rustix::io::Errno::NOENT) => {}
                opened => inodes.extend([rustix::fs::fstat(opened?)?.st_ino]),
            }
        }
        Ok(Self(inodes))
    }

    /// Returns true if an output may need this entry.
    pub(super) fn need(&self, entry: &Entry<'_>) -> bool {
        self.0.contains(&entry.status.st_ino) || entry.kind() == FileType::Symlink && !self.0.is_empty()
    }
}

pub(super) fn trim(sandbox: &Path, manifest: &Manifest) -> io::Result<()> {
    let root = tree::open_root(sandbox)?;
    let outputs = OutputInodes::find(root.as_fd(), manifest)?;
    tree::walk(root.as_fd(), Path::new(""), &mut |entry| {
        let is_top_level = entry.path.as_os_str() == entry.name;
        if entry.is_too_deep() {
            remove(&Path::new(&format!("/proc/self/fd/{}", entry.parent.as_raw_fd())).join(entry.name))
        } else if outputs.need(entry) || is_top_level && entry.name.to_str().is_some_and(is_log) {
            Ok(())
        } else {
            entry.remove()
        }
    })
}
