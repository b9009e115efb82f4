//! A comparison with Flink, for the patterns that it supports.

#[path = "../../../benches/peers/flink.rs"]
#[expect(dead_code, reason = "only the benchmarks read the CPU time")]
mod runner;

use std::fmt::Write as _;

use self::runner::Flink;
use crate::restarts::Dice;
use crate::sql_run;

const DIP: &str = "DEFINE B AS B.v < COALESCE(LAST(B.v, 1), A.v), C AS C.v > LAST(B.v)";
const RANGES: &str = "DEFINE A AS A.v < 4, B AS B.v BETWEEN 2 AND 7, C AS C.v > 5";
/// For greedy quantifiers. Flink deviates from the standard's preference if a row also satisfies the next variable.
const DISJOINT: &str = "DEFINE A AS A.v < 4, B AS B.v BETWEEN 4 AND 6, C AS C.v > 6";

/// The skip, the pattern and the definitions of each query. No two rows are exactly a WITHIN apart, because Flink
/// excludes such a match.
const QUERIES: [(&str, &str, &str); 14] = [
    ("PAST LAST ROW", "(A B C)", RANGES),
    ("TO NEXT ROW", "(A B C)", RANGES),
    ("PAST LAST ROW", "(A B+ C)", DIP),
    ("TO NEXT ROW", "(A B+ C)", DIP),
    ("TO FIRST B", "(A B+ C)", DIP),
    ("TO LAST B", "(A B+ C)", DIP),
    ("TO LAST C", "(A B+ C) WITHIN INTERVAL '15' SECOND", DIP),
    ("PAST LAST ROW", "(A B* C)", DISJOINT),
    ("PAST LAST ROW", "(A B*? C)", RANGES),
    ("PAST LAST ROW", "(A B? C)", DISJOINT),
    ("PAST LAST ROW", "(A B{2} C)", RANGES),
    ("PAST LAST ROW", "(A B{1,3}? C) WITHIN INTERVAL '21' SECOND", RANGES),
    ("TO NEXT ROW", "(A{2,} B+? C)", DISJOINT),
    (
        "PAST LAST ROW",
        "(A B+ C)",
        "DEFINE B AS SUM(B.v) < 12, C AS C.v + SUM(B.v) >= 12",
    ),
];

#[test]
#[ignore = "run by .ci/run long"]
fn flink_finds_the_same_matches() {
    let flink = match Flink::find() {
        Ok(flink) => flink,
        Err(reason) => return proffer_skip::skip!("{reason}"),
    };
    let directory = tempfile::tempdir().unwrap();
    let (path, mut text, mut dice) = (directory.path().join("t.csv"), String::new(), Dice(7));
    for id in 0..3_000 {
        writeln!(text, "{},{id},{},{}", dice.roll(3), dice.roll(10), id * 2_000).unwrap();
    }
    std::fs::write(&path, text).unwrap();
    let queries = QUERIES.map(|(skip, pattern, definitions)| {
        format!(
            "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts
               MEASURES FIRST(A.id) AS a, COUNT(B.id) AS n, SUM(B.v) AS total, MAX(B.v) AS top, C.id AS c
               AFTER MATCH SKIP {skip} PATTERN {pattern} {definitions});"
        )
    });
    let (columns, path) = ("k BIGINT, id BIGINT, v BIGINT", path.display());
    let theirs = format!(
        "SET 'parallelism.default' = '1';
         CREATE TABLE t ({columns}, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'csv');\n"
    );
    let ours = format!(
        "CREATE SOURCE t ({columns}, ts TIMESTAMP, WATERMARK FOR ts AS ts)
         WITH (connector = 'files', path = '{path}', format = 'csv', bounded = 'true');
         CREATE SINK o WITH (connector = 'blackhole') AS "
    );
    let runs = flink.run(&queries.clone().map(|query| theirs.clone() + &query), &[]);
    let mut differences = String::new();
    for (query, mut run) in queries.iter().zip(runs) {
        let rows = sql_run::rows(&(ours.clone() + query), 2);
        assert!(rows.len() > 20, "{query}");
        run.rows.sort();
        if rows != run.rows {
            let only = |these: &[String], others: &[String]| {
                let rows = these.iter().filter(|row| !others.contains(row));
                rows.take(5).cloned().collect::<Vec<_>>()
            };
            let (here, there) = (only(&rows, &run.rows), only(&run.rows, &rows));
            writeln!(differences, "{query}\nonly here: {here:?}\nonly in Flink: {there:?}").unwrap();
        }
    }
    assert!(differences.is_empty(), "{differences}");
}
