//! Support for logrotate's `copytruncate`: detects the copy of a log, so that its lines are not read twice.
//!
//! A copy has the log's name plus a number or date, and starts with the log's content. The log is intact while it is
//! copied. After the truncation, the log's reader finishes reading in the copy, and then restarts the log. So a copy is
//! never read as a split of its own.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::compressed::log_name;
use super::fingerprint::Fingerprint;

/// A file with the same content as an intact log counts as a separate file once it has not grown for this long.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks the logs of a source, and their copies.
#[derive(Debug, Default)]
pub(super) struct CopyTracker {
    /// The last two fingerprints of each log. A copy may lack what was written while it was made.
    logs: HashMap<PathBuf, [Option<Fingerprint>; 2]>,
    /// For each classified split, whether it is a copy.
    classified: HashMap<String, bool>,
    /// Possible copies in progress, with their length and the time of its last change.
    suspects: HashMap<String, (u64, Instant)>,
    /// The splits that earlier attempts read, with the fingerprint at their position.
    read: HashMap<String, Option<Fingerprint>>,
}

impl CopyTracker {
    /// Records the splits that earlier attempts read.
    pub(super) fn read_before(&mut self, read: HashMap<String, Option<Fingerprint>>) {
        self.read = read;
    }

    /// Classifies the files of a listing. Returns the splits that cannot be classified yet.
    pub(super) fn classify(&mut self, files: &[(String, PathBuf, Metadata)]) -> HashSet<String> {
        let is_first = self.classified.is_empty();
        if is_first {
            // Files that exist at the start of the job were never read, even if they are copies.
            let known = files
                .iter()
                .filter(|(split, ..)| self.read.is_empty() || self.read.contains_key(split));
            self.classified.extend(known.map(|(split, ..)| (split.clone(), false)));
            for (split, path, _) in files {
                if let Some(fingerprint) = self.read.get(split).copied().flatten() {
                    self.logs.insert(path.clone(), [Some(fingerprint), None]);
                }
            }
        }
        let mut waiting = HashSet::new();
        for (split, path, metadata) in files
            .iter()
            .filter(|(split, ..)| !self.classified.contains_key(split))
            .collect::<Vec<_>>()
        {
            match self.is_copy(split, path, metadata.len()) {
                Ok(None) => drop(waiting.insert(split.clone())),
                Ok(Some(copy)) => {
                    self.suspects.remove(split);
                    self.classified.insert(split.clone(), copy);
                    if copy {
                        tracing::info!(path = %path.display(), "skipping a copy of a log that was already read");
                    }
                }
                // Skip a file that has vanished. Its reader reports any other error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => drop(waiting.insert(split.clone())),
                Err(_) => drop(self.classified.insert(split.clone(), false)),
            }
        }
        for (_, path, metadata) in files.iter().filter(|(_, path, _)| log_name(path) == *path) {
            self.observe(path, metadata.len());
        }
        waiting
    }

    /// Returns true if the split was classified as a copy.
    pub(super) fn is_known_copy(&self, split: &str) -> bool {
        self.classified.get(split) == Some(&true)
    }

    /// Records the current fingerprint of a log.
    fn observe(&mut self, path: &Path, length: u64) {
        let known = self.logs.entry(path.to_owned()).or_default();
        if known[0].is_some_and(|last| last.offset == length) {
            return;
        }
        let now = File::open(path).and_then(|file| Fingerprint::of(&file, length));
        if let Ok(Some(now)) = now {
            *known = [Some(now), known[0]];
        }
    }

    /// Decides whether a new file is a copy; `None` while that is unknown.
    fn is_copy(&mut self, split: &str, path: &Path, length: u64) -> io::Result<Option<bool>> {
        let name = log_name(path);
        let Some([Some(last), before]) = self.logs.get(&name).copied().filter(|_| name != path) else {
            return Ok(Some(false));
        };
        let file = File::open(path)?;
        let log = match File::open(&name) {
            Ok(log) => log,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Some(false)),
            Err(error) => return Err(error),
        };
        if !last.matches_file(&log)? {
            let had = |known: Fingerprint| known.matches_file(&file);
            return Ok(Some(had(last)? || before.map_or(Ok(false), had)?));
        }
        // The log is intact, so the file may be a copy in progress.
        let is_same = length == 0 || Fingerprint::of(&file, length)? == Fingerprint::of(&log, length)?;
        let (seen, since) = self
            .suspects
            .entry(split.to_owned())
            .or_insert((length, Instant::now()));
        if *seen != length {
            (*seen, *since) = (length, Instant::now());
        }
        Ok((!is_same || since.elapsed() >= COPY_TIMEOUT).then_some(false))
    }
}

/// Finds the copy of a truncated log by the fingerprint `had`.
pub(super) fn find_copy(log: &Path, had: Fingerprint) -> Option<(PathBuf, File)> {
    let entries = fs::read_dir(log.parent()?).ok()?.flatten();
    let paths = entries.map(|entry| entry.path());
    paths
        .filter(|path| path != log && log_name(path) == log)
        .find_map(|path| {
            let file = File::open(&path).ok()?;
            let is_file = file.metadata().is_ok_and(|metadata| metadata.is_file());
            (is_file && had.matches_file(&file).is_ok_and(|same| same)).then_some((path, file))
        })
}
