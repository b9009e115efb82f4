//! Disk pressure, and the choice of the sandbox to evict.
//!
//! An eviction must be worth its harm. If another program fills the disk, killing tasks with small sandboxes would only
//! add an outage.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use crate::storage::checkpoint::layout::Layout;
use crate::storage::disk::du::Usage;

/// A disk is under pressure if less than a tenth of it is free, and less than this.
const THRESHOLD_MAX: Usage = Usage {
    bytes: 1 << 30,
    inodes: 10_000,
};

/// A shortage of bytes or of inodes. All amounts are in that unit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pressure {
    pub(super) unit: Unit,
    pub(super) free: u64,
    threshold: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Unit {
    Bytes,
    Inodes,
}

/// A sandbox that may be evicted.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) path: PathBuf,
    pub(super) size: u64,
    pub(super) is_finished: bool,
}

/// The first measurements under pressure.
#[derive(Debug)]
pub(super) struct Baseline {
    free: u64,
    sizes: HashMap<PathBuf, u64>,
}

impl Pressure {
    /// Returns the worst shortage of the disk that has the work directory and the sandboxes.
    pub(super) fn measure(layout: &Layout) -> Option<Self> {
        Self::at(layout.work_dir())?;
        Self::at(&layout.sandboxes())
    }

    fn at(directory: &Path) -> Option<Self> {
        let status = rustix::fs::statvfs(directory).ok()?;
        let bytes = Self {
            unit: Unit::Bytes,
            free: status.f_bavail.saturating_mul(status.f_frsize),
            threshold: (status.f_blocks.saturating_mul(status.f_frsize) / 10).min(THRESHOLD_MAX.bytes),
        };
        let inodes = Self {
            unit: Unit::Inodes,
            free: status.f_favail,
            threshold: (status.f_files / 10).min(THRESHOLD_MAX.inodes),
        };
        [bytes, inodes]
            .into_iter()
            .filter(|pressure| pressure.free < pressure.threshold)
            .min_by_key(|pressure| pressure.free * 100 / pressure.threshold)
    }

    pub(super) fn baseline(self, candidates: &[Candidate]) -> Baseline {
        let sizes = candidates
            .iter()
            .map(|candidate| (candidate.path.clone(), candidate.size));
        Baseline {
            free: self.free,
            sizes: sizes.collect(),
        }
    }

    /// Chooses the largest sandbox that is to blame, and a finished one before any other.
    pub(super) fn victim(self, mut candidates: Vec<Candidate>, baseline: &Baseline) -> Option<Candidate> {
        let size_min = (self.threshold / 10).max(1);
        candidates.retain(|candidate| candidate.size >= size_min);
        let total = candidates
            .iter()
            .map(|candidate| candidate.size)
            .fold(0, u64::saturating_add);
        if total < self.threshold {
            // Something else has filled the disk. A sandbox is still to blame if it takes most of what was left.
            candidates.retain(|candidate| {
                let before = baseline.sizes.get(&candidate.path).copied().unwrap_or(0);
                candidate.size.saturating_sub(before) >= size_min.max(baseline.free / 2)
            });
        }
        candidates
            .into_iter()
            .max_by_key(|candidate| (candidate.is_finished, candidate.size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Sizes<'a> = &'a [(&'a str, u64)];

    fn victim(before: Sizes<'_>, now: Sizes<'_>) -> Option<PathBuf> {
        let candidates = |sizes: Sizes<'_>| {
            Vec::from_iter(sizes.iter().map(|(name, size)| Candidate {
                path: PathBuf::from(name),
                size: *size,
                is_finished: *name == "finished",
            }))
        };
        let pressure = Pressure {
            unit: Unit::Bytes,
            free: 80,
            threshold: 100,
        };
        let baseline = pressure.baseline(&candidates(before));
        pressure.victim(candidates(now), &baseline).map(|victim| victim.path)
    }

    #[test]
    fn eviction_takes_finished_sandboxes_and_then_the_largest() {
        let sizes = [("a", 40), ("b", 50), ("c", 30), ("finished", 20)];
        assert_eq!(victim(&sizes, &sizes), Some("finished".into()));
        assert_eq!(victim(&sizes, &sizes[..3]), Some("b".into()));
    }

    #[test]
    fn eviction_spares_small_sandboxes_unless_they_take_the_rest() {
        assert_eq!(victim(&[], &[("tiny", 9); 50]), None);
        assert_eq!(victim(&[("a", 50)], &[("a", 70)]), None);
        assert_eq!(victim(&[("a", 50)], &[("a", 50), ("new", 40)]), Some("new".into()));
    }
}
