//! The action for each step, without running a job.

use proffer_stream_engine::sql;
use proffer_stream_engine::update::{self, Action};

const SOURCES: &str = "
    CREATE TABLE t (id BIGINT PRIMARY KEY, k BIGINT, n BIGINT) WITH (connector = 'files', path = '/t', format = 'debezium');
    CREATE TABLE fixed (k BIGINT PRIMARY KEY, a BIGINT, b BIGINT)
    WITH (connector = 'files', path = '/f', format = 'csv', bounded = 'true');
    CREATE SOURCE s (k BIGINT, n BIGINT, at TIMESTAMP, WATERMARK FOR at AS at)
    WITH (connector = 'files', path = '/s', format = 'csv');
    CREATE SINK o WITH (connector = 'files', path = '/o', format = 'json', operation = 'op');
    CREATE SINK p WITH (connector = 'files', path = '/p', format = 'json', operation = 'op');";

/// The steps that are not kept. `!` marks a loss of state.
fn changes(old: &str, new: &str) -> String {
    let plan = |queries: &str| sql::plan(&format!("{SOURCES}{queries}")).unwrap_or_else(|error| panic!("{error}"));
    let steps = update::compare(&plan(old), &plan(new)).steps.into_iter();
    let steps = steps.filter(|step| step.action != Action::Keep || step.loses_state);
    let steps = steps.map(|step| {
        format!(
            "{} {}{}",
            step.action,
            step.name,
            if step.loses_state { "!" } else { "" }
        )
    });
    steps.collect::<Vec<_>>().join(", ")
}

#[test]
fn each_step_is_kept_rebuilt_started_empty_or_dropped() {
    let sums = |from: &str| format!("INSERT INTO o SELECT k, SUM(n) AS v FROM {from} GROUP BY k;");
    let windows = |columns: &str| {
        format!(
            "CREATE VIEW j AS SELECT s.at, f.a, f.b FROM s JOIN fixed f ON s.k = f.k;
             INSERT INTO o SELECT SUM(a) AS v FROM j GROUP BY TUMBLE(at, INTERVAL '1' HOUR); {columns}"
        )
    };
    let totals = "CREATE VIEW v AS SELECT k, SUM(n) AS v FROM s GROUP BY k; INSERT INTO o SELECT * FROM v;";
    let shared = totals.replace("FROM s", "FROM t");
    let cases: Vec<(String, String, &str)> = vec![
        (sums("t"), sums("t WHERE n > 1"), "rebuild o.group-changes, rebuild o"),
        (sums("t"), sums("t") + "INSERT INTO p SELECT id, n FROM t", "rebuild p"),
        (sums("t") + "INSERT INTO p SELECT id, n FROM t", sums("t"), "drop p"),
        (
            sums("t"),
            sums("t").replace("AS v", "AS w"),
            "rebuild o.group-changes, rebuild o!",
        ),
        // A column that was not stored is read again from files, which may have been deleted.
        (
            sums("t").replace("SUM(n)", "COUNT(*)"),
            sums("t"),
            "rebuild t!, rebuild t.latest, rebuild o.group-changes, rebuild o",
        ),
        (
            shared.clone(),
            shared + "INSERT INTO p SELECT MAX(v) AS m FROM v",
            "rebuild v.group-changes, rebuild p.group-changes, rebuild o, rebuild p",
        ),
        (sums("s"), sums("s WHERE n > 1"), "start empty o.group!, keep o!"),
        (sums("s"), sums("s") + "INSERT INTO p SELECT at FROM s", "start empty p"),
        (
            sums("s") + "INSERT INTO p SELECT at FROM s",
            "INSERT INTO p SELECT at, n FROM s".into(),
            "drop o.group!, drop o",
        ),
        (sums("s"), format!("SET state_ttl = '1 day'; {}", sums("s")), ""),
        (sums("s"), sums("s").replace("SUM(n)", "SUM(n) + 1"), "keep o!"),
        // The new aggregate would get retractions of totals that it never saw.
        (
            totals.into(),
            format!("{totals} INSERT INTO p SELECT MAX(v) AS m FROM v"),
            "start empty v.group!, start empty p.group-changes, keep o!, start empty p",
        ),
        (
            windows(""),
            windows("INSERT INTO p SELECT b FROM j"),
            "rebuild fixed, rebuild j.join, start empty p",
        ),
        (windows("INSERT INTO p SELECT b FROM j"), windows(""), "drop p"),
    ];
    let found: Vec<String> = cases.iter().map(|(old, new, _)| changes(old, new)).collect();
    let expected: Vec<&str> = cases.iter().map(|(_, _, expected)| *expected).collect();
    assert_eq!(found, expected, "{found:#?}");
}

#[test]
fn only_a_table_whose_input_is_complete_is_reloaded_without_consent() {
    let plan = sql::plan(&format!(
        "{SOURCES} INSERT INTO o SELECT n, a FROM t JOIN fixed USING (k)"
    ))
    .unwrap();
    assert_eq!(update::check_reload(&plan, "fixed", false), Ok(()));
    let refusal = update::check_reload(&plan, "t", false).unwrap_err();
    assert!(refusal.ends_with("add --allow-state-loss"), "{refusal}");
    assert_eq!(update::check_reload(&plan, "t", true), Ok(()));
    let refusal = update::check_reload(&plan, "s", true).unwrap_err();
    assert_eq!(refusal, "the job has no TABLE `s`; it reads t, fixed");
}

#[cfg(feature = "postgres")]
#[test]
fn old_rows_are_deleted_only_from_the_target_that_has_them() {
    let server = "connector = 'postgres', host = 'db', database = 'd', user = 'u'";
    let plan = |sinks: &[(&str, &str, &str)]| {
        let sinks = sinks.iter().map(|(name, table, filter)| {
            format!("CREATE SINK {name} WITH ({server}, table = '{table}', key = 'id') AS SELECT id, n FROM t WHERE {filter};")
        });
        sql::plan(&format!("{SOURCES}{}", sinks.collect::<String>())).unwrap()
    };
    let old = plan(&[("x", "a", "n < 3"), ("y", "b", "n > 5")]);
    for (sinks, expected) in [
        ([("x", "c", "n < 2"), ("y", "b", "n > 5")], ""),
        ([("x", "b", "n < 3"), ("y", "a", "n > 5")], "x y"),
        ([("x", "c", "n < 3"), ("z", "a", "n < 2")], "z"),
    ] {
        let steps = update::compare(&old, &plan(&sinks)).steps.into_iter();
        let deleting: Vec<String> = steps
            .filter(|step| step.reason.contains("deletes"))
            .map(|step| step.name)
            .collect();
        assert_eq!(deleting.join(" "), expected, "{sinks:?}");
    }
}
