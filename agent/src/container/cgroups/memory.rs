//! The `memory` controller: a hard limit that includes swap. An OOM kills the whole container.

use std::sync::Arc;

use proffer_shim::record::number;

use rustix::io::Errno;

use super::stat_reader::{StatFile, lines};
use super::{Controller, Error, Hierarchy, UpdateOutcome, Version};
use crate::spec::{ContainerId, Limit, Resources, Usage};

/// The lowest memory limit that is set. Even a shell needs this much.
const LIMIT_BYTES_MIN: u64 = 4 << 20;

/// The cgroup v1 limit on memory plus swap.
const MEMORY_AND_SWAP: &str = "memory.memsw.limit_in_bytes";
/// The cgroup v2 limit on swap.
const SWAP: &str = "memory.swap.max";
/// A lowered limit leaves headroom above the current usage, because the program keeps allocating. The headroom is this
/// margin plus an eighth of the usage.
const MARGIN_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub struct Memory {
    pub(super) hierarchy: Arc<Hierarchy>,
}

impl Memory {
    /// Returns true if the kernel has swap accounting.
    pub fn limits_swap(&self) -> bool {
        self.hierarchy.root_has(match self.hierarchy.version {
            Version::V1 => MEMORY_AND_SWAP,
            Version::V2 => SWAP,
        })
    }

    /// Changes the limits of a running container. The hard limit is never lowered below current usage: v2 would kill
    /// the container, and v1 rejects it (Documentation/admin-guide/cgroup-v2.rst and cgroup-v1/memory.rst).
    pub fn update_limits(&self, container: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        let (limit, used) = match self.hierarchy.version {
            Version::V1 if self.hierarchy.has_file(container, MEMORY_AND_SWAP) => {
                ("memory.limit_in_bytes", "memory.memsw.usage_in_bytes")
            }
            Version::V1 => ("memory.limit_in_bytes", "memory.usage_in_bytes"),
            Version::V2 => ("memory.max", "memory.current"),
        };
        // Without a limit, the cgroup v2 file contains `max`, which parses as `None`.
        let read = |file: &str| Ok::<_, Error>(number(self.hierarchy.read(container, file)?.as_bytes()));
        let current = read(limit)?.unwrap_or(u64::MAX);
        let Some(requested) = limit_bytes(resources).filter(|requested| *requested < current) else {
            return self.apply(container, resources).map(|()| UpdateOutcome::Complete);
        };
        self.set_soft_limit(container, resources)?;
        let mut achievable = requested;
        if self.hierarchy.version == Version::V2 {
            let excess = with_margin(read(used)?.unwrap_or(0)).saturating_sub(requested);
            if excess > 0 {
                // Reclaims page cache (Linux 5.19). A partial reclaim returns an error.
                let _ = self.hierarchy.write(container, "memory.reclaim", &excess.to_string());
            }
            achievable = requested.max(with_margin(read(used)?.unwrap_or(0)));
        }
        match self.set(container, Some(achievable.min(current))) {
            Err(error) if error.is(Errno::BUSY) => {
                achievable = requested.max(with_margin(read(used)?.unwrap_or(0)));
                // This fails if usage has grown again; the caller retries.
                let _ = self.set(container, Some(achievable.min(current)));
                Ok(UpdateOutcome::Partial)
            }
            Ok(()) if achievable > requested => Ok(UpdateOutcome::Partial),
            result => result.map(|()| UpdateOutcome::Complete),
        }
    }

    /// Sets the soft limit, if the container may exceed its request.
    fn set_soft_limit(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let file = match self.hierarchy.version {
            Version::V1 => "memory.soft_limit_in_bytes",
            Version::V2 => "memory.low",
        };
        match is_bursting(resources) {
            true => self
                .hierarchy
                .write(container, file, &resources.memory_bytes.to_string()),
            false => Ok(()),
        }
    }

    fn set(&self, container: &ContainerId, limit: Option<u64>) -> Result<(), Error> {
        match self.hierarchy.version {
            Version::V1 => self.set_v1(container, &limit.map_or("-1".into(), |limit| limit.to_string())),
            Version::V2 => {
                let limit = limit.map_or("max".into(), |limit| limit.to_string());
                self.hierarchy.write(container, "memory.max", &limit)
            }
        }
    }

    /// Sets both cgroup v1 limits: on memory, and on memory plus swap. The first must never exceed the second.
    fn set_v1(&self, container: &ContainerId, limit: &str) -> Result<(), Error> {
        const MEMORY: &str = "memory.limit_in_bytes";
        let write = |file: &str| self.hierarchy.write(container, file, limit);
        if !self.hierarchy.has_file(container, MEMORY_AND_SWAP) {
            return write(MEMORY);
        }
        // To lower the limits, the memory limit must be written first. To raise them, it must be written last; writing
        // it first fails with `EINVAL`.
        match write(MEMORY) {
            Ok(()) => write(MEMORY_AND_SWAP),
            Err(error) if error.is(Errno::INVAL) => write(MEMORY_AND_SWAP).and_then(|()| write(MEMORY)),
            failure => failure,
        }
    }
}

