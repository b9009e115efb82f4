//! The reader of one S3 object, which is one *split* (unit of input) of the source. A thread runs the same blocking
//! reader as for a local file, and queues each result with the read position after that result. The split's position is
//! that of the last result that the worker took from the queue.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use object_store::aws::AmazonS3;
use proffer_errors::with_causes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::super::decoder::FileDecoder;
use super::super::random_access::Cursor;
use super::super::source_file::SourceFile;
use super::listing::Lister;
use super::object::{ObjectId, ObjectReader};
use super::task::{Failure, FailureKind, Retrier};
use crate::batch::{ROWS_MAX, RecordBatch};
use crate::connect::network::Background;
use crate::connect::{ConnectError, Progress, ReadResult, Split, Waker};
use crate::format::DecodeError;

/// The number of results that a thread reads ahead.
const QUEUE_CAPACITY: usize = 4;

/// The state that all splits of one worker's source share.
#[derive(Debug)]
pub(super) struct ReaderContext {
    pub(super) decoder: FileDecoder,
    pub(super) bounded: bool,
    pub(super) lister: Arc<Lister>,
    /// One permit for each reader thread.
    pub(super) permits: Arc<Semaphore>,
    pub(super) waker: Waker,
    pub(super) background: Arc<Background>,
}

/// The outcome of one read on a reader thread.
#[derive(Debug)]
struct Chunk {
    result: ReadResult,
    position: Vec<u8>,
    progress: Result<Progress, ConnectError>,
}

/// The handle of a reader thread. Dropping it stops the thread.
#[derive(Debug)]
struct Reader {
    chunks: mpsc::Receiver<Chunk>,
    retrier: Retrier,
    cancelled: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.cancelled.notify_one();
    }
}

/// Reads an object until it ends or fails, or until the receiver is dropped.
fn read_object(object: ObjectReader, position: Vec<u8>, shared: &ReaderContext, chunks: &mpsc::SyncSender<Chunk>) {
    let send = |result, position, progress| {
        let sent = chunks.send(Chunk {
            result,
            position,
            progress,
        });
        shared.waker.wake();
        sent.is_ok()
    };
    let file = SourceFile::object(object.id.url(), Cursor::new(object));
    let start = Some(&position[..]).filter(|position| !position.is_empty());
    let mut split = match shared.decoder.open(file, start) {
        Ok(split) => split,
        Err(error) => {
            send(ReadResult::default(), position, Err(error));
            return;
        }
    };
    loop {
        let mut result = ReadResult::default();
        let progress = split.read(ROWS_MAX, &mut result);
        let is_last = matches!(progress, Ok(Progress::End) | Err(_));
        if !send(result, split.position(), progress) || is_last {
            return;
        }
    }
}

#[derive(Debug)]
enum Problem {
    Request(Failure),
    /// The object cannot be decoded. It is immutable, so it is not read again.
    Unreadable(String),
}

#[derive(Debug)]
pub(super) struct ObjectSplit {
    id: ObjectId,
    client: AmazonS3,
    shared: Arc<ReaderContext>,
    /// Empty before the first read.
    position: Vec<u8>,
    reader: Option<Reader>,
    /// The latest problem, until the next result arrives.
    problem: Option<Problem>,
    ended: bool,
}

impl ObjectSplit {
    pub(super) fn new(id: ObjectId, client: AmazonS3, shared: &Arc<ReaderContext>, position: Option<&[u8]>) -> Self {
        ObjectSplit {
            id,
            client,
            shared: Arc::clone(shared),
            position: position.unwrap_or_default().to_vec(),
            reader: None,
            problem: None,
            ended: false,
        }
    }

