//! The disk usage of files that containers have deleted but still hold open, which no scan of a sandbox finds.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::storage::disk::du::{BLOCK_BYTES, Usage};

/// A snapshot of the host's processes.
#[derive(Debug, Default)]
pub(super) struct ProcessTree {
    children: HashMap<u32, Vec<u32>>,
}

impl ProcessTree {
    pub(super) fn read() -> Self {
        let mut tree = Self::default();
        for pid in entries("/proc".to_owned()).filter_map(|path| path.file_name()?.to_str()?.parse().ok()) {
            if let Some(parent) = parent(pid) {
                tree.children.entry(parent).or_default().push(pid);
            }
        }
        tree
    }

    /// Measures the deleted files on the disk of `sandbox` that the container with this main process holds.
    pub(super) fn deleted_files(&mut self, main_pid: u32, sandbox: &Path) -> Usage {
        let mut usage = Usage::default();
        let mut seen = HashSet::new();
        let disk = disk_size(sandbox);
        for link in self.take_container(main_pid).into_iter().flat_map(open_files) {
            // The link comes first, because reading it cannot hang on a remote file system.
            let target = fs::read_link(&link).unwrap_or_default();
            if target.as_os_str().as_encoded_bytes().ends_with(b" (deleted)")
                && let Ok(file) = fs::metadata(&link)
                && file.nlink() == 0
                && disk_size(&link) == disk
                && seen.insert(file.ino())
            {
                usage.bytes += file.blocks() * BLOCK_BYTES;
                usage.inodes += 1;
            }
        }
        usage
    }

    /// Removes and returns the processes of a container. They all descend from its shim, which is a subreaper.
    fn take_container(&mut self, main_pid: u32) -> Vec<u32> {
        let mut processes = Vec::new();
        let mut parents = Vec::from_iter(parent(main_pid).filter(|shim| *shim > 1));
        while let Some(parent) = parents.pop() {
            let children = self.children.remove(&parent).unwrap_or_default();
            parents.extend(&children);
            processes.extend(children);
        }
        processes
    }
}

fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(after_name).ok()?.split_whitespace().nth(1)?.parse().ok()
}

/// Lists the links to a process's open files and writable mappings. Other mappings are programs and libraries, which an
/// upgrade of the host may have deleted.
fn open_files(pid: u32) -> impl Iterator<Item = PathBuf> {
    let is_writable = |link: &PathBuf| link.symlink_metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
    entries(format!("/proc/{pid}/fd")).chain(entries(format!("/proc/{pid}/map_files")).filter(is_writable))
}

/// Identifies a disk by its size, because an overlay on it has another device number.
fn disk_size(path: &Path) -> Option<u64> {
    rustix::fs::statvfs(path).ok().map(|status| status.f_blocks)
}

fn entries(directory: String) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path()))
}
