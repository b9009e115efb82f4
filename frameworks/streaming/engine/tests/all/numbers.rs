//! Exact numbers in SQL: common types, arithmetic, rounding, and the counting of overflows.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Float64Array, RecordBatch};
use proffer_stream_engine::batch::DataType;
use proffer_stream_engine::dataflow::DroppedRows;
use proffer_stream_engine::expr::{Expr, Value};
use proffer_stream_engine::key::mix;
use proffer_stream_engine::sql;

use crate::sql_run::start;

const COLUMNS: &str = "fine DECIMAL(38, 18), coarse DECIMAL(38, 2), huge DECIMAL(38, 0), tiny DECIMAL(38, 30),
    money DECIMAL(20, 8), n INT, big BIGINT, x DOUBLE, ok BOOLEAN, digits VARCHAR";
const ROW: &str = "1.000000000000000001,1.00,90000000000000000000000000000000000000,0.000000123,\
    1.00000014,5,9223372036854775807,19.99,true,3000000000\n";

fn script(path: &str, query: &str) -> String {
    format!(
        "CREATE SOURCE t ({COLUMNS}) WITH (connector = 'files', format = 'csv', path = '{path}', bounded = TRUE);
         CREATE SINK o WITH (connector = 'print') AS {query};"
    )
}

/// Runs a query over a source `t` with two equal rows. Returns its first row, and its overflows.
fn run(settings: &str, query: &str) -> (String, Vec<DroppedRows>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("t.csv");
    std::fs::write(&path, ROW.repeat(2)).unwrap();
    let job = start(&(settings.to_owned() + &script(path.to_str().unwrap(), query)), 1, None);
    let handle = job.handle.clone();
    let row = job.end()["o"].first().cloned().unwrap_or_default();
    let overflows = handle.dropped_rows();
    assert!(overflows.iter().all(|rows| rows.reason == DroppedRows::OVERFLOW));
    let rejected: u64 = handle.metrics().iter().map(|(_, metrics)| metrics.rejected).sum();
    assert_eq!(rejected, overflows.iter().map(|rows| rows.rows).sum::<u64>());
    (row, overflows)
}

/// Checks expressions that must not overflow. Each case is `expression => result`.
fn check(settings: &str, cases: &[&str]) {
    let cases: Vec<_> = cases.iter().map(|case| case.split_once(" => ").unwrap()).collect();
    let columns = (0..)
        .zip(&cases)
        .map(|(index, (expr, _))| format!("{expr} AS c{index}"));
    let (row, overflows) = run(
        settings,
        &format!("SELECT {} FROM t", Vec::from_iter(columns).join(", ")),
    );
    let found = cases
        .iter()
        .zip(row.split(' '))
        .map(|((expr, _), found)| (*expr, found));
    let wrong: Vec<_> = found.filter(|found| !cases.contains(found)).collect();
    assert_eq!(
        (wrong, row.split(' ').count(), overflows),
        (vec![], cases.len(), vec![])
    );
}

#[test]
fn comparisons_are_exact_without_a_common_type() {
    check(
        "",
        &[
            "fine > coarse => true",
            "fine = coarse => false",
            "huge > fine => true",
            "-huge < tiny => true",
            "huge <> 0.5 => true",
            "big > tiny => true",
            "huge IS DISTINCT FROM fine => true",
            "coarse BETWEEN fine AND huge => false",
            "fine IN (1, 90000000000000000000000000000000000000) => false",
            "huge IN (0.5, 90000000000000000000000000000000000000) => true",
            "huge IN (0.5, 80000000000000000000000000000000000000) => false",
            "huge NOT IN (0.5, 1.5) => true",
            "CASE fine WHEN coarse THEN 1 ELSE 2 END => 2",
            "NULLIF(fine, coarse) => 1.000000000000000001",
            "NULLIF(huge, fine) = huge => true",
        ],
    );
}

