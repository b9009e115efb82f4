//! The Kafka consumer thread: prefetches records for a worker's splits into bounded queues.
//!
//! A split is a partition, named `topic/number`. A partition is paused while its queue is full, after an error, and at
//! its end. Memory is bounded by the capacity of all queues plus one fetch response.

mod health;
mod queues;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use krafka::__private::kafka_metadata;
use krafka::admin::{
    AdminClient, AlterConsumerGroupOffsetsOptions, DescribeTopicsOptions, ListOffsetsOptions, ListTopicsOptions,
    OffsetSpec,
};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TimestampType, TopicPartition};
use krafka::{ConsumerRecord, KrafkaError};
use parking_lot::Mutex;
use proffer_errors::with_causes;
use regex::Regex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::health::PROBE_INTERVAL;
use self::queues::{Chunk, FetchError, FinalDiscovery, OpenRequest, Queue, Shared, bytes};
pub(super) use self::queues::{Next, QueueHandle};
use super::append_times::{LastAppendTime, lookup_append_times};
use super::cluster::{Client, Cluster, REQUEST_TIMEOUT, failed, is_unknown_topic};
use super::position::{Position, TopicId};
use crate::connect::{ConnectError, Waker};

/// The brokers' fetch wait time. It also bounds the delay of requests from the worker.
const WAIT: Duration = Duration::from_millis(50);
/// The fetch wait time while a queue is full, and may soon have space.
const WAIT_FULL: Duration = Duration::from_millis(5);
const BACKOFF: Duration = Duration::from_millis(100);
const GROUP_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for starting a source.
const START_TIMEOUT: Duration = Duration::from_secs(45);
/// The maximum size of a fetch response, in total and for one partition.
const FETCH_BYTES_MAX: usize = 16 << 20;
const PARTITION_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone)]
pub(super) enum Topics {
    Named(Vec<String>),
    /// All topics whose whole name matches, including those created later.
    Matching(Regex),
}

impl Topics {
    /// Returns true if the subscription includes `topic`.
    pub(super) fn contains(&self, topic: &str) -> bool {
        match self {
            Topics::Named(names) => names.iter().any(|name| name == topic),
            Topics::Matching(pattern) => pattern.is_match(topic),
        }
    }
}

/// The start offset of a partition without a stored position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Earliest,
    Latest,
    /// The first record at or after this time, in milliseconds since the Unix epoch.
    At(i64),
}

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) cluster: Cluster,
    pub(super) topics: Topics,
    pub(super) start: Start,
    /// True for a bounded source: each partition ends at its end offset from when it was opened.
    pub(super) ends: bool,
    pub(super) committed_only: bool,
    pub(super) discovery_interval: Duration,
    pub(super) buffer_bytes: usize,
    /// The option `lost = 'skip'`: continue when unread records are no longer available.
    pub(super) skip_lost: bool,
    /// The consumer group to which offsets are committed.
    pub(super) group: Option<String>,
    /// True if record timestamps are used.
    pub(super) has_times: bool,
}

/// The worker's handle to the consumer thread. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct ReaderHandle {
    shared: Arc<Shared>,
}

impl Drop for ReaderHandle {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.notify.notify_one();
    }
}

impl ReaderHandle {
    /// Starts the thread, connects, and discovers the partitions.
    pub(super) fn start(settings: Settings, waker: Waker) -> Result<ReaderHandle, ConnectError> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            notify: Notify::new(),
            waker,
            brokers: settings.cluster.brokers().to_owned(),
        });
        let feed = ReaderHandle {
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
                Err(error) => drop(tell.send(Err(ConnectError::lost(
                    "failed to start the Kafka consumer runtime",
                    error,
                )))),
            }
        };
        thread::Builder::new()
            .name("kafka-reader".to_owned())
            .spawn(read)
            .map_err(|error| ConnectError::again("failed to start the Kafka consumer thread", error))?;
        let begun = begun.recv_timeout(START_TIMEOUT);
        let silent = |error| ConnectError::again(format!("Kafka at {} is not responding", feed.shared.brokers), error);
        begun.map_err(silent)??;
        Ok(feed)
    }

    /// All partitions discovered so far.
    pub(super) fn splits(&self) -> BTreeSet<String> {
        self.shared.state().splits.clone()
    }

    /// Requests a final partition discovery. Returns true once it has completed.
    pub(super) fn is_final_discovery_done(&self) -> bool {
        let state = &mut *self.shared.state();
        if state.final_discovery == FinalDiscovery::Later {
            state.final_discovery = FinalDiscovery::Wanted;
            self.shared.notify.notify_one();
        }
        state.final_discovery == FinalDiscovery::Done
    }

    /// Starts fetching a partition at `position`, or else at `start`.
    pub(super) fn open(&self, split: &str, position: Option<Position>, start: Start) -> QueueHandle {
        let mut state = self.shared.state();
        state.queues.insert(split.to_owned(), Queue::default());
        state.open_requests.push(OpenRequest {
            split: split.to_owned(),
            position,
            start,
            end: None,
        });
        self.shared.notify.notify_one();
        QueueHandle {
            shared: Arc::clone(&self.shared),
            split: split.to_owned(),
        }
    }
}

