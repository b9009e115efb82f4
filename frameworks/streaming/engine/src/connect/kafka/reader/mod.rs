//! Fetches ahead for the splits of a worker, on a thread of its own, and no further than there is room.
//!
//! A split is a partition, by the name `topic/number`. What was fetched waits in its queue; a partition whose queue is full is
//! paused, and so is one that is in trouble or at its end. Memory is bounded by the room of all queues and one answer more.

mod health;
mod queues;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use krafka::__private::kafka_metadata;
use krafka::admin::{
    AdminClient, AlterConsumerGroupOffsetsOptions, DescribeTopicsOptions, ListOffsetsOptions, ListTopicsOptions,
    OffsetSpec,
};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TimestampType, TopicPartition};
use krafka::{ConsumerRecord, KrafkaError};
use proffer_errors::with_causes;
use regex::Regex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::health::PROBE_INTERVAL;
use self::queues::{Chunk, LastLook, Opening, Queue, Shared, Trouble, bytes};
pub(super) use self::queues::{Next, Tap};
use super::append_times::{LastAppendTime, times_of};
use super::cluster::{Client, Cluster, REQUEST_TIMEOUT, failed, is_unknown_topic};
use super::position::{Position, TopicId};
use crate::connect::{ConnectError, Waker};

/// How long brokers are asked to wait for something new. What the worker wants meanwhile waits as long at most.
const WAIT: Duration = Duration::from_millis(50);
/// The same while a queue was full, and may have room soon.
const WAIT_FULL: Duration = Duration::from_millis(5);
const BACKOFF: Duration = Duration::from_millis(100);
const GROUP_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a source may take to begin.
const START_TIMEOUT: Duration = Duration::from_secs(45);
/// What an answer of a broker may have, in bytes, and what it may have of one partition.
const ANSWER_BYTES_MAX: usize = 16 << 20;
const PARTITION_BYTES_MAX: usize = 1 << 20;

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

impl Feed {
    /// Connects, and finds the partitions that there are.
    pub(super) fn start(settings: Settings, waker: Waker) -> Result<Feed, ConnectError> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            stirred: Notify::new(),
            waker,
            brokers: settings.cluster.brokers().to_owned(),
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
        let begun = begun.recv_timeout(START_TIMEOUT);
        let silent = |error| ConnectError::again(format!("Kafka at {} does not answer", feed.shared.brokers), error);
        begun.map_err(silent)??;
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
            .lag_staleness_threshold(PROBE_INTERVAL / 4)
            .metrics_push(false);
        let consumer = consumer.build().await;
        Ok(Connection {
            consumer: consumer.map_err(|error| failed("cannot read from Kafka", error))?,
            admin: kafka.admin().default_api_timeout(REQUEST_TIMEOUT),
            client: kafka,
            request_timeout,
        })
    }

    async fn close(self) {
        let _ = tokio::time::timeout(BACKOFF, self.consumer.close()).await;
    }

    /// Whether a position belongs to the topic that is fetched under this name now.
    fn fetches(&self, topic: &str, position: &Position) -> bool {
        let id = kafka_metadata(&self.client).topic_id_for_name(topic);
        id.is_none_or(|id| position.is_of(&id))
    }
}

struct Reader {
    settings: Settings,
    shared: Arc<Shared>,
    connection: Connection,
    /// The topic's id by split, as it was seen last.
    known: BTreeMap<String, TopicId>,
    assigned: BTreeMap<String, Vec<i32>>,
    /// When records of partitions were appended, by split.
    appended: BTreeMap<String, LastAppendTime>,
    /// Partitions that cannot be read as things are; tried again after each look.
    hopeless: Vec<Opening>,
    look_at: Instant,
    commit_group_at: Instant,
    probe_at: Instant,
    /// When a fetch was last slow.
    slow_fetch_at: Instant,
}

impl Reader {
    async fn connect(settings: Settings, shared: Arc<Shared>) -> Result<Reader, ConnectError> {
        let mut reader = Reader {
            connection: Connection::open(&settings, REQUEST_TIMEOUT).await?,
            known: BTreeMap::new(),
            assigned: BTreeMap::new(),
            appended: BTreeMap::new(),
            hopeless: Vec::new(),
            look_at: Instant::now() + settings.look_every,
            commit_group_at: Instant::now(),
            probe_at: Instant::now(),
            slow_fetch_at: Instant::now(),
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
            self.look_at = Instant::now() + self.settings.look_every;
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
        self.commit_group().await;
        let (any, full) = self.pause().await;
        if !any {
            let _ = tokio::time::timeout(WAIT, self.shared.stirred.notified()).await;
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
                self.lose(partitions).await;
            }
            Err(error) => {
                self.shared.state().trouble = Some(Trouble::Again(format!("cannot fetch from Kafka: {error}")));
                self.shared.waker.wake();
                tokio::time::sleep(BACKOFF).await;
            }
        }
        self.adapt_timeout(fetch_time).await;
        self.probe().await;
    }

    /// Returns the splits whose fetches go to another topic of the same name, where their offsets mean nothing.
    async fn recreated(&mut self) -> BTreeSet<String> {
        let (mut splits, mut topics) = (BTreeSet::new(), BTreeSet::new());
        for (split, queue) in &self.shared.state().queues {
            if let (Some((topic, _)), Some(position)) = (parts(split), &queue.position)
                && !self.connection.fetches(topic, position)
            {
                splits.insert(split.clone());
                topics.extend((!queue.paused).then(|| topic.to_owned()));
            }
        }
        if !topics.is_empty() {
            // Either the consumer or the last look is out of date.
            self.refresh_metadata(&topics).await;
            self.look_at = Instant::now();
        }
        splits
    }

