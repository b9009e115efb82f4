//! The exactly-once S3 sink. Each object is built in memory, [staged](super::staging) when it is full or its epoch ends,
//! and published when the epoch's snapshot is committed.
//!
//! An *epoch* is the interval between two snapshots, and an *attempt* is one run of the job's workers. An object's name
//! includes the attempt number. So the cleanup after a restart (the *sweep*) can distinguish the abandoned objects of
//! earlier attempts from the objects that other workers are staging now.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use object_store::path::Path;
use tokio::sync::Semaphore;

use super::super::encoder::{FileEncoder, SinkFormat};
use super::super::file_names::FileNames;
use super::super::parquet::ParquetBuffer;
use super::super::partition::{Escaping, Partition, Partitions};
use super::client::{ClientConfig, parse_path};
use super::staging::{CommitHandle, StagedObject, Stager};
use super::task::{Task, background};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::Background;
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory, probe};
use crate::options::table;

const OBJECT_BYTES_MAX: u64 = 32 << 20;
/// The memory limit of all open objects. Above it, the largest ones are closed.
const OPEN_BYTES_MAX: u64 = 64 << 20;
/// The memory limit of all unfinished uploads. Above it, the sink applies backpressure.
const UPLOAD_BYTES_MAX: u64 = 64 << 20;
/// The memory that an object is assumed to take besides its data. It bounds the number of small objects.
const OVERHEAD_BYTES: u64 = 16 << 10;
const CONCURRENT_REQUESTS_MAX: usize = 8;
/// The maximum time that the first `commit` or `sweep` after a restart waits for its requests. It waits because the
/// cleanup of a cancelled job makes only that one call.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    bucket: String,
    prefix: Path,
    /// The directory of staged objects.
    staging: Path,
    client: ClientConfig,
    format: SinkFormat,
    partitions: Partitions,
    roll_bytes: u64,
}

impl SinkConfig {
    pub(in super::super) fn parse(
        path: &str,
        schema: &SchemaRef,
        mut format: SinkFormat,
        options: &mut Options,
    ) -> Result<SinkConfig, OptionError> {
        let (bucket, prefix) = parse_path(path)?;
        let roll_bytes: u64 = options.value(table::file_sink::ROLL_BYTES)?;
        let staging = Path::parse(options.string(table::s3::STAGING_PREFIX)?).ok();
        let staging = staging.filter(|staging| !staging.as_ref().is_empty());
        let staging = staging.ok_or_else(|| table::s3::STAGING_PREFIX.invalid())?;
        Ok(SinkConfig {
            bucket,
            staging: staging.parts().chain(prefix.parts()).collect(),
            prefix,
            client: ClientConfig::parse(options)?,
            partitions: Partitions::parse(schema, Escaping::Hive, format.parquet_schema(), options)?,
            format,
            roll_bytes: roll_bytes.min(OBJECT_BYTES_MAX),
        })
    }

    fn stager(&self, bucket: &str) -> Result<Stager, ConnectError> {
        Ok(Stager {
            client: self.client.client(bucket)?,
            bucket: bucket.to_owned(),
        })
    }
}

impl SinkFactory for SinkConfig {
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let encoder = self.format.encoder()?;
        Ok(Box::new(S3Sink {
            stager: self.stager(&self.bucket)?,
            names: FileNames::new(context, &format!("-{}", context.attempt), encoder.extension()),
            encoder,
            attempt: context.attempt,
            config: *self,
            open_objects: BTreeMap::new(),
            uploading: VecDeque::new(),
            uploading_bytes: 0,
            permits: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
            staged: Vec::new(),
            committing: None,
            sweeping: None,
            background: background()?,
        }))
    }

    /// Lists the staged objects, and deletes none.
    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        self.format.encoder()?;
        let stager = self.stager(&self.bucket)?;
        let staging = self.staging;
        let background = background()?;
        let listing = Task::spawn(&background, |retrier| async move {
            stager.sweep(&staging, |_| false, &retrier).await
        });
        listing.poll(probe::TIMEOUT)
    }
}

/// An object that is being built in memory.
#[derive(Debug, Default)]
struct OpenObject {
    bytes: Vec<u8>,
    parquet: Option<ParquetBuffer>,
}

