//! The state that a reader shares with its worker: a queue of fetched records for each partition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use krafka::ConsumerRecord;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Start;
use crate::connect::kafka::position::Position;
use crate::connect::{ConnectError, Waker};

/// How long the brokers' word holds that a partition has no more records.
const END_VALID_FOR: Duration = Duration::from_secs(3);
/// How long a partition may be silent before that is reported: after an error, and without one.
const FAILING_MAX: Duration = Duration::from_secs(3);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The approximate size of a record beside its key and value.
const RECORD_BYTES: usize = 160;

/// Why nothing comes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Trouble {
    Again(String),
    Lost(String),
}

impl Trouble {
    fn error(&self) -> ConnectError {
        match self {
            Trouble::Again(what) => ConnectError::Again {
                what: what.clone(),
                source: None,
            },
            Trouble::Lost(what) => ConnectError::gone(what),
        }
    }
}

/// Records of one partition, in order.
#[derive(Debug)]
pub(in crate::connect::kafka) struct Chunk {
    pub(in crate::connect::kafka) records: Vec<ConsumerRecord>,
    /// The position in front of them.
    pub(in crate::connect::kafka) position: Position,
}

/// What was fetched of a partition and not read.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) chunks: VecDeque<Chunk>,
    pub(super) bytes: usize,
    /// Behind everything that was fetched.
    pub(super) position: Option<Position>,
    /// Where the partition ended when that was known first.
    pub(super) first_end: Option<i64>,
    /// When the brokers said last that there is nothing more.
    pub(super) at_end: Option<Instant>,
    /// The partition is not there, or another one is in its place.
    pub(super) gone: Option<Trouble>,
    pub(super) trouble: Option<Trouble>,
    pub(super) paused: bool,
    /// When a fetch or a probe last succeeded, or fetching began.
    pub(super) heard_at: Option<Instant>,
    /// Why the last probe failed.
    pub(super) error: Option<String>,
}

impl Queue {
    /// Records that the partition has `lag` offsets after `next`.
    pub(super) fn heard_end(&mut self, next: i64, lag: u64) {
        self.first_end.get_or_insert(next.saturating_add_unsigned(lag));
        self.at_end = (lag == 0).then(Instant::now);
        (self.heard_at, self.error) = (Some(Instant::now()), None);
    }

    /// Whether the partition is being fetched, and nothing was heard of it for so long.
    pub(super) fn is_silent(&self, limit: Duration) -> bool {
        !self.paused && self.heard_at.is_some_and(|at| at.elapsed() >= limit)
    }

    fn silence(&self, split: &str, brokers: &str) -> Option<Trouble> {
        let (limit, why) = match &self.error {
            Some(error) => (FAILING_MAX, &**error),
            None => (
                SILENCE_MAX,
                "no records arrive; check the network, and that the user may READ the topic",
            ),
        };
        let text = || format!("cannot read partition {split} from Kafka at {brokers}: {why}");
        self.is_silent(limit).then(|| Trouble::Again(text()))
    }
}

/// What a split is told when it wants more.
#[derive(Debug)]
pub(in crate::connect::kafka) enum Next {
    Records(Chunk),
    /// There is nothing now. With the position behind what there was, once it is known.
    Nothing(Option<Position>),
}

/// A partition that is to be read.
#[derive(Debug, Clone)]
pub(super) struct Opening {
    pub(super) split: String,
    pub(super) position: Option<Position>,
    /// Where to begin without a position, and where to end if that is known.
    pub(super) start: Start,
    pub(super) end: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) splits: BTreeSet<String>,
    pub(super) queues: BTreeMap<String, Queue>,
    pub(super) openings: Vec<Opening>,
    /// Splits that are to end where they end now.
    pub(super) drained: Vec<String>,
    /// What the group is to be told, by split.
    pub(super) committed: BTreeMap<String, i64>,
    /// What keeps all partitions from being fetched.
    pub(super) trouble: Option<Trouble>,
    pub(super) last_look: LastLook,
    pub(super) closed: bool,
}

/// The look for partitions before a job that drains has all that it will read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastLook {
    #[default]
    Later,
    Wanted,
    Done,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) stirred: Notify,
    pub(super) waker: Waker,
    /// The option `brokers`, for messages.
    pub(super) brokers: String,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A split's end of a reader.
#[derive(Debug)]
pub(in crate::connect::kafka) struct Tap {
    pub(super) shared: Arc<Shared>,
    pub(super) split: String,
}

impl Tap {
    /// Takes what was fetched.
    pub(in crate::connect::kafka) fn next(&self) -> Result<Next, ConnectError> {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&self.split) else {
            return Ok(Next::Nothing(None));
        };
        if let Some(chunk) = queue.chunks.pop_front() {
            queue.bytes -= bytes(&chunk.records);
            return Ok(Next::Records(chunk));
        }
        let silence = queue.silence(&self.split, &self.shared.brokers);
        let trouble = queue
            .gone
            .as_ref()
            .or(queue.trouble.as_ref())
            .or(silence.as_ref())
            .or(state.trouble.as_ref());
        match trouble {
            Some(trouble) if !queue.position.is_some_and(|position| position.is_at_end()) => Err(trouble.error()),
            _ => Ok(Next::Nothing(queue.position)),
        }
    }

    /// Where the partition ended when the brokers said it first.
    pub(in crate::connect::kafka) fn first_end(&self) -> Option<i64> {
        self.shared.state().queues.get(&self.split)?.first_end
    }

    /// Whether the brokers have said a moment ago that there is nothing more. While they are silent, nobody knows.
    pub(in crate::connect::kafka) fn is_at_end(&self) -> bool {
        let state = self.shared.state();
        let queue = state.queues.get(&self.split);
        queue
            .is_some_and(|queue| queue.chunks.is_empty() && queue.at_end.is_some_and(|at| at.elapsed() < END_VALID_FOR))
    }

    /// Lets the partition end where it ends now.
    pub(in crate::connect::kafka) fn drain(&self) {
        self.shared.state().drained.push(self.split.clone());
        self.shared.stirred.notify_one();
    }

    /// A snapshot that counts has everything before `offset`.
    pub(in crate::connect::kafka) fn committed(&self, offset: i64) {
        self.shared.state().committed.insert(self.split.clone(), offset);
    }
}

pub(super) fn bytes(records: &[ConsumerRecord]) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let record = |record: &ConsumerRecord| length(&record.key) + length(&record.value) + RECORD_BYTES;
    records.iter().map(record).sum()
}
