//! The Kafka consumer thread. It prefetches the records of a worker's partitions into bounded queues.
//!
//! Each partition is a *split* of the source, named `topic/number`. Fetching is paused for a partition while its queue
//! is full, after an error, and at its end offset. Memory is bounded by the capacity of all queues plus one fetch
//! response.

mod discovery;
mod health;
mod queues;
mod seek;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use krafka::__private::kafka_metadata;
use krafka::admin::{AdminClient, AlterConsumerGroupOffsetsOptions, ListOffsetsOptions, OffsetSpec};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TimestampType, TopicPartition};
use krafka::{ConsumerRecord, KrafkaError};
use parking_lot::Mutex;
use regex::Regex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::health::PROBE_INTERVAL;
use self::queues::{Chunk, FetchError, FinalDiscovery, OpenRequest, Queue, Shared, bytes};
pub(super) use self::queues::{Listing, QueueHandle, QueuePoll};
pub(super) use self::seek::seek;
use super::append_times::{LastAppendTime, lookup_append_times};
use super::client_thread;
use super::cluster::{Client, Cluster, REQUEST_TIMEOUT, classify_error};
use super::position::{Position, TopicId};
use crate::connect::{ConnectError, Waker};

/// How long a broker may wait for records before it answers a fetch. The worker's requests to this thread are handled
/// between fetches, so they wait at most as long.
const FETCH_WAIT: Duration = Duration::from_millis(50);
/// Replaces [`FETCH_WAIT`] while a queue is full, so that its partition resumes soon after the worker has made space.
const FETCH_WAIT_WHEN_FULL: Duration = Duration::from_millis(5);
const BACKOFF: Duration = Duration::from_millis(100);
const OFFSET_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a stopping worker waits for its last commit of offsets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// True for a bounded source: each partition is read up to the end offset that it had when it was opened.
    pub(super) bounded: bool,
    pub(super) read_committed: bool,
    pub(super) discovery_interval: Duration,
    pub(super) buffer_bytes: usize,
    /// The option `lost = 'skip'`: continue instead of failing if Kafka has deleted records that the job has not read
    /// yet.
    pub(super) skip_lost: bool,
    /// The consumer group to which offsets are committed.
    pub(super) group: Option<String>,
    /// True if the job uses the column `kafka_timestamp`.
    pub(super) uses_timestamps: bool,
}

/// The worker's handle to the consumer thread. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct ReaderHandle {
    shared: Arc<Shared>,
    /// Disconnects when the thread exits. `None` if the thread commits no offsets, so that nothing waits for it.
    exit: Option<mpsc::Receiver<client_thread::StartResult>>,
}

impl Drop for ReaderHandle {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.notify.notify_one();
        if let Some(exit) = &self.exit {
            let _ = exit.recv_timeout(CLOSE_TIMEOUT);
        }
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
        let mut handle = ReaderHandle {
            shared: Arc::clone(&shared),
            exit: None,
        };
        let commits_offsets = settings.group.is_some();
        let (_, reports) = client_thread::spawn("kafka-reader", "consumer", move |runtime, started| {
            runtime.block_on(read(settings, shared, started));
        })?;
        let started = reports.recv_timeout(START_TIMEOUT);
        let not_responding =
            |error| ConnectError::retriable(format!("Kafka at {} is not responding", handle.shared.brokers), error);
        started.map_err(not_responding)??;
        handle.exit = commits_offsets.then_some(reports);
        Ok(handle)
    }

    pub(super) fn listing(&self) -> Listing {
        self.shared.state().listing.clone()
    }

    /// Requests a partition discovery before the end of its interval.
    pub(super) fn request_listing(&self) {
        self.shared.state().is_listing_awaited = true;
    }

    /// Requests a final partition discovery. Returns true once it has completed, or while discovery fails.
    pub(super) fn is_final_discovery_done(&self) -> bool {
        let state = &mut *self.shared.state();
        if state.final_discovery == FinalDiscovery::NotRequested {
            state.final_discovery = FinalDiscovery::Requested;
            self.shared.notify.notify_one();
        }
        state.final_discovery == FinalDiscovery::Done || state.listing.error.is_some()
    }

    /// Starts fetching a partition at `position`, or else at `start`.
    pub(super) fn open(&self, split: &str, position: Option<Position>, start: Start) -> QueueHandle {
        let mut state = self.shared.state();
        // A partition that had vanished is still paused in the consumer.
        let previous = state
            .queues
            .remove(split)
            .filter(|queue| queue.has_vanished)
            .unwrap_or_default();
        let position = position.or(previous.position);
        state.queues.insert(
            split.to_owned(),
            Queue {
                paused: previous.paused,
                ..Queue::default()
            },
        );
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

fn split_name(topic: &str, partition: i32) -> String {
    format!("{topic}/{partition}")
}

/// The inverse of [`split_name`].
pub(super) fn parse_split(split: &str) -> Option<(&str, i32)> {
    let (topic, partition) = split.rsplit_once('/')?;
    Some((topic, partition.parse().ok()?))
}

fn split_of(record: &ConsumerRecord) -> String {
    split_name(&record.topic, record.partition)
}

/// Splits fetched records into runs of one partition. Records are large, so each is moved at most once.
fn split_by_partition(records: Vec<ConsumerRecord>) -> Vec<Vec<ConsumerRecord>> {
    let runs = records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic);
    let lengths: Vec<usize> = runs.map(<[_]>::len).collect();
    if lengths.len() == 1 {
        return vec![records];
    }
    let mut records = records.into_iter();
    let chunk = |length| records.by_ref().take(length).collect();
    lengths.into_iter().map(chunk).collect()
}

