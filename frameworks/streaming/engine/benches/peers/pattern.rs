//! A pattern of three steps over 100,000 keys, beside Flink.
//!
//! Both engines run the same query over the same CSV file with two threads and a snapshot every second, and write their
//! matches to CSV files. Flink is warmed up first, so its figure excludes the start of the JVM and most compilation.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use crate::flink::Flink;

const ROWS: f64 = 4e5;
const KEYS: f64 = 1e5;

/// A fall and then a rise of the price. No two rows are exactly the interval apart, because Flink excludes such a match.
const QUERY: &str = "SELECT * FROM ticks MATCH_RECOGNIZE (
    PARTITION BY symbol ORDER BY ts
    MEASURES A.price AS top, B.price AS bottom, C.price AS rebound
    AFTER MATCH SKIP PAST LAST ROW
    PATTERN (A B C) WITHIN INTERVAL '20' MINUTE
    DEFINE B AS B.price < A.price, C AS C.price > A.price)";

pub(crate) fn run(scale: f64) {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let (rows, keys) = ((ROWS * scale) as u64, (KEYS * scale.min(1.0)).ceil() as u64);
    write_ticks(&path("ticks.csv"), rows, keys);
    let ours = run_here(&path("ticks.csv"), &path("ours"), &path("snapshots"));
    let matches = lines(&path("ours"));
    let per_million = |seconds: f64| seconds / (rows as f64 / 1e6);
    println!("{rows} rows, {keys} keys, {} matches", matches.len());
    println!("proffer  {:7.3} CPU s per M rows", per_million(ours));
    let flink = match Flink::find() {
        Ok(flink) => flink,
        Err(reason) => return println!("skipped Flink: {reason}"),
    };
    write_ticks(&path("warm-up.csv"), rows / 4, keys);
    let scripts = [("warm-up.csv", "warm"), ("ticks.csv", "theirs")];
    let scripts = scripts.map(|(input, output)| flink_script(&path(input), &path(output)));
    let theirs = flink.run(&scripts, &[])[1].processor_seconds;
    assert!(matches == lines(&path("theirs")), "Flink found other matches");
    println!("Flink    {:7.3} CPU s per M rows", per_million(theirs));
    println!("ratio    {:7.3} (aim: at most 0.1)", ours / theirs);
}

/// Writes rows with distinct times: two in every 7 ms, so that no two are exactly 20 minutes apart.
fn write_ticks(path: &Path, rows: u64, keys: u64) {
    let mut file = BufWriter::new(File::create(path).unwrap());
    for row in 0..rows {
        let hash = mix(row + 1);
        writeln!(file, "{},{},{}", hash % keys, hash >> 44, row / 2 * 7 + row % 2).unwrap();
    }
    file.flush().unwrap();
}

/// Returns the CPU seconds.
fn run_here(input: &Path, output: &Path, store: &Path) -> f64 {
    let script = format!(
        "CREATE SOURCE ticks (symbol BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '4' SECOND)
         WITH (connector = 'files', path = '{}', format = 'csv', bounded = 'true');
         CREATE SINK matches WITH (connector = 'files', path = '{}', format = 'csv') AS {QUERY}",
        input.display(),
        output.display()
    );
    let before = crate::processor_seconds();
    let plan = sql::plan(&script).unwrap();
    let mut local = Local::new("pattern", 2);
    local.store = Some(store.to_owned());
    let outcome = local.run(move || plan.graph().unwrap(), &Handle::default()).unwrap();
    assert_eq!(outcome, Outcome::Finished);
    crate::processor_seconds() - before
}

fn flink_script(input: &Path, output: &Path) -> String {
    format!(
        "CREATE TABLE ticks (symbol BIGINT, price BIGINT, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
           WATERMARK FOR ts AS ts - INTERVAL '4' SECOND)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         CREATE TABLE results (symbol BIGINT, top BIGINT, bottom BIGINT, rebound BIGINT)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         INSERT INTO results {QUERY};",
        input.display(),
        output.display()
    )
}

/// The sorted lines of the committed files in a directory.
pub(crate) fn lines(directory: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.path().is_file() && !entry.file_name().to_string_lossy().starts_with(['.', '_']) {
            lines.extend(fs::read_to_string(entry.path()).unwrap().lines().map(str::to_owned));
        }
    }
    assert!(!lines.is_empty(), "no matches in {}", directory.display());
    lines.sort();
    lines
}
