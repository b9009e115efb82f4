//! Tests of tables that are read from a topic, with tombstones as deletions.

use krafka::Record;

use super::broker::Kafka;
use crate::sql_run::{rows, start};

fn user(key: &'static str, name: &str) -> Record {
    Record::new("users", format!(r#"{{"name":"{name}"}}"#))
        .partition(0)
        .key(key)
}

fn deleted(key: &'static str) -> Record {
    Record::new("users", "").partition(0).key(key).without_value()
}

fn order(id: i64, user: &str) -> Record {
    Record::new("orders", format!(r#"{{"id":{id},"user":"{user}"}}"#)).partition(0)
}

fn script(kafka: &Kafka, end: &str, query: &str) -> String {
    let brokers = kafka.broker.bootstrap_servers();
    format!(
        "CREATE TABLE users (kafka_key VARCHAR PRIMARY KEY, name VARCHAR NOT NULL)
         WITH (connector = 'kafka', brokers = '{brokers}', topic = 'users'{end});
         CREATE SOURCE orders (id BIGINT, user VARCHAR) WITH (connector = 'kafka', brokers = '{brokers}', topic = 'orders'{end});
         CREATE SINK out WITH (connector = 'blackhole') AS {query}"
    )
}

#[test]
fn a_record_without_a_value_deletes_the_row_of_its_key() {
    let kafka = Kafka::start(&[("users", 1), ("orders", 1)]);
    let users = [
        user("a", "Ada"),
        user("b", "Bob"),
        user("c", "Cyd"),
        deleted("b"),
        deleted("c"),
        deleted("d"),
    ];
    kafka.write(users.into_iter().chain([user("c", "Cleo")]));
    kafka.write([order(1, "a"), order(2, "b"), order(3, "c"), order(4, "d")]);
    let joined = "SELECT o.id, u.name FROM orders o LEFT JOIN users u ON o.user = u.kafka_key";
    for workers in [1, 2] {
        let found = rows(&script(&kafka, ", end = 'latest'", joined), workers);
        assert_eq!(found, ["1 Ada", "2 NULL", "3 Cleo", "4 NULL"]);
    }
    // Reading the table as a stream yields its rows as they were written.
    let both = format!("{joined} UNION ALL SELECT 0 AS id, name FROM users");
    let found = rows(&script(&kafka, ", end = 'latest'", &both), 1);
    let stream = ["0 Ada", "0 Bob", "0 Cleo", "0 Cyd"];
    assert_eq!(found, [&stream[..], &["1 Ada", "2 NULL", "3 Cleo", "4 NULL"]].concat());
}

#[test]
fn a_row_stays_deleted_when_the_job_goes_on() {
    let kafka = Kafka::start(&[("users", 1), ("orders", 1)]);
    let store = tempfile::tempdir().unwrap();
    let script = script(
        &kafka,
        "",
        "SELECT o.id, u.name FROM orders o LEFT JOIN users u ON o.user = u.kafka_key",
    );
    kafka.write([user("a", "Ada"), user("b", "Bob")]);
    kafka.write([order(1, "a"), order(2, "b")]);
    let running = start(&script, 2, Some(store.path()));
    running.wait_for("out.join", 2);
    kafka.write([deleted("b")]);
    running.wait_for("users", 3);
    let committed = running.handle.committed();
    // The restart gets a new sink, so wait until no snapshot in flight can have a handle of this one.
    running.wait("a snapshot", |handle| handle.committed() > committed + 12);
    running.stop();
    kafka.write([order(3, "a"), order(4, "b")]);
    let running = start(&script, 1, Some(store.path()));
    running.wait_for("out.join", 2);
    let rows = running.drain();
    assert!(rows.ends_with(&["3 Ada".to_owned(), "4 NULL".to_owned()]), "{rows:?}");
}
