//! TIMESTAMP(6) in functions, operators, state and formats.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_stream_engine::typed::{Collected, Destination, Job, Record, Timestamp};

use crate::memory::Memory;
use crate::sql_run::{graph, rows, run};

/// Rows of `k`, `v` and `ts` in microseconds. Three share a millisecond, and arrive out of order.
const BEFORE_RESTORE: [(&str, i64, i64); 3] = [("a", 1, 1_000_700), ("a", 2, 1_000_100), ("b", 3, -1)];
const AFTER_RESTORE: [(&str, i64, i64); 2] = [("a", 4, 1_000_400), ("a", 5, 2_000_200)];

fn write_events(path: &Path, events: &[(&str, i64, i64)]) {
    let line = |(k, v, ts): &(&str, i64, i64)| format!("{{\"k\":\"{k}\",\"v\":{v},\"ts\":{ts}}}\n");
    fs::write(path, events.iter().map(line).collect::<String>()).unwrap();
}

fn sinks(queries: impl Iterator<Item = String>) -> String {
    let sink = |(index, query)| format!("CREATE SINK o{index} WITH (connector = 'blackhole') AS {query};\n");
    queries.enumerate().map(sink).collect()
}

/// Applies the retractions of a changelog, whose rows end with their operation.
fn consolidated(changes: Vec<String>) -> Vec<String> {
    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    for change in changes {
        let (row, operation) = change.rsplit_once(' ').unwrap();
        *counts.entry(row.to_owned()).or_default() += operation.parse::<i64>().unwrap().signum();
    }
    let rows = counts.into_iter();
    rows.flat_map(|(row, count)| vec![row; count.try_into().unwrap()])
        .collect()
}

