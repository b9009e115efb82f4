//! Sinks of the typed API.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, PoisonError};

use super::origin::Endpoint;
use super::record::{schema, type_fingerprint};
use super::stateless::for_each;
use super::{JobError, Record};
use crate::batch::RecordBatch;
use crate::connect::{self, ConnectError, Sink, SinkContext};
use crate::dataflow::OpenSink;
use crate::state::codec::{Reader, put_bytes};

/// A sink for the records of a stream.
pub struct Destination<T> {
    target: Endpoint<OpenSink>,
    marker: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for Destination<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.debug("Destination", f)
    }
}

type WriteResult = Result<(), Box<dyn Error + Send + Sync>>;

impl<T: Record> Destination<T> {
    fn new(target: Endpoint<OpenSink>) -> Destination<T> {
        Destination {
            target,
            marker: PhantomData,
        }
    }

    /// A built-in connector, as in SQL's `WITH (connector = '...')`.
    pub fn connector(name: &str) -> Destination<T> {
        Destination::new(Endpoint::connector(name))
    }

    /// Sets a connector option, as in SQL.
    pub fn with(mut self, key: &str, value: impl ToString) -> Destination<T> {
        self.target.set_option(key, value.to_string());
        self
    }

    /// Calls `write` for each record, *at least once*: records may repeat after a job failure. If `write` fails, it is
    /// retried with the same record after a short delay, and the job waits.
    pub fn each(write: impl FnMut(&T) -> WriteResult + Send + 'static) -> Destination<T> {
        let sink = EachSink {
            write,
            written_rows: 0,
            marker: PhantomData::<fn() -> T>,
        };
        Destination::custom(move |_| Ok(Box::new(sink)))
    }

    /// Calls `write` with an id and the records between two snapshots, once the later snapshot is committed. After a
    /// job failure, `write` may be called again with the same id and records, so deduplicating by id gives *exactly
    /// once*. If `write` fails, it is retried later.
    ///
    /// Until the commit, the records are stored in the job's snapshots. So this sink suits small results whose record
    /// type does not change.
    pub fn committed(write: impl FnMut(&str, Vec<T>) -> WriteResult + Send + 'static) -> Destination<T> {
        Destination::custom(move |context| {
            Ok(Box::new(CommittedSink {
                write,
                writer: format!("{}-{}", context.attempt, context.index),
                records: Vec::new(),
                marker: PhantomData::<fn() -> T>,
            }))
        })
    }

    /// Collects all records exactly once, for tests and examples.
    pub fn collect(collected: &Collected<T>) -> Destination<T>
    where
        T: Send,
    {
        let collected = collected.clone();
        Destination::committed(move |id, records| {
            collected.lock().insert(id.to_owned(), records);
            Ok(())
        })
    }

    /// A custom sink.
    pub fn custom(open: impl FnOnce(&SinkContext) -> Result<Box<dyn Sink>, ConnectError> + 'static) -> Destination<T> {
        Destination::new(Endpoint::Custom(Box::new(open), None))
    }

    pub(super) fn open(self, name: &str) -> Result<OpenSink, JobError> {
        self.target.into_open(name, |options| {
            let schema = schema::<T>();
            connect::check_sink(&schema, &options)?;
            Ok(Box::new(move |context| connect::open_sink(&schema, &options, context)))
        })
    }
}

/// The records that a job has written, from all workers and attempts.
#[derive(Debug)]
pub struct Collected<T>(Arc<Mutex<BTreeMap<String, Vec<T>>>>);

impl<T> Clone for Collected<T> {
    fn clone(&self) -> Collected<T> {
        Collected(Arc::clone(&self.0))
    }
}

impl<T> Default for Collected<T> {
    fn default() -> Collected<T> {
        Collected(Arc::default())
    }
}

impl<T> Collected<T> {
    /// Creates an empty collection.
    pub fn new() -> Collected<T> {
        Collected::default()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Vec<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the records so far, sorted, because concurrent workers define no other order.
    pub fn sorted(&self) -> Vec<T>
    where
        T: Clone + Ord,
    {
        let mut records: Vec<T> = self.lock().values().flatten().cloned().collect();
        records.sort();
        records
    }
}

struct EachSink<F, O> {
    write: F,
    /// The rows of the current batch that were written before a failure. The batch is retried.
    written_rows: usize,
    marker: PhantomData<O>,
}

impl<F, O> fmt::Debug for EachSink<F, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Each")
    }
}

impl<T: Record, F: FnMut(&T) -> WriteResult + Send> Sink for EachSink<F, fn() -> T> {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let mut outcome = Ok(());
        for_each(batch.columns(), batch.num_rows(), |row, record: &T| {
            if outcome.is_ok() && row == self.written_rows {
                outcome = (self.write)(record);
                self.written_rows += usize::from(outcome.is_ok());
            }
        });
        if outcome.is_ok() {
            self.written_rows = 0;
        }
        outcome.map_err(|error| ConnectError::retriable("failed to write a record", error))
    }

    fn prepare(&mut self, _: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(None)
    }

    fn commit(&mut self, _: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}

/// The sink of [`Destination::committed`]. `prepare` returns a *handle*, which the snapshot stores and `commit` later
/// receives. It holds the record type's fingerprint, the id and the records.
struct CommittedSink<F, O> {
    write: F,
    writer: String,
    records: Vec<u8>,
    marker: PhantomData<O>,
}

impl<F, O> fmt::Debug for CommittedSink<F, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Committed").field(&self.writer).finish()
    }
}

impl<T: Record, F: FnMut(&str, Vec<T>) -> WriteResult + Send> Sink for CommittedSink<F, fn() -> T> {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        for_each(batch.columns(), batch.num_rows(), |_, record: &T| {
            record.put(&mut self.records)
        });
        Ok(())
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        if self.records.is_empty() {
            return Ok(None);
        }
        let mut handle = Vec::new();
        handle.extend_from_slice(&type_fingerprint::<T>().to_le_bytes());
        put_bytes(&mut handle, format!("{}-{epoch}", self.writer).as_bytes());
        handle.append(&mut self.records);
        Ok(Some(handle))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let type_changed = || {
            ConnectError::permanent_msg("failed to read staged records: the columns of the record type have changed")
        };
        let mut reader = Reader(handle);
        reader
            .u32()
            .filter(|written| *written == type_fingerprint::<T>())
            .ok_or_else(type_changed)?;
        let id = reader
            .bytes()
            .and_then(|id| std::str::from_utf8(id).ok())
            .ok_or_else(type_changed)?;
        let mut records = Vec::new();
        while !reader.is_empty() {
            records.push(T::get(&mut reader).ok_or_else(type_changed)?);
        }
        (self.write)(id, records).map_err(|error| ConnectError::retriable("failed to write records", error))
    }
}
