//! Support for logrotate's `compress`: detects the gzip copy of a log that was already read, so that its lines are not
//! read twice.
//!
//! `gzip` preserves the modification time, and stores the uncompressed size in its trailer. Together with the log's
//! base name, these identify the original, whatever its rotation number is now.

use std::collections::{BTreeSet, HashMap};
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_files::platform::FileExt;

/// The attributes that survive compression: base name, modification time, and size modulo 2^32.
type LogSignature = (PathBuf, Option<SystemTime>, u32);

/// Tracks the files of a source to recognize compressed copies.
#[derive(Debug, Default)]
pub(super) struct CompressedLogs {
    /// The signatures of uncompressed files, including deleted ones, by split name. Each file is one split of the
    /// source.
    uncompressed: HashMap<String, LogSignature>,
    /// The classification of each compressed file.
    is_copy_by_split: HashMap<String, bool>,
}

pub(super) fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

fn log_signature(path: &Path, metadata: &Metadata, size: u32) -> LogSignature {
    (log_name(path), metadata.modified().ok(), size)
}

/// Strips rotation and compression suffixes: `a.log` for `a.log.2.gz` and `a.log-20260301`.
pub(super) fn log_name(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.strip_suffix(".gz").unwrap_or(&name);
    path.with_file_name(name.trim_end_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | '-' | '_')))
}

impl CompressedLogs {
    pub(super) fn observe(&mut self, split: &str, path: &Path, metadata: &Metadata) {
        let signature = log_signature(path, metadata, metadata.len() as u32);
        self.uncompressed.insert(split.to_owned(), signature);
    }

    /// Classifies a compressed file, after all uncompressed ones in `paths` were recorded. Returns false if the original
    /// still exists, because compression is in progress.
    pub(super) fn classify(
        &mut self,
        split: &str,
        path: &Path,
        metadata: &Metadata,
        paths: &BTreeSet<PathBuf>,
    ) -> io::Result<bool> {
        if !self.is_copy_by_split.contains_key(split) && !paths.contains(&path.with_extension("")) {
            let mut size = [0; 4];
            File::open(path)?.read_exact_at(&mut size, metadata.len().saturating_sub(4))?;
            let signature = log_signature(path, metadata, u32::from_le_bytes(size));
            let is_copy = self.uncompressed.values().any(|original| *original == signature);
            self.is_copy_by_split.insert(split.to_owned(), is_copy);
        }
        Ok(self.is_copy_by_split.contains_key(split))
    }

    pub(super) fn is_copy(&self, split: &str) -> bool {
        self.is_copy_by_split.get(split) == Some(&true)
    }
}
