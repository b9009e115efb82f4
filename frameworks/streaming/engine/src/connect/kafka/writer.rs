//! Writes records on a thread of its own, in a transaction for each epoch or as they come.
//!
//! A worker has several producers, each with a transactional id and one transaction at a time:
//!
//! ```text
//! Free ──write──▶ Open ──prepare──▶ Prepared ──commit──▶ Seen ──a later transaction is committed──▶ Free
//! ```
//!
//! A producer whose transaction was committed is not used again at once: the snapshot that counts still names the transaction,
//! and whoever goes on from there commits it again; that would commit what the producer has begun since. It is free when a
//! transaction is committed that was prepared after the worker had learned of the commit: that one's snapshot names it no more.
//!
//! The library's producer hears of the commit only then, too. Where an answer was lost it takes a new epoch at once, and with that
//! brokers before Kafka 4 refuse whoever commits the old transaction again.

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
use tokio::sync::mpsc::{self as orders, error::TrySendError};

use super::abort_stale;
use super::cluster::{Client, Cluster, REQUEST_TIMEOUT, failed, is_unknown_topic};
use super::transactions::{self, Committed, Prepared, TransactionalId, Transactions};
use crate::connect::ConnectError;

/// How many batches may wait for the writer.
const BATCHES_MAX: usize = 16;
/// How long a record is retried before the attempt fails. Commits wait behind writes, so this must stay far below the transaction
/// timeout: the next attempt commits first.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// For how long a worker waits for an answer before it does something else.
const POLL_TIMEOUT: Duration = Duration::from_millis(5);
/// How long the writer may be busy before that is reported as a trouble.
const BUSY_MAX: Duration = Duration::from_secs(5);
const ENDED: &str = "the writer to Kafka has ended";

/// What is to be written, and how.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) cluster: Cluster,
    pub(super) topic: String,
    /// None to write at least once.
    pub(super) transactions: Option<Transactions>,
    pub(super) compression: Compression,
}

impl Settings {
    fn cannot_write(&self) -> String {
        format!(
            "cannot write to topic {} in Kafka at {}",
            self.topic,
            self.cluster.brokers()
        )
    }
}

/// A key and a value. Without a value, a record deletes what its key had.
pub(super) type Pair = (Option<Bytes>, Option<Bytes>);

type Reply<T> = mpsc::Sender<Result<T, ConnectError>>;

#[derive(Debug)]
enum Order {
    Write(Vec<Pair>),
    /// With the transactions that the worker has learned to be committed: its next snapshot does not name them.
    Prepare(Vec<TransactionalId>, Reply<Option<Prepared>>),
    Commit(Prepared, Reply<()>),
    Sweep(Vec<Prepared>, Reply<()>),
}

/// An answer that is waited for.
type Answer<T> = mpsc::Receiver<Result<T, ConnectError>>;

/// The worker's end of a writer. When this is dropped the writer ends in the middle of things, and nothing that it did is under
/// way any more; a transaction that is open then is left.
#[derive(Debug)]
pub(super) struct Line {
    orders: orders::Sender<Order>,
    stop: Arc<Notify>,
    thread: Option<thread::JoinHandle<()>>,
    preparing: Option<Answer<Option<Prepared>>>,
    committing: Option<(Prepared, Answer<()>)>,
    /// What was committed since the last transaction was prepared.
    committed: Vec<TransactionalId>,
    /// Since when the writer was busy whenever it was asked.
    busy_since: Option<Instant>,
    /// The start of error messages.
    destination: String,
}

