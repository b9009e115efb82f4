//! Uploaded archives on the scheduler's disk. The masters' state has only their checksums.
//!
//! A file is named `TEAM-ID`, where `TEAM` is a hash of the top-level role and `ID` is a hash of the [`UploadId`]. It
//! has the suffix `.part` until it is complete and verified. Archives that no unfinished run or schedule uses are a
//! cache for retries and repeated submissions. All methods block.

pub(crate) mod http_api;
pub(crate) mod replication;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use proffer_files::platform::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use proffer_proto::Rejection;
use proffer_sdk::internal::RequestError;
use proffer_sdk::upload::BYTES_MAX;
use proffer_units::format_bytes;
use proffer_units::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::spec::{RETENTION, UploadId};

/// The size limit of all archives of a top-level role. Each archive counts as at least [`UploadId::CHUNK_BYTES`], which
/// limits their number too.
const TEAM_BYTES_MAX: u64 = 2 << 30;

/// A newer file is not evicted from a full disk: it is being sent, or its job is about to be submitted.
const EVICTION_AGE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Uploads {
    /// The directory is created on first use, so a scheduler without uploads needs no writable directory.
    directory: PathBuf,
    in_use: Mutex<BTreeSet<UploadId>>,
    /// Serialize the changes to the files of a team, by the first digit of its hash. The verification of one team's
    /// archive therefore delays few others.
    writing: [Mutex<()>; 16],
}

/// An archive that an unfinished run or a schedule uses.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct UploadStatus {
    #[serde(flatten)]
    id: UploadId,
    /// `None` if this scheduler does not have it.
    bytes: Option<u64>,
}

struct StoredFile {
    path: PathBuf,
    bytes: u64,
    used: SystemTime,
    is_in_use: bool,
}

