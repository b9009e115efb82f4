//! Fetches ahead for the splits of a worker, on a thread of its own, and no further than there is room.
//!
//! A split is a partition, by the name `topic/number`. What was fetched waits in its queue; a partition whose queue is full is
//! paused, and so is one that is in trouble or at its end. Memory is bounded by the room of all queues and one answer more.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use krafka::admin::{
    AdminClient, AlterConsumerGroupOffsetsOptions, DescribeTopicsOptions, ListOffsetsOptions, ListTopicsOptions,
    OffsetSpec,
};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TimestampType, TopicPartition};
use krafka::error::ErrorCode;
use krafka::{ConsumerRecord, KrafkaError};
use proffer_proto::causes::with_causes;
use regex::Regex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::append_times::{Known, times_of};
use super::cluster::{Client, Cluster, failed};
use super::position::{Position, TopicId};
use crate::connect::{ConnectError, Waker};

/// How long brokers are asked to wait for something new. What the worker wants meanwhile waits as long at most.
const WAIT: Duration = Duration::from_millis(50);
/// The same while a queue was full, and may have room soon.
const WAIT_FULL: Duration = Duration::from_millis(5);
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// For how long it counts that the brokers had nothing more.
const FRESH: Duration = Duration::from_secs(1);
const TELL_GROUP_EVERY: Duration = Duration::from_secs(1);
/// How long a source may take to begin.
const BEGIN_WITHIN: Duration = Duration::from_secs(30);
/// What an answer of a broker may have, in bytes, and what it may have of one partition.
const ANSWER_BYTES_MAX: usize = 16 << 20;
const PARTITION_BYTES_MAX: usize = 1 << 20;
/// What a record takes beside its key and value, about.
const RECORD_BYTES: usize = 160;

/// Which topics are read.
#[derive(Debug, Clone)]
pub(super) enum Topics {
    Named(Vec<String>),
    /// Those whose whole name matches, also when they come later.
    Matching(Regex),
}

impl Topics {
    /// Whether a topic is one of these.
    pub(super) fn have(&self, topic: &str) -> bool {
        match self {
            Topics::Named(names) => names.iter().any(|name| name == topic),
            Topics::Matching(pattern) => pattern.is_match(topic),
        }
    }
}

/// Where a partition is begun that has no position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Earliest,
    Latest,
    /// With the first record that is not older, in milliseconds since the Unix epoch.
    At(i64),
}

/// What is to be read, and how.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) cluster: Cluster,
    pub(super) topics: Topics,
    pub(super) start: Start,
    /// Whether each partition ends where it ended when it was begun.
    pub(super) ends: bool,
    pub(super) committed_only: bool,
    pub(super) look_every: Duration,
    pub(super) buffer_bytes: usize,
    /// Whether to go on with what is left where records are no longer there.
    pub(super) skip_lost: bool,
    /// The group whose offsets follow what was read.
    pub(super) group: Option<String>,
    /// Whether the times of records are wanted.
    pub(super) has_times: bool,
}

/// Why nothing comes.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Trouble {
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
pub(super) struct Chunk {
    pub(super) records: Vec<ConsumerRecord>,
    /// The position in front of them.
    pub(super) position: Position,
}

/// What was fetched of a partition and not read.
#[derive(Debug, Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// Behind everything that was fetched.
    position: Option<Position>,
    /// Where the partition ended when that was known first.
    first_end: Option<i64>,
    /// When the brokers said last that there is nothing more.
    at_end: Option<Instant>,
    /// The partition is not there, or another one is in its place.
    gone: Option<Trouble>,
    trouble: Option<Trouble>,
    paused: bool,
}

/// What a split is told when it wants more.
#[derive(Debug)]
pub(super) enum Next {
    Records(Chunk),
    /// There is nothing now. With the position behind what there was, once it is known.
    Nothing(Option<Position>),
}

/// A partition that is to be read.
#[derive(Debug, Clone)]
struct Opening {
    split: String,
    position: Option<Position>,
    /// Where to begin without a position, and where to end if that is known.
    start: Start,
    end: Option<i64>,
}