pub(super) fn parse_split(split: &str) -> Option<(&str, i32)> {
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
        reader.poll().await;
    }
    reader.connection.close().await;
}

struct Connection {
    admin: AdminClient,
    consumer: Consumer,
    client: Client,
    request_timeout: Duration,
}

impl Connection {
    async fn open(settings: &Settings, request_timeout: Duration) -> Result<Connection, ConnectError> {
        let kafka = settings.cluster.connect(request_timeout).await?;
        let isolation = match settings.committed_only {
            true => IsolationLevel::ReadCommitted,
            false => IsolationLevel::ReadUncommitted,
        };
        let fetch_bytes = settings.buffer_bytes.min(FETCH_BYTES_MAX);
        let partition_bytes = (settings.buffer_bytes / 8).min(PARTITION_BYTES_MAX);
        let consumer = kafka
            .consumer_without_group()
            .auto_offset_reset(AutoOffsetReset::None)
            .enable_auto_commit(false)
            .isolation_level(isolation)
            .max_poll_records(-1)
            .max_buffered_records(0)
            .fetch_max_bytes(fetch_bytes as i32)
            .max_partition_fetch_bytes(partition_bytes as i32)
            .fetch_max_wait(WAIT)
            .idle_poll_backoff(WAIT_FULL)
            .lag_staleness_threshold(PROBE_INTERVAL / 4)
            .metrics_push(false);
        let consumer = consumer.build().await;
        Ok(Connection {
            consumer: consumer.map_err(|error| failed("failed to create a Kafka consumer", error))?,
            admin: kafka.admin().default_api_timeout(REQUEST_TIMEOUT),
            client: kafka,
            request_timeout,
        })
    }

    async fn close(self) {
        let _ = tokio::time::timeout(BACKOFF, self.consumer.close()).await;
    }

    /// Returns true if `position` belongs to the topic that currently has this name.
    fn fetches(&self, topic: &str, position: &Position) -> bool {
        let id = kafka_metadata(&self.client).topic_id_for_name(topic);
        id.is_none_or(|id| position.is_of(&id))
    }
}

struct Reader {
    settings: Settings,
    shared: Arc<Shared>,
    connection: Connection,
    /// The topic id of each split, from the last discovery.
    known: BTreeMap<String, TopicId>,
    assigned: BTreeMap<String, Vec<i32>>,
    /// The last known append time of each split.
    appended: BTreeMap<String, LastAppendTime>,
    /// Partitions that failed to open with a permanent error. They are retried after each discovery.
    failed_opens: Vec<OpenRequest>,
    discover_at: Instant,
    commit_group_at: Instant,
    probe_at: Instant,
    /// The time of the last slow fetch.
    slow_fetch_at: Instant,
}

impl Reader {
    async fn connect(settings: Settings, shared: Arc<Shared>) -> Result<Reader, ConnectError> {
        let mut reader = Reader {
            connection: Connection::open(&settings, REQUEST_TIMEOUT).await?,
            known: BTreeMap::new(),
            assigned: BTreeMap::new(),
            appended: BTreeMap::new(),
            failed_opens: Vec::new(),
            discover_at: Instant::now() + settings.discovery_interval,
            commit_group_at: Instant::now(),
            probe_at: Instant::now(),
            slow_fetch_at: Instant::now(),
            settings,
            shared,
        };
        let missing = reader.discover().await?;
        match missing.first() {
            Some(topic) => Err(ConnectError::gone(format!(
                "topic {topic} does not exist in Kafka at {}",
                reader.settings.cluster.brokers()
            ))),
            None => Ok(reader),
        }
    }

