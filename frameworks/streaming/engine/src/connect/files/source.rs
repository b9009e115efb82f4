//! The source of local files. Each file that matches a glob pattern is a *split*: a unit of input that one worker reads. A
//! bounded source reads each file to its end, and an unbounded source tails it.
//!
//! A rotated log file remains the same split, so reading continues under its new name, even if that name no longer
//! matches the pattern. Every worker lists the files itself, and reads only the splits that are assigned to it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use super::arrivals::ArrivalTracker;
use super::compressed::{CompressedLogs, has_compressed_name};
use super::copytruncate::CopyTracker;
use super::decoder::FileDecoder;
use super::file_id::FileId;
use super::glob::{GlobMatches, Pattern};
use super::lines::stored_fingerprint;
use super::source_file::SourceFile;
use crate::connect::{
    ConnectError, Discovered, Growth, OptionError, Options, Progress, ReadResult, Source, SourceContext, SourceFactory,
    Split, probe,
};
use crate::options::table;

/// The pause after a directory listing, as a multiple of the time that the listing took. Listing thus takes at most 2 %
/// of the time.
const LISTING_PAUSE_FACTOR: u32 = 50;

#[derive(Debug)]
pub(in crate::connect) struct SourceConfig {
    pattern: Pattern,
    path: String,
    decoder: FileDecoder,
    /// True if files are listed once, and read only to their current end.
    bounded: bool,
}

impl SourceConfig {
    pub(super) fn parse(
        path: String,
        decoder: FileDecoder,
        options: &mut Options,
    ) -> Result<SourceConfig, OptionError> {
        Ok(SourceConfig {
            pattern: Pattern::parse(&path).map_err(|expected| OptionError::new("path", expected))?,
            path,
            decoder,
            bounded: options.value(table::file_source::BOUNDED)?,
        })
    }
}

impl SourceFactory for SourceConfig {
    fn open(mut self: Box<Self>, _: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        self.decoder.load_schema()?;
        Ok(Box::new(FileSource {
            config: *self,
            listing: SharedListing::default(),
            restored_splits: Vec::new(),
            next_listing: Instant::now(),
            listed_at: Instant::now(),
            arrivals: ArrivalTracker::default(),
            discovered: Discovered::default(),
            missing: None,
            compressed: CompressedLogs::default(),
            copies: CopyTracker::default(),
        }))
    }

    fn probe(self: Box<Self>) -> Result<Option<String>, ConnectError> {
        probe::sample(self)
    }
}

/// The latest listing, shared between a source and its open files.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedListing(Arc<Mutex<Listing>>);

#[derive(Debug, Default)]
struct Listing {
    /// The path of each file in the last listing, by split name.
    paths: HashMap<String, PathBuf>,
    /// Files that failed to decode, by split name: the file's size and modification time, and the time of the first
    /// failure since either changed.
    failures: HashMap<String, ((u64, Option<SystemTime>), Instant)>,
}

impl SharedListing {
    /// The current path of a split, if the pattern matches it.
    pub(super) fn get(&self, split: &str) -> Option<PathBuf> {
        self.0.lock().paths.get(split).cloned()
    }

    /// Records that a file could not be decoded, and returns for how long it has failed without a change.
    pub(super) fn failing_for(&self, split: String, metadata: &fs::Metadata) -> Duration {
        let now = ((metadata.len(), metadata.modified().ok()), Instant::now());
        let mut listed = self.0.lock();
        let first = listed.failures.entry(split).or_insert(now);
        if first.0 != now.0 {
            *first = now;
        }
        first.1.elapsed()
    }

    /// The approximate number of open files.
    pub(super) fn open_file_count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Discovers and opens the files of a source.
#[derive(Debug)]
struct FileSource {
    config: SourceConfig,
    listing: SharedListing,
    /// The splits that were unfinished in the restored snapshot. They are read to their end even if their names no
    /// longer match the pattern.
    restored_splits: Vec<String>,
    next_listing: Instant,
    listed_at: Instant,
    arrivals: ArrivalTracker,
    discovered: Discovered,
    missing: Option<String>,
    compressed: CompressedLogs,
    copies: CopyTracker,
}

impl Source for FileSource {
    fn begun(&mut self, splits: &[&str]) {
        self.restored_splits = splits.iter().map(|split| (*split).to_owned()).collect();
    }

    fn read_before(&mut self, positions: &[(&str, &[u8])]) {
        let read = positions.iter();
        let read = read.map(|(split, position)| ((*split).to_owned(), stored_fingerprint(position)));
        self.copies.restore_fingerprints(read.collect());
        self.arrivals
            .restore(positions.iter().map(|(split, _)| (*split).to_owned()).collect());
    }

    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        let now = Instant::now();
        if now >= self.next_listing {
            self.discovered = self.list()?;
            self.listed_at = now;
            self.next_listing = now + now.elapsed() * LISTING_PAUSE_FACTOR;
        }
        Ok(self.discovered.clone())
    }

    fn prepare_last_look(&mut self) -> bool {
        self.next_listing = Instant::now();
        true
    }

    fn missing(&self) -> Option<String> {
        self.missing.clone()
    }

