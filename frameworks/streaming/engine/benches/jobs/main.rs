//! A benchmark of the dataflow: CPU seconds per million rows for simple jobs with a generator source and no sink.
//!
//! ```sh
//! cargo bench -p proffer-stream-engine --bench jobs -- [--rows=N] [--workers=N] [--keys=N] [--bytes] [JOB...]
//! ```
//! The jobs are:
//!
//! - `scan`: only the source
//! - `exchange`: a hash exchange
//! - `window`: a count by key and 10 s window
//! - `updating`: a count by key, as a changelog
//! - `q5`: a count by key over 10 s windows that hop by 2 s
//! - `q7`: the highest price in each 10 s window
//! - `q8`: persons joined with the auctions that they opened in the same 10 s window
//! - `session`: a count by key and session
//! - `typed-map`, `typed-window`, `typed-fold`: in the Rust API, a multiplication, `window`, and a fold with a closure
//!
//! With `--bytes`, batches between workers are serialized as they are between processes. A snapshot is taken every
//! second.

#![allow(clippy::print_stdout, reason = "what a benchmark prints is its result")]

mod persons;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, Schema, SchemaRef};
use proffer_stream_engine::connect;
use proffer_stream_engine::dataflow::{Body, Edge, Graph, Vertex};
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::{Kind, Node, Plan, SourceSpec, Watermark};
use proffer_stream_engine::sql;
use proffer_stream_engine::typed::{self, Destination, Job, Origin, Record, Stream, Timestamp};

#[derive(Debug, Clone)]
struct Args {
    rows: u64,
    workers: usize,
    keys: u64,
    through_bytes: bool,
    jobs: Vec<String>,
}

fn args() -> Args {
    let mut args = Args {
        rows: 50_000_000,
        workers: 2,
        keys: 10_000,
        through_bytes: false,
        jobs: Vec::new(),
    };
    for arg in std::env::args().skip(1) {
        match arg.split_once('=') {
            Some(("--rows", value)) => args.rows = value.parse().expect("--rows=N"),
            Some(("--workers", value)) => args.workers = value.parse().expect("--workers=N"),
            Some(("--keys", value)) => args.keys = value.parse().expect("--keys=N"),
            _ if arg == "--bytes" => args.through_bytes = true,
            _ if arg == "--bench" => {}
            _ => args.jobs.push(arg),
        }
    }
    if args.jobs.is_empty() {
        const JOBS: &str = "scan exchange window updating q5 q7 q8 session typed-map typed-window typed-fold";
        args.jobs = JOBS.split(' ').map(str::to_owned).collect();
    }
    args
}

fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    let fields = columns
        .iter()
        .map(|(name, kind)| Field::new(*name, kind.clone(), false));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn source(args: &Args) -> Node {
    let bids = schema(&[
        ("auction", DataType::Int64),
        ("bidder", DataType::Int64),
        ("price", DataType::Int64),
        ("ts", EVENT_TIME),
    ]);
    let options = [
        ("connector", "generator".to_owned()),
        ("kind", "bids".to_owned()),
        ("rows", args.rows.to_string()),
        ("splits", args.workers.to_string()),
        ("keys", args.keys.to_string()),
    ];
    Node {
        name: "bid".to_owned(),
        inputs: vec![],
        schema: Arc::clone(&bids),
        event_time: Some(3),
        kind: Kind::Source(SourceSpec {
            name: "bid".to_owned(),
            options: options.map(|(key, value)| (key.to_owned(), value)).into(),
            schema: bids,
            used: vec![0, 1, 2, 3],
            computed: vec![],
            watermark: Some(Watermark {
                column: 3,
                delay_ms: 4_000,
            }),
            primary_key: vec![],
        }),
    }
}

/// The SQL query of a job, or `None` if the job only moves rows.
fn query(job: &str) -> Option<&'static str> {
    Some(match job {
        "window" => {
            "SELECT auction, window_start, window_end, COUNT(*) AS bids
             FROM TUMBLE(bid, ts, INTERVAL '10' SECOND)
             GROUP BY auction, window_start, window_end"
        }
        "updating" => "SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction",
        "q5" => {
            "SELECT auction, window_start, window_end, COUNT(*) AS bids
             FROM HOP(bid, ts, INTERVAL '2' SECOND, INTERVAL '10' SECOND)
             GROUP BY auction, window_start, window_end"
        }
        "q7" => {
            "SELECT window_start, window_end, MAX(price) AS price
             FROM TUMBLE(bid, ts, INTERVAL '10' SECOND)
             GROUP BY window_start, window_end"
        }
        "session" => "SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction, SESSION(ts, INTERVAL '0.5' SECOND)",
        _ => return None,
    })
}

