//! Exactly-once tests from files to files: despite restarts, the output equals a batch computation.

#[cfg(all(feature = "avro", feature = "protobuf"))]
mod binary;
mod compression;
#[cfg(all(feature = "avro", feature = "parquet", feature = "protobuf"))]
mod partitions;
#[cfg_attr(
    not(any(feature = "s3", all(feature = "avro", feature = "protobuf"))),
    allow(dead_code)
)]
pub(crate) mod reader;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::{DataType, EVENT_TIME, SchemaRef};
use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::plan::{Aggregate, Function, Kind, Node, Plan, SinkSpec, SourceSpec, Watermark, Window};
use proffer_stream_engine::sql;

use crate::restarts::{Dice, schema};

const FILES: u64 = 7;
/// On a busy machine, the job may make no progress between two stops.
const STOPS_MAX: u32 = 10;

struct Order {
    shop: u64,
    price: u64,
    at: u64,
}

fn order(n: u64) -> Order {
    let hash = mix(n + 1);
    Order {
        shop: hash % 11,
        price: hash >> 40,
        at: n / 20,
    }
}

/// Writes lines in time order across several files, including some invalid ones.
fn write_input(directory: &Path, orders: u64) {
    for file in 0..FILES {
        let mut lines = String::new();
        for n in (file..orders).step_by(FILES as usize) {
            let Order { shop, price, at } = order(n);
            if n % 97 == 0 {
                lines.push_str("{\"shop\": \"none\n");
            }
            writeln!(
                lines,
                r#"{{"shop":{shop},"note":"{n} {{ \"x\" }}","at":{at},"items":[1,{{"a":null}}],"price":{price}}}"#
            )
            .unwrap();
        }
        fs::write(directory.join(format!("orders-{file}.json")), lines).unwrap();
    }
}

fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

fn sink(input: usize, name: &str, schema: &SchemaRef, pairs: &[(&str, &str)]) -> Node {
    Node {
        name: name.to_owned(),
        inputs: vec![input],
        schema: Arc::clone(schema),
        event_time: None,
        kind: Kind::Sink(SinkSpec {
            name: name.to_owned(),
            options: options(pairs),
            schema: Arc::clone(schema),
        }),
    }
}

/// Copies the orders, and sums them by shop and 100 ms window.
fn plan(directory: &Path) -> Plan {
    let declared = schema(&[
        ("at", EVENT_TIME),
        ("note", DataType::Utf8),
        ("price", DataType::Int64),
        ("shop", DataType::Int64),
    ]);
    let orders = schema(&[
        ("shop", DataType::Int64),
        ("price", DataType::Int64),
        ("at", EVENT_TIME),
    ]);
    let sums = schema(&[
        ("shop", DataType::Int64),
        ("window_start", EVENT_TIME),
        ("window_end", EVENT_TIME),
        ("sum", DataType::Int64),
    ]);
    let path = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    let (input, copies, totals) = (path("in/*.json"), path("copies"), path("totals"));
    let source = Node {
        name: "orders".to_owned(),
        inputs: vec![],
        schema: Arc::clone(&orders),
        event_time: Some(2),
        kind: Kind::Source(SourceSpec {
            name: "orders".to_owned(),
            options: options(&[("connector", "files"), ("path", &input), ("bounded", "true")]),
            schema: declared,
            used: vec![3, 2, 0],
            computed: vec![],
            watermark: Some(Watermark { column: 2, delay_ms: 0 }),
            primary_key: vec![],
        }),
    };
    let window = Node {
        name: "sums".to_owned(),
        inputs: vec![0],
        schema: Arc::clone(&sums),
        event_time: Some(2),
        kind: Kind::Aggregate {
            window: Window::Tumble {
                time: 2,
                size_ms: 100,
                offset_ms: 0,
            },
            keys: vec![0],
            aggregates: vec![Aggregate {
                function: Function::Sum,
                argument: Some(1),
                distinct: false,
                filter: None,
                data_type: DataType::Int64,
            }],
            lateness_ms: 0,
            late: false,
        },
    };
    Plan {
        nodes: vec![
            source,
            window,
            sink(
                0,
                "copies",
                &orders,
                &[("connector", "files"), ("path", &copies), ("roll_ms", "40")],
            ),
            sink(
                1,
                "totals",
                &sums,
                &[("connector", "files"), ("path", &totals), ("format", "csv")],
            ),
        ],
    }
}