#[derive(Debug, Default)]
struct State {
    splits: BTreeSet<String>,
    queues: BTreeMap<String, Queue>,
    openings: Vec<Opening>,
    /// Splits that are to end where they end now.
    drained: Vec<String>,
    /// What the group is to be told, by split.
    committed: BTreeMap<String, i64>,
    /// What keeps all partitions from being fetched.
    trouble: Option<Trouble>,
    last_look: LastLook,
    closed: bool,
}

/// The look for partitions before a job that drains has all that it will read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum LastLook {
    #[default]
    Later,
    Wanted,
    Done,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    stirred: Notify,
    waker: Waker,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The worker's end of a reader. The reader ends when this is dropped.
#[derive(Debug)]
pub(super) struct Feed {
    shared: Arc<Shared>,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.stirred.notify_one();
    }
}

/// A split's end of a reader.
#[derive(Debug)]
pub(super) struct Tap {
    shared: Arc<Shared>,
    split: String,
}

impl Feed {
    /// Connects, and finds the partitions that there are.
    pub(super) fn start(settings: Settings, waker: Waker) -> Result<Feed, ConnectError> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            stirred: Notify::new(),
            waker,
        });
        let feed = Feed {
            shared: Arc::clone(&shared),
        };
        let (tell, begun) = mpsc::channel();
        let read = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match runtime {
                Ok(runtime) => {
                    runtime.block_on(read(settings, shared, &tell));
                    runtime.shutdown_background();
                }
                Err(error) => drop(tell.send(Err(ConnectError::lost("cannot start a reader of Kafka", error)))),
            }
        };
        thread::Builder::new()
            .name("kafka-reader".to_owned())
            .spawn(read)
            .map_err(|error| ConnectError::again("cannot start a reader of Kafka", error))?;
        let begun = begun.recv_timeout(BEGIN_WITHIN);
        begun.map_err(|error| ConnectError::again("Kafka does not answer", error))??;
        Ok(feed)
    }

    /// The partitions that were ever seen.
    pub(super) fn splits(&self) -> BTreeSet<String> {
        self.shared.state().splits.clone()
    }

    /// Whether the partitions are known that there are since this was asked first.
    pub(super) fn has_looked_again(&self) -> bool {
        let state = &mut *self.shared.state();
        if state.last_look == LastLook::Later {
            state.last_look = LastLook::Wanted;
            self.shared.stirred.notify_one();
        }
        state.last_look == LastLook::Done
    }

    /// Begins to fetch a partition: behind `position`, or else at `start`.
    pub(super) fn open(&self, split: &str, position: Option<Position>, start: Start) -> Tap {
        let mut state = self.shared.state();
        state.queues.insert(split.to_owned(), Queue::default());
        state.openings.push(Opening {
            split: split.to_owned(),
            position,
            start,
            end: None,
        });
        self.shared.stirred.notify_one();
        Tap {
            shared: Arc::clone(&self.shared),
            split: split.to_owned(),
        }
    }
}

impl Tap {
    /// Takes what was fetched.
    pub(super) fn next(&self) -> Result<Next, ConnectError> {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&self.split) else {
            return Ok(Next::Nothing(None));
        };
        if let Some(chunk) = queue.chunks.pop_front() {
            queue.bytes -= bytes(&chunk.records);
            return Ok(Next::Records(chunk));
        }
        let trouble = queue
            .gone
            .as_ref()
            .or(queue.trouble.as_ref())
            .or(state.trouble.as_ref());
        match trouble {
            Some(trouble) if !queue.position.is_some_and(|position| position.is_at_end()) => Err(trouble.error()),
            _ => Ok(Next::Nothing(queue.position)),
        }
    }

    /// Where the partition ended when the brokers said it first.
    pub(super) fn first_end(&self) -> Option<i64> {
        self.shared.state().queues.get(&self.split)?.first_end
    }

    /// Whether the brokers have said a moment ago that there is nothing more. While they are silent, nobody knows.
    pub(super) fn is_at_end(&self) -> bool {
        let state = self.shared.state();
        let queue = state.queues.get(&self.split);
        queue.is_some_and(|queue| queue.chunks.is_empty() && queue.at_end.is_some_and(|at| at.elapsed() < FRESH))
    }

    /// Lets the partition end where it ends now.
    pub(super) fn drain(&self) {
        self.shared.state().drained.push(self.split.clone());
        self.shared.stirred.notify_one();
    }

    /// A snapshot that counts has everything before `offset`.
    pub(super) fn committed(&self, offset: i64) {
        self.shared.state().committed.insert(self.split.clone(), offset);
    }
}

