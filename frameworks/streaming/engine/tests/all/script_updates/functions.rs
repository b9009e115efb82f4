//! Functions that 0.1.3 has changed, on state that an earlier or a later release has built.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use proffer_stream_engine::dataflow::DroppedRows;
use serde_json::json;
use tempfile::TempDir;

use super::changelogs::{net_rows, remove_descriptor};
use super::job::Job;

/// Values of `x`, each with a condition that has been true only since 0.1.3.
const CHANGES: [(&str, &str); 14] = [
    ("2026-1-5", "CAST(x AS TIMESTAMP) IS NOT NULL"),
    ("2026-1-5 3:04", "CAST(x AS DATE) IS NOT NULL"),
    ("2026-1-5 3:04", "CAST(x AS TIME) IS NOT NULL"),
    ("2026-1-5", "CAST(ARRAY[x] AS ARRAY<TIMESTAMP>)[1] IS NOT NULL"),
    ("abc", "LEFT(x, -1) = 'ab'"),
    ("abc", "RIGHT(x, -1) = 'bc'"),
    ("ab", "LEFT('abc', -1) = x"),
    ("abc", "SUBSTRING(x, -9223372036854775807) = x"),
    ("aaa", "SPLIT_PART(x, 'aa', -1) = 'a'"),
    ("abc", "SPLIT_PART(x, '', 0) IS NULL"),
    ("7", r"x SIMILAR TO '\d'"),
    ("_", "x SIMILAR TO '[[:digit:]_]'"),
    ("inf", "POWER(2, CAST(x AS DOUBLE)) IS NOT NULL"),
    (
        "9999-12-31 12:00:00",
        "CONVERT_TZ(x, 'UTC', 'Europe/Berlin') IS NOT NULL",
    ),
];

fn script(root: &Path, queries: &[(&str, &str)]) -> String {
    let root = root.display();
    let mut script = format!(
        "SET planner_version = 2;
         CREATE TABLE t (id BIGINT PRIMARY KEY, x VARCHAR, n BIGINT) WITH (connector = 'files', path = '{root}/*.json');
         CREATE VIEW v AS SELECT id, n FROM t WHERE CASE id"
    );
    for (id, (_, condition)) in CHANGES.iter().enumerate() {
        script += &format!(" WHEN {id} THEN {condition}");
    }
    script += " ELSE TRUE END;";
    for (sink, query) in queries {
        script += &format!(
            "CREATE SINK {sink} WITH (connector = 'files', path = '{root}/{sink}', format = 'json', operation = 'op')
             AS SELECT * FROM ({query}) AS q (a, b);"
        );
    }
    script
}

/// Sets `n` in the row of each change, and in one last row that every release selects.
fn write(root: &Path, n: i64) {
    let texts = CHANGES.iter().map(|(x, _)| *x).chain([""]).enumerate();
    let records = texts.map(|(id, x)| format!("{}\n", json!({"id": id, "x": x, "n": n})));
    fs::write(root.join(format!("{n}.json")), records.collect::<String>()).unwrap();
}

fn sums_from(first_id: usize, n: i64) -> BTreeMap<String, i64> {
    (first_id..=CHANGES.len()).map(|id| (format!("{id} {n}"), 1)).collect()
}

const SUMS: (&str, &str) = ("sums", "SELECT id + 0, SUM(n) FROM v GROUP BY id + 0");

#[test]
#[ignore = "run by .ci/run engine"]
fn state_keeps_its_functions_through_restarts_and_updates() {
    for is_legacy in [true, false] {
        let directory = TempDir::new().unwrap();
        let root = directory.path();
        let mut job = Job::new();
        job.start(&script(root, &[SUMS]), 1);
        job.wait_for(&(), || ());
        job.kill();
        if is_legacy {
            remove_descriptor(&job);
        }

        let first_id = if is_legacy { CHANGES.len() } else { 0 };
        let updated = [SUMS, ("added", SUMS.1)];
        for (n, queries) in (1..).zip([&updated[..1], &updated[..1], &updated[..], &updated[..]]) {
            job.start(&script(root, queries), 2);
            write(root, n);
            for (sink, _) in queries {
                job.wait_for(&sums_from(first_id, n), || net_rows(&root.join(sink)));
            }
            let reports = job.handle.dropped_rows();
            assert!(
                reports
                    .iter()
                    .all(|report| report.reason != DroppedRows::UNMATCHED_RETRACTION)
            );
        }
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn each_kind_of_step_reports_a_retraction_that_matches_nothing() {
    let directory = TempDir::new().unwrap();
    let root = directory.path();
    let queries = [
        ("counted", "SELECT n, COUNT(*) FROM v GROUP BY n"),
        ("largest", "SELECT COUNT(*), MAX(n) FROM v"),
        ("joined", "SELECT l.id, r.id FROM v AS l JOIN v AS r ON l.n = r.n"),
        (
            "leading_rows",
            "SELECT id, n FROM v QUALIFY ROW_NUMBER() OVER (ORDER BY n, id) <= 3",
        ),
        ("ranked", "SELECT id, RANK() OVER (ORDER BY n) FROM v"),
    ];
    // The view has no row with the current functions, and nearly all with the legacy ones.
    let script = script(root, &queries).replace(" END;", " END IS NOT TRUE;");
    let mut job = Job::new();
    write(root, 1);
    job.start(&script, 1);
    let handle = job.handle.clone();
    job.wait_for(&true, || {
        handle
            .metrics()
            .iter()
            .any(|(name, metrics)| name == "t" && metrics.rows_in > 0)
    });
    job.wait_for(&(), || ());
    job.kill();

    // The state now claims functions that did not build it.
    remove_descriptor(&job);
    write(root, 2);
    job.start(&script, 1);
    let handle = job.handle.clone();
    job.wait_for(&BTreeSet::from(queries.map(|(sink, _)| sink.to_owned())), || {
        let reports = handle.dropped_rows().into_iter();
        let unmatched = reports.filter(|report| report.reason == DroppedRows::UNMATCHED_RETRACTION);
        unmatched
            .map(|report| report.vertex.split('.').next().unwrap().to_owned())
            .collect()
    });
}
