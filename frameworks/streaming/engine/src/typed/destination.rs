//! Sinks of the typed API.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, PoisonError};

use super::origin::{no_option, with};
use super::record::{kind, schema};
use super::stateless::for_each;
use super::{JobError, Record};
use crate::batch::RecordBatch;
use crate::connect::{self, ConnectError, OptionError, Sink, SinkContext};
use crate::dataflow::OpenSink;
use crate::state::codec::{Reader, put_bytes};

/// A sink for the records of a stream.
pub struct Destination<T> {
    to: To,
    of: PhantomData<fn() -> T>,
}

enum To {
    Connector(BTreeMap<String, String>),
    Open(OpenSink, Option<OptionError>),
}

impl<T> fmt::Debug for Destination<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            To::Connector(options) => f.debug_tuple("Destination").field(options).finish(),
            To::Open(..) => f.write_str("Destination"),
        }
    }
}

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

impl<T: Record> Destination<T> {
    fn new(to: To) -> Destination<T> {
        Destination { to, of: PhantomData }
    }

    /// A built-in connector, as in SQL's `WITH (connector = '...')`.
    pub fn connector(name: &str) -> Destination<T> {
        Destination::new(To::Connector([("connector".to_owned(), name.to_owned())].into()))
    }

    /// Sets a connector option, as in SQL.
    pub fn with(mut self, key: &str, value: impl ToString) -> Destination<T> {
        match &mut self.to {
            To::Connector(options) => with(options, key, &value),
            To::Open(_, wrong) => *wrong = Some(no_option(key)),
        }
        self
    }

    /// Calls `write` for each record, *at least once*: records may repeat after a job failure. If `write` fails, it is
    /// retried with the same record after a short delay, and the job waits.
    pub fn each(write: impl FnMut(&T) -> Outcome + Send + 'static) -> Destination<T> {
        let sink = Each {
            write,
            done: 0,
            of: PhantomData::<fn() -> T>,
        };
        Destination::custom(move |_| Ok(Box::new(sink)))
    }

    /// Calls `write` with an id and the records of an epoch, once the snapshot that contains them is committed. After a
    /// failure it may be called again with the same id and records, so deduplicating by id gives *exactly once*. An
    /// error is retried later.
    ///
    /// Until then the records are stored in the job's snapshots, so this suits small results whose type does not
    /// change.
    pub fn committed(write: impl FnMut(&str, Vec<T>) -> Outcome + Send + 'static) -> Destination<T> {
        Destination::custom(move |context| {
            Ok(Box::new(Committed {
                write,
                writer: format!("{}-{}", context.attempt, context.index),
                records: Vec::new(),
                of: PhantomData::<fn() -> T>,
            }))
        })
    }

    /// Collects all records exactly once, for tests and examples.
    pub fn collect(into: &Collected<T>) -> Destination<T>
    where
        T: Send,
    {
        let into = into.clone();
        Destination::committed(move |id, records| {
            into.lock().insert(id.to_owned(), records);
            Ok(())
        })
    }

    /// A custom sink.
    pub fn custom(open: impl FnOnce(&SinkContext) -> Result<Box<dyn Sink>, ConnectError> + 'static) -> Destination<T> {
        Destination::new(To::Open(Box::new(open), None))
    }

    pub(super) fn open(self, name: &str) -> Result<OpenSink, JobError> {
        let wrong = |source| JobError::Options {
            name: name.to_owned(),
            source,
        };
        match self.to {
            To::Open(_, Some(error)) => Err(wrong(error)),
            To::Open(open, None) => Ok(open),
            To::Connector(options) => {
                let schema = schema::<T>();
                connect::check_sink(&schema, &options).map_err(wrong)?;
                Ok(Box::new(move |context| connect::open_sink(&schema, &options, context)))
            }
        }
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

struct Each<F, O> {
    write: F,
    /// The rows of the current batch that were written before a failure. The batch is retried.
    done: usize,
    of: PhantomData<O>,
}

impl<F, O> fmt::Debug for Each<F, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Each")
    }
}

impl<T: Record, F: FnMut(&T) -> Outcome + Send> Sink for Each<F, fn() -> T> {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let mut outcome = Ok(());
        for_each(batch.columns(), batch.num_rows(), |row, record: &T| {
            if outcome.is_ok() && row == self.done {
                outcome = (self.write)(record);
                self.done += usize::from(outcome.is_ok());
            }
        });
        if outcome.is_ok() {
            self.done = 0;
        }
        outcome.map_err(|error| ConnectError::again("failed to write a record", error))
    }

    fn prepare(&mut self, _: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(None)
    }

    fn commit(&mut self, _: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}

/// The sink of [`Destination::committed`]. Its handles hold the type hash, the id and the records.
struct Committed<F, O> {
    write: F,
    writer: String,
    records: Vec<u8>,
    of: PhantomData<O>,
}

impl<F, O> fmt::Debug for Committed<F, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Committed").field(&self.writer).finish()
    }
}

impl<T: Record, F: FnMut(&str, Vec<T>) -> Outcome + Send> Sink for Committed<F, fn() -> T> {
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
        handle.extend_from_slice(&kind::<T>().to_le_bytes());
        put_bytes(&mut handle, format!("{}-{epoch}", self.writer).as_bytes());
        handle.append(&mut self.records);
        Ok(Some(handle))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let cut = || ConnectError::gone("failed to read staged records: the columns of the record type have changed");
        let mut reader = Reader(handle);
        reader.u32().filter(|written| *written == kind::<T>()).ok_or_else(cut)?;
        let id = reader
            .bytes()
            .and_then(|id| std::str::from_utf8(id).ok())
            .ok_or_else(cut)?;
        let mut records = Vec::new();
        while !reader.is_empty() {
            records.push(T::get(&mut reader).ok_or_else(cut)?);
        }
        (self.write)(id, records).map_err(|error| ConnectError::again("failed to write records", error))
    }
}
