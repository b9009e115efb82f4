//! The rows and values that a pattern emits, over bounded input without an event time.

use crate::sql_run;

/// Runs a clause over the prices of six days, which arrive out of order.
fn rows(columns: &str, clause: &str) -> Vec<String> {
    let script = format!(
        "CREATE SINK o WITH (connector = 'blackhole') AS SELECT {columns}
         FROM (VALUES (5, 3, 'x'), (7, 1, 'x'), (8, 5, 'x'), (6, 2, 'x'), (9, 4, 'x'), (8, 6, 'x')) AS t (price, day, shop)
         MATCH_RECOGNIZE (PARTITION BY shop ORDER BY day {clause})"
    );
    sql_run::rows(&script, 2)
}

const FALLS: &str = "DEFINE D AS price < PREV(price)";

#[test]
fn all_rows_have_the_keys_the_sort_keys_the_measures_and_the_other_columns() {
    let clause = format!("MEASURES CLASSIFIER() AS c ALL ROWS PER MATCH PATTERN (s D{{2}} \"e\") {FALLS}");
    assert_eq!(rows("*", &clause), ["x 1 S 7", "x 2 D 6", "x 3 D 5", "x 4 e 9"]);
}

#[test]
fn the_options_of_all_rows_select_empty_matches_and_unmatched_rows() {
    let with = |option: &str, pattern: &str| {
        let clause = format!("MEASURES MATCH_NUMBER() AS m, COUNT(*) AS n {option} PATTERN ({pattern}) {FALLS}");
        rows(if option.is_empty() { "m, n" } else { "day, m, n" }, &clause).join(", ")
    };
    assert_eq!(with("", "D*"), "1 0, 2 2, 3 0, 4 1, 5 0");
    let shown = "1 1 0, 2 2 1, 3 2 2, 4 3 0, 5 4 1, 6 5 0";
    assert_eq!(with("ALL ROWS PER MATCH", "D{,}"), shown);
    assert_eq!(with("ALL ROWS PER MATCH SHOW EMPTY MATCHES", "D+ | ()"), shown);
    assert_eq!(
        with("ALL ROWS PER MATCH OMIT EMPTY MATCHES", "D*"),
        "2 2 1, 3 2 2, 5 4 1"
    );
    assert_eq!(
        with(
            "ALL ROWS PER MATCH WITH UNMATCHED ROWS AFTER MATCH SKIP TO NEXT ROW",
            "D D"
        ),
        "1 NULL NULL, 2 1 1, 3 1 2, 4 NULL NULL, 5 NULL NULL, 6 NULL NULL"
    );
}

#[test]
fn anchors_exclusions_permutations_and_subsets_select_rows() {
    let with = |pattern: &str| {
        let clause = format!("MEASURES CLASSIFIER() AS c ALL ROWS PER MATCH PATTERN {pattern} {FALLS}");
        rows("day, c", &clause).join(", ")
    };
    assert_eq!(with("(^A D)"), "1 A, 2 D");
    assert_eq!(with("(D A$)"), "5 D, 6 A");
    assert_eq!(with("($A | D ^)"), "");
    assert_eq!(with("(A {- D+ -} B)"), "1 A, 4 B");
    assert_eq!(with("(PERMUTE(D D, A))"), "1 A, 2 D, 3 D");
    let clause = format!("MEASURES SUM(U.price) AS s AFTER MATCH SKIP TO U PATTERN (A D+ B) SUBSET U = (A, B) {FALLS}");
    assert_eq!(rows("s", &clause), ["16", "17"]);
}

#[test]
fn measures_are_running_or_final_and_navigate_beyond_the_match() {
    let with = |measure: &str| {
        let clause = format!("MEASURES {measure} AS final ALL ROWS PER MATCH PATTERN (^ A D+ B) {FALLS}");
        let rows = rows("day, final", &clause);
        rows.iter().map(|row| &row[2..]).collect::<Vec<_>>().join(" ")
    };
    for (measure, expected) in [
        ("RUNNING SUM(D.price)", "NULL 6 11 11"),
        ("final sum(D.price)", "11 11 11 11"),
        ("LAST(D.price, 1)", "NULL NULL 6 6"),
        ("FIRST(B.price)", "9 9 9 9"),
        ("NEXT(price, 3)", "9 8 8 NULL"),
        ("PREV(FINAL LAST(D.price), 2)", "7 7 7 7"),
        ("NEXT(CLASSIFIER())", "D D B NULL"),
        ("LISTAGG(CLASSIFIER() || price, '')", "A7 A7D6 A7D6D5 A7D6D5B9"),
        ("CONCAT_WS('-', ARRAY_AGG(CLASSIFIER()))", "A A-D A-D-D A-D-D-B"),
        ("MIN_BY(CLASSIFIER(), price)", "A D D D"),
        ("COUNT(DISTINCT price / 2)", "1 1 2 3"),
        ("COUNT(D.*) FILTER (WHERE D.price > 5)", "0 1 1 1"),
        ("ARBITRARY(D.price * MATCH_NUMBER())", "NULL 6 6 6"),
        ("MEDIAN(price)", "7.0 6.5 6.0 6.5"),
    ] {
        assert_eq!(with(measure), expected, "{measure}");
    }
}

#[test]
fn running_measures_continue_over_the_batches_of_a_long_match() {
    let script = "CREATE SOURCE t (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 9000);
         CREATE SINK o WITH (connector = 'blackhole') AS
         SELECT COUNT(*), COUNT_IF(s = n * (n + 1) / 2 AND odd = (n + 1) / 2 AND total = 9000 AND even = n - n % 2)
         FROM t MATCH_RECOGNIZE (
           ORDER BY n MEASURES SUM(n) AS s, COUNT(B.*) AS odd, FINAL COUNT(n) AS total, A.n AS even
           ALL ROWS PER MATCH PATTERN ((A B)+))";
    assert_eq!(sql_run::rows(script, 2), ["9000 9000"]);
}

#[test]
fn bounded_input_needs_no_order_and_within_needs_only_a_timestamp() {
    let run = |from: &str| {
        sql_run::rows(
            &format!("CREATE SINK o WITH (connector = 'blackhole') AS SELECT * FROM {from}"),
            2,
        )
    };
    assert_eq!(
        run("(VALUES (1), (2), (3)) MATCH_RECOGNIZE (MEASURES COUNT(*) AS n PATTERN (A+))"),
        ["3"]
    );
    let within = "(SELECT TO_TIMESTAMP_LTZ(s, 0) AS ts FROM (VALUES (9), (1), (NULL), (3)) AS v (s))
                  MATCH_RECOGNIZE (ORDER BY ts MEASURES COUNT(*) AS n, MATCH_ROWTIME() AS at
                  PATTERN (A+) WITHIN INTERVAL '2' SECOND)";
    assert_eq!(run(within), ["1 9000", "1 NULL", "2 3000"]);
}
