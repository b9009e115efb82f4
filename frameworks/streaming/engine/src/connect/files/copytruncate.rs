//! Support for logrotate's `copytruncate`: detects the copy of a log, so that its lines are not read twice.
//!
//! logrotate copies a log to the same name plus a number or date, and then truncates the log. The reader of the log
//! notices the truncation, reads its remaining lines from the copy, and then reads the log again from the start. So the
//! source must never read the copy as a separate file. A file is identified by its *split name*, an id that survives
//! renames, and its content by a [`Fingerprint`], a hash of samples.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::compressed::log_name;
use super::fingerprint::Fingerprint;

/// A new file that equals the start of a log may be a copy in progress. If the file stops growing for this long and the
/// log is still not truncated, the file is read as a separate file.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks the logs of a source, and their copies.
#[derive(Debug, Default)]
pub(super) struct CopyTracker {
    /// The last two fingerprints of each log. The older one is needed because a copy may lack the lines that were
    /// appended during copying.
    logs: HashMap<PathBuf, [Option<Fingerprint>; 2]>,
    is_copy_by_split: HashMap<String, bool>,
    /// Files that may be copies in progress, each with its length and the time when that length last changed.
    possible_copies: HashMap<String, (u64, Instant)>,
    /// The files in the restored snapshot, each with the fingerprint at its read position.
    restored: HashMap<String, Option<Fingerprint>>,
}

impl CopyTracker {
    /// Records the files of the restored snapshot.
    pub(super) fn restore_fingerprints(&mut self, restored: HashMap<String, Option<Fingerprint>>) {
        self.restored = restored;
    }

    /// Classifies the files of a directory listing as copies or not. Returns the split names that cannot be classified
    /// yet.
    pub(super) fn classify(&mut self, files: &[(String, PathBuf, Metadata)]) -> HashSet<String> {
        let is_first_listing = self.is_copy_by_split.is_empty();
        if is_first_listing {
            // A new job has read nothing yet, so it reads all existing files, even copies. A restored job keeps reading
            // the files of its snapshot.
            let originals = files
                .iter()
                .filter(|(split, ..)| self.restored.is_empty() || self.restored.contains_key(split));
            self.is_copy_by_split
                .extend(originals.map(|(split, ..)| (split.clone(), false)));
            for (split, path, _) in files {
                if let Some(fingerprint) = self.restored.get(split).copied().flatten() {
                    self.logs.insert(path.clone(), [Some(fingerprint), None]);
                }
            }
        }
        let mut undecided = HashSet::new();
        for (split, path, metadata) in files {
            if self.is_copy_by_split.contains_key(split) {
                continue;
            }
            match self.is_copy(split, path, metadata.len()) {
                Ok(None) => drop(undecided.insert(split.clone())),
                Ok(Some(copy)) => {
                    self.possible_copies.remove(split);
                    self.is_copy_by_split.insert(split.clone(), copy);
                    if copy {
                        tracing::info!(path = %path.display(), "skipping a copy of a log that was already read");
                    }
                }
                // Skip a file that has vanished. Its reader reports any other error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => drop(undecided.insert(split.clone())),
                Err(_) => drop(self.is_copy_by_split.insert(split.clone(), false)),
            }
        }
        for (_, path, metadata) in files.iter().filter(|(_, path, _)| log_name(path) == *path) {
            self.observe(path, metadata.len());
        }
        undecided
    }

    pub(super) fn is_known_copy(&self, split: &str) -> bool {
        self.is_copy_by_split.get(split) == Some(&true)
    }

    /// Records the current fingerprint of a log.
    fn observe(&mut self, path: &Path, length: u64) {
        let recorded = self.logs.entry(path.to_owned()).or_default();
        if recorded[0].is_some_and(|last| last.offset == length) {
            return;
        }
        let current = File::open(path).and_then(|file| Fingerprint::compute(&file, length));
        if let Ok(Some(current)) = current {
            *recorded = [Some(current), recorded[0]];
        }
    }

    /// Decides whether a new file is a copy; `None` while that is unknown.
    fn is_copy(&mut self, split: &str, path: &Path, length: u64) -> io::Result<Option<bool>> {
        let name = log_name(path);
        let Some([Some(last), previous]) = self.logs.get(&name).copied().filter(|_| name != path) else {
            return Ok(Some(false));
        };
        let file = File::open(path)?;
        let log = match File::open(&name) {
            Ok(log) => log,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Some(false)),
            Err(error) => return Err(error),
        };
        if !last.matches_file(&log)? {
            let is_match = |recorded: Fingerprint| recorded.matches_file(&file);
            return Ok(Some(is_match(last)? || previous.map_or(Ok(false), is_match)?));
        }
        // The log is intact, so the file may be a copy in progress.
        let is_same = length == 0 || Fingerprint::compute(&file, length)? == Fingerprint::compute(&log, length)?;
        let (last_length, changed_at) = self
            .possible_copies
            .entry(split.to_owned())
            .or_insert((length, Instant::now()));
        if *last_length != length {
            (*last_length, *changed_at) = (length, Instant::now());
        }
        Ok((!is_same || changed_at.elapsed() >= COPY_TIMEOUT).then_some(false))
    }
}

/// Finds the copy of a truncated log by the log's last fingerprint.
pub(super) fn find_copy(log: &Path, fingerprint: Fingerprint) -> Option<(PathBuf, File)> {
    let entries = fs::read_dir(log.parent()?).ok()?.flatten();
    let paths = entries.map(|entry| entry.path());
    paths
        .filter(|path| path != log && log_name(path) == log)
        .find_map(|path| {
            let file = File::open(&path).ok()?;
            let is_file = file.metadata().is_ok_and(|metadata| metadata.is_file());
            (is_file && fingerprint.matches_file(&file).is_ok_and(|same| same)).then_some((path, file))
        })
}
