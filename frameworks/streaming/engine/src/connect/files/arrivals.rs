//! Predicts whether a tailed, uncompressed file will still grow. The prediction, a [`Growth`], is `Possible` (the file
//! may grow), `Rotated` (its writer has moved on to a newer file), or `Complete` (the file arrived complete). The
//! source's watermark waits for a file that may grow.
//!
//! A file system does not show whether a file will grow, so a file counts as finished only after a *quiet period*
//! without writes. A wrong prediction makes rows late, so the period is longer when the evidence is weaker.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use regex::Regex;

use super::compressed::log_name;
use crate::connect::Growth;

/// The quiet period of a file that was rotated or renamed after its last write.
const QUIET_AFTER_RENAME: Duration = Duration::from_secs(1);
/// The quiet period of a file that was not renamed. It applies once new files have appeared while the job runs, which
/// suggests that files arrive complete.
const QUIET_AFTER_NEW_FILE: Duration = Duration::from_secs(5);
/// The quiet period if nothing suggests that files arrive complete.
const QUIET_DEFAULT: Duration = Duration::from_secs(60);

/// A date in a file name, with the time of day that may follow it.
static DATE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"20[0-9]{2}[-_.]?[01][0-9][-_.]?[0-3][0-9](T[0-9][-0-9:]*)?").expect("the pattern is valid")
});

/// Tracks the uncompressed files of a source. Each file is a split (a unit of input), and is keyed by its split name.
#[derive(Debug, Default)]
pub(super) struct ArrivalTracker {
    files: HashMap<String, TrackedFile>,
    /// The splits that existed at the start: those of the first directory listing, or of the restored snapshot. `None`
    /// before the first listing of a new job.
    initial_splits: Option<HashSet<String>>,
    has_new_files: bool,
}

#[derive(Debug)]
struct TrackedFile {
    /// The first non-zero size that was observed.
    first_size: u64,
    has_grown: bool,
    growth: Growth,
}

impl ArrivalTracker {
    /// Records the splits that the job had read before it was restarted.
    pub(super) fn restore(&mut self, splits: HashSet<String>) {
        self.initial_splits = Some(splits).filter(|splits| !splits.is_empty());
    }

    /// Updates the prediction for each file of a directory listing, given as (split name, path, metadata).
    pub(super) fn update(&mut self, files: &[(String, PathBuf, Metadata)]) {
        let splits = || files.iter().map(|(split, ..)| split);
        match &self.initial_splits {
            _ if self.has_new_files => {}
            Some(previous) => self.has_new_files = splits().any(|split| !previous.contains(split)),
            None => self.initial_splits = Some(splits().cloned().collect()),
        }
        let rotated = rotated(files.iter().map(|(_, path, _)| path.as_path()).collect());
        let mut previous_files = std::mem::take(&mut self.files);
        for (split, path, metadata) in files {
            let previous = previous_files.remove(split).filter(|previous| previous.first_size > 0);
            let first_size = previous.as_ref().map_or(metadata.len(), |previous| previous.first_size);
            let has_grown = first_size != metadata.len() || previous.is_some_and(|previous| previous.has_grown);
            let age = metadata.modified().ok().and_then(|at| at.elapsed().ok());
            let age = age.unwrap_or_default();
            let growth = match rotated.contains(path.as_path()) {
                true if age >= QUIET_AFTER_RENAME => Growth::Rotated,
                false if !has_grown && age >= self.quiet_period(metadata) => Growth::Complete,
                _ => Growth::Possible,
            };
            let tracked = TrackedFile {
                first_size,
                has_grown,
                growth,
            };
            self.files.insert(split.clone(), tracked);
        }
    }

    pub(super) fn growth(&self, split: &str) -> Growth {
        self.files.get(split).map_or(Growth::Possible, |file| file.growth)
    }

    fn quiet_period(&self, metadata: &Metadata) -> Duration {
        match (crate::platform::was_renamed(metadata), self.has_new_files) {
            (true, _) => QUIET_AFTER_RENAME,
            (false, true) => QUIET_AFTER_NEW_FILE,
            (false, false) => QUIET_DEFAULT,
        }
    }
}

/// The paths that have a successor: `a.log.1` beside `a.log`, and `a-2026-03-01.log` beside `a-2026-03-02.log`.
fn rotated(paths: HashSet<&Path>) -> HashSet<&Path> {
    let dated = paths.iter().filter_map(|path| {
        let name = path.file_name()?.to_str()?;
        let date = DATE.find(name)?;
        let series = (path.parent(), &name[..date.start()], &name[date.end()..]);
        Some((*path, series, date.as_str()))
    });
    let dated: Vec<_> = dated.collect();
    let mut newest = HashMap::new();
    for (_, series, date) in &dated {
        let newest = newest.entry(series).or_insert(date);
        *newest = date.max(newest);
    }
    let older = dated.iter().filter(|(_, series, date)| date < newest[series]);
    let numbered = paths.iter().copied().filter(|path| {
        let log = log_name(path);
        log != *path && paths.contains(log.as_path())
    });
    numbered.chain(older.map(|(path, ..)| *path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_with_a_successor_is_rotated() {
        let older = [
            "/a.log.1",
            "/a.log-20260301",
            "/web1-2026-03-01.log",
            "/b-20260301T09.json",
        ];
        let current = [
            "/a.log",
            "/other/a.log.1",
            "/web1.log",
            "/web2.log",
            "/web1-2026-03-02.log",
            "/web2-2026-03-01.log",
            "/b-20260301T10.json",
            "/c-20260301-01.log",
            "/c-20260301-02.log",
        ];
        let found = rotated(older.iter().chain(&current).map(Path::new).collect());
        assert_eq!(found, older.iter().map(Path::new).collect());
    }
}