/// Runs queries over the events, with a restore and a rescale in between. Only the first run gets `first_settings`.
fn check_with_restore(first_settings: &str, cases: &[(&str, &str)]) {
    let (input, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let with = format!(
        "WITH (connector = 'files', path = '{}/*.json', timestamps = 'microseconds')",
        input.path().display()
    );
    let (columns, watermark) = ("k VARCHAR, v BIGINT", "WATERMARK FOR ts AS ts - INTERVAL '1' DAY");
    let script = format!(
        "CREATE SOURCE e ({columns}, ts TIMESTAMP(6), {watermark}) {with};
         CREATE SOURCE millis ({columns}, ts TIMESTAMP, {watermark}) {with};
         CREATE TABLE versions ({columns}, ts TIMESTAMP_LTZ(9), {watermark}, PRIMARY KEY (k)) {with};
         CREATE TABLE keyed ({columns}, ts TIMESTAMP(6) WITH TIME ZONE, PRIMARY KEY (ts)) {with};
         CREATE VIEW mixed AS SELECT ts FROM e UNION ALL SELECT ts FROM millis;
         {}",
        sinks(cases.iter().map(|(query, _)| (*query).to_owned()))
    );
    let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
    let names = (0..cases.len()).map(|index| format!("o{index}"));
    let memories: BTreeMap<String, Memory> = names.map(|name| (name, Memory::default())).collect();
    let is_source = |name: &str| ["e", "millis", "versions", "keyed"].contains(&name);
    let runs = [(first_settings, &BEFORE_RESTORE[..], 2), ("", &AFTER_RESTORE[..], 3)];
    for (index, (settings, events, workers)) in runs.into_iter().enumerate() {
        write_events(&input.path().join(format!("{index}.json")), events);
        let mut local = Local::new("micros", workers);
        local.settings.epoch = Duration::from_millis(50);
        (local.store, local.through_bytes) = (Some(store.path().to_owned()), true);
        let (script, memories, handle) = (format!("{settings} {script}"), memories.clone(), Handle::default());
        let job = thread::spawn({
            let handle = handle.clone();
            move || local.run(move || graph(&sql::plan(&script).unwrap(), &memories), &handle)
        });
        let wait = Wait::up_to(Duration::from_secs(120)).every_ms(5);
        wait.blocking("the rows are read", || {
            let sources = handle.metrics().into_iter().filter(|(name, _)| is_source(name));
            let counts: Vec<u64> = sources.map(|(_, metrics)| metrics.rows_out).collect();
            let are_read = !counts.is_empty() && counts.iter().all(|rows| *rows >= events.len() as u64);
            (are_read || job.is_finished())
                .then_some(())
                .ok_or(format!("{counts:?}"))
        });
        if index == 0 {
            handle.stop_with_savepoint();
        } else {
            handle.drain();
        }
        assert_eq!(
            job.join().unwrap().unwrap(),
            [Outcome::Stopped, Outcome::Finished][index]
        );
    }
    let mut failures = Vec::new();
    for (index, (query, expected)) in cases.iter().enumerate() {
        let name = format!("o{index}");
        let sink = plan.nodes.iter().find(|node| node.name == name).unwrap();
        let mut found = memories[&name].rows();
        if plan.nodes[sink.inputs[0]].emits_changelog() {
            found = consolidated(found);
        }
        if found.join(", ") != *expected {
            failures.push(format!("{query}: {found:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn operators_keep_microseconds_over_a_restore() {
    let same_rows = "1 1, 2 2, 3 3, 4 4, 5 5";
    let cases = [
        (
            "SELECT ts, COUNT(*) AS n FROM e GROUP BY ts",
            "-1 1, 1000100 1, 1000400 1, 1000700 1, 2000200 1",
        ),
        (
            "SELECT k, MIN(ts) AS a, MAX(ts) AS b, COUNT(DISTINCT ts) AS n, FIRST_VALUE(v) AS f FROM e GROUP BY k",
            "a 1000100 2000200 4 2, b -1 -1 1 3",
        ),
        ("SELECT COUNT(*) AS n, MAX(ts) AS m FROM keyed", "5 2000200"),
        (
            "SELECT window_start, FIRST_VALUE(v) AS f, LAST_VALUE(v) AS l, MAX(ts) AS m
             FROM TUMBLE(e, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end",
            "-1000 3 3 -1, 1000 2 1 1000700, 2000 5 5 2000200",
        ),
        (
            "SELECT window_start, ts FROM HOP(e, ts, INTERVAL '1' SECOND, INTERVAL '2' SECOND) WHERE k = 'b'",
            "-1000 -1, -2000 -1",
        ),
        (
            "SELECT window_end, MIN(ts) AS m FROM CUMULATE(e, ts, INTERVAL '2' SECOND, INTERVAL '4' SECOND)
             GROUP BY window_start, window_end",
            "0 -1, 2000 1000100, 4000 1000100",
        ),
        (
            "SELECT window_end, MIN(ts) AS m FROM TUMBLE(e, ts, INTERVAL '1' MONTH) GROUP BY window_start, window_end",
            "0 -1, 2678400000 1000100",
        ),
        (
            "SELECT k, FIRST_VALUE(v) AS f, MAX(ts) AS m FROM SESSION(e, ts, INTERVAL '0.5' SECOND)
             GROUP BY k, window_start, window_end",
            "a 2 1000700, a 5 2000200, b 3 -1",
        ),
        (
            "SELECT window_start, COUNT(*) AS n, MIN(ts) AS m FROM TUMBLE(mixed, ts, INTERVAL '1' SECOND)
             GROUP BY window_start, window_end",
            "-1000 2 -1000, 1000 6 1000000, 2000 2 2000000",
        ),
        (
            "SELECT window_start, COUNT(*) AS n FROM TUMBLE(keyed, ts, INTERVAL '1' SECOND)
             GROUP BY window_start, window_end",
            "-1000 1, 1000 3, 2000 1",
        ),
        (
            "SELECT v, LAG(ts) OVER w AS l,
               COUNT(*) OVER (w RANGE BETWEEN INTERVAL '1' SECOND PRECEDING AND CURRENT ROW) AS p,
               COUNT(*) OVER (w RANGE BETWEEN CURRENT ROW AND INTERVAL '1' SECOND FOLLOWING) AS f
             FROM e WINDOW w AS (PARTITION BY k ORDER BY ts)",
            "1 1000400 3 2, 2 NULL 1 3, 3 NULL 1 1, 4 1000100 2 3, 5 1000700 3 1",
        ),
        (
            "SELECT ts FROM e QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) <= 2",
            "-1, 1000100, 1000400",
        ),
        ("SELECT a.v, b.v AS w FROM e a JOIN e b ON a.ts = b.ts", same_rows),
        (
            "SELECT a.v, b.v AS w FROM keyed a JOIN keyed b ON a.ts = b.ts",
            same_rows,
        ),
        (
            "SELECT a.v, b.v AS w FROM e a JOIN e b
             ON a.k = b.k AND b.ts > a.ts AND b.ts <= a.ts + INTERVAL '1' SECOND",
            "1 5, 2 1, 2 4, 4 1, 4 5",
        ),
        (
            "SELECT e.v, m.v AS w FROM e LEFT JOIN millis m
             ON e.k = m.k AND m.ts BETWEEN e.ts AND e.ts + INTERVAL '1' SECOND",
            "1 5, 2 5, 3 NULL, 4 5, 5 NULL",
        ),
        (
            "SELECT e.v, t.v AS w FROM e JOIN versions FOR SYSTEM_TIME AS OF e.ts AS t ON e.k = t.k",
            same_rows,
        ),
        (
            "SELECT * FROM e MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts
               MEASURES A.v AS x, B.v AS y, B.ts AS t, MATCH_ROWTIME() AS r
               PATTERN (A B) WITHIN INTERVAL '1' MINUTE DEFINE B AS B.ts > A.ts)",
            "a 1 5 2000200 2000200, a 2 4 1000400 1000400",
        ),
    ];
    check_with_restore("", &cases);
}

#[test]
fn a_job_with_state_of_planner_version_2_keeps_milliseconds() {
    let cases = [
        ("SELECT ts, COUNT(*) AS n FROM e GROUP BY ts", "-1 1, 1000 3, 2000 1"),
        ("SELECT COUNT(*) AS n, MAX(ts) AS m FROM keyed", "3 2000"),
    ];
    check_with_restore("SET planner_version = 2;", &cases);
}

#[test]
fn functions_are_exact() {
    let cases = [
        ("ts", "2024-01-31 23:59:59.999500"),
        ("old", "1969-12-31 23:59:59.999999"),
        ("CAST(old AS TIMESTAMP)", "1969-12-31 23:59:59.999"),
        ("CAST(ARRAY[old] AS ARRAY<TIMESTAMP>)[1]", "1969-12-31 23:59:59.999"),
        ("CAST(ROW(old) AS ROW<t BIGINT>)", r#"{"t":-1}"#),
        ("CAST(old AS DATE)", "1969-12-31"),
        ("CAST(old AS TIME)", "23:59:59.999999"),
        (
            "CAST(CAST(old AS BIGINT) AS TIMESTAMP(6))",
            "1969-12-31 23:59:59.999000",
        ),
        ("CAST(CAST(old AS VARCHAR) AS TIMESTAMP(6)) = old", "true"),
        ("COALESCE(ms, ts)", "2024-01-31 23:59:59.999000"),
        ("GREATEST(ts, ms, DATE '2024-01-31')", "2024-01-31 23:59:59.999500"),
        ("ts = TIMESTAMP '2024-01-31 23:59:59.9995'", "true"),
        ("ms = '2024-01-31 23:59:59.9995'", "false"),
        ("ms IN ('2024-01-31 23:59:59.9995')", "false"),
        ("ts IN ('2024-01-31 23:59:59.9995', '2020-01-01')", "true"),
        ("ts - INTERVAL '0.001' SECOND", "2024-01-31 23:59:59.998500"),
        ("ts + INTERVAL '1' MONTH", "2024-02-29 23:59:59.999500"),
        ("ts + INTERVAL '999999999' DAY", "NULL"),
        ("ts - ms > INTERVAL '0' SECOND", "true"),
        ("ms + (ts - ms)", "2024-01-31 23:59:59.999"),
        ("TIMESTAMPDIFF(MILLISECOND, old, TIMESTAMP '1970-01-01 00:00:00')", "0"),
        ("TIMESTAMPDIFF(DAY, ts, ms + INTERVAL '1' DAY)", "0"),
        ("TIMESTAMPDIFF(DAY, ms + INTERVAL '1' DAY, ts)", "0"),
        ("TIMESTAMPDIFF(MONTH, old, old + INTERVAL '1' MONTH)", "1"),
        ("YEAR(old)", "1969"),
        ("EPOCH_MS(old)", "-1"),
        ("DATE_TRUNC('day', old)", "1969-12-31 00:00:00.000"),
        ("DATE_TRUNC('day', ts, 'Europe/Vienna')", "2024-01-31 23:00:00.000"),
        ("ts AT TIME ZONE 'Europe/Vienna'", "2024-02-01 00:59:59.999500"),
        ("CONVERT_TZ(ts, zone, 'UTC')", "2024-01-31 22:59:59.999500"),
        ("DATE_FORMAT(old, 'ss.SSSSSS')", "59.999999"),
        ("TO_TIMESTAMP('01.000002', 'ss.SSSSSS')", "1970-01-01 00:00:01.000002"),
        ("JSON_STRING(old)", r#""1969-12-31T23:59:59.999999Z""#),
    ];
    let dir = tempfile::tempdir().unwrap();
    let record = r#"{"ts": "2024-01-31T23:59:59.9995Z", "ms": "2024-01-31T23:59:59.9995Z", "old": -0.001, "zone": "Europe/Vienna"}"#;
    fs::write(dir.path().join("in.json"), record).unwrap();
    let queries = cases.map(|(expr, _)| format!("SELECT CAST({expr} AS VARCHAR) AS x FROM s"));
    let script = format!(
        "CREATE SOURCE s (ts TIMESTAMP(6), ms TIMESTAMP, old TIMESTAMP(6), zone VARCHAR)
         WITH (connector = 'files', path = '{}/in.json', bounded = TRUE); {}",
        dir.path().display(),
        sinks(queries.into_iter())
    );
    let outputs = run(&script, 1);
    let found = (0..)
        .zip(cases)
        .map(|(index, (expr, _))| (expr, &*outputs[&format!("o{index}")][0]));
    let wrong: Vec<_> = found.filter(|case| !cases.contains(case)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Reads `ts` as the key of a table. Returns the keys, and the reasons of the dead letters.
fn read_keys(data_type: &str, options: &str) -> [Vec<String>; 2] {
    let script = format!(
        "CREATE TABLE t (ts {data_type}, PRIMARY KEY (ts)) WITH ({options}, bounded = TRUE, dead_letter = 'bad');
         CREATE SINK bad WITH (connector = 'blackhole');
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT ts FROM t"
    );
    let mut outputs = run(&script, 1);
    ["o", "bad"].map(|sink| outputs.remove(sink).unwrap())
}

/// Checks that two keys are rejected as `data_type`, and stay distinct as `remedy`.
fn check_rounded_keys(data_type: &str, remedy: &str, options: &str) {
    let [keys, rejected] = read_keys(data_type, options);
    assert_eq!((keys.len(), rejected.len()), (0, 2), "{options}: {keys:?}");
    let reason = format!("so distinct keys could merge; declare the column as {remedy}");
    assert!(
        rejected.iter().all(|row| row.contains(&reason)),
        "{options}: {rejected:?}"
    );
    let [keys, rejected] = read_keys(remedy, options);
    assert_eq!((keys.len(), rejected.len()), (2, 0), "{options}: {rejected:?}");
}

#[test]
fn formats_keep_microseconds_and_reject_rounded_keys() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().display();
    write_events(&dir.path().join("in.json"), &[("a", 1, -1), ("a", 2, -2)]);
    let schema = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto";
        message M { google.protobuf.Timestamp ts = 1; repeated google.protobuf.Timestamp a = 2; R r = 3; }
        message R { google.protobuf.Timestamp t = 1; }"#;
    fs::write(dir.path().join("m.proto"), schema).unwrap();
    let formats = [
        "format = 'json'".to_owned(),
        "format = 'json', timestamps = 'seconds'".to_owned(),
        "format = 'json', timestamps = 'microseconds'".to_owned(),
        "format = 'json', timestamps = 'iso'".to_owned(),
        "format = 'json', pattern.ts = 'dd.MM.yyyy HH:mm:ss.SSSSSS'".to_owned(),
        "format = 'csv', header = TRUE".to_owned(),
        "format = 'csv', header = TRUE, timestamps = 'microseconds'".to_owned(),
        #[cfg(feature = "parquet")]
        "format = 'parquet'".to_owned(),
        #[cfg(feature = "avro")]
        "format = 'avro'".to_owned(),
        #[cfg(feature = "protobuf")]
        format!("format = 'protobuf', schema = '{root}/m.proto', message = 'M'"),
    ];
    let columns = "ts TIMESTAMP(6), a ARRAY<TIMESTAMP(6)>, r ROW<t TIMESTAMP(6)>";
    for (index, format) in formats.iter().enumerate() {
        let script = format!(
            "CREATE SOURCE s (ts TIMESTAMP(6))
             WITH (connector = 'files', path = '{root}/in.json', timestamps = 'microseconds', bounded = TRUE);
             CREATE SINK o ({columns}) WITH (connector = 'files', path = '{root}/{index}', {format});
             INSERT INTO o SELECT ts, ARRAY[ts], CAST(ROW(ts) AS ROW<t TIMESTAMP(6)>) FROM s"
        );
        let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
        let outcome = Local::new("write", 1).run(move || plan.graph().unwrap(), &Handle::default());
        assert_eq!(outcome.unwrap(), Outcome::Finished);
        let options = format!("connector = 'files', path = '{root}/{index}/*', {format}");
        let read = |settings: &str, columns: &str, select: &str| {
            let source = format!("{settings} CREATE SOURCE s ({columns}) WITH ({options}, bounded = TRUE);");
            rows(&(source + &sinks([format!("SELECT {select} FROM s")].into_iter())), 1)
        };
        assert_eq!(
            read("", columns, "ts, a[1] AS x, r.t"),
            ["-1 -1 -1", "-2 -2 -2"],
            "{format}"
        );
        check_rounded_keys("TIMESTAMP", "TIMESTAMP(6)", &options);
        if !format.contains("json") && !format.contains("csv") {
            assert_eq!(read("", "ts TIMESTAMP", "ts"), ["-1", "-1"], "{format}");
            assert_eq!(read("", "a VARCHAR", "a")[1], r#"["1969-12-31T23:59:59.999999Z"]"#);
            let stored = read("SET planner_version = 2;", "ts TIMESTAMP(6), a VARCHAR", "ts, a");
            assert_eq!(stored, [r#"-1 ["1969-12-31T23:59:59.999Z"]"#; 2], "{format}");
        }
    }
}

#[test]
fn debezium_and_nanosecond_keys_are_never_rounded() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in.json");
    let change = r#"{"op": "c", "after": {"ts": VALUE}}"#;
    let (micros, nanos) = (("TIMESTAMP", "TIMESTAMP(6)"), ("TIMESTAMP(9)", "VARCHAR"));
    for (record, value, format, (data_type, remedy)) in [
        (
            change,
            "170000000000000N",
            "'debezium', type.ts = 'MicroTimestamp'",
            micros,
        ),
        (
            change,
            "170000000000000N",
            "'debezium', timestamps = 'microseconds'",
            micros,
        ),
        (change, r#""2026-03-01T12:00:00.00000NZ""#, "'debezium'", micros),
        (
            change,
            "170000000000000000N",
            "'debezium', type.ts = 'NanoTimestamp'",
            nanos,
        ),
        (
            r#"{"ts": VALUE}"#,
            r#""2026-03-01T12:00:00.00000000NZ""#,
            "'json'",
            nanos,
        ),
    ] {
        let line = |digit: &str| record.replace("VALUE", &value.replace('N', digit)) + "\n";
        fs::write(&path, line("1") + &line("2")).unwrap();
        let options = format!("connector = 'files', path = '{}', format = {format}", path.display());
        check_rounded_keys(data_type, remedy, &options);
    }
}

#[test]
fn decimal_keys_are_never_rounded() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().display();
    fs::write(dir.path().join("in.csv"), "1.001\n1.002\n1.500\n").unwrap();
    let formats = [
        "json",
        "csv",
        #[cfg(feature = "parquet")]
        "parquet",
        #[cfg(feature = "avro")]
        "avro",
    ];
    for format in formats {
        let script = format!(
            "CREATE SOURCE s (ts DECIMAL(9, 3)) WITH (connector = 'files', path = '{root}/in.csv', format = 'csv', bounded = TRUE);
             CREATE SINK o WITH (connector = 'files', path = '{root}/{format}', format = '{format}') AS SELECT ts FROM s"
        );
        let plan = sql::plan(&script).unwrap();
        Local::new("write", 1)
            .run(move || plan.graph().unwrap(), &Handle::default())
            .unwrap();
        let options = format!("connector = 'files', path = '{root}/{format}/*', format = '{format}'");
        let [keys, rejected] = read_keys("DECIMAL(9, 2)", &options);
        assert_eq!((keys.len(), rejected.len()), (1, 2), "{format}: {keys:?}");
        assert!(rejected[0].contains("a DECIMAL with a larger scale"), "{rejected:?}");
        assert_eq!(read_keys("DECIMAL(9, 3)", &options).map(|rows| rows.len()), [3, 0]);
    }
}

const ONE_ROW: &str = "CREATE SOURCE s (ts TIMESTAMP(6)) WITH (connector = 'generator', rows = 1,
                       'fields.ts.kind' = 'sequence', 'fields.ts.start' = 7);";

#[test]
fn generators_count_milliseconds() {
    for (options, expected) in [("'fields.ts.kind' = 'sequence'", "100000"), ("kind = 'bids'", "1000")] {
        let script = format!(
            "CREATE SOURCE s (ts TIMESTAMP(6)) WITH (connector = 'generator', rows = 101, {options});
             CREATE SINK o WITH (connector = 'blackhole') AS SELECT * FROM s"
        );
        assert!(rows(&script, 1).contains(&expected.to_owned()), "{options}");
    }
}

#[cfg(feature = "kafka")]
#[test]
fn a_sink_rounds_a_value_to_its_column_but_not_a_key() {
    let plan = |data_type: &str, key: &str| {
        sql::plan(&format!(
            "{ONE_ROW} CREATE SINK o (n INT, ts {data_type})
             WITH (connector = 'kafka', brokers = '127.0.0.1:9', topic = 't', key = '{key}');
             INSERT INTO o SELECT 1, ts FROM s"
        ))
    };
    plan("TIMESTAMP", "n").unwrap();
    let error = plan("TIMESTAMP", "n, ts").unwrap_err().to_string();
    assert!(error.contains("declare the column as TIMESTAMP(6)"), "{error}");
    plan("TIMESTAMP(6)", "n, ts").unwrap();
}

#[test]
fn a_rust_record_gets_milliseconds() {
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Record)]
    struct Row {
        ts: Timestamp,
    }
    let collected = Collected::<Row>::new();
    let output = collected.clone();
    let job = Job::new("micros", move |flow| {
        let script = format!("{ONE_ROW} SELECT ts FROM s");
        flow.query("sql", &script).sink("rows", Destination::collect(&output));
    });
    job.run(1).unwrap();
    let ts = Timestamp::from_millis(7);
    assert_eq!(collected.sorted(), [Row { ts }]);
}
