//! Every aggregate with every type, over several epochs, restarts and retractions, against the same query over the remaining rows
//! in one run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use crate::memory::Memory;
use crate::sql_run::{graph, run};
use crate::updates::left;

/// Each column's name, type, and value in row `n` as JSON.
type Column = (&'static str, &'static str, fn(u32) -> String);

const COLUMNS: [Column; 12] = [
    ("i", "INT", |n| (n * 7 % 5).to_string()),
    ("b", "BIGINT", |n| (u64::from(n % 4) << 33).to_string()),
    ("f", "DOUBLE", |n| format!("{}.5", n % 6)),
    ("d", "DECIMAL(6, 2)", |n| format!("{}.25", n % 3)),
    ("s", "VARCHAR", |n| format!("\"s{}\"", n % 4)),
    ("l", "BOOLEAN", |n| (n % 3 == 0).to_string()),
    ("t", "TIMESTAMP", |n| format!("\"2026-03-01T00:00:{:02}Z\"", n % 7)),
    ("y", "DATE", |n| format!("\"2026-03-{:02}\"", 1 + n % 5)),
    ("o", "TIME", |n| format!("\"{:02}:30:00.000{}\"", n * 5 % 24, n % 3)),
    ("x", "BYTES", |n| format!("\"/{}A=\"", n % 4)),
    ("a", "ARRAY<INT>", |n| format!("[{}, null]", n % 3)),
    ("r", "ROW<v INT, w ROW<z VARCHAR>>", |n| {
        format!("{{\"v\": {}, \"w\": {{\"z\": \"z\"}}}}", n % 3)
    }),
];

/// `#` stands for the column. `n` numbers the rows.
const AGGREGATES: [&str; 29] = [
    "COUNT(#)",
    "COUNT(DISTINCT #)",
    "APPROX_COUNT_DISTINCT(#)",
    "SUM(#)",
    "SUM(DISTINCT #)",
    "AVG(#)",
    "AVG(DISTINCT #)",
    "MIN(#)",
    "MAX(#)",
    "FIRST_VALUE(#)",
    "LAST_VALUE(#)",
    "LAST_VALUE(#) RESPECT NULLS",
    "ANY_VALUE(#)",
    "COUNT_IF(#)",
    "COUNT(DISTINCT #, l)",
    "VAR_SAMP(DISTINCT #)",
    "VAR_POP(CAST(# AS DECIMAL(20, 2))) FILTER (WHERE n > 2)",
    "ROUND(STDDEV(#) / 1000000, 5)",
    "ROUND(SQRT(VAR_POP(#)) / 1000000, 5)",
    "MEDIAN(#)",
    "PERCENTILE_CONT(0.25) WITHIN GROUP (ORDER BY #)",
    "APPROX_PERCENTILE(#, 0.5)",
    "ARRAY_AGG(# ORDER BY n)",
    "CARDINALITY(ARRAY_AGG(DISTINCT #))",
    "STRING_AGG(#, ',' ORDER BY n)",
    "MAX_BY(#, n)",
    "MIN_BY(#, n)",
    "BOOL_AND(#)",
    "BOOL_OR(#)",
];

const ROWS_AT_A_TIME: u32 = 5;

/// A row of the table replaces the one this many rows earlier, which belongs to the other group.
const KEYS: u32 = 7;

fn source(path: &Path, is_bounded: bool, is_table: bool) -> String {
    let columns: String = COLUMNS
        .iter()
        .map(|(name, kind, _)| format!("{name} {kind}, "))
        .collect();
    let (kind, key) = if is_table {
        ("TABLE", "PRIMARY KEY")
    } else {
        ("SOURCE", "")
    };
    format!(
        "CREATE {kind} input ({columns}k INT, n INT, id INT {key}, at TIMESTAMP, WATERMARK FOR at AS at)
         WITH (connector = 'files', path = '{}', bounded = {is_bounded});",
        path.display()
    )
}