fn bytes(records: &[ConsumerRecord]) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let record = |record: &ConsumerRecord| length(&record.key) + length(&record.value) + RECORD_BYTES;
    records.iter().map(record).sum()
}

/// The topic and the partition of a split.
pub(super) fn parts(split: &str) -> Option<(&str, i32)> {
    let (topic, partition) = split.rsplit_once('/')?;
    Some((topic, partition.parse().ok()?))
}

async fn read(settings: Settings, shared: Arc<Shared>, begun: &mpsc::Sender<Result<(), ConnectError>>) {
    let mut reader = match Reader::connect(settings, shared).await {
        Ok(reader) => reader,
        Err(error) => return drop(begun.send(Err(error))),
    };
    if begun.send(Ok(())).is_err() {
        return;
    }
    while !reader.shared.state().closed {
        reader.turn().await;
    }
    let _ = tokio::time::timeout(AGAIN_AFTER, reader.consumer.close()).await;
}

struct Reader {
    settings: Settings,
    shared: Arc<Shared>,
    admin: AdminClient,
    consumer: Consumer,
    _client: Client,
    /// The topic's id by split, as it was seen last.
    known: BTreeMap<String, TopicId>,
    assigned: BTreeMap<String, Vec<i32>>,
    /// When records of partitions were appended, by split.
    appended: BTreeMap<String, Known>,
    /// Partitions that cannot be read as things are; tried again after each look.
    hopeless: Vec<Opening>,
    look_at: Instant,
    tell_group_at: Instant,
}

impl Reader {
    async fn connect(settings: Settings, shared: Arc<Shared>) -> Result<Reader, ConnectError> {
        let kafka = settings.cluster.connect().await?;
        let isolation = match settings.committed_only {
            true => IsolationLevel::ReadCommitted,
            false => IsolationLevel::ReadUncommitted,
        };
        let answer_bytes = settings.buffer_bytes.min(ANSWER_BYTES_MAX);
        let partition_bytes = (settings.buffer_bytes / 8).min(PARTITION_BYTES_MAX);
        let consumer = kafka
            .consumer_without_group()
            .auto_offset_reset(AutoOffsetReset::None)
            .enable_auto_commit(false)
            .isolation_level(isolation)
            .max_poll_records(-1)
            .max_buffered_records(0)
            .fetch_max_bytes(answer_bytes as i32)
            .max_partition_fetch_bytes(partition_bytes as i32)
            .fetch_max_wait(WAIT)
            .idle_poll_backoff(WAIT_FULL)
            .lag_staleness_threshold(FRESH)
            .metrics_push(false);
        let consumer = consumer.build().await;
        let mut reader = Reader {
            consumer: consumer.map_err(|error| failed("cannot read from Kafka", error))?,
            admin: kafka.admin(),
            _client: kafka,
            known: BTreeMap::new(),
            assigned: BTreeMap::new(),
            appended: BTreeMap::new(),
            hopeless: Vec::new(),
            look_at: Instant::now(),
            tell_group_at: Instant::now(),
            settings,
            shared,
        };
        let missing = reader.look().await?;
        match missing.first() {
            Some(topic) => Err(ConnectError::gone(format!(
                "there is no topic {topic} in Kafka at {}",
                reader.settings.cluster.brokers()
            ))),
            None => Ok(reader),
        }
    }

