//! A file that nobody sees yet, and what a snapshot says of it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::parquet::ParquetBuffer;
use crate::connect::ConnectError;
use crate::modes::Mode;
use crate::state::codec::{Reader, put_bytes};

/// A file that is being written.
#[derive(Debug)]
pub(super) struct Staged {
    hidden: PathBuf,
    shown: PathBuf,
    file: File,
    bytes: u64,
    since: Instant,
    /// Where it is Parquet, what is not in the file yet.
    pub(super) parquet: Option<ParquetBuffer>,
    unwritten: Vec<u8>,
}

impl Staged {
    /// Begins a file that is to be called `name`.
    pub(super) fn create(directory: &Path, name: &str, attempt: u64, mode: Mode) -> Result<Staged, ConnectError> {
        let hidden = directory.join(format!(".{name}.{attempt}.part"));
        let created = mode.for_directories().create_directories(directory);
        let created = created.and_then(|()| mode.open(File::options().create_new(true), &hidden));
        Ok(Staged {
            file: created.map_err(|error| trouble("create", &hidden, error))?,
            shown: directory.join(name),
            hidden,
            bytes: 0,
            since: Instant::now(),
            parquet: None,
            unwritten: Vec::new(),
        })
    }

    /// How large it is.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.parquet.as_ref().map_or(0, ParquetBuffer::bytes)
    }

    /// Since when it is there.
    pub(super) fn since(&self) -> Instant {
        self.since
    }

    /// Removes what was begun in vain.
    pub(super) fn remove(self) {
        let _ = fs::remove_file(&self.hidden);
    }

    /// Writes all of the bytes or, where it fails, none.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), ConnectError> {
        if let Err(error) = self.file.write_all(bytes) {
            self.cut(self.bytes)?;
            return Err(trouble("write", &self.hidden, error));
        }
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Takes back what was written behind a place.
    pub(super) fn cut(&mut self, bytes: u64) -> Result<(), ConnectError> {
        let cut = self
            .file
            .set_len(bytes)
            .and_then(|()| self.file.seek(SeekFrom::Start(bytes)));
        // What is behind the end now would be in the middle of what follows.
        cut.map_err(|error| ConnectError::lost(format!("cannot cut {}", self.hidden.display()), error))?;
        self.bytes = bytes;
        Ok(())
    }

    /// Writes the file that was made in memory.
    pub(super) fn close(&mut self) -> Result<(), ConnectError> {
        if let Some(parquet) = self.parquet.take() {
            self.unwritten = parquet.finish()?;
        }
        let unwritten = std::mem::take(&mut self.unwritten);
        let written = self.append(&unwritten);
        if written.is_err() {
            self.unwritten = unwritten;
        }
        written
    }
}

/// What a handle says of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Whether it has ended, and is to be shown when the snapshot counts.
    pub(super) whole: bool,
    bytes: u64,
    pub(super) hidden: PathBuf,
    shown: PathBuf,
}

impl Entry {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.whole));
        bytes.extend_from_slice(&self.bytes.to_le_bytes());
        put_bytes(bytes, self.hidden.as_os_str().as_encoded_bytes());
        put_bytes(bytes, self.shown.as_os_str().as_encoded_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Option<Entry> {
        let mut entry = Entry {
            whole: reader.u8()? == 1,
            bytes: reader.u64()?,
            hidden: PathBuf::new(),
            shown: PathBuf::new(),
        };
        for path in [&mut entry.hidden, &mut entry.shown] {
            *path = std::str::from_utf8(reader.bytes()?).ok()?.into();
        }
        Some(entry)
    }

    /// Takes over what a later snapshot says of the same file.
    pub(super) fn join(&mut self, other: &Entry) {
        self.whole |= other.whole;
        self.bytes = self.bytes.max(other.bytes);
    }

    /// The directory that has the file.
    pub(super) fn directory(&self) -> Option<&Path> {
        self.shown.parent()
    }

    /// Gives a hidden file its name. It may have it already, and whoever reads the files may have taken it away since.
    pub(super) fn show(&self) -> Result<(), ConnectError> {
        match fs::rename(&self.hidden, &self.shown) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(trouble("rename", &self.hidden, error)),
            _ => Ok(()),
        }
    }

    /// Shows a file of an earlier attempt without what no snapshot has.
    pub(super) fn recover(&self) -> Result<(), ConnectError> {
        if !self.whole {
            self.take_over()?;
        }
        self.show()?;
        self.directory().map_or(Ok(()), sync_directory)
    }

    /// Gives the hidden name to a copy of what the snapshot has: a worker that was stopped or cut off may wake up yet, and go on
    /// writing to the file that it has open.
    fn take_over(&self) -> Result<(), ConnectError> {
        let mut copy = self.hidden.clone().into_os_string();
        // What is left of it belongs to no attempt, and is removed by the next.
        copy.push(".0.part");
        let copied = File::open(&self.hidden).and_then(|file| {
            let mode = Mode::Exact(file.metadata()?.mode() & 0o777);
            let mut copied = mode.open(File::options().create(true).truncate(true), copy.as_ref())?;
            io::copy(&mut file.take(self.bytes), &mut copied)?;
            copied.sync_all()?;
            fs::rename(&copy, &self.hidden)
        });
        match copied {
            // An attempt before this one has shown it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => {
                let _ = fs::remove_file(&copy);
                Err(trouble("copy", &self.hidden, error))
            }
            Ok(()) => Ok(()),
        }
    }
}

/// Makes files durable and names them. Each comes with whether it has ended.
pub(super) fn write_handle<'a>(
    attempt: u64,
    files: impl Iterator<Item = (bool, &'a Staged)>,
) -> Result<Vec<u8>, ConnectError> {
    let mut handle = attempt.to_le_bytes().to_vec();
    let mut directories = BTreeSet::new();
    for (whole, staged) in files {
        let synced = staged.file.sync_data();
        synced.map_err(|error| trouble("sync", &staged.hidden, error))?;
        directories.extend(staged.hidden.parent());
        let entry = Entry {
            whole,
            bytes: staged.bytes,
            hidden: staged.hidden.clone(),
            shown: staged.shown.clone(),
        };
        entry.write(&mut handle);
    }
    directories.into_iter().try_for_each(sync_directory)?;
    Ok(handle)
}

/// The attempt of a handle, and its files.
pub(super) fn read_handle(handle: &[u8]) -> Option<(u64, Vec<Entry>)> {
    let mut reader = Reader(handle);
    let attempt = reader.u64()?;
    let mut entries = Vec::new();
    while !reader.is_empty() {
        entries.push(Entry::read(&mut reader)?);
    }
    Some((attempt, entries))
}

pub(super) fn trouble(what: &str, path: &Path, error: io::Error) -> ConnectError {
    ConnectError::again(format!("cannot {what} {}", path.display()), error)
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), ConnectError> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(|error| trouble("sync", path, error))
}
