//! Patterns over unbounded input: what they emit before it ends.

use std::path::Path;

use proffer_stream_engine::sql;

use crate::sql_run;

fn script(path: &Path, query: &str) -> String {
    let source = super::unbounded_source(path);
    format!("{source} CREATE SINK o WITH (connector = 'blackhole') AS {query}")
}

/// Runs a query over one row in each of 40 seconds, until `step` has `rows` rows. Then drains the job.
fn drained(query: &str, step: &str, rows: u64) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("t.csv");
    let lines = (0..40).map(|second| format!("{},{second},{}\n", second % 2, second * 1_000));
    std::fs::write(&path, lines.collect::<Vec<_>>().concat()).unwrap();
    let running = sql_run::start(&script(&path, query), 2, None);
    running.wait_for(step, rows);
    running.drain()
}

#[test]
fn a_window_after_a_pattern_without_within_emits_and_misses_no_match() {
    let counts = |clause: &str, windows: u64| {
        let matches = format!("(SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts {clause}))");
        let query = format!(
            "SELECT window_start, COUNT(*) FROM TUMBLE({matches}, at, INTERVAL '10' SECOND) GROUP BY window_start, window_end"
        );
        drained(&query, "o.memory", windows)
    };
    let pairs = counts("MEASURES MATCH_ROWTIME(ts) AS at PATTERN (A B)", 3);
    assert_eq!(pairs, ["0 4", "10000 6", "20000 4", "30000 6"]);
    // The last match of each key stays open until the end, and its rows start at the seconds 22 and 23.
    let runs = counts(
        "MEASURES MATCH_ROWTIME() AS at ALL ROWS PER MATCH PATTERN (A+) DEFINE A AS v NOT IN (20, 21)",
        2,
    );
    assert_eq!(runs, ["0 10", "10000 10", "20000 8", "30000 10"]);
}

#[test]
fn processing_time_searches_rows_as_they_arrive() {
    let query = "SELECT k, n FROM (SELECT k, v, PROCTIME() AS arrival FROM t) MATCH_RECOGNIZE (
                   PARTITION BY k ORDER BY arrival MEASURES SUM(v) AS n, MATCH_PROCTIME() AS at
                   PATTERN (A B) DEFINE A AS v > 35)";
    assert_eq!(drained(query, "o.memory", 2), ["0 74", "1 76"]);
}

#[test]
fn a_pattern_that_waits_for_the_end_of_unbounded_input_is_reported() {
    let endless = |settings: &str, pattern: &str| {
        let query = format!("SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts PATTERN ({pattern}))");
        let plan = sql::plan(&format!("{settings} {}", script(Path::new("/t.csv"), &query)));
        plan.unwrap().endless().len()
    };
    assert_eq!(endless("", "A B $"), 1);
    assert_eq!(endless("", "A (B | $)"), 0);
    for (pattern, count) in [
        ("A X* B", 1),
        ("A B X+", 1),
        ("A X*? B", 0),
        ("A (X+ | B)", 0),
        ("A X{1,3} B", 0),
    ] {
        assert_eq!(endless("", pattern), count, "{pattern}");
    }
    assert_eq!(endless("SET state_ttl = '1 hour';", "A B $"), 0);
}