fn expected(orders: u64) -> (Vec<String>, Vec<String>) {
    let mut copies = Vec::new();
    let mut sums: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for Order { shop, price, at } in (0..orders).map(order) {
        copies.push(format!(r#"{{"shop":{shop},"price":{price},"at":{at}}}"#));
        *sums.entry((shop, at / 100 * 100)).or_default() += price;
    }
    let total = |((shop, start), sum): (&(u64, u64), &u64)| format!("{shop},{start},{},{sum}", start + 100);
    let mut totals: Vec<_> = sums.iter().map(total).collect();
    copies.sort();
    totals.sort();
    (copies, totals)
}

/// The sorted lines of all files in a directory. Asserts that none is hidden.
fn lines(directory: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        assert!(
            !path.file_name().unwrap().to_str().unwrap().starts_with('.'),
            "{path:?}"
        );
        lines.extend(fs::read_to_string(path).unwrap().lines().map(str::to_owned));
    }
    lines.sort();
    lines
}

/// Stops the job at random times, and resumes it with a random number of workers, until it finishes.
fn torment(seed: u64, orders: u64) -> u32 {
    let mut dice = Dice(seed);
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    write_input(&dir.path().join("in"), orders);
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut stops = 0;
    loop {
        assert!(Instant::now() < deadline, "seed {seed}: it does not come to an end");
        let mut local = Local::new("orders", 1 + dice.roll(3) as usize);
        local.settings.epoch = Duration::from_millis(10);
        local.settings.credit_bytes = 64 << 10;
        local.store = Some(dir.path().join("snapshots"));
        let handle = Handle::default();
        let (stopped, at) = (handle.clone(), Duration::from_millis(20 + dice.roll(400)));
        let stop = thread::spawn(move || {
            // This wait only randomizes the time of the stop.
            if stops < STOPS_MAX {
                thread::park_timeout(at);
                stopped.stop();
            }
        });
        let plan = plan(dir.path());
        let outcome = local.run(move || plan.graph().unwrap(), &handle).unwrap();
        stop.thread().unpark();
        stop.join().unwrap();
        if outcome == Outcome::Finished {
            let (copies, totals) = expected(orders);
            assert!(
                lines(&dir.path().join("copies")) == copies,
                "seed {seed} after {stops} stops"
            );
            assert_eq!(
                lines(&dir.path().join("totals")),
                totals,
                "seed {seed} after {stops} stops"
            );
            return stops;
        }
        stops += 1;
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn files_are_read_and_written_exactly_once_whatever_is_stopped() {
    let stops: u32 = (0..3).map(|seed| torment(seed, 100_000)).sum();
    assert!(stops >= 3, "{stops} stops");
}

#[test]
fn a_sink_that_cannot_write_holds_the_job_back_until_it_can() {
    const ORDERS: u64 = 20_000;
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    write_input(&dir.path().join("in"), ORDERS);
    // A file blocks the creation of the output directory.
    fs::write(dir.path().join("copies"), "").unwrap();
    let mut local = Local::new("orders", 2);
    local.settings.epoch = Duration::from_millis(10);
    let handle = Handle::default();
    let (plan, told) = (plan(dir.path()), handle.clone());
    let job = thread::spawn(move || local.run(move || plan.graph().unwrap(), &told));
    let deadline = Instant::now() + Duration::from_secs(60);
    let trouble = |text: &Option<String>| text.as_ref().is_some_and(|text| text.contains("failed to create"));
    while !handle
        .problems()
        .iter()
        .any(|(name, text)| name == "copies" && trouble(text))
    {
        assert!(Instant::now() < deadline, "{:?}", handle.problems());
        thread::yield_now();
    }
    fs::remove_file(dir.path().join("copies")).unwrap();
    assert_eq!(job.join().unwrap().unwrap(), Outcome::Finished);
    let (copies, totals) = expected(ORDERS);
    assert!(lines(&dir.path().join("copies")) == copies);
    assert_eq!(lines(&dir.path().join("totals")), totals);
}

/// Runs a script that copies two columns of a CSV file to a directory.
fn copy(input: &Path, options: &str, output: &Path, handle: &Handle) -> Result<Outcome, LocalError> {
    let script = format!(
        "CREATE SOURCE a (id BIGINT, name VARCHAR)
         WITH (connector = 'files', path = '{}', format = 'csv', header = TRUE{options});
         CREATE SINK b WITH (connector = 'files', path = '{}') AS SELECT id, name FROM a",
        input.display(),
        output.display()
    );
    let plan = sql::plan(&script).unwrap();
    let mut local = Local::new("copy", 1);
    local.settings.epoch = Duration::from_millis(10);
    local.run(move || plan.graph().unwrap(), handle)
}

#[test]
fn a_job_ends_with_the_reason_where_no_waiting_helps() {
    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("a.csv");
    fs::write(&input, "id;name\n1;a\n").unwrap();
    for (path, why) in [(input.as_path(), "found \"id;name\""), (dir.path(), "is a directory")] {
        let error = copy(path, ", bounded = TRUE", &dir.path().join("out"), &Handle::default()).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_damaged_archive_ends_a_bounded_job() {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut packed, b"id,name\n1,a\n").unwrap();
    let whole = packed.finish().unwrap();
    let cut = &whole[..whole.len() - 8];
    let wrong_checksum = [cut, &[0; 8]].concat();
    std::thread::scope(|scope| {
        for (bytes, why) in [
            (cut, "truncated"),
            (&wrong_checksum, "corrupt"),
            (b"id,name\n1,plain text\n", "corrupt"),
        ] {
            scope.spawn(move || {
                let dir = tempfile::tempdir().unwrap();
                let input = dir.path().join("a.csv.gz");
                fs::write(&input, bytes).unwrap();
                let error = copy(&input, ", bounded = TRUE", &dir.path().join("out"), &Handle::default()).unwrap_err();
                assert!(
                    error.to_string().contains(&format!("a.csv.gz: the file is {why}")),
                    "{error}"
                );
            });
        }
    });
}

#[test]
fn what_is_missing_or_cannot_be_made_is_told_before_the_first_row_comes() {
    let dir = tempfile::tempdir().unwrap();
    let (input, output) = (dir.path().join("a.csv"), dir.path().join("out"));
    fs::write(&output, "").unwrap();
    let handle = Handle::default();
    let job = {
        let (input, output, handle) = (input.clone(), output.clone(), handle.clone());
        thread::spawn(move || copy(&input, "", &output, &handle))
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    for (name, why) in [("a", "no file matches"), ("b", "failed to create")] {
        let told = |(place, trouble): &(String, Option<String>)| {
            place == name && trouble.as_ref().is_some_and(|trouble| trouble.contains(why))
        };
        while !handle.problems().iter().any(told) {
            assert!(Instant::now() < deadline, "{:?}", handle.problems());
            thread::yield_now();
        }
    }
    fs::remove_file(&output).unwrap();
    fs::write(&input, "id,name\n1,a\n").unwrap();
    let is_shown = |entry: &fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
    while !fs::read_dir(&output)
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| is_shown(&entry))
    {
        assert!(Instant::now() < deadline, "{:?}", handle.problems());
        thread::yield_now();
    }
    handle.stop();
    assert_eq!(job.join().unwrap().unwrap(), Outcome::Stopped);
}

#[test]
fn a_vanished_directory_is_a_problem_until_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let (input, output, handle) = (dir.path().join("in"), dir.path().join("out"), Handle::default());
    let create = || {
        fs::create_dir(dir.path().join("new")).unwrap();
        fs::write(dir.path().join("new/a.csv"), "id,name\n1,a\n").unwrap();
        fs::rename(dir.path().join("new"), &input).unwrap();
    };
    let wait = Wait::up_to(Duration::from_secs(60));
    create();
    let job = {
        let (pattern, output, handle) = (input.join("*.csv"), output.clone(), handle.clone());
        thread::spawn(move || copy(&pattern, "", &output, &handle))
    };
    let is_shown = |entry: fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
    wait.blocking("output", || {
        fs::read_dir(&output).into_iter().flatten().flatten().any(is_shown)
    });
    fs::rename(&input, dir.path().join("old")).unwrap();
    // The open file is still read without errors, which must not count as a recovery.
    wait.blocking("three listings", || handle.problems().len() >= 3);
    assert!(handle.problems().iter().all(|(_, problem)| problem.is_some()));
    create();
    wait.blocking("the recovery", || {
        handle.problems().last() == Some(&("a".to_owned(), None))
    });
    handle.stop();
    assert_eq!(job.join().unwrap().unwrap(), Outcome::Stopped);
}

#[test]
#[ignore = "run by .ci/run long"]
fn three_hundred_stops_lose_and_double_no_line() {
    let (mut stops, mut seed) = (0, 100);
    while stops < 300 {
        stops += torment(seed, 300_000);
        seed += 1;
    }
}
