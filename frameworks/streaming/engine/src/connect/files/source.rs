//! The files that a pattern names, each a split: read to their ends, or followed while they grow.
//!
//! A log that is rotated keeps its identity and is read on under its new name, whether a pattern matches that or not. Every
//! worker looks for itself; a file is read by the worker that its split's name gives it to.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::arrivals::ArrivalTracker;
use super::compressed::{Classification, CompressedLogs, is_gzip};
use super::copytruncate::CopyTracker;
use super::file_id::FileId;
use super::glob::{GlobMatches, Pattern};
use super::lines::{FileLines, fingerprint_of};
use super::parquet::{self, ParquetRows};
use super::source_file::SourceFile;
use crate::connect::{ConnectError, Discovered, Intake, OptionError, Options, Outlook, Progress, Source, Split};
use crate::format::{Columns, Decoding};

/// Looking takes at most 2 % of the time.
const PAUSE: u32 = 50;

/// What a source of files was asked for.
#[derive(Debug)]
pub(in crate::connect) struct SourceConfig {
    pattern: Pattern,
    path: String,
    content: Content,
    /// Whether files are read to their ends only, and no others are looked for then.
    bounded: bool,
}

/// What is in the files.
#[derive(Debug)]
enum Content {
    Lines(Decoding),
    Parquet(Columns),
}

impl SourceConfig {
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        let path = options.required("path", "the path of a file, or a pattern with * ? and **")?;
        Ok(SourceConfig {
            pattern: Pattern::parse(&path).map_err(|expected| OptionError::new("path", expected))?,
            path,
            content: match options.take_if("format", "parquet") {
                true => Content::Parquet(parquet::columns(columns)?),
                false => Content::Lines(Decoding::parse_lines(columns, options)?),
            },
            bounded: options.flag("bounded", false)?,
        })
    }

    pub(in crate::connect) fn open(self) -> Files {
        Files {
            config: self,
            names: Names::default(),
            begun: Vec::new(),
            look_at: Instant::now(),
            listed_at: Instant::now(),
            arrivals: ArrivalTracker::default(),
            discovered: Discovered::default(),
            missing: None,
            compressed: CompressedLogs::default(),
            copies: CopyTracker::default(),
            warned: String::new(),
        }
    }
}

/// What a source shares with its open files, by split.
#[derive(Debug, Clone, Default)]
pub(super) struct Names(Arc<Mutex<Listed>>);

#[derive(Debug, Default)]
struct Listed {
    /// The paths of the last listing.
    paths: HashMap<String, PathBuf>,
    /// Files that could not be decoded: their size and modification time, and when they first failed with those.
    failures: HashMap<String, ((u64, Option<SystemTime>), Instant)>,
}

impl Names {
    fn lock(&self) -> MutexGuard<'_, Listed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a file is called now, if the pattern matches it.
    pub(super) fn get(&self, split: &str) -> Option<PathBuf> {
        self.lock().paths.get(split).cloned()
    }

    /// Records that a file could not be decoded, and returns for how long it has failed without a change.
    pub(super) fn failing_for(&self, split: String, metadata: &fs::Metadata) -> Duration {
        let now = ((metadata.len(), metadata.modified().ok()), Instant::now());
        let mut listed = self.lock();
        let first = listed.failures.entry(split).or_insert(now);
        if first.0 != now.0 {
            *first = now;
        }
        first.1.elapsed()
    }

