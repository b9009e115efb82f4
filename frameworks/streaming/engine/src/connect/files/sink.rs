//! The exactly-once sink for a local directory. Rows are staged in a hidden file, which is renamed when its snapshot is
//! committed.
//!
//! ```text
//! DIRECTORY/.NAME.ATTEMPT.part ── commit ──▶ DIRECTORY/NAME
//! ```
//!
//! An *epoch* is the interval between two snapshots, and an *attempt* is one run of the job's workers. A file can span
//! several epochs. At the end of each, the sink stores the file's length in the snapshot, in a *commit handle*. The
//! next attempt truncates the file to that length, which discards the uncommitted rows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::encoder::{FileEncoder, SinkFormat};
use super::file_names::FileNames;
use super::parquet::ParquetBuffer;
use super::partition::{Escaping, Partition, Partitions};
use super::staged::{HandleEntry, StagedFile, io_error, read_handle, sync_directory, write_handle};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory};
use crate::modes::Mode;
use crate::options::table;

/// A Parquet file is built in memory, and rolled at this size.
const PARQUET_BYTES_MAX: u64 = 32 << 20;

/// The default of the option `mode`. Other programs read the files, often as other users.
const DEFAULT_MODE: Mode = Mode::AtMost(0o644);

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    directory: PathBuf,
    format: SinkFormat,
    partitions: Partitions,
    /// The rolling policy: a file is closed when it reaches this age (checked at the end of each epoch) or this size.
    roll_after: Duration,
    roll_bytes: u64,
    mode: Mode,
}

impl SinkConfig {
    pub(super) fn parse(
        path: &str,
        schema: &SchemaRef,
        mut format: SinkFormat,
        options: &mut Options,
    ) -> Result<SinkConfig, OptionError> {
        let directory = PathBuf::from(path);
        if !directory.has_root() {
            return Err(table::file_sink::PATH.invalid());
        }
        let roll_bytes: u64 = options.value(table::file_sink::ROLL_BYTES)?;
        let (roll_ms, roll_bytes) = match format {
            SinkFormat::Parquet(_) => (0, roll_bytes.min(PARQUET_BYTES_MAX)),
            SinkFormat::Appending(..) => (options.value(table::file_sink::ROLL_MS)?, roll_bytes),
        };
        let mode: Option<String> = options.optional(table::file_sink::MODE)?;
        Ok(SinkConfig {
            directory,
            partitions: Partitions::parse(schema, Escaping::Ascii, format.parquet_schema(), options)?,
            format,
            roll_after: Duration::from_millis(roll_ms),
            roll_bytes,
            mode: mode.map_or(Ok(DEFAULT_MODE), |text| parse_mode(&text))?,
        })
    }
}

impl SinkFactory for SinkConfig {
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let encoder = self.format.encoder()?;
        Ok(Box::new(FileSink {
            names: FileNames::new(context, "", encoder.extension()),
            encoder,
            attempt: context.attempt,
            config: *self,
            open_files: BTreeMap::new(),
            rolled: Vec::new(),
            restored: BTreeMap::new(),
            ended: false,
            has_directory: false,
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        self.format.encoder()?;
        let existing = self
            .directory
            .ancestors()
            .find(|path| path.exists())
            .unwrap_or(&self.directory);
        crate::platform::check_writable(existing).map_err(|error| io_error("write to", &self.directory, error))
    }
}

fn parse_mode(text: &str) -> Result<Mode, OptionError> {
    let bits = u32::from_str_radix(text, 8).ok();
    let bits = bits.filter(|bits| bits & !0o066 == 0o600).map(Mode::Exact);
    bits.ok_or_else(|| OptionError::new("mode", "an octal mode from '0600' to '0666', without execute bits"))
}

/// Writes rows to files with a two-phase commit.
#[derive(Debug)]
struct FileSink {
    config: SinkConfig,
    encoder: FileEncoder,
    names: FileNames,
    attempt: u64,
    /// The open file of each partition.
    open_files: BTreeMap<Partition, StagedFile>,
    /// The files that were rolled in this epoch.
    rolled: Vec<StagedFile>,
    /// Files that earlier attempts staged and the restored snapshot lists, by hidden path.
    restored: BTreeMap<PathBuf, HandleEntry>,
    ended: bool,
    /// True once the directory has been created.
    has_directory: bool,
}

impl FileSink {
    /// Creates a file for a partition that has none.
    fn create(&mut self, partition: &Partition) -> Result<(), ConnectError> {
        if self.open_files.contains_key(partition) {
            return Ok(());
        }
        let name = self.names.next_name();
        let mut staged = StagedFile::create(
            &self.config.directory.join(&partition.directory),
            &name,
            self.attempt,
            self.config.mode,
        )?;
        match &self.encoder {
            FileEncoder::Parquet(schema) => staged.parquet = Some(ParquetBuffer::new(schema, partition)?),
            FileEncoder::Appending(encoder) => {
                if let Err(error) = staged.append(&encoder.header) {
                    staged.remove();
                    return Err(error);
                }
            }
        }
        self.open_files.insert(partition.to_owned(), staged);
        Ok(())
    }

    /// Appends rows to the open file of a partition. Returns its previous length.
    fn append(&mut self, partition: &Partition, batch: &RecordBatch) -> Result<u64, ConnectError> {
        let Some(staged) = self.open_files.get_mut(partition) else {
            return Err(ConnectError::permanent_msg(
                "internal error: a partition of the file sink has no open file",
            ));
        };
        let previous_length = staged.bytes();
        if let Some(parquet) = &mut staged.parquet {
            parquet.write(batch)?;
        } else if let FileEncoder::Appending(encoder) = &mut self.encoder {
            staged.append(encoder.encode(batch)?)?;
        }
        Ok(previous_length)
    }

    /// Rolls the files that `should_roll` selects.
    fn roll_files(&mut self, should_roll: impl Fn(&StagedFile) -> bool) {
        let files = self.open_files.extract_if(.., |_, staged| should_roll(staged));
        self.rolled.extend(files.map(|(_, staged)| staged));
    }

    /// Rolls back a partly written batch.
    fn roll_back(&mut self, written: &[(Partition, u64)]) -> Result<(), ConnectError> {
        for (partition, previous_length) in written {
            if let Some(staged) = self.open_files.get_mut(partition) {
                staged.truncate(*previous_length)?;
            }
        }
        Ok(())
    }

    /// Returns true if `path` is a staged file of this sink from an earlier attempt.
    fn is_stale_staged_file(&self, path: &Path) -> bool {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let attempt = name
            .strip_prefix('.')
            .and_then(|name| self.names.strip_own_prefix(name))
            .and_then(|rest| rest.strip_suffix(".part"))
            .and_then(|rest| rest.rsplit_once('.'));
        attempt.is_some_and(|(_, attempt)| attempt.parse().is_ok_and(|attempt: u64| attempt < self.attempt))
    }
}

/// Calls `visit` for each file in and below a directory.
fn visit_files(directory: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            visit_files(&entry.path(), visit)?;
        } else {
            visit(&entry.path());
        }
    }
    Ok(())
}

