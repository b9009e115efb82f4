//! Tests of record keys that hold the primary key of a table.

use std::thread;
use std::time::Duration;

use krafka::Record;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;

use super::broker::{Kafka, wait_for};
use crate::sql_run::{rows, run};

fn record(topic: &str, key: &[u8], value: Option<&str>) -> Record {
    let record = Record::new(topic, value.unwrap_or_default().to_owned()).key(key.to_vec());
    if value.is_some() {
        record
    } else {
        record.without_value()
    }
}

/// A query for the current rows of the table `t`.
fn current(columns: &str) -> String {
    format!("CREATE SINK out WITH (connector = 'print') AS SELECT {columns}, COUNT(*) AS n FROM t GROUP BY {columns}")
}

#[test]
fn flinks_key_options_decode_keys_and_tombstones() {
    let kafka = Kafka::start(&[]);
    let brokers = kafka.broker.bootstrap_servers();
    let json = |id| format!(r#"{{"id":{id},"region":"eu"}}"#).into_bytes();
    let except_key = "'value.fields-include' = 'EXCEPT_KEY'";
    type Key = fn(i64) -> Vec<u8>;
    let cases: [(&str, &str, Key, &str); 5] = [
        (
            "k_id",
            "'key.format' = 'json', 'key.fields-prefix' = 'k_'",
            json,
            "1 NULL cy 1",
        ),
        (
            "k_region, k_id",
            "'key.format' = 'json', 'key.fields-prefix' = 'k_'",
            json,
            "1 eu cy 1",
        ),
        (
            "k_id, k_region",
            "'key.format' = 'csv'",
            |id| format!("{id},eu").into_bytes(),
            "1 eu cy 1",
        ),
        (
            "k_id",
            "'key.format' = 'raw'",
            |id| id.to_be_bytes().into(),
            "1 NULL cy 1",
        ),
        (
            "K_ID",
            "'key.format' = 'json'",
            |id| format!(r#"{{"k_id":{id}}}"#).into_bytes(),
            "1 NULL cy 1",
        ),
    ];
    for (number, (primary_key, options, key, expected)) in cases.into_iter().enumerate() {
        let topic = &format!("t{number}");
        kafka.broker.create_topic(topic, 1);
        kafka.write([
            record(topic, &key(1), Some(r#"{"name":"ada"}"#)),
            record(topic, &key(3), Some("not JSON")),
            record(topic, b"?", Some(r#"{"name":"invalid key"}"#)),
            record(topic, br#"{"other":1}"#, Some(r#"{"name":"other key"}"#)),
            Record::new(topic, r#"{"name":"no key"}"#),
            record(topic, &key(2), Some(r#"{"name":"bo"}"#)),
            record(topic, b"?", None),
            record(topic, &key(1), None),
            record(topic, &key(2), None),
            record(topic, &key(1), Some(r#"{"name":"cy"}"#)),
        ]);
        let sinks = run(
            &format!(
                "CREATE TABLE t (k_id BIGINT, k_region STRING, name STRING, PRIMARY KEY ({primary_key}) NOT ENFORCED) WITH (
                   'connector' = 'upsert-kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{brokers}',
                   'value.format' = 'json', 'end' = 'latest', 'dead_letter' = 'letters', {except_key}, {options});
                 CREATE SINK letters (place VARCHAR) WITH (connector = 'print');
                 {}",
                current("k_id, k_region, name")
            ),
            1,
        );
        assert_eq!(sinks["out"], [expected], "{options}");
        assert_eq!(
            sinks["letters"],
            [1, 2, 3, 4, 6].map(|offset| format!("{topic}/0 offset {offset}"))
        );
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_topic_of_a_keyed_sink_is_read_back_as_the_same_table() {
    let layouts = [
        ("id", ""),
        ("name", ""),
        ("ts", ""),
        ("id, name", ""),
        (
            "id",
            ", key_format = 'raw', value_columns = 'except_key', format = 'csv'",
        ),
        ("name, ts", ", key_format = 'csv'"),
        (
            "name",
            ", key_format = 'json', key_prefix = 'n', value_columns = 'except_key'",
        ),
    ];
    let kafka = Kafka::start(&[("sales", 1)]);
    let server = format!("connector = 'kafka', brokers = '{}'", kafka.broker.bootstrap_servers());
    let mut script =
        format!("CREATE SOURCE sales (id INT, name VARCHAR, ts TIMESTAMP) WITH ({server}, topic = 'sales');");
    for (number, (key, options)) in layouts.iter().enumerate() {
        kafka.broker.create_topic(&format!("t{number}"), 2);
        let others = |name: &str| {
            if key.contains(name) {
                name.to_owned()
            } else {
                format!("MAX({name}) AS {name}")
            }
        };
        let columns = ["id", "name", "ts"].map(others).join(", ");
        script += &format!(
            "CREATE SINK t{number} WITH ({server}, topic = 't{number}', key = '{key}' {options}) AS
             SELECT {columns} FROM sales GROUP BY {key} HAVING COUNT(*) = 1;"
        );
    }
    let (plan, mut local, handle) = (sql::plan(&script).unwrap(), Local::new("job", 2), Handle::default());
    local.settings.epoch = Duration::from_millis(50);
    let control = handle.clone();
    let job = thread::spawn(move || local.run(move || plan.graph().unwrap(), &control).unwrap());
    let sale = |id: u32| Record::new("sales", format!(r#"{{"id":{id},"name":"{{a,{id}","ts":{id}}}"#));
    for (sales, records) in [(&[1, 2][..], 2), (&[1], 3)] {
        kafka.write(sales.iter().copied().map(sale));
        let has_records = |number| kafka.committed(&format!("t{number}")).len() == records;
        wait_for("the records", || (0..layouts.len()).all(has_records).then_some(()));
    }
    handle.drain();
    job.join().unwrap();
    for (number, (key, options)) in layouts.iter().enumerate() {
        let script = format!(
            "CREATE TABLE t (id INT, name VARCHAR, ts TIMESTAMP, PRIMARY KEY ({key}))
             WITH ({server}, topic = 't{number}', end = 'latest' {options}); {}",
            current("id, name, ts")
        );
        assert_eq!(rows(&script, 2), ["2 {a,2 2 1"], "{key} {options}");
    }
}

#[test]
fn key_options_that_cannot_work_are_refused() {
    let key = ", PRIMARY KEY (id) NOT ENFORCED";
    for (key, options, expected) in [
        ("", "'key.format' = 'json'", "must have a PRIMARY KEY"),
        (key, "'key.format' = 'avro'", "must be json, csv, raw or avro-confluent"),
        (key, "'key.format' = 'avro-confluent'", "the URL of a schema registry"),
        (
            key,
            "'key.format' = 'raw'",
            "single VARCHAR, BYTES, INT or BIGINT column",
        ),
        (key, "'key.fields-prefix' = 'k_'", "a prefix of the key column id"),
        (key, "'value.fields-include' = 'SOME'", "ALL or EXCEPT_KEY"),
        (key, "'key.csv.field-delimiter' = ';'", "key.csv.field-delimiter"),
    ] {
        let script = format!(
            "CREATE TABLE t (id DOUBLE {key}) WITH ('connector' = 'upsert-kafka', topic = 't', brokers = '127.0.0.1:1', {options}); {}",
            current("id")
        );
        let error = sql::plan(&script).unwrap_err().message;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_stored_job_keeps_its_keys_until_it_sets_the_option() {
    let options = |version: u32, more: &str| {
        let table = "(id INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'upsert-kafka', topic = 't', \
                     brokers = '127.0.0.1:1', 'key.format' = 'json'";
        let script = format!(
            "SET planner_version = {version}; CREATE TABLE a {table} {more}); CREATE TABLE b {table}); INSERT INTO b SELECT * FROM a"
        );
        let plan = sql::plan(&script).unwrap();
        let options = plan.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Source(spec) => Some(&spec.options),
            Kind::Sink(spec) => Some(&spec.options),
            _ => None,
        });
        let formats = options.filter(|options| options.contains_key("key_format")).count();
        (formats, plan.nodes.iter().any(|node| node.name == "a.changes"))
    };
    assert_eq!(options(2, ""), (0, false));
    assert_eq!(options(2, ", key = 'id'"), (0, true));
    assert_eq!(options(3, ""), (2, true));
}
