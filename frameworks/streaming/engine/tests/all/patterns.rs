//! Tests of MATCH_RECOGNIZE, and of patterns in the Rust API.

mod errors;
mod flink;
mod jobs;
mod results;
mod time;

use std::fmt::Write as _;
use std::path::Path;

use proffer_stream_engine::sql;

use crate::sql_run;

/// Declares the source `t` over a CSV file, whose times are milliseconds.
fn source(path: &Path) -> String {
    format!(
        "CREATE SOURCE t (k VARCHAR, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
         WITH (connector = 'files', path = '{}', format = 'csv', bounded = 'true');",
        path.display()
    )
}

/// Declares `t` as an unbounded source.
fn unbounded_source(path: &Path) -> String {
    source(path).replace("bounded = 'true'", "bounded = 'false'")
}

/// Runs a query over rows of the key `a`, given as value and second.
fn query(query: &str, rows: impl IntoIterator<Item = (i64, i64)>) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let (path, mut text) = (directory.path().join("t.csv"), String::new());
    for (value, second) in rows {
        writeln!(text, "a,{value},{}", second * 1_000).unwrap();
    }
    std::fs::write(&path, text).unwrap();
    let script = format!(
        "{} CREATE SINK o WITH (connector = 'blackhole') AS {query}",
        source(&path)
    );
    sql_run::rows(&script, 2)
}

/// Returns each match as its variables and values, such as `A11 B12 B13`. `variables` lists the pattern's in order.
fn timed_matches(variables: &str, clause: &str, rows: impl IntoIterator<Item = (i64, i64)>) -> Vec<String> {
    let cell =
        |variable: char, offset: usize| format!("'{variable}' || CAST(FIRST({variable}.v, {offset}) AS VARCHAR)");
    let cells = variables
        .chars()
        .flat_map(|variable| (0..4).map(move |offset| cell(variable, offset)));
    let cells = cells.collect::<Vec<_>>().join(", ");
    let clause = format!("PARTITION BY k ORDER BY ts MEASURES CONCAT_WS(' ', {cells}) AS m {clause}");
    query(&format!("SELECT m FROM t MATCH_RECOGNIZE ({clause})"), rows)
}

fn matches(variables: &str, clause: &str, values: &[i64]) -> Vec<String> {
    timed_matches(variables, clause, values.iter().copied().zip(0..))
}

#[test]
fn the_skip_decides_where_the_search_resumes() {
    let with = |skip: &str| {
        let clause = format!("{skip} PATTERN (S D+ U+) DEFINE D AS v < PREV(v), U AS v > PREV(v)");
        matches("SDU", &clause, &[12, 17, 13, 11, 15, 18, 16, 19])
    };
    let [first, second, third] = ["S17 D13 D11 U15 U18", "S13 D11 U15 U18", "S18 D16 U19"];
    assert_eq!(with(""), [first]);
    assert_eq!(with("ONE ROW PER MATCH AFTER MATCH SKIP PAST LAST ROW"), [first]);
    assert_eq!(with("AFTER MATCH SKIP TO NEXT ROW"), [second, first, third]);
    assert_eq!(with("AFTER MATCH SKIP TO FIRST D"), [second, first, third]);
    assert_eq!(with("AFTER MATCH SKIP TO LAST U"), [first, third]);
    assert_eq!(with("AFTER MATCH SKIP TO u"), [first, third]);
    let any_two = matches("AB", "AFTER MATCH SKIP TO NEXT ROW PATTERN (A B)", &[1, 2, 1, 2]);
    assert_eq!(any_two, ["A1 B2", "A1 B2", "A2 B1"]);
}