async fn read(settings: Settings, shared: Arc<Shared>, started: &mpsc::Sender<client_thread::StartResult>) {
    let mut reader = match Reader::connect(settings, shared).await {
        Ok(reader) => reader,
        Err(error) => return drop(started.send(Err(error))),
    };
    if started.send(Ok(())).is_err() {
        return;
    }
    while !reader.shared.state().closed {
        reader.poll().await;
    }
    // A job ends as soon as its last snapshot is committed.
    reader.commit_offsets().await;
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
        let isolation = match settings.read_committed {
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
            .fetch_max_wait(FETCH_WAIT)
            .idle_poll_backoff(FETCH_WAIT_WHEN_FULL)
            .lag_staleness_threshold(PROBE_INTERVAL / 4)
            .metrics_push(false);
        let consumer = consumer.build().await;
        Ok(Connection {
            consumer: consumer.map_err(|error| classify_error("failed to create a Kafka consumer", error))?,
            admin: kafka.admin().default_api_timeout(REQUEST_TIMEOUT),
            client: kafka,
            request_timeout,
        })
    }

    async fn close(self) {
        let _ = tokio::time::timeout(BACKOFF, self.consumer.close()).await;
    }

    /// Looks up the first offset at or after `time` in each split. `time` may be [`EARLIEST`] or [`LATEST`].
    async fn offsets(&self, splits: &[String], time: i64) -> Vec<(String, krafka::Result<i64>)> {
        let partitions: Vec<_> = splits.iter().filter_map(|split| parse_split(split)).collect();
        let offsets = self.consumer.offsets_for_times(&partitions, time).await.into_iter();
        let by_split = offsets.map(|((topic, partition), offset)| (split_name(&topic, partition), offset));
        by_split.collect()
    }

    /// Returns true if `position` belongs to the topic that currently has this name.
    fn is_current_topic(&self, topic: &str, position: &Position) -> bool {
        let id = kafka_metadata(&self.client).topic_id_for_name(topic);
        id.is_none_or(|id| position.belongs_to(&id))
    }
}

struct Reader {
    settings: Settings,
    shared: Arc<Shared>,
    connection: Connection,
    /// The topic id of each split, from the last discovery.
    topic_ids: BTreeMap<String, TopicId>,
    assigned: BTreeMap<String, Vec<i32>>,
    /// The last known append time of each split.
    append_times: BTreeMap<String, LastAppendTime>,
    /// Partitions that failed to open with a permanent error. They are retried after each discovery.
    failed_opens: Vec<OpenRequest>,
    discover_at: Instant,
    /// The time of the next discovery, if the watermark waits for it.
    discover_early_at: Instant,
    next_offset_commit_at: Instant,
    next_probe_at: Instant,
    /// The time of the last slow fetch.
    slow_fetch_at: Instant,
}

