//! LRU eviction of unused images, when a pull needs disk space.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::cache::ImageCache;

/// The total and free space of a file system, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSpace {
    pub(crate) size: u64,
    pub(crate) free: u64,
}

impl DiskSpace {
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        let status = rustix::fs::statvfs(directory)?;
        Ok(DiskSpace {
            size: status.f_blocks.saturating_mul(status.f_frsize),
            free: status.f_bavail.saturating_mul(status.f_frsize),
        })
    }
}

/// Returns true if `bytes` are free. Some file systems account for removed files only after a sync.
pub(crate) fn is_free(directory: &Path, bytes: u64) -> bool {
    let is_free = || DiskSpace::of(directory).is_ok_and(|space| space.free >= bytes);
    let sync = || File::open(directory).and_then(|directory| Ok(rustix::fs::syncfs(directory)?));
    is_free() || sync().is_ok() && is_free()
}

/// Removes unused images until `has_space` returns true. Returns the number removed.
pub(crate) fn evict(caches: &[Arc<ImageCache>], has_space: &dyn Fn() -> bool) -> io::Result<u64> {
    let sweep = |should_keep: &dyn Fn(Duration) -> bool| {
        let removed = caches.iter().map(|cache| cache.sweep(&|age, _| should_keep(age)));
        removed.sum::<io::Result<u64>>()
    };
    let mut evicted = 0;
    loop {
        // This first sweep keeps every image. The sweep only finds the longest time that an image has been unused, and
        // removes the layers that failed pulls have left behind.
        let oldest = Cell::new(Duration::ZERO);
        sweep(&|age| {
            oldest.set(oldest.get().max(age));
            true
        })?;
        if has_space() {
            return Ok(evicted);
        }
        match sweep(&|age| age < oldest.get())? {
            0 => return Ok(evicted),
            removed => evicted += removed,
        }
    }
}