    async fn turn(&mut self) {
        let is_last = self.shared.state().last_look == LastLook::Wanted;
        if is_last || Instant::now() >= self.look_at {
            let looked = self.look().await;
            let state = &mut *self.shared.state();
            if is_last && looked.is_ok() {
                state.last_look = LastLook::Done;
            }
            state.trouble = looked.err().map(|error| Trouble::Again(with_causes(&error)));
        }
        let openings = std::mem::take(&mut self.shared.state().openings);
        if !openings.is_empty() {
            self.open(openings).await;
        }
        self.drain().await;
        self.tell_group().await;
        let (any, full) = self.pause().await;
        if !any {
            let _ = tokio::time::timeout(WAIT, self.shared.stirred.notified()).await;
            return;
        }
        match self.consumer.poll(if full { WAIT_FULL } else { WAIT }).await {
            Ok(records) => self.deliver(records).await,
            Err(KrafkaError::NoOffset { partitions }) => self.lose(partitions),
            Err(error) => {
                self.shared.state().trouble = Some(Trouble::Again(format!("cannot fetch from Kafka: {error}")));
                self.shared.waker.wake();
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        }
    }

    /// Finds the partitions that there are now. Returns the topics that should be there and are not.
    async fn look(&mut self) -> Result<Vec<String>, ConnectError> {
        self.look_at = Instant::now() + self.settings.look_every;
        let topics = match &self.settings.topics {
            Topics::Named(names) => names.clone(),
            Topics::Matching(_) => {
                let names = self.admin.list_topics(ListTopicsOptions::default()).await;
                let mut names = names.map_err(|error| failed("cannot list the topics of Kafka", error))?;
                names.retain(|name| self.settings.topics.have(name));
                names
            }
        };
        let mut missing = Vec::new();
        let mut known = BTreeMap::new();
        if !topics.is_empty() {
            let described = self
                .admin
                .describe_topics(&topics, DescribeTopicsOptions::default())
                .await;
            for (topic, described) in described.map_err(|error| failed("cannot look for topics in Kafka", error))? {
                match described {
                    Ok(described) => {
                        let names = described
                            .partitions
                            .iter()
                            .map(|part| format!("{topic}/{}", part.partition));
                        known.extend(names.map(|name| (name, described.topic_id)));
                    }
                    Err(KrafkaError::UnknownTopic { .. })
                    | Err(KrafkaError::Broker {
                        code: ErrorCode::UnknownTopicOrPartition,
                        ..
                    }) => missing.push(topic),
                    Err(error) => return Err(failed(format!("cannot look at topic {topic} in Kafka"), error)),
                }
            }
        }
        self.known = known;
        self.compare();
        Ok(missing)
    }

    /// Says of every partition that is read whether it is still there, and still the same.
    fn compare(&mut self) {
        let state = &mut *self.shared.state();
        state.splits.extend(self.known.keys().cloned());
        state.openings.append(&mut self.hopeless);
        for (split, queue) in &mut state.queues {
            let Some(position) = &mut queue.position else { continue };
            queue.gone = match self.known.get(split) {
                Some(id) if position.is_of(id) => None,
                Some(_) if self.settings.skip_lost => {
                    queue.position = None;
                    state.openings.push(from_beginning(split, None, ANEW));
                    None
                }
                Some(_) => Some(Trouble::Lost(anew(split))),
                None if self.settings.skip_lost => {
                    position.end = self.settings.ends.then_some(position.next);
                    None
                }
                None => Some(Trouble::Lost(gone(split))),
            };
        }
        self.shared.waker.wake();
    }

    async fn open(&mut self, openings: Vec<Opening>) {
        let mut asked: BTreeMap<i64, Vec<(&str, i32)>> = BTreeMap::new();
        let mut ask = |time: i64, split| asked.entry(time).or_default().extend(parts(split));
        for Opening {
            split,
            position,
            start,
            end,
        } in &openings
        {
            match (position, start) {
                (Some(_), _) => {}
                (None, Start::Earliest) => ask(EARLIEST, split),
                (None, Start::Latest) => ask(LATEST, split),
                (None, Start::At(time)) => {
                    ask(*time, split);
                    ask(LATEST, split);
                }
            }
            if self.settings.ends && end.or(position.and_then(|position| position.end)).is_none() {
                ask(LATEST, split);
            }
        }
        let mut offsets = BTreeMap::new();
        for (time, partitions) in asked {
            for ((topic, partition), offset) in self.consumer.offsets_for_times(&partitions, time).await {
                offsets.insert((time, format!("{topic}/{partition}")), offset);
            }
        }
        for opening in openings {
            let placed = self.place(&opening, &offsets);
            let begun = match placed {
                Ok(position) => self.begin(&opening.split, position).await,
                Err(trouble) => Err(trouble),
            };
            if let Err(trouble) = begun {
                self.put_off(opening, trouble);
            }
        }
        self.shared.waker.wake();
    }

    /// Finds the ends of the partitions that are to end where they end now.
    async fn drain(&mut self) {
        let drained = std::mem::take(&mut self.shared.state().drained);
        if drained.is_empty() {
            return;
        }
        let partitions: Vec<_> = drained.iter().filter_map(|split| parts(split)).collect();
        let ends = self.consumer.offsets_for_times(&partitions, LATEST).await;
        let state = &mut *self.shared.state();
        for ((topic, partition), end) in ends {
            let split = format!("{topic}/{partition}");
            let position = state.queues.get_mut(&split).and_then(|queue| queue.position.as_mut());
            match (position, end) {
                (Some(position), Ok(end)) => position.end = Some(position.end.unwrap_or(end).min(end)),
                _ => state.drained.push(split),
            }
        }
        self.shared.waker.wake();
    }

    /// Where a partition is to be begun.
    fn place(
        &self,
        opening: &Opening,
        offsets: &BTreeMap<(i64, String), krafka::Result<i64>>,
    ) -> Result<Position, Trouble> {
        let split = &opening.split;
        let offset = |time: i64| match offsets.get(&(time, split.clone())) {
            Some(Ok(offset)) => Ok(*offset),
            Some(Err(error)) => Err(Trouble::Again(format!("cannot find the offsets of {split}: {error}"))),
            None => Err(Trouble::Again(format!("cannot find the offsets of {split}"))),
        };
        let topic = *self.known.get(split).ok_or_else(|| Trouble::Lost(gone(split)))?;
        let position = opening.position;
        let next = match (position, opening.start) {
            (Some(position), _) if position.is_of(&topic) => position.next,
            (Some(_), _) => return Err(Trouble::Lost(anew(split))),
            (None, Start::Earliest) => offset(EARLIEST)?,
            (None, Start::Latest) => offset(LATEST)?,
            (None, Start::At(time)) => match offset(time)? {
                none if none < 0 => offset(LATEST)?,
                next => next,
            },
        };
        let end = match opening.end.or(position.and_then(|position| position.end)) {
            None if self.settings.ends => Some(offset(LATEST)?),
            end => end.filter(|_| self.settings.ends),
        };
        Ok(Position { next, end, topic })
    }

    async fn begin(&mut self, split: &str, position: Position) -> Result<(), Trouble> {
        let (topic, partition) = parts(split).ok_or_else(|| Trouble::Lost(gone(split)))?;
        if !position.is_at_end() {
            let assigned = self.assigned.entry(topic.to_owned()).or_default();
            if !assigned.contains(&partition) {
                assigned.push(partition);
            }
            let begun = match self.consumer.assign(topic, assigned.clone()).await {
                Ok(()) => self.consumer.seek(topic, partition, position.next).await,
                Err(error) => Err(error),
            };
            begun.map_err(|error| Trouble::Again(format!("cannot begin to read {split}: {error}")))?;
        }
        if let Some(queue) = self.shared.state().queues.get_mut(split) {
            queue.trouble = None;
            queue.position = Some(position);
        }
        Ok(())
    }

    /// Keeps for later what cannot be read now.
    fn put_off(&mut self, opening: Opening, trouble: Trouble) {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&opening.split) else {
            return;
        };
        let known = self.known.contains_key(&opening.split);
        match trouble {
            Trouble::Again(_) => {
                queue.trouble = Some(trouble);
                state.openings.push(opening);
            }
            Trouble::Lost(_) if self.settings.skip_lost && known => {
                state.openings.push(from_beginning(&opening.split, None, ANEW));
            }
            Trouble::Lost(_) if self.settings.skip_lost && self.settings.ends => {
                let next = opening.position.map_or(0, |position| position.next);
                queue.position = Some(Position {
                    next,
                    end: Some(next),
                    topic: [0; 16],
                });
            }
            Trouble::Lost(_) => {
                queue.trouble = (!self.settings.skip_lost).then_some(trouble);
                self.hopeless.push(opening);
            }
        }
    }