impl Reader {
    async fn connect(settings: Settings, shared: Arc<Shared>) -> Result<Reader, ConnectError> {
        let mut reader = Reader {
            connection: Connection::open(&settings, REQUEST_TIMEOUT).await?,
            topic_ids: BTreeMap::new(),
            assigned: BTreeMap::new(),
            append_times: BTreeMap::new(),
            failed_opens: Vec::new(),
            discover_at: Instant::now() + settings.discovery_interval,
            discover_early_at: Instant::now(),
            next_offset_commit_at: Instant::now(),
            next_probe_at: Instant::now(),
            slow_fetch_at: Instant::now(),
            settings,
            shared,
        };
        reader.discover().await?;
        let missing = reader.shared.state().listing.missing.clone();
        match missing {
            Some(missing) if reader.settings.bounded => Err(ConnectError::permanent_msg(missing)),
            _ => Ok(reader),
        }
    }

    async fn poll(&mut self) {
        self.discover_if_due().await;
        let open_requests = std::mem::take(&mut self.shared.state().open_requests);
        if !open_requests.is_empty() {
            self.open(open_requests).await;
        }
        self.drain().await;
        if Instant::now() >= self.next_offset_commit_at {
            self.commit_offsets().await;
        }
        let (any_active, any_full) = self.update_paused().await;
        if !any_active {
            let _ = tokio::time::timeout(FETCH_WAIT, self.shared.notify.notified()).await;
            return;
        }
        let fetch_start = Instant::now();
        let wait = if any_full { FETCH_WAIT_WHEN_FULL } else { FETCH_WAIT };
        let polled = self.connection.consumer.poll(wait).await;
        let fetch_time = fetch_start.elapsed();
        let recreated = self.find_recreated().await;
        match polled {
            Ok(records) => self.deliver(records, &recreated).await,
            Err(KrafkaError::NoOffset { partitions }) => {
                let splits = partitions
                    .iter()
                    .map(|(topic, partition)| split_name(topic, *partition));
                self.handle_out_of_range(splits.filter(|split| !recreated.contains(split)).collect())
                    .await;
            }
            Err(error) => {
                self.shared.state().fetch_error =
                    Some(FetchError::Retriable(format!("failed to fetch from Kafka: {error}")));
                self.shared.waker.wake();
                tokio::time::sleep(BACKOFF).await;
            }
        }
        self.adapt_timeout(fetch_time).await;
        self.probe().await;
    }

    async fn open(&mut self, open_requests: Vec<OpenRequest>) {
        let mut lookups: BTreeMap<i64, Vec<String>> = BTreeMap::new();
        for request in &open_requests {
            let mut add_lookup = |time: i64| lookups.entry(time).or_default().push(request.split.clone());
            match (request.position, request.start) {
                (Some(_), _) => {}
                (None, Start::Earliest) => add_lookup(EARLIEST),
                (None, Start::Latest) => add_lookup(LATEST),
                (None, Start::At(time)) => {
                    add_lookup(time);
                    add_lookup(LATEST);
                }
            }
            let end = request.end.or(request.position.and_then(|position| position.end));
            if self.settings.bounded && end.is_none() {
                add_lookup(LATEST);
            }
        }
        let mut offsets = BTreeMap::new();
        for (time, mut splits) in lookups {
            // Brokers reject a request that names a partition twice.
            splits.dedup();
            for (split, offset) in self.connection.offsets(&splits, time).await {
                offsets.insert((time, split), offset);
            }
        }
        let mut unreachable = BTreeSet::new();
        for request in open_requests {
            let resolved = self.resolve_position(&request, &offsets);
            let started = match resolved {
                Ok(position) => self.start_fetching(&request.split, position).await,
                Err(fetch_error) => Err(fetch_error),
            };
            if let Err(fetch_error) = started {
                if let (FetchError::Retriable(_), Some((topic, _))) = (&fetch_error, parse_split(&request.split)) {
                    unreachable.insert(topic.to_owned());
                }
                self.defer_open(request, fetch_error);
            }
        }
        if !unreachable.is_empty() {
            self.refresh_metadata(&unreachable).await;
        }
        self.shared.waker.wake();
    }

