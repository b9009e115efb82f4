//! An in-memory sink with a two-phase commit like that of the file sink.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arrow_cast::display::{ArrayFormatter, FormatOptions};
use proffer_stream_engine::batch::{DataType, RecordBatch};
use proffer_stream_engine::connect::{ConnectError, Sink, SinkContext};

#[derive(Debug, Default)]
struct Files {
    staged: BTreeMap<(u64, String), Vec<String>>,
    committed: BTreeMap<(u64, String), Vec<String>>,
}

/// The output of all workers and attempts of a job.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<Files>>);

impl Memory {
    pub(crate) fn sink(&self, context: &SinkContext) -> Box<dyn Sink> {
        Box::new(MemorySink {
            memory: self.clone(),
            attempt: context.attempt,
            index: context.index,
            rows: Vec::new(),
        })
    }

    /// The committed rows, sorted.
    pub(crate) fn rows(&self) -> Vec<String> {
        let files = self.0.lock().unwrap();
        let mut rows: Vec<_> = files.committed.values().flatten().cloned().collect();
        rows.sort();
        rows
    }

    /// The number of staged files that are neither committed nor removed.
    pub(crate) fn left(&self) -> usize {
        self.0.lock().unwrap().staged.len()
    }
}

#[derive(Debug)]
struct MemorySink {
    memory: Memory,
    attempt: u64,
    index: usize,
    rows: Vec<String>,
}

impl Sink for MemorySink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.rows.extend(texts(batch));
        Ok(())
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let name = format!("{epoch}-{}", self.index);
        let rows = std::mem::take(&mut self.rows);
        let before = self
            .memory
            .0
            .lock()
            .unwrap()
            .staged
            .insert((self.attempt, name.clone()), rows);
        assert_eq!(before, None, "{name} was staged before");
        Ok(Some(format!("{} {name}", self.attempt).into_bytes()))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let (attempt, name) = std::str::from_utf8(handle).unwrap().split_once(' ').unwrap();
        let key = (attempt.parse().unwrap(), name.to_owned());
        let files = &mut *self.memory.0.lock().unwrap();
        match files.staged.remove(&key) {
            Some(rows) => drop(files.committed.insert(key, rows)),
            None => assert!(files.committed.contains_key(&key), "{key:?} was never staged"),
        }
        Ok(())
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        let mine = self.attempt;
        self.memory
            .0
            .lock()
            .unwrap()
            .staged
            .retain(|(attempt, _), _| *attempt >= mine);
        Ok(())
    }
}

/// The rows of a batch, as space-separated values.
pub(crate) fn texts(batch: &RecordBatch) -> Vec<String> {
    let plain = |column: &arrow_array::ArrayRef| match column.data_type() {
        DataType::Timestamp(..) => arrow_cast::cast(column, &DataType::Int64).unwrap(),
        _ => column.clone(),
    };
    let columns: Vec<_> = batch.columns().iter().map(plain).collect();
    let options = FormatOptions::default().with_null("NULL");
    let formatters: Vec<_> = columns
        .iter()
        .map(|column| ArrayFormatter::try_new(column, &options).unwrap())
        .collect();
    let row = |row| {
        let values: Vec<_> = formatters
            .iter()
            .map(|formatter| formatter.value(row).to_string())
            .collect();
        values.join(" ")
    };
    (0..batch.num_rows()).map(row).collect()
}
