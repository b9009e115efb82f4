//! The snapshot store: reads, writes and garbage-collects snapshots in a directory or a bucket. An *attempt* is one run
//! of a job, an *epoch* is the interval between two snapshots, and a *part* is the state of one operator, source or
//! sink.
//!
//! ```text
//! <store>/<job id>/attempt-<n>/
//!     <epoch>-<worker>            the parts of one worker and epoch
//!     <epoch>-<worker>-<number>   a piece of a large state
//!     <epoch>.json                the manifest of an epoch
//!     committed                   the commit record: which snapshot the attempt has committed last
//!     published                   the publication record: which output its sinks have committed
//! ```

use std::fmt;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{GetOptions, GetResultPayload, ObjectStore, ObjectStoreExt as _, PutPayload, WriteMultipart};
use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;

use super::location::StoreLocation;
use super::manifest::{Manifest, PartLocation, Report, attempt_of};
use super::publication::Publication;
use super::{Download, Restore, WrittenEpoch, chain, checksum, manifest_file, permissions};
use crate::expr::compat::PlanVersion;
use crate::modes::PRIVATE;

/// A failure to read or write snapshots.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The location has an invalid syntax.
    #[error("invalid snapshot store {place:?}: expected {accepted}", accepted = StoreLocation::ACCEPTED)]
    Place {
        /// The location as given.
        place: String,
    },
    /// The directory cannot be used.
    #[error("failed to access snapshot directory {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The async runtime failed to start.
    #[error("failed to start the I/O runtime of the snapshot store")]
    Runtime(#[source] std::io::Error),
    /// An operation on an object failed.
    #[error("failed to {what} {path}")]
    Object {
        /// The operation.
        what: &'static str,
        /// The object.
        path: String,
        /// The cause.
        source: object_store::Error,
    },
    /// An object is corrupt, or has an unsupported format.
    #[error("snapshot object {path} is invalid: {why}")]
    Broken {
        /// The object.
        path: String,
        /// The reason.
        why: String,
    },
}

impl StoreError {
    /// Returns true if the store responded that the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self,
            StoreError::Object {
                source: object_store::Error::NotFound { .. },
                ..
            }
        )
    }
}

/// A snapshot store for any number of jobs. Its methods block.
pub struct Store {
    runtime: Runtime,
    objects: Arc<dyn ObjectStore>,
    /// The root directory of a local store. `None` for a bucket, where large objects use multipart uploads.
    directory: Option<PathBuf>,
}

/// S3 multipart uploads: the minimum chunk size, the concurrent chunks, and S3's limit on the number of chunks.
const MULTIPART_CHUNK_BYTES: usize = 16 << 20;
const MULTIPART_CHUNKS_IN_FLIGHT: usize = 4;
const MULTIPART_CHUNKS_MAX: usize = 10_000;

const COMMIT_RECORD: &str = "committed";
const PUBLICATION_RECORD: &str = "published";

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.objects).finish()
    }
}