    /// Finds the partitions that there are now. Returns the topics that should be there and are not.
    async fn look(&mut self) -> Result<Vec<String>, ConnectError> {
        let topics = match &self.settings.topics {
            Topics::Named(names) => names.clone(),
            Topics::Matching(_) => {
                let names = self.connection.admin.list_topics(ListTopicsOptions::default()).await;
                let mut names = names.map_err(|error| failed("cannot list the topics of Kafka", error))?;
                names.retain(|name| self.settings.topics.have(name));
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
            for (topic, described) in described.map_err(|error| failed("cannot look for topics in Kafka", error))? {
                match described {
                    Ok(described) => {
                        let names = described
                            .partitions
                            .iter()
                            .map(|part| format!("{topic}/{}", part.partition));
                        known.extend(names.map(|name| (name, described.topic_id)));
                    }
                    Err(error) if is_unknown_topic(&error) => missing.push(topic),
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
                    state.openings.push(from_beginning(split, None, RECREATED));
                    None
                }
                Some(_) => Some(Trouble::Lost(recreated(split))),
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
            for ((topic, partition), offset) in self.connection.consumer.offsets_for_times(&partitions, time).await {
                offsets.insert((time, format!("{topic}/{partition}")), offset);
            }
        }
        let mut unreachable = BTreeSet::new();
        for opening in openings {
            let placed = self.place(&opening, &offsets);
            let begun = match placed {
                Ok(position) => self.begin(&opening.split, position).await,
                Err(trouble) => Err(trouble),
            };
            if let Err(trouble) = begun {
                if let (Trouble::Again(_), Some((topic, _))) = (&trouble, parts(&opening.split)) {
                    unreachable.insert(topic.to_owned());
                }
                self.put_off(opening, trouble);
            }
        }
        if !unreachable.is_empty() {
            self.refresh_metadata(&unreachable).await;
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
            (Some(_), _) => return Err(Trouble::Lost(recreated(split))),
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

    async fn begin(&mut self, split: &str, position: Position) -> Result<(), Trouble> {
        let (topic, partition) = parts(split).ok_or_else(|| Trouble::Lost(gone(split)))?;
        if !position.is_at_end() {
            let assigned = self.assigned.entry(topic.to_owned()).or_default();
            if !assigned.contains(&partition) {
                assigned.push(partition);
            }
            let begun = match self.connection.consumer.assign(topic, assigned.clone()).await {
                Ok(()) => self.connection.consumer.seek(topic, partition, position.next).await,
                Err(error) => Err(error),
            };
            begun.map_err(|error| Trouble::Again(format!("cannot begin to read {split}: {error}")))?;
        }
        if let Some(queue) = self.shared.state().queues.get_mut(split) {
            queue.trouble = None;
            queue.position = Some(position);
            queue.heard_at = Some(Instant::now());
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
                state.openings.push(from_beginning(&opening.split, None, RECREATED));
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
                    queue.heard_at = Some(Instant::now());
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
        // The position also passes what is no record: the ends of transactions, and what was compacted away.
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
                    queue.heard_end(next, lag);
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
            let again = self.connection.consumer.seek(topic, partition, chunk[0].offset).await;
            trouble = Some(Trouble::Again(format!(
                "cannot find out when records of {topic}/{partition} were appended: {}",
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
    async fn lose(&mut self, partitions: Vec<(String, i32)>) {
        let asked: Vec<_> = partitions
            .iter()
            .map(|(topic, partition)| (&**topic, *partition))
            .collect();
        for ((topic, partition), first) in self.connection.consumer.offsets_for_times(&asked, EARLIEST).await {
            let split = format!("{topic}/{partition}");
            let state = &mut *self.shared.state();
            // Without an answer, the next fetch finds the same.
            let (Some(queue), Ok(first)) = (state.queues.get_mut(&split), first) else {
                continue;
            };
            let Some(Position { next, end, .. }) = queue.position else {
                continue;
            };
            let why = match first - next {
                removed @ 1.. => format!("Kafka has removed {removed} offsets that were not read"),
                _ => "the partition was truncated".to_owned(),
            };
            if self.settings.skip_lost {
                queue.position = None;
                state.openings.push(from_beginning(&split, end, &why));
            } else {
                queue.trouble = Some(Trouble::Lost(format!(
                    "offset {next} of partition {split} is no longer there: {why}; with lost = 'skip' the job continues at \
                     offset {first}"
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
            let (topic, partition) = parts(split)?;
            Some((TopicPartition::new(topic, partition), *offset))
        });
        let options = AlterConsumerGroupOffsetsOptions::default();
        let told = self
            .connection
            .admin
            .alter_consumer_group_offsets(&**group, offsets, options)
            .await;
        let failure = match told {
            Ok(results) => results.into_values().find_map(Result::err),
            Err(error) => Some(error),
        };
        self.commit_group_at = Instant::now() + GROUP_COMMIT_INTERVAL;
        if let Some(error) = failure {
            tracing::warn!(group, %error, "cannot commit the offsets of a consumer group");
            // A missing coordinator must not keep the reader from fetching.
            self.commit_group_at += 3 * REQUEST_TIMEOUT;
            let pending = &mut self.shared.state().committed;
            *pending = committed.into_iter().chain(std::mem::take(pending)).collect();
        }
    }
}

/// How brokers are asked for the first offset and for the one behind the last.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

const RECREATED: &str = "the topic was recreated";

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

fn recreated(split: &str) -> String {
    format!(
        "the topic of partition {split} was removed and created again: its old offsets mean nothing; with lost = 'skip' the job \
         reads it from its beginning"
    )
}