    /// Pauses what has no room or no sense, and resumes what has. Returns whether any partition is fetched or soon will be, and
    /// whether one is full.
    async fn pause(&mut self) -> (bool, bool) {
        let mut changes = Vec::new();
        let (mut any, mut full) = (false, false);
        {
            let state = &mut *self.shared.state();
            let room = (self.settings.buffer_bytes / state.queues.len().max(1)).max(1);
            for (split, queue) in &mut state.queues {
                let Some(position) = queue.position else { continue };
                let is_full = queue.bytes >= if queue.paused { room / 2 } else { room };
                let idle = queue.gone.is_some() || queue.trouble.is_some() || position.is_at_end();
                full |= is_full;
                any |= !idle;
                if queue.paused != (is_full || idle) {
                    queue.paused = !queue.paused;
                    changes.push((split.clone(), queue.paused));
                }
            }
        }
        for (split, paused) in changes {
            let Some((topic, partition)) = parts(&split) else {
                continue;
            };
            if !self
                .assigned
                .get(topic)
                .is_some_and(|assigned| assigned.contains(&partition))
            {
                continue;
            }
            match paused {
                true => self.consumer.pause(topic, &[partition]).await,
                false => self.consumer.resume(topic, &[partition]).await,
            }
        }
        (any, full)
    }