    /// Sets the end offsets of draining partitions to their current ends.
    async fn drain(&mut self) {
        let drained: Vec<String> = {
            let state = self.shared.state();
            let endless = state.queues.iter().filter(|(split, queue)| {
                queue.is_draining
                    && queue.position.is_some_and(|position| position.end.is_none())
                    && self.topic_ids.contains_key(*split)
            });
            endless.map(|(split, _)| split.clone()).collect()
        };
        if drained.is_empty() {
            return;
        }
        let ends = self.connection.offsets(&drained, LATEST).await;
        let state = &mut *self.shared.state();
        for (split, end) in ends {
            let position = state.queues.get_mut(&split).and_then(|queue| queue.position.as_mut());
            if let (Some(position), Ok(end)) = (position, end) {
                position.end = Some(end);
            }
        }
        self.shared.waker.wake();
    }

    /// Resolves the start and end offsets of a partition.
    fn resolve_position(
        &self,
        request: &OpenRequest,
        offsets: &BTreeMap<(i64, String), krafka::Result<i64>>,
    ) -> Result<Position, FetchError> {
        let split = &request.split;
        let offset = |time: i64| match offsets.get(&(time, split.clone())) {
            Some(Ok(offset)) => Ok(*offset),
            Some(Err(error)) => Err(FetchError::Retriable(format!(
                "failed to look up the offsets of partition {split}: {error}"
            ))),
            None => Err(FetchError::Retriable(format!(
                "failed to look up the offsets of partition {split}"
            ))),
        };
        let topic = *self
            .topic_ids
            .get(split)
            .ok_or_else(|| FetchError::Permanent(deleted_message(split)))?;
        let position = request.position;
        let next = match (position, request.start) {
            (Some(position), _) if position.belongs_to(&topic) => position.next,
            (Some(_), _) => return Err(FetchError::Permanent(recreated_message(split))),
            (None, Start::Earliest) => offset(EARLIEST)?,
            (None, Start::Latest) => offset(LATEST)?,
            (None, Start::At(time)) => match offset(time)? {
                missing if missing < 0 => offset(LATEST)?,
                next => next,
            },
        };
        let stored = position
            .and_then(|position| position.end)
            .filter(|_| self.settings.bounded);
        let end = match request.end.or(stored) {
            None if self.settings.bounded => Some(offset(LATEST)?),
            end => end,
        };
        Ok(Position { next, end, topic })
    }

