//! Drivers for the `files` connector without a job, for rows of the columns `n BIGINT NOT NULL, word VARCHAR`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Int64Array, StringArray};
use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use proffer_stream_engine::connect::{
    self, ConnectError, Progress, ReadResult, Rejected, Sink, SinkContext, Source, SourceContext, Split, Waker,
};
use proffer_stream_engine::key::mix;

pub(crate) type Options = BTreeMap<String, String>;

pub(crate) fn options(pairs: &[(&str, &str)]) -> Options {
    let pairs = pairs.iter().chain(&[("connector", "files")]);
    pairs.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

pub(crate) fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("n", DataType::Int64, false),
        Field::new("word", DataType::Utf8, true),
    ]))
}

/// The word of row `n`. It does not compress well.
pub(crate) fn word(n: i64) -> String {
    format!("{:016x}", mix(n as u64 + 1))
}

pub(crate) fn batch(rows: Range<i64>) -> RecordBatch {
    let words = StringArray::from_iter_values(rows.clone().map(word));
    RecordBatch::try_new(
        schema(),
        vec![Arc::new(Int64Array::from_iter_values(rows)), Arc::new(words)],
    )
    .unwrap()
}

/// Polls until `poll` returns a value.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    Wait::up_to(Duration::from_secs(60)).every_ms(1).blocking(what, poll)
}

/// Repeats a call while it is busy. One call may write a thousand objects, which can take over a minute on busy cores.
pub(crate) fn finish<T>(mut call: impl FnMut() -> Result<T, ConnectError>) -> Result<T, ConnectError> {
    let wait = Wait::up_to(Duration::from_secs(300)).every_ms(1);
    wait.blocking("a busy call", || {
        Some(call()).filter(|result| !matches!(result, Err(ConnectError::Busy)))
    })
}

pub(crate) fn open_sink(options: &Options, job: &str, attempt: u64) -> Box<dyn Sink> {
    let context = SinkContext {
        job: job.to_owned(),
        attempt,
        sink: "out".to_owned(),
        index: 0,
        peers: 1,
        restored: 0,
    };
    connect::open_sink(&schema(), options, &context).unwrap()
}

/// Writes rows, and returns their commit handle.
pub(crate) fn stage(sink: &mut dyn Sink, rows: Range<i64>) -> Vec<u8> {
    finish(|| sink.write(&batch(rows.clone()))).unwrap();
    finish(|| sink.prepare(1)).unwrap().unwrap()
}

/// Reads a source as the dataflow does.
pub(crate) struct Reader {
    pub(crate) source: Box<dyn Source>,
    options: Options,
    splits: BTreeMap<String, Option<Box<dyn Split>>>,
    pub(crate) positions: BTreeMap<String, Vec<u8>>,
    pub(crate) rows: Vec<(i64, Option<String>)>,
    pub(crate) rejected: Vec<Rejected>,
}

impl Reader {
    pub(crate) fn new(options: &Options) -> Reader {
        let context = SourceContext {
            index: 0,
            peers: 1,
            waker: Waker::none(),
        };
        Reader {
            source: connect::open_source(&schema(), options, &context).unwrap(),
            options: options.clone(),
            splits: BTreeMap::new(),
            positions: BTreeMap::new(),
            rows: Vec::new(),
            rejected: Vec::new(),
        }
    }

    /// Replaces the source by one that resumes the unfinished splits.
    pub(crate) fn restart(&mut self) {
        self.source = Reader::new(&self.options).source;
        let unfinished = self.splits.iter().filter(|(_, split)| split.is_some());
        self.source
            .begun(&unfinished.map(|(name, _)| name.as_str()).collect::<Vec<_>>());
        self.splits.retain(|_, split| split.is_none());
    }

    /// Reads once from each split. Returns true if none has more data now.
    pub(crate) fn step(&mut self, rows_max: usize) -> Result<bool, ConnectError> {
        for name in finish(|| self.source.discover())?.splits {
            if !self.splits.contains_key(&name) {
                let position = self.positions.get(&name).filter(|position| !position.is_empty());
                let split = self.source.open(&name, position.map(Vec::as_slice))?;
                self.splits.insert(name, Some(split));
            }
        }
        let mut is_idle = Ok(true);
        for (name, slot) in &mut self.splits {
            let Some(split) = slot else { continue };
            let mut result = ReadResult::default();
            let progress = split.read(rows_max, &mut result);
            self.positions.insert(name.clone(), split.position());
            self.rejected.append(&mut result.rejected);
            for batch in result.batches {
                let words = batch.column(1).as_string::<i32>().iter();
                let numbers = batch.column(0).as_primitive::<Int64Type>().values().iter().copied();
                self.rows.extend(numbers.zip(words.map(|word| word.map(str::to_owned))));
            }
            match progress {
                Ok(Progress::End) => *slot = None,
                Ok(Progress::More) => is_idle = is_idle.and(Ok(false)),
                Ok(Progress::Waiting) => {}
                Err(error) => is_idle = Err(error),
            }
        }
        is_idle
    }

    /// Reads until no split has more data, and returns all numbers so far in ascending order.
    pub(crate) fn read(&mut self) -> Result<Vec<i64>, ConnectError> {
        wait_for("the end of the input", || {
            Some(self.step(4096)).filter(|is_idle| !matches!(is_idle, Ok(false)))
        })?;
        self.rows.sort();
        Ok(self.rows.iter().map(|(n, _)| *n).collect())
    }

    /// Asserts that exactly the rows of [`batch`] are read.
    pub(crate) fn expect_rows(&mut self, rows: Range<i64>) {
        assert_eq!(self.read().unwrap().len(), rows.clone().count(), "{:?}", self.options);
        assert!(self.rows.iter().cloned().eq(rows.map(|n| (n, Some(word(n))))));
        assert_eq!(self.rejected, []);
    }
}
