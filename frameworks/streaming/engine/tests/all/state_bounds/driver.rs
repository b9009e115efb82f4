//! A driver that runs the operators of a graph on one thread, with generated rows, watermarks and processing time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, BooleanArray, Int64Array, StringArray, TimestampMillisecondArray, new_null_array};
use proffer_stream_engine::batch::{BEGINNING, END, EventTime, RecordBatch, SchemaRef};
use proffer_stream_engine::changes;
use proffer_stream_engine::connect::Waker;
use proffer_stream_engine::dataflow::{Body, Edge};
use proffer_stream_engine::key::KEY_GROUPS;
use proffer_stream_engine::operators::{Operator, OperatorError, Output};
use proffer_stream_engine::state::{Part, Writer};

use super::cases::Case;
use crate::memory::texts;

/// Generated records of a source.
#[derive(Debug, Clone)]
pub(super) struct Rows {
    pub(super) ids: Range<i64>,
    /// The key of all rows. By default, each row has its own.
    pub(super) hot_key: Option<i64>,
    /// The event time of a row is `id * step_ms + offset_ms`.
    pub(super) step_ms: i64,
    pub(super) offset_ms: i64,
    pub(super) are_deletions: bool,
}

impl Rows {
    pub(super) fn new(ids: Range<i64>, step_ms: i64) -> Rows {
        Rows {
            ids,
            hot_key: None,
            step_ms,
            offset_ms: 0,
            are_deletions: false,
        }
    }

    fn batch(&self, schema: &SchemaRef) -> RecordBatch {
        let (ids, count) = (self.ids.clone(), self.ids.clone().count());
        let keys = ids.clone().map(|id| self.hot_key.unwrap_or(id));
        let times = ids.clone().map(|id| id * self.step_ms + self.offset_ms);
        let columns = schema.fields().iter().map(|field| {
            let column: ArrayRef = match field.name().as_str() {
                "id" => Arc::new(Int64Array::from_iter_values(ids.clone())),
                "k" => Arc::new(Int64Array::from_iter_values(keys.clone())),
                "name" => Arc::new(StringArray::from_iter_values(
                    keys.clone().map(|key| format!("key {key}")),
                )),
                "v" => Arc::new(Int64Array::from_iter_values(ids.clone().map(|id| id % 7))),
                "ts" => Arc::new(TimestampMillisecondArray::from_iter_values(times.clone())),
                changes::DELETES => Arc::new(BooleanArray::from(vec![self.are_deletions; count])),
                _ => new_null_array(field.data_type(), count),
            };
            arrow_cast::cast(&column, field.data_type()).unwrap()
        });
        RecordBatch::try_new(Arc::clone(schema), columns.collect()).unwrap()
    }
}

/// The input of one epoch.
pub(super) struct Epoch<'a> {
    /// The records of the source with this name, or `None` if it has ended.
    pub(super) rows: &'a dyn Fn(&str) -> Option<Vec<Rows>>,
    pub(super) watermark: EventTime,
    /// The processing time since the start.
    pub(super) seconds: i64,
    pub(super) is_base: bool,
}

/// A vertex of the graph.
pub(super) struct Step {
    pub(super) name: String,
    inputs: Vec<Edge>,
    /// The operator that can have state. Sources and sinks have none.
    pub(super) operator: Option<Box<dyn Operator>>,
    chained: Vec<Box<dyn Operator>>,
    is_sink: bool,
    open_bounded_inputs: Vec<usize>,
    watermark: EventTime,
    /// The parts that a restore reads: a base, and the deltas after it.
    pub(super) chain: Vec<Vec<u8>>,
}

/// The output of a step in one epoch.
struct Emitted {
    batches: Vec<RecordBatch>,
    watermark: EventTime,
    has_ended: bool,
}

pub(super) struct Driver<'a> {
    case: &'a Case,
    pub(super) steps: Vec<Step>,
    /// The rows that the sinks hold, with their counts.
    pub(super) results: BTreeMap<String, i64>,
    /// The processing time that passes between the rows of an epoch and its end.
    pub(super) epoch_seconds: i64,
}

impl<'a> Driver<'a> {
    pub(super) fn new(case: &'a Case) -> Driver<'a> {
        let steps = (case.graph)().into_vertices().into_iter().map(|vertex| {
            let is_sink = matches!(vertex.body, Body::Sink { .. });
            let (mut operator, mut chained) = match vertex.body {
                Body::Source { tail, .. } => (None, tail),
                Body::Operator { mut operators } => (Some(operators.remove(0)), operators),
                Body::Sink { .. } => (None, Vec::new()),
            };
            for operator in operator.iter_mut().chain(&mut chained) {
                operator.open().unwrap();
                operator.owns(0..KEY_GROUPS);
                if let Some(operator) = operator.as_async() {
                    let driver = thread::current();
                    operator.start(Waker::new(move || driver.unpark())).unwrap();
                }
            }
            Step {
                name: vertex.name,
                inputs: vertex.inputs,
                open_bounded_inputs: operator.iter().flat_map(|operator| operator.bounded_inputs()).collect(),
                operator,
                chained,
                is_sink,
                watermark: BEGINNING,
                chain: Vec::new(),
            }
        });
        Driver {
            case,
            steps: steps.collect(),
            results: BTreeMap::new(),
            epoch_seconds: 0,
        }
    }

    /// Returns a driver that resumes from the latest snapshot.
    pub(super) fn restarted(&self) -> Driver<'a> {
        self.restarted_as(self.case)
    }