fn script(query: &str, args: &Args) -> String {
    format!(
        "CREATE SOURCE bid (
             auction BIGINT NOT NULL, bidder BIGINT NOT NULL, price BIGINT NOT NULL, ts TIMESTAMP NOT NULL,
             WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
         ) WITH (connector = 'generator', kind = 'bids', rows = {}, splits = {}, keys = {});
         CREATE SINK nowhere WITH (connector = 'files', path = '/nowhere', operation = 'op');
         INSERT INTO nowhere {query};",
        args.rows, args.workers, args.keys
    )
}

fn graph(job: &str, args: &Args) -> Graph {
    if let Some(query) = query(job) {
        let mut plan = sql::plan(&script(query, args)).unwrap_or_else(|error| panic!("{error}"));
        for node in &mut plan.nodes {
            // Plan for a changelog sink, which is then dropped.
            if let Kind::Sink(sink) = &mut node.kind {
                sink.options = BTreeMap::from([("connector".to_owned(), "blackhole".to_owned())]);
            }
        }
        return plan.graph().expect("the plan is right");
    }
    let (mut graph, from) = if job == "q8" {
        persons::graph(args.rows, args.workers as u64)
    } else {
        let nodes = vec![source(args)];
        (Plan { nodes }.graph().expect("the plan is right"), 0)
    };
    let edge = match job {
        "exchange" => Edge::by_key(from, [0]),
        _ => Edge::forward(from),
    };
    graph.add(Vertex {
        name: "nowhere".to_owned(),
        inputs: vec![edge],
        outputs: vec![],
        body: Body::Sink {
            open: Box::new(|context| {
                let options = BTreeMap::from([("connector".to_owned(), "blackhole".to_owned())]);
                connect::open_sink(&schema(&[]), &options, context)
            }),
        },
    });
    graph
}

#[derive(Debug, Record)]
struct Bid {
    auction: i64,
    bidder: i64,
    price: i64,
    #[record(event_time)]
    ts: Timestamp,
}

#[derive(Debug, Record)]
struct Converted {
    auction: i64,
    bidder: i64,
    price: f64,
    ts: Timestamp,
}

fn typed(job: &str, args: &Args) -> Job {
    let (name, args) = (job.to_owned(), args.clone());
    Job::new(job, move |flow| {
        let origin = Origin::<Bid>::connector("generator")
            .with("kind", "bids")
            .with("rows", args.rows);
        let origin = origin.with("splits", args.workers).with("keys", args.keys);
        let bids = flow.source("bid", origin.disorder(Duration::from_secs(4)));
        let windowed = |bids: Stream<Bid>| {
            let window = typed::Window::tumbling(Duration::from_secs(10));
            bids.key_by(|bid| bid.auction).window(window)
        };
        match &*name {
            "typed-map" => bids
                .map(|bid| Converted {
                    auction: bid.auction,
                    bidder: bid.bidder,
                    price: bid.price as f64 * 0.908,
                    ts: bid.ts,
                })
                .sink("nowhere", Destination::connector("blackhole")),
            "typed-window" => windowed(bids)
                .count()
                .sink("nowhere", Destination::connector("blackhole")),
            _ => windowed(bids)
                .fold(
                    |count: &mut i64, _| *count += 1,
                    |count, other| *count += other,
                    |count| *count,
                )
                .sink("nowhere", Destination::connector("blackhole")),
        }
    })
}

fn cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

fn main() {
    let args = args();
    println!("{args:?}");
    for job in args.jobs.clone() {
        let mut local = Local::new(&*job, args.workers);
        local.through_bytes = args.through_bytes;
        let (handle, begun, spent) = (Handle::default(), Instant::now(), cpu());
        let graph = {
            let (job, args) = (job.clone(), args.clone());
            move || match job.starts_with("typed") {
                true => typed(&job, &args).graph().expect("it is a job"),
                false => graph(&job, &args),
            }
        };
        let outcome = local.run(graph, &handle).expect("the job runs");
        assert_eq!(outcome, Outcome::Finished);
        let (wall, cpu) = (begun.elapsed().as_secs_f64(), (cpu() - spent).as_secs_f64());
        let millions = args.rows as f64 / 1e6;
        println!(
            "{job:10} {:7.1} M rows/s  {:.4} CPU s per M rows",
            millions / wall,
            cpu / millions
        );
        for (name, measures) in handle.metrics() {
            println!(
                "    {name:10} in {:>11} out {:>11} busy {:>8} us",
                measures.rows_in, measures.rows_out, measures.busy_us
            );
        }
    }
}
