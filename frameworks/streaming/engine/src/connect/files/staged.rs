//! Staged files of the file sink. A staged file is written under a hidden name, and renamed when its snapshot is
//! committed. The snapshot lists the staged files in a *commit handle*, so that a restarted job can commit them too.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use proffer_files::{modes, platform};

use super::parquet::ParquetBuffer;
use crate::connect::ConnectError;
use crate::modes::Mode;
use crate::state::codec::{Reader, put_bytes};

/// A file that is being written under its hidden staging path.
#[derive(Debug)]
pub(super) struct StagedFile {
    staging_path: PathBuf,
    final_path: PathBuf,
    file: File,
    bytes: u64,
    created_at: Instant,
    /// For Parquet, the data that is still in memory.
    pub(super) parquet: Option<ParquetBuffer>,
    /// The encoded Parquet data, kept for a retry if writing it failed.
    pending_parquet: Vec<u8>,
}

impl StagedFile {
    /// Creates the hidden file that will be published as `name`.
    pub(super) fn create(directory: &Path, name: &str, attempt: u64, mode: Mode) -> Result<StagedFile, ConnectError> {
        let staging_path = directory.join(format!(".{name}.{attempt}.part"));
        let created = mode.for_directories().create_directories(directory);
        let created = created.and_then(|()| mode.open(File::options().create_new(true), &staging_path));
        Ok(StagedFile {
            file: created.map_err(|error| io_error("create", &staging_path, error))?,
            final_path: directory.join(name),
            staging_path,
            bytes: 0,
            created_at: Instant::now(),
            parquet: None,
            pending_parquet: Vec::new(),
        })
    }

    /// The size, including buffered data.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.parquet.as_ref().map_or(0, ParquetBuffer::bytes)
    }

    pub(super) fn created_at(&self) -> Instant {
        self.created_at
    }

    /// Deletes the file, after its header could not be written.
    pub(super) fn remove(self) {
        let _ = fs::remove_file(&self.staging_path);
    }

    /// Appends all of `bytes` or, on failure, none.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), ConnectError> {
        if let Err(error) = self.file.write_all(bytes) {
            self.truncate(self.bytes)?;
            return Err(io_error("write", &self.staging_path, error));
        }
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn truncate(&mut self, bytes: u64) -> Result<(), ConnectError> {
        let truncate = self
            .file
            .set_len(bytes)
            .and_then(|()| self.file.seek(SeekFrom::Start(bytes)));
        // Not retriable: the leftover bytes would end up in the middle of the file.
        truncate.map_err(|error| {
            ConnectError::permanent(format!("failed to truncate {}", self.staging_path.display()), error)
        })?;
        self.bytes = bytes;
        Ok(())
    }

    /// Flushes a Parquet file from memory to disk.
    pub(super) fn close(&mut self) -> Result<(), ConnectError> {
        if let Some(parquet) = self.parquet.take() {
            self.pending_parquet = parquet.finish()?;
        }
        let pending_parquet = std::mem::take(&mut self.pending_parquet);
        let written = self.append(&pending_parquet);
        if written.is_err() {
            self.pending_parquet = pending_parquet;
        }
        written
    }
}

/// A file in a commit handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HandleEntry {
    /// True if the file is complete, and is published by the commit.
    pub(super) is_complete: bool,
    bytes: u64,
    pub(super) staging_path: PathBuf,
    final_path: PathBuf,
}

