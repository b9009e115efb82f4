//! Large state in *pieces*, so that a worker never holds a second copy of it.
//!
//! Each piece is a part in its own object, which is uploaded while the operator encodes the next. A manifest lists the
//! pieces of a base as a base and deltas of the same epoch.

use std::collections::VecDeque;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use proffer_errors::with_causes;

use super::manifest::PartLocation;
use super::store::{Store, StoreError, parts_path};
use super::{Download, Restore, index};

/// A piece has a 64th of the bytes before it, within these limits. That keeps the manifest of a large state short.
const PIECE_BYTES_MIN: usize = 2 << 20;
const PIECE_BYTES_MAX: usize = 16 << 20;
const PIECE_DIVISOR: usize = 64;
/// With this many uploads in flight, the operator waits.
const UPLOADS_MAX: usize = 4;

/// The dataflow's access to the snapshot store. The methods block, and an error fails the worker.
pub trait PieceStore: std::fmt::Debug + Send + Sync {
    /// Writes an object durably.
    fn write_piece(&self, path: &str, bytes: Bytes) -> Result<(), StoreError>;

    /// Completes the download of a part that was deferred.
    fn read_piece(&self, download: &mut Download) -> Result<Restore, String>;

    /// Reports that the dataflow starts or stops writing pieces. It does nothing else meanwhile.
    fn set_writing(&self, _is_writing: bool) {}
}

impl PieceStore for Store {
    fn write_piece(&self, path: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.put(path, bytes.into())
    }

    fn read_piece(&self, download: &mut Download) -> Result<Restore, String> {
        self.download(download, |_| {}).map_err(|error| with_causes(&error))
    }
}

/// The [`PieceStore`] of a job, with the traits of the released types that contain it.
#[derive(Debug, Clone)]
pub(crate) struct JobStore {
    pub(crate) pieces: Arc<dyn PieceStore>,
    pub(crate) job: String,
}

impl PartialEq for JobStore {
    fn eq(&self, other: &JobStore) -> bool {
        Arc::ptr_eq(&self.pieces, &other.pieces) && self.job == other.job
    }
}

impl Eq for JobStore {}
impl UnwindSafe for JobStore {}
impl RefUnwindSafe for JobStore {}

/// The uploads of one worker.
#[derive(Debug)]
pub(crate) struct Uploads {
    store: JobStore,
    attempt: u64,
    worker: usize,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    started: u64,
    /// Oldest first.
    running: VecDeque<Upload>,
    error: Option<String>,
}

#[derive(Debug)]
struct Upload {
    epoch: u64,
    thread: JoinHandle<Result<(), String>>,
    /// Makes the thread that allocated the piece free it. mimalloc would otherwise keep up to 100 freed pieces.
    _bytes: Bytes,
}

impl Queue {
    /// Collects the finished uploads, and waits until at most `running_max` remain.
    fn settle(&mut self, running_max: usize) {
        while self.running.len() > running_max || self.running.front().is_some_and(|upload| upload.thread.is_finished())
        {
            let Some(upload) = self.running.pop_front() else {
                break;
            };
            let result = upload
                .thread
                .join()
                .unwrap_or_else(|_| Err("an upload panicked".to_owned()));
            self.error = self.error.take().or(result.err());
        }
    }
}

impl Uploads {
    pub(crate) fn new(store: JobStore, attempt: u64, worker: usize) -> Uploads {
        Uploads {
            store,
            attempt,
            worker,
            queue: Mutex::default(),
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts an upload, and returns the path of its object.
    fn start(&self, epoch: u64, bytes: Bytes) -> String {
        let mut queue = self.queue();
        queue.settle(UPLOADS_MAX - 1);
        queue.started += 1;
        let path = format!(
            "{}-{}",
            parts_path(&self.store.job, self.attempt, epoch, self.worker),
            queue.started
        );

        let store = Arc::clone(&self.store.pieces);
        let object = path.clone();
        let contents = bytes.clone();
        let upload = move || {
            store
                .write_piece(&object, contents)
                .map_err(|error| with_causes(&error))
        };
        match thread::Builder::new().name("snapshot-piece".to_owned()).spawn(upload) {
            Ok(thread) => queue.running.push_back(Upload {
                epoch,
                thread,
                _bytes: bytes,
            }),
            Err(error) => queue.error = Some(format!("failed to start the upload of {path}: {error}")),
        }
        path
    }

    /// Returns true if all pieces up to `epoch` are durable.
    pub(crate) fn are_durable(&self, epoch: u64) -> bool {
        let mut queue = self.queue();
        queue.settle(UPLOADS_MAX);
        queue.error.is_none() && queue.running.iter().all(|upload| upload.epoch > epoch)
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.queue().error.clone()
    }
}

/// The pieces that one operator has uploaded for an epoch.
#[derive(Debug)]
pub(crate) struct Pieces {
    uploads: Arc<Uploads>,
    participant: String,
    epoch: u64,
    locations: Vec<PartLocation>,
    uploaded_bytes: usize,
}

impl Pieces {
    pub(crate) fn new(uploads: Arc<Uploads>, participant: &str, epoch: u64) -> Pieces {
        Pieces {
            uploads,
            participant: participant.to_owned(),
            epoch,
            locations: Vec::new(),
            uploaded_bytes: 0,
        }
    }

    /// The size at which the next piece is full.
    pub(super) fn piece_bytes(&self) -> usize {
        (self.uploaded_bytes / PIECE_DIVISOR).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }

    pub(super) fn upload(&mut self, is_base: bool, blocks: &[u8]) {
        let is_first = self.locations.is_empty();
        if is_first {
            self.uploads.store.pieces.set_writing(true);
        }
        let (bytes, groups) = index::encode(&[blocks]);
        self.uploaded_bytes += bytes.len();
        self.locations.push(PartLocation {
            participant: self.participant.clone(),
            worker: self.uploads.worker,
            epoch: self.epoch,
            base: is_base && is_first,
            groups,
            offset: 0,
            length: bytes.len() as u64,
            path: self.uploads.start(self.epoch, bytes.into()),
        });
    }

    pub(super) fn finish(self) -> Vec<PartLocation> {
        if !self.locations.is_empty() {
            self.uploads.store.pieces.set_writing(false);
        }
        self.locations
    }
}