    /// Like [`Driver::restarted`], with another script that has the same steps.
    pub(super) fn restarted_as(&self, case: &'a Case) -> Driver<'a> {
        let mut restarted = Driver::new(case);
        restarted.results.clone_from(&self.results);
        for (old, new) in self.steps.iter().zip(&mut restarted.steps) {
            let Some(operator) = &mut new.operator else { continue };
            for (index, bytes) in old.chain.iter().enumerate() {
                operator
                    .restore(&Part::read(index == 0, bytes, &(0..KEY_GROUPS)).unwrap())
                    .unwrap();
            }
            if !old.chain.is_empty() && operator.continue_snapshot() {
                new.chain.clone_from(&old.chain);
            }
        }
        restarted
    }

    /// Ends the input, and returns the rows of the sinks.
    pub(super) fn finish(mut self, seconds: i64) -> BTreeMap<String, i64> {
        self.run(&Epoch {
            rows: &|_| None,
            watermark: END,
            seconds,
            is_base: false,
        });
        self.results
    }

    pub(super) fn run(&mut self, epoch: &Epoch<'_>) {
        let mut emitted: Vec<Emitted> = Vec::new();
        for step in &mut self.steps {
            let inputs: Vec<&Emitted> = step.inputs.iter().map(|edge| &emitted[edge.from]).collect();
            let mut output = match self.case.sources.get(&step.name) {
                Some(schema) => {
                    let rows = (epoch.rows)(&step.name);
                    Emitted {
                        batches: rows.iter().flatten().map(|rows| rows.batch(schema)).collect(),
                        watermark: if rows.is_some() { epoch.watermark } else { END },
                        has_ended: rows.is_none(),
                    }
                }
                None => step.run(&inputs, epoch, self.epoch_seconds).unwrap(),
            };
            for operator in &mut step.chained {
                let mut chained = Output::default();
                for batch in output.batches {
                    operator.batch(0, batch, &mut chained).unwrap();
                }
                output.batches = main_output(chained);
            }
            for batch in inputs.iter().flat_map(|input| &input.batches).filter(|_| step.is_sink) {
                materialize(&step.name, batch.clone(), &mut self.results);
            }
            emitted.push(output);
        }
        self.results.retain(|_, count| *count != 0);
    }
}

impl Step {
    fn run(&mut self, inputs: &[&Emitted], epoch: &Epoch<'_>, seconds: i64) -> Result<Emitted, OperatorError> {
        const START_MS: i64 = 1_700_000_000_000;
        let (mut output, mut delay_ms) = (Output::default(), 0);
        let watermark = inputs.iter().map(|input| input.watermark).min().unwrap();
        if let Some(operator) = &mut self.operator {
            operator.clock(START_MS + epoch.seconds * 1_000, &mut output)?;
            // Tables come first, as in a job.
            for (port, input) in inputs.iter().enumerate().rev() {
                for batch in &input.batches {
                    operator.batch(port, batch.clone(), &mut output)?;
                    complete(&mut **operator, batch.num_rows(), &mut output)?;
                }
            }
            for port in self.open_bounded_inputs.extract_if(.., |port| inputs[*port].has_ended) {
                operator.end_input(port, &mut output)?;
            }
            if watermark > self.watermark && self.open_bounded_inputs.is_empty() {
                self.watermark = watermark;
                operator.watermark(watermark, &mut output)?;
            }
            operator.clock(START_MS + (epoch.seconds + seconds) * 1_000, &mut output)?;
            operator.end_epoch(&mut output)?;
            while operator.is_ending() {
                operator.end_epoch(&mut output)?;
            }
            if operator.is_stateful() {
                let mut writer = Writer::new(epoch.is_base || self.chain.is_empty(), 1, 0..KEY_GROUPS);
                operator.snapshot(&mut writer)?;
                if writer.is_base() {
                    self.chain.clear();
                }
                self.chain.push(writer.finish().0);
            }
            delay_ms = operator.watermark_delay_ms();
        }
        Ok(Emitted {
            batches: main_output(output),
            watermark: match (self.watermark, delay_ms) {
                (END, _) => END,
                (_, i64::MAX) => BEGINNING,
                (watermark, delay_ms) => watermark.saturating_sub(delay_ms),
            },
            has_ended: inputs.iter().all(|input| input.has_ended),
        })
    }
}

/// Waits until an asynchronous operator has completed its pending rows.
fn complete(operator: &mut dyn Operator, mut rows: usize, output: &mut Output) -> Result<(), OperatorError> {
    let Some(operator) = operator.as_async() else {
        return Ok(());
    };
    let deadline = Instant::now() + Duration::from_secs(90);
    while rows > 0 {
        let error = operator.poll().map(ToString::to_string);
        assert!(Instant::now() < deadline, "the lookup got no response: {error:?}");
        match operator.emit_completed(output)? {
            0 => thread::park_timeout(Duration::from_millis(100)),
            completed => rows -= completed,
        }
    }
    Ok(())
}

fn main_output(mut output: Output) -> Vec<RecordBatch> {
    output
        .drain()
        .filter(|(port, _)| *port == 0)
        .map(|(_, batch)| batch)
        .collect()
}

fn materialize(sink: &str, mut batch: RecordBatch, results: &mut BTreeMap<String, i64>) {
    let operations =
        changes::has_operation_column(batch.schema_ref()).then(|| batch.remove_column(batch.num_columns() - 1));
    for (index, row) in texts(&batch).into_iter().enumerate() {
        let sign = operations.as_ref().map_or(1, |operations| {
            operations.as_primitive::<Int8Type>().value(index).signum()
        });
        *results.entry(format!("{sink}: {row}")).or_default() += i64::from(sign);
    }
}