    fn listed_at(&self) -> Option<Instant> {
        Some(self.listed_at)
    }

    fn has_listed_since(&mut self, time: Instant) -> bool {
        self.listed_at >= time
    }

    fn growth(&self, split: &str) -> Growth {
        self.arrivals.growth(split)
    }

    fn describe(&self, split: &str) -> String {
        match self.listing.get(split).or_else(|| FileId::parse(split)?.find()) {
            Some(path) => format!("file {}", path.display()),
            None => "a removed file".to_owned(),
        }
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let identity = FileId::parse(split);
        let identity =
            identity.ok_or_else(|| ConnectError::permanent_msg(format!("invalid file split name {split:?}")))?;
        if position.is_none() && (self.compressed.is_copy(split) || self.copies.is_known_copy(split)) {
            return Ok(Box::new(SkippedCopy));
        }
        let source_file = SourceFile::new(identity, self.listing.clone(), self.config.bounded);
        self.config.decoder.open(source_file, position)
    }
}

/// An empty split, for a copy of a file that was already read.
#[derive(Debug)]
struct SkippedCopy;

impl Split for SkippedCopy {
    fn read(&mut self, _: usize, _: &mut ReadResult) -> Result<Progress, ConnectError> {
        Ok(Progress::End)
    }

    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl FileSource {
    fn list(&mut self) -> Result<Discovered, ConnectError> {
        let GlobMatches { paths, mut error } = self.config.pattern.find();
        let (mut paths_by_split, mut compressed, mut directory) = (BTreeMap::new(), Vec::new(), None);
        let mut uncompressed = Vec::new();
        for path in &paths {
            match fs::metadata(path) {
                Ok(metadata) if metadata.is_file() => {
                    let split = FileId::new(path, &metadata).split_name();
                    if self.config.bounded {
                        paths_by_split.insert(split, path.clone());
                    } else if has_compressed_name(path) {
                        compressed.push((split, path, metadata));
                    } else {
                        self.compressed.observe(&split, path, &metadata);
                        uncompressed.push((split, path.clone(), metadata));
                    }
                }
                Ok(metadata) if metadata.is_dir() => directory = Some(path.clone()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(other) => error = error.or(Some(other)),
            }
        }
        self.arrivals.update(&uncompressed);
        let may_be_copied =
            matches!(self.config.decoder, FileDecoder::Lines(_)) && self.config.pattern.may_match_rotated_logs();
        let undecided = match may_be_copied {
            true => self.copies.classify(&uncompressed),
            false => HashSet::new(),
        };
        let uncompressed = uncompressed
            .into_iter()
            .filter(|(split, ..)| !undecided.contains(split));
        paths_by_split.extend(uncompressed.map(|(split, path, _)| (split, path)));
        for (split, path, metadata) in compressed {
            match self.compressed.classify(&split, path, &metadata, &paths) {
                Ok(false) => {}
                // Skip a file that has vanished.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(true) | Err(_) => drop(paths_by_split.insert(split, path.clone())),
            }
        }
        let mut unreadable = None;
        if let Some(error) = error {
            // An unbounded source follows the files that it can list. A bounded one needs all of them.
            if self.config.bounded || paths_by_split.is_empty() {
                return Err(ConnectError::retriable(
                    format!("failed to list {}", self.config.path),
                    error,
                ));
            }
            unreadable = Some(format!(
                "failed to list a part of {}, whose files are not read: {error}",
                self.config.path
            ));
        }
        let root = self.config.pattern.directory();
        self.missing = match paths_by_split.is_empty() {
            true if self.restored_splits.is_empty() => self.describe_no_match(directory)?,
            true if !self.config.bounded && !root.is_dir() => {
                Some(format!("directory {} no longer exists", root.display()))
            }
            _ => unreadable,
        };
        let restored = self.restored_splits.iter();
        let unlisted = restored.filter(|split| !paths_by_split.contains_key(*split));
        let splits = paths_by_split.keys().chain(unlisted).cloned().collect();
        let mut listed = self.listing.0.lock();
        listed.failures.retain(|split, _| paths_by_split.contains_key(split));
        listed.paths = paths_by_split.into_iter().collect();
        Ok(Discovered {
            splits,
            complete: self.config.bounded,
        })
    }

    /// The status for a pattern without matches. Files may still arrive, but the path may also be mistyped.
    fn describe_no_match(&self, matched_directory: Option<PathBuf>) -> Result<Option<String>, ConnectError> {
        let (path, directory) = (&self.config.path, self.config.pattern.directory());
        let status = match matched_directory {
            Some(matched_directory) if self.config.pattern.is_literal() => {
                let hint = format!("use {path}/* to read the files in it");
                return Err(ConnectError::fatal(
                    format!("{} is a directory", matched_directory.display()),
                    hint,
                ));
            }
            Some(_) => format!("{path} matches only directories: use {path}/* to read the files in them"),
            None if directory.is_dir() => format!("no file matches {path} yet"),
            None => format!("directory {} does not exist yet", directory.display()),
        };
        match directory.is_dir() && !self.config.bounded {
            true => Ok(Some(status)),
            false => Err(ConnectError::retriable_msg(status)),
        }
    }
}
