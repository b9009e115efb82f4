//! Flink's options and settings that change results.

use std::fs;

use proffer_stream_engine::internal::ignored_options;
use proffer_stream_engine::sql::{self, PlanVersion};

use super::harness::{Job, lines, wait};

/// Checks that only an existing job may have `option`, and that the script with `remedy` is accepted.
fn check_refused(script: &str, option: &str, remedy: &str) {
    let refused = script.replace('?', option);
    let error = sql::plan(&refused).expect_err(option).to_string();
    let stored = sql::plan_accepted(&sql::pin(&refused, PlanVersion::CURRENT));
    let resumed = sql::with_version(Some(PlanVersion::CURRENT), || sql::plan(&refused))
        .unwrap()
        .0;
    for plan in [stored, resumed].map(Result::unwrap) {
        assert!(error.contains(ignored_options(&plan).unwrap()), "{error}");
        plan.graph().unwrap();
    }
    assert_eq!(ignored_options(&sql::plan(&script.replace('?', remedy)).unwrap()), None);
}

fn script(source: &str, sink: &str) -> String {
    format!(
        "CREATE TABLE s (at TIMESTAMP(3)) WITH ({source}); CREATE TABLE o (at TIMESTAMP(3)) WITH ({sink});
         INSERT INTO o SELECT at FROM s;"
    )
}

#[test]
fn settings_and_options_of_files_are_refused_unless_they_are_exact() {
    let files = "'connector' = 'filesystem', 'path' = '/data/'";
    let source = script(&format!("{files} ?"), files);
    let sink = script(files, &format!("{files} ?"));
    let session = script(files, files) + "?";
    let partitioned = script("'connector' = 'filesystem', ?", files).replacen("WITH", "PARTITIONED BY (at) WITH", 1);
    #[rustfmt::skip]
    let cases = [
        (&source, ", 'source.path.regex-pattern' = '.*a'", ""),
        (&source, ", 'csv.allow-comments' = 'true'", ", skip_rows = 1, 'csv.allow-comments' = 'false'"),
        (&source, ", 'scan.watermark.idle-timeout' = 'soon'", ", 'scan.watermark.idle-timeout' = '30 s'"),
        (&source, ", 'scan.watermark.unknown' = '1'", ", 'scan.watermark.alignment.group' = 'a'"),
        (&source, ", 'byte-delimiter' = '0'", ", 'json.timestamp-format.standard' = 'SQL'"),
        (&source, ", 'json.ignore-parse-errors' = 'false'", ", 'json.ignore-parse-errors' = 'true'"),
        (&partitioned, "'path' = '/data/'", "'path' = '/data/**/*'"),
        (&sink, ", 'json.timestamp-format.standard' = 'ISO-8601'", ", timestamps = 'iso'"),
        (&sink, ", 'json.timestamp-format.standard' = 'SQL'", ", pattern.at = 'yyyy-MM-dd HH:mm:ss.SSS'"),
        (&sink, ", 'json.encode.ignore-null-fields' = 'true'", ""),
        (&sink, ", 'json.map-null-key.mode' = 'DROP'", ""),
        (&sink, ", 'partition.default-name' = 'none'", ", 'partition.default-name' = '__HIVE_DEFAULT_PARTITION__'"),
        (&sink, ", 'sink.partition-commit.policy.kind' = 'success-file'", ""),
        (&session, "SET 'table.exec.emit.early-fire.enabled' = 'true'", "SET 'table.exec.mini-batch.size' = '9'"),
        (&session, "SET 'table.exec.sink.not-null-enforcer' = 'DROP'", ""),
        (&session, "SET 'execution.savepoint.path' = '/a'", "SET 'execution.checkpointing.interval' = '1 s'"),
        (&session, "SET 'unknown.setting' = '1'", "SET 'table.exec.source.cdc-events-duplicate' = 'true'"),
        (&session, "SET 'table.exec.legacy-cast-behaviour' = 'ENABLED'", "SET 'table.exec.topn-cache-size' = '9'"),
    ];
    for (script, option, remedy) in cases {
        check_refused(script, option, remedy);
    }
}

#[test]
fn csv_options_without_a_translation_are_refused() {
    let files = "'connector' = 'filesystem', 'path' = '/data/', 'format' = 'csv'";
    let names = "allow-trailing-comma array-element-delimiter empty-string-as-null escape-character \
                 fail-on-missing-columns ignore-first-line ignore-trailing-unmappable trim-spaces \
                 write-bigdecimal-in-scientific-notation";
    for name in names.split(' ') {
        let options = format!("{files}, 'csv.{name}' = 'true'");
        for script in [script(&options, files), script(files, &options)] {
            assert!(sql::plan(&script).unwrap_err().to_string().contains(name));
        }
    }
}

#[cfg(feature = "kafka")]
#[test]
fn options_of_kafka_are_refused_unless_they_are_exact() {
    let kafka = "'connector' = 'kafka', 'properties.bootstrap.servers' = '127.0.0.1:9', 'topic' = 't'";
    let source = script(&format!("{kafka}, ?"), kafka);
    let sink = script(kafka, &format!("{kafka}, ?"));
    let timestamp = "'scan.startup.mode' = 'timestamp'";
    #[rustfmt::skip]
    let cases = [
        (&source, "'scan.startup.mode' = 'group-offsets'", "'scan.startup.mode' = 'earliest-offset'"),
        (&source, "'properties.group.id' = 'g'", "'properties.group.id' = 'g', 'scan.startup.mode' = 'latest-offset'"),
        (&source, timestamp, &format!("{timestamp}, 'scan.startup.timestamp-millis' = '1'")),
        (&source, "'scan.topic-partition-discovery.interval' = '0'", "look_ms = 30000"),
        (&source, "'properties.security.protocol' = 'TLS'", "'properties.security.protocol' = 'SSL'"),
        (&sink, "'sink.delivery-guarantee' = 'EXACTLY-ONCE'", "'sink.delivery-guarantee' = 'exactly-once'"),
        (&sink, "'sink.partitioner' = 'fixed'", "key = 'at'"),
        (&sink, "'value.json.timestamp-format.standard' = 'ISO-8601'", "timestamps = 'milliseconds'"),
    ];
    for (script, option, remedy) in cases {
        check_refused(script, option, remedy);
    }
}

#[test]
fn both_idle_timeouts_let_windows_close() {
    for (session, option) in [("50 ms", ""), ("1 d", ", 'scan.watermark.idle-timeout' = '50 ms'")] {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display();
        fs::write(format!("{root}/silent.csv"), "500\n").unwrap();
        fs::write(format!("{root}/busy.csv"), "0\n5000\n").unwrap();
        let script = format!(
            "SET 'table.exec.source.idle-timeout' = '{session}';
             CREATE TABLE s (at TIMESTAMP(3), WATERMARK FOR at AS at)
             WITH (connector = 'files', path = '{root}/*.csv', format = 'csv' {option});
             CREATE SINK o WITH (connector = 'files', path = '{root}/out', format = 'csv')
             AS SELECT COUNT(*) AS n FROM s GROUP BY TUMBLE(at, INTERVAL '1' SECOND)"
        );
        let job = Job::start(&script, 1).unwrap();
        wait("the first window", || {
            (lines(&directory.path().join("out")) == "2").then_some(())
        });
        job.drain().unwrap();
    }
}
