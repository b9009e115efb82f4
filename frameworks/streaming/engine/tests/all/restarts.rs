//! Tests of jobs that are repeatedly stopped and rescaled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_skip::bids::{bid, totals};
use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, Schema, SchemaRef};
use proffer_stream_engine::dataflow::{Body, Edge, Graph, Vertex};
use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::{Aggregate, Function, Kind, Node, Plan, SourceSpec, Watermark, Window};

use crate::memory::Memory;

/// A job whose output is known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job {
    /// Builds the plan for a row count and a rate.
    pub(crate) plan: fn(u64, Option<u64>) -> Plan,
    /// The node whose rows are the output.
    pub(crate) last: &'static str,
    /// The reference result, computed over all rows at once.
    pub(crate) expected: fn(u64) -> Vec<String>,
}

const COUNTS: Job = Job {
    plan,
    last: "window",
    expected,
};

pub(crate) fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    let fields = columns
        .iter()
        .map(|(name, kind)| Field::new(*name, kind.clone(), false));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// A source of bids for `keys` auctions: auction, price and time.
pub(crate) fn bids(name: &str, keys: u64, rows: u64, rate: Option<u64>) -> Node {
    let bids = schema(&[
        ("auction", DataType::Int64),
        ("price", DataType::Int64),
        ("ts", EVENT_TIME),
    ]);
    let mut options: BTreeMap<String, String> = [
        ("connector", "generator".to_owned()),
        ("kind", "bids".to_owned()),
        ("rows", rows.to_string()),
        ("splits", "5".to_owned()),
        ("keys", keys.to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into();
    options.extend(rate.map(|rate| ("rate".to_owned(), rate.to_string())));
    Node {
        name: name.to_owned(),
        inputs: vec![],
        schema: Arc::clone(&bids),
        event_time: Some(2),
        kind: Kind::Source(SourceSpec {
            name: name.to_owned(),
            options,
            schema: bids,
            used: vec![0, 1, 2],
            computed: vec![],
            watermark: Some(Watermark {
                column: 2,
                delay_ms: 40,
            }),
            primary_key: vec![],
        }),
    }
}

/// Counts bids and sums prices, by auction and 100 ms of event time.
fn plan(rows: u64, rate: Option<u64>) -> Plan {
    let counts = schema(&[
        ("auction", DataType::Int64),
        ("window_start", EVENT_TIME),
        ("window_end", EVENT_TIME),
        ("bids", DataType::Int64),
        ("sum", DataType::Int64),
    ]);
    let aggregate = |function, argument| Aggregate {
        function,
        argument,
        distinct: false,
        filter: None,
        data_type: DataType::Int64,
    };
    Plan {
        nodes: vec![
            bids("bid", 37, rows, rate),
            Node {
                name: "window".to_owned(),
                inputs: vec![0],
                schema: counts,
                event_time: Some(2),
                kind: Kind::Aggregate {
                    window: Window::Tumble {
                        time: 2,
                        size_ms: 100,
                        offset_ms: 0,
                    },
                    keys: vec![0],
                    aggregates: vec![aggregate(Function::Count, None), aggregate(Function::Sum, Some(1))],
                    lateness_ms: 0,
                    late: false,
                },
            },
        ],
    }
}

fn graph(plan: &Plan, last: &str, memory: &Memory) -> Graph {
    let mut graph = plan.graph().unwrap();
    let memory = memory.clone();
    graph.add(Vertex {
        name: "memory".to_owned(),
        inputs: vec![Edge::forward(graph.find(last).unwrap())],
        outputs: vec![],
        body: Body::Sink {
            open: Box::new(move |context| Ok(memory.sink(context))),
        },
    });
    graph
}

/// The same bids, computed from their definition.
pub(crate) fn all_bids(keys: u64, rows: u64) -> impl Iterator<Item = (u64, u64, u64)> {
    const SPLITS: u64 = 5;
    (0..rows).map(move |number| bid(keys, SPLITS, number))
}

fn expected(rows: u64) -> Vec<String> {
    totals(all_bids(37, rows), 100, |auction, start, count, sum| {
        format!("{auction} {start} {} {count} {sum}", start + 100)
    })
}

fn local(workers: usize, through_bytes: bool) -> Local {
    let mut local = Local::new("bids", workers);
    local.settings.epoch = Duration::from_millis(10);
    local.settings.credit_bytes = 64 << 10;
    local.through_bytes = through_bytes;
    local
}

#[test]
fn any_number_of_workers_gives_what_one_computation_gives() {
    on_any_number_of_workers(&COUNTS, 100_000);
}

pub(crate) fn on_any_number_of_workers(job: &Job, rows: u64) {
    let expected = (job.expected)(rows);
    for (workers, through_bytes) in [(1, false), (2, true), (3, false), (4, true)] {
        let memory = Memory::default();
        let (plan, last, into) = ((job.plan)(rows, None), job.last, memory.clone());
        let outcome = local(workers, through_bytes)
            .run(move || graph(&plan, last, &into), &Handle::default())
            .unwrap();
        assert_eq!(outcome, Outcome::Finished);
        assert_eq!(memory.rows(), expected, "{workers} workers");
        assert_eq!(memory.left(), 0);
    }
}

/// A seeded random number generator.
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = mix(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.0 % sides
    }
}

/// Stops the job at random times, and resumes it with a random number of workers, until it finishes.
pub(crate) fn torment(job: &Job, seed: u64, rows: u64, rate: u64) -> u32 {
    let mut dice = Dice(seed);
    let dir = tempfile::tempdir().unwrap();
    let memory = Memory::default();
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut stops = 0;
    loop {
        assert!(Instant::now() < deadline, "seed {seed}: it does not come to an end");
        let mut local = local(1 + dice.roll(4) as usize, dice.roll(2) == 0);
        local.store = Some(dir.path().to_owned());
        let handle = Handle::default();
        let (plan, last, into) = ((job.plan)(rows, Some(rate)), job.last, memory.clone());
        let stop = {
            // Stop later each time, so that the job also finishes on a busy machine.
            let at = (5 + dice.roll(120)) * u64::from(1 + stops / 4);
            let (handle, at) = (handle.clone(), Duration::from_millis(at));
            thread::spawn(move || {
                // This wait only randomizes the time of the stop.
                thread::park_timeout(at);
                handle.stop();
            })
        };
        let outcome = local.run(move || graph(&plan, last, &into), &handle).unwrap();
        stop.thread().unpark();
        stop.join().unwrap();
        if outcome == Outcome::Finished {
            assert_eq!(memory.rows(), (job.expected)(rows), "seed {seed} after {stops} stops");
            return stops;
        }
        stops += 1;
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn stopped_at_any_moment_and_rescaled_nothing_is_lost_or_doubled() {
    let stops: u32 = (0..6).map(|seed| torment(&COUNTS, seed, 60_000, 200_000)).sum();
    assert!(stops >= 6, "{stops} stops");
}

#[test]
#[ignore = "run by .ci/run long"]
fn a_thousand_stops_lose_and_double_nothing() {
    let (mut stops, mut seed) = (0, 100);
    while stops < 1_000 {
        stops += torment(&COUNTS, seed, 400_000, 300_000);
        seed += 1;
    }
}

/// Runs an unbounded job until `enough` rows were read, then stops it with `end`.
fn run_until(
    local: Local,
    plan: Plan,
    memory: &Memory,
    enough: u64,
    end: impl FnOnce(&Handle) + Send + 'static,
) -> Outcome {
    let (handle, into) = (Handle::default(), memory.clone());
    let watching = {
        let handle = handle.clone();
        thread::spawn(move || {
            let deadline = Instant::now() + Duration::from_secs(60);
            let read = || handle.metrics().iter().map(|(_, measures)| measures.rows_in).max();
            while read() < Some(enough) {
                assert!(Instant::now() < deadline, "only {:?} rows were read", read());
                thread::yield_now();
            }
            end(&handle);
        })
    };
    let outcome = local.run(move || graph(&plan, "window", &into), &handle).unwrap();
    watching.join().unwrap();
    outcome
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_job_that_is_stopped_with_a_savepoint_goes_on_behind_its_last_row() {
    const ROWS: u64 = 200_000;
    let dir = tempfile::tempdir().unwrap();
    let memory = Memory::default();
    for workers in [3, 2] {
        let mut local = local(workers, false);
        local.store = Some(dir.path().to_owned());
        let outcome = run_until(
            local,
            plan(ROWS, Some(100_000)),
            &memory,
            100,
            Handle::stop_with_savepoint,
        );
        assert_eq!(outcome, Outcome::Stopped);
        // All staged output belongs to a committed epoch.
        assert_eq!(memory.left(), 0);
    }
    let mut local = local(4, true);
    local.store = Some(dir.path().to_owned());
    let (plan, into) = (plan(ROWS, None), memory.clone());
    let outcome = local
        .run(move || graph(&plan, "window", &into), &Handle::default())
        .unwrap();
    assert_eq!(outcome, Outcome::Finished);
    assert_eq!(memory.rows(), expected(ROWS));
}

#[test]
fn a_drained_job_shows_all_that_it_has_read_and_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    let memory = Memory::default();
    let mut local = local(2, false);
    local.store = Some(dir.path().to_owned());
    let again = local.clone();
    let outcome = run_until(local, plan(u64::MAX, None), &memory, 10_000, Handle::drain);
    assert_eq!(outcome, Outcome::Finished);
    let rows = memory.rows();
    let counted: u64 = rows
        .iter()
        .map(|row| row.split(' ').nth(3).unwrap().parse::<u64>().unwrap())
        .sum();
    assert!(counted >= 10_000, "{counted}");
    // A restart finds nothing to do.
    let (plan, into) = (plan(u64::MAX, None), memory.clone());
    assert_eq!(
        again
            .run(move || graph(&plan, "window", &into), &Handle::default())
            .unwrap(),
        Outcome::Finished
    );
    assert_eq!(memory.rows(), rows);
}
