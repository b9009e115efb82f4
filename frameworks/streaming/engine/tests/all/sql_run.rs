//! Helpers that run scripts in this process, and read their input for comparison.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType};
use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef};
use proffer_stream_engine::changes;
use proffer_stream_engine::connect::{self, Progress, ReadResult, SourceContext, Waker};
use proffer_stream_engine::dataflow::{Body, Edge, Graph, Vertex};
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::sql;

use crate::memory::Memory;

/// Builds the graph of a plan with sinks that collect their rows. The last value of a changelog row is its operation.
pub(crate) fn graph(plan: &Plan, memories: &BTreeMap<String, Memory>) -> Graph {
    let mut plan = plan.clone();
    for place in 0..plan.nodes.len() {
        let node = &plan.nodes[place];
        if matches!(node.kind, Kind::Sink(_)) {
            let emits_changelog = node.inputs.iter().any(|input| plan.nodes[*input].emits_changelog());
            let node = &mut plan.nodes[place];
            node.kind = Kind::Union;
            if emits_changelog {
                node.schema = changes::with(&node.schema);
            }
        }
    }
    let mut graph = plan.graph().unwrap();
    for (name, memory) in memories {
        let memory = memory.clone();
        graph.add(Vertex {
            name: format!("{name}.memory"),
            inputs: vec![Edge::forward(graph.find(name).unwrap())],
            outputs: vec![],
            body: Body::Sink {
                open: Box::new(move |context| Ok(memory.sink(context))),
            },
        });
    }
    graph
}

/// A running script.
pub(crate) struct Running {
    pub(crate) handle: Handle,
    memories: BTreeMap<String, Memory>,
    job: JoinHandle<Outcome>,
}

impl Running {
    /// Waits until a condition holds.
    pub(crate) fn wait(&self, what: &str, mut is_true: impl FnMut(&Handle) -> bool) {
        Wait::up_to(Duration::from_secs(60)).every_ms(1).blocking(what, || {
            if is_true(&self.handle) {
                return Ok(());
            }
            assert!(!self.job.is_finished(), "it ended before {what}");
            Err(format!("{:?}", self.handle.metrics()))
        });
    }

    /// Waits until a step has emitted this many rows.
    pub(crate) fn wait_for(&self, step: &str, rows: u64) {
        self.wait(&format!("row {rows} of {step}"), |handle| {
            let measures = handle.metrics();
            let found = measures.iter().find(|(name, _)| name == step);
            found.is_some_and(|(_, measures)| measures.rows_out.max(measures.rows_in) >= rows)
        });
    }

    /// Waits until a sink has committed this many rows. A later run has another sink, which could not commit them.
    pub(crate) fn wait_for_commits(&self, sink: &str, rows: usize) {
        self.wait("committed rows", |_| self.memories[sink].rows().len() >= rows);
    }

    /// Waits for the job to finish, and returns the sorted rows of each sink.
    pub(crate) fn end(self) -> BTreeMap<String, Vec<String>> {
        assert_eq!(self.job.join().unwrap(), Outcome::Finished);
        let memories = self.memories.into_iter();
        memories.map(|(name, memory)| (name, memory.rows())).collect()
    }

    /// Drains the job, and returns the rows of its only sink.
    pub(crate) fn drain(self) -> Vec<String> {
        self.handle.drain();
        self.end().pop_first().unwrap().1
    }

    /// Stops the job without draining it.
    pub(crate) fn stop(self) {
        self.handle.stop();
        self.wait_for_stop();
    }

    pub(crate) fn wait_for_stop(self) {
        assert_eq!(self.job.join().unwrap(), Outcome::Stopped);
    }
}

/// Runs a script to its end, and returns the sorted rows of each sink. TIMESTAMPs are numbers.
pub(crate) fn run(script: &str, workers: usize) -> BTreeMap<String, Vec<String>> {
    start(script, workers, None).end()
}

/// Starts a script, with an optional snapshot directory.
pub(crate) fn start(script: &str, workers: usize, store: Option<&Path>) -> Running {
    let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
    let sinks = plan.nodes.iter().filter(|node| matches!(node.kind, Kind::Sink(_)));
    let memories: BTreeMap<String, Memory> = sinks.map(|node| (node.name.clone(), Memory::default())).collect();
    // Fail here, and not in a worker, if the plan cannot be lowered.
    drop(graph(&plan, &memories));
    let mut local = Local::new("sql", workers);
    local.settings.epoch = Duration::from_millis(20);
    local.store = store.map(Path::to_owned);
    let handle = Handle::default();
    let job = {
        let (memories, handle) = (memories.clone(), handle.clone());
        thread::spawn(move || local.run(move || graph(&plan, &memories), &handle).unwrap())
    };
    Running { handle, memories, job }
}

/// Runs a script with one sink.
pub(crate) fn rows(script: &str, workers: usize) -> Vec<String> {
    let mut sinks = run(script, workers);
    assert_eq!(sinks.len(), 1);
    sinks.pop_first().unwrap().1
}

/// All rows of a generator, read without the engine: columns of BIGINT, or of TIMESTAMP where the name is in `times`.
pub(crate) fn generated(columns: &[(&str, DataType)], options: &[(&str, &str)]) -> RecordBatch {
    let fields = columns.iter().map(|(name, kind)| Field::new(*name, kind.clone(), true));
    let schema: SchemaRef = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let options = options
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = connect::open_source(&schema, &options.collect(), &context).unwrap();
    let mut intake = ReadResult::default();
    for split in source.discover().unwrap().splits {
        let mut split = source.open(&split, None).unwrap();
        while split.read(4_096, &mut intake).unwrap() != Progress::End {}
    }
    arrow_select::concat::concat_batches(&schema, &intake.batches).unwrap()
}

/// A column of integers or timestamps.
pub(crate) fn numbers(batch: &RecordBatch, name: &str) -> Vec<i64> {
    let column = batch.column_by_name(name).unwrap();
    match *column.data_type() == EVENT_TIME {
        true => column.as_primitive::<TimestampMillisecondType>().values().to_vec(),
        false => column.as_primitive::<Int64Type>().values().to_vec(),
    }
}

/// A column of strings.
pub(crate) fn texts(batch: &RecordBatch, name: &str) -> Vec<String> {
    let column = batch.column_by_name(name).unwrap().as_string::<i32>();
    column.iter().map(|text| text.unwrap().to_owned()).collect()
}
