//! Fast reading of the cgroup statistics of containers: the files stay open, and each is read with one system call and
//! parsed in one pass.
//!
//! Opening a file costs several times as much as reading it. If the process's open file limit is too low to keep all
//! files open, the rest are reopened on every read.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use super::{Error, Hierarchy};
use crate::spec::{ContainerId, Usage};

/// The name of a cgroup file, and its parser.
pub type StatFile = (&'static str, fn(&[u8], &mut Usage));

/// Longer files are truncated. The v2 `memory.stat` has about 2 kB.
const TEXT_BYTES_MAX: usize = 8192;

/// Up to this limit of open files, the agent needs all its descriptors for tasks, and keeps none for statistics.
pub(crate) const LOW_OPEN_FILE_LIMIT: u64 = 4096;

/// Reads the statistics of all containers.
#[derive(Debug)]
pub(super) struct StatReader {
    stat_files: Vec<(Arc<Hierarchy>, StatFile)>,
    open: Mutex<HashMap<ContainerId, Arc<Vec<OpenStatFile>>>>,
    /// The number of files in `open`.
    open_count: AtomicUsize,
}

/// An open file, and its parser.
type OpenStatFile = (OwnedFd, fn(&[u8], &mut Usage));

impl StatReader {
    pub(super) fn new(stat_files: Vec<(Arc<Hierarchy>, StatFile)>) -> Self {
        StatReader {
            stat_files,
            open: Mutex::default(),
            open_count: AtomicUsize::new(0),
        }
    }

    /// Adds a container's statistics to `usage`. Those that this kernel lacks are omitted.
    pub(super) fn read(&self, container: &ContainerId, usage: &mut Usage) -> Result<(), Error> {
        let cached = self.open.lock().get(container).cloned();
        let files = match cached {
            Some(files) => files,
            None => match self.open_files(container)? {
                // The cgroups are gone, so nothing would remove a cache entry.
                files if files.is_empty() => return Ok(()),
                files => self.cache(container, files),
            },
        };
        let mut buffer = [0; TEXT_BYTES_MAX];
        for (file, parse) in files.iter() {
            match rustix::io::pread(file, &mut buffer, 0) {
                Ok(length) => parse(&buffer[..length], usage),
                // Pressure stall information is disabled.
                Err(Errno::OPNOTSUPP) => {}
                // The cgroup was removed meanwhile.
                Err(Errno::NODEV) => {}
                Err(errno) => {
                    return Err(Error::File {
                        verb: "read".into(),
                        path: format!("the cgroup statistics of container {container}"),
                        source: errno.into(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Closes the files of a container.
    pub(super) fn forget(&self, container: &ContainerId) {
        if let Some(files) = self.open.lock().remove(container) {
            self.open_count.fetch_sub(files.len(), Relaxed);
        }
    }

    fn open_files(&self, container: &ContainerId) -> Result<Vec<OpenStatFile>, Error> {
        let mut files = Vec::with_capacity(self.stat_files.len());
        for (hierarchy, (name, parse)) in &self.stat_files {
            match hierarchy.open_file(container, name, OFlags::RDONLY) {
                Ok(file) => files.push((file, *parse)),
                Err(Errno::NOENT | Errno::OPNOTSUPP) => {}
                Err(errno) => return Err(hierarchy.error("open".into(), container, name, errno.into())),
            }
        }
        Ok(files)
    }

    fn cache(&self, container: &ContainerId, files: Vec<OpenStatFile>) -> Arc<Vec<OpenStatFile>> {
        let (count, files) = (files.len(), Arc::new(files));
        let budget = open_budget();
        let add = |open: usize| Some(open + count).filter(|open| *open <= budget);
        let fits = self.open_count.fetch_update(Relaxed, Relaxed, add);
        if fits.is_ok()
            && let Some(replaced) = self.open.lock().insert(container.clone(), Arc::clone(&files))
        {
            // Another thread opened them concurrently.
            self.open_count.fetch_sub(replaced.len(), Relaxed);
        }
        files
    }
}

/// Returns the number of files that may be kept open. It follows the limit, which `prlimit` can change at any time.
fn open_budget() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    // The last quarter is for the agent's other files, which also grow with the number of containers.
    usize::try_from(limit.saturating_sub(LOW_OPEN_FILE_LIMIT) / 4 * 3).unwrap_or(usize::MAX)
}

/// Splits each line at its first space.
pub(super) fn lines(text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    text.split(|byte| *byte == b'\n').filter_map(|line| {
        let space = line.iter().position(|byte| *byte == b' ')?;
        Some((&line[..space], &line[space + 1..]))
    })
}