impl Drop for Line {
    fn drop(&mut self) {
        self.stop.notify_one();
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

impl Line {
    /// Connects, and makes sure that the topic is there and that transactions work.
    pub(super) fn start(settings: Settings) -> Result<Line, ConnectError> {
        let destination = settings.cannot_write();
        let (orders, taken) = orders::channel(BATCHES_MAX);
        let (tell, begun) = mpsc::channel();
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let write = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match runtime {
                Ok(runtime) => {
                    runtime.block_on(write(settings, taken, &stopped, &tell));
                    // Nobody waits for a name that is being looked up.
                    runtime.shutdown_background();
                }
                Err(error) => drop(tell.send(Err(ConnectError::lost("cannot start a writer to Kafka", error)))),
            }
        };
        let thread = thread::Builder::new()
            .name("kafka-writer".to_owned())
            .spawn(write)
            .map_err(|error| ConnectError::again("cannot start a writer to Kafka", error))?;
        let line = Line {
            orders,
            stop,
            thread: Some(thread),
            preparing: None,
            committing: None,
            committed: Vec::new(),
            busy_since: None,
            destination,
        };
        let begun = begun.recv_timeout(START_TIMEOUT);
        begun.map_err(|_| line.unresponsive())??;
        Ok(line)
    }

    /// Writes records, if there is room for them.
    pub(super) fn write(
        &mut self,
        records: impl FnOnce() -> Result<Vec<Pair>, ConnectError>,
    ) -> Result<(), ConnectError> {
        let refused = match self.orders.try_reserve() {
            Ok(place) => {
                place.send(Order::Write(records()?));
                self.busy_since = None;
                return Ok(());
            }
            Err(error) => error,
        };
        Err(self.refused(&refused))
    }

    /// Sees to it that everything is with the brokers. Returns the transaction that it is in, if there is one.
    pub(super) fn prepare(&mut self) -> Result<Option<Prepared>, ConnectError> {
        let answer = match self.preparing.take() {
            Some(answer) => answer,
            None => {
                let committed = self.committed.clone();
                let answer = self.ask(|reply| Order::Prepare(committed, reply))?;
                self.committed.clear();
                answer
            }
        };
        self.wait(&answer, POLL_TIMEOUT).unwrap_or_else(|| {
            self.preparing = Some(answer);
            Err(self.busy())
        })
    }

    /// Commits a transaction. Waits for so long at most, and goes on with that when it is asked again.
    pub(super) fn commit(&mut self, prepared: &Prepared, timeout: Duration) -> Result<(), ConnectError> {
        let answer = match self.committing.take() {
            Some((asked, answer)) if asked == *prepared => answer,
            _ => self.ask(|reply| Order::Commit(prepared.clone(), reply))?,
        };
        let Some(committed) = self.wait(&answer, timeout) else {
            self.committing = Some((prepared.clone(), answer));
            return Err(self.busy());
        };
        committed?;
        self.committed.push(prepared.name.clone());
        Ok(())
    }

    /// Aborts what earlier attempts have left, but for what was committed just now.
    pub(super) fn sweep(&mut self, committed: Vec<Prepared>) -> Result<(), ConnectError> {
        let answer = self.ask(|reply| Order::Sweep(committed, reply))?;
        self.wait(&answer, START_TIMEOUT)
            .unwrap_or_else(|| Err(self.unresponsive()))
    }

    fn ask<T>(&mut self, order: impl FnOnce(Reply<T>) -> Order) -> Result<Answer<T>, ConnectError> {
        let (reply, answer) = mpsc::channel();
        let refused = match self.orders.try_reserve() {
            Ok(place) => {
                place.send(order(reply));
                return Ok(answer);
            }
            Err(error) => error,
        };
        Err(self.refused(&refused))
    }

    /// None where there is no answer yet.
    fn wait<T>(&mut self, answer: &Answer<T>, timeout: Duration) -> Option<Result<T, ConnectError>> {
        match answer.recv_timeout(timeout) {
            Ok(answer) => {
                self.busy_since = None;
                Some(answer)
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(ConnectError::gone(ENDED))),
        }
    }

    fn refused(&mut self, error: &TrySendError<()>) -> ConnectError {
        match error {
            TrySendError::Full(()) => self.busy(),
            TrySendError::Closed(()) => ConnectError::gone(ENDED),
        }
    }

    /// Nothing is wrong, unless it lasts.
    fn busy(&mut self) -> ConnectError {
        let since = *self.busy_since.get_or_insert_with(Instant::now);
        match since.elapsed() < BUSY_MAX {
            true => ConnectError::Busy,
            false => self.unresponsive(),
        }
    }

    fn unresponsive(&self) -> ConnectError {
        ConnectError::again(
            &*self.destination,
            "the brokers do not answer, or do not accept the records",
        )
    }
}

async fn write(
    settings: Settings,
    mut orders: orders::Receiver<Order>,
    stop: &Notify,
    begun: &mpsc::Sender<Result<(), ConnectError>>,
) {
    let connected = tokio::select! {
        connected = Writer::connect(settings) => connected,
        () = stop.notified() => return,
    };
    let mut writer = match connected {
        Ok(writer) => writer,
        Err(error) => return drop(begun.send(Err(error))),
    };
    let _ = begun.send(Ok(()));
    let work = async {
        while let Some(order) = orders.recv().await {
            match order {
                Order::Write(records) => writer.write(records).await,
                Order::Prepare(committed, reply) => drop(reply.send(writer.prepare(&committed).await)),
                Order::Commit(prepared, reply) => drop(reply.send(writer.commit(&prepared).await)),
                Order::Sweep(committed, reply) => drop(reply.send(writer.sweep(&committed).await)),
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
enum Stage {
    Free,
    Open,
    /// With the number of the transaction, counted from 1.
    Prepared(u64),
    /// Committed, and perhaps named by the next snapshot all the same.
    Seen,
    /// Not named by the snapshots of this transaction and of later ones.
    Unnamed(u64),
}

struct Slot {
    name: TransactionalId,
    producer: TransactionalProducer,
    stage: Stage,
    /// A request to commit may still be on its way, and must not find another transaction under the same epoch.
    unanswered: bool,
}

struct Writer {
    settings: Settings,
    kafka: Client,
    /// Without transactions.
    plain: Option<Producer>,
    slots: Vec<Slot>,
    prepared: u64,
    deliveries: VecDeque<DeliveryHandle>,
    /// Why nothing more can be prepared: rows are missing since then.
    failure: Option<KrafkaError>,
}

impl Writer {
    async fn connect(settings: Settings) -> Result<Writer, ConnectError> {
        let kafka = settings.cluster.connect(REQUEST_TIMEOUT).await?;
        let mut writer = Writer {
            kafka,
            plain: None,
            slots: Vec::new(),
            prepared: 0,
            deliveries: VecDeque::new(),
            failure: None,
            settings,
        };
        writer.check_topic().await?;
        if let Some(own) = &writer.settings.transactions {
            if own.reuses_id {
                let swept = abort_stale::earlier_runs(&writer.kafka, own, &writer.settings.topic).await;
                // A server that cannot list transactions is no news.
                swept.err().filter(KrafkaError::is_retriable).inspect(warn_not_swept);
            }
            writer.slot().await?;
        } else {
            let producer = writer.builder().build().await;
            let brokers = writer.settings.cluster.brokers();
            writer.plain =
                Some(producer.map_err(|error| failed(format!("cannot write to Kafka at {brokers}"), error))?);
        }
        Ok(writer)
    }

    /// A producer would wait for a topic that is not there.
    async fn check_topic(&self) -> Result<(), ConnectError> {
        let (topic, what) = (&self.settings.topic, || self.settings.cannot_write());
        let admin = self.kafka.admin().default_api_timeout(REQUEST_TIMEOUT);
        let described = admin.describe_topics([topic], DescribeTopicsOptions::default()).await;
        match described.map_err(|error| failed(what(), error))?.remove(topic) {
            Some(Err(error)) if is_unknown_topic(&error) => Err(ConnectError::lost(what(), error)),
            Some(Err(error)) => Err(failed(what(), error)),
            _ => Ok(()),
        }
    }

    fn builder(&self) -> ProducerBuilder {
        let builder = self.kafka.producer();
        builder
            .compression(self.settings.compression)
            .delivery_timeout(DELIVERY_TIMEOUT)
            .batch_size(256 << 10)
            .metrics_push(false)
    }

    fn open_slot(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.stage == Stage::Open)
    }

    /// A producer that may begin a transaction.
    async fn slot(&mut self) -> Result<usize, ConnectError> {
        let free = self.slots.iter().position(|slot| slot.stage == Stage::Free);
        if let Some(free) = free
            && self.slots[free].is_ready().await
        {
            return Ok(free);
        }
        let place = free.unwrap_or(self.slots.len());
        let transactions = self.settings.transactions.as_ref();
        let transactions =
            transactions.ok_or_else(|| ConnectError::gone("a sink without transactions has begun one"))?;
        let name = TransactionalId {
            prefix: transactions.prefix.clone(),
            attempt: transactions.attempt,
            worker: transactions.worker,
            slot: place,
        };
        let builder = self.builder().transaction_timeout(transactions.timeout);
        let producer = builder.build_transactional(name.id()).await;
        let producer = producer.map_err(|error| self.refused(error))?;
        let slot = Slot {
            name,
            producer,
            stage: Stage::Free,
            unanswered: false,
        };
        match self.slots.get_mut(place) {
            Some(old) => *old = slot,
            None => self.slots.push(slot),
        }
        Ok(place)
    }

    /// Says what can be done where brokers do not do transactions.
    fn refused(&self, error: KrafkaError) -> ConnectError {
        let brokers = self.settings.cluster.brokers();
        let hint = match &error {
            KrafkaError::Broker {
                code: ErrorCode::InvalidTransactionTimeout,
                ..
            } => "; set transaction_timeout_ms to no more than the brokers' transaction.max.timeout.ms",
            KrafkaError::Broker {
                code: ErrorCode::TransactionalIdAuthorizationFailed,
                ..
            } => "; allow its user to write with transactional ids that begin with transactional_id",
            error if error.is_retriable() => "",
            _ => "; where it has none, guarantee = 'at-least-once' does without",
        };
        failed(format!("cannot use transactions of Kafka at {brokers}{hint}"), error)
    }

    /// Closes the producers that have nothing under way. One with a transaction would abort it.
    fn close(&mut self) {
        if let Some(producer) = &self.plain {
            let _ = producer.close().now_or_never();
        }
        let idle = |slot: &&Slot| slot.producer.state() == TransactionState::Ready;
        for slot in self.slots.iter().filter(idle) {
            let _ = slot.producer.close().now_or_never();
        }
    }

    async fn write(&mut self, records: Vec<Pair>) {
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

    async fn enqueue(&mut self, records: Vec<Pair>) -> krafka::Result<()> {
        let open = match self.open_slot() {
            _ if self.plain.is_some() => 0,
            Some(open) => open,
            None => {
                let slot = self
                    .slot()
                    .await
                    .map_err(|error| KrafkaError::illegal_state(proffer_errors::with_causes(&error)))?;
                self.slots[slot].producer.begin()?;
                self.slots[slot].stage = Stage::Open;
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
            self.deliveries.push_back(match &self.plain {
                Some(producer) => producer.enqueue(record).await?,
                None => self.slots[open].producer.enqueue(record).await?,
            });
        }
        Ok(())
    }

    async fn prepare(&mut self, committed: &[TransactionalId]) -> Result<Option<Prepared>, ConnectError> {
        for slot in &mut self.slots {
            if slot.stage == Stage::Seen && committed.contains(&slot.name) {
                slot.stage = Stage::Unnamed(self.prepared + 1);
            }
        }
        let open = self.open_slot();
        let flushed = match (&self.plain, open) {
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
            return Err(ConnectError::lost(self.settings.cannot_write(), error.clone()));
        }
        let (Some(open), Some(transactions)) = (open, &self.settings.transactions) else {
            return Ok(None);
        };
        self.prepared += 1;
        let slot = &mut self.slots[open];
        slot.stage = Stage::Prepared(self.prepared);
        Ok(Some(slot.transaction(transactions.workers)))
    }

    async fn commit(&mut self, prepared: &Prepared) -> Result<(), ConnectError> {
        let mut unanswered = false;
        let committed = transactions::commit(&self.kafka, prepared, &mut unanswered).await;
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name == prepared.name) {
            slot.unanswered |= unanswered;
        }
        let id = prepared.name.id();
        match committed.map_err(|error| failed(format!("cannot commit transaction {id} of Kafka"), error))? {
            Committed::Seen => {}
            Committed::Lost(why)
                if self
                    .settings
                    .transactions
                    .as_ref()
                    .is_some_and(|settings| settings.skip_lost) =>
            {
                tracing::warn!(
                    transaction = id,
                    why,
                    "rows of a sink are lost: Kafka has aborted their transaction"
                );
            }
            Committed::Lost(why) => {
                let what = format!(
                    "Kafka has aborted transaction {id}, which the job's snapshot names ({why}): it waited for longer than \
                     transaction_timeout_ms, or the snapshot is an old one; with lost = 'skip' the job continues without it"
                );
                // Commits are made in order, so every later transaction would stay open until it is lost, too.
                self.failure.get_or_insert(KrafkaError::illegal_state(&what));
                return Err(ConnectError::gone(what));
            }
        }
        self.free(prepared);
        Ok(())
    }

    /// A transaction was committed: those that were before it was prepared are named by no snapshot that counts.
    fn free(&mut self, prepared: &Prepared) {
        let number = self.slots.iter_mut().find_map(|slot| match slot.stage {
            Stage::Prepared(number) if slot.name == prepared.name => {
                slot.stage = Stage::Seen;
                Some(number)
            }
            _ => None,
        });
        for slot in &mut self.slots {
            if matches!((slot.stage, number), (Stage::Unnamed(first), Some(number)) if first <= number) {
                slot.stage = Stage::Free;
            }
        }
    }

    async fn sweep(&self, committed: &[Prepared]) -> Result<(), ConnectError> {
        let Some(own) = &self.settings.transactions else {
            return Ok(());
        };
        match abort_stale::earlier_attempts(&self.kafka, own, committed).await {
            Err(error) if error.is_retriable() => {
                let brokers = self.settings.cluster.brokers();
                Err(failed(
                    format!("cannot abort open transactions in Kafka at {brokers}"),
                    error,
                ))
            }
            swept => {
                swept.unwrap_or_else(|error| warn_not_swept(&error));
                Ok(())
            }
        }
    }
}

fn warn_not_swept(error: &KrafkaError) {
    tracing::warn!(%error, "cannot abort old transactions: readers wait until these time out");
}

impl Slot {
    /// Lets the producer know that its transaction was committed. Returns whether it may begin another.
    async fn is_ready(&self) -> bool {
        !self.unanswered && (self.producer.state() == TransactionState::Ready || self.producer.commit().await.is_ok())
    }

    /// The transaction that is open or was prepared.
    fn transaction(&self, workers: usize) -> Prepared {
        Prepared {
            name: self.name.clone(),
            workers,
            producer: self.producer.producer_id(),
            epoch: self.producer.producer_epoch(),
            own_epoch: self.producer.transaction_version() >= TransactionVersion::V2,
        }
    }
}