    async fn poll(&mut self) {
        let is_last = self.shared.state().final_discovery == FinalDiscovery::Wanted;
        if is_last || Instant::now() >= self.discover_at {
            let looked = self.discover().await;
            self.discover_at = Instant::now() + self.settings.discovery_interval;
            let state = &mut *self.shared.state();
            if is_last && looked.is_ok() {
                state.final_discovery = FinalDiscovery::Done;
            }
            state.trouble = looked.err().map(|error| FetchError::Again(with_causes(&error)));
        }
        let open_requests = std::mem::take(&mut self.shared.state().open_requests);
        if !open_requests.is_empty() {
            self.open(open_requests).await;
        }
        self.drain().await;
        self.commit_group().await;
        let (any, full) = self.pause().await;
        if !any {
            let _ = tokio::time::timeout(WAIT, self.shared.notify.notified()).await;
            return;
        }
        let began = Instant::now();
        let polled = self.connection.consumer.poll(if full { WAIT_FULL } else { WAIT }).await;
        let fetch_time = began.elapsed();
        let recreated = self.recreated().await;
        let is_current =
            |topic: &str, partition| recreated.is_empty() || !recreated.contains(&format!("{topic}/{partition}"));
        match polled {
            Ok(mut records) => {
                records.retain(|record| is_current(&record.topic, record.partition));
                self.deliver(records, &recreated).await;
            }
            Err(KrafkaError::NoOffset { mut partitions }) => {
                partitions.retain(|(topic, partition)| is_current(topic, *partition));
                self.handle_out_of_range(partitions).await;
            }
            Err(error) => {
                self.shared.state().trouble = Some(FetchError::Again(format!("failed to fetch from Kafka: {error}")));
                self.shared.waker.wake();
                tokio::time::sleep(BACKOFF).await;
            }
        }
        self.adapt_timeout(fetch_time).await;
        self.probe().await;
    }

    /// Returns the splits whose topic was recreated, which invalidates their offsets.
    async fn recreated(&mut self) -> BTreeSet<String> {
        let (mut splits, mut topics) = (BTreeSet::new(), BTreeSet::new());
        for (split, queue) in &self.shared.state().queues {
            if let (Some((topic, _)), Some(position)) = (parse_split(split), &queue.position)
                && !self.connection.fetches(topic, position)
            {
                splits.insert(split.clone());
                topics.extend((!queue.paused).then(|| topic.to_owned()));
            }
        }
        if !topics.is_empty() {
            // Either the consumer's metadata or the last discovery is stale.
            self.refresh_metadata(&topics).await;
            self.discover_at = Instant::now();
        }
        splits
    }

    /// Discovers the current partitions. Returns the subscribed topics that do not exist.
    async fn discover(&mut self) -> Result<Vec<String>, ConnectError> {
        let topics = match &self.settings.topics {
            Topics::Named(names) => names.clone(),
            Topics::Matching(_) => {
                let names = self.connection.admin.list_topics(ListTopicsOptions::default()).await;
                let mut names = names.map_err(|error| failed("failed to list Kafka topics", error))?;
                names.retain(|name| self.settings.topics.contains(name));
                names
            }
        };
        let mut missing = Vec::new();
        let mut known = BTreeMap::new();
        if !topics.is_empty() {
            let described = self
                .connection
                .admin
                .describe_topics(&topics, DescribeTopicsOptions::default())
                .await;
            for (topic, described) in described.map_err(|error| failed("failed to describe Kafka topics", error))? {
                match described {
                    Ok(described) => {
                        let names = described
                            .partitions
                            .iter()
                            .map(|part| format!("{topic}/{}", part.partition));
                        known.extend(names.map(|name| (name, described.topic_id)));
                    }
                    Err(error) if is_unknown_topic(&error) => missing.push(topic),
                    Err(error) => return Err(failed(format!("failed to describe Kafka topic {topic}"), error)),
                }
            }
        }
        self.known = known;
        self.compare();
        Ok(missing)
    }

