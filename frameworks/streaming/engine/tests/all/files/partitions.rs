//! Tests of partition directories, against pandas, pyarrow, DuckDB and Spark.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;

use crate::peek::query;
use crate::sql_run::{rows, start};

const COLUMNS: &str = "day DATE, n BIGINT, land VARCHAR";
const LANDS: [&str; 4] = ["AT", "Zürich 10:30", "../a=b%2F+&", "NULL"];
const FOREIGN_COLUMNS: &str = "n VARCHAR, land VARCHAR, day DATE, at TIMESTAMP, ok BOOLEAN";

fn put(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// A script that writes one row for each of `lands`, which are SQL expressions.
fn writer(path: &Path, options: &str, lands: &[String]) -> String {
    let cases: String = (0..)
        .zip(lands)
        .map(|(n, land)| format!(" WHEN {n} THEN {land}"))
        .collect();
    format!(
        "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = {});
         CREATE SINK o WITH (connector = 'files', path = '{}', partition_by = 'day, land', {options})
         AS SELECT DATE '2026-03-01' AS day, n, CASE n{cases} END AS land FROM s",
        lands.len(),
        path.display()
    )
}

fn run(plan: Result<proffer_stream_engine::plan::Plan, sql::SqlError>, job: &str) {
    let plan = plan.unwrap_or_else(|error| panic!("{error}"));
    Local::new(job, 1)
        .run(move || plan.graph().unwrap(), &Handle::default())
        .unwrap();
}

/// [`LANDS`] and `more` as SQL expressions.
fn lands(more: &[&str]) -> Vec<String> {
    let quoted = LANDS.iter().map(|land| format!("'{land}'"));
    quoted.chain(more.iter().map(|land| (*land).to_owned())).collect()
}

fn expected(more: &[&str]) -> Vec<String> {
    let lands = LANDS.iter().chain(more).zip(0..);
    lands.map(|(land, n)| format!("{n} 2026-03-01 {land}")).collect()
}

fn reader(path: &Path, columns: &str, options: &str, select: &str) -> String {
    format!(
        "CREATE SOURCE t ({columns}) WITH (connector = 'files', path = '{}/**/*', bounded = TRUE, {options});
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT {select} FROM t",
        path.display()
    )
}

fn output(command: &mut Command, script: &str, arguments: &[&str]) -> Vec<u8> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/all/files")
        .join(script);
    let output = command.arg(script).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn python(action: &str, directory: &Path) -> Option<Vec<u8>> {
    let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
        proffer_skip::skip!("PROFFER_PYTHON names no Python with pandas, pyarrow and DuckDB");
        return None;
    };
    Some(output(
        &mut Command::new(python),
        "partitions.py",
        &[action, directory.to_str().unwrap()],
    ))
}

/// Checks a data set that one of the Python scripts wrote.
fn check_foreign(path: &Path, options: &str) {
    let select = "n, COALESCE(land, 'none'), day, at, ok";
    let expected = [
        "1 Zürich 10:30/a=b%2F+ 2026-03-01 1500 true",
        "2 none NULL NULL NULL",
        "3 NULL 2026-03-02 0 false",
    ];
    assert_eq!(
        rows(&reader(path, FOREIGN_COLUMNS, options, select), 1),
        expected,
        "{}",
        path.display()
    );
}

