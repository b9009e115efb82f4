//! Files that are seen when they are whole: rows go to a hidden file, which is given its name when the snapshot counts that
//! knows of it.
//!
//! ```text
//! DIRECTORY/.NAME.ATTEMPT.part ── snapshot counts ──▶ DIRECTORY/NAME
//! NAME = JOB.SINK.STARTED.INDEX.NUMBER[.UID].json
//! ```
//! The job's [uid](crate::job_id) keeps jobs of one name from replacing or removing each other's files.
//!
//! A file may go on over several epochs. The handle of each epoch then says how long it was at its end, so that an attempt
//! which begins there can cut off what no snapshot has.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::parquet::{self, ParquetBuffer};
use super::partition::Partitions;
use super::staged::{Entry, Staged, read_handle, sync_directory, trouble, write_handle};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext};
use crate::format::{Encoder, Encoding, Records};
use crate::job_id;
use crate::modes::Mode;

/// A Parquet file is made in memory, and ends when it is that large.
const PARQUET_BYTES_MAX: u64 = 32 << 20;

/// The mode of files without the option `mode`. Other programs read them, often as other users.
const DEFAULT_MODE: Mode = Mode::AtMost(0o644);

/// What a sink of files was asked for.
#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    directory: PathBuf,
    content: Content,
    partitions: Partitions,
    /// A file ends at the end of the epoch in which it is that old, or that large.
    roll_after: Duration,
    roll_bytes: u64,
    mode: Mode,
}

/// What is in the files.
#[derive(Debug)]
enum Content {
    Lines(Encoding),
    Parquet(SchemaRef),
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let expected = "the absolute path of a directory";
        let directory = PathBuf::from(options.required("path", expected)?);
        if !directory.is_absolute() {
            return Err(OptionError::new("path", expected));
        }
        let roll_bytes = options.parsed("roll_bytes", "a number of bytes")?.unwrap_or(128 << 20);
        let partitions = Partitions::parse(schema, options)?;
        let mode = options
            .text("mode")
            .map_or(Ok(DEFAULT_MODE), |text| parse_mode(&text))?;
        if options.take_if("format", "parquet") {
            return Ok(SinkConfig {
                directory,
                content: Content::Parquet(parquet::columns(&schema.into())?.wanted().clone()),
                partitions,
                roll_after: Duration::ZERO,
                roll_bytes: roll_bytes.min(PARQUET_BYTES_MAX),
                mode,
            });
        }
        let roll_ms = options.parsed("roll_ms", "a number of milliseconds")?.unwrap_or(0);
        Ok(SinkConfig {
            directory,
            content: Content::Lines(Encoding::parse_lines(schema, options)?),
            partitions,
            roll_after: Duration::from_millis(roll_ms),
            roll_bytes,
            mode,
        })
    }

    pub(in crate::connect) fn open(self, context: &SinkContext) -> FileSink {
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (job, uid) = job_id::split(&context.job);
        let owner = format!("{}.{}.", plain(job), plain(&context.sink));
        let (extension, encoder) = match &self.content {
            Content::Lines(encoding) => (encoding.extension(), Some(encoding.encoder())),
            Content::Parquet(_) => ("parquet", None),
        };
        FileSink {
            stem: format!("{owner}{}.{}", started.as_millis(), context.index),
            owner,
            uid: uid.map(|uid| format!(".{uid}")).unwrap_or_default(),
            extension,
            attempt: context.attempt,
            encoder,
            config: self,
            growing: BTreeMap::new(),
            full: Vec::new(),
            number: 0,
            records: Records::default(),
            restored: BTreeMap::new(),
            ended: false,
            made: false,
        }
    }
}

fn parse_mode(text: &str) -> Result<Mode, OptionError> {
    let bits = u32::from_str_radix(text, 8).ok();
    let bits = bits.filter(|bits| bits & !0o066 == 0o600).map(Mode::Exact);
    bits.ok_or_else(|| OptionError::new("mode", "an octal mode from '0600' to '0666', without execute bits"))
}

/// A name without anything that has a meaning in names of files.
fn plain(name: &str) -> String {
    let plain = |c: char| {
        if c.is_alphanumeric() || matches!(c, '-' | '_') {
            c
        } else {
            '_'
        }
    };
    name.chars().map(plain).collect()
}

/// The sink.
#[derive(Debug)]
pub(in crate::connect) struct FileSink {
    config: SinkConfig,
    /// What the names of this job's and sink's files begin with.
    owner: String,
    /// The job's uid after a dot, or nothing.
    uid: String,
    stem: String,
    extension: &'static str,
    attempt: u64,
    /// For lines.
    encoder: Option<Box<dyn Encoder>>,
    /// The files to which rows are added, by their partition.
    growing: BTreeMap<PathBuf, Staged>,
    /// Files that have ended since the last epoch.
    full: Vec<Staged>,
    number: u64,
    records: Records,
    /// What earlier attempts have staged and a snapshot knows, by hidden names.
    restored: BTreeMap<PathBuf, Entry>,
    ended: bool,
    /// The directory is there.
    made: bool,
}