    /// Checks each open partition against the last discovery, for deleted and recreated topics.
    fn compare(&mut self) {
        let state = &mut *self.shared.state();
        state.splits.extend(self.known.keys().cloned());
        state.open_requests.append(&mut self.failed_opens);
        for (split, queue) in &mut state.queues {
            let Some(position) = &mut queue.position else { continue };
            queue.gone = match self.known.get(split) {
                Some(id) if position.is_of(id) => None,
                Some(_) if self.settings.skip_lost => {
                    queue.position = None;
                    state.open_requests.push(from_beginning(split, None, RECREATED));
                    None
                }
                Some(_) => Some(FetchError::Lost(recreated(split))),
                None if self.settings.skip_lost => {
                    position.end = self.settings.ends.then_some(position.next);
                    None
                }
                None => Some(FetchError::Lost(gone(split))),
            };
        }
        self.shared.waker.wake();
    }

    async fn open(&mut self, open_requests: Vec<OpenRequest>) {
        let mut asked: BTreeMap<i64, Vec<(&str, i32)>> = BTreeMap::new();
        let mut ask = |time: i64, split| asked.entry(time).or_default().extend(parse_split(split));
        for OpenRequest {
            split,
            position,
            start,
            end,
        } in &open_requests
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
            for ((topic, partition), offset) in self.connection.consumer.offsets_for_times(&partitions, time).await {
                offsets.insert((time, format!("{topic}/{partition}")), offset);
            }
        }
        let mut unreachable = BTreeSet::new();
        for opening in open_requests {
            let placed = self.place(&opening, &offsets);
            let begun = match placed {
                Ok(position) => self.begin(&opening.split, position).await,
                Err(trouble) => Err(trouble),
            };
            if let Err(trouble) = begun {
                if let (FetchError::Again(_), Some((topic, _))) = (&trouble, parse_split(&opening.split)) {
                    unreachable.insert(topic.to_owned());
                }
                self.defer_open(opening, trouble);
            }
        }
        if !unreachable.is_empty() {
            self.refresh_metadata(&unreachable).await;
        }
        self.shared.waker.wake();
    }

    /// Sets the end offsets of draining partitions to their current ends.
    async fn drain(&mut self) {
        let drained = std::mem::take(&mut self.shared.state().drained);
        if drained.is_empty() {
            return;
        }
        let partitions: Vec<_> = drained.iter().filter_map(|split| parse_split(split)).collect();
        let ends = self.connection.consumer.offsets_for_times(&partitions, LATEST).await;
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

    /// Resolves the start and end offsets of a partition.
    fn place(
        &self,
        opening: &OpenRequest,
        offsets: &BTreeMap<(i64, String), krafka::Result<i64>>,
    ) -> Result<Position, FetchError> {
        let split = &opening.split;
        let offset = |time: i64| match offsets.get(&(time, split.clone())) {
            Some(Ok(offset)) => Ok(*offset),
            Some(Err(error)) => Err(FetchError::Again(format!(
                "failed to look up the offsets of partition {split}: {error}"
            ))),
            None => Err(FetchError::Again(format!(
                "failed to look up the offsets of partition {split}"
            ))),
        };
        let topic = *self.known.get(split).ok_or_else(|| FetchError::Lost(gone(split)))?;
        let position = opening.position;
        let next = match (position, opening.start) {
            (Some(position), _) if position.is_of(&topic) => position.next,
            (Some(_), _) => return Err(FetchError::Lost(recreated(split))),
            (None, Start::Earliest) => offset(EARLIEST)?,
            (None, Start::Latest) => offset(LATEST)?,
            (None, Start::At(time)) => match offset(time)? {
                none if none < 0 => offset(LATEST)?,
                next => next,
            },
        };
        let stored = position
            .and_then(|position| position.end)
            .filter(|_| self.settings.ends);
        let end = match opening.end.or(stored) {
            None if self.settings.ends => Some(offset(LATEST)?),
            end => end,
        };
        Ok(Position { next, end, topic })
    }

    async fn begin(&mut self, split: &str, position: Position) -> Result<(), FetchError> {
        let (topic, partition) = parse_split(split).ok_or_else(|| FetchError::Lost(gone(split)))?;
        if !position.is_at_end() {
            let assigned = self.assigned.entry(topic.to_owned()).or_default();
            if !assigned.contains(&partition) {
                assigned.push(partition);
            }
            let begun = match self.connection.consumer.assign(topic, assigned.clone()).await {
                Ok(()) => self.connection.consumer.seek(topic, partition, position.next).await,
                Err(error) => Err(error),
            };
            begun.map_err(|error| FetchError::Again(format!("failed to start reading partition {split}: {error}")))?;
        }
        if let Some(queue) = self.shared.state().queues.get_mut(split) {
            queue.trouble = None;
            queue.position = Some(position);
            queue.responded_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Handles a partition that failed to open: retries it later, or skips it.
    fn defer_open(&mut self, opening: OpenRequest, trouble: FetchError) {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&opening.split) else {
            return;
        };
        let known = self.known.contains_key(&opening.split);
        match trouble {
            FetchError::Again(_) => {
                queue.trouble = Some(trouble);
                state.open_requests.push(opening);
            }
            FetchError::Lost(_) if self.settings.skip_lost && known => {
                state
                    .open_requests
                    .push(from_beginning(&opening.split, None, RECREATED));
            }
            FetchError::Lost(_) if self.settings.skip_lost && self.settings.ends => {
                let next = opening.position.map_or(0, |position| position.next);
                queue.position = Some(Position {
                    next,
                    end: Some(next),
                    topic: [0; 16],
                });
            }
            FetchError::Lost(_) => {
                queue.trouble = (!self.settings.skip_lost).then_some(trouble);
                self.failed_opens.push(opening);
            }
        }
    }

    /// Pauses the partitions that are full, failing or at their end, and resumes the others. Returns whether any is or
    /// soon will be fetched, and whether any is full.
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
                    queue.responded_at = Some(Instant::now());
                    changes.push((split.clone(), queue.paused));
                }
            }
        }
        for (split, paused) in changes {
            let Some((topic, partition)) = parse_split(&split) else {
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
                true => self.connection.consumer.pause(topic, &[partition]).await,
                false => self.connection.consumer.resume(topic, &[partition]).await,
            }
        }
        (any, full)
    }

    async fn deliver(&mut self, records: Vec<ConsumerRecord>, recreated: &BTreeSet<String>) {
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
        // The position also moves past transaction markers and compacted records.
        let partitions = self.connection.consumer.lag().await;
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
            let split = format!("{topic}/{partition}");
            let Some(queue) = state.queues.get_mut(&split).filter(|_| !recreated.contains(&split)) else {
                continue;
            };
            if let (Some(position), Some(next)) = (&mut queue.position, known.position) {
                let has_moved = std::mem::replace(&mut position.next, next) != next;
                some |= has_moved;
                if let Some(lag) = known.lag.filter(|_| has_moved || !known.stale) {
                    queue.record_end(next, lag);
                }
            }
        }
        if some {
            self.shared.waker.wake();
        }
    }

    /// Sets the append times of records in `LogAppendTime` topics. Chunks for which that fails are fetched again.
    async fn set_times(&mut self, chunks: &mut Vec<Vec<ConsumerRecord>>) -> Option<FetchError> {
        let mut trouble = None;
        for mut chunk in std::mem::take(chunks) {
            let Err(error) = self.set_times_of(&mut chunk).await else {
                chunks.push(chunk);
                continue;
            };
            let (topic, partition) = (&*chunk[0].topic, chunk[0].partition);
            let again = self.connection.consumer.seek(topic, partition, chunk[0].offset).await;
            trouble = Some(FetchError::Again(format!(
                "failed to look up the append times of records in {topic}/{partition}: {}",
                again.err().unwrap_or(error)
            )));
            tokio::time::sleep(BACKOFF).await;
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
        let times =
            lookup_append_times(&mut known, &stamps, async |moment| self.find(&partition, moment).await).await?;
        self.appended.extend(known.map(|known| (split, known)));
        for (record, time) in records.iter_mut().zip(times) {
            record.timestamp = time;
        }
        Ok(())
    }

    /// The offset and timestamp of a partition's first record at or after a time.
    async fn find(&self, partition: &TopicPartition, moment: i64) -> krafka::Result<Option<(i64, i64)>> {
        // Check first that there is one, because `list_offsets` would otherwise keep retrying.
        let split = [(&*partition.topic, partition.partition)];
        let offset = self
            .connection
            .consumer
            .offsets_for_times(&split, moment)
            .await
            .into_values()
            .next();
        if offset.transpose()?.is_none_or(|offset| offset < 0) {
            return Ok(None);
        }
        let wanted = [(partition.clone(), OffsetSpec::Timestamp(moment))];
        let found = self
            .connection
            .admin
            .list_offsets(wanted, ListOffsetsOptions::default())
            .await?;
        let found = found.into_values().next().transpose()?;
        Ok(found.and_then(|found| Some((found.offset, found.timestamp?))))
    }

    /// Handles partitions whose next offset is out of the brokers' range.
    async fn handle_out_of_range(&mut self, partitions: Vec<(String, i32)>) {
        let asked: Vec<_> = partitions
            .iter()
            .map(|(topic, partition)| (&**topic, *partition))
            .collect();
        for ((topic, partition), first) in self.connection.consumer.offsets_for_times(&asked, EARLIEST).await {
            let split = format!("{topic}/{partition}");
            let state = &mut *self.shared.state();
            // Without a response, the next fetch fails the same way, and this is retried.
            let (Some(queue), Ok(first)) = (state.queues.get_mut(&split), first) else {
                continue;
            };
            let Some(Position { next, end, .. }) = queue.position else {
                continue;
            };
            let why = match first - next {
                removed @ 1.. => format!("Kafka has deleted {removed} unread offsets"),
                _ => "the partition was truncated".to_owned(),
            };
            if self.settings.skip_lost {
                queue.position = None;
                state.open_requests.push(from_beginning(&split, end, &why));
            } else {
                queue.trouble = Some(FetchError::Lost(format!(
                    "offset {next} of partition {split} is no longer available: {why}; with lost = 'skip' the \
                     job continues at offset {first}"
                )));
            }
        }
        self.shared.waker.wake();
    }

    /// Commits the offsets of the newest committed snapshot to the consumer group.
    async fn commit_group(&mut self) {
        let Some(group) = &self.settings.group else { return };
        if Instant::now() < self.commit_group_at {
            return;
        }
        let committed = std::mem::take(&mut self.shared.state().committed);
        if committed.is_empty() {
            return;
        }
        let offsets = committed.iter().filter_map(|(split, offset)| {
            let (topic, partition) = parse_split(split)?;
            Some((TopicPartition::new(topic, partition), *offset))
        });
        let options = AlterConsumerGroupOffsetsOptions::default();
        let result = self
            .connection
            .admin
            .alter_consumer_group_offsets(&**group, offsets, options)
            .await;
        let failure = match result {
            Ok(results) => results.into_values().find_map(Result::err),
            Err(error) => Some(error),
        };
        self.commit_group_at = Instant::now() + GROUP_COMMIT_INTERVAL;
        if let Some(error) = failure {
            tracing::warn!(group, %error, "failed to commit consumer group offsets");
            // A missing coordinator must not keep the reader from fetching.
            self.commit_group_at += 3 * REQUEST_TIMEOUT;
            let pending = &mut self.shared.state().committed;
            *pending = committed.into_iter().chain(std::mem::take(pending)).collect();
        }
    }
}

/// The ListOffsets timestamps for the earliest offset and the end offset.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

const RECREATED: &str = "the topic was recreated";

/// Restarts a partition at its earliest offset, because the stored one is no longer available.
fn from_beginning(split: &str, end: Option<i64>, why: &str) -> OpenRequest {
    tracing::warn!(split, why, "reading a partition from its earliest offset");
    OpenRequest {
        split: split.to_owned(),
        position: None,
        start: Start::Earliest,
        end,
    }
}

fn gone(split: &str) -> String {
    format!("partition {split} no longer exists")
}

fn recreated(split: &str) -> String {
    format!(
        "the topic of partition {split} was deleted and recreated, so its stored offsets are invalid; with \
         lost = 'skip' the job reads it from the beginning"
    )
}
