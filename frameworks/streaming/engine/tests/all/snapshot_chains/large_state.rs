//! The bytes that an update writes and that a rescale reads, for each kind of SQL step with state in several pieces.

#![allow(clippy::print_stdout, reason = "the test prints its figures")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;

use proffer_stream_engine::local::Handle;
use proffer_stream_engine::sql;
use proffer_stream_engine::state::Download;
use proffer_stream_engine::state::manifest::{Manifest, attempt_of};
use proffer_stream_engine::state::store::Store;

use super::attempt;

const KEYS: u64 = 10_000;
const QUERIES: [&str; 13] = [
    "SELECT k, COUNT(*) AS n FROM s GROUP BY k",
    "SELECT DISTINCT k, 1 AS n FROM s",
    "SELECT k, COUNT(*) AS n FROM s GROUP BY k, TUMBLE(ts, INTERVAL '1' HOUR)",
    "SELECT k, COUNT(*) AS n FROM s GROUP BY k, SESSION(ts, INTERVAL '1' HOUR)",
    "SELECT k, v AS n FROM (SELECT k, v, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS r FROM s) WHERE r <= 2",
    "SELECT k, SUM(v) OVER (PARTITION BY k ORDER BY ts) AS n FROM s",
    "SELECT k, SUM(v) OVER (PARTITION BY k ORDER BY v) AS n FROM s",
    "SELECT a.k, b.v AS n FROM s AS a JOIN s AS b ON a.k = b.k",
    "SELECT a.k, b.v AS n FROM s AS a LEFT JOIN s AS b ON a.k = b.k AND b.v > a.v AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR",
    "SELECT k, n FROM s MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES B.v AS n PATTERN (A B) DEFINE B AS B.v > A.v)",
    "SELECT s.k, t.v AS n FROM s JOIN t FOR SYSTEM_TIME AS OF s.ts ON s.k = t.k",
    "SELECT s.k, t.v AS n FROM s JOIN t ON s.k = t.k",
    "SELECT k, v AS n FROM t",
];

/// Appends a row with the value `v` for each key.
fn append(file: &Path, keys: Range<u64>, v: u64) {
    let row = |key| format!("{{\"k\":\"{key:0>220}\",\"v\":{v},\"ts\":\"2026-01-01 00:00:0{v}\"}}\n");
    let mut file = fs::File::options().create(true).append(true).open(file).unwrap();
    file.write_all(keys.map(row).collect::<String>().as_bytes()).unwrap();
}

/// Runs an attempt of a job with its own store and output, until `is_done`.
fn run(
    directory: &Path,
    job: &str,
    queries: &[&str],
    workers: usize,
    is_done: impl FnMut(&Handle) -> bool,
) -> Manifest {
    let files = |name: &str| format!("connector = 'files', path = '{}'", directory.join(name).display());
    let columns = "v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' HOUR";
    let mut script = format!(
        "CREATE SOURCE s (k VARCHAR, {columns}) WITH ({}); CREATE TABLE t (k VARCHAR PRIMARY KEY, {columns}) WITH ({});",
        files("s.json"),
        files("t.json")
    );
    for (index, query) in queries.iter().enumerate() {
        let sink = files(&format!("{job}-{index}"));
        script += &format!(
            "CREATE SINK o{index} WITH ({sink}, operation = 'op') AS SELECT RIGHT(k, 5) AS k, n FROM ({query});"
        );
    }
    let plan = sql::plan(&script).unwrap();
    attempt(&directory.join(job), workers, move || plan.graph().unwrap(), is_done)
}

fn has_read(handle: &Handle, rows: u64) -> bool {
    let sources = handle
        .metrics()
        .into_iter()
        .filter(|(name, _)| name == "s" || name == "t");
    sources.map(|(_, metrics)| metrics.rows_in).sum::<u64>() >= rows
}

fn drain(handle: &Handle) -> bool {
    handle.drain();
    false
}

