//! The rejection of invalid and unsupported patterns.

use std::path::Path;

use proffer_stream_engine::sql::{self, SqlError};

use crate::restarts::Dice;

fn plan(from: &str) -> Result<(), SqlError> {
    let source = super::source(Path::new("/t.csv"));
    let plan = sql::plan(&format!(
        "{source} CREATE SINK o WITH (connector = 'blackhole') AS SELECT * FROM {from}"
    ))?;
    plan.graph().unwrap();
    Ok(())
}

#[test]
fn unsupported_parts_are_rejected_with_a_reason() {
    let many: String = (0..65).map(|number| format!("V{number} ")).collect();
    for (clause, expected) in [
        ("ALL ROWS PER MATCH PATTERN (A)", "not support ALL ROWS PER MATCH"),
        ("PATTERN (permute(A, B))", "not support PERMUTE"),
        ("PATTERN (A {- B C -} D)", "not support exclusions"),
        ("PATTERN (^ A)", "not support the anchor ^"),
        ("PATTERN (A $)", "not support the anchor $"),
        ("PATTERN (A B) SUBSET U = (A, B) DEFINE A AS TRUE", "not support SUBSET"),
        ("PATTERN (A* | B)", "can match without any row"),
        ("PATTERN (A{3,2})", "greater than its maximum"),
        (
            "PATTERN (((A{4000000000}){4000000000}){4000000000})",
            "pattern is too large",
        ),
        (&format!("PATTERN ({many})"), "at most 64 variables"),
        (
            "AFTER MATCH SKIP TO FIRST A PATTERN (A+ B)",
            "cannot skip to the first row",
        ),
        (
            "AFTER MATCH SKIP TO LAST A PATTERN (A B)",
            "cannot skip to the first row",
        ),
        (
            "AFTER MATCH SKIP TO LAST X PATTERN (A B)",
            "unknown pattern variable `X`",
        ),
        ("PATTERN (A) WITHIN INTERVAL '1' MONTH", "WITHIN expects an interval"),
        ("PATTERN (A) WITHIN NULL", "WITHIN expects an interval"),
        ("PATTERN (A) DEFINE X AS TRUE", "unknown pattern variable `X`"),
        ("PATTERN (A) DEFINE A AS TRUE, a AS FALSE", "defined more than once"),
        ("PATTERN (A) DEFINE A AS v", "expected a BOOLEAN"),
        ("PATTERN (A) DEFINE A AS NEXT(v) > 1", "not support NEXT"),
        ("PATTERN (A) DEFINE A AS PREV(v, 101) > 1", "at most 100"),
        ("PATTERN (A) DEFINE A AS LAST(v, v) > 1", "an integer constant"),
        ("PATTERN (A) DEFINE A AS PREV(FIRST(v)) > 1", "cannot contain FIRST"),
        (
            "MEASURES SUM(A.v + B.v) AS s PATTERN (A B)",
            "the same pattern variable",
        ),
        ("MEASURES COUNT(DISTINCT A.v) AS s PATTERN (A)", "with DISTINCT"),
        ("MEASURES STDDEV(v) AS s PATTERN (A)", "not support STDDEV"),
        ("MEASURES A.v AS k PATTERN (A)", "already has a column `k`"),
        (
            "DESC PATTERN (A)",
            "must start with the event time column, `ts`, ascending",
        ),
    ] {
        let error = plan(&format!("t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts {clause})")).unwrap_err();
        assert!(error.message.contains(expected), "{clause}: {error}");
        assert_eq!(error.line, 2, "{error}");
    }
    for (input, order, expected) in [
        ("t", "ORDER BY v, ts", "must start with the event time"),
        ("t", "", "must start with the event time"),
        ("(SELECT k, v FROM t)", "ORDER BY v", "must start with the event time"),
        (
            "(SELECT k, MAX(ts) AS ts FROM t GROUP BY k)",
            "ORDER BY ts",
            "has no event time",
        ),
    ] {
        let error = plan(&format!("{input} MATCH_RECOGNIZE (PARTITION BY k {order} PATTERN (A))")).unwrap_err();
        assert!(error.message.contains(expected), "{input} {order}: {error}");
    }
}

#[test]
fn updating_input_is_rejected() {
    let error = sql::plan(
        "CREATE TABLE t (k BIGINT PRIMARY KEY, ts TIMESTAMP, WATERMARK FOR ts AS ts)
         WITH (connector = 'files', path = '/t.json');
         CREATE SINK o WITH (connector = 'blackhole') AS
         SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts PATTERN (A B))",
    );
    let message = error.unwrap_err().message;
    assert!(message.starts_with("o.pattern requires append-only input"), "{message}");
}

#[test]
fn mutated_clauses_are_planned_or_rejected_without_a_panic() {
    let valid = "( SELECT * FROM t ) AS s MATCH_RECOGNIZE ( PARTITION BY k ORDER BY ts , v MEASURES SUM ( A.v ) AS a , \
                 COUNT ( B.* ) AS b AFTER MATCH SKIP TO B PATTERN ( A +? ( B | C {2,3} ) * B ) WITHIN INTERVAL '1' HOUR \
                 DEFINE A AS v < PREV ( v , 2 ) , B AS LAST ( A.k ) = k ) m";
    plan(valid).unwrap();
    let words: Vec<&str> = valid.split_whitespace().collect();
    let mut dice = Dice(1);
    let mut index = |length: usize| dice.roll(length as u64) as usize;
    let mut planned = 0;
    for _ in 0..600 {
        let mut mutated = words.clone();
        for _ in 0..=index(2) {
            let (at, word) = (index(mutated.len()), words[index(words.len())]);
            match index(3) {
                0 => drop(mutated.remove(at)),
                1 => mutated.insert(at, word),
                _ => mutated[at] = word,
            }
        }
        planned += usize::from(plan(&mutated.join(" ")).is_ok());
    }
    assert!(planned > 3, "only {planned} mutations were valid");
}
