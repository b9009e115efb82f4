//! The Kafka producer thread. It writes each epoch (the interval between two snapshots) in one transaction, or without
//! transactions for at-least-once delivery.
//!
//! A worker has several producers, each with a transactional id and one transaction at a time:
//!
//! ```text
//! Free ──write──▶ Open ──prepare──▶ Prepared ──commit──▶ Committed ──a later transaction is committed──▶ Free
//! ```
//!
//! A producer must not be reused directly after it has committed a transaction T. The newest snapshot still lists T, so
//! a restart would repeat the commit request. That request names only the producer, so it would commit whichever
//! transaction the producer had started since. The producer is therefore free only once a newer snapshot, which no
//! longer lists T, is committed.
//!
//! T is committed with a raw request, and the client library learns of the commit only when the producer becomes free.
//! If the library committed T itself and the response was lost, the library would bump the producer epoch at once.
//! Brokers before Kafka 4 would then reject the repeated commit of T.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use krafka::admin::DescribeTopicsOptions;
use krafka::error::ErrorCode;
use krafka::producer::{
    DeliveryHandle, Producer, ProducerBuilder, TransactionState, TransactionVersion, TransactionalProducer,
};
use krafka::{Compression, KrafkaError, Record};
use tokio::sync::Notify;
use tokio::sync::mpsc::{self as commands, error::TrySendError};

use super::abort_stale;
use super::client_thread;
use super::cluster::{Client, Cluster, REQUEST_TIMEOUT, classify_error, is_unknown_topic};
use super::topic_limits::TopicLimits;
use super::transactions::{self, CommitOutcome, PreparedTransaction, TransactionConfig, TransactionalId};
use crate::connect::ConnectError;

/// The capacity of the command queue.
const QUEUE_CAPACITY: usize = 16;
/// How long a record is retried before the worker fails. Commits wait behind writes, so this must stay far below the
/// transaction timeout. The restarted worker then still has time to commit the prepared transactions.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const BATCH_BYTES: usize = 256 << 10;
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the worker blocks for a response before it does other work.
const POLL_TIMEOUT: Duration = Duration::from_millis(5);
/// How long the writer may be busy before that is reported as an error.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const THREAD_EXITED: &str = "the Kafka producer thread has exited";

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) cluster: Cluster,
    pub(super) topic: String,
    /// `None` for at-least-once delivery.
    pub(super) transactions: Option<TransactionConfig>,
    pub(super) compression: Compression,
}

impl Settings {
    fn write_error_prefix(&self) -> String {
        format!(
            "failed to write to topic {} in Kafka at {}",
            self.topic,
            self.cluster.brokers()
        )
    }
}

/// A key and a value. A record without a value is a tombstone.
pub(super) type KeyValue = (Option<Bytes>, Option<Bytes>);

type Reply<T> = mpsc::Sender<Result<T, ConnectError>>;

#[derive(Debug)]
enum Command {
    Write(Vec<KeyValue>),
    Limits(Reply<TopicLimits>),
    /// Flushes the open transaction. Carries the transactions that the worker knows to be committed, which its next
    /// snapshot omits.
    Prepare(Vec<TransactionalId>, Reply<Option<PreparedTransaction>>),
    Commit(PreparedTransaction, Reply<()>),
    /// Aborts the transactions of earlier runs of the job, except for the listed ones, which were just committed.
    Sweep(Vec<PreparedTransaction>, Reply<()>),
}

type Response<T> = mpsc::Receiver<Result<T, ConnectError>>;

/// The worker's handle to the producer thread. Dropping it cancels all work in flight and joins the thread. An open
/// transaction is left open.
#[derive(Debug)]
pub(super) struct WriterHandle {
    commands: commands::Sender<Command>,
    stop: Arc<Notify>,
    thread: Option<thread::JoinHandle<()>>,
    preparing: Option<Response<Option<PreparedTransaction>>>,
    committing: Option<(PreparedTransaction, Response<()>)>,
    describing: Option<Response<TopicLimits>>,
    /// The transactions committed since the last prepare.
    committed: Vec<TransactionalId>,
    /// The time since which every call has found the producer thread busy.
    busy_since: Option<Instant>,
    error_prefix: String,
}