impl HandleEntry {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.is_complete));
        bytes.extend_from_slice(&self.bytes.to_le_bytes());
        put_bytes(bytes, self.staging_path.as_os_str().as_encoded_bytes());
        put_bytes(bytes, self.final_path.as_os_str().as_encoded_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Option<HandleEntry> {
        let mut entry = HandleEntry {
            is_complete: reader.u8()? == 1,
            bytes: reader.u64()?,
            staging_path: PathBuf::new(),
            final_path: PathBuf::new(),
        };
        for path in [&mut entry.staging_path, &mut entry.final_path] {
            *path = std::str::from_utf8(reader.bytes()?).ok()?.into();
        }
        Some(entry)
    }

    /// Merges the entry of a later handle for the same file.
    pub(super) fn merge(&mut self, other: &HandleEntry) {
        self.is_complete |= other.is_complete;
        self.bytes = self.bytes.max(other.bytes);
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        self.final_path.parent()
    }

    /// Renames the file to its final name. Idempotent: it may be published already, and even removed by a consumer.
    pub(super) fn publish(&self) -> Result<(), ConnectError> {
        match fs::rename(&self.staging_path, &self.final_path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("rename", &self.staging_path, error)),
            _ => Ok(()),
        }
    }

    /// Publishes the committed part of a file from an earlier attempt.
    pub(super) fn recover(&self) -> Result<(), ConnectError> {
        if let Some(directory) = self.directory().filter(|path| matches!(path.try_exists(), Ok(false))) {
            return Err(ConnectError::retriable(
                format!("failed to publish the staged files in {}", directory.display()),
                "the directory is missing; mount it, or create it to continue without them",
            ));
        }
        if !self.is_complete {
            self.fence()?;
        }
        self.publish()?;
        self.directory().map_or(Ok(()), sync_directory)
    }

    /// Replaces the hidden file by a copy of its committed prefix. This fences a paused or partitioned worker, which
    /// may still write to the file that it has open.
    fn fence(&self) -> Result<(), ConnectError> {
        let mut copy = self.staging_path.clone().into_os_string();
        // Attempt 0 does not exist, so the next attempt removes a leftover copy.
        copy.push(".0.part");
        let copied = File::open(&self.staging_path).and_then(|file| {
            // Windows has no modes.
            let mode = Mode::Exact(platform::mode(&file.metadata()?).unwrap_or(modes::PRIVATE_FILE) & 0o777);
            let mut copied = mode.open(File::options().create(true).truncate(true), copy.as_ref())?;
            io::copy(&mut file.take(self.bytes), &mut copied)?;
            copied.sync_all()?;
            fs::rename(&copy, &self.staging_path)
        });
        match copied {
            // An earlier attempt has published it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => {
                let _ = fs::remove_file(&copy);
                Err(io_error("copy", &self.staging_path, error))
            }
            Ok(()) => Ok(()),
        }
    }
}

/// Syncs files, and encodes their commit handle. Each file comes with a flag for whether it is complete.
pub(super) fn write_handle<'a>(
    attempt: u64,
    files: impl Iterator<Item = (bool, &'a StagedFile)>,
) -> Result<Vec<u8>, ConnectError> {
    let mut handle = attempt.to_le_bytes().to_vec();
    let mut directories = BTreeSet::new();
    for (is_complete, staged) in files {
        let synced = staged.file.sync_data();
        synced.map_err(|error| io_error("sync", &staged.staging_path, error))?;
        directories.extend(staged.staging_path.parent());
        let entry = HandleEntry {
            is_complete,
            bytes: staged.bytes,
            staging_path: staged.staging_path.clone(),
            final_path: staged.final_path.clone(),
        };
        entry.write(&mut handle);
    }
    directories.into_iter().try_for_each(sync_directory)?;
    Ok(handle)
}

/// Decodes a commit handle into its attempt and files.
pub(super) fn read_handle(handle: &[u8]) -> Option<(u64, Vec<HandleEntry>)> {
    let mut reader = Reader(handle);
    let attempt = reader.u64()?;
    let mut entries = Vec::new();
    while !reader.is_empty() {
        entries.push(HandleEntry::read(&mut reader)?);
    }
    Some((attempt, entries))
}

pub(super) fn io_error(action: &str, path: &Path, error: io::Error) -> ConnectError {
    ConnectError::retriable(format!("failed to {action} {}", path.display()), error)
}

/// Makes the entries of a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), ConnectError> {
    platform::sync_directory(path).map_err(|error| io_error("sync", path, error))
}