    async fn deliver(&mut self, records: Vec<ConsumerRecord>) {
        let mut chunks: Vec<Vec<ConsumerRecord>> = Vec::new();
        for record in records {
            match chunks.last_mut() {
                Some(chunk) if chunk[0].partition == record.partition && chunk[0].topic == record.topic => {
                    chunk.push(record);
                }
                _ => chunks.push(vec![record]),
            }
        }
        let trouble = match self.settings.has_times {
            true => self.set_times(&mut chunks).await,
            false => None,
        };
        // The position also passes what is no record: the ends of transactions, and what was compacted away.
        let partitions = self.consumer.lag().await;
        let state = &mut *self.shared.state();
        state.trouble = trouble;
        let mut some = !chunks.is_empty();
        for mut chunk in chunks {
            let split = format!("{}/{}", chunk[0].topic, chunk[0].partition);
            let Some(queue) = state.queues.get_mut(&split) else {
                continue;
            };
            let Some(position) = queue.position else { continue };
            if let Some(end) = position.end {
                chunk.retain(|record| record.offset < end);
            }
            if !chunk.is_empty() {
                queue.bytes += bytes(&chunk);
                queue.chunks.push_back(Chunk {
                    records: chunk,
                    position,
                });
            }
        }
        for (TopicPartition { topic, partition, .. }, known) in partitions {
            let Some(queue) = state.queues.get_mut(&format!("{topic}/{partition}")) else {
                continue;
            };
            if let (Some(position), Some(next)) = (&mut queue.position, known.position) {
                some |= position.next != next;
                position.next = next;
                if let Some(lag) = known.lag.filter(|_| !known.stale) {
                    queue.first_end.get_or_insert(next.saturating_add_unsigned(lag));
                    queue.at_end = (lag == 0).then(Instant::now);
                }
            }
        }
        if some {
            self.shared.waker.wake();
        }
    }