    async fn start_fetching(&mut self, split: &str, position: Position) -> Result<(), FetchError> {
        let (topic, partition) = parse_split(split).ok_or_else(|| FetchError::Permanent(deleted_message(split)))?;
        if !position.is_at_end() {
            let assigned = self.assigned.entry(topic.to_owned()).or_default();
            if !assigned.contains(&partition) {
                assigned.push(partition);
            }
            let started = match self.connection.consumer.assign(topic, assigned.clone()).await {
                Ok(()) => self.connection.consumer.seek(topic, partition, position.next).await,
                Err(error) => Err(error),
            };
            started.map_err(|error| {
                FetchError::Retriable(format!("failed to start reading partition {split}: {error}"))
            })?;
        }
        if let Some(queue) = self.shared.state().queues.get_mut(split) {
            queue.fetch_error = None;
            queue.position = Some(position);
            queue.responded_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Handles a partition that failed to open: retries it later, or skips it.
    fn defer_open(&mut self, request: OpenRequest, fetch_error: FetchError) {
        let state = &mut *self.shared.state();
        let Some(queue) = state.queues.get_mut(&request.split) else {
            return;
        };
        let exists = self.topic_ids.contains_key(&request.split);
        match fetch_error {
            FetchError::Retriable(_) => {
                queue.fetch_error = Some(fetch_error);
                state.open_requests.push(request);
            }
            FetchError::Permanent(_) if self.settings.skip_lost && exists => {
                state
                    .open_requests
                    .push(restart_from_earliest(&request.split, None, RECREATED));
            }
            FetchError::Permanent(_) if self.settings.skip_lost => {
                queue.has_vanished = true;
                queue.position = request.position;
            }
            FetchError::Permanent(_) => {
                queue.fetch_error = Some(fetch_error);
                self.failed_opens.push(request);
            }
        }
    }

    /// Pauses the partitions that are full, failing or at their end, and resumes the others. Returns whether any is or
    /// soon will be fetched, and whether any is full.
    async fn update_paused(&mut self) -> (bool, bool) {
        let mut changes = Vec::new();
        let (mut any_active, mut any_full) = (false, false);
        {
            let state = &mut *self.shared.state();
            let count = state.queues.values().filter(|queue| !queue.has_vanished).count();
            let queue_capacity = (self.settings.buffer_bytes / count.max(1)).max(1);
            for (split, queue) in &mut state.queues {
                if queue.position.is_none() && !queue.has_vanished {
                    continue;
                }
                // A paused partition resumes only when its queue is half empty.
                let is_full = queue.bytes >= queue_capacity / if queue.paused { 2 } else { 1 };
                let idle = queue.has_vanished
                    || queue.topic_error.is_some()
                    || queue.fetch_error.is_some()
                    || queue.position.is_some_and(|position| position.is_at_end());
                any_full |= is_full;
                any_active |= !idle;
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
            let assigned = self.assigned.get(topic);
            if !assigned.is_some_and(|assigned| assigned.contains(&partition)) {
                continue;
            }
            match paused {
                true => self.connection.consumer.pause(topic, &[partition]).await,
                false => self.connection.consumer.resume(topic, &[partition]).await,
            }
        }
        (any_active, any_full)
    }

    async fn deliver(&mut self, records: Vec<ConsumerRecord>, recreated: &BTreeSet<String>) {
        let mut chunks = split_by_partition(records);
        chunks.retain(|chunk| !recreated.contains(&split_of(&chunk[0])));
        let fetch_error = match self.settings.uses_timestamps {
            true => self.set_append_times(&mut chunks).await,
            false => None,
        };
        // The position also moves past transaction markers and compacted records.
        let partitions = self.connection.consumer.lag().await;
        let state = &mut *self.shared.state();
        state.fetch_error = fetch_error;
        let mut has_progress = !chunks.is_empty();
        for mut chunk in chunks {
            let Some(queue) = state.queues.get_mut(&split_of(&chunk[0])) else {
                continue;
            };
            let Some(position) = queue.position else { continue };
            if let Some(end) = position.end {
                chunk.truncate(chunk.partition_point(|record| record.offset < end));
            }
            if !chunk.is_empty() {
                queue.bytes += bytes(&chunk);
                queue.chunks.push_back(Chunk {
                    records: chunk,
                    position,
                });
            }
        }
        for (TopicPartition { topic, partition, .. }, progress) in partitions {
            let split = split_name(&topic, partition);
            let Some(queue) = state.queues.get_mut(&split).filter(|_| !recreated.contains(&split)) else {
                continue;
            };
            if let (Some(position), Some(next)) = (&mut queue.position, progress.position) {
                let has_moved = std::mem::replace(&mut position.next, next) != next;
                has_progress |= has_moved;
                if let Some(lag) = progress.lag.filter(|_| has_moved || !progress.stale) {
                    queue.record_lag(next, lag);
                }
            }
        }
        if has_progress {
            self.shared.waker.wake();
        }
    }

    /// Sets the append times of records in `LogAppendTime` topics. Chunks for which that fails are fetched again.
    async fn set_append_times(&mut self, chunks: &mut Vec<Vec<ConsumerRecord>>) -> Option<FetchError> {
        let mut fetch_error = None;
        for mut chunk in std::mem::take(chunks) {
            let Err(error) = self.set_chunk_append_times(&mut chunk).await else {
                chunks.push(chunk);
                continue;
            };
            let (topic, partition) = (&*chunk[0].topic, chunk[0].partition);
            let rewound = self.connection.consumer.seek(topic, partition, chunk[0].offset).await;
            fetch_error = Some(FetchError::Retriable(format!(
                "failed to look up the append times of records in {}: {}",
                split_of(&chunk[0]),
                rewound.err().unwrap_or(error)
            )));
            tokio::time::sleep(BACKOFF).await;
        }
        fetch_error
    }

    async fn set_chunk_append_times(&mut self, chunk: &mut [ConsumerRecord]) -> krafka::Result<()> {
        let is_appended = |record: &&mut ConsumerRecord| record.timestamp_type == TimestampType::LogAppendTime;
        let mut records: Vec<&mut ConsumerRecord> = chunk.iter_mut().filter(is_appended).collect();
        let Some(first) = records.first() else { return Ok(()) };
        let partition = TopicPartition::new(&*first.topic, first.partition);
        let split = split_of(first);
        let offset_times: Vec<(i64, i64)> = records.iter().map(|record| (record.offset, record.timestamp)).collect();
        let mut last_append = self.append_times.remove(&split);
        let times = lookup_append_times(&mut last_append, &offset_times, async |timestamp| {
            self.find_by_time(&partition, timestamp).await
        })
        .await?;
        self.append_times
            .extend(last_append.map(|last_append| (split, last_append)));
        for (record, time) in records.iter_mut().zip(times) {
            record.timestamp = time;
        }
        Ok(())
    }

    /// The offset and timestamp of a partition's first record at or after a time.
    async fn find_by_time(&self, partition: &TopicPartition, timestamp: i64) -> krafka::Result<Option<(i64, i64)>> {
        // Check first that there is one, because `list_offsets` would otherwise keep retrying.
        let split = split_name(&partition.topic, partition.partition);
        let offset = self.connection.offsets(&[split], timestamp).await.pop();
        if offset
            .map(|(_, offset)| offset)
            .transpose()?
            .is_none_or(|offset| offset < 0)
        {
            return Ok(None);
        }
        let wanted = [(partition.clone(), OffsetSpec::Timestamp(timestamp))];
        let found = self
            .connection
            .admin
            .list_offsets(wanted, ListOffsetsOptions::default())
            .await?;
        let found = found.into_values().next().transpose()?;
        Ok(found.and_then(|found| Some((found.offset, found.timestamp?))))
    }

    /// Handles partitions whose next offset is out of the brokers' range.
    async fn handle_out_of_range(&mut self, splits: Vec<String>) {
        for (split, first) in self.connection.offsets(&splits, EARLIEST).await {
            let state = &mut *self.shared.state();
            // Without a response, the next fetch fails the same way, and this is retried.
            let (Some(queue), Ok(first)) = (state.queues.get_mut(&split), first) else {
                continue;
            };
            let Some(Position { next, end, .. }) = queue.position else {
                continue;
            };
            let reason = match first - next {
                removed @ 1.. => format!("Kafka has deleted {removed} unread offsets"),
                _ => "the partition was truncated".to_owned(),
            };
            if self.settings.skip_lost {
                queue.position = None;
                state.open_requests.push(restart_from_earliest(&split, end, &reason));
            } else {
                queue.fetch_error = Some(FetchError::Permanent(format!(
                    "offset {next} of partition {split} is no longer available: {reason}; with lost = 'skip' the \
                     job continues at offset {first}"
                )));
            }
        }
        self.shared.waker.wake();
    }

    /// Commits the offsets of the newest committed snapshot to the consumer group.
    async fn commit_offsets(&mut self) {
        let Some(group) = &self.settings.group else { return };
        let mut committed = std::mem::take(&mut self.shared.state().committed);
        committed.retain(|split, _| self.topic_ids.contains_key(split));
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
        self.next_offset_commit_at = Instant::now() + OFFSET_COMMIT_INTERVAL;
        if let Some(error) = failure {
            tracing::warn!(group, %error, "failed to commit consumer group offsets");
            // A missing coordinator must not keep the reader from fetching.
            self.next_offset_commit_at += 3 * REQUEST_TIMEOUT;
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
fn restart_from_earliest(split: &str, end: Option<i64>, reason: &str) -> OpenRequest {
    tracing::warn!(
        split,
        why = reason,
        "the stored offset is unavailable; reading the partition from its earliest offset"
    );
    OpenRequest {
        split: split.to_owned(),
        position: None,
        start: Start::Earliest,
        end,
    }
}

fn deleted_message(split: &str) -> String {
    format!("partition {split} no longer exists; with lost = 'skip' the job continues without it")
}

fn recreated_message(split: &str) -> String {
    format!(
        "the topic of partition {split} was deleted and recreated, so its stored offsets are invalid; with \
         lost = 'skip' the job reads it from the beginning"
    )
}
