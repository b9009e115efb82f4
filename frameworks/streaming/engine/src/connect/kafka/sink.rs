//! The Kafka sink. With exactly-once delivery, the rows of each epoch (the interval between two snapshots) form one
//! transaction, which is committed after the snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow_array::Array;
use arrow_array::cast::AsArray;
use bytes::Bytes;
use krafka::Compression;

use super::cluster::{Cluster, duration};
use super::transactions::{PreparedTransaction, Transactions};
use super::writer::{Settings, WriterHandle};
use crate::batch::{DataType, RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext};
use crate::format::{Encoder, Encoding, Records};
use crate::{changes, job_id};

/// The default of the brokers' `transaction.max.timeout.ms`.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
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
    skip_lost: bool,
    key: Key,
    encoding: Encoding,
}

/// The source of a record's key.
#[derive(Debug, Clone)]
enum Key {
    None,
    /// One column, as text or bytes.
    Text(usize),
    /// A JSON object of several columns.
    Object(Vec<usize>, Encoding),
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let guarantees = [("exactly-once", true), ("at-least-once", false)];
        let compressions = [
            ("none", Compression::None),
            ("gzip", Compression::Gzip),
            ("lz4", Compression::Lz4),
            ("snappy", Compression::Snappy),
            ("zstd", Compression::Zstd),
        ];
        Ok(SinkConfig {
            cluster: Cluster::parse(options)?,
            topic: options.required("topic", "the name of a topic")?,
            compression: options
                .choice("compression", &compressions)?
                .unwrap_or(Compression::None),
            exactly_once: options.choice("guarantee", &guarantees)?.unwrap_or(true),
            prefix: options.text("transactional_id").unwrap_or_else(|| "proffer".to_owned()),
            timeout: duration("transaction_timeout_ms", options)?.unwrap_or(TRANSACTION_TIMEOUT),
            skip_lost: options
                .choice("lost", &[("fail", false), ("skip", true)])?
                .unwrap_or(false),
            key: Key::parse(schema, options)?,
            encoding: Encoding::parse(schema, options)?,
        })
    }

    /// Opens the sink, and blocks until it is connected.
    pub(in crate::connect) fn open(self, context: &SinkContext) -> Result<KafkaSink, ConnectError> {
        let prefix = format!("{}.{}.{}", self.prefix, context.job, context.sink);
        let transactions = Transactions {
            prefix,
            attempt: context.attempt,
            worker: context.index,
            workers: context.peers,
            timeout: self.timeout,
            skip_lost: self.skip_lost,
            reuses_id: context.attempt == 1 && context.restored == 0 && job_id::split(&context.job).1.is_none(),
        };
        let settings = Settings {
            cluster: self.cluster,
            topic: self.topic,
            transactions: self.exactly_once.then_some(transactions),
            compression: self.compression,
        };
        Ok(KafkaSink {
            writer: WriterHandle::start(settings)?,
            timeout: self.exactly_once.then_some(self.timeout),
            open_since: None,
            prepared_since: VecDeque::new(),
            encoder: self.encoding.encoder(),
            records: Records::default(),
            key: KeyEncoder::new(self.key),
            restored: Some(Vec::new()),
        })
    }
}

impl Key {
    fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Key, OptionError> {
        let Some(names) = options.text("key") else {
            return Ok(Key::None);
        };
        let expected = || {
            let names: Vec<_> = schema.fields().iter().map(|field| &**field.name()).collect();
            OptionError::new(
                "key",
                format!("comma-separated column names out of {}", names.join(", ")),
            )
        };
        let index = |name: &str| schema.index_of(name.trim()).map_err(|_| expected());
        let indices = names.split(',').map(index).collect::<Result<Vec<_>, _>>()?;
        if let [index] = indices[..] {
            return Ok(Key::Text(index));
        }
        let schema = Arc::new(schema.project(&indices).map_err(|_| expected())?);
        let encoding = Encoding::parse(&schema, &mut Options::default())?;
        Ok(Key::Object(indices, encoding))
    }
}

