//! Writing and deleting of backups.

use std::io;
use std::time::{Duration, Instant};

use proffer_packages::backup::{MANIFEST_FILE, Manifest, SavedFile};

use super::location::Location;
use super::store::Upload;
use super::{Checksum, MANIFEST_BYTES_MAX};
use crate::exit::Failure;

/// The file that tells an unfinished backup of this command from one that somebody is copying.
const MARKER: &str = ".incomplete";
/// A writer renews the marker at this interval.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A backup without a manifest yet.
pub(crate) struct Draft<'a> {
    location: &'a Location,
    id: String,
    files: Vec<SavedFile>,
    renewed: Instant,
}

pub(crate) struct FileWriter<'a, 'b> {
    draft: &'b mut Draft<'a>,
    name: String,
    upload: Box<dyn Upload>,
    checksum: Checksum,
}

impl<'a> Draft<'a> {
    /// Creates the backup's directory, which also shows that the location is writable.
    pub(crate) async fn begin(location: &'a Location, id: &str) -> Result<Self, Failure> {
        mark(location, id).await?;
        Ok(Self {
            location,
            id: id.to_owned(),
            files: Vec::new(),
            renewed: Instant::now(),
        })
    }

    pub(crate) fn files(&self) -> &[SavedFile] {
        &self.files
    }

    pub(crate) async fn create(&mut self, name: String) -> Result<FileWriter<'a, '_>, Failure> {
        if self.files.iter().any(|file| file.name.eq_ignore_ascii_case(&name)) {
            let text = format!("{name} is saved twice; the name of a file for several instances needs {{index}}");
            return Err(Failure::rejected(text));
        }
        let upload = self.location.store.create(&self.id, &name).await;
        Ok(FileWriter {
            upload: upload.map_err(|error| self.failure(&name, &error))?,
            draft: self,
            name,
            checksum: Checksum::new(),
        })
    }

    /// Completes the backup.
    pub(crate) async fn commit(&self, manifest: &Manifest) -> Result<(), Failure> {
        let (location, id) = (self.location, &self.id);
        let entries = location.store.list(id).await;
        let entries = entries.map_err(|error| location.failure("list", id, &error))?;
        let is_stored = |file: &&SavedFile| {
            let mut entries = entries.iter();
            entries.any(|entry| entry.name == file.name && entry.bytes == file.bytes)
        };
        if let Some(file) = self.files.iter().find(|file| !is_stored(file)) {
            let text = format!("{} was removed from {location} during the backup", file.name);
            return Err(Failure::failed(text));
        }
        let json = serde_json::to_vec_pretty(manifest).map_err(anyhow::Error::from)?;
        if json.len() > MANIFEST_BYTES_MAX {
            return Err(Failure::failed(format!(
                "the manifest exceeds {MANIFEST_BYTES_MAX} bytes"
            )));
        }
        let written = location.store.put(id, MANIFEST_FILE, json).await;
        written.map_err(|error| self.failure(MANIFEST_FILE, &error))?;
        // Beside a manifest, the marker has no effect.
        let _ = location.store.delete(id, MARKER).await;
        Ok(())
    }

    pub(crate) async fn discard(self) -> Result<(), Failure> {
        delete_files(self.location, &self.id).await
    }

    fn failure(&self, name: &str, error: &io::Error) -> Failure {
        let failure = self.location.failure("write", &format!("{}/{name}", self.id), error);
        Failure::failed(failure)
    }
}

impl FileWriter<'_, '_> {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if self.draft.renewed.elapsed() > RENEWAL_INTERVAL {
            mark(self.draft.location, &self.draft.id).await?;
            self.draft.renewed = Instant::now();
        }
        self.checksum.update(bytes);
        let written = self.upload.write(bytes).await;
        written.map_err(|error| self.draft.failure(&self.name, &error))
    }

    pub(crate) async fn finish(&mut self) -> Result<(), Failure> {
        let finished = self.upload.finish().await;
        finished.map_err(|error| self.draft.failure(&self.name, &error))?;
        self.draft.files.push(self.checksum.describe(&self.name));
        Ok(())
    }

    pub(crate) async fn abort(mut self) {
        if let Err(error) = self.upload.abort().await {
            eprintln!("warning: failed to abort the upload of {}: {error}", self.name);
        }
    }
}

/// Deletes a complete backup. If that is interrupted, [`delete_abandoned`] finishes it.
pub(crate) async fn delete(location: &Location, id: &str) -> Result<(), Failure> {
    mark(location, id).await?;
    delete_files(location, id).await
}

/// Deletes a backup without a manifest if its writer has stopped long ago. Returns true if it did.
pub(crate) async fn delete_abandoned(location: &Location, id: &str) -> Result<bool, Failure> {
    let entries = match location.store.list(id).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        listed => listed.map_err(|error| location.failure("list", id, &error))?,
    };
    let has = |name| entries.iter().any(|entry| entry.name == name);
    let mut ages = entries.iter().map(|entry| entry.modified.elapsed().unwrap_or_default());
    let is_abandoned = has(MARKER) && !has(MANIFEST_FILE) && ages.all(|age| age > ABANDONED_AFTER);
    if is_abandoned {
        delete_files(location, id).await?;
    }
    Ok(is_abandoned)
}

async fn mark(location: &Location, id: &str) -> Result<(), Failure> {
    let written = location.store.put(id, MARKER, b"\n".into()).await;
    written.map_err(|error| Failure::failed(location.failure("write", id, &error)))
}

/// Deletes the manifest first and the marker last.
async fn delete_files(location: &Location, id: &str) -> Result<(), Failure> {
    let delete = async {
        let mut entries = location.store.list(id).await?;
        entries.sort_by_key(|entry| (entry.name != MANIFEST_FILE, entry.name == MARKER));
        for entry in entries {
            location.store.delete(id, &entry.name).await?;
        }
        Ok(())
    };
    match delete.await {
        Err::<(), io::Error>(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(location.failure("delete", id, &error))
        }
        _ => Ok(()),
    }
}