impl Uploads {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            in_use: Mutex::default(),
            writing: Default::default(),
        }
    }

    pub(crate) fn path(&self, id: &UploadId) -> PathBuf {
        let hash = hex(&Sha256::digest(format!("{}\n{}", id.checksum, id.role)));
        self.directory.join(format!("{}-{hash}", team_prefix(id)))
    }

    /// The size of a complete archive.
    pub(crate) fn size(&self, id: &UploadId) -> Option<u64> {
        self.path(id).metadata().ok().map(|metadata| metadata.len())
    }

    /// Sets the archives that must not be deleted.
    pub(crate) fn set_in_use(&self, ids: BTreeSet<UploadId>) {
        *self.in_use.lock() = ids;
    }

    fn list(&self) -> Vec<UploadStatus> {
        let ids = self.in_use.lock().clone().into_iter();
        ids.map(|id| UploadStatus {
            bytes: self.size(&id),
            id,
        })
        .collect()
    }

    fn read_chunk(&self, id: &UploadId, offset: u64) -> io::Result<Vec<u8>> {
        let (mut file, mut chunk) = (File::open(self.path(id))?, Vec::new());
        file.seek(io::SeekFrom::Start(offset))?;
        file.take(UploadId::CHUNK_BYTES).read_to_end(&mut chunk)?;
        Ok(chunk)
    }

    /// Adds a chunk to an archive of `length` bytes, if `offset` is its current end. Returns the number of stored bytes.
    fn append(&self, id: &UploadId, offset: u64, length: u64, chunk: &[u8]) -> Result<u64, RequestError> {
        id.validate()?;
        if length > BYTES_MAX || offset.saturating_add(chunk.len() as u64) > length {
            let accepted = format!("the size of the whole archive, up to {}", format_bytes(BYTES_MAX));
            return Err(Rejection::new("length", format!("is {length}"), accepted).into());
        }
        let lock = usize::from_str_radix(&team_prefix(id)[..1], 16).unwrap_or_default();
        let _writing = self.writing[lock].lock();
        let failed = |error: io::Error| {
            RequestError::unavailable(format!(
                "the scheduler failed to store the upload in {}, which is below its --work-dir: {error}",
                self.directory.display()
            ))
        };
        let (path, part) = (self.path(id), self.path(id).with_extension("part"));
        if let Some(bytes) = self.size(id) {
            return touch(&path).map(|()| bytes).map_err(failed);
        }
        // A `.part` file of `length` bytes or more comes from a sender that declared another length, so start again.
        let stored = part.metadata().map_or(0, |metadata| metadata.len());
        let stored = if stored < length { stored } else { 0 };
        if offset != stored {
            return Ok(stored);
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.directory);
        created.map_err(failed)?;
        if !self.make_room(id, length).map_err(failed)? {
            let accepted = format!(
                "up to {} of uploads in the unfinished runs and schedules of a top-level role",
                format_bytes(TEAM_BYTES_MAX)
            );
            return Err(Rejection::new("upload", "does not fit", accepted).into());
        }
        let file = self.write_part(&part, offset, chunk).map_err(failed)?;
        let stored = offset + chunk.len() as u64;
        if stored == length {
            if checksum_of(&part).map_err(failed)? != id.checksum {
                fs::remove_file(&part).map_err(failed)?;
                return Err(
                    Rejection::new("upload", "does not match its checksum", "the SHA-256 of the archive").into(),
                );
            }
            let synced = file.sync_all().and_then(|()| fs::rename(&part, &path));
            let synced = synced.and_then(|()| File::open(&self.directory)?.sync_all());
            synced.map_err(failed)?;
        }
        Ok(stored)
    }

    /// Writes a chunk, and evicts unused files of any team while the disk is full. A part that cannot grow is deleted.
    fn write_part(&self, part: &Path, offset: u64, chunk: &[u8]) -> io::Result<File> {
        let mut options = File::options();
        options
            .write(true)
            .create(offset == 0)
            .truncate(offset == 0)
            .mode(0o600);
        loop {
            let written = options
                .open(part)
                .and_then(|file| file.write_all_at(chunk, offset).map(|()| file));
            let Err(error) = &written else { return written };
            let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            if !is_full || self.evict_oldest(part).is_none() {
                let _ = fs::remove_file(part);
                return written;
            }
        }
    }

    /// Deletes the least recently used file that nothing needs. Returns `None` if that is not possible.
    fn evict_oldest(&self, own_part: &Path) -> Option<()> {
        let is_new = |file: &StoredFile| file.used.elapsed().is_ok_and(|age| age < EVICTION_AGE);
        let mut files = self.files("").ok()?;
        files.retain(|file| !file.is_in_use && !is_new(file) && file.path != own_part);
        fs::remove_file(&files.iter().min_by_key(|file| file.used)?.path).ok()
    }

    /// Deletes a team's least recently used files until an archive fits. Returns false if it cannot.
    fn make_room(&self, id: &UploadId, length: u64) -> io::Result<bool> {
        let counted = |bytes: u64| bytes.max(UploadId::CHUNK_BYTES);
        let mut files = self.files(&team_prefix(id))?;
        let own_part = self.path(id).with_extension("part");
        files.retain(|file| file.path != own_part);
        files.sort_by_key(|file| (!file.is_in_use, std::cmp::Reverse(file.used)));
        let mut total = counted(length);
        for file in files {
            total += counted(file.bytes);
            if total > TEAM_BYTES_MAX {
                if file.is_in_use {
                    return Ok(false);
                }
                fs::remove_file(file.path)?;
            }
        }
        Ok(true)
    }

    /// Deletes expired files, and records the use of the others.
    fn prune(&self, now: SystemTime) -> io::Result<()> {
        let _writing = self.writing.each_ref().map(Mutex::lock);
        for file in self.files("")? {
            if file.is_in_use {
                touch(&file.path)?;
            } else if file.used + RETENTION < now {
                fs::remove_file(file.path)?;
            }
        }
        Ok(())
    }

    fn files(&self, prefix: &str) -> io::Result<Vec<StoredFile>> {
        let in_use = self.in_use.lock().clone();
        let in_use: BTreeSet<PathBuf> = in_use.iter().map(|id| self.path(id)).collect();
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                let (path, metadata) = (entry.path(), entry.metadata()?);
                files.push(StoredFile {
                    is_in_use: in_use.contains(&path),
                    path,
                    bytes: metadata.len(),
                    used: metadata.modified()?,
                });
            }
        }
        Ok(files)
    }
}

fn team_prefix(id: &UploadId) -> String {
    hex(&Sha256::digest(proffer_proto::roles::team(&id.role))[..16])
}

fn touch(path: &Path) -> io::Result<()> {
    File::open(path)?.set_modified(SystemTime::now())
}

fn checksum_of(path: &Path) -> io::Result<String> {
    let (mut file, mut hasher, mut buffer) = (File::open(path)?, Sha256::new(), vec![0; 128 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(format!("sha256:{}", hex(&hasher.finalize()))),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// Runs a method off the scheduler's only async thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = tokio::task::spawn_blocking(work).await;
    result.expect("the task is never aborted, and a panic in it is a bug")
}
