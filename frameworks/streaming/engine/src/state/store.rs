//! How snapshots are kept in a [`Place`].
//!
//! ```text
//! <store>/<job id>/attempt-<n>/<epoch>-<worker>   the parts of one worker and epoch
//! <store>/<job id>/attempt-<n>/<epoch>.json       the manifest of an epoch
//! ```

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload, WriteMultipart};
use tokio::runtime::Runtime;

use super::manifest::{Manifest, PartPlace, Report};
use super::place::Place;
use super::{Restore, WrittenEpoch, concerns, directory, manifest_file};
use crate::expr::accepted::PlannerVersion;
use crate::key;
use crate::modes::PRIVATE;

/// Why snapshots could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The place is none that is known.
    #[error("{place:?} is no place for snapshots; accepted: {accepted}", accepted = Place::ACCEPTED)]
    Place {
        /// What was given.
        place: String,
    },
    /// The directory cannot be used.
    #[error("cannot use the directory {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Nothing can wait for the store.
    #[error("cannot start what waits for the store")]
    Runtime(#[source] std::io::Error),
    /// The store refused.
    #[error("cannot {what} {path}")]
    Object {
        /// What was tried.
        what: &'static str,
        /// The object.
        path: String,
        /// Why it failed.
        source: object_store::Error,
    },
    /// The object is not what was written.
    #[error("{path} is not what was written: {why}")]
    Broken {
        /// The object.
        path: String,
        /// What is wrong with it.
        why: String,
    },
}

/// The snapshots of jobs. Its methods block.
pub struct Store {
    runtime: Runtime,
    objects: Arc<dyn ObjectStore>,
    /// `None` for a bucket, to which large objects are sent in parts.
    directory: Option<PathBuf>,
}

/// How large a part is of an object that is sent in parts, and how many are under way at a time.
const PART_BYTES: usize = 16 << 20;
const PARTS_AT_ONCE: usize = 4;

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.objects).finish()
    }
}