impl Store {
    /// Opens the store at a [`StoreLocation`].
    pub fn open(location: &str) -> Result<Store, StoreError> {
        let location: StoreLocation = location.parse()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Store {
            runtime: runtime.map_err(StoreError::Runtime)?,
            objects: location.open()?,
            directory: match location {
                StoreLocation::Directory(path) => Some(path),
                StoreLocation::Bucket { .. } => None,
            },
        })
    }

    /// Makes the existing snapshots of a job private to their Unix user. New snapshots are always private.
    ///
    /// # Errors
    /// If the job's directory belongs to another user, or cannot be read.
    pub fn protect(&self, job: &str) -> Result<(), StoreError> {
        let Some(store) = &self.directory else { return Ok(()) };
        let path = local_path(store, job);
        permissions::protect(&path).map_err(|source| StoreError::Directory { path, source })
    }

    /// Writes a worker's new parts for an epoch. Idempotent.
    ///
    /// # Errors
    /// If the write fails. No manifest refers to partially written data.
    pub fn write(&self, job: &str, attempt: u64, worker: usize, written: &WrittenEpoch) -> Result<Report, StoreError> {
        let path = parts_path(job, attempt, written.epoch, worker);
        let (mut offset, mut parts) = (0, Vec::new());
        let mut payload = Vec::new();
        for part in &written.parts {
            if let Some(inherited) = chain::inherited(part) {
                parts.extend(inherited);
                continue;
            }
            payload.push(part.bytes.clone());
            let length = part.bytes.len() as u64;
            parts.push(PartLocation {
                participant: part.participant.clone(),
                worker,
                epoch: written.epoch,
                base: part.base,
                groups: part.groups,
                path: path.clone(),
                offset,
                length,
            });
            offset += length;
        }
        if !payload.is_empty() {
            self.put(&path, payload.into_iter().collect())?;
        }
        Ok(Report {
            worker,
            epoch: written.epoch,
            parts,
        })
    }

    /// Like [`Store::write_versioned`], for planner version 1.
    pub fn write_manifest(&self, manifest: &Manifest) -> Result<String, StoreError> {
        self.write_versioned(manifest, PlanVersion::V1)
    }

    /// Writes a manifest with the planner version of its state. Returns its path.
    pub fn write_versioned(&self, manifest: &Manifest, version: PlanVersion) -> Result<String, StoreError> {
        let path = manifest.path();
        self.put(&path, manifest_file::encode(manifest, version).into())?;
        Ok(path)
    }

    /// Reads a manifest.
    pub fn read_manifest(&self, path: &str) -> Result<Manifest, StoreError> {
        self.read_versioned(path).map(|(manifest, _)| manifest)
    }

    /// Reads a manifest with the planner version of its state.
    pub fn read_versioned(&self, path: &str) -> Result<(Manifest, PlanVersion), StoreError> {
        manifest_file::decode(&self.get(&Path::from(path))?).map_err(|why| StoreError::Broken {
            path: path.to_owned(),
            why,
        })
    }

    /// Downloads a worker's share of a snapshot.
    pub fn restore(&self, manifest: &Manifest, index: usize, peers: usize) -> Result<Restore, StoreError> {
        self.download(&mut Download::new(manifest, index, peers), |_| {})
    }

    /// Continues a download to its end. `on_progress` is called whenever bytes have arrived.
    ///
    /// # Errors
    /// If an object cannot be read. The next call resumes the download.
    pub fn download(
        &self,
        download: &mut Download,
        mut on_progress: impl FnMut(&Download),
    ) -> Result<Restore, StoreError> {
        while let Some((path, range)) = download.next()? {
            let (before, wanted) = (download.progress().0, range.end - range.start);
            let read = async {
                let options = GetOptions::new().with_range(Some(range));
                let object = self.objects.get_opts(&Path::from(&*path), options).await?;
                let mut chunks = match object.payload {
                    GetResultPayload::File(file, _) => stream::iter([read_range(file, object.range)]).boxed(),
                    GetResultPayload::Stream(chunks) => chunks,
                };
                while let Some(chunk) = chunks.try_next().await? {
                    download.receive(&chunk);
                    on_progress(download);
                }
                Ok(())
            };
            self.runtime
                .block_on(read)
                .map_err(|source| object_error("read", &path, source))?;
            if download.progress().0 - before != wanted {
                let why = "the object is shorter than the length in its manifest".to_owned();
                return Err(StoreError::Broken { path, why });
            }
        }
        Ok(download.finish())
    }

    /// Replaces the commit record of an attempt. A JSON object gets a checksum.
    pub fn write_commit_record(&self, job: &str, attempt: u64, record: Vec<u8>) -> Result<(), StoreError> {
        self.put(
            &format!("{job}/attempt-{attempt}/{COMMIT_RECORD}"),
            checksum::add(record).into(),
        )
    }

    /// Returns the highest attempt that has written anything, or 0, and the commit record of the highest attempt that
    /// has one.
    ///
    /// # Errors
    /// If listing fails, or the record is unreadable or invalid.
    pub fn read_commit_record<T: DeserializeOwned>(&self, job: &str) -> Result<(u64, Option<T>), StoreError> {
        let objects = self.list(job)?;
        let attempt = |path: &&Path| attempt_of(path.as_ref());
        let highest = objects.iter().filter_map(|path| attempt(&path)).max().unwrap_or(0);
        let records = objects.iter().filter(|path| path.filename() == Some(COMMIT_RECORD));
        let Some(path) = records.max_by_key(attempt) else {
            return Ok((highest, None));
        };
        let broken = |why| StoreError::Broken {
            path: path.to_string(),
            why,
        };
        let json = checksum::verify(&self.get(path)?).map_err(broken)?;
        let record = serde_json::from_slice(&json).map_err(|error| broken(error.to_string()))?;
        Ok((highest, Some(record)))
    }

    /// Returns the publication record that covers a snapshot. A corrupt one counts as missing, which repeats commits.
    pub(crate) fn read_publication(&self, manifest: &Manifest) -> Result<Option<Publication>, StoreError> {
        let json = match self.get(&Path::from(publication_path(&manifest.job, manifest.attempt))) {
            Err(error) if error.is_not_found() => return Ok(None),
            bytes => checksum::verify(&bytes?).unwrap_or_default(),
        };
        let publication = serde_json::from_slice::<Publication>(&json).ok();
        Ok(publication.filter(|publication| manifest.epoch <= publication.epoch))
    }

    pub(crate) fn write_publication(
        &self,
        job: &str,
        attempt: u64,
        publication: &Publication,
    ) -> Result<(), StoreError> {
        let json = serde_json::to_vec(publication).expect("a publication record is serializable");
        self.put(&publication_path(job, attempt), checksum::add(json).into())
    }

    /// Garbage-collects a job's objects that are older than `manifest`, unless `manifest` or one of `kept` refers to
    /// them. Returns the number of removed objects.
    pub fn sweep(&self, manifest: &Manifest, kept: &[Manifest]) -> Result<usize, StoreError> {
        self.sweep_from(0, manifest, kept)
    }

    /// Like [`Self::sweep`], but leaves all objects of the attempts before `first_attempt`.
    pub fn sweep_from(&self, first_attempt: u64, manifest: &Manifest, kept: &[Manifest]) -> Result<usize, StoreError> {
        let publications = kept.iter().map(|kept| publication_path(&kept.job, kept.attempt));
        let paths: Vec<String> = kept.iter().map(Manifest::path).chain(publications).collect();
        let mut needed = manifest.objects();
        needed.extend(kept.iter().flat_map(Manifest::objects));
        needed.extend(paths.iter().map(String::as_str));
        // Never remove newer objects: this process may have been paused while the job went on.
        let is_older = |path: &str| {
            let rest = path.strip_prefix(&*manifest.job)?.strip_prefix("/attempt-")?;
            let (attempt, name) = rest.split_once('/')?;
            let epoch = match name {
                COMMIT_RECORD | PUBLICATION_RECORD => u64::MAX,
                _ => name.split(['-', '.']).next()?.parse().ok()?,
            };
            let attempt: u64 = attempt.parse().ok()?;
            Some(attempt >= first_attempt && (attempt, epoch) < (manifest.attempt, manifest.epoch))
        };
        self.remove(&manifest.job, |path| {
            is_older(path) == Some(true) && !needed.contains(path)
        })
    }

    /// Removes all objects of a job, including savepoints. Returns their number.
    pub fn clear(&self, job: &str) -> Result<usize, StoreError> {
        self.remove(job, |_| true)
    }

    fn get(&self, object: &Path) -> Result<Bytes, StoreError> {
        let read = self
            .runtime
            .block_on(async { self.objects.get(object).await?.bytes().await });
        read.map_err(|source| object_error("read", object.as_ref(), source))
    }

    fn list(&self, job: &str) -> Result<Vec<Path>, StoreError> {
        let listed = self
            .objects
            .list(Some(&Path::from(job)))
            .map_ok(|object| object.location);
        self.runtime
            .block_on(listed.try_collect())
            .map_err(|source| object_error("list", job, source))
    }

    fn remove(&self, job: &str, is_unneeded: impl Fn(&str) -> bool) -> Result<usize, StoreError> {
        let unneeded: Vec<_> = self
            .list(job)?
            .into_iter()
            .filter(|path| is_unneeded(path.as_ref()))
            .map(Ok)
            .collect();
        let count = unneeded.len();
        let removed = self.objects.delete_stream(stream::iter(unneeded).boxed());
        let failures = removed.filter_map(async |removed| match removed {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => None,
            Err(source) => Some(source),
        });
        let errors: Vec<_> = self.runtime.block_on(failures.collect());
        match errors.into_iter().next() {
            None => Ok(count),
            Some(source) => Err(object_error("remove the objects of", job, source)),
        }
    }

    pub(super) fn put(&self, path: &str, bytes: PutPayload) -> Result<(), StoreError> {
        let Some(store) = &self.directory else {
            return self.put_object(path, bytes);
        };
        let file = local_path(store, path);
        let parent = file.parent().unwrap_or(store);
        let directory_error = |source| StoreError::Directory {
            path: parent.to_owned(),
            source,
        };
        // Make the directory private first, because the file is created with the umask's mode.
        permissions::create_private(parent).map_err(directory_error)?;
        self.put_object(path, bytes)?;
        PRIVATE.apply(&file).map_err(directory_error)
    }

    fn put_object(&self, path: &str, bytes: PutPayload) -> Result<(), StoreError> {
        let object = Path::from(path);
        let put = async {
            if self.directory.is_some() || bytes.content_length() <= MULTIPART_CHUNK_BYTES {
                return self.objects.put(&object, bytes).await;
            }
            let upload = self.objects.put_multipart(&object).await?;
            let part_bytes = MULTIPART_CHUNK_BYTES.max(bytes.content_length().div_ceil(MULTIPART_CHUNKS_MAX));
            let mut upload = WriteMultipart::new_with_chunk_size(upload, part_bytes);
            for bytes in bytes {
                for piece in (0..bytes.len()).step_by(MULTIPART_CHUNK_BYTES) {
                    if let Err(error) = upload.wait_for_capacity(MULTIPART_CHUNKS_IN_FLIGHT).await {
                        // Parts of an abandoned upload would be billed until they are deleted.
                        let _ = upload.abort().await;
                        return Err(error);
                    }
                    upload.put(bytes.slice(piece..bytes.len().min(piece + MULTIPART_CHUNK_BYTES)));
                }
            }
            upload.finish().await
        };
        let result = self.runtime.block_on(put);
        result.map(drop).map_err(|source| object_error("write", path, source))
    }
}