/// Encodes the keys of a batch.
#[derive(Debug)]
enum KeyEncoder {
    None,
    Text(usize),
    Object(Vec<usize>, Box<dyn Encoder>),
}

impl KeyEncoder {
    fn new(key: Key) -> KeyEncoder {
        match key {
            Key::None => KeyEncoder::None,
            Key::Text(column) => KeyEncoder::Text(column),
            Key::Object(columns, encoding) => KeyEncoder::Object(columns, encoding.encoder()),
        }
    }

    fn keys(&mut self, batch: &RecordBatch) -> Result<Vec<Option<Bytes>>, ConnectError> {
        let encode_error = |error| ConnectError::permanent("failed to encode Kafka record keys", error);
        Ok(match self {
            KeyEncoder::None => vec![None; batch.num_rows()],
            KeyEncoder::Text(column) => {
                let mut keys = Arc::clone(batch.column(*column));
                if *keys.data_type() != DataType::Binary {
                    let texts = arrow_cast::cast(&keys, &DataType::Utf8).map_err(encode_error)?;
                    keys = arrow_cast::cast(&texts, &DataType::Binary).map_err(encode_error)?;
                }
                let keys = keys.as_binary::<i32>().iter();
                keys.map(|key| key.map(Bytes::copy_from_slice)).collect()
            }
            KeyEncoder::Object(columns, encoder) => {
                let mut records = Records::default();
                encoder.encode(&batch.project(columns).map_err(encode_error)?, &mut records);
                split(&records).map(Some).collect()
            }
        })
    }
}

/// Splits the buffer into records that share one allocation.
fn split(records: &Records) -> impl Iterator<Item = Bytes> {
    let bytes = Bytes::copy_from_slice(records.bytes());
    let mut start = 0;
    records.iter().map(move |record| {
        let record = start..start + record.len();
        start = record.end + 1;
        bytes.slice(record)
    })
}

/// Encodes rows, and passes them to the producer thread.
#[derive(Debug)]
pub(in crate::connect) struct KafkaSink {
    writer: WriterHandle,
    /// The transaction timeout, or `None` without transactions.
    timeout: Option<Duration>,
    /// When the current epoch received its first row. The brokers start their timeout no earlier.
    open_since: Option<Instant>,
    /// The same for each prepared transaction, oldest first.
    prepared_since: VecDeque<(PreparedTransaction, Instant)>,
    encoder: Box<dyn Encoder>,
    records: Records,
    key: KeyEncoder,
    /// The transactions committed for earlier attempts; `None` after the sweep.
    restored: Option<Vec<PreparedTransaction>>,
}

impl Sink for KafkaSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.open_since.get_or_insert_with(Instant::now);
        let KafkaSink {
            writer,
            encoder,
            records,
            key,
            ..
        } = self;
        writer.write(|| {
            let (batch, operations) = changes::split(batch.clone());
            records.clear();
            encoder.encode(&batch, records);
            let pairs = key.keys(&batch)?.into_iter().zip(split(records));
            let Some(operations) = operations else {
                return Ok(pairs.map(|(key, value)| (key, Some(value))).collect());
            };
            // The last record of a key wins, so old rows of updates are omitted. A missing key becomes empty, because a
            // tombstone without a key deletes nothing.
            let changes_to_send = pairs.zip(operations.values().iter());
            let changes_to_send = changes_to_send.filter(|(_, operation)| **operation != changes::UPDATE_BEFORE);
            Ok(changes_to_send
                .map(|((key, value), operation)| (Some(key.unwrap_or_default()), (*operation > 0).then_some(value)))
                .collect())
        })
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
        let timeout = if self.restored.is_some() {
            RESTORE_TIMEOUT
        } else {
            COMMIT_POLL_TIMEOUT
        };
        self.writer.commit(&prepared, timeout)?;
        self.prepared_since.retain(|(pending, _)| *pending != prepared);
        self.restored
            .iter_mut()
            .for_each(|restored| restored.push(prepared.clone()));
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

    /// A snapshot must never be committed with a transaction that Kafka has aborted. The last tenth of the timeout is
    /// reserved for the next attempt, in case the snapshot has just been committed.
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