#[test]
#[ignore = "run by .ci/run engine"]
fn pandas_pyarrow_and_duckdb_read_partitioned_parquet() {
    let directory = tempfile::tempdir().unwrap();
    for (name, more) in [("values", &[][..]), ("nulls", &["NULL", "''"])] {
        let script = writer(&directory.path().join(name), "format = 'parquet'", &lands(more));
        run(sql::plan(&script), "job");
    }
    let Some(output) = python("read", directory.path()) else {
        return;
    };
    let results: BTreeMap<String, BTreeMap<String, Vec<String>>> = serde_json::from_slice(&output).unwrap();
    for program in ["pandas", "pyarrow", "duckdb"] {
        assert_eq!(results["values"][program], expected(&[]), "{program}");
        assert_eq!(results["nulls"][program], expected(&["NULL", "NULL"]), "{program}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_partition_columns_of_pyarrow_and_duckdb_are_read() {
    let directory = tempfile::tempdir().unwrap();
    if python("write", directory.path()).is_none() {
        return;
    }
    for program in ["pyarrow", "duckdb"] {
        for (kind, options) in [
            ("parquet", "format = 'parquet'"),
            ("csv", "format = 'csv', header = TRUE"),
        ] {
            check_foreign(&directory.path().join(format!("{program}.{kind}")), options);
        }
    }
}

#[test]
#[ignore = "run by .ci/run long"]
fn spark_reads_and_writes_partitions() {
    let Some((home, python)) = std::env::var_os("SPARK_HOME").zip(std::env::var_os("PROFFER_PYTHON")) else {
        return proffer_skip::skip!("SPARK_HOME or PROFFER_PYTHON is not set");
    };
    let directory = tempfile::tempdir().unwrap();
    let script = writer(
        &directory.path().join("nulls"),
        "format = 'parquet'",
        &lands(&["NULL", "''"]),
    );
    run(sql::plan(&script), "job");
    let mut spark = Command::new(Path::new(&home).join("bin/spark-submit"));
    spark.envs([("SPARK_LOCAL_IP", "127.0.0.1"), ("LC_ALL", "C.UTF-8")]);
    spark.env("PYSPARK_PYTHON", python).current_dir(&directory);
    let output = output(&mut spark, "partitions_spark.py", &[directory.path().to_str().unwrap()]);
    let line = output
        .split(|byte| *byte == b'\n')
        .find(|line| line.starts_with(b"[\""));
    assert_eq!(
        serde_json::from_slice::<Vec<String>>(line.unwrap()).unwrap(),
        expected(&["NULL", "NULL"])
    );
    for (kind, format) in [
        ("parquet", "parquet"),
        ("json", "json"),
        ("csv", "csv"),
        ("text", "raw"),
    ] {
        let path = directory.path().join(format!("spark.{kind}"));
        let columns = "land=*/day=*/at=*/ok=*";
        check_foreign(
            &if format == "raw" { path.join(columns) } else { path },
            &format!("format = '{format}'"),
        );
    }
}

#[test]
fn every_format_reads_back_exact_values_from_a_directory_with_both_layouts() {
    let long = "x".repeat(300);
    let lands = lands(&["NULL", "''", &format!("'{long}'")]);
    let expected = expected(&["none", "", &long]);
    let twice: Vec<_> = expected.iter().flat_map(|row| [row.clone(), row.clone()]).collect();
    for format in ["parquet", "json", "csv", "avro", "protobuf"] {
        let directory = tempfile::tempdir().unwrap();
        let (path, schema) = (directory.path().join("out"), directory.path().join("row.proto"));
        let mut options = format!("format = '{format}'");
        if format == "protobuf" {
            put(
                &schema,
                "syntax = 'proto3'; message Row { string day = 1; int64 n = 2; optional string land = 3; }",
            );
            options += &format!(", schema = '{}'", schema.display());
        }
        let script = writer(&path, &options, &lands);
        run(sql::plan_accepted(&sql::pin(&script, sql::PlanVersion::V2)), "stored");
        let day = path.join("day=2026-03-01");
        assert!(day.join("land=Z%C3%BCrich 10:30").exists() && !day.join("land=__HIVE_DEFAULT_PARTITION__").exists());
        run(sql::plan(&script), "new");
        assert!(day.join("land=Zürich 10%3A30").exists() && day.join("land=__HIVE_DEFAULT_PARTITION__").exists());
        let script = reader(&path, COLUMNS, &options, "n, day, COALESCE(land, 'none')");
        assert_eq!(rows(&script, 1), twice, "{format}");
    }
}

#[test]
fn parquet_keeps_its_partition_columns_in_the_legacy_layout_only() {
    let in_file = |prefix: &str, options: &str| {
        let directory = tempfile::tempdir().unwrap();
        let script = writer(directory.path(), &format!("format = 'parquet'{options}"), &lands(&[]));
        run(sql::plan(&format!("{prefix}{script}")), "job");
        let mut files = fs::read_dir(directory.path().join("day=2026-03-01/land=AT")).unwrap();
        let (statement, _) = query(&files.next().unwrap().unwrap().path(), "n, day, land");
        !statement.contains("from the directory")
    };
    let stored = "SET planner_version = 2;";
    assert!(in_file(stored, "") && in_file("", ", partition_layout = 'legacy'"));
    assert!(!in_file("", "") && !in_file(stored, ", partition_layout = 'hive'"));
}

#[test]
fn parquet_rejects_partition_columns_that_readers_could_not_restore() {
    let plan = |key: &str, columns: &str| {
        sql::plan(&format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
             CREATE SINK o WITH (connector = 'files', path = '/out', format = 'parquet', partition_by = '{key}')
             AS SELECT {columns} FROM s"
        ))
    };
    for (key, columns, hint) in [
        ("n", "n", "fewer columns"),
        ("_k", "n, n AS _k", "rename _k with AS"),
        ("k", "n, ARRAY[n] AS k", "convert k to VARCHAR"),
    ] {
        let error = plan(key, columns).unwrap_err().to_string();
        assert!(error.contains(hint), "{error}");
    }
    plan("k", "n, CAST(n AS VARCHAR) AS k").unwrap();
}

#[test]
fn binary_files_that_lack_a_column_get_it_from_their_directory() {
    let directory = tempfile::tempdir().unwrap();
    let schema = directory.path().join("row.proto");
    put(&schema, "syntax = 'proto3'; message Row { int64 n = 1; }");
    let protobuf = format!("format = 'protobuf', schema = '{}'", schema.display());
    for (index, options) in ["format = 'parquet'", "format = 'avro'", &protobuf]
        .into_iter()
        .enumerate()
    {
        let path = directory.path().join(index.to_string());
        for partition in ["Shop=7", "Shop=seven", "Shop=__HIVE_DEFAULT_PARTITION__"] {
            let script = format!(
                "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 2);
                 CREATE SINK o WITH (connector = 'files', path = '{}', {options}) AS SELECT n FROM s",
                path.join(partition).display()
            );
            run(sql::plan(&script), "job");
        }
        let running = start(&reader(&path, "n BIGINT, shop INT NOT NULL", options, "*"), 1, None);
        let handle = running.handle.clone();
        assert_eq!(running.end()["o"], ["0 7", "1 7"], "{options}");
        let mut reasons: Vec<_> = handle
            .dropped_rows()
            .into_iter()
            .map(|dropped| dropped.reason)
            .collect();
        reasons.sort();
        reasons.dedup();
        assert_eq!(
            reasons,
            ["shop: no value, but the column is NOT NULL", "shop: not a value of INT"]
        );
        let only_partition_column = reader(&path.join("Shop=*"), "shop VARCHAR", options, "shop");
        assert_eq!(rows(&only_partition_column, 1).len(), 6);
    }
}

#[test]
fn text_files_get_missing_columns_from_their_directory_and_unfinished_ones_are_skipped() {
    let directory = tempfile::tempdir().unwrap();
    for (format, content, columns, expected) in [
        (
            "json",
            "{\"n\":1}\n{\"n\":2,\"k\":null}\n{\"n\":3,\"k\":\"own\"}",
            "k VARCHAR, n INT",
            &["1 a/b", "2 NULL", "3 own"][..],
        ),
        ("csv", "1\nown,2", "k VARCHAR, n INT", &["1 a/b", "2 own"]),
        ("raw", "1", "n VARCHAR, k VARCHAR", &["1 a/b"]),
    ] {
        let path = directory.path().join(format).join("k=outer");
        for name in [
            "k=a%2Fb/part-0",
            "_temporary/0/k=a/part-0",
            "k=a/part-1._COPYING_",
            "_SUCCESS",
        ] {
            put(&path.join(name), content);
        }
        assert_eq!(
            rows(&reader(&path, columns, &format!("format = '{format}'"), "n, k"), 1),
            expected
        );
    }
    let path = directory.path().join("day=2026-03-01/hour=7/zip=01067/a.csv");
    put(&path, "name,n\nAnna,1\nBen,2\n");
    let (statement, rows) = query(&path, "*");
    assert!(
        ["day DATE", "hour BIGINT", "zip VARCHAR"]
            .iter()
            .all(|column| statement.contains(column)),
        "{statement}"
    );
    assert_eq!(rows[0], "Anna 1 2026-03-01 7 01067");
}
