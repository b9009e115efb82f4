//! Tests of the SQL grammar and of name resolution: each form is either applied or refused.

#[cfg(feature = "kafka")]
mod keys;
mod refusals;

use std::fmt::Write;

use proffer_stream_engine::local::Local;
use proffer_stream_engine::sql::{self, PlanVersion};

use crate::sql_run::{run, start};

const TABLES: &str = "
CREATE VIEW a (x, k) AS VALUES (10, 1), (20, 2);
CREATE VIEW b (y, k) AS VALUES (200, 2), (300, 3);
CREATE VIEW c (z, k) AS VALUES (5, CAST(3 AS BIGINT)), (6, 4);
CREATE SOURCE s (n BIGINT, ts AS CAST(n * 1000 AS TIMESTAMP), k AS n % 2, WATERMARK FOR ts AS ts)
WITH (connector = 'generator', kind = 'sequence', rows = 6);
CREATE TABLE p (id BIGINT PRIMARY KEY, city VARCHAR)
WITH (connector = 'generator', kind = 'nexmark', table = 'person', rows = 3);
CREATE SINK o WITH (connector = 'blackhole');
";

/// Runs the queries as one job. Each case is a query and its sorted rows, which `; ` separates.
fn check(version: PlanVersion, cases: &[(impl AsRef<str>, &str)]) {
    let mut script = TABLES.to_owned();
    for (index, (query, _)) in cases.iter().enumerate() {
        let query = query.as_ref();
        let _ = writeln!(
            script,
            "CREATE SINK q{index} WITH (connector = 'blackhole') AS {query};"
        );
    }
    let sinks = run(&sql::pin(&script, version), 1);
    let found = |index: usize| sinks[&format!("q{index}")].join("; ");
    let wrong = cases.iter().enumerate().filter(|(index, case)| found(*index) != case.1);
    let wrong: Vec<_> = wrong.map(|(index, case)| (case.0.as_ref(), found(index))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn check_values(version: PlanVersion, cases: &[(&str, &str)]) {
    let queries = cases.iter().map(|(expr, value)| (format!("SELECT {expr}"), *value));
    check(version, &queries.collect::<Vec<_>>());
}

#[test]
fn using_and_natural_put_the_common_columns_first() {
    let cases = [
        ("SELECT * FROM a JOIN b USING (k)", "2 20 200"),
        ("SELECT * FROM a LEFT JOIN b USING (k)", "1 10 NULL; 2 20 200"),
        ("SELECT * FROM a NATURAL RIGHT JOIN b", "2 20 200; 3 NULL 300"),
        (
            "SELECT * FROM a FULL JOIN b USING (k)",
            "1 10 NULL; 2 20 200; 3 NULL 300",
        ),
        (
            "SELECT a.*, b.* FROM a RIGHT JOIN b USING (k)",
            "20 2 200 2; NULL NULL 300 3",
        ),
        (
            "SELECT k, a.k, b.k FROM a FULL JOIN b USING (k)",
            "1 1 NULL; 2 2 2; 3 NULL 3",
        ),
        (
            "SELECT * FROM a FULL JOIN b USING (k) NATURAL FULL JOIN c",
            "1 10 NULL NULL; 2 20 200 NULL; 3 NULL 300 5; 4 NULL NULL 6",
        ),
        (
            "SELECT * FROM a RIGHT JOIN (b LEFT JOIN c USING (k)) USING (k)",
            "2 20 200 NULL; 3 NULL 300 5",
        ),
        (
            "SELECT c.*, b.* FROM a JOIN (b LEFT JOIN c USING (k)) USING (k)",
            "NULL NULL 200 2",
        ),
        ("SELECT j.* FROM (a JOIN b USING (k)) AS j", "2 20 200"),
        ("SELECT v FROM (a JOIN b USING (k)) AS j (u, v, w)", "20"),
        ("SELECT * FROM a, b JOIN c USING (k)", "10 1 3 300 5; 20 2 3 300 5"),
        (
            "SELECT * FROM a, b CROSS JOIN UNNEST(ARRAY[7]) AS u (e) NATURAL JOIN c",
            "10 1 3 300 7 5; 20 2 3 300 7 5",
        ),
        // USING has the written order, and NATURAL that of the left side.
        ("SELECT * FROM a JOIN a AS d USING (k, x)", "1 10; 2 20"),
        ("SELECT * FROM a NATURAL JOIN (SELECT k, x FROM a) AS d", "10 1; 20 2"),
        (
            "SELECT * FROM (SELECT x FROM a) AS d NATURAL JOIN (SELECT 1 AS n) AS e",
            "10 1; 20 1",
        ),
        // A common column has the common type, and an outer join can pad it.
        (
            "SELECT k * 2000000000 FROM b LEFT JOIN c USING (k)",
            "4000000000; 6000000000",
        ),
        (
            "SELECT k FROM b LEFT JOIN c USING (k) RIGHT JOIN (SELECT 1 AS n) AS e ON n = y",
            "NULL",
        ),
        (
            "SELECT k FROM a FULL JOIN b USING (k) WHERE k > (SELECT MIN(k) FROM b)",
            "3",
        ),
        (
            "SELECT k FROM a FULL JOIN b USING (k) WHERE EXISTS (SELECT 1 FROM (SELECT z FROM c) AS e WHERE z = k * 2)",
            "3",
        ),
        (
            "SELECT m FROM a FULL JOIN b USING (k), LATERAL (SELECT k + 1 AS m) AS e",
            "2; 3; 4",
        ),
        ("SELECT k, COUNT(*) FROM a JOIN b USING (k) GROUP BY a.k", "2 1"),
    ];
    check(PlanVersion::CURRENT, &cases);
}

#[test]
fn operators_and_numbers_are_those_of_postgresql() {
    let cases = [
        (r#"'{"p": 5}' ->> 'p' || ' EUR'"#, "5 EUR"),
        ("'a' || 1 + 2 || 3 * 4", "a312"),
        ("'a' || 'b' LIKE 'a' || '%'", "true"),
        ("'a' LIKE 'b' = FALSE", "true"),
        ("FALSE = FALSE IN (FALSE, TRUE)", "false"),
        ("TRUE = 1 BETWEEN 0 AND 2", "true"),
        ("1 BETWEEN 0 AND 2 = TRUE", "true"),
        ("1 = 2 IS NULL, NOT 1 = 2 IS NULL", "false true"),
        ("NOT EXISTS (SELECT 1) IS NULL", "true"),
        ("TRUE OR FALSE AND FALSE, NOT FALSE AND FALSE", "true false"),
        ("2 - 3 - 4, 2 + 3 * 4 % 5, - 2 * 3, 8 / 4 / 2", "-5 4 -6 1"),
        ("1 + 1 ISNULL, NULL NOTNULL", "false false"),
        (
            "(NULL, NULL) IS NULL, ROW(1, NULL) IS NULL, (1, NULL) IS NOT NULL",
            "true false false",
        ),
        ("2 = ANY (ARRAY[1, NULL]), 1 = ANY (ARRAY[1, NULL])", "NULL true"),
        (
            "JSON_OBJECT('a' || 'b' VALUE 1), POSITION('a' || 'b' IN 'cab')",
            r#"{"ab":1} 2"#,
        ),
        ("2 * 1_000, 0x1F, 0X_ff, 0o17, 0b11", "2000 31 255 15 3"),
        (
            "1_0.2_5 = 10.25, 1_0e0_1 = 100, .5 = 5e-1, 5. = 5",
            "true true true true",
        ),
        ("VARCHAR(2) 'abc', TIMESTAMP(0) '1970-01-01 00:00:01.5'", "ab 1000"),
        ("CAST('1970-01-01 00:00:01.5' AS TIMESTAMP_LTZ(0))", "1000"),
    ];
    check_values(PlanVersion::CURRENT, &cases);
}

#[test]
fn planner_version_2_keeps_its_columns_and_values() {
    let cases = [
        ("SELECT * FROM a RIGHT JOIN b USING (k)", "20 200 2; NULL 300 3"),
        ("SELECT b.* FROM a JOIN b USING (k)", "200"),
        ("SELECT * FROM a NATURAL FULL JOIN b", "10 1 NULL; 20 2 200; NULL 3 300"),
        (r#"SELECT '{"p": 5}' ->> 'p' || ' EUR'"#, "NULL"),
        ("SELECT FALSE = FALSE IN (FALSE, TRUE), 2 * 1_000, 3_", "true 2 3"),
    ];
    check(PlanVersion::V2, &cases);
}

#[test]
fn a_local_job_finds_the_planner_version_of_its_state() {
    let (store, mut local) = (tempfile::tempdir().unwrap(), Local::new("sql", 1));
    local.store = Some(store.path().to_owned());
    assert_eq!(local.planner_version().unwrap(), None);
    let script = format!("{TABLES} INSERT INTO o SELECT 1L AS one FROM s");
    start(&sql::pin(&script, PlanVersion::V2), 1, Some(store.path())).end();
    assert!(sql::plan(&script).is_err());
    let (plan, version) = sql::with_version(local.planner_version().unwrap(), || sql::plan(&script)).unwrap();
    assert_eq!((plan.is_ok(), version), (true, PlanVersion::V2));
}

#[test]
fn queries_without_names_order_or_parentheses_are_accepted() {
    let cases = [
        ("SELECT a.k, b.k FROM a JOIN b ON x * 15 = y", "2 3"),
        (
            "SELECT * FROM (SELECT * FROM a JOIN b ON x * 15 = y) AS j",
            "20 2 300 3",
        ),
        (
            "SELECT DISTINCT k, k FROM a UNION SELECT k, y FROM b",
            "1 1; 2 2; 2 200; 3 300",
        ),
        ("SELECT SUM(x) FROM a LIMIT 100", "30"),
        (
            "SELECT * FROM (SELECT SUM(x) FROM a) AS d, (SELECT MAX(y) FROM b) AS e FETCH FIRST ROW ONLY",
            "30 300",
        ),
        ("SELECT k FROM a UNION ALL SELECT COUNT(*) FROM s LIMIT 3", "1; 2; 6"),
        ("SELECT v FROM (VALUES 1, GREATEST(2, 0), (3)) AS t (v)", "1; 2; 3"),
        ("VALUES 'a', 'b' UNION VALUES 'b'", "a; b"),
        ("SELECT values FROM (SELECT 1 AS values) AS t", "1"),
    ];
    check(PlanVersion::CURRENT, &cases);
}

#[test]
fn a_sink_gets_distinct_column_names() {
    let plan = sql::plan(&format!("{TABLES} INSERT INTO o SELECT k, k, x AS k_2, k FROM a")).unwrap();
    let fields = plan.nodes.last().unwrap().schema.fields().iter();
    let names: Vec<_> = fields.map(|field| field.name().as_str()).collect();
    assert_eq!(names, ["k", "k_3", "k_2", "k_4"]);
}

#[test]
fn sessions_take_partition_by() {
    let sessions = |table: &str, keys: &str| {
        format!(
            "SELECT COUNT(*), window_start FROM TABLE(SESSION({table}, DESCRIPTOR(ts), INTERVAL '2' SECOND)) \
             GROUP BY window_start, window_end, {keys}"
        )
    };
    let cases = [
        (sessions("TABLE s PARTITION BY k", "k"), "3 0; 3 1000"),
        (
            sessions("TABLE s PARTITION BY (k, n / 4)", "n / 4, k"),
            "1 4000; 1 5000; 2 0; 2 1000",
        ),
        (
            sessions("(SELECT * FROM s WHERE n <> 2) PARTITION BY (k)", "k"),
            "1 0; 1 4000; 3 1000",
        ),
    ];
    check(PlanVersion::CURRENT, &cases);
}

#[test]
fn a_window_takes_either_time_of_an_interval_join() {
    let join = "FROM s AS l JOIN s AS r ON l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '2' SECOND AND l.ts";
    let pairs = format!("(SELECT l.ts AS one, r.ts AS other {join} WHERE l.n + r.n > 0)");
    let windows = |function: &str, time: &str, sizes: &str| {
        format!(
            "SELECT window_end, COUNT(*) FROM {function}({pairs}, {time}, {sizes}) GROUP BY window_start, window_end"
        )
    };
    let (step, size) = ("INTERVAL '2' SECOND", "INTERVAL '4' SECOND");
    let cases = [
        (windows("TUMBLE", "one", size), "4000 5; 8000 4"),
        (windows("TUMBLE", "other", size), "4000 7; 8000 2"),
        (
            windows("CUMULATE", "other", &format!("{step}, {size}")),
            "2000 3; 4000 7; 6000 2; 8000 2",
        ),
        (format!("SELECT COUNT(*) {join} GROUP BY TUMBLE(r.ts, {size})"), "2; 8"),
    ];
    check(PlanVersion::CURRENT, &cases);
    // The watermark must lag by as much as the window's time can.
    let delay = |query: &str| {
        let plan = sql::plan(&format!("{TABLES} INSERT INTO o {query}")).unwrap();
        plan.nodes.iter().map(|node| node.watermark_delay_ms()).max()
    };
    assert_eq!([delay(&cases[0].0), delay(&cases[1].0)], [Some(0), Some(2_000)]);
}