#[test]
fn a_common_type_keeps_all_places() {
    check(
        "",
        &[
            "COALESCE(fine, huge) => 1.000000000000000001",
            "GREATEST(coarse, fine) => 1.000000000000000001",
            "LEAST(huge, fine) => 1.000000000000000001",
            "CASE WHEN ok THEN fine ELSE huge END => 1.000000000000000001",
            "ARRAY[coarse, fine][2] => 1.000000000000000001",
            "COALESCE(tiny, big) => 0.000000123000000000000000000000",
        ],
    );
    for (query, expected) in [
        (
            "SELECT fine AS v FROM t UNION ALL SELECT coarse + 1 FROM t",
            "1.000000000000000001",
        ),
        (
            "SELECT * FROM (VALUES (0.000000000000000001), (CAST(2 AS DECIMAL(38, 0))))",
            "0.000000000000000001",
        ),
        ("SELECT COUNT(*) FROM t a JOIN t b ON a.fine = b.coarse", "0"),
        (
            "SELECT COUNT(*) FROM t a JOIN t b ON a.fine - 0.000000000000000001 = b.coarse",
            "4",
        ),
        ("SELECT COUNT(*) FROM t WHERE huge NOT IN (SELECT fine FROM t)", "2"),
        (
            "SELECT SUM(money) - SUM(money - 0.00000002), COALESCE(SUM(coarse), 0.000) FROM t",
            "0.00000004 2.000",
        ),
    ] {
        assert_eq!(run("", query), (expected.to_owned(), vec![]), "{query}");
    }
}

#[test]
fn arithmetic_keeps_the_places_of_its_operands() {
    check(
        "",
        &[
            "fine - coarse => 0.000000000000000001",
            "fine + n => 6.000000000000000001",
            "fine % coarse => 0.000000000000000001",
            "fine * 0.5 => 0.5000000000000000005",
            "fine * fine => 1.000000000000000002",
            "fine * 2000000000 * (fine * 2000000000) => 4000000000000000008.000000000000000004",
            "tiny * (coarse + 1) => 0.000000246000000000000000000000",
            "money * money => 1.0000002800000196",
            "fine / coarse => 1.000000000000000001",
            "-2 * coarse / 3 => -0.666667",
            "tiny / -tiny => -1.000000000000000000000000000000",
            "coarse / (n - 5) => NULL",
        ],
    );
}

#[test]
fn rounding_works_on_decimal_digits() {
    check(
        "",
        &[
            "TRUNCATE(x, 2) => 19.99",
            "TRUNCATE(-x, 1) => -19.9",
            "ROUND(x, -1) => 20.0",
            "ROUND(2.675e0, 2) => 2.68",
            "ROUND(1.25e-50, 51) => 1.3e-50",
            "ROUND(1e300, 2) => 1e300",
            "CAST(x AS DECIMAL(38, 18)) => 19.990000000000000000",
            "CAST(1.005e0 AS DECIMAL(5, 2)) => 1.01",
            "ROUND(1.2345, 2) => 1.23",
            "ROUND(9.995, 2) => 10.00",
            "ROUND(95.5, -2) => 100",
            "TRUNCATE(money, 7) => 1.0000001",
            "TRUNCATE(0.99) => 0",
            "FLOOR(-fine) => -2",
            "CEIL(fine) => 2",
            "LOG(10, 1000) => 3.0",
            "LOG(n, 125) => 3.0",
            "LOG(10, 0.001) => -3.0",
            "LOG(1, n) => NULL",
        ],
    );
}

