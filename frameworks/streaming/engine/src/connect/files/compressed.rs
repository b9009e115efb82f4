//! Support for logrotate's `compress`: detects the compressed copy of a log that was already read, so that its lines are not
//! read twice.
//!
//! Compression preserves the modification time. Together with the log's base name, and the uncompressed size in the
//! trailer of a gzip file, it identifies the original, whatever its rotation number is now.

use std::collections::{BTreeSet, HashMap};
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_files::platform::FileExt;

use super::compression::Compression;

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

pub(super) fn has_compressed_name(path: &Path) -> bool {
    Compression::from_extension(path).is_some()
}

/// The size of a gzip file's content, modulo 2^32. The other formats need not store it.
fn uncompressed_size(path: &Path, metadata: &Metadata) -> io::Result<Option<u32>> {
    if Compression::from_extension(path) != Some(Compression::Gzip) {
        return Ok(None);
    }
    let mut size = [0; 4];
    File::open(path)?.read_exact_at(&mut size, metadata.len().saturating_sub(4))?;
    Ok(Some(u32::from_le_bytes(size)))
}

/// Strips rotation and compression suffixes: `a.log` for `a.log.2.gz` and `a.log-20260301`.
pub(super) fn log_name(path: &Path) -> PathBuf {
    let name = if has_compressed_name(path) {
        path.file_stem()
    } else {
        path.file_name()
    };
    let name = name.unwrap_or_default().to_string_lossy();
    path.with_file_name(name.trim_end_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | '-' | '_')))
}

impl CompressedLogs {
    pub(super) fn observe(&mut self, split: &str, path: &Path, metadata: &Metadata) {
        let signature = (log_name(path), metadata.modified().ok(), metadata.len() as u32);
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
            let size = uncompressed_size(path, metadata)?;
            let (name, modified) = (log_name(path), metadata.modified().ok());
            let is_copy = self.uncompressed.values().any(|original| {
                original.0 == name && original.1 == modified && size.is_none_or(|size| size == original.2)
            });
            self.is_copy_by_split.insert(split.to_owned(), is_copy);
        }
        Ok(self.is_copy_by_split.contains_key(split))
    }

    pub(super) fn is_copy(&self, split: &str) -> bool {
        self.is_copy_by_split.get(split) == Some(&true)
    }
}