fn with_margin(used: u64) -> u64 {
    used.saturating_add(used / 8).saturating_add(MARGIN_BYTES)
}

impl Controller for Memory {
    fn hierarchy(&self) -> &Arc<Hierarchy> {
        &self.hierarchy
    }

    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let limit = limit_bytes(resources);
        if self.hierarchy.version == Version::V2 {
            // A container with a limit gets no swap.
            let swap = limit.map_or("max", |_| "0");
            self.hierarchy.write(container, "memory.oom.group", "1")?;
            if self.hierarchy.has_file(container, SWAP) {
                self.hierarchy.write(container, SWAP, swap)?;
            }
        }
        self.set_soft_limit(container, resources)?;
        self.set(container, limit)
    }

    fn stat_files(&self) -> &'static [StatFile] {
        match self.hierarchy.version {
            Version::V1 => &[
                ("memory.usage_in_bytes", |text, usage| usage.memory_bytes = number(text)),
                ("memory.max_usage_in_bytes", |text, usage| {
                    usage.memory_peak_bytes = number(text)
                }),
                ("memory.limit_in_bytes", |text, usage| {
                    usage.memory_limit_bytes = number(text)
                }),
                ("memory.stat", parse_stat),
            ],
            Version::V2 => &[
                ("memory.current", |text, usage| usage.memory_bytes = number(text)),
                ("memory.peak", |text, usage| usage.memory_peak_bytes = number(text)),
                ("memory.max", |text, usage| usage.memory_limit_bytes = number(text)),
                ("memory.swap.current", |text, usage| {
                    usage.memory_swap_bytes = number(text)
                }),
                ("memory.stat", parse_stat),
            ],
        }
    }
}

/// Parses `memory.stat` of either version.
fn parse_stat(text: &[u8], usage: &mut Usage) {
    for (key, value) in lines(text) {
        let field = match key {
            b"anon" | b"rss" => &mut usage.memory_anon_bytes,
            b"file" | b"cache" => &mut usage.memory_file_bytes,
            b"file_mapped" | b"mapped_file" => &mut usage.memory_mapped_bytes,
            b"unevictable" => &mut usage.memory_unevictable_bytes,
            b"swap" => &mut usage.memory_swap_bytes,
            _ => continue,
        };
        *field = number(value);
    }
}

/// Returns true if the container may exceed its request. Under host pressure, the excess is reclaimed first.
fn is_bursting(resources: &Resources) -> bool {
    resources.memory_limit != Limit::Requested
}

fn limit_bytes(resources: &Resources) -> Option<u64> {
    match resources.memory_limit {
        Limit::Requested => Some(resources.memory_bytes.max(LIMIT_BYTES_MIN)),
        Limit::At(bytes) => Some(bytes.max(LIMIT_BYTES_MIN)),
        Limit::Unlimited => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEBIBYTE: u64 = 1 << 20;

    /// Changes the limit of a fake v2 cgroup made of plain files.
    fn change(used: u64, limit: &str, requested: Limit) -> (UpdateOutcome, u64) {
        let mount = tempfile::tempdir().unwrap();
        let container = ContainerId("c".into());
        let files = mount.path().join("root/c");
        std::fs::create_dir_all(&files).unwrap();
        for name in ["memory.oom.group", "memory.low", SWAP] {
            std::fs::write(files.join(name), "").unwrap();
        }
        std::fs::write(files.join("memory.current"), used.to_string()).unwrap();
        std::fs::write(files.join("memory.max"), limit).unwrap();
        let hierarchy = Hierarchy::open(Version::V2, mount.path(), "root", &[]).unwrap();
        let memory = Memory {
            hierarchy: Arc::new(hierarchy),
        };
        let resources = Resources {
            memory_bytes: 128 * MEBIBYTE,
            memory_limit: requested,
            ..Resources::default()
        };
        let change = memory.update_limits(&container, &resources).unwrap();
        let current = std::fs::read_to_string(files.join("memory.max")).unwrap();
        (change, number(current.as_bytes()).unwrap())
    }

    #[test]
    fn a_limit_is_never_lowered_below_what_is_used() {
        let limit = (192 * MEBIBYTE).to_string();
        let requested = Limit::At(128 * MEBIBYTE);
        assert_eq!(
            change(20 * MEBIBYTE, &limit, requested),
            (UpdateOutcome::Complete, 128 * MEBIBYTE)
        );
        let (changed, current) = change(140 * MEBIBYTE, &limit, requested);
        assert_eq!(changed, UpdateOutcome::Partial);
        assert!((150 * MEBIBYTE..192 * MEBIBYTE).contains(&current), "{current}");
        // The margin never raises the limit.
        assert_eq!(
            change(190 * MEBIBYTE, &limit, requested),
            (UpdateOutcome::Partial, 192 * MEBIBYTE)
        );
        let raised = Limit::At(256 * MEBIBYTE);
        assert_eq!(
            change(190 * MEBIBYTE, &limit, raised),
            (UpdateOutcome::Complete, 256 * MEBIBYTE)
        );
        assert_eq!(change(190 * MEBIBYTE, "max      ", requested).0, UpdateOutcome::Partial);
    }
}