    /// How many files are open, about.
    pub(super) fn users(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// The source.
#[derive(Debug)]
pub(in crate::connect) struct Files {
    config: SourceConfig,
    names: Names,
    /// What earlier attempts have begun to read: it is read on, whatever it is called now.
    begun: Vec<String>,
    look_at: Instant,
    listed_at: Instant,
    arrivals: ArrivalTracker,
    discovered: Discovered,
    missing: Option<String>,
    compressed: CompressedLogs,
    copies: CopyTracker,
    /// The error that was logged last.
    warned: String,
}

impl Source for Files {
    fn begun(&mut self, splits: &[&str]) {
        self.begun = splits.iter().map(|split| (*split).to_owned()).collect();
    }

    fn read_before(&mut self, positions: &[(&str, &[u8])]) {
        let read = positions.iter();
        let read = read.map(|(split, position)| ((*split).to_owned(), fingerprint_of(position)));
        self.copies.read_before(read.collect());
        self.arrivals
            .restore(positions.iter().map(|(split, _)| (*split).to_owned()).collect());
    }

    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        let now = Instant::now();
        if now >= self.look_at {
            self.discovered = self.look()?;
            self.listed_at = now;
            self.look_at = now + now.elapsed() * PAUSE;
        }
        Ok(self.discovered.clone())
    }

    fn prepare_last_look(&mut self) -> bool {
        self.look_at = Instant::now();
        true
    }

    fn missing(&self) -> Option<String> {
        self.missing.clone()
    }

    fn listed_at(&self) -> Option<Instant> {
        Some(self.listed_at)
    }

    fn outlook(&self, split: &str) -> Outlook {
        self.arrivals.outlook(split)
    }

    fn describe(&self, split: &str) -> String {
        match self.names.get(split).or_else(|| FileId::parse(split)?.find()) {
            Some(path) => format!("file {}", path.display()),
            None => "a removed file".to_owned(),
        }
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let identity = FileId::parse(split);
        let identity = identity.ok_or_else(|| ConnectError::gone(format!("{split:?} names no file")))?;
        if position.is_none() && (self.compressed.is_copy(split) || self.copies.is_known_copy(split)) {
            return Ok(Box::new(ReadBefore));
        }
        let source_file = SourceFile::new(identity, self.names.clone());
        let SourceConfig { content, bounded, .. } = &self.config;
        Ok(match content {
            Content::Lines(decoding) => Box::new(FileLines::open(source_file, decoding, *bounded, position)?),
            Content::Parquet(columns) => Box::new(ParquetRows::open(source_file, columns, *bounded, position)?),
        })
    }
}

/// A file whose rows were read under another name.
#[derive(Debug)]
struct ReadBefore;

impl Split for ReadBefore {
    fn read(&mut self, _: usize, _: &mut Intake) -> Result<Progress, ConnectError> {
        Ok(Progress::End)
    }

    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl Files {
    fn look(&mut self) -> Result<Discovered, ConnectError> {
        let GlobMatches { paths, mut error } = self.config.pattern.find();
        let (mut names, mut compressed, mut directory) = (BTreeMap::new(), Vec::new(), None);
        let mut plain = Vec::new();
        for path in &paths {
            match fs::metadata(path) {
                Ok(metadata) if metadata.is_file() => {
                    let split = FileId::new(path, &metadata).split();
                    if self.config.bounded {
                        names.insert(split, path.clone());
                    } else if is_gzip(path) {
                        compressed.push((split, path, metadata));
                    } else {
                        self.compressed.observe(&split, path, &metadata);
                        plain.push((split, path.clone(), metadata));
                    }
                }
                Ok(metadata) if metadata.is_dir() => directory = Some(path.clone()),
                Ok(_) => {}
                Err(gone) if gone.kind() == io::ErrorKind::NotFound => {}
                Err(other) => error = error.or(Some(other)),
            }
        }
        self.arrivals.update(&plain);
        let may_be_copied = matches!(self.config.content, Content::Lines(_)) && self.config.pattern.may_match_copies();
        let waiting = match may_be_copied {
            true => self.copies.look(&plain),
            false => HashSet::new(),
        };
        let plain = plain.into_iter().filter(|(split, ..)| !waiting.contains(split));
        names.extend(plain.map(|(split, path, _)| (split, path)));
        for (split, path, metadata) in compressed {
            match self.compressed.classify(&split, path, &metadata, &paths) {
                Ok(Classification::Wait) => {}
                // One that is gone is none.
                Err(gone) if gone.kind() == io::ErrorKind::NotFound => {}
                Ok(_) | Err(_) => drop(names.insert(split, path.clone())),
            }
        }
        if let Some(error) = error {
            // What can be read is followed. Reading to the end means everything.
            if self.config.bounded || names.is_empty() {
                return Err(ConnectError::again(
                    format!("cannot look for {}", self.config.path),
                    error,
                ));
            }
            let error = error.to_string();
            if self.warned != error {
                tracing::warn!(path = self.config.path, error, "cannot look everywhere for files");
                self.warned = error;
            }
        }
        self.missing = match names.is_empty() && self.begun.is_empty() {
            true => self.nothing_there(directory)?,
            false => None,
        };
        let mut splits: Vec<String> = names.keys().cloned().collect();
        splits.extend(self.begun.iter().filter(|split| !names.contains_key(*split)).cloned());
        let mut listed = self.names.lock();
        listed.failures.retain(|split, _| names.contains_key(split));
        listed.paths = names.into_iter().collect();
        Ok(Discovered {
            splits,
            complete: self.config.bounded,
        })
    }

    /// What is to be said where there is no file. Followed files may come later, but somebody may have mistyped their name.
    fn nothing_there(&self, found: Option<PathBuf>) -> Result<Option<String>, ConnectError> {
        let (path, directory) = (&self.config.path, self.config.pattern.directory());
        let what = match found {
            Some(found) if self.config.pattern.is_plain() => {
                let hint = format!("{path}/* names the files in it");
                return Err(ConnectError::hopeless(
                    format!("{} is a directory", found.display()),
                    hint,
                ));
            }
            Some(_) => format!("there are only directories at {path}: {path}/* names the files in them"),
            None if directory.is_dir() => format!("there is no file {path} yet"),
            None => format!("there is no directory {} yet", directory.display()),
        };
        match directory.is_dir() && !self.config.bounded {
            true => Ok(Some(what)),
            false => Err(ConnectError::Again { what, source: None }),
        }
    }
}
