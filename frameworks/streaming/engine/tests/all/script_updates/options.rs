//! Updates that change an option.

use std::fs;

use super::job::Job;
use crate::options::harness::lines;

#[test]
fn a_table_is_decoded_again_with_its_new_option() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    fs::write(format!("{root}/prices"), "1;1.250\n2;2.500\n").unwrap();
    let old = format!(
        "CREATE TABLE t (id INT PRIMARY KEY, price DOUBLE)
         WITH (connector = 'files', path = '{root}/prices', format = 'csv', delimiter = ';');
         CREATE SINK o WITH (connector = 'files', path = '{root}/out', operation = 'op')
         AS SELECT SUM(price) AS total FROM t"
    );
    let has_total = |total: &str| lines(&directory.path().join("out")).contains(total);
    let mut job = Job::new();
    job.start(&old, 1);
    job.wait_for(&true, || has_total("3.75"));

    let new = old.replace("delimiter", "decimal = ',', delimiter");
    assert!(job.refusal(&new).contains("`decimal` has changed"));
    job.resume.allow_state_loss = true;
    job.start(&new, 1);
    job.wait_for(&true, || has_total("3750"));
}

#[cfg(feature = "kafka")]
#[test]
fn only_a_harmless_change_is_kept_without_consent() {
    use proffer_stream_engine::{sql, update};

    let old = "
        CREATE SOURCE s (n INT) WITH (connector = 'files', path = '/s/*');
        CREATE SOURCE k (n INT) WITH (connector = 'kafka', brokers = 'a:1', topic = 'j,k');
        CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH (connector = 'files', path = '/t', format = 'debezium');
        CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s UNION ALL SELECT n FROM k;
        CREATE VIEW v AS SELECT n, COUNT(*) AS c FROM t GROUP BY n;
        CREATE SINK keyed WITH (connector = 'kafka', brokers = 'b:1', topic = 'o', key = 'n') AS SELECT * FROM v;
        CREATE SINK log WITH (connector = 'files', path = '/log', operation = 'op') AS SELECT * FROM v;";
    for (from, to, name, expected) in [
        ("'/s/*'", "'/moved/*'", "s", "keep!"),
        ("'/s/*'", "'/s/*', timestamps = 'seconds'", "s", "keep!"),
        ("'/s/*'", "'/s/*', format = 'json', idle_ms = 5", "s", "keep"),
        ("'/s/*'", "'/s/*', bounded = true", "s", "keep"),
        ("'a:1'", "'c:1', lost = 'skip', group = 'g'", "k", "keep"),
        (
            "'j,k'",
            "'j,k', sasl = 'plain', sasl.user = 'u', sasl.password_env = 'P'",
            "k",
            "keep",
        ),
        ("'j,k'", "'j,k', isolation = 'read_uncommitted'", "k", "keep!"),
        ("'j,k'", "'j,k', start = 'latest'", "k", "start empty!"),
        ("'j,k'", "'k'", "k", "keep"),
        ("'j,k'", "'k,l'", "k", "keep!"),
        ("'/t'", "'/t', skip_rows = 1", "t", "rebuild!"),
        ("'o'", "'o', compression = 'lz4'", "keyed", "keep"),
        ("'o'", "'o', timestamps = 'iso'", "keyed", "rebuild"),
        ("'o'", "'o', key_format = 'json'", "keyed", "rebuild!"),
        ("'/log'", "'/log', roll_ms = 5", "log", "keep"),
        ("'/log'", "'/log', timestamps = 'iso'", "log", "rebuild!"),
    ] {
        let update = update::compare(&sql::plan(old).unwrap(), &sql::plan(&old.replace(from, to)).unwrap());
        let step = update.steps.iter().find(|step| step.name == name).unwrap();
        let mark = if step.loses_state { "!" } else { "" };
        assert_eq!(format!("{}{mark}", step.action), expected, "{to}\n{update}");
    }
}
