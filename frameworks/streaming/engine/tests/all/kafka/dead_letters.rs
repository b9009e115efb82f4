//! Tests of rows that a Kafka sink cannot write.

use super::broker::Kafka;
use crate::sinks::{letters, letters_sink, run};

#[test]
fn a_record_that_is_too_large_is_a_dead_letter() {
    let kafka = Kafka::start(&[("out", 1)]);
    let (brokers, directory) = (kafka.broker.bootstrap_servers(), tempfile::tempdir().unwrap());
    run(&format!(
        "CREATE SINK out WITH (connector = 'kafka', brokers = '{brokers}', topic = 'out', key = 'n', dead_letter = 'letters') AS
         SELECT n, REPEAT('x', n) AS text FROM (VALUES (1), (1048000), (2)) AS t (n);
         {}",
        letters_sink(directory.path())
    ))
    .unwrap();
    let records = kafka.committed("out");
    assert_eq!(
        records
            .iter()
            .map(|record| record.key_str().unwrap())
            .collect::<Vec<_>>(),
        ["1", "2"]
    );
    let [letter] = &letters(directory.path())[..] else {
        panic!("not one dead letter")
    };
    assert!(
        letter.contains("max.message.bytes allows | {\"n\":1048000,"),
        "{letter}"
    );
}

#[cfg(feature = "avro")]
#[test]
#[ignore = "run by .ci/run engine"]
fn a_row_that_does_not_fit_the_schema_deletes_its_key() {
    use krafka::Record;
    use proffer_stream_engine::local::{Handle, Local};
    use proffer_stream_engine::sql;

    use super::broker::wait_for;

    let kafka = Kafka::start(&[("in", 1), ("out", 1)]);
    let user = |id: u32, name: &str| Record::new("in", format!(r#"{{"id":{id},"name":{name}}}"#));
    kafka.write([user(1, "\"ada\""), user(2, "null"), user(3, "\"cy\"")]);
    let (brokers, directory) = (kafka.broker.bootstrap_servers(), tempfile::tempdir().unwrap());
    let (schema, output) = (directory.path().join("user.avsc"), directory.path().join("letters"));
    let fields = r#"[{"name": "id", "type": "int"}, {"name": "name", "type": "string"}]"#;
    std::fs::write(
        &schema,
        format!(r#"{{"type": "record", "name": "User", "fields": {fields}}}"#),
    )
    .unwrap();
    let avro = format!("format = 'avro', schema = '{}'", schema.display());
    let script = |option: &str| {
        format!(
            "CREATE SOURCE users (id INT, name VARCHAR) WITH (connector = 'kafka', brokers = '{brokers}', topic = 'in', end = 'latest');
             CREATE SINK out (id INT, name VARCHAR) WITH (connector = 'kafka', brokers = '{brokers}', topic = 'out', key = 'id', {avro} {option});
             CREATE SOURCE ticks (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1);
             INSERT INTO out SELECT * FROM users;
             INSERT INTO out SELECT CAST(n AS INT) AS id, MAX('') FROM ticks WHERE n < 0 GROUP BY CAST(n AS INT);
             {}",
            letters_sink(&output)
        )
    };
    let error = run(&script("")).map(drop).unwrap_err();
    assert!(error.contains("cannot hold NULL; to send such rows"), "{error}");

    let plan = sql::plan(&script(", dead_letter = 'letters'")).unwrap();
    let handle = Handle::default();
    let (local, control) = (Local::new("again", 1), handle.clone());
    let job = std::thread::spawn(move || local.run(move || plan.graph().unwrap(), &control).unwrap());
    wait_for("the records", || (kafka.committed("out").len() == 3).then_some(()));
    handle.drain();
    job.join().unwrap();
    let records = kafka.committed("out");
    let records = records
        .iter()
        .map(|record| (record.key_str().unwrap(), record.value.is_some()));
    assert_eq!(records.collect::<Vec<_>>(), [("1", true), ("2", false), ("3", true)]);
    assert_eq!(
        letters(&output),
        [r#"out | the schema's field name cannot hold NULL | {"id":2,"name":null}"#]
    );
}