#[test]
fn a_greedy_quantifier_takes_the_most_rows_and_a_reluctant_one_the_fewest() {
    let between = |quantifier: &str| {
        let clause = format!("PATTERN (A B{quantifier} C) DEFINE A AS v > 10, B AS v < 15, C AS v > 12");
        matches("ABC", &clause, &[10, 11, 12, 13, 14, 16])
    };
    assert_eq!(between("*"), ["A11 B12 B13 B14 C16"]);
    assert_eq!(between("*?"), ["A11 B12 C13", "A14 C16"]);
    let last = |pattern: &str| matches("A", &format!("PATTERN ({pattern}) DEFINE A AS v = 1"), &[1, 1, 1, 5, 1]);
    assert_eq!(last("A{2,}"), ["A1 A1 A1"]);
    assert_eq!(last("A{2,}?"), ["A1 A1"]);
}

#[test]
fn within_includes_a_match_of_exactly_the_interval() {
    let logins = |within: &str| {
        let clause = format!("PATTERN (F{{3,}} S) {within} DEFINE F AS v < 100, S AS v >= 100");
        timed_matches(
            "FS",
            &clause,
            [0, 10, 120, 30, 50, 70, 190].map(|value| (value, value % 100)),
        )
    };
    assert_eq!(logins(""), ["F30 F50 F70 S190"]);
    assert_eq!(logins("WITHIN INTERVAL '60' SECOND"), ["F30 F50 F70 S190"]);
    assert_eq!(logins("WITHIN INTERVAL '59' SECOND"), [""; 0]);
}

#[test]
fn an_aggregate_in_a_condition_includes_the_row_that_is_tested() {
    let found = matches("AB", "PATTERN (A+ B) DEFINE A AS SUM(A.v) < 12", &[4, 5, 6, 3, 9]);
    assert_eq!(found, ["A3 B9", "A4 A5 B6"]);
}

#[test]
fn groups_repeat_and_alternatives_prefer_their_left_side() {
    let clause = "PATTERN ((A | B){2} (C D)+) DEFINE A AS v < 2, B AS v < 3, C AS v = 3, D AS v = 4";
    assert_eq!(matches("ABCD", clause, &[1, 2, 3, 4, 3, 4, 3]), ["A1 B2 C3 C3 D4 D4"]);
}

#[test]
fn measures_read_any_type_from_a_subquery_without_partitions() {
    let found = query(
        "SELECT * FROM (SELECT k || CAST(v AS VARCHAR) AS name, CAST(v AS DECIMAL(5, 1)) AS d, ARRAY[v] AS list, ts
                        FROM t WHERE v > 0) AS s
         MATCH_RECOGNIZE (
           ORDER BY ts
           MEASURES MIN(A.name) AS a, SUM(A.d * 2) AS b, AVG(d) AS c, COUNT(A.*) AS d, COUNT(X.name) AS e,
                    X.name AS f, LAST(A.list, 1) AS g, PREV(s.name) AS h, TIMESTAMPDIFF(SECOND, FIRST(ts), B.ts) AS i
           PATTERN (A+ X? B) DEFINE A AS d < 3, X AS FALSE
         )",
        [(2, 0), (0, 1), (1, 2), (6, 3)],
    );
    assert_eq!(found, ["a1 6.0 3.0 2 0 NULL [2] a1 3"]);
}

#[test]
fn matches_have_an_event_time_for_windows_and_further_patterns() {
    let pairs = |time: &str| {
        format!(
            "(SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES {time} AS at, A.v + B.v AS total
              PATTERN (A B) WITHIN INTERVAL '5' SECOND))"
        )
    };
    let rows = || (0..40).map(|second| (second, second));
    for time in ["MATCH_ROWTIME()", "B.ts", "LAST(ts)"] {
        let windows = format!("TUMBLE({}, at, INTERVAL '20' SECOND)", pairs(time));
        let counts = format!("SELECT window_start, COUNT(*) FROM {windows} GROUP BY window_start, window_end");
        assert_eq!(query(&counts, rows()), ["0 10", "20000 10"], "{time}");
    }
    let nested = format!(
        "SELECT m.total FROM {} MATCH_RECOGNIZE (ORDER BY at MEASURES SUM(total) AS total PATTERN (A{{10}})) AS m",
        pairs("B.ts")
    );
    assert_eq!(query(&nested, rows()), ["190", "590"]);
}