impl Drop for WriterHandle {
    fn drop(&mut self) {
        self.stop.notify_one();
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

impl WriterHandle {
    /// Starts the thread, connects, and checks that the topic exists and that transactions work.
    pub(super) fn start(settings: Settings) -> Result<WriterHandle, ConnectError> {
        let error_prefix = settings.write_error_prefix();
        let (commands, receiver) = commands::channel(QUEUE_CAPACITY);

        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let (thread, started) = client_thread::spawn("kafka-writer", "producer", move |runtime, started| {
            runtime.block_on(write(settings, receiver, &stopped, started));
        })?;
        let handle = WriterHandle {
            commands,
            stop,
            thread: Some(thread),
            preparing: None,
            committing: None,
            describing: None,
            committed: Vec::new(),
            busy_since: None,
            error_prefix,
        };
        let started = started.recv_timeout(START_TIMEOUT);
        started.map_err(|_| handle.unresponsive_error())??;
        Ok(handle)
    }

    /// Queues records, unless the queue is full.
    pub(super) fn write(
        &mut self,
        records: impl FnOnce() -> Result<Vec<KeyValue>, ConnectError>,
    ) -> Result<(), ConnectError> {
        self.try_send(|| records().map(Command::Write))?;
        self.busy_since = None;
        Ok(())
    }

    /// Asks the brokers for the topic's limits. After an error, call it again.
    pub(super) fn limits(&mut self) -> Result<TopicLimits, ConnectError> {
        let response = match self.describing.take() {
            Some(response) => response,
            None => self.send_command(Command::Limits)?,
        };
        self.wait(&response, POLL_TIMEOUT).unwrap_or_else(|| {
            self.describing = Some(response);
            Err(self.busy_error())
        })
    }

    /// Flushes all records to the brokers. Returns their transaction, if there is one.
    pub(super) fn prepare(&mut self) -> Result<Option<PreparedTransaction>, ConnectError> {
        let response = match self.preparing.take() {
            Some(response) => response,
            None => {
                let committed = self.committed.clone();
                let response = self.send_command(|reply| Command::Prepare(committed, reply))?;
                self.committed.clear();
                response
            }
        };
        self.wait(&response, POLL_TIMEOUT).unwrap_or_else(|| {
            self.preparing = Some(response);
            Err(self.busy_error())
        })
    }

    /// Commits a transaction. Blocks for at most `timeout`; the next call resumes waiting.
    pub(super) fn commit(&mut self, prepared: &PreparedTransaction, timeout: Duration) -> Result<(), ConnectError> {
        let response = match self.committing.take() {
            Some((pending, response)) if pending == *prepared => response,
            _ => self.send_command(|reply| Command::Commit(prepared.clone(), reply))?,
        };
        let Some(committed) = self.wait(&response, timeout) else {
            self.committing = Some((prepared.clone(), response));
            return Err(self.busy_error());
        };
        committed?;
        self.committed.push(prepared.name.clone());
        Ok(())
    }

    /// Aborts the transactions of earlier attempts, except for those just `committed`.
    pub(super) fn sweep(&mut self, committed: Vec<PreparedTransaction>) -> Result<(), ConnectError> {
        let response = self.send_command(|reply| Command::Sweep(committed, reply))?;
        self.wait(&response, START_TIMEOUT)
            .unwrap_or_else(|| Err(self.unresponsive_error()))
    }

    fn send_command<T>(&mut self, command: impl FnOnce(Reply<T>) -> Command) -> Result<Response<T>, ConnectError> {
        let (reply, response) = mpsc::channel();
        self.try_send(|| Ok(command(reply)))?;
        Ok(response)
    }

    /// Returns `None` if there is no response yet.
    fn wait<T>(&mut self, response: &Response<T>, timeout: Duration) -> Option<Result<T, ConnectError>> {
        match response.recv_timeout(timeout) {
            Ok(response) => {
                self.busy_since = None;
                Some(response)
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(ConnectError::permanent_msg(THREAD_EXITED))),
        }
    }

    /// Builds and queues a command, unless the queue is full.
    fn try_send(&mut self, command: impl FnOnce() -> Result<Command, ConnectError>) -> Result<(), ConnectError> {
        let sent = self
            .commands
            .try_reserve()
            .map(|permit| command().map(|command| permit.send(command)));
        match sent {
            Ok(sent) => sent,
            Err(TrySendError::Full(())) => Err(self.busy_error()),
            Err(TrySendError::Closed(())) => Err(ConnectError::permanent_msg(THREAD_EXITED)),
        }
    }

    /// Backpressure, which becomes an error after [`BUSY_TIMEOUT`].
    fn busy_error(&mut self) -> ConnectError {
        let since = *self.busy_since.get_or_insert_with(Instant::now);
        match since.elapsed() < BUSY_TIMEOUT {
            true => ConnectError::Busy,
            false => self.unresponsive_error(),
        }
    }

    fn unresponsive_error(&self) -> ConnectError {
        ConnectError::retriable(
            &*self.error_prefix,
            "the brokers are not responding, or not accepting the records",
        )
    }
}

async fn write(
    settings: Settings,
    mut commands: commands::Receiver<Command>,
    stop: &Notify,
    started: &mpsc::Sender<Result<(), ConnectError>>,
) {
    let connected = tokio::select! {
        connected = Writer::connect(settings) => connected,
        () = stop.notified() => return,
    };
    let mut writer = match connected {
        Ok(writer) => writer,
        Err(error) => return drop(started.send(Err(error))),
    };
    let _ = started.send(Ok(()));
    let work = async {
        while let Some(command) = commands.recv().await {
            match command {
                Command::Write(records) => writer.write(records).await,
                Command::Limits(reply) => drop(reply.send(writer.limits().await)),
                Command::Prepare(committed, reply) => drop(reply.send(writer.prepare(&committed).await)),
                Command::Commit(prepared, reply) => drop(reply.send(writer.commit(&prepared).await)),
                Command::Sweep(committed, reply) => drop(reply.send(writer.sweep(&committed).await)),
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.notified() => {}
    }
    writer.close();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    Free,
    Open,
    /// Carries the 1-based sequence number of the transaction.
    Prepared(u64),
    /// Committed, but the next snapshot may still list it.
    Committed,
    /// No longer listed by the snapshots of the transaction with this number and later ones.
    Unlisted(u64),
}

struct Slot {
    name: TransactionalId,
    producer: TransactionalProducer,
    state: SlotState,
    /// True if a commit request may still be in flight. It must not hit another transaction with the same epoch.
    commit_in_flight: bool,
}

struct Writer {
    settings: Settings,
    kafka: Client,
    /// The producer without transactions.
    plain_producer: Option<Producer>,
    slots: Vec<Slot>,
    batch_bytes: usize,
    prepared: u64,
    deliveries: VecDeque<DeliveryHandle>,
    /// The first write error. Rows are missing after it, so nothing more can be prepared.
    failure: Option<KrafkaError>,
}

impl Writer {
    async fn connect(settings: Settings) -> Result<Writer, ConnectError> {
        let kafka = match settings.transactions {
            Some(_) => settings.cluster.connect_for_transactions().await?,
            None => settings.cluster.connect(REQUEST_TIMEOUT).await?,
        };
        let mut writer = Writer {
            kafka,
            plain_producer: None,
            slots: Vec::new(),
            batch_bytes: BATCH_BYTES,
            prepared: 0,
            deliveries: VecDeque::new(),
            failure: None,
            settings,
        };
        writer.check_topic().await?;
        if let Some(transactions) = &writer.settings.transactions {
            if transactions.may_reuse_job_id {
                let aborted =
                    abort_stale::abort_earlier_submissions(&writer.kafka, transactions, &writer.settings.topic).await;
                // Do not warn about a server that cannot list transactions.
                if let Some(error) = aborted.err().filter(KrafkaError::is_retriable) {
                    warn_abort_failed(&error);
                }
            }
            writer.acquire_slot().await?;
        } else {
            let producer = writer.builder().build().await;
            let brokers = writer.settings.cluster.brokers();
            writer.plain_producer = Some(producer.map_err(|error| {
                classify_error(format!("failed to create a producer for Kafka at {brokers}"), error)
            })?);
        }
        Ok(writer)
    }

    /// Fails early for a missing topic, for which a producer would wait.
    async fn check_topic(&self) -> Result<(), ConnectError> {
        let (topic, message) = (&self.settings.topic, || self.settings.write_error_prefix());
        let admin = self.kafka.admin().default_api_timeout(REQUEST_TIMEOUT);
        let described = admin.describe_topics([topic], DescribeTopicsOptions::default()).await;
        match described
            .map_err(|error| classify_error(message(), error))?
            .remove(topic)
        {
            Some(Err(error)) if is_unknown_topic(&error) => Err(ConnectError::permanent(message(), error)),
            Some(Err(error)) => Err(classify_error(message(), error)),
            _ => Ok(()),
        }
    }

    /// Also fits batches to the limits, because a transactional producer does not split one that is too large.
    async fn limits(&mut self) -> Result<TopicLimits, ConnectError> {
        let limits = TopicLimits::read(&self.kafka, &self.settings.topic).await;
        let limits = limits.map_err(|error| classify_error(self.settings.write_error_prefix(), error))?;
        if limits.record_bytes_max < self.batch_bytes {
            self.batch_bytes = limits.record_bytes_max.max(1);
            // No row was written yet. The next write creates the producer again, with the same transactional id.
            self.slots.clear();
        }
        Ok(limits)
    }

    fn builder(&self) -> ProducerBuilder {
        let builder = self.kafka.producer();
        builder
            .compression(self.settings.compression)
            .delivery_timeout(DELIVERY_TIMEOUT)
            .batch_size(self.batch_bytes)
            .metrics_push(false)
    }

    fn open_slot(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.state == SlotState::Open)
    }

    /// Returns a producer that can begin a transaction, and creates one if needed.
    async fn acquire_slot(&mut self) -> Result<usize, ConnectError> {
        let free = self.slots.iter().position(|slot| slot.state == SlotState::Free);
        if let Some(free) = free
            && self.slots[free].is_ready().await
        {
            return Ok(free);
        }
        let index = free.unwrap_or(self.slots.len());
        let transactions = self.settings.transactions.as_ref();
        let transactions = transactions.ok_or_else(|| {
            ConnectError::permanent_msg("internal error: an at-least-once sink tried to begin a transaction")
        })?;
        let name = transactions.id(transactions.attempt, transactions.worker, index);
        let builder = self.builder().transaction_timeout(transactions.timeout);
        let producer = builder.build_transactional(name.id()).await;
        let producer = producer.map_err(|error| self.init_error(error))?;
        let slot = Slot {
            name,
            producer,
            state: SlotState::Free,
            commit_in_flight: false,
        };
        match self.slots.get_mut(index) {
            Some(old) => *old = slot,
            None => self.slots.push(slot),
        }
        Ok(index)
    }

    /// Adds advice to an error from initializing transactions.
    fn init_error(&self, error: KrafkaError) -> ConnectError {
        let brokers = self.settings.cluster.brokers();
        let hint = match &error {
            KrafkaError::Broker {
                code: ErrorCode::InvalidTransactionTimeout,
                ..
            } => "; set transaction_timeout_ms to no more than the brokers' transaction.max.timeout.ms",
            KrafkaError::Broker {
                code: ErrorCode::TransactionalIdAuthorizationFailed,
                ..
            } => "; allow the user to write with transactional ids that have the prefix transactional_id",
            error if error.is_retriable() => "",
            _ => "; if the brokers do not support transactions, set guarantee = 'at-least-once'",
        };
        classify_error(
            format!("failed to initialize transactions in Kafka at {brokers}{hint}"),
            error,
        )
    }

    /// Closes the idle producers. Closing one with an open transaction would abort it.
    fn close(&mut self) {
        if let Some(producer) = &self.plain_producer {
            let _ = producer.close().now_or_never();
        }
        let idle = |slot: &&Slot| slot.producer.state() == TransactionState::Ready;
        for slot in self.slots.iter().filter(idle) {
            let _ = slot.producer.close().now_or_never();
        }
    }

    async fn write(&mut self, records: Vec<KeyValue>) {
        if self.failure.is_some() {
            return;
        }
        if let Err(error) = self.enqueue(records).await {
            self.failure = Some(error);
        }
        while let Some(outcome) = self.deliveries.front_mut().and_then(FutureExt::now_or_never) {
            self.deliveries.pop_front();
            if let Err(error) = outcome {
                self.failure.get_or_insert(error);
            }
        }
    }

    async fn enqueue(&mut self, records: Vec<KeyValue>) -> krafka::Result<()> {
        let open = match self.open_slot() {
            _ if self.plain_producer.is_some() => 0,
            Some(open) => open,
            None => {
                let slot = self
                    .acquire_slot()
                    .await
                    .map_err(|error| KrafkaError::illegal_state(proffer_errors::with_causes(&error)))?;
                self.slots[slot].producer.begin()?;
                self.slots[slot].state = SlotState::Open;
                slot
            }
        };
        for (key, value) in records {
            let record = match value {
                Some(value) => Record::new(&*self.settings.topic, value),
                None => Record::new(&*self.settings.topic, Bytes::new()).without_value(),
            };
            let record = match key {
                Some(key) => record.key(key),
                None => record,
            };
            self.deliveries.push_back(match &self.plain_producer {
                Some(producer) => producer.enqueue(record).await?,
                None => self.slots[open].producer.enqueue(record).await?,
            });
        }
        Ok(())
    }

    async fn prepare(&mut self, committed: &[TransactionalId]) -> Result<Option<PreparedTransaction>, ConnectError> {
        for slot in &mut self.slots {
            if slot.state == SlotState::Committed && committed.contains(&slot.name) {
                slot.state = SlotState::Unlisted(self.prepared + 1);
            }
        }
        let open = self.open_slot();
        let flushed = match (&self.plain_producer, open) {
            (Some(producer), _) => producer.flush().await,
            (None, Some(open)) => self.slots[open].producer.flush().await,
            (None, None) => Ok(()),
        };
        for delivery in self.deliveries.drain(..) {
            if let Err(error) = delivery.await {
                self.failure.get_or_insert(error);
            }
        }
        if let Err(error) = flushed {
            self.failure.get_or_insert(error);
        }
        if let Some(error) = &self.failure {
            let (message, topic) = (self.settings.write_error_prefix(), &self.settings.topic);
            return Err(match is_record_error(error) {
                true => ConnectError::rejected_row(message, topic, error),
                false => ConnectError::permanent(message, error.clone()),
            });
        }
        let (Some(open), Some(transactions)) = (open, &self.settings.transactions) else {
            return Ok(None);
        };
        self.prepared += 1;
        let slot = &mut self.slots[open];
        slot.state = SlotState::Prepared(self.prepared);
        Ok(Some(slot.transaction(transactions.workers, self.prepared)))
    }

    async fn commit(&mut self, prepared: &PreparedTransaction) -> Result<(), ConnectError> {
        let mut commit_in_flight = false;
        let committed = transactions::commit(&self.kafka, prepared, &mut commit_in_flight).await;
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name == prepared.name) {
            slot.commit_in_flight |= commit_in_flight;
        }
        let id = prepared.name.id();
        let skip_lost = matches!(
            self.settings.transactions,
            Some(TransactionConfig { skip_lost: true, .. })
        );
        match committed.map_err(|error| classify_error(format!("failed to commit Kafka transaction {id}"), error))? {
            CommitOutcome::Committed => {}
            CommitOutcome::Aborted(why) if skip_lost => {
                tracing::warn!(
                    transaction = id,
                    why,
                    "sink output is lost because Kafka aborted its transaction"
                );
            }
            CommitOutcome::Aborted(why) => {
                let message = format!(
                    "Kafka has aborted transaction {id} of the job's snapshot ({why}): it was open for longer \
                     than transaction_timeout_ms, or its id has expired; with lost = 'skip' the job continues \
                     without it"
                );
                // Commits happen in order, so every later transaction would stay open until it timed out too.
                self.failure.get_or_insert(KrafkaError::illegal_state(&message));
                return Err(ConnectError::permanent_msg(message));
            }
        }
        self.release_slots(prepared);
        Ok(())
    }

    /// Records a commit, and frees the producers that its snapshot no longer lists.
    fn release_slots(&mut self, prepared: &PreparedTransaction) {
        let number = self.slots.iter_mut().find_map(|slot| match slot.state {
            SlotState::Prepared(number) if slot.name == prepared.name => {
                slot.state = SlotState::Committed;
                Some(number)
            }
            _ => None,
        });
        for slot in &mut self.slots {
            if matches!((slot.state, number), (SlotState::Unlisted(first), Some(number)) if first <= number) {
                slot.state = SlotState::Free;
            }
        }
    }

    async fn sweep(&self, committed: &[PreparedTransaction]) -> Result<(), ConnectError> {
        let Some(transactions) = &self.settings.transactions else {
            return Ok(());
        };
        match abort_stale::abort_earlier_attempts(&self.kafka, transactions, committed).await {
            Err(error) if error.is_retriable() => {
                let brokers = self.settings.cluster.brokers();
                Err(classify_error(
                    format!("failed to abort open transactions in Kafka at {brokers}"),
                    error,
                ))
            }
            aborted => {
                aborted.unwrap_or_else(|error| warn_abort_failed(&error));
                Ok(())
            }
        }
    }
}

/// Returns true if a broker has rejected a record. In a transaction, the client library reports the code only as text.
fn is_record_error(error: &KrafkaError) -> bool {
    [
        ErrorCode::MessageTooLarge,
        ErrorCode::RecordListTooLarge,
        ErrorCode::InvalidRecord,
    ]
    .iter()
    .any(|code| format!("{error:?}").contains(&format!("{code:?}")))
}

fn warn_abort_failed(error: &KrafkaError) {
    tracing::warn!(%error, "failed to abort old transactions; consumers will block until the transactions time out");
}

impl Slot {
    /// Notifies the producer that its transaction was committed. Returns true if it can begin another.
    async fn is_ready(&self) -> bool {
        !self.commit_in_flight
            && (self.producer.state() == TransactionState::Ready || self.producer.commit().await.is_ok())
    }

    /// The open or prepared transaction.
    fn transaction(&self, workers: usize, sequence: u64) -> PreparedTransaction {
        PreparedTransaction {
            name: self.name.clone(),
            workers,
            producer: self.producer.producer_id(),
            epoch: self.producer.producer_epoch(),
            own_epoch: self.producer.transaction_version() >= TransactionVersion::V2,
            sequence,
        }
    }
}
