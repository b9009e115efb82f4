//! The Kafka sink. With exactly-once delivery, the rows of each epoch (the interval between two snapshots) form one
//! transaction, which is committed after the snapshot.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use arrow_array::Int8Array;
use arrow_select::filter::filter_record_batch;
use krafka::Compression;

use super::cluster::{Cluster, skip_lost};
use super::serializer::{Serializer, SerializerConfig};
use super::topic_limits::TopicLimits;
use super::transactions::{PreparedTransaction, TransactionConfig};
use super::writer::{KeyValue, Settings, WriterHandle};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory};
use crate::options::table;
use crate::{changes, job_id};

/// How long a commit call blocks: briefly while the job runs, and longer during a restore.
const COMMIT_POLL_TIMEOUT: Duration = Duration::from_millis(20);
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(in crate::connect) struct SinkConfig {
    cluster: Cluster,
    topic: String,
    compression: Compression,
    exactly_once: bool,
    prefix: String,
    timeout: Duration,
    /// The option `lost = 'skip'`: the job continues if Kafka has aborted a transaction that a snapshot lists.
    skip_lost: bool,
    serializer: SerializerConfig,
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let cluster = Cluster::parse(options)?;
        let topic = options.string(table::kafka_sink::TOPIC)?;
        Ok(SinkConfig {
            cluster,
            compression: match options.string(table::kafka_sink::COMPRESSION)?.as_str() {
                "gzip" => Compression::Gzip,
                "lz4" => Compression::Lz4,
                "snappy" => Compression::Snappy,
                "zstd" => Compression::Zstd,
                _ => Compression::None,
            },
            exactly_once: options.string(table::kafka_sink::GUARANTEE)? == "exactly-once",
            prefix: options.string(table::kafka_sink::TRANSACTIONAL_ID)?,
            timeout: Duration::from_millis(options.value(table::kafka_sink::TRANSACTION_TIMEOUT_MS)?),
            skip_lost: skip_lost(options)?,
            serializer: SerializerConfig::parse(schema, &topic, options)?,
            topic,
        })
    }
}

impl SinkFactory for SinkConfig {
    /// Opens the sink, and blocks until it is connected.
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let prefix = format!("{}.{}.{}", self.prefix, context.job, context.sink);
        let transactions = TransactionConfig {
            prefix,
            attempt: context.attempt,
            worker: context.index,
            workers: context.peers,
            timeout: self.timeout,
            skip_lost: self.skip_lost,
            may_reuse_job_id: context.attempt == 1 && context.restored == 0 && job_id::split(&context.job).1.is_none(),
        };
        let settings = Settings {
            cluster: self.cluster,
            topic: self.topic,
            transactions: self.exactly_once.then_some(transactions),
            compression: self.compression,
        };
        Ok(Box::new(KafkaSink {
            serializer: self.serializer.open()?,
            writer: WriterHandle::start(settings)?,
            timeout: self.exactly_once.then_some(self.timeout),
            open_since: None,
            prepared_since: VecDeque::new(),
            restored: Some(Vec::new()),
            has_dead_letters: false,
            limits: None,
        }))
    }

    /// Connects without transactions, whose ids would fence the running job.
    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        let settings = Settings {
            cluster: self.cluster,
            topic: self.topic,
            transactions: None,
            compression: self.compression,
        };
        WriterHandle::start(settings).map(drop)
    }
}

/// Encodes rows, and passes them to the producer thread.
#[derive(Debug)]
struct KafkaSink {
    writer: WriterHandle,
    /// The transaction timeout, or `None` without transactions.
    timeout: Option<Duration>,
    /// When the current epoch received its first row. The brokers start their timeout no earlier.
    open_since: Option<Instant>,
    /// The `open_since` of each prepared transaction, oldest first.
    prepared_since: VecDeque<(PreparedTransaction, Instant)>,
    serializer: Serializer,
    /// The transactions of earlier runs of the job that were committed during the restore; `None` after the restore.
    restored: Option<Vec<PreparedTransaction>>,
    has_dead_letters: bool,
    /// Known from the first row on, if the sink has dead letters.
    limits: Option<TopicLimits>,
}