    /// Starts a reader thread at the current position, if a permit is free.
    fn start_reader(&self) -> Result<Option<Reader>, ConnectError> {
        let Ok(permit) = Arc::clone(&self.shared.permits).try_acquire_owned() else {
            return Ok(None);
        };
        let (sender, chunks) = mpsc::sync_channel(QUEUE_CAPACITY);
        let reader = Reader {
            chunks,
            retrier: Retrier::default(),
            cancelled: Arc::default(),
            _permit: permit,
        };
        let object = ObjectReader {
            id: self.id.clone(),
            client: self.client.clone(),
            background: Arc::clone(&self.shared.background),
            retrier: reader.retrier.clone(),
            cancelled: Arc::clone(&reader.cancelled),
            cache: Default::default(),
        };
        let (position, shared) = (self.position.clone(), Arc::clone(&self.shared));
        let thread = thread::Builder::new().name("s3-reader".to_owned());
        let spawned = thread.spawn(move || read_object(object, position, &shared, &sender));
        spawned.map_err(|error| ConnectError::retriable("failed to start a thread for an S3 object", error))?;
        Ok(Some(reader))
    }

    /// Takes queued results, up to about `rows_max` rows. Drops the reader unless it can continue.
    fn receive(&mut self, reader: Reader, rows_max: usize, result: &mut ReadResult) {
        let mut rows = 0;
        while rows < rows_max {
            let chunk = match reader.chunks.try_recv() {
                Ok(chunk) => chunk,
                Err(TryRecvError::Disconnected) => {
                    let message = format!("internal error: the reader of {} panicked", self.id.url());
                    self.problem = Some(Problem::Unreadable(message));
                    return;
                }
                Err(TryRecvError::Empty) => {
                    let Some(failure) = reader.retrier.failure() else { break };
                    // A failure that concerns only this object must not keep the permit from the others.
                    self.reader = (failure.kind == FailureKind::Other).then_some(reader);
                    self.problem = Some(Problem::Request(failure));
                    return;
                }
            };
            rows += chunk.result.batches.iter().map(RecordBatch::num_rows).sum::<usize>() + chunk.result.rejected.len();
            result.batches.extend(chunk.result.batches);
            result.rejected.extend(chunk.result.rejected);
            result.bytes += chunk.result.bytes;
            self.position = chunk.position;
            self.ended = matches!(chunk.progress, Ok(Progress::End));
            self.problem = chunk
                .progress
                .err()
                .map(|error| Problem::Unreadable(with_causes(&error)));
            if self.ended || self.problem.is_some() {
                return;
            }
        }
        self.reader = Some(reader);
    }

    /// Returns true if an unbounded source may continue without the rest of the object. A listing must confirm that it
    /// is gone, because a missing bucket or a misrouted request gives the same status.
    fn is_removed(&self) -> bool {
        let is_unavailable = match &self.problem {
            Some(Problem::Request(failure)) => failure.kind == FailureKind::Missing,
            problem => problem.is_some(),
        };
        let latest = || self.shared.lister.latest();
        is_unavailable
            && !self.shared.bounded
            && latest().is_some_and(|listing| !listing.splits.contains(&self.id.split_name()))
    }
}

impl Split for ObjectSplit {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if self.reader.is_none() && !self.ended && !matches!(self.problem, Some(Problem::Unreadable(_))) {
            self.reader = self.start_reader()?;
        }
        if let Some(reader) = self.reader.take() {
            self.receive(reader, rows_max, result);
        }
        if self.is_removed() {
            let error = DecodeError::new("the object was removed or replaced before it was read to its end");
            result.reject(&error, self.id.url(), b"");
            (self.reader, self.problem, self.ended) = (None, None, true);
        }
        match &self.problem {
            None if self.ended => Ok(Progress::End),
            // `Waiting` would end the split during a drain.
            None => Ok(Progress::More),
            Some(Problem::Request(failure)) => Err(failure.to_error()),
            Some(Problem::Unreadable(message)) if self.shared.bounded => Err(ConnectError::Hopeless {
                what: message.clone(),
                source: None,
            }),
            Some(Problem::Unreadable(message)) => Err(ConnectError::permanent_msg(message.clone())),
        }
    }

    fn position(&self) -> Vec<u8> {
        self.position.clone()
    }
}
