//! Samples of the memory, file descriptors and disk space of a process.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use proffer::local::LocalProcess;
use proffer_agent::storage::checkpoint::layout::Layout;
use proffer_agent::storage::history::TOMBSTONE_BYTES_MAX;

use super::growth::{self, Growth};
use crate::bench;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// The allowance for the record of one finished task. Those of the workload take about 500 bytes.
const RECORD_BYTES_MAX: u64 = 640;
/// The allowance for partly filled blocks, and for the tasks of rounds that have not completed.
const HISTORY_SLACK_BYTES: u64 = 1 << 20;
/// The size limit of the history, with room for the records that do not count towards it: those of the open segment,
/// and those of the sandboxes that still exist.
const HISTORY_BYTES_MAX: u64 = TOMBSTONE_BYTES_MAX + (4 << 20);
/// The size at which a master rebuilds the cache of a small registry, with room for its growth until the next snapshot.
pub(super) const REGISTRY_CACHE_MIB_MAX: f64 = (proffer_master::applied::GROWTH_BYTES >> 20) as f64 + 8.0;

pub(super) struct Resource {
    pub(super) name: &'static str,
    /// Growth by this amount is always tolerated.
    tolerance: f64,
    /// True if work in progress holds much of it. Busy cores prolong that work, which is no growth.
    depends_on_load: bool,
}

impl Resource {
    pub(super) fn growth(&self, samples: &[f64]) -> Option<Growth> {
        if self.depends_on_load {
            Growth::of(&growth::minima(samples), self.tolerance)
        } else {
            Growth::of(samples, self.tolerance)
        }
    }
}

/// Memory and disk are in MiB.
pub(super) const RESOURCES: [Resource; 3] = [
    Resource {
        name: "memory",
        tolerance: 3.0,
        depends_on_load: false,
    },
    Resource {
        name: "descriptors",
        tolerance: 5.0,
        depends_on_load: true,
    },
    Resource {
        name: "disk",
        tolerance: 2.0,
        depends_on_load: false,
    },
];

/// A process and its samples.
#[derive(Debug)]
pub(super) struct Monitored {
    pub(super) name: String,
    pub(super) pid: u32,
    /// The samples of each of the [`RESOURCES`].
    pub(super) series: [Vec<f64>; 3],
    directory: PathBuf,
    /// Paths that do not count: its standard error, which a service manager rotates in production, the [`history`] and
    /// the [`registry_cache`].
    excluded: [PathBuf; 3],
}

impl Monitored {
    pub(super) fn new(name: &str, process: &LocalProcess) -> anyhow::Result<Self> {
        Ok(Monitored {
            name: name.to_owned(),
            pid: process.pid().context("the process runs")?,
            series: Default::default(),
            directory: process.spec().directory.clone(),
            excluded: [process.log_file(), history(process), registry_cache(process)],
        })
    }

    /// Fails if the process has exited.
    pub(super) fn sample(&mut self) -> anyhow::Result<()> {
        let memory = bench::anonymous_mib(self.pid)?;
        let descriptors = std::fs::read_dir(format!("/proc/{}/fd", self.pid))?.count();
        let values = [
            memory,
            descriptors as f64,
            allocated_mib(&self.directory, &self.excluded)?,
        ];
        for (series, value) in self.series.iter_mut().zip(values) {
            series.push(value);
        }
        Ok(())
    }

    /// The latest sample as table cells.
    pub(super) fn latest(&self) -> String {
        let latest = |series: &Vec<f64>| series.last().copied().unwrap_or(f64::NAN);
        let [memory, descriptors, disk] = self.series.each_ref().map(latest);
        format!(" | {memory:>6.1} {descriptors:>3.0} {disk:>6.1}")
    }
}

/// An agent's records of finished tasks. They reach their limit only after more than five hours, so they need not level
/// off.
pub(super) fn history(agent: &LocalProcess) -> PathBuf {
    Layout::new(agent.spec().directory.join("work")).history()
}

/// The disk space that the [`history`] may take after this number of tasks.
pub(super) fn history_mib_max(tasks: u64) -> f64 {
    (tasks * RECORD_BYTES_MAX + HISTORY_SLACK_BYTES).min(HISTORY_BYTES_MAX) as f64 / f64::from(1 << 20)
}

/// A master's registry cache. Its files grow for many hours before the master rebuilds it, so they need not level off.
pub(super) fn registry_cache(master: &LocalProcess) -> PathBuf {
    master.spec().directory.join("work/registry")
}

pub(super) fn allocated_mib(directory: &Path, excluded: &[PathBuf]) -> io::Result<f64> {
    let bytes = allocated_bytes(directory, directory.metadata()?.dev(), excluded)?;
    Ok(bytes as f64 / f64::from(1 << 20))
}

/// The space that a tree takes on one device, as `du -x` counts it. Files may vanish during the walk.
fn allocated_bytes(path: &Path, device: u64, excluded: &[PathBuf]) -> io::Result<u64> {
    let walk = || {
        let status = path.symlink_metadata()?;
        if status.dev() != device || excluded.iter().any(|excluded| excluded == path) {
            return Ok(0);
        }
        let mut bytes = status.blocks() * BLOCK_BYTES;
        if status.is_dir() {
            for entry in path.read_dir()? {
                bytes += allocated_bytes(&entry?.path(), device, excluded)?;
            }
        }
        io::Result::Ok(bytes)
    };
    match walk() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        result => result,
    }
}
