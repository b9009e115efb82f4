//! The state that the Kafka consumer thread shares with its worker: a queue of fetched records for each partition.
//! Partitions are keyed by their split name, `topic/number`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use krafka::ConsumerRecord;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Start;
use crate::connect::kafka::position::Position;
use crate::connect::{ConnectError, Waker};

/// How long a broker's report that a partition has no more records stays valid.
const END_OFFSET_TTL: Duration = Duration::from_secs(3);
/// The time without a response after which a partition reports an error. The shorter timeout applies after a failed
/// probe (a request for the partition's end offset).
const RESPONSE_TIMEOUT_AFTER_ERROR: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The approximate overhead of a record, excluding its key and value.
const RECORD_OVERHEAD_BYTES: usize = 160;

/// An error that stops the fetching of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FetchError {
    Retriable(String),
    Permanent(String),
}

impl FetchError {
    fn error(&self) -> ConnectError {
        match self {
            FetchError::Retriable(message) => ConnectError::retriable_msg(message),
            FetchError::Permanent(message) => ConnectError::permanent_msg(message),
        }
    }
}

/// Records of one partition, in order.
#[derive(Debug)]
pub(in crate::connect::kafka) struct Chunk {
    pub(in crate::connect::kafka) records: Vec<ConsumerRecord>,
    /// The position before the first record.
    pub(in crate::connect::kafka) position: Position,
}

/// The fetched but unread records of a partition.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) chunks: VecDeque<Chunk>,
    pub(super) bytes: usize,
    /// The position after the last fetched record.
    pub(super) position: Option<Position>,
    /// The partition's end offset when the brokers first reported one. The reader has caught up once it reaches this
    /// offset.
    pub(super) initial_end_offset: Option<i64>,
    /// The time of the brokers' last report, if it showed that the partition has no more records.
    pub(super) end_reported_at: Option<Instant>,
    /// Set if the partition was deleted or recreated.
    pub(super) topic_error: Option<FetchError>,
    pub(super) fetch_error: Option<FetchError>,
    pub(super) paused: bool,
    /// True if the partition was deleted, and is skipped. Its position stays, in case the broker's metadata was stale.
    pub(super) has_vanished: bool,
    /// True if the partition ends at its current end offset.
    pub(super) is_draining: bool,
    /// The time of the last successful fetch or probe, or the time when fetching began.
    pub(super) responded_at: Option<Instant>,
    /// The error of the last probe, if it failed.
    pub(super) probe_error: Option<String>,
}

impl Queue {
    /// Records the brokers' report that the partition ends `lag` offsets after the offset `next`.
    pub(super) fn record_lag(&mut self, next: i64, lag: u64) {
        self.initial_end_offset.get_or_insert(next.saturating_add_unsigned(lag));
        self.end_reported_at = (lag == 0).then(Instant::now);
        (self.responded_at, self.probe_error) = (Some(Instant::now()), None);
    }

    /// Returns true if the partition is being fetched, and has had no response for `limit`.
    pub(super) fn is_silent(&self, limit: Duration) -> bool {
        !self.paused && self.responded_at.is_some_and(|at| at.elapsed() >= limit)
    }

    fn silence_error(&self, split: &str, brokers: &str) -> Option<FetchError> {
        let (limit, reason) = match &self.probe_error {
            Some(error) => (RESPONSE_TIMEOUT_AFTER_ERROR, &**error),
            None => (
                RESPONSE_TIMEOUT,
                "no records are arriving; check the network, and that the user has the READ permission on the \
                 topic",
            ),
        };
        let text = || format!("failed to read partition {split} from Kafka at {brokers}: {reason}");
        self.is_silent(limit).then(|| FetchError::Retriable(text()))
    }
}

/// The result of polling a partition's queue.
#[derive(Debug)]
pub(in crate::connect::kafka) enum QueuePoll {
    Records(Chunk),
    /// The queue is empty. Carries the current position, once it is known.
    Empty(Option<Position>),
    /// The partition was deleted, and is skipped.
    Vanished,
}