#[test]
fn a_double_rounds_like_the_decimal_with_its_digits() {
    // Up to 15 digits identify a DOUBLE. Short numbers and those that end in 5 are at the boundaries.
    let text = |seed: u64| {
        let digits = mix(seed) % 10_u64.pow(1 + seed as u32 % 14) * 10 + [0, 5, 9][seed as usize % 3];
        format!("{}{digits}e-{}", ["", "-"][seed as usize % 2], mix(!seed) % 9)
    };
    let doubles = Float64Array::from_iter_values((1..2_000).map(|seed| text(seed).parse().unwrap()));
    let texts = arrow_array::StringArray::from_iter_values((1..2_000).map(text));
    let decimals = arrow_cast::cast(&texts, &DataType::Decimal128(30, 10)).unwrap();
    let batch = RecordBatch::try_from_iter([("x", Arc::new(doubles) as ArrayRef), ("d", decimals)]).unwrap();
    for (name, places) in ["ROUND", "TRUNCATE"]
        .into_iter()
        .flat_map(|name| (-3..8).map(move |places| (name, places)))
    {
        let [found, expected] = [0, 1].map(|column| {
            let arguments = vec![Expr::column(&batch.schema(), column), Expr::literal(Value::Int(places))];
            let rounded = Expr::call(name, arguments).unwrap().cast(&DataType::Float64).unwrap();
            rounded
                .try_evaluate(&batch)
                .unwrap()
                .as_primitive::<Float64Type>()
                .values()
                .to_vec()
        });
        let wrong = (1..)
            .zip(found.iter().zip(&expected))
            .find(|(_, (found, expected))| found != expected);
        assert_eq!(
            wrong.map(|(seed, results)| (text(seed), results)),
            None,
            "{name} to {places} places"
        );
    }
}