/// The rows that remain of a sink's changes, with their counts.
fn results(directory: &Path) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    for file in files.filter(|file| !file.file_name().to_string_lossy().starts_with(['.', '_'])) {
        for line in fs::read_to_string(file.path()).unwrap().lines() {
            let row: serde_json::Value = serde_json::from_str(line).unwrap();
            let sign = if row["op"] == "delete" || row["op"] == "update_before" {
                -1
            } else {
                1
            };
            *counts.entry(format!("{} {}", row["k"], row["n"])).or_default() += sign;
        }
    }
    counts.retain(|_, count| *count != 0);
    counts
}

#[test]
#[ignore = "run by .ci/run engine"]
fn an_update_rewrites_no_kept_step_and_a_rescale_reads_only_each_share() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let input = directory.join("s.json");
    append(&directory.join("t.json"), 0..KEYS, 0);
    append(&input, 0..KEYS, 1);
    // The rescale makes each step write a base.
    run(directory, "changed", &QUERIES, 2, |handle| has_read(handle, 2 * KEYS));
    run(directory, "changed", &QUERIES, 1, |_| true);

    // The second new query is rebuilt from the stored table.
    let queries = [
        &QUERIES[..],
        &["SELECT k, v AS n FROM s", "SELECT 'all' AS k, SUM(v) AS n FROM t"],
    ]
    .concat();
    let updated = run(directory, "changed", &queries, 1, |_| true);
    let new_parts = updated
        .parts
        .iter()
        .filter(|part| attempt_of(&part.path) == Some(updated.attempt));
    let rewritten: u64 = new_parts.map(|part| part.length).sum();
    println!("the update wrote {rewritten} of {} bytes", updated.bytes());
    assert!(rewritten * 100 < updated.bytes(), "{updated:#?}");
    let pieces = updated.parts.iter().filter(|part| part.length > 2 << 20);
    assert!(BTreeSet::from_iter(pieces.map(|part| &part.participant)).len() >= QUERIES.len());
    assert!(updated.parts.iter().all(|part| part.length < 3 << 20));

    // Small deltas, which are merged, and a large one.
    let mut changes = (0..20)
        .map(|step| step * 20..step * 20 + 20)
        .chain(std::iter::once(400..1_500));
    let mut appended_at = 0;
    let continued = run(directory, "changed", &queries, 1, |handle| {
        if handle.committed() > appended_at + 5
            && let Some(keys) = changes.next()
        {
            append(&input, keys, 2);
            appended_at = handle.committed();
        }
        has_read(handle, 1_500)
    });
    let store = Store::open(directory.join("changed").to_str().unwrap()).unwrap();
    for worker in 0..8 {
        let mut download = Download::new(&continued, worker, 8);
        store.download(&mut download, |_| {}).unwrap();
        let percent = 100.0 * download.progress().0 as f64 / continued.bytes() as f64;
        println!("worker {worker} of 8 reads {percent:.1} %");
        assert!(percent <= 15.0);
    }

    append(&input, 1_000..2_000, 3);
    run(directory, "changed", &queries, 8, drain);
    run(directory, "uninterrupted", &QUERIES, 1, drain);
    for (index, query) in QUERIES.iter().enumerate() {
        let expected = results(&directory.join(format!("uninterrupted-{index}")));
        assert!(expected.len() >= 2_000, "{query}");
        assert!(
            results(&directory.join(format!("changed-{index}"))) == expected,
            "{query}"
        );
    }
}

#[test]
fn a_table_that_stores_fewer_columns_after_an_update_starts_a_new_chain() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    append(&directory.join("t.json"), 0..100, 1);
    let wide = "SELECT k, EXTRACT(SECOND FROM ts) + v AS n FROM t";
    let narrow = "SELECT k, EXTRACT(SECOND FROM ts) AS n FROM t";
    run(directory, "job", &[narrow, wide], 1, |handle| has_read(handle, 100));
    append(&directory.join("t.json"), 0..2, 2);
    run(directory, "job", &[narrow], 1, |handle| has_read(handle, 2));
    append(&directory.join("t.json"), 0..100, 3);
    run(directory, "job", &[narrow], 1, drain);
    let expected = (0..100).map(|key| (format!("\"{key:05}\" 3"), 1));
    assert_eq!(results(&directory.join("job-0")), expected.collect());
}