/// A request to open a partition.
#[derive(Debug, Clone)]
pub(super) struct OpenRequest {
    pub(super) split: String,
    pub(super) position: Option<Position>,
    /// Where to start if `position` is `None`.
    pub(super) start: Start,
    pub(super) end: Option<i64>,
}

/// The result of the latest partition discovery.
#[derive(Debug, Clone, Default)]
pub(in crate::connect::kafka) struct Listing {
    pub(in crate::connect::kafka) splits: BTreeSet<String>,
    /// The message for a named topic that does not exist.
    pub(in crate::connect::kafka) missing: Option<String>,
    pub(in crate::connect::kafka) started_at: Option<std::time::Instant>,
    /// The error of a later discovery.
    pub(in crate::connect::kafka) error: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) listing: Listing,
    /// True if the watermark waits for the next discovery.
    pub(super) is_listing_awaited: bool,
    pub(super) queues: BTreeMap<String, Queue>,
    pub(super) open_requests: Vec<OpenRequest>,
    /// The offsets to commit to the consumer group, by split.
    pub(super) committed: BTreeMap<String, i64>,
    /// An error that affects all partitions.
    pub(super) fetch_error: Option<FetchError>,
    pub(super) final_discovery: FinalDiscovery,
    pub(super) closed: bool,
}

/// The state of the final partition discovery of a draining job.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalDiscovery {
    #[default]
    NotRequested,
    Requested,
    Done,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) notify: Notify,
    pub(super) waker: Waker,
    /// The option `brokers`, for messages.
    pub(super) brokers: String,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// A split's handle to its queue.
#[derive(Debug)]
pub(in crate::connect::kafka) struct QueueHandle {
    pub(super) shared: Arc<Shared>,
    pub(super) split: String,
}

impl QueueHandle {
    /// Takes the next fetched chunk.
    pub(in crate::connect::kafka) fn next(&self) -> Result<QueuePoll, ConnectError> {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&self.split) else {
            return Ok(QueuePoll::Empty(None));
        };
        if let Some(chunk) = queue.chunks.pop_front() {
            queue.bytes -= bytes(&chunk.records);
            return Ok(QueuePoll::Records(chunk));
        }
        if queue.has_vanished {
            return Ok(QueuePoll::Vanished);
        }
        let silence_error = queue.silence_error(&self.split, &self.shared.brokers);
        let errors = [
            &queue.topic_error,
            &queue.fetch_error,
            &silence_error,
            &state.fetch_error,
        ];
        match errors.into_iter().flatten().next() {
            Some(fetch_error) if !queue.position.is_some_and(|position| position.is_at_end()) => {
                Err(fetch_error.error())
            }
            _ => Ok(QueuePoll::Empty(queue.position)),
        }
    }

    /// The first end offset that the brokers reported.
    pub(in crate::connect::kafka) fn initial_end_offset(&self) -> Option<i64> {
        self.shared.state().queues.get(&self.split)?.initial_end_offset
    }

    /// Returns true if the brokers recently reported no more records. Silence does not count.
    pub(in crate::connect::kafka) fn is_at_end(&self) -> bool {
        let state = self.shared.state();
        let queue = state.queues.get(&self.split);
        queue.is_some_and(|queue| {
            queue.chunks.is_empty() && queue.end_reported_at.is_some_and(|at| at.elapsed() < END_OFFSET_TTL)
        })
    }

    /// Makes the partition end at its current end offset.
    pub(in crate::connect::kafka) fn drain(&self) {
        if let Some(queue) = self.shared.state().queues.get_mut(&self.split) {
            queue.is_draining = true;
        }
        self.shared.notify.notify_one();
    }

    /// Records that a committed snapshot covers all records before `offset`.
    pub(in crate::connect::kafka) fn committed(&self, offset: i64) {
        self.shared.state().committed.insert(self.split.clone(), offset);
    }
}

pub(super) fn bytes(records: &[ConsumerRecord]) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let record = |record: &ConsumerRecord| length(&record.key) + length(&record.value) + RECORD_OVERHEAD_BYTES;
    records.iter().map(record).sum()
}