/// Reads on the calling thread. mimalloc would keep up to 100 freed buffers that another thread has allocated.
fn read_range(mut file: File, range: Range<u64>) -> object_store::Result<Bytes> {
    let length = range.end - range.start;
    let mut bytes = Vec::with_capacity(length as usize);
    file.seek(SeekFrom::Start(range.start))
        .and_then(|_| file.take(length).read_to_end(&mut bytes))
        .map_err(|error| object_store::Error::Generic {
            store: "directory",
            source: error.into(),
        })?;
    Ok(bytes.into())
}

/// The path of the object with a worker's parts for an epoch.
pub(super) fn parts_path(job: &str, attempt: u64, epoch: u64, worker: usize) -> String {
    format!("{job}/attempt-{attempt}/{epoch}-{worker}")
}

fn publication_path(job: &str, attempt: u64) -> String {
    format!("{job}/attempt-{attempt}/{PUBLICATION_RECORD}")
}

/// The path of an object in a directory store, with the same percent-encoding.
fn local_path(store: &std::path::Path, object: &str) -> PathBuf {
    store.join(Path::from(object).to_string())
}

fn object_error(what: &'static str, path: &str, source: object_store::Error) -> StoreError {
    StoreError::Object {
        what,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataflow::WrittenPart;
    use crate::key;
    use crate::state::manifest::SnapshotCollector;

    fn written(epoch: u64, base: bool, group: u16) -> WrittenEpoch {
        let mut writer = crate::state::Writer::new(base, epoch, 0..key::KEY_GROUPS);
        writer.block(group, |bytes| bytes.push(epoch as u8));
        let (bytes, groups) = writer.finish();
        let participant = "count".to_owned();
        WrittenEpoch {
            epoch,
            parts: vec![WrittenPart {
                participant,
                base,
                groups,
                bytes: bytes.into(),
            }],
        }
    }

    #[test]
    fn another_number_of_workers_reads_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let mut gathering = SnapshotCollector::new("job", 1, 2, 0);
        let mut manifest = None;
        for epoch in 1..=2 {
            for (worker, group) in [(0, 10), (1, 4_000)] {
                let report = store
                    .write("job", 1, worker, &written(epoch, epoch == 1, group))
                    .unwrap();
                manifest = gathering.report(report).or(manifest);
            }
        }
        let path = store.write_manifest(&manifest.unwrap()).unwrap();
        let manifest = store.read_manifest(&path).unwrap();
        assert_eq!(manifest.epoch, 2);
        assert_eq!(store.restore(&manifest, 0, 1).unwrap().count("count"), 4);
        assert_eq!(store.restore(&manifest, 0, 4).unwrap().count("count"), 2);
        assert_eq!(store.restore(&manifest, 1, 4).unwrap().count("count"), 0);
    }

    #[test]
    fn snapshots_are_private_and_older_ones_become_so() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let set = |path: &str, mode| {
            std::fs::set_permissions(dir.path().join(path), std::fs::Permissions::from_mode(mode)).unwrap()
        };
        let mode = |path: &str| dir.path().join(path).metadata().unwrap().permissions().mode() & 0o7777;
        set("", 0o1777);
        let store = Store::open(dir.path().join("store").to_str().unwrap()).unwrap();
        store.protect("job").unwrap();
        store.write("job", 1, 0, &written(1, true, 1)).unwrap();
        let paths = ["store/job", "store/job/attempt-1", "store/job/attempt-1/1-0"];
        assert_eq!((mode("store"), paths.map(mode)), (0o1733, [0o700, 0o700, 0o600]));
        for path in paths {
            set(path, 0o755);
        }
        store.protect("job").unwrap();
        assert_eq!(paths.map(mode), [0o700, 0o700, 0o600]);
        // A name with characters that object paths escape.
        store.write("zählen #1", 1, 0, &written(1, true, 1)).unwrap();
        assert_eq!(dir.path().join("store").read_dir().unwrap().count(), 2);
    }

    #[test]
    fn every_flipped_bit_of_a_commit_record_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let record = serde_json::json!({"began": 12, "current": {"attempt": 2, "epoch": 40}});
        store.write_commit_record("job", 2, record.to_string().into()).unwrap();
        let path = dir.path().join("job/attempt-2/committed");
        let bytes = std::fs::read(&path).unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            store.read_commit_record::<serde_json::Value>("job")
        };
        // Earlier releases wrote no checksum.
        for intact in [&bytes, record.to_string().as_bytes()] {
            assert_eq!(read(intact).unwrap(), (2, Some(record.clone())));
        }
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(read(&damaged), Err(StoreError::Broken { .. })), "bit {bit}");
        }
    }

    #[test]
    fn a_sweep_removes_only_old_unreferenced_objects() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let write = |job, attempt, epoch| store.write(job, attempt, 0, &written(epoch, true, 1)).unwrap();
        let manifest = |attempt, epoch| {
            let report = write("job", attempt, epoch);
            SnapshotCollector::new("job", attempt, 1, 0).report(report).unwrap()
        };
        let savepoint = manifest(1, 9);
        store.write_manifest(&savepoint).unwrap();
        write("job", 1, 10);
        write("job", 2, 1);
        let current = manifest(2, 2);
        store.write_manifest(&current).unwrap();
        write("job", 2, 3);
        write("job", 3, 1);
        write("other", 1, 1);
        assert_eq!(store.sweep(&current, std::slice::from_ref(&savepoint)).unwrap(), 2);
        assert_eq!(store.read_manifest(&savepoint.path()).unwrap(), savepoint);
        for manifest in [&savepoint, &current] {
            assert_eq!(store.restore(manifest, 0, 1).unwrap().count("count"), 1);
        }
        assert_eq!(store.sweep(&current, &[]).unwrap(), 2);
        assert_eq!(store.clear("job").unwrap(), 4);
        assert_eq!(store.clear("job").unwrap(), 0);
    }
}