#[test]
fn each_overflow_is_counted() {
    let expressions = [
        "n * 2147483647",
        "big + 1",
        "ABS(-big - 1)",
        "(-big - 1) / -1",
        "huge + huge",
        "huge - fine",
        "huge * n",
        "huge / tiny",
        "ROUND(huge + 9000000000000000000000000000000000000, -37)",
        "EXP(big)",
        "CAST(big AS INT)",
        "CAST(n * 100 AS TINYINT)",
        "CAST(x AS DECIMAL(3, 2))",
        "CAST(huge AS BIGINT)",
        "CAST(digits AS INT)",
        "CAST(3000000000 AS INT)",
        "COALESCE(huge, 0.5)",
        "GREATEST(huge, fine)",
        "CASE WHEN ok THEN 90000000000000000000000000000000000000 ELSE 0.5 END",
        "ARRAY_SUM(ARRAY[huge, huge, huge, huge])",
    ];
    let columns = (0..)
        .zip(expressions)
        .map(|(index, expr)| format!("{expr} AS c{index}"));
    let (row, overflows) = run("", &format!("SELECT {} FROM t", Vec::from_iter(columns).join(", ")));
    assert_eq!(row, ["NULL"; 20].join(" "));
    assert_eq!((overflows.len(), overflows[0].rows), (1, 2 * 20));
    assert_eq!(overflows[0].first, r#"n * 2147483647 of type INT, for {"n":5}"#);
    for (query, expected, count) in [
        ("SELECT SUM(big), SUM(huge) FROM t", "NULL NULL", 2),
        ("SELECT CAST(ARRAY[n, big] AS ARRAY<INT>)[2] FROM t", "NULL", 2),
        ("SELECT COUNT(*) FROM t WHERE big + n > 0", "0", 2),
        (
            "SELECT COUNT(*) FROM t a JOIN t b ON a.n = b.n AND a.big + b.n > 0",
            "0",
            4,
        ),
    ] {
        let (row, overflows) = run("", query);
        assert_eq!(
            (&*row, overflows.iter().map(|rows| rows.rows).sum::<u64>()),
            (expected, count),
            "{query}"
        );
    }
}

#[test]
fn results_that_are_not_needed_or_null_by_definition_are_not_counted() {
    check(
        "",
        &[
            "CASE WHEN big < 100 THEN big * big END => NULL",
            "CASE WHEN ok THEN 0 WHEN big + 1 > 0 THEN 1 ELSE big + 1 END => 0",
            "COALESCE(n, big + 1) => 5",
            "(big < 100 AND big + 1 > 0) => false",
            "(ok OR big + 1 > 0) => true",
            "TRY_CAST(big AS INT) => NULL",
            "TRY_CAST(n * 100 AS TINYINT) => NULL",
            "TRY_CAST(x AS DECIMAL(4, 2)) => 19.99",
            "CAST(-128 AS TINYINT) => -128",
            "CAST(digits || 'x' AS INT) => NULL",
            "n / (n - 5) => NULL",
            "NULLIF(n, 5) + big => NULL",
        ],
    );
}

#[test]
fn a_string_literal_takes_the_type_of_the_other_side() {
    check(
        "",
        &[
            "n = '5' => true",
            "' 5 ' < big => true",
            "n IN ('4', 5) => true",
            "n BETWEEN '1' AND '10' => true",
            "coarse = '1.001' => false",
            "coarse > '-1.5' => true",
            "x = '1.999e1' => true",
            "ok = 'true' => true",
            "n + '2' => 7",
            "COALESCE(NULLIF(n, '5'), '0') => 0",
            "CASE WHEN ok THEN '1' ELSE n END => 1",
        ],
    );
    for (expr, message) in [
        ("n = 'five'", "'five' is not a valid INT"),
        ("n = '5.5'", "'5.5' is not a valid INT"),
        ("n = '3000000000'", "'3000000000' is not a valid INT"),
        ("coarse IN (1, '.-5')", "'.-5' is not a valid DECIMAL"),
        ("n = digits", "cannot compare INT with VARCHAR"),
    ] {
        let error = sql::plan(&script("/in", &format!("SELECT {expr} AS v FROM t"))).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[cfg(feature = "kafka")]
#[test]
fn a_key_is_not_rounded_implicitly() {
    let plan = |key: &str| {
        sql::plan(&format!(
            "CREATE SOURCE t (id DECIMAL(10, 3)) WITH (connector = 'files', path = '/in');
             CREATE SINK o (id {key}) WITH (connector = 'kafka', brokers = 'kafka:9092', topic = 'o', key = 'id');
             INSERT INTO o SELECT id FROM t;"
        ))
    };
    let error = plan("DECIMAL(10, 2)").unwrap_err().to_string();
    assert!(error.contains("declare the column as DECIMAL(10, 3)"), "{error}");
    plan("DECIMAL(10, 3)").unwrap();
}

#[test]
fn stored_jobs_keep_their_types_and_values() {
    check(
        "SET planner_version = 2;",
        &[
            "GREATEST(coarse, fine) => 1.0",
            "fine - coarse => 0.000000",
            "fine / coarse => 1.0000000000000000",
            "ROUND(1.2345, 2) => 1.2300",
            "TRUNCATE(x, 2) => 19.98",
        ],
    );
}

#[test]
fn a_sum_that_leaves_128_bits_and_returns_is_exact() {
    let values = "(SELECT huge * sign AS x, i FROM (SELECT DISTINCT huge FROM t) AS h,
        (VALUES (1, 1), (1, 2), (1, 3), (-1, 4), (-1, 5)) AS v (sign, i)) AS u";
    let exact = "90000000000000000000000000000000000000";
    assert_eq!(run("", &format!("SELECT SUM(x) FROM {values}")).0, exact);
    let running = format!("SELECT SUM(x) OVER (ORDER BY i) AS total FROM {values} QUALIFY total IS NOT NULL AND i > 1");
    assert_eq!(run("", &running).0, exact);
}

#[test]
fn a_number_out_of_range_in_nested_json_is_counted() {
    for (cast, count) in [("CAST", 2), ("TRY_CAST", 0)] {
        let (_, overflows) = run(
            "",
            &format!("SELECT {cast}('[1, ' || digits || ']' AS ARRAY<INT>) AS a FROM t"),
        );
        assert_eq!(overflows.iter().map(|rows| rows.rows).sum::<u64>(), count, "{cast}");
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("t.json");
    let lines = [
        r#"{"a":[1,9000000000]}"#,
        r#"{"r":{"x":123.4}}"#,
        r#"{"a":[2,"b"],"r":{"x":1.5}}"#,
    ];
    std::fs::write(&path, lines.join("\n")).unwrap();
    let script = format!(
        "CREATE SOURCE t (a ARRAY<INT>, r ROW<x DECIMAL(4, 2)>) WITH (connector = 'files', path = '{}', bounded = TRUE);
         CREATE SINK o WITH (connector = 'print') AS SELECT a[1] AS first, r.x FROM t;",
        path.display()
    );
    let job = start(&script, 1, None);
    let handle = job.handle.clone();
    assert_eq!(job.end()["o"], ["2 1.50"]);
    assert_eq!(handle.dropped_rows().iter().map(|rows| rows.rows).sum::<u64>(), 2);
}