#[test]
fn matches_can_be_joined_and_used_in_subqueries() {
    let rises = "MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES B.v AS top PATTERN (A B) DEFINE B AS v > A.v)";
    let rows = || [5, 3, 4, 9, 1, 2].into_iter().zip(0..);
    let joined = format!("WITH c AS (SELECT * FROM t) SELECT m.top, t.ts FROM t JOIN c {rises} AS m ON m.top = t.v");
    assert_eq!(query(&joined, rows()), ["2 5000", "4 2000"]);
    let filtered = format!("SELECT v FROM t WHERE EXISTS (SELECT * FROM t {rises} AS m WHERE m.top = t.v)");
    assert_eq!(query(&filtered, rows()), ["2", "4"]);
}

#[test]
fn explain_shows_the_pattern_and_marks_unbounded_state() {
    let explain_with = |settings: &str, clause: &str| {
        let query = format!("SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES B.v AS w {clause})");
        sql::explain(&format!("{settings} {} {query}", unbounded_source(Path::new("/t.csv")))).unwrap()
    };
    let explain = |clause: &str| explain_with("", clause);
    assert_eq!(
        explain("AFTER MATCH SKIP TO NEXT ROW PATTERN (A B+) WITHIN INTERVAL '1' MINUTE DEFINE B AS v > PREV(v)"),
        "\
query.select: project k, B.v AS w
  query.pattern: match (A B+) skip to next row within 1 min per k by ts: B AS v > PREV(v)
    query.pattern.input: project k, ts, v
      t: source files (k VARCHAR, v BIGINT, ts TIMESTAMP), watermark 1 s behind ts
"
    );
    for clause in [
        "PATTERN (A B+)",
        "PATTERN (A B)",
        "PATTERN (B+) WITHIN INTERVAL '1' MINUTE DEFINE B AS v > PREV(v)",
        ", MATCH_NUMBER() AS n PATTERN (B) WITHIN INTERVAL '1' MINUTE",
        ", NEXT(v) AS n PATTERN (B) WITHIN INTERVAL '1' MINUTE",
        "PATTERN (^ B) WITHIN INTERVAL '1' MINUTE",
        "PATTERN (B $) WITHIN INTERVAL '1' MINUTE",
    ] {
        assert!(explain(clause).contains("(unbounded state)"), "{clause}");
        let expiring = explain_with("SET state_ttl = '1 day';", clause);
        assert!(
            expiring.contains("state TTL") && !expiring.contains("unbounded state"),
            "{expiring}"
        );
        let stored = explain_with("SET state_ttl = '1 day'; SET planner_version = 2;", clause);
        assert!(stored.contains("(unbounded state)"), "{stored}");
    }
    let forms = explain("ALL ROWS PER MATCH PATTERN (^ {- A+ B -}? (() | PERMUTE(A, B C)) $)");
    assert!(
        forms.contains("match (^ {- A+ B -}? ( () | PERMUTE(A, B C) ) $) all rows per k"),
        "{forms}"
    );
}

#[test]
fn partial_matches_that_no_condition_distinguishes_are_merged() {
    for end in ["S.v + 10", "LAST(UP.v) + 10", "MAX(DOWN.v) + MIN(UP.v) - 90"] {
        let clause = format!(
            "ORDER BY ts MEASURES S.ts AS since, COUNT(*) AS n PATTERN (S (UP | DOWN)+ E)
             DEFINE UP AS v >= PREV(v), DOWN AS v <= PREV(v), E AS v > {end}"
        );
        let rows = std::iter::repeat_n(100, 200).chain([120]).zip(0..);
        assert_eq!(
            query(&format!("SELECT * FROM t MATCH_RECOGNIZE ({clause})"), rows),
            ["0 201"]
        );
    }
}
