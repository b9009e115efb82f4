//! Storage of framework state values in the registry cache, a sled database. sled's files grow without bound if large
//! values are rewritten (measured: 60 times the live data with values of 1 MiB, 13 times with 16 KiB). So each large
//! value is stored in its own file, named after its unique version.
//!
//! ```text
//! registry/            sled
//! registry.values/17   the value that the log entry 17 wrote
//! ```
//!
//! A sled record has the version and a tag byte. Tag 0 is followed by the value, and tag 1 by the file's length and
//! checksum. A file is written before the record that references it, and removed only after the record's removal is
//! flushed.
//!
//! Framework state is the key-value store that the masters offer to frameworks. The version of a value is the index of
//! the raft log entry that wrote it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::Error;

/// The size limit of a value that is stored inline in its record. Larger values are stored in files.
const IN_RECORD_MAX: usize = 2048;
const INLINE: u8 = 0;
const IN_FILE: u8 = 1;
/// The size of unreferenced files that triggers a flush.
const GARBAGE_BYTES_MAX: u64 = 64 << 20;

/// The files of large values.
#[derive(Debug)]
pub(super) struct ValueStore {
    directory: PathBuf,
    /// Files to remove after the next flush.
    garbage: Vec<u64>,
    garbage_bytes: u64,
}

/// A decoded record.
enum Record<'a> {
    Inline(&'a [u8]),
    InFile { length: u64, checksum: u32 },
}

impl ValueStore {
    pub(super) fn of(registry: &Path) -> Self {
        Self {
            directory: directory(registry),
            garbage: Vec::new(),
            garbage_bytes: 0,
        }
    }

    /// Encodes the record of a value, and writes the file of a large value.
    pub(super) fn record(&self, version: u64, value: &Bytes) -> Result<Vec<u8>, Error> {
        let mut record = Vec::with_capacity(9 + value.len().min(IN_RECORD_MAX));
        record.extend_from_slice(&version.to_be_bytes());
        if value.len() <= IN_RECORD_MAX {
            record.push(INLINE);
            record.extend_from_slice(value);
        } else {
            record.push(IN_FILE);
            record.extend_from_slice(&(value.len() as u64).to_be_bytes());
            record.extend_from_slice(&crc32c::crc32c(value).to_be_bytes());
            self.write(version, value)?;
        }
        Ok(record)
    }

    fn write(&self, version: u64, value: &Bytes) -> io::Result<()> {
        let path = self.path(version);
        match std::fs::write(&path, value) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                std::fs::create_dir_all(&self.directory)?;
                std::fs::write(&path, value)
            }
            result => result,
        }
    }

    /// Returns the version and the value of a record.
    pub(super) fn read(&self, record: &[u8]) -> Result<(u64, Bytes), Error> {
        let (version, record) = decode(record)?;
        let value = match record {
            Record::Inline(value) => Bytes::copy_from_slice(value),
            Record::InFile { length, checksum } => {
                let value = std::fs::read(self.path(version))?;
                if value.len() as u64 != length || crc32c::crc32c(&value) != checksum {
                    return Err(Error::Unusable(
                        "a cached framework state file does not match its checksum",
                    ));
                }
                value.into()
            }
        };
        Ok((version, value))
    }

    /// Marks the file of a replaced record for removal after the next flush.
    pub(super) fn mark_garbage(&mut self, record: &[u8]) {
        if let Ok((version, Record::InFile { length, .. })) = decode(record) {
            self.garbage.push(version);
            self.garbage_bytes += length;
        }
    }

    /// Returns true if enough garbage has accumulated to flush.
    pub(super) fn needs_flush(&self) -> bool {
        self.garbage_bytes > GARBAGE_BYTES_MAX
    }

    /// Removes the garbage files. Call this after sled has flushed.
    pub(super) fn collect_garbage(&mut self) -> Result<(), Error> {
        self.garbage_bytes = 0;
        for version in std::mem::take(&mut self.garbage) {
            remove_file(&self.path(version))?;
        }
        Ok(())
    }

    /// Removes all files except those of the given versions.
    pub(super) fn retain_files(&self, referenced: &BTreeSet<u64>) -> Result<(), Error> {
        if !self.directory.exists() {
            return Ok(());
        }
        for file in std::fs::read_dir(&self.directory)? {
            let file = file?;
            let version = file.file_name().to_str().and_then(|name| name.parse().ok());
            if version.is_none_or(|version| !referenced.contains(&version)) {
                remove_file(&file.path())?;
            }
        }
        Ok(())
    }

    fn path(&self, version: u64) -> PathBuf {
        self.directory.join(version.to_string())
    }
}

/// The version of a record.
pub(super) fn version(record: &[u8]) -> Result<u64, Error> {
    decode(record).map(|(version, _)| version)
}

/// Returns true if the record's value is stored in a file.
pub(super) fn is_in_file(record: &[u8]) -> bool {
    record.get(8) == Some(&IN_FILE)
}

/// Returns the directory of the value files.
pub(super) fn directory(registry: &Path) -> PathBuf {
    registry.with_extension("values")
}

fn decode(record: &[u8]) -> Result<(u64, Record<'_>), Error> {
    let truncated = || Error::Unusable("a cached framework state record is truncated");
    let (version, rest) = record.split_first_chunk::<8>().ok_or_else(truncated)?;
    let decoded = match rest.split_first() {
        Some((&INLINE, value)) => Record::Inline(value),
        Some((&IN_FILE, rest)) => {
            let (length, checksum) = rest.split_first_chunk::<8>().ok_or_else(truncated)?;
            Record::InFile {
                length: u64::from_be_bytes(*length),
                checksum: u32::from_be_bytes(checksum.try_into().map_err(|_| truncated())?),
            }
        }
        _ => return Err(truncated()),
    };
    Ok((u64::from_be_bytes(*version), decoded))
}

pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