impl OpenObject {
    /// Appends rows, or their `encoded` form if the format is not Parquet.
    fn append(
        &mut self,
        encoder: &FileEncoder,
        partition: &Partition,
        (rows, encoded): (&RecordBatch, &[u8]),
    ) -> Result<(), ConnectError> {
        match (encoder, &mut self.parquet) {
            (FileEncoder::Parquet(_), Some(parquet)) => parquet.write(rows),
            (FileEncoder::Parquet(schema), parquet) => {
                parquet.insert(ParquetBuffer::new(schema, partition)?).write(rows)
            }
            (FileEncoder::Appending(encoder), _) => {
                if self.bytes.is_empty() {
                    self.bytes.extend_from_slice(&encoder.header);
                }
                self.bytes.extend_from_slice(encoded);
                Ok(())
            }
        }
    }

    fn size(&self) -> u64 {
        self.bytes.len() as u64 + self.parquet.as_ref().map_or(0, ParquetBuffer::bytes)
    }

    fn memory_bytes(&self) -> u64 {
        OVERHEAD_BYTES + self.bytes.len() as u64 + self.parquet.as_ref().map_or(0, ParquetBuffer::memory_bytes)
    }

    fn finish(self) -> Result<Vec<u8>, ConnectError> {
        self.parquet.map_or(Ok(self.bytes), ParquetBuffer::finish)
    }
}

#[derive(Debug)]
struct S3Sink {
    config: SinkConfig,
    encoder: FileEncoder,
    stager: Stager,
    names: FileNames,
    attempt: u64,
    /// The open object of each partition.
    open_objects: BTreeMap<Partition, OpenObject>,
    /// The unfinished uploads with their memory, oldest first.
    uploading: VecDeque<(u64, Task<StagedObject>)>,
    uploading_bytes: u64,
    permits: Arc<Semaphore>,
    /// The objects that were staged in this epoch.
    staged: Vec<StagedObject>,
    /// The handle that is being committed.
    committing: Option<(Vec<u8>, Task<()>)>,
    sweeping: Option<Task<()>>,
    background: Background,
}

impl S3Sink {
    /// Closes the open object of a partition, and starts its upload.
    fn roll(&mut self, partition: &Partition) -> Result<(), ConnectError> {
        let Some(object) = self.open_objects.remove(partition) else {
            return Ok(());
        };
        let mut bytes = object.finish()?;
        bytes.shrink_to_fit();
        let name = self.names.next_name();
        let key =
            |text: String| Path::parse(text).map_err(|error| ConnectError::permanent("invalid object key", error));
        let separator = if partition.directory.is_empty() { "" } else { "/" };
        let object = StagedObject {
            staging_key: key(format!("{}/{name}.part", self.config.staging))?,
            final_key: key(format!(
                "{}/{}{separator}{name}",
                self.config.prefix, partition.directory
            ))?,
        };
        let memory_bytes = OVERHEAD_BYTES + bytes.len() as u64;
        let (stager, permits) = (self.stager.clone(), Arc::clone(&self.permits));
        let task = Task::spawn(&self.background, |retrier| async move {
            let _permit = permits.acquire().await;
            stager.stage(&object.staging_key, bytes.into(), &retrier).await;
            object
        });
        self.uploading.push_back((memory_bytes, task));
        self.uploading_bytes += memory_bytes;
        Ok(())
    }

    /// Rolls the largest objects until the others fit into [`OPEN_BYTES_MAX`].
    fn limit_memory(&mut self) -> Result<(), ConnectError> {
        let mut total: u64 = self.open_objects.values().map(OpenObject::memory_bytes).sum();
        if total <= OPEN_BYTES_MAX {
            return Ok(());
        }
        let size = |(partition, object): (&Partition, &OpenObject)| (object.memory_bytes(), partition.clone());
        let mut by_size: Vec<_> = self.open_objects.iter().map(size).collect();
        by_size.sort_unstable();
        while let Some((bytes, partition)) = by_size.pop().filter(|_| total > OPEN_BYTES_MAX) {
            self.roll(&partition)?;
            total -= bytes;
        }
        Ok(())
    }