impl FileSink {
    /// Begins a file, if a partition has none.
    fn create(&mut self, partition: &Path) -> Result<(), ConnectError> {
        if self.growing.contains_key(partition) {
            return Ok(());
        }
        let name = format!("{}.{}{}.{}", self.stem, self.number, self.uid, self.extension);
        self.number += 1;
        let mut staged = Staged::create(
            &self.config.directory.join(partition),
            &name,
            self.attempt,
            self.config.mode,
        )?;
        match (&self.config.content, &mut self.encoder) {
            (Content::Parquet(schema), _) => staged.parquet = Some(ParquetBuffer::new(schema)?),
            (Content::Lines(encoding), Some(encoder)) if encoding.has_header() => {
                self.records.clear();
                encoder.header(&mut self.records);
                if let Err(error) = staged.append(self.records.bytes()) {
                    staged.remove();
                    return Err(error);
                }
            }
            _ => {}
        }
        self.growing.insert(partition.to_owned(), staged);
        Ok(())
    }

    /// Adds rows to the file of a partition, which is there. Returns how long it was before.
    fn append(&mut self, partition: &Path, batch: &RecordBatch) -> Result<u64, ConnectError> {
        let Some(staged) = self.growing.get_mut(partition) else {
            return Err(ConnectError::gone("a file was not begun"));
        };
        let before = staged.bytes();
        if let Some(parquet) = &mut staged.parquet {
            parquet.write(batch)?;
        } else if let Some(encoder) = &mut self.encoder {
            self.records.clear();
            encoder.encode(batch, &mut self.records);
            staged.append(self.records.bytes())?;
        }
        Ok(before)
    }

    /// Ends some of the files.
    fn finish(&mut self, which: impl Fn(&Staged) -> bool) {
        let which = self.growing.iter().filter(|(_, staged)| which(staged));
        let which: Vec<_> = which.map(|(partition, _)| partition.clone()).collect();
        let files = which.iter().filter_map(|partition| self.growing.remove(partition));
        self.full.extend(files);
    }

    /// Takes back what was written of a batch of which not everything could be.
    fn undo(&mut self, written: &[(PathBuf, u64)]) -> Result<(), ConnectError> {
        for (partition, before) in written {
            if let Some(staged) = self.growing.get_mut(partition) {
                staged.cut(*before)?;
            }
        }
        Ok(())
    }

    /// Whether a file is a hidden one of this sink, of an attempt before this.
    fn is_left_over(&self, path: &Path) -> bool {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let rest = name.strip_prefix('.').and_then(|name| name.strip_prefix(&*self.owner));
        // It follows STARTED.INDEX.NUMBER. In the name of a job without a uid, the extension is there.
        let field = rest
            .and_then(|rest| rest.split('.').nth(3))
            .map(|field| format!(".{field}"));
        let uid = field.filter(|field| job_id::split(field).1.is_some());
        let attempt = rest
            .filter(|_| uid.unwrap_or_default() == self.uid)
            .and_then(|rest| rest.strip_suffix(".part"))
            .and_then(|rest| rest.rsplit_once('.'));
        attempt.is_some_and(|(_, attempt)| attempt.parse().is_ok_and(|attempt: u64| attempt < self.attempt))
    }
}

fn files(directory: &Path, each: &mut dyn FnMut(&Path)) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files(&entry.path(), each)?;
        } else {
            each(&entry.path());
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
                Ok(before) => written.push((partition, before)),
                Err(error) => {
                    self.undo(&written)?;
                    return Err(error);
                }
            }
        }
        let (roll_bytes, ended) = (self.config.roll_bytes, self.full.len());
        self.finish(|staged| staged.bytes() >= roll_bytes);
        for staged in &mut self.full[ended..] {
            // The rows were taken: what fails now is tried again at the end of the epoch.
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
        if !self.made {
            // A directory that cannot be made is told of before the first row comes.
            let made = self
                .config
                .mode
                .for_directories()
                .create_directories(&self.config.directory);
            made.map_err(|error| trouble("create", &self.config.directory, error))?;
            self.made = true;
        }
        let (ended, roll_after) = (self.ended, self.config.roll_after);
        self.finish(|staged| ended || staged.since().elapsed() >= roll_after);
        if self.full.is_empty() && self.growing.is_empty() {
            return Ok(None);
        }
        self.full.iter_mut().try_for_each(Staged::close)?;
        let whole = self.full.iter().map(|staged| (true, staged));
        let growing = self.growing.values().map(|staged| (false, staged));
        let handle = write_handle(self.attempt, whole.chain(growing))?;
        self.full.clear();
        Ok(Some(handle))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let (attempt, entries) =
            read_handle(handle).ok_or_else(|| ConnectError::gone("the names of staged files are cut off"))?;
        let mut directories = BTreeSet::new();
        for entry in &entries {
            if attempt != self.attempt {
                // It ends where the newest snapshot that knows it has its end, which is known when all were named.
                let known = self.restored.entry(entry.hidden.clone());
                known
                    .and_modify(|known| known.join(entry))
                    .or_insert_with(|| entry.clone());
            } else if entry.whole {
                entry.show()?;
                directories.extend(entry.directory());
            }
        }
        directories.into_iter().try_for_each(sync_directory)
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        self.restored.values().try_for_each(Entry::recover)?;
        self.restored.clear();
        let mut left = Vec::new();
        let listed = files(&self.config.directory, &mut |path| {
            if self.is_left_over(path) {
                left.push(path.to_owned());
            }
        });
        match listed {
            // Whatever is wrong with the directory is told when something is to be written there.
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Err(trouble("list", &self.config.directory, error));
            }
            _ => {}
        }
        for path in left {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(trouble("remove", &path, error)),
                _ => {}
            }
        }
        Ok(())
    }
}