impl Store {
    /// Opens the store at a [`Place`].
    ///
    /// # Errors
    /// It is no place for snapshots, or cannot be used.
    pub fn open(place: &str) -> Result<Store, StoreError> {
        let place: Place = place.parse()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Store {
            runtime: runtime.map_err(StoreError::Runtime)?,
            objects: place.open()?,
            directory: match place {
                Place::Directory(path) => Some(path),
                Place::Bucket { .. } => None,
            },
        })
    }

    /// Makes the existing snapshots of a job private to their Unix user. New ones always are.
    ///
    /// # Errors
    /// Their directory belongs to another user, or cannot be read.
    pub fn protect(&self, job: &str) -> Result<(), StoreError> {
        let Some(store) = &self.directory else { return Ok(()) };
        let path = local_path(store, job);
        directory::protect(&path).map_err(|source| StoreError::Directory { path, source })
    }

    /// Writes what is new of an epoch on a worker. May be repeated.
    ///
    /// # Errors
    /// It could not be written; nothing refers to what was.
    pub fn write(&self, job: &str, attempt: u64, worker: usize, written: &WrittenEpoch) -> Result<Report, StoreError> {
        let path = format!("{job}/attempt-{attempt}/{}-{worker}", written.epoch);
        let (mut offset, mut parts) = (0, Vec::new());
        for part in &written.parts {
            let length = part.bytes.len() as u64;
            parts.push(PartPlace {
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
        if !parts.is_empty() {
            self.put(&path, written.parts.iter().map(|part| part.bytes.clone()).collect())?;
        }
        Ok(Report {
            worker,
            epoch: written.epoch,
            parts,
        })
    }

    /// As [`Store::write_snapshot`], for planner version 1.
    ///
    /// # Errors
    /// It could not be written.
    pub fn write_manifest(&self, manifest: &Manifest) -> Result<String, StoreError> {
        self.write_snapshot(manifest, PlannerVersion::V1)
    }

    /// Writes a manifest with the planner version of its state. Returns its path.
    ///
    /// # Errors
    /// It could not be written.
    pub fn write_snapshot(&self, manifest: &Manifest, version: PlannerVersion) -> Result<String, StoreError> {
        let path = manifest.path();
        self.put(&path, manifest_file::encode(manifest, version).into())?;
        Ok(path)
    }

    /// Reads a manifest.
    ///
    /// # Errors
    /// It could not be read, or is invalid.
    pub fn read_manifest(&self, path: &str) -> Result<Manifest, StoreError> {
        self.read_snapshot(path).map(|(manifest, _)| manifest)
    }

    /// Reads a manifest with the planner version of its state.
    ///
    /// # Errors
    /// It could not be read, or is invalid.
    pub fn read_snapshot(&self, path: &str) -> Result<(Manifest, PlannerVersion), StoreError> {
        let object = Path::from(path);
        let bytes = self
            .runtime
            .block_on(async { self.objects.get(&object).await?.bytes().await })
            .map_err(|source| failed("read", path, source))?;
        manifest_file::decode(&bytes).map_err(|why| StoreError::Broken {
            path: path.to_owned(),
            why,
        })
    }

    /// Reads what a worker needs of a snapshot.
    ///
    /// # Errors
    /// An object of it could not be read.
    pub fn restore(&self, manifest: &Manifest, index: usize, peers: usize) -> Result<Restore, StoreError> {
        let owned = key::owned(index, peers);
        let mut restore = match manifest.epoch {
            u64::MAX => Restore::finished(owned.clone()),
            epoch => Restore::new(epoch, owned.clone()),
        };
        for part in &manifest.parts {
            if concerns(part.groups, &owned) {
                let object = Path::from(&*part.path);
                let bytes = self
                    .runtime
                    .block_on(self.objects.get_range(&object, part.offset..part.offset + part.length))
                    .map_err(|source| failed("read", &part.path, source))?;
                restore.add(&part.participant, part.base, bytes.to_vec());
            }
        }
        Ok(restore)
    }

    /// Removes all objects of a job but those of a manifest, of the newer epochs of its attempt, of later attempts, and of the
    /// manifests that are kept. Returns how many there were.
    ///
    /// # Errors
    /// They could not be listed or removed.
    pub fn sweep(&self, manifest: &Manifest, kept: &[Manifest]) -> Result<usize, StoreError> {
        let paths: Vec<String> = kept.iter().map(Manifest::path).collect();
        let mut needed = manifest.objects();
        needed.extend(kept.iter().flat_map(Manifest::objects));
        needed.extend(paths.iter().map(String::as_str));
        // Who sweeps may have been stopped for long, and the job gone on without it.
        let may_go = |path: &str| {
            let rest = path.strip_prefix(&*manifest.job)?.strip_prefix("/attempt-")?;
            let (attempt, name) = rest.split_once('/')?;
            let epoch = name.split(['-', '.']).next()?.parse::<u64>().ok()?;
            Some((attempt.parse::<u64>().ok()?, epoch) < (manifest.attempt, manifest.epoch))
        };
        self.remove(&manifest.job, |path| {
            may_go(path) == Some(true) && !needed.contains(path)
        })
    }

    /// Removes everything of a job, savepoints included. Returns how many objects there were.
    ///
    /// # Errors
    /// They could not be listed or removed.
    pub fn clear(&self, job: &str) -> Result<usize, StoreError> {
        self.remove(job, |_| true)
    }

    fn remove(&self, job: &str, is_unneeded: impl Fn(&str) -> bool) -> Result<usize, StoreError> {
        let prefix = Path::from(job);
        let listed = self.objects.list(Some(&prefix)).map_ok(|object| object.location);
        let all: Vec<Path> = self
            .runtime
            .block_on(listed.try_collect())
            .map_err(|source| failed("list", job, source))?;
        let unneeded: Vec<_> = all
            .into_iter()
            .filter(|path| is_unneeded(path.as_ref()))
            .map(Ok)
            .collect();
        let count = unneeded.len();
        let removed = self.objects.delete_stream(stream::iter(unneeded).boxed());
        let trouble = removed.filter_map(async |removed| match removed {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => None,
            Err(source) => Some(source),
        });
        let troubles: Vec<_> = self.runtime.block_on(trouble.collect());
        match troubles.into_iter().next() {
            None => Ok(count),
            Some(source) => Err(failed("remove objects of", job, source)),
        }
    }

    fn put(&self, path: &str, bytes: PutPayload) -> Result<(), StoreError> {
        let Some(store) = &self.directory else {
            return self.put_object(path, bytes);
        };
        let file = local_path(store, path);
        let parent = file.parent().unwrap_or(store);
        let unusable = |source| StoreError::Directory {
            path: parent.to_owned(),
            source,
        };
        // The directory is private before a file with the mode of the umask appears in it.
        directory::create_private(parent).map_err(unusable)?;
        self.put_object(path, bytes)?;
        PRIVATE.apply(&file).map_err(unusable)
    }

    fn put_object(&self, path: &str, bytes: PutPayload) -> Result<(), StoreError> {
        let object = Path::from(path);
        let put = async {
            if self.directory.is_some() || bytes.content_length() <= PART_BYTES {
                return self.objects.put(&object, bytes).await;
            }
            let upload = self.objects.put_multipart(&object).await?;
            let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
            for bytes in bytes {
                for piece in (0..bytes.len()).step_by(PART_BYTES) {
                    if let Err(error) = upload.wait_for_capacity(PARTS_AT_ONCE).await {
                        // What was sent would be paid for until somebody finds it.
                        let _ = upload.abort().await;
                        return Err(error);
                    }
                    upload.put(bytes.slice(piece..bytes.len().min(piece + PART_BYTES)));
                }
            }
            upload.finish().await
        };
        let done = self.runtime.block_on(put);
        done.map(drop).map_err(|source| failed("write", path, source))
    }
}

/// The file of an object. Its name has the same escapes as the object's.
fn local_path(store: &std::path::Path, object: &str) -> PathBuf {
    store.join(Path::from(object).to_string())
}

fn failed(what: &'static str, path: &str, source: object_store::Error) -> StoreError {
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
    use crate::state::manifest::Gathering;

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
        let mut gathering = Gathering::new("job", 1, 2, 0);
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
        // A name with characters that objects escape.
        store.write("zählen #1", 1, 0, &written(1, true, 1)).unwrap();
        assert_eq!(dir.path().join("store").read_dir().unwrap().count(), 2);
    }

    #[test]
    fn what_no_manifest_names_is_removed_and_what_is_being_written_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let write = |job, attempt, epoch| store.write(job, attempt, 0, &written(epoch, true, 1)).unwrap();
        let manifest = |attempt, epoch| {
            let report = write("job", attempt, epoch);
            Gathering::new("job", attempt, 1, 0).report(report).unwrap()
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