/// One sink for each aggregate, with all columns whose types it accepts.
fn sinks() -> String {
    let sink = |index: usize, calls: &str| {
        format!("CREATE SINK out{index} WITH (connector = 'print') AS SELECT k, {calls} FROM input GROUP BY k;")
    };
    let mut sinks = String::new();
    for (index, aggregate) in AGGREGATES.iter().enumerate() {
        let call = |(name, ..): &Column| format!("{} AS {name}", aggregate.replace('#', name));
        let is_planned =
            |call: &String| sql::plan(&(source(Path::new("/in"), true, false) + &sink(index, call))).is_ok();
        let calls: Vec<String> = COLUMNS.iter().map(call).filter(is_planned).collect();
        assert!(!calls.is_empty(), "{aggregate} takes no type");
        sinks += &sink(index, &calls.join(", "));
    }
    sinks
}

fn record(n: u32) -> String {
    // Event times are distinct and out of order.
    let (k, id, second) = (n % 2, n % KEYS, n * 7 % 31);
    let mut record = format!(r#"{{"k": {k}, "n": {n}, "id": {id}, "at": "2026-03-01T00:00:{second:02}Z""#);
    // Omitted fields are NULL.
    for (name, _, value) in COLUMNS.iter().filter(|_| n % 5 != 1) {
        write!(record, ", \"{name}\": {}", value(n)).unwrap();
    }
    record + "}\n"
}

fn wait(what: &str, job: &thread::JoinHandle<Outcome>, is_done: impl Fn() -> bool) {
    Wait::up_to(Duration::from_secs(60)).every_ms(1).blocking(what, || {
        let is_done = is_done();
        assert!(is_done || !job.is_finished(), "the job ended before {what}");
        is_done
    });
}

#[test]
#[ignore = "run by .ci/run engine"]
fn every_aggregate_of_every_type_survives_epochs_and_restarts() {
    check(false, [1, 2]);
}

#[test]
fn every_aggregate_of_every_type_survives_retractions() {
    check(true, [3, 1]);
}

/// Runs several jobs in sequence on the same state, each with its own number of workers.
fn check(is_table: bool, workers: [usize; 2]) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("input.json");
    let mut file = fs::File::create(&path).unwrap();
    let (remaining, sinks) = (directory.path().join("remaining.json"), sinks());
    let plan = sql::plan(&(source(&path, false, is_table) + &sinks)).unwrap_or_else(|error| panic!("{error}"));
    let names = (0..AGGREGATES.len()).map(|index| format!("out{index}"));
    let memories: BTreeMap<String, Memory> = names.map(|name| (name, Memory::default())).collect();
    let mut written = 0;
    for workers in workers {
        let mut local = Local::new("aggregates", workers);
        local.settings.epoch = Duration::from_millis(20);
        local.store = Some(directory.path().join("store"));
        let handle = Handle::default();
        let job = {
            let (plan, memories, handle) = (plan.clone(), memories.clone(), handle.clone());
            thread::spawn(move || local.run(move || graph(&plan, &memories), &handle).unwrap())
        };
        for _ in 0..2 {
            let records: String = (written..written + ROWS_AT_A_TIME).map(record).collect();
            file.write_all(records.as_bytes()).unwrap();
            written += ROWS_AT_A_TIME;
            let first = if is_table { written.saturating_sub(KEYS) } else { 0 };
            fs::write(&remaining, (first..written).map(record).collect::<String>()).unwrap();
            let expected = run(&(source(&remaining, true, false) + &sinks), 1);
            for (name, memory) in &memories {
                let expected = &expected[name];
                assert_eq!(expected.len(), 2, "{name}");
                wait(&format!("{expected:?} in {name}"), &job, || {
                    left(&memory.rows()) == *expected
                });
            }
        }
        handle.stop_with_savepoint();
        assert_ne!(job.join().unwrap(), Outcome::Finished);
    }
}
