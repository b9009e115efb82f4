//! The non-blocking client of a lookup table. A background thread groups the queued keys into requests, and retries each
//! request until it succeeds. Keys are numbered from 0 in the order in which they are queued.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_select::concat::concat_batches;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{Backend, Limits, LookupResult};
use crate::batch::RecordBatch;
use crate::connect::network::Background;
use crate::connect::retry::retry;
use crate::connect::{ConnectError, Waker};

/// The handle through which a worker queues keys and receives responses. The queue is unbounded, so the worker must
/// limit the number of keys in it.
#[derive(Debug)]
pub(crate) struct LookupClient {
    keys: UnboundedSender<RecordBatch>,
    /// The outcome of each attempt, with the sequence number of the request's first key.
    attempts: UnboundedReceiver<(u64, Result<Response, ConnectError>)>,
    /// The last error of each request that is being retried, by the sequence number of its first key.
    errors: BTreeMap<u64, ConnectError>,
    _background: Background,
}

/// The response for consecutive keys.
#[derive(Debug)]
pub(crate) struct Response {
    /// The sequence numbers of the keys.
    pub(crate) keys: std::ops::Range<u64>,
    pub(crate) found: LookupResult,
}

impl LookupClient {
    pub(super) fn start(backend: Arc<dyn Backend>, limits: Limits, waker: Waker) -> Result<Self, ConnectError> {
        let (keys, receiver) = unbounded_channel();
        let (sender, attempts) = unbounded_channel();
        let queue = KeyQueue { receiver, rest: None };
        let requester = Requester { backend, sender, waker };
        Ok(LookupClient {
            keys,
            attempts,
            errors: BTreeMap::new(),
            _background: Background::start("lookup", Arc::new(requester).run(queue, limits))?,
        })
    }

    pub(crate) fn request(&self, keys: RecordBatch) {
        self.keys
            .send(keys)
            .expect("the background task runs until the client is dropped");
    }

    /// Returns the next response. Responses can arrive in any order.
    pub(crate) fn receive(&mut self) -> Option<Response> {
        loop {
            match self.attempts.try_recv().ok()? {
                (first, Ok(response)) => {
                    self.errors.remove(&first);
                    return Some(response);
                }
                (first, Err(error)) => drop(self.errors.insert(first, error)),
            }
        }
    }

    /// The error of the oldest request that is being retried.
    pub(crate) fn error(&self) -> Option<&ConnectError> {
        self.errors.values().next()
    }
}

struct KeyQueue {
    receiver: UnboundedReceiver<RecordBatch>,
    /// The keys of a batch that did not fit into the last request.
    rest: Option<RecordBatch>,
}

impl KeyQueue {
    /// Waits for a key, and takes the queued keys up to a limit.
    async fn take(&mut self, keys_max: usize) -> Option<RecordBatch> {
        if self.rest.is_none() {
            self.rest = Some(self.receiver.recv().await?);
        }
        let (mut parts, mut remaining) = (Vec::new(), keys_max);
        while remaining > 0
            && let Some(batch) = self.rest.take().or_else(|| self.receiver.try_recv().ok())
        {
            let taken = remaining.min(batch.num_rows());
            parts.push(batch.slice(0, taken));
            self.rest = (taken < batch.num_rows()).then(|| batch.slice(taken, batch.num_rows() - taken));
            remaining -= taken;
        }
        Some(concat_batches(parts[0].schema_ref(), &parts).expect("all keys have one schema"))
    }
}

struct Requester {
    backend: Arc<dyn Backend>,
    sender: UnboundedSender<(u64, Result<Response, ConnectError>)>,
    waker: Waker,
}

impl Requester {
    async fn run(self: Arc<Self>, mut queue: KeyQueue, limits: Limits) {
        let permits = Arc::new(Semaphore::new(limits.concurrency));
        let mut next = 0;
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
            && let Some(keys) = queue.take(limits.keys_per_request).await
        {
            let (requester, first) = (Arc::clone(&self), next);
            next += keys.num_rows() as u64;
            // The permit is held during the backoff too, so retries do not add load to a failing server.
            tokio::spawn(async move {
                let on_error = |error| requester.report(first, Err(error));
                let found = retry(|| requester.backend.fetch(&keys), on_error).await;
                let keys = first..next;
                requester.report(first, Ok(Response { keys, found }));
                drop(permit);
            });
        }
    }

    fn report(&self, first: u64, attempt: Result<Response, ConnectError>) {
        if self.sender.send((first, attempt)).is_ok() {
            self.waker.wake();
        }
    }
}