    /// Gives records the times at which they were appended, in topics in which that is their time. What gets none is fetched again.
    async fn set_times(&mut self, chunks: &mut Vec<Vec<ConsumerRecord>>) -> Option<Trouble> {
        let mut trouble = None;
        for mut chunk in std::mem::take(chunks) {
            let Err(error) = self.set_times_of(&mut chunk).await else {
                chunks.push(chunk);
                continue;
            };
            let (topic, partition) = (&*chunk[0].topic, chunk[0].partition);
            let again = self.consumer.seek(topic, partition, chunk[0].offset).await;
            trouble = Some(Trouble::Again(format!(
                "cannot find out when records of {topic}/{partition} were appended: {}",
                again.err().unwrap_or(error)
            )));
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        trouble
    }

    async fn set_times_of(&mut self, chunk: &mut [ConsumerRecord]) -> krafka::Result<()> {
        let is_appended = |record: &&mut ConsumerRecord| record.timestamp_type == TimestampType::LogAppendTime;
        let mut records: Vec<&mut ConsumerRecord> = chunk.iter_mut().filter(is_appended).collect();
        let Some(first) = records.first() else { return Ok(()) };
        let partition = TopicPartition::new(&*first.topic, first.partition);
        let split = format!("{}/{}", partition.topic, partition.partition);
        let stamps: Vec<(i64, i64)> = records.iter().map(|record| (record.offset, record.timestamp)).collect();
        let mut known = self.appended.remove(&split);
        let times = times_of(&mut known, &stamps, async |moment| self.find(&partition, moment).await).await?;
        self.appended.extend(known.map(|known| (split, known)));
        for (record, time) in records.iter_mut().zip(times) {
            record.timestamp = time;
        }
        Ok(())
    }

    /// The offset and the time of the first record of a partition that is not older than a moment.
    async fn find(&self, partition: &TopicPartition, moment: i64) -> krafka::Result<Option<(i64, i64)>> {
        // Where there is none, the other question would be asked again and again.
        let split = [(&*partition.topic, partition.partition)];
        let offset = self
            .consumer
            .offsets_for_times(&split, moment)
            .await
            .into_values()
            .next();
        if offset.transpose()?.is_none_or(|offset| offset < 0) {
            return Ok(None);
        }
        let wanted = [(partition.clone(), OffsetSpec::Timestamp(moment))];
        let found = self.admin.list_offsets(wanted, ListOffsetsOptions::default()).await?;
        let found = found.into_values().next().transpose()?;
        Ok(found.and_then(|found| Some((found.offset, found.timestamp?))))
    }

    /// The brokers have no longer what was to be read next.
    fn lose(&mut self, partitions: Vec<(String, i32)>) {
        let state = &mut *self.shared.state();
        for (topic, partition) in partitions {
            let split = format!("{topic}/{partition}");
            let Some(queue) = state.queues.get_mut(&split) else {
                continue;
            };
            let Some(position) = queue.position else { continue };
            if self.settings.skip_lost {
                queue.position = None;
                state
                    .openings
                    .push(from_beginning(&split, position.end, "records are no longer there"));
            } else {
                queue.trouble = Some(Trouble::Lost(format!(
                    "offset {} of partition {split} is no longer there: Kafka has removed records that were not read; with \
                     lost = 'skip' the job goes on with what is left",
                    position.next
                )));
            }
        }
        self.shared.waker.wake();
    }

    /// Tells the group how far snapshots that count have come.
    async fn tell_group(&mut self) {
        let Some(group) = &self.settings.group else { return };
        if Instant::now() < self.tell_group_at {
            return;
        }
        let committed = std::mem::take(&mut self.shared.state().committed);
        if committed.is_empty() {
            return;
        }
        self.tell_group_at = Instant::now() + TELL_GROUP_EVERY;
        let offsets = committed.iter().filter_map(|(split, offset)| {
            let (topic, partition) = parts(split)?;
            Some((TopicPartition::new(topic, partition), *offset))
        });
        let options = AlterConsumerGroupOffsetsOptions::default();
        let told = self
            .admin
            .alter_consumer_group_offsets(&**group, offsets, options)
            .await;
        let failure = match told {
            Ok(results) => results.into_values().find_map(Result::err),
            Err(error) => Some(error),
        };
        if let Some(error) = failure {
            tracing::warn!(group, error = %error, "cannot tell a group how far its topics were read");
        }
    }
}

/// How brokers are asked for the first offset and for the one behind the last.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

const ANEW: &str = "the topic was made anew";

/// Reads a partition from its beginning, because what was to be read is not there.
fn from_beginning(split: &str, end: Option<i64>, why: &str) -> Opening {
    tracing::warn!(split, why, "a partition is read from its beginning");
    Opening {
        split: split.to_owned(),
        position: None,
        start: Start::Earliest,
        end,
    }
}

fn gone(split: &str) -> String {
    format!("partition {split} is no longer there")
}

fn anew(split: &str) -> String {
    format!(
        "the topic of partition {split} was removed and made anew: its old offsets mean nothing; with lost = 'skip' the job \
         reads it from its beginning"
    )
}
