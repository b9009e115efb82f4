//! Plans, planner errors and runtime failures of subqueries. Their results are in `results/subqueries.txt`.

use std::collections::BTreeMap;

use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;

use crate::sql_run::graph;

/// Unbounded inputs, and an append-only sink.
const TABLES: &str = "
    CREATE SOURCE a (id INT, k INT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/in/a.json');
    CREATE SOURCE b (id INT, k INT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/in/b.json');
    CREATE TABLE t (id INT PRIMARY KEY, k INT) WITH (connector = 'files', path = '/in/t.json');
    CREATE SINK appended WITH (connector = 'files', path = '/out/appended');
    CREATE SINK o WITH (connector = 'print');";

#[test]
fn lookups_windows_and_time_spans_need_no_retractions_and_no_unbounded_state() {
    let windows = |table: &str| format!("TUMBLE({table}, ts, INTERVAL '1' MINUTE)");
    let (a, b) = (windows("a"), windows("b"));
    for query in [
        "SELECT id, (SELECT k FROM t WHERE t.id = a.k), k IN (SELECT id FROM t) FROM a".to_owned(),
        "SELECT id FROM a WHERE k = 1 OR NOT EXISTS (SELECT 1 FROM t WHERE t.id = a.k AND t.k < a.id)".to_owned(),
        "SELECT id FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR)"
            .to_owned(),
        format!("SELECT id FROM {a} WHERE k NOT IN (SELECT k FROM {b} WHERE b.window_end = a.window_end)"),
        format!("SELECT id, (SELECT COUNT(*) FROM {b} WHERE b.window_end = a.window_end AND b.k < a.k) FROM {a}"),
    ] {
        let plan = sql::explain(&format!("{TABLES} INSERT INTO appended {query}"));
        let plan = plan.unwrap_or_else(|error| panic!("{error}"));
        // A lookup stores its table, which has no deletes.
        let mut steps = plan.lines().filter(|step| !step.contains("table join"));
        assert!(steps.all(|step| !step.contains("unbounded state")), "{plan}");
    }
}

#[test]
fn only_a_correlation_that_is_no_equality_needs_a_domain() {
    let plan = |condition: &str| {
        let query = format!("SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE {condition})");
        sql::explain(&format!("{TABLES} INSERT INTO appended {query}")).unwrap()
    };
    assert!(!plan("b.k = a.k + 1").contains("domain"));
    let mixed = plan("b.k = a.k AND b.id <> a.id");
    assert!(mixed.contains("appended.in.domain"), "{mixed}");
    assert!(mixed.contains("join on k = k where id <> id"), "{mixed}");
}

#[test]
fn version_1_keeps_its_steps_with_state() {
    let query = "SELECT id, (SELECT COUNT(*) FROM b WHERE b.k = a.k HAVING COUNT(*) > 1) FROM a WHERE k NOT IN (SELECT id FROM b)";
    let plan = sql::plan_accepted(&format!("{TABLES} INSERT INTO o {query}")).unwrap();
    let shown = plan.explain();
    for step in [
        "o.in.distinct: group by id",
        "o.in.group: group: COUNT(*) FILTER (WHERE id IS NULL) AS unknown (",
        "o.in.join-changes: left join on k = id",
        "o.in.value.join-changes: left join",
        "o.value.group: group by k",
        "o.value.join-changes: left join on k = k",
    ] {
        assert!(shown.contains(step), "{step}\n{shown}");
    }
    assert!(!shown.contains("domain"), "{shown}");
}

#[test]
fn a_refusal_names_the_cause() {
    for (condition, message) in [
        ("EXISTS (SELECT 1 FROM b WHERE b.k < a.kk)", "`a` has no column `kk`"),
        (
            "EXISTS (SELECT 1 FROM b WHERE b.k < a.k AND b.kk = 1)",
            "`b` has no column `kk`",
        ),
        (
            "k IN (SELECT id, k FROM b)",
            "has 1 columns, but its subquery returns 2",
        ),
        ("k = (SELECT id, k FROM b)", "must return one column, found 2"),
        (
            "(id, k) < ANY (SELECT id, k FROM b)",
            "a row value can only be compared",
        ),
        ("k = (SELECT SUM(a.id) FROM b)", "must use a column of that subquery"),
        (
            "EXISTS (WITH w AS (SELECT * FROM b WHERE b.k = a.k) SELECT 1 FROM w)",
            "cannot reference outer column `k`",
        ),
    ] {
        let script = format!("{TABLES} INSERT INTO o SELECT id FROM a WHERE {condition}");
        let error = sql::plan(&script).map(drop).expect_err(condition);
        assert!(error.message.contains(message), "{error}");
    }
}

#[test]
fn a_scalar_subquery_with_two_rows_fails_the_job() {
    let script = "CREATE VIEW v (k, n) AS VALUES (1, 10), (1, 20), (2, 30);
                  CREATE SINK o WITH (connector = 'blackhole') AS SELECT (SELECT n FROM v WHERE v.k = w.k) FROM v AS w";
    let plan = sql::plan(script).unwrap();
    let ended = Local::new("subquery", 2).run(move || graph(&plan, &BTreeMap::new()), &Handle::default());
    let error = ended.unwrap_err().to_string();
    assert!(error.contains("line 2 returned more than one row"), "{error}");
}

#[test]
fn nested_exists_is_planned_once_at_each_level() {
    let nested = |inner: String, level: usize| {
        format!(
            "EXISTS (SELECT 1 FROM b AS x{} WHERE x{}.k = x{level}.k AND {inner})",
            level + 1,
            level + 1
        )
    };
    let condition = (0..14).rev().fold("TRUE".to_owned(), nested);
    sql::plan(&format!(
        "{TABLES} INSERT INTO o SELECT id FROM a AS x0 WHERE {condition}"
    ))
    .unwrap();
}

#[test]
fn an_uncorrelated_exists_has_a_key_that_snapshots_keep() {
    let plan = sql::explain(&format!(
        "{TABLES} INSERT INTO o SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b)"
    ))
    .unwrap();
    assert!(plan.contains("o.in.distinct: group by TRUE"), "{plan}");
}