    /// Collects finished uploads. Fails while the unfinished ones take more than `bytes_max`.
    fn collect_uploads(&mut self, bytes_max: u64) -> Result<(), ConnectError> {
        while let Some((bytes, task)) = self.uploading.front().filter(|_| self.uploading_bytes > bytes_max) {
            self.staged.push(task.poll(Duration::ZERO)?);
            self.uploading_bytes -= bytes;
            self.uploading.pop_front();
        }
        Ok(())
    }

    fn start_commit(&self, handle: CommitHandle) -> Result<Task<()>, ConnectError> {
        // The job's `path` may have changed since the snapshot.
        let stager = match handle.bucket == self.config.bucket {
            true => self.stager.clone(),
            false => self.config.stager(&handle.bucket)?,
        };
        Ok(Task::spawn(&self.background, |retrier| async move {
            let publish = |object| stager.publish(object, &retrier);
            let objects = stream::iter(handle.objects);
            objects.for_each_concurrent(CONCURRENT_REQUESTS_MAX, publish).await;
        }))
    }

    fn start_sweep(&self) -> Task<()> {
        let (stager, directory) = (self.stager.clone(), self.config.staging.clone());
        let (names, current) = (self.names.clone(), self.attempt);
        let is_stale = move |name: &str| {
            let started = names.strip_own_prefix(name).and_then(|rest| rest.split('.').next());
            let attempt = started.and_then(|started| started.split_once('-')?.1.parse::<u64>().ok());
            attempt.is_some_and(|attempt| attempt < current)
        };
        Task::spawn(&self.background, |retrier| async move {
            stager.sweep(&directory, is_stale, &retrier).await;
        })
    }
}

impl Sink for S3Sink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        // Only this step can fail with a retriable error, so no row is written twice.
        self.collect_uploads(UPLOAD_BYTES_MAX)?;
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let parts = self.config.partitions.split(batch);
        // All parts are encoded first, so that a rejected row leaves nothing of its batch behind.
        let encoded = parts.iter().map(|(_, rows)| match &mut self.encoder {
            FileEncoder::Appending(encoder) => encoder.encode(rows).map(<[u8]>::to_vec),
            FileEncoder::Parquet(_) => Ok(Vec::new()),
        });
        let encoded = encoded.collect::<Result<Vec<_>, _>>()?;
        for ((partition, rows), encoded) in parts.into_iter().zip(encoded) {
            let object = self.open_objects.entry(partition.clone()).or_default();
            object.append(&self.encoder, &partition, (&rows, &encoded))?;
            if object.size() >= self.config.roll_bytes {
                self.roll(&partition)?;
            }
        }
        self.limit_memory()
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        while let Some(partition) = self.open_objects.keys().next().cloned() {
            self.roll(&partition)?;
        }
        self.collect_uploads(0)?;
        let handle = CommitHandle {
            attempt: self.attempt,
            bucket: self.config.bucket.clone(),
            objects: std::mem::take(&mut self.staged),
        };
        Ok((!handle.objects.is_empty()).then(|| handle.encode()))
    }

    fn commit(&mut self, bytes: &[u8]) -> Result<(), ConnectError> {
        let mut timeout = Duration::ZERO;
        let (_, task) = match &mut self.committing {
            Some(committing) if committing.0 == bytes => committing,
            _ => {
                let handle = CommitHandle::decode(bytes).ok_or_else(|| {
                    ConnectError::permanent_msg(
                        "failed to publish objects: the commit handle was not written by an S3 sink",
                    )
                })?;
                if handle.attempt != self.attempt {
                    timeout = RECOVERY_TIMEOUT;
                }
                let task = self.start_commit(handle)?;
                self.committing.insert((bytes.to_vec(), task))
            }
        };
        task.poll(timeout)?;
        self.committing = None;
        Ok(())
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        match &self.sweeping {
            Some(task) => task.poll(Duration::ZERO)?,
            None => {
                let task = self.start_sweep();
                self.sweeping.insert(task).poll(RECOVERY_TIMEOUT)?;
            }
        }
        self.sweeping = None;
        Ok(())
    }

    /// Staged objects are billed, and nothing else would publish or delete them.
    fn needs_cleanup(&self) -> bool {
        true
    }
}