impl Sink for FileSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let parts = self.config.partitions.split(batch);
        parts.iter().try_for_each(|(partition, _)| self.create(partition))?;
        let mut written = Vec::new();
        for (partition, rows) in parts {
            match self.append(&partition, &rows) {
                Ok(previous_length) => written.push((partition, previous_length)),
                Err(error) => {
                    self.roll_back(&written)?;
                    return Err(error);
                }
            }
        }
        let (roll_bytes, rolled_before) = (self.config.roll_bytes, self.rolled.len());
        self.roll_files(|staged| staged.bytes() >= roll_bytes);
        for staged in &mut self.rolled[rolled_before..] {
            // The rows are accepted. A retriable failure to close is retried at the end of the epoch.
            if let Err(error @ ConnectError::Lost { .. }) = staged.close() {
                return Err(error);
            }
        }
        Ok(())
    }

    fn end(&mut self) {
        self.ended = true;
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        if !self.has_directory {
            // Report an unusable directory even before the first row arrives.
            let SinkConfig { mode, directory, .. } = &self.config;
            let created = mode.for_directories().create_directories(directory);
            created.map_err(|error| io_error("create", directory, error))?;
            self.has_directory = true;
        }
        let (ended, roll_after) = (self.ended, self.config.roll_after);
        self.roll_files(|staged| ended || staged.created_at().elapsed() >= roll_after);
        if self.rolled.is_empty() && self.open_files.is_empty() {
            return Ok(None);
        }
        self.rolled.iter_mut().try_for_each(StagedFile::close)?;
        let complete = self.rolled.iter().map(|staged| (true, staged));
        let open_files = self.open_files.values().map(|staged| (false, staged));
        let handle = write_handle(self.attempt, complete.chain(open_files))?;
        self.rolled.clear();
        Ok(Some(handle))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let (attempt, entries) = read_handle(handle)
            .ok_or_else(|| ConnectError::permanent_msg("failed to commit files: the commit handle is truncated"))?;
        let mut directories = BTreeSet::new();
        for entry in &entries {
            if attempt != self.attempt {
                // The newest handle has the file's final length, so `sweep` publishes the file after all handles are
                // in.
                let restored = self.restored.entry(entry.staging_path.clone());
                restored
                    .and_modify(|restored| restored.merge(entry))
                    .or_insert_with(|| entry.clone());
            } else if entry.is_complete {
                entry.publish()?;
                directories.extend(entry.directory());
            }
        }
        directories.into_iter().try_for_each(sync_directory)
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        self.restored.values().try_for_each(HandleEntry::recover)?;
        self.restored.clear();
        let mut stale_files = Vec::new();
        let listed = visit_files(&self.config.directory, &mut |path| {
            if self.is_stale_staged_file(path) {
                stale_files.push(path.to_owned());
            }
        });
        match listed {
            // The first write reports a missing directory.
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Err(io_error("list", &self.config.directory, error));
            }
            _ => {}
        }
        for path in stale_files {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error("remove", &path, error)),
                _ => {}
            }
        }
        Ok(())
    }
}
