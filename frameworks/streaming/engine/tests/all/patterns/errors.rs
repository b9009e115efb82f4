//! The rejection of invalid and unsupported patterns.

use std::path::Path;

use proffer_stream_engine::sql::{self, SqlError};

use crate::restarts::Dice;

fn plan(from: &str) -> Result<(), SqlError> {
    let source = super::unbounded_source(Path::new("/t.csv"));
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
        (
            "ALL ROWS PER MATCH WITH UNMATCHED ROWS PATTERN (A {- B -})",
            "cannot have exclusions",
        ),
        (
            "MEASURES LAST(v) AS v ALL ROWS PER MATCH PATTERN (A)",
            "already has a column `v`",
        ),
        ("PATTERN (A {- B)", "expected `-}`"),
        ("PATTERN (permute(A, B, C, D, E, F))", "pattern is too large"),
        ("PATTERN ((){4000000000})", "pattern is too large"),
        ("PATTERN (A B) SUBSET U = (A, X)", "unknown pattern variable `X`"),
        ("PATTERN (A B) SUBSET U = (A), W = (U)", "unknown pattern variable `U`"),
        ("PATTERN (A B) SUBSET A = (B)", "already a pattern variable"),
        ("PATTERN (A B) SUBSET U = ()", "expected SUBSET name"),
        (
            "PATTERN (A B) SUBSET U = (A) DEFINE U AS TRUE",
            "unknown pattern variable `U`",
        ),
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
        (
            "PATTERN (A) DEFINE A AS FINAL LAST(v) > 1",
            "FINAL is only allowed in MEASURES",
        ),
        ("PATTERN (A) DEFINE A AS NEXT(v, 101) > 1", "at most 100"),
        ("PATTERN (A) DEFINE A AS PREV(v, 101) > 1", "at most 100"),
        ("PATTERN (A) DEFINE A AS LAST(v, v) > 1", "an integer constant"),
        ("PATTERN (A) DEFINE A AS PREV(FIRST(v) + 1) > 1", "cannot contain FIRST"),
        ("PATTERN (A) DEFINE A AS LAST(PREV(v)) > 1", "cannot contain FIRST"),
        ("PATTERN (A) DEFINE A AS SUM(MAX(v)) > 1", "cannot contain FIRST"),
        (
            "MEASURES SUM(A.v + B.v) AS s PATTERN (A B)",
            "the same pattern variable",
        ),
        (
            "MEASURES COUNT(A.*) FILTER (WHERE B.v > 0) AS s PATTERN (A B)",
            "the same pattern variable",
        ),
        ("MEASURES CLASSIFIER(1) AS s PATTERN (A)", "CLASSIFIER expects"),
        ("MEASURES MATCH_ROWTIME(v) AS s PATTERN (A)", "MATCH_ROWTIME expects"),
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
        (
            "t",
            "ORDER BY PROCTIME() MEASURES MATCH_ROWTIME() AS at",
            "use MATCH_PROCTIME()",
        ),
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
#[ignore = "run by .ci/run engine"]
fn the_planning_budget_covers_automata_names_and_topic_patterns() {
    let plan_many = |statement: &str, count: usize| {
        let statements = (0..count).map(|number| statement.replace('#', &number.to_string()));
        let source = super::source(Path::new("/t.csv"));
        sql::explain(&format!("{source} {} SELECT 1", statements.collect::<String>()))
    };
    let view = |pattern: &str| {
        format!("CREATE VIEW v# AS SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k PATTERN ({pattern}));")
    };
    plan_many(&view("B (A?){998}"), 120).unwrap();
    let nested = view(&format!("{}A{}{{1000}}", "(".repeat(30), "?)".repeat(30)));
    plan_many(&nested, 1).unwrap();
    assert!(plan_many(&nested, 60).unwrap_err().message.contains("too complex"));
    let alias = |length: usize| format!("CREATE VIEW v# AS SELECT k AS {} FROM t;", "n".repeat(length));
    plan_many(&alias(255), 1).unwrap();
    assert!(
        plan_many(&alias(256), 1)
            .unwrap_err()
            .message
            .contains("name is too long")
    );
    let quoted = format!(
        "CREATE VIEW v# AS SELECT * FROM (SELECT k AS '{}' FROM t);",
        "n".repeat(200_000)
    );
    let copies: String = (0..100)
        .map(|number| format!("CREATE VIEW w{number} AS SELECT * FROM v0;"))
        .collect();
    assert!(
        plan_many(&(quoted + &copies), 1)
            .unwrap_err()
            .message
            .contains("too complex")
    );
    if cfg!(feature = "kafka") {
        let source =
            r"CREATE SOURCE s# (v INT) WITH (connector = 'kafka', brokers = 'kafka:9092', topic_pattern = '\w{90}');";
        let error = plan_many(source, 8).unwrap_err();
        assert!(error.message.contains("too complex"), "{error}");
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
#[ignore = "run by .ci/run engine"]
fn mutated_clauses_are_planned_or_rejected_without_a_panic() {
    let valid = "( SELECT * FROM t ) AS s MATCH_RECOGNIZE ( PARTITION BY k ORDER BY ts , v MEASURES SUM ( A.v ) AS a , \
                 FINAL COUNT ( U.* ) AS b ALL ROWS PER MATCH AFTER MATCH SKIP TO B \
                 PATTERN ( ^ A +? ( B | {- C {2,3} -} ) * PERMUTE ( B , ( ) ) $ ) WITHIN INTERVAL '1' HOUR \
                 SUBSET U = ( A , B ) \
                 DEFINE A AS v < PREV ( FIRST ( v ) , 2 ) , B AS CLASSIFIER ( U ) = k ) m";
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