/// Returns the records of some rows. With `operations`, they are a changelog.
fn records(
    serializer: &mut Serializer,
    rows: &RecordBatch,
    operations: Option<&Int8Array>,
) -> Result<Vec<KeyValue>, ConnectError> {
    let keys = serializer.keys(rows)?.into_iter();
    let Some(operations) = operations.map(Int8Array::values) else {
        return Ok(keys.zip(serializer.values(rows)?.into_iter().map(Some)).collect());
    };
    // Only the key columns of a delete are meaningful.
    let upserts = filter_record_batch(rows, &operations.iter().map(|operation| Some(*operation > 0)).collect());
    let upserts = upserts.map_err(|error| ConnectError::permanent("failed to encode Kafka records", error))?;
    let mut values = serializer.values(&upserts)?.into_iter();
    // The last record of a key wins, so old rows of updates are omitted. A missing key becomes empty, because a
    // tombstone without a key deletes nothing.
    let changes = keys
        .zip(operations)
        .filter(|(_, operation)| **operation != changes::UPDATE_BEFORE);
    let records = changes.map(|(key, operation)| {
        let value = if *operation > 0 { values.next() } else { None };
        (Some(key.unwrap_or_default()), value)
    });
    Ok(records.collect())
}

impl KafkaSink {
    fn send(&mut self, rows: &RecordBatch, operations: Option<&Int8Array>) -> Result<(), ConnectError> {
        // Waiting for the registry does not count towards the transaction timeout.
        self.serializer.poll_ready()?;
        if self.has_dead_letters && self.limits.is_none() {
            self.limits = Some(self.writer.limits()?);
        }
        self.open_since.get_or_insert_with(Instant::now);
        self.writer.write(|| {
            let records = records(&mut self.serializer, rows, operations)?;
            let violation = self.limits.and_then(|limits| {
                let mut records = records.iter();
                records.find_map(|(key, value)| limits.violation(key.as_ref(), value.as_ref()))
            });
            let place = &self.serializer.place;
            match violation {
                Some(reason) => Err(ConnectError::rejected_row(
                    format!("failed to write to {place}"),
                    place,
                    reason,
                )),
                None => Ok(records),
            }
        })
    }
}

impl Sink for KafkaSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let (rows, operations) = changes::split(batch.clone());
        self.send(&rows, operations.as_ref())
    }

    fn enable_dead_letters(&mut self) {
        self.has_dead_letters = true;
    }

    /// Only in a changelog does a record replace another. Elsewhere the key may just select the partition.
    fn delete_replaced(&mut self, row: &RecordBatch) -> Result<(), ConnectError> {
        let (row, Some(_)) = changes::split(row.clone()) else {
            return Ok(());
        };
        match self.send(&row, Some(&Int8Array::from(vec![changes::DELETE]))) {
            // A key that cannot be written is not in the topic.
            Err(error) if error.row_error().is_some() => Ok(()),
            sent => sent,
        }
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.restored = None;
        let prepared = self.writer.prepare()?;
        self.check_expiry()?;
        let since = self.open_since.take();
        let Some(prepared) = prepared else { return Ok(None) };
        let handle = serde_json::to_vec(&prepared);
        self.prepared_since.extend(since.map(|since| (prepared, since)));
        let handle = handle
            .map_err(|error| ConnectError::permanent("failed to serialize a prepared Kafka transaction", error))?;
        Ok(Some(handle))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let prepared: PreparedTransaction = serde_json::from_slice(handle).map_err(|error| {
            ConnectError::permanent("the snapshot contains an invalid Kafka transaction handle", error)
        })?;
        let timeout = self.restored.as_ref().map_or(COMMIT_POLL_TIMEOUT, |_| RESTORE_TIMEOUT);
        self.writer.commit(&prepared, timeout)?;
        self.prepared_since.retain(|(pending, _)| *pending != prepared);
        if let Some(restored) = &mut self.restored {
            restored.push(prepared);
        }
        Ok(())
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        self.writer.sweep(self.restored.clone().unwrap_or_default())?;
        self.restored = None;
        Ok(())
    }

    fn needs_cleanup(&self) -> bool {
        self.timeout.is_some()
    }

    /// A snapshot must never be committed with a transaction that Kafka has aborted. So this fails at nine tenths of
    /// the timeout. If the snapshot has just been committed, the restarted job has the last tenth to commit the
    /// transaction.
    fn check_expiry(&mut self) -> Result<(), ConnectError> {
        let oldest = self.prepared_since.front().map(|(_, since)| *since).or(self.open_since);
        match oldest.zip(self.timeout) {
            Some((since, timeout)) if since.elapsed() >= timeout - timeout / 10 => Err(ConnectError::permanent_msg(
                "a Kafka transaction is about to time out: its epoch, snapshot or commit takes longer than transaction_timeout_ms allows",
            )),
            _ => Ok(()),
        }
    }
}
